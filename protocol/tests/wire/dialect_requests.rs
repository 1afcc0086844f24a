//! A dialect adds and omits fields, names the sender in a path, and adds a query (WIRE-10).

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap reports the offending line"
)]

use std::collections::BTreeMap;

use protocol::dialect::{Dialect, Message, RequestValues, SignedRequest};
use protocol::endpoint::{Endpoint, Route, RouteError, route};
use protocol::json;
use protocol::pbx::enroll::EnrollRequest;
use protocol::pbx::operation::OperationEvents;
use protocol::pbx::sync::SyncReport;
use protocol::sign::SigningKey;
use protocol::time::Timestamp;
use serde_json::{Value, json};

const VALUES: RequestValues<'_> = RequestValues {
    cluster_id: Some("clu_1"),
    node_name: Some("n1"),
    agent_id: Some("agt_1"),
    time: Some(Timestamp::from_unix_ms(1_796_000_523_000)),
};

fn dialect(file: Value) -> Dialect {
    serde_json::from_value(file).unwrap()
}

fn report() -> Value {
    json!({
        "protocol": 1, "sequence": 7, "agent_version": "1.4.0", "arch": "amd64", "node_name": "n1", "leader": true,
        "boot": {"image_sha256": "ab".repeat(32), "entry": "pbx.efi"},
        "k3s": {"version": "v1", "unit": "active", "api": "up"},
        "document": {"applied_generation": 1, "seen_generation": 1, "result": "applied", "message": null},
        "addons": [{"name": "a", "state": "applied", "message": null}, {"name": "b", "state": "failed", "message": "x"}],
        "operation": null, "update": {"running": "1.4.0", "rolled_back_from": null}, "restart_pending": false,
        "clock_offset_ms": 0, "keys_created_at": "2026-09-01T00:00:00Z", "last_error": null, "problems": [],
    })
}

fn send(dialect: &Dialect, endpoint: Endpoint, canonical: &Value) -> Vec<u8> {
    dialect.request_body(endpoint, canonical.to_string().into_bytes(), &VALUES)
}

fn parse(body: &[u8]) -> Value {
    serde_json::from_slice(body).unwrap()
}

#[test]
fn added_fields_keep_their_types_and_are_removed_again_wire_10() {
    let dialect = dialect(json!({
        "field_naming": "camelCase", "body_time_format": "unix_seconds",
        "fields": {"sync_request": {".": "data"}},
        "labels": {"site": "a \"b\"\\", "cores": "4", "spot": "true"},
        "add": {
            "all": {"tenant": "general", "meta": {"site": "{labels.site}", "app.kubernetes.io/name": "{{pbx}}"}},
            "sync_request": {
                "tenant": 7, "meta.sizes": [1.5, {"cores": "{labels.cores:number}"}], "spot": "{labels.spot:boolean}",
                "at": "{time}", "day": "{time:rfc3339}", "none": "{null}", "empty": {},
                "data.node_name": "{cluster_id}/{node_name}/{agent_id}",
                "data.addons[].source": "pbx", "data.operation.owner": "pbx", "data.boot.slot": 1,
            },
        },
    }));
    let body = send(&dialect, Endpoint::Sync, &report());
    let mut wire = parse(&body);
    let data = wire["data"].take();
    assert_eq!(
        wire,
        json!({
            "data": null, "tenant": 7, "spot": true, "at": 1_796_000_523, "day": "2026-11-30T01:02:03Z", "none": null, "empty": {},
            "meta": {"site": "a \"b\"\\", "app.kubernetes.io/name": "{pbx}", "sizes": [1.5, {"cores": 4}]},
        })
    );
    assert_eq!(data["node_name"], "clu_1/n1/agt_1");
    assert_eq!(data["nodeName"], "n1");
    assert_eq!(data["addons"][1]["source"], "pbx");
    assert_eq!(data["boot"]["slot"], 1);
    assert_eq!(data["operation"], Value::Null);

    assert_eq!(
        dialect.check_added_fields(Endpoint::Sync, &body, &VALUES),
        Ok(())
    );
    let canonical = dialect.request_to_canonical(Endpoint::Sync, &body).unwrap();
    assert_eq!(parse(&canonical), report());
}

#[test]
fn receiver_checks_added_fields_without_quoting_them() {
    let dialect = dialect(json!({"add": {"sync_request": {
        "key": "hunter2", "host": "{node_name}.{labels.zone}.example", "at": "{time}", "addons[].n": 1,
    }}}));
    let valid = parse(&send(&dialect, Endpoint::Sync, &report()));
    let check = |pointer: &str, value: Value| {
        let mut body = valid.clone();
        *body.pointer_mut(pointer).unwrap() = value;
        let checked =
            dialect.check_added_fields(Endpoint::Sync, body.to_string().as_bytes(), &VALUES);
        checked.map_err(|it| it.to_string())
    };
    assert_eq!(check("/host", json!("n1.any.zone.example")), Ok(()));
    for (pointer, value, field) in [
        ("/key", json!("hunter3"), "key"),
        ("/host", json!("n2.a.example"), "host"),
        ("/at", json!(5), "at"),
        ("/addons/1", json!({}), "addons[].n"),
    ] {
        let error = check(pointer, value).unwrap_err();
        assert!(error.contains(&format!("the field {field} ")), "{error}");
        assert!(!error.contains("hunter"), "{error}");
    }
}

#[test]
fn receiver_can_parse_a_request_without_any_field_that_may_be_omitted() {
    let key = SigningKey::from_seed([1; 32]).public();
    let enrollment = json!({
        "protocol": 1, "token": "abcdefghijklmnopqrstuvwxyz012345", "cluster_id": "c", "node_name": "n", "server_id": 1,
        "signing_key": key, "sealing_key": key, "boot_image_sha256": "ab".repeat(32), "agent_version": "1", "arch": "arm64",
    });
    let mut busy = report();
    busy["operation"] = json!({"id": "op_1", "kind": "s3.verify", "step": null, "state": "failed"});
    busy["last_error"] = json!({"code": "400", "count": 3});
    let events = json!({"events": [{
        "sequence": 1, "at": "2026-09-01T00:00:00Z", "step": null, "state": "succeeded", "message": "m", "log_tail": [],
        "reason": null, "result": {"name": "x"},
    }]});
    type Parse = fn(&[u8]) -> Result<(), json::JsonError>;
    let requests: [(Endpoint, Value, Parse, usize); 3] = [
        (
            Endpoint::Enroll,
            enrollment,
            |it| json::parse::<EnrollRequest>(it).map(drop),
            3,
        ),
        (
            Endpoint::Sync,
            busy,
            |it| json::parse::<SyncReport>(it).map(drop),
            0,
        ),
        (
            Endpoint::Events,
            events,
            |it| json::parse::<OperationEvents>(it).map(drop),
            4,
        ),
    ];
    for (endpoint, canonical, parse_typed, essential) in requests {
        let message = Message::request(endpoint).unwrap();
        let mut rejected = 0;
        for path in message.field_paths() {
            let file = json!({"field_naming": "camelCase", "omit": {message.name(): [path]}});
            let Ok(dialect) = serde_json::from_value::<Dialect>(file) else {
                rejected += 1;
                continue;
            };
            let wire = send(&dialect, endpoint, &canonical);
            let read = dialect.request_to_canonical(endpoint, &wire).unwrap();
            assert_eq!(parse_typed(&read), Ok(()), "{path}");
        }
        assert_eq!(rejected, essential, "{endpoint}");
    }
}

#[test]
fn omitted_field_is_not_sent_and_not_accepted_unless_it_is_replaced() {
    let dialect = dialect(json!({
        "omit": {"sync_request": ["protocol", "k3s", "k3s.api", "addons[].message"]},
        "add": {"sync_request": {"protocol": "v1"}},
    }));
    let mut wire = parse(&send(&dialect, Endpoint::Sync, &report()));
    assert_eq!(wire["protocol"], "v1");
    assert_eq!(wire.get("k3s"), None);
    assert_eq!(wire["addons"][1], json!({"name": "b", "state": "failed"}));
    let read = |wire: &Value| {
        let body = wire.to_string();
        let canonical = dialect.request_to_canonical(Endpoint::Sync, body.as_bytes());
        canonical.map(|it| parse(&it)).map_err(|it| it.to_string())
    };
    assert_eq!(read(&wire).unwrap()["protocol"], 1);
    wire["k3s"] = json!({});
    assert!(read(&wire).unwrap_err().contains("omits this field"));
    let duplicate = br#"{"protocol":"v1","protocol":"v1"}"#;
    assert!(
        dialect
            .request_to_canonical(Endpoint::Sync, duplicate)
            .is_err()
    );
}

#[test]
fn path_and_query_are_escaped_routed_and_checked() {
    let dialect = dialect(json!({
        "labels": {"zone": "a/b ü&"},
        "paths": {
            "enroll": "/agents/enroll", "sync": "/agents/{agent_id}",
            "events": "/{labels.zone}/{cluster_id}/jobs/{id}:log", "rotate_key": "/keys/{agent_id}:rotate",
        },
        "query": {"all": {"v": 2}, "events": {"v": 3, "tag[]": ["{labels.zone}", true], "node": "{node_name}"}},
    }));
    let events = Route::events("op_1".parse().unwrap());
    let target = dialect.request_target(&events, &VALUES);
    let zone = "a%2Fb%20%C3%BC%26";
    let path = format!("/agent/v1/{zone}/clu_1/jobs/op_1:log");
    assert_eq!(
        target,
        format!("{path}?node=n1&tag%5B%5D={zone}&tag%5B%5D=true&v=3")
    );
    assert_eq!(route(&dialect, "POST", &path), Ok(events));
    for endpoint in [Endpoint::Enroll, Endpoint::Sync, Endpoint::RotateKey] {
        let target = dialect.request_target(&Route::plain(endpoint), &VALUES);
        assert_eq!(route(&dialect, "POST", &target).unwrap().endpoint, endpoint);
    }
    for unknown in [
        "/agent/v1/agents/",
        "/agent/v1/agents/a/b",
        "/agent/v1/keys/:rotate",
    ] {
        assert_eq!(route(&dialect, "POST", unknown), Err(RouteError::NotFound));
    }

    let check = |target: &str| {
        dialect
            .check_target(Endpoint::Events, target, &VALUES)
            .is_ok()
    };
    assert!(check(&target));
    assert!(check(&format!(
        "{path}?v=3&tag[]=other+zone&tag[]=true&node=n1"
    )));
    for wrong in [
        path,
        target.replace("clu_1", "clu_2"),
        target.replace("n1", "n2"),
        target.replace("v=3", "v=2"),
        format!("{target}&v=3"),
        format!("{target}&a=1"),
    ] {
        assert!(!check(&wrong), "{wrong}");
    }
}

#[test]
fn signature_covers_the_query_sign_2() {
    let request = SignedRequest {
        method: "POST",
        path: "/agent/v1/sync?v=2",
        agent_id: "a",
        timestamp: "0",
        body: b"",
    };
    for (lines, signed) in [
        ("{path}", "/agent/v1/sync?v=2"),
        ("{endpoint_path}", "/sync?v=2"),
        ("{path}\n{query}", "/agent/v1/sync\nv=2"),
        (
            "\"@path\": {path}\n\"@query\": ?{query}",
            "\"@path\": /agent/v1/sync\n\"@query\": ?v=2",
        ),
    ] {
        let template = format!("{lines}\n{{method}}\n{{timestamp}}\n{{body}}");
        let dialect = dialect(json!({"signed_string": template, "query": {"all": {"v": 2}}}));
        assert_eq!(
            dialect.signed_bytes(&request),
            format!("{signed}\nPOST\n0\n").as_bytes()
        );
    }
}

#[test]
fn labels_of_a_population_override_the_file_and_must_fit() {
    let dialect = dialect(json!({
        "labels": {"zone": "a"}, "paths": {"sync": "/{labels.zone}/sync"}, "query": {"sync": {"n": "{labels.n:number}"}},
    }));
    let target = |labels: &[(&str, &str)]| {
        let labels: BTreeMap<_, _> = labels
            .iter()
            .map(|it| (it.0.to_owned(), it.1.to_owned()))
            .collect();
        match dialect.with_labels(&labels) {
            Ok(labeled) => labeled.request_target(&Route::plain(Endpoint::Sync), &VALUES),
            Err(error) => error.to_string(),
        }
    };
    assert_eq!(target(&[("n", "1")]), "/agent/v1/a/sync?n=1");
    assert_eq!(target(&[("n", "1"), ("zone", "b")]), "/agent/v1/b/sync?n=1");
    assert!(target(&[]).contains("set n under [labels]"));
    assert!(target(&[("n", "four")]).contains("to be a number"));
    assert!(target(&[("n", "1"), ("zone", "..")]).contains("a part of a path"));
}

#[test]
fn labels_count_towards_the_size_limits() {
    let repeated = "{labels.l}".repeat(100);
    for (file, fitting, too_long, limit) in [
        (
            json!({"add": {"all": {"a": repeated}}}),
            81,
            82,
            "8192 bytes to a request",
        ),
        (
            json!({"add": {"all": {"a": "{labels.l}", "b": ["{labels.l}"]}}}),
            4_000,
            4_095,
            "8192 bytes to a request",
        ),
        (
            json!({"add": {"sync_request": {"addons[].a": "{labels.l}"}}}),
            200,
            250,
            "256 bytes to each item",
        ),
        (
            json!({"query": {"all": {"a": repeated}}}),
            20,
            21,
            "2048 bytes to a query",
        ),
    ] {
        let dialect = dialect(file);
        let labeled = |bytes| dialect.with_labels(&[("l".to_owned(), "x".repeat(bytes))].into());
        labeled(fitting).unwrap();
        let error = labeled(too_long).unwrap_err().to_string();
        assert!(
            error.contains("the label l,") && error.contains(limit),
            "{error}"
        );
    }
}

#[test]
fn dialect_without_these_settings_serializes_as_before() {
    let file = json!(Dialect::default());
    for key in ["add", "omit", "query", "labels"] {
        assert_eq!(file.get(key), None);
    }
    assert!(!Dialect::default().shapes_requests());
}

#[test]
fn invalid_settings_name_their_remedy() {
    let add = |key: &str, value: Value| json!({"add": {"sync_request": {key: value}}});
    let signing = |template: &str| json!({"signed_string": template, "query": {"all": {"v": 2}}});
    for (file, remedy) in [
        (json!({"add": {"tenant": "a"}}), "[add.all]"),
        (json!({"add": {"sync": {}}}), "sync_request"),
        (
            json!({"add": {"all": {"id": "{agent_id}"}}}),
            "[add.signed]",
        ),
        (
            json!({"query": {"enroll": {"id": "{agent_id}"}}}),
            "[query.signed]",
        ),
        (
            json!({"paths": {"enroll": "/{agent_id}/x"}}),
            "before it has enrolled",
        ),
        (
            json!({"paths": {"sync": "/agents/{id}/sync"}}),
            "use {agent_id}",
        ),
        (
            json!({"paths": {"sync": "/{cluster_id}{agent_id}"}}),
            "one placeholder",
        ),
        (json!({"paths": {"sync": "/sync?v=2"}}), "[query.sync]"),
        (
            json!({"paths": {"sync": "/a/{agent_id}", "rotate_key": "/a/{node_name}"}}),
            "also match",
        ),
        (json!({"base_path": "/c/{cluster_id}"}), "[paths]"),
        (add("a", json!("{hostname}")), "use {node_name}"),
        (add("a", json!("{node_name")), "write {{ or }}"),
        (add("a", json!("a {null}")), "whole value"),
        (add("a", json!("{time:iso}")), "rfc3339"),
        (add("a", Value::Null), "nan or inf"),
        (add("a", json!("x".repeat(9000))), "shorten"),
        (add("a..b", json!(1)), "joined by dots"),
        (add(&["a"; 13].join("."), json!(1)), "12 levels"),
        (add("arch", json!("x")), "\"arch\" in omit.sync_request"),
        (add("boot", json!("x")), "already has boot"),
        (add("arch.x", json!(1)), "already has arch"),
        (add("addons.x", json!(1)), "addons[].NAME"),
        (add("tags[].x", json!(1)), "no list of objects"),
        (
            json!({"add": {"all": {"a": 1}, "sync_request": {"a.b": 1}}}),
            "set twice",
        ),
        (
            json!({"field_naming": "camelCase", "add": {"all": {"nodeName": 1}}}),
            "already has nodeName",
        ),
        (json!({"omit": {"sync": []}}), "sync_request"),
        (
            json!({"omit": {"sync_request": ["nodeName"]}}),
            "the protocol's name",
        ),
        (
            json!({"omit": {"enroll_request": ["token"]}}),
            "[fields.enroll_request]",
        ),
        (json!({"query": {"all": {"a": {"b": 1}}}}), "in quotes"),
        (
            signing("{method}{path}{timestamp}{body_sha256}"),
            "ambiguous",
        ),
        (
            signing("\"@path\": {path}\n{method}\n{timestamp}\n{body}"),
            "@query",
        ),
    ] {
        let error = serde_json::from_value::<Dialect>(file.clone())
            .unwrap_err()
            .to_string();
        assert!(error.contains(remedy), "{file}: {error}");
    }
}
