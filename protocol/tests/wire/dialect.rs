//! A dialect changes the form of messages, and cannot turn off a check.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap reports the offending line"
)]

use std::borrow::Cow;

use protocol::dialect::{Dialect, Message, SignedRequest};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::json::RawJson;
use protocol::pbx::call::{Reply, ResponseBody, read_reply};
use protocol::pbx::operation::{Params, ParamsError};
use protocol::pbx::sync::{DesiredState, DocumentError};
use protocol::problem::ProblemCode;
use protocol::sign::{SigningKey, VerifyingKey, canonical};
use protocol::time::UnixSeconds;
use protocol::verified::{ManifestRejected, ReleaseKeys, sign_manifest};
use serde_json::{Value, json};

fn dialect(file: Value) -> Dialect {
    serde_json::from_value(file).unwrap()
}

fn read(dialect: &Dialect, message: Message, wire: &str) -> Result<Value, String> {
    let canonical = dialect.to_canonical(message, wire.as_bytes());
    Ok(serde_json::from_slice(&canonical.map_err(|error| error.to_string())?).unwrap())
}

fn write(dialect: &Dialect, message: Message, canonical: &Value) -> Value {
    serde_json::from_slice(&dialect.to_wire(message, canonical.to_string().into())).unwrap()
}

const REQUEST: SignedRequest<'_> = SignedRequest {
    method: "POST",
    path: "/agent/v1/sync",
    agent_id: "agt_1",
    timestamp: "1796000523",
    body: b"{}",
};

#[test]
fn default_dialect_does_not_parse_or_copy() {
    for dialect in [
        Dialect::default(),
        dialect(json!({"signature_encoding": "base64", "base_path": "/x"})),
    ] {
        for &message in Message::ALL {
            assert!(!dialect.translates(message));
            assert!(matches!(
                dialect.to_canonical(message, b"no JSON"),
                Ok(Cow::Borrowed(b"no JSON"))
            ));
        }
        let expected = canonical(
            &dialect,
            "POST",
            REQUEST.path,
            UnixSeconds(1_796_000_523),
            &Sha256Hex::of(b"{}"),
        );
        assert_eq!(dialect.signed_bytes(&REQUEST), expected);
    }
}

#[test]
fn fields_are_renamed_and_moved_but_user_maps_are_not() {
    let dialect = dialect(json!({
        "field_naming": "camelCase", "body_time_format": "unix_seconds", "sealed_form": "enc:{box}", "sealed_encoding": "hex",
        "fields": {"sync_response": {
            "desired": "state.spec", "desired.generation": "revision", "desired.addons[].name": "state.spec.addons[].meta.id",
        }},
        "values": {"weekday": {"sun": "SUNDAY"}},
    }));
    let options = json!({"max_age": {"portal_time": "x", "sealed": "AA=="}, "camelKey": 1});
    let canonical = json!({
        "portal_time": "2026-11-30T01:02:03Z", "operation": null, "added_later": 1,
        "desired": {
            "generation": 3, "maintenance_window": {"days": ["sun", "mon"], "time_zone": "UTC"},
            "addons": [{"name": "a", "options": options, "secret_options": {"api_key": {"sealed": "A".repeat(64)}}}],
        },
    });
    let wire = json!({
        "portalTime": 1_796_000_523, "operation": null, "added_later": 1, "revision": 3,
        "state": {"spec": {
            "maintenanceWindow": {"days": ["SUNDAY", "mon"], "timeZone": "UTC"},
            "addons": [{"meta": {"id": "a"}, "options": options, "secretOptions": {"api_key": format!("enc:{}", "0".repeat(96))}}],
        }},
    });
    assert_eq!(write(&dialect, Message::SyncResponse, &canonical), wire);
    assert_eq!(
        read(&dialect, Message::SyncResponse, &wire.to_string()),
        Ok(canonical)
    );
    for (without_document, expected) in [
        (r#"{"revision": null, "state": null}"#, json!({})),
        (
            r#"{"revision": 0, "state": {"spec": null}}"#,
            json!({"desired": null}),
        ),
    ] {
        assert_eq!(
            read(&dialect, Message::SyncResponse, without_document),
            Ok(expected)
        );
    }
}

#[test]
fn json_stays_strict_key_2() {
    let dialect = dialect(json!({
        "field_naming": "camelCase", "body_time_format": "unix_seconds", "key_encoding": "hex",
        "fields": {"sync_response": {"operation": "data.job"}}, "values": {"operation_kind": {"snapshot.save": "BACKUP"}},
    }));
    let deep = format!(
        r#"{{"data": {{"x": {}{}}}}}"#,
        "[".repeat(31),
        "]".repeat(31)
    );
    let large = format!(r#"{{"data": {{"x": "{}"}}}}"#, "x".repeat(256 * 1024));
    for (wire, cause) in [
        (r#"{"portalTime": 1, "portalTime": 2}"#, "duplicate field"),
        (r#"{"data": {"x": 1, "x": 2}}"#, "duplicate field"),
        (
            r#"{"portalTime": 1, "portal_time": null}"#,
            "names this field portalTime",
        ),
        (
            r#"{"portal\u005ftime": "2026-11-30T01:02:03Z"}"#,
            "names this field portalTime",
        ),
        (
            r#"{"desired": {"agent_version": "1"}}"#,
            "names this field desired.agentVersion",
        ),
        (r#"{"operation": null}"#, "names this field data.job"),
        (
            r#"{"portalTime": "2026-11-30T01:02:03Z"}"#,
            "portalTime: the dialect expects a time in unix_seconds",
        ),
        (r#"{"portalTime": 1796000523000}"#, "a time in unix_seconds"),
        (
            r#"{"data": {"job": {"kind": "snapshot.save"}}}"#,
            "expects \"BACKUP\"",
        ),
        (
            r#"{"data": {"job": {"params": {"recipientKey": "AA=="}}}}"#,
            "a string in hex",
        ),
        (&deep, "32 levels"),
        (&large, "the limit is 262144"),
    ] {
        let error = read(&dialect, Message::SyncResponse, wire).unwrap_err();
        assert!(error.contains(cause), "{wire:.80}: {error}");
    }
}

/// A sync response with a valid document and a valid operation, in [`isolating_dialect`].
fn valid_sync_response() -> Value {
    let sealed = json!({"sealed": "A".repeat(64)});
    json!({
        "portalTime": 1_796_000_523,
        "desired": {
            "generation": 7, "release": "1", "agentVersion": "1.4.0",
            "host": {"snapshotSchedule": "0 * * * *", "snapshotRetention": 5, "ingressMode": "bundled"},
            "maintenanceWindow": {"days": ["SUNDAY"], "start": "01:00", "durationMinutes": 60, "timeZone": "UTC"},
            "secrets": {"hcloudToken": sealed, "hcloudNetwork": "n", "s3": {
                "endpoint": "e", "region": "r", "bucket": "b", "folder": "f", "accessKey": sealed, "secretKey": sealed,
            }},
            "addons": [{"name": "a", "enabled": true, "options": {}, "secretOptions": {}}],
        },
        "operation": {"id": "op_1", "kind": "DRAIN", "target": "n-1", "params": {"node": "n-2"}},
    })
}

fn isolating_dialect() -> Dialect {
    dialect(json!({
        "field_naming": "camelCase", "body_time_format": "unix_seconds", "key_encoding": "hex",
        "values": {"operation_kind": {"node.drain": "DRAIN"}, "role": {"view": "VIEW"}, "weekday": {"sun": "SUNDAY"}},
    }))
}

/// Sets one field of a valid sync response, and returns the errors of its document and its
/// operation.
fn part_errors(
    object: &str,
    name: &str,
    value: Value,
) -> (Option<DocumentError>, Option<ParamsError>) {
    let mut wire = valid_sync_response();
    wire.pointer_mut(object).unwrap()[name] = value;
    let reply = read_reply(
        &isolating_dialect(),
        Endpoint::Sync,
        200,
        &[],
        wire.to_string().as_bytes(),
    );
    let Reply::Done(ResponseBody::Sync(response)) = reply else {
        panic!("{object}/{name}: {reply:?}");
    };
    let document = response.desired.as_ref().unwrap();
    let error = DesiredState::of(document).err();
    // A parser that sees only the text must reject the same documents.
    assert_eq!(
        DesiredState::read(document).err().map(|it| it.generation()),
        error.as_ref().map(DocumentError::generation)
    );
    (
        error,
        Params::of(response.operation.as_ref().unwrap()).err(),
    )
}

// rule WIRE-5
#[test]
fn invalid_operation_fails_alone_wire_5() {
    assert_eq!(
        part_errors("/operation/params", "dryRun", json!(true)),
        (None, None)
    );
    for (object, name, value, cause) in [
        (
            "/operation/params",
            "recipientKey",
            "AA==",
            "recipientKey: the dialect expects a string in hex",
        ),
        ("/operation/params", "role", "view", "expects \"VIEW\""),
        // Ignoring this one would turn a dry run into a drain.
        (
            "/operation/params",
            "dry_run",
            "true",
            "names this field operation.params.dryRun",
        ),
        ("/operation", "kind", "node.drain", "expects \"DRAIN\""),
    ] {
        let (document, operation) = part_errors(object, name, json!(value));
        assert_eq!(document, None, "{name}");
        let error = operation.unwrap();
        assert!(
            matches!(error, ParamsError::Shape { .. }) && error.to_string().contains(cause),
            "{error}"
        );
    }
}

// rule WIRE-5
#[test]
fn invalid_document_fails_alone_wire_5() {
    for (object, name, value, cause) in [
        (
            "/desired",
            "agent_version",
            json!("1.4.0"),
            "names this field desired.agentVersion",
        ),
        (
            "/desired/maintenanceWindow",
            "days",
            json!(["sun"]),
            "days[0]: the dialect expects \"SUNDAY\"",
        ),
        (
            "/desired/addons/0",
            "secret_options",
            json!({}),
            "names this field secretOptions",
        ),
    ] {
        let (document, operation) = part_errors(object, name, value);
        assert_eq!(operation, None, "{name}");
        let error = document.unwrap();
        assert!(
            matches!(error, DocumentError::Shape { .. }) && error.to_string().contains(cause),
            "{error}"
        );
        assert_eq!(error.generation().map(|it| it.0), Some(7));
    }
}

// rule WIRE-5
#[test]
fn no_field_name_is_reserved_wire_5() {
    for object in ["/desired", "/operation/params"] {
        let value = json!({"path": "release", "why": "sent by the portal"});
        assert_eq!(part_errors(object, "$dialect_error", value), (None, None));
    }
}

// rule ANS-9
#[test]
fn invalid_portal_time_breaks_the_whole_sync_response() {
    let mut wire = valid_sync_response();
    wire["portalTime"] = json!("now");
    let reply = read_reply(
        &isolating_dialect(),
        Endpoint::Sync,
        200,
        &[],
        wire.to_string().as_bytes(),
    );
    assert!(matches!(reply, Reply::Broken { .. }), "{reply:?}");
}

#[test]
fn secret_in_wrong_form_is_unsealed_seal_2() {
    let box_text = "A".repeat(64);
    for (form, secret) in [
        (json!("{box}"), json!("in clear")),
        (json!("{box}"), json!("hunter22")),
        (json!("{box}"), json!({"sealed": box_text})),
        (json!("enc:{box}"), json!(box_text)),
        (
            json!({"alg": "x25519", "data": "{box}"}),
            json!({"alg": "none", "data": box_text}),
        ),
        (
            json!({"data": "{box}"}),
            json!({"data": box_text, "plain": "hunter22"}),
        ),
    ] {
        let wire =
            json!({"desired": {"generation": 7, "secrets": {"hcloud_token": secret}}}).to_string();
        let response = read(
            &dialect(json!({"sealed_form": form})),
            Message::SyncResponse,
            &wire,
        )
        .unwrap();
        let error = DesiredState::read(&RawJson::of(&response["desired"])).unwrap_err();
        assert!(
            matches!(&error, DocumentError::UnsealedSecret { field, .. } if field == "secrets.hcloud_token"),
            "{wire}: {error}"
        );
    }
}

#[test]
fn manifest_is_verified_before_translation_upd_4() {
    let dialect = dialect(
        json!({"field_naming": "camelCase", "fields": {"manifest": {"floor": "rollback.floor"}}}),
    );
    let key = SigningKey::from_seed([1; 32]);
    let plain = ReleaseKeys::new([VerifyingKey::parse(&key.public()).unwrap()]).unwrap();
    let keys = plain.clone().with_dialect(&dialect);
    let payload = json!({
        "version": "1", "createdAt": "2026-11-30T01:02:03Z", "rollback": {"floor": 12}, "templateEngine": "minijinja",
        "agent": {"version": "1.4.0", "artifacts": []}, "image": {"k3sVersion": "v1", "artifacts": []}, "addons": [],
    });
    let signed = sign_manifest(&key, payload.to_string().into_bytes());
    let release = "1".parse().unwrap();
    assert_eq!(keys.verify(&signed, &release).unwrap().floor, 12);
    assert!(matches!(
        plain.verify(&signed, &release),
        Err(ManifestRejected::Payload(_))
    ));

    // An agent stores the envelope and verifies it again after a restart.
    let stored = serde_json::from_str(&serde_json::to_string(&signed).unwrap()).unwrap();
    let restarted = keys.clone();
    assert_eq!(restarted.verify(&stored, &release).unwrap().floor, 12);

    let mut signs_translation = sign_manifest(
        &key,
        &*dialect
            .to_canonical(Message::Manifest, &signed.payload)
            .unwrap(),
    );
    signs_translation.payload = signed.payload;
    assert_eq!(
        keys.verify(&signs_translation, &release),
        Err(ManifestRejected::Signature)
    );
}

#[test]
fn only_listed_statuses_are_a_success() {
    let dialect = dialect(json!({"success_statuses": {"events": [202, 201]}}));
    let reply = |status| {
        read_reply(
            &dialect,
            Endpoint::Events,
            status,
            &[],
            br#"{"accepted_sequence": 1}"#,
        )
    };
    assert!(matches!(
        (reply(201), reply(202)),
        (Reply::Done(_), Reply::Done(_))
    ));
    assert!(matches!(
        (reply(200), reply(203)),
        (Reply::Broken { .. }, Reply::Refused(_))
    ));
}

#[test]
fn invalid_error_field_does_not_affect_others_wire_4() {
    let dialect = dialect(json!({
        "body_time_format": "unix_seconds", "fields": {"error": {".": "error"}}, "values": {"error_code": {"clock_skew": "DRIFT"}},
    }));
    let body = br#"{"code": "revoked", "error": {"code": "DRIFT", "portal_time": "now", "detail": "late"}}"#;
    let Reply::Refused(response) = read_reply(&dialect, Endpoint::Sync, 409, &[], body) else {
        panic!("409 is an error");
    };
    assert_eq!(
        (
            response.code,
            response.portal_time,
            response.detail.as_deref()
        ),
        (Some(ProblemCode::ClockSkew), None, Some("late"))
    );
}

#[test]
fn renders_signed_string_templates_sign_2() {
    for (template, expected) in [
        (
            "{timestamp}.{method}.{path}.{body_sha256}",
            "v2 1796000523.POST./agent/v1/sync.RBNvo1WzZ4oRRq0W9-hknpT7T8If536DEMBg9hyq_4o",
        ),
        (
            "{agent_id}:{method}{endpoint_path}:{timestamp}:{body}",
            "v2 agt_1:POST/sync:1796000523:{}",
        ),
    ] {
        let dialect = dialect(
            json!({"signed_prefix": "v2 ", "signed_string": template, "body_hash_encoding": "base64url"}),
        );
        assert_eq!(
            String::from_utf8(dialect.signed_bytes(&REQUEST)).unwrap(),
            expected
        );
    }
}

#[test]
fn timestamp_headers_have_one_range_in_every_format() {
    for (format, text, invalid) in [
        ("unix_seconds", "1796000523", "1796000523000"),
        ("unix_milliseconds", "1796000523000", "+1796000523000"),
        ("rfc3339", "2026-11-30T01:02:03Z", "1969-12-31T23:59:59Z"),
    ] {
        let dialect = dialect(json!({"header_time_format": format}));
        assert_eq!(dialect.format_timestamp(UnixSeconds(1_796_000_523)), text);
        assert_eq!(
            dialect.parse_timestamp(text),
            Some(UnixSeconds(1_796_000_523))
        );
        assert_eq!(dialect.parse_timestamp(invalid), None);
    }
}

const JOINED: &str = "{method}{path}{timestamp}{body_sha256}";

#[test]
fn timestamp_may_follow_paths_that_end_in_no_digit() {
    let mut expected = Dialect::default().signed_bytes(&REQUEST);
    expected.retain(|it| *it != b'\n');
    assert_eq!(
        dialect(json!({"signed_string": JOINED})).signed_bytes(&REQUEST),
        expected
    );
}

#[test]
fn unsafe_and_contradictory_settings_are_rejected() {
    let with_template = |template: &str| json!({"signed_string": template});
    let with_move = |from: &str, to: &str| json!({"fields": {"sync_response": {from: to}}});
    for (file, cause) in [
        (with_template("{path} {timestamp} {body}"), "add {method}"),
        (with_template("{method} {timestamp} {body}"), "add {path}"),
        (with_template("{method} {path} {body}"), "add {timestamp}"),
        (
            with_template("{method} {path} {timestamp}"),
            "add {body_sha256}",
        ),
        (
            json!({"signed_string": JOINED, "paths": {"sync": "/sync2"}}),
            "ambiguous",
        ),
        (
            json!({"signed_string": JOINED, "paths": {"events": "/events/{id}"}}),
            "ambiguous",
        ),
        (
            json!({"header_signature": "Content-Length"}),
            "belongs to the HTTP client",
        ),
        (
            json!({"headers": {"host": "{key_id}"}}),
            "belongs to the HTTP client",
        ),
        (
            json!({"headers": {"A": "{agent_id}-{signature}"}}),
            "ambiguous",
        ),
        (
            json!({"headers": {"A": "{key_id}", "B": "{key_id}"}}),
            "twice",
        ),
        (json!({"headers": {"A": "{key}"}}), "unknown placeholder"),
        (json!({"headers": {"A": "a\r\nB: b"}}), "one line"),
        (json!({"headers": {"A": "{nonce}"}}), "unsigned nonce"),
        (
            with_template("{method} {path} {timestamp} {body} {nonce}"),
            "no header sends",
        ),
        (
            with_template("{timestamp}.{method}.{path}.{body}"),
            "ambiguous",
        ),
        (
            with_template("{method} {path} {timestamp} {body} {host}"),
            "not a placeholder",
        ),
        (
            with_template(r"{method}\n{path}\n{timestamp}\n{body}"),
            "double quotes",
        ),
        (json!({"sealed_form": "plain"}), "{box} exactly once"),
        (
            json!({"sealed_form": {"a": "{box}", "b": "{box}"}}),
            "{box} exactly once",
        ),
        (
            json!({"success_statuses": {"sync": [200, 401]}}),
            "not a success",
        ),
        (
            json!({"success_statuses": {"sync": [304]}}),
            "not a success",
        ),
        (json!({"success_statuses": {"sync": [204]}}), "no body"),
        (json!({"success_statuses": {"sync": []}}), "at least one"),
        (json!({"paths": {"events": "/events"}}), "{id} exactly once"),
        (json!({"paths": {"sync": "/{id}/sync"}}), "no placeholder"),
        (json!({"paths": {"sync": "/enroll"}}), "also match enroll"),
        (json!({"paths": {"manifest": "/{version}"}}), "also match"),
        (json!({"paths": {"sync": "/sync?x"}}), "must begin with /"),
        (json!({"bundle_encoding": "hex"}), "size limit"),
        (json!({"fields": {"sync": {}}}), "sync_request"),
        (
            with_move("portalTime", "portal_time"),
            "use one of portal_time, desired",
        ),
        (
            with_move("desired.addons[].options.x", "y"),
            "the protocol's name",
        ),
        (with_move("portal_time", "desired"), "both be at desired"),
        (
            with_move("portal_time", "desired.time"),
            "lost when that is null",
        ),
        (
            with_move("desired.secrets", "desired.release.secrets"),
            "cannot hold",
        ),
        (
            with_move(
                "desired.addons[].secret_options",
                "desired.addons[].options.secret",
            ),
            "cannot hold",
        ),
        (
            with_move("desired.addons[].name", "id"),
            "desired.addons[].name\"",
        ),
        (with_move("portal_time", "times[].now"), "into a list"),
        (json!({"values": {"x": {}}}), "unknown table"),
        (
            json!({"fields": {"sync_response": {"desired": "a.b", "desired.host": "a"}}}),
            "its own field",
        ),
        (with_move("portal_time", "a..b"), "joined by dots"),
        (
            json!({"member_code": "a", "fields": {"error": {"code": "b"}}}),
            "member_code renames",
        ),
        (
            json!({"values": {"role": {"view": "admin"}}}),
            "admin has the same value",
        ),
    ] {
        let error = serde_json::from_value::<Dialect>(file.clone())
            .unwrap_err()
            .to_string();
        assert!(error.contains(cause), "{file}: {error}");
    }
}
