//! Tests the example messages from the protocol specification, and the variations that must be
//! accepted or rejected.
//!
//! `replies.rs` tests response parsing, including statuses and headers.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap reports the offending line"
)]

use std::sync::Arc;

use protocol::id::Generation;
use protocol::json::{self, JsonError};
use protocol::limits::DIAGNOSTICS_BYTES_MAX;
use protocol::pbx::call::Request;
use protocol::pbx::enroll::{EnrollRequest, EnrollResponse};
use protocol::pbx::operation::{
    AccessRevokeParams, EventState, InvalidEvents, OperationEvent, OperationEvents, OperationKind,
    OperationOffer, OperationResult, Params, ParamsError, Step,
};
use protocol::pbx::release::Manifest;
use protocol::pbx::rotate::{RotateKeyRequest, RotateKeyResponse};
use protocol::pbx::sync::{
    AddonState, DesiredState, DocumentError, DocumentResult, IngressMode, SyncReport, SyncResponse,
};
use protocol::seal::{Sealed, SecretText};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

const KEY: &str = "eF7G5TfdBrKgq2QmI+yRyE/HFa05L4Uk7tU7RKoe9Ac=";
const HASH: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

fn sealed() -> Value {
    json!({"sealed": "AAECAwQFBgcICQoLDA0ODw=="})
}

fn s3() -> Value {
    json!({"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "b", "folder": "clu_01J9",
           "access_key": sealed(), "secret_key": sealed()})
}

fn enroll_request() -> Value {
    json!({"protocol": 1, "token": "pbxe_Zk", "cluster_id": "clu_01J9", "node_name": "fsn1-server-1",
           "server_id": 42_424_242, "signing_key": KEY, "sealing_key": KEY, "boot_image_sha256": HASH,
           "agent_version": "1.4.0", "arch": "amd64"})
}

fn enroll_response() -> Value {
    json!({"agent_id": "agt_01J9", "portal_time": "2026-11-30T01:02:03Z", "release": "2026.11.1",
           "k3s": {"config": {"cluster-init": true, "etcd-s3": true, "etcd-s3-config-secret": "pbx-etcd-s3"},
                   "token": sealed(), "agent_token": sealed()},
           "secrets": {"hcloud_token": sealed(), "s3": s3()},
           "manifests": [{"name": "pbx-hcloud-ccm.yaml", "content": "kind: x"}]})
}

fn sync_report() -> Value {
    json!({"protocol": 1, "sequence": 4711, "agent_version": "1.4.0", "arch": "amd64", "node_name": "fsn1-server-1",
           "boot": {"image_sha256": HASH, "entry": "pbx-2026.11.1-amd64.efi"},
           "k3s": {"version": "v1.34.1+k3s1", "unit": "active", "api": "up"},
           "leader": true,
           "document": {"applied_generation": 18, "seen_generation": 18, "result": "applied", "message": null},
           "addons": [{"name": "cert-manager", "state": "pending", "message": "health check not passing yet"}],
           "operation": {"id": "op_01J9", "kind": "snapshot.save", "step": "confirm_s3", "state": "running"},
           "update": {"running": "1.4.0", "rolled_back_from": null},
           "restart_pending": false, "clock_offset_ms": -120, "keys_created_at": "2026-09-01T00:00:00Z",
           "last_error": null, "problems": []})
}

fn desired() -> Value {
    json!({"generation": 18, "release": "2026.11.1", "agent_version": "1.4.0",
           "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
           "maintenance_window": {"days": ["sun"], "start": "02:00", "duration_minutes": 120,
                                  "time_zone": "Europe/Berlin"},
           "secrets": {"hcloud_token": sealed(), "s3": s3()},
           "addons": [{"name": "cert-manager", "enabled": true, "options": {"replicas": 2},
                       "secret_options": {"acme_key": sealed()}}]})
}

fn offer() -> Value {
    json!({"id": "op_01J9", "kind": "snapshot.save", "target": "fsn1-server-1", "params": {"name": "nightly"},
           "consent": null})
}

fn sync_response() -> Value {
    json!({"portal_time": "2026-11-30T01:02:03Z", "desired": desired(), "operation": offer()})
}

fn events() -> Value {
    json!({"events": [{"sequence": 3, "at": "2026-11-30T01:02:03Z", "step": "confirm_s3", "state": "failed",
                       "message": "bucket has no object of that name", "log_tail": ["one", "two"],
                       "reason": null, "result": null}]})
}

fn manifest() -> Value {
    let artifact = json!({"arch": "amd64", "url": "https://x", "sha256": HASH, "size": 9_123_456});
    let mut image = artifact.clone();
    image["entry"] = json!("pbx-2026.11.1-amd64.efi");
    image["image_sha256"] = json!(HASH);
    json!({"version": "2026.11.1", "created_at": "2026-11-01T00:00:00Z", "floor": 12, "template_engine": "minijinja",
           "agent": {"version": "1.4.0", "artifacts": [artifact]},
           "image": {"k3s_version": "v1.34.1+k3s1", "artifacts": [image]},
           "addons": [{"name": "cert-manager", "requires": [], "conflicts": [], "template": "x",
                       "health": {"deployments": [{"namespace": "cert-manager", "name": "cert-manager"}]}}]})
}

fn rotate_request() -> Value {
    json!({"signing_key": KEY, "sealing_key": KEY, "proof": format!("{}{}", "A".repeat(86), "==")})
}

/// Deserializes and reserializes a value.
fn round_trip<T: DeserializeOwned + Serialize>(value: &Value) -> Value {
    let parsed: T = json::parse(value.to_string().as_bytes())
        .unwrap_or_else(|error| panic!("{error}: {value}"));
    serde_json::to_value(parsed).unwrap()
}

/// Fields that may be null or absent. `.` separates levels, and `0` is the first array item.
const NULLABLE: [(&str, &[&str]); 6] = [
    (
        "SyncReport",
        &[
            "k3s.version",
            "document.message",
            "addons.0.message",
            "operation",
            "operation.step",
            "update.rolled_back_from",
            "last_error",
        ],
    ),
    (
        "SyncResponse",
        &["desired", "operation", "operation.consent"],
    ),
    (
        "OperationEvents",
        &[
            "events.0.step",
            "events.0.message",
            "events.0.log_tail",
            "events.0.reason",
            "events.0.result",
        ],
    ),
    ("Manifest", &["addons.0.health"]),
    ("EnrollRequest", &[]),
    ("RotateKeyRequest", &[]),
];

fn nullable(message: &str) -> &'static [&'static str] {
    NULLABLE
        .iter()
        .find(|(name, _)| *name == message)
        .map_or(&[], |(_, paths)| paths)
}

/// Collects the path of every field, descending into objects and into the first item of each array.
fn paths(value: &Value, prefix: &str, output: &mut Vec<String>) {
    let mut visit_child = |name: &str, value: &Value| {
        let path = if prefix.is_empty() {
            name.to_owned()
        } else {
            format!("{prefix}.{name}")
        };
        if value.is_object() || value.is_array() {
            paths(value, &path, output);
        }
        path
    };
    match value {
        Value::Object(fields) => {
            let child_paths: Vec<_> = fields
                .iter()
                .map(|(name, value)| visit_child(name, value))
                .collect();
            output.extend(child_paths);
        }
        Value::Array(items) => {
            items.first().map(|item| visit_child("0", item));
        }
        _ => {}
    }
}

fn parent<'a>(
    value: &'a mut Value,
    path: &str,
) -> (&'a mut serde_json::Map<String, Value>, String) {
    let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
    let pointer = if parent.is_empty() {
        String::new()
    } else {
        format!("/{}", parent.replace('.', "/"))
    };
    (
        value
            .pointer_mut(&pointer)
            .unwrap()
            .as_object_mut()
            .unwrap(),
        name.to_owned(),
    )
}

/// Checks that the example round-trips and that only nullable fields may be null or absent. Also
/// checks that objects accept unknown fields (WIRE-5) and cannot be replaced by arrays (KEY-2).
fn check<T: DeserializeOwned + Serialize>(message: &str, example: &Value, free_form: &[&str]) {
    assert_eq!(round_trip::<T>(example), *example, "{message}");
    let mut all = Vec::new();
    paths(example, "", &mut all);
    // The contents of sealed wrappers and free-form objects are not protocol fields.
    let all: Vec<_> = all
        .into_iter()
        .filter(|path| {
            !path.ends_with(".sealed")
                && !free_form
                    .iter()
                    .any(|free| path.starts_with(&format!("{free}.")))
        })
        .collect();
    assert!(all.len() > 2, "{message} has fields");
    let parses = |changed: &Value| json::parse::<T>(changed.to_string().as_bytes()).is_ok();
    for path in &all {
        let optional = nullable(message).contains(&path.as_str());
        let mut changed = example.clone();
        let (fields, name) = parent(&mut changed, path);
        fields.remove(&name);
        assert_eq!(parses(&changed), optional, "{message} without {path}");
        let (fields, name) = parent(&mut changed, path);
        fields.insert(name, Value::Null);
        let accepts_any = path == "operation.params"; // raw text, validated in the second stage
        assert_eq!(
            parses(&changed),
            optional || accepts_any,
            "{message} with null as {path}"
        );

        let mut changed = example.clone();
        let (fields, name) = parent(&mut changed, path);
        if let Some(Value::Object(object)) = fields.get(&name).cloned() {
            let is_sealed = object.contains_key("sealed");
            fields.insert(
                name.clone(),
                Value::Array(object.values().cloned().collect()),
            );
            if !free_form.contains(&path.as_str()) {
                assert!(!parses(&changed), "{message} with an array as {path}");
            }
            let mut changed = example.clone();
            let (fields, name) = parent(&mut changed, path);
            fields[&name]["unheard_of"] = json!({"of": [1]});
            // SEAL-2: a sealed wrapper is the exception, and has exactly one field.
            let secret_options = path.ends_with("secret_options");
            assert_eq!(
                parses(&changed),
                !is_sealed && !secret_options,
                "{message} with an unknown field in {path}"
            );
        }
    }
}

// rule WIRE-5, KEY-2
#[test]
fn messages_match_specification_wire_5_key_2() {
    check::<EnrollRequest>("EnrollRequest", &enroll_request(), &[]);
    check::<EnrollResponse>("EnrollResponse", &enroll_response(), &["k3s.config"]);
    check::<SyncReport>("SyncReport", &sync_report(), &[]);
    check::<SyncResponse>(
        "SyncResponse",
        &sync_response(),
        &["desired", "operation.params"],
    );
    check::<DesiredState>(
        "DesiredState",
        &desired(),
        &["addons.0.options", "addons.0.secret_options"],
    );
    check::<OperationEvents>("OperationEvents", &events(), &["events.0.result"]);
    check::<Manifest>("Manifest", &manifest(), &[]);
    check::<RotateKeyRequest>("RotateKeyRequest", &rotate_request(), &[]);
    assert_eq!(
        round_trip::<RotateKeyResponse>(&json!({"active_key_id": "66687aadf862bd77"})),
        json!({"active_key_id": "66687aadf862bd77"})
    );
}

#[test]
fn body_is_deterministic_and_empty_for_get() {
    let report: SyncReport = serde_json::from_value(sync_report()).unwrap();
    let body = Request::Sync(report.clone().into()).body();
    assert_eq!(body, Request::Sync(report.into()).body());
    assert_eq!(
        serde_json::from_slice::<Value>(&body).unwrap(),
        sync_report()
    );
    assert!(!body.contains(&b'\n'));
    assert!(
        Request::Manifest("2026.11.1".parse().unwrap())
            .body()
            .is_empty()
    );
}

// A portal that stores text in PostgreSQL rejects U+0000, so such events would never be delivered.
#[test]
fn nul_in_log_is_replaced() {
    let mut json_events = events();
    json_events["events"][0]["log_tail"] = json!(["disk\0full", r"C:\u0000", "\\\0"]);
    let request = Request::Events {
        operation: "op_1".parse().unwrap(),
        body: Arc::new(serde_json::from_value(json_events).unwrap()),
    };
    let body = request.body();
    assert_eq!(json::nuls(&body).count(), 0);
    let received: Value = serde_json::from_slice(&body).unwrap();
    let tail = json!(["disk\u{fffd}full", r"C:\u0000", "\\\u{fffd}"]);
    assert_eq!(received["events"][0]["log_tail"], tail);
}

#[test]
fn parses_desired_state() {
    let raw = to_raw_value(&desired()).unwrap();
    let desired = DesiredState::read(&raw).unwrap();
    assert_eq!(desired.generation, Generation(18));
    assert_eq!(
        (
            desired.maintenance_window.start.hour(),
            desired.maintenance_window.start.minute()
        ),
        (2, 0)
    );
    assert_eq!(DesiredState::read(&desired.to_raw()).unwrap(), desired);
    let fields: Vec<_> = desired
        .sealed_values()
        .into_iter()
        .map(|(field, _)| field)
        .collect();
    assert_eq!(
        fields,
        [
            "secrets.hcloud_token",
            "secrets.s3.access_key",
            "secrets.s3.secret_key",
            "addons[0].secret_options.acme_key"
        ]
    );
}

/// If any secret is in plaintext, the error names that field and the generation, regardless of
/// other errors in the document.
// rule SEAL-2
#[test]
fn plaintext_secret_rejects_document_seal_2() {
    let read = |document: &Value| DesiredState::read(&to_raw_value(document).unwrap()).unwrap_err();
    let valid = DesiredState::read(&to_raw_value(&desired()).unwrap()).unwrap();
    for (field, _) in valid.sealed_values() {
        for plaintext in [
            json!("canary"),
            json!(null),
            json!({"sealed": "canary!"}),
            json!({"sealed": "AAAA", "x": 1}),
        ] {
            for other_error in [
                None,
                Some(("release", json!("../x"))),
                Some(("host", json!(1))),
            ] {
                let mut document = desired();
                let pointer = format!("/{}", field.replace("[0]", ".0").replace('.', "/"));
                *document.pointer_mut(&pointer).unwrap() = plaintext.clone();
                if let Some((key, value)) = &other_error {
                    document[key] = value.clone();
                }
                let error = read(&document);
                let expected = DocumentError::UnsealedSecret {
                    field: field.clone(),
                    generation: Some(Generation(18)),
                };
                assert_eq!(error, expected);
                assert_eq!(error.result(), DocumentResult::UnsealedSecret);
                assert!(!error.to_string().contains("canary"));
            }
        }
    }
}

#[test]
fn rejected_document_retains_generation() {
    for (change, path, generation) in [
        (json!({"release": "a/b"}), "release", Some(18)),
        (
            json!({"addons": [{"name": "..", "enabled": true, "options": {}, "secret_options": {}}]}),
            "addons[0].name",
            Some(18),
        ),
        (json!({"generation": "18"}), "generation", None),
        (json!({"generation": -1}), "generation", None),
        (
            json!({"maintenance_window": {"days": ["sun"], "start": "24:00", "duration_minutes": 1, "time_zone": "UTC"}}),
            "maintenance_window.start",
            Some(18),
        ),
    ] {
        let mut document = desired();
        for (key, value) in change.as_object().unwrap() {
            document[key] = value.clone();
        }
        let error = DesiredState::read(&to_raw_value(&document).unwrap()).unwrap_err();
        assert_eq!(error.generation(), generation.map(Generation), "{change}");
        assert_eq!(error.result(), DocumentResult::Failed);
        let DocumentError::Shape {
            why: JsonError::Shape { path: actual, .. },
            ..
        } = error
        else {
            panic!("{error}");
        };
        assert_eq!(actual, path);
    }
    // Values that are not objects, including an array in place of the object.
    for document in ["[]", "7", "\"x\"", "[18]"] {
        let raw = RawValue::from_string(document.to_owned()).unwrap();
        assert_eq!(
            DesiredState::read(&raw).unwrap_err().generation(),
            None,
            "{document}"
        );
    }
}

// rule FILE-18
#[test]
fn rejects_path_traversal_in_addon_name_file_18() {
    let mut document = desired();
    document["addons"][0]["name"] = json!("../../etc/cron.d/x");
    let error = DesiredState::read(&to_raw_value(&document).unwrap()).unwrap_err();
    assert!(error.to_string().contains("../../etc/cron.d/x"), "{error}");
}

// rule WIRE-5
#[test]
fn unknown_ingress_mode_and_addon_state_are_preserved_wire_5() {
    let mut document = desired();
    document["host"]["ingress_mode"] = json!("gateway");
    let parsed = DesiredState::read(&to_raw_value(&document).unwrap()).unwrap();
    assert_eq!(
        parsed.host.ingress_mode,
        IngressMode::Unknown("gateway".into())
    );
    let mut report = sync_report();
    report["addons"][0]["state"] = json!("dreaming");
    let parsed: SyncReport = json::parse(report.to_string().as_bytes()).unwrap();
    assert_eq!(
        parsed.addons[0].state,
        AddonState::Unknown("dreaming".into())
    );
    // Other enums reject unknown values.
    report["k3s"]["unit"] = json!("dreaming");
    assert!(json::parse::<SyncReport>(report.to_string().as_bytes()).is_err());
    // An enum value must be a string. serde's derive would also accept this object.
    report["k3s"]["unit"] = json!({"active": null});
    assert!(json::parse::<SyncReport>(report.to_string().as_bytes()).is_err());
}

fn read_offer(kind: &str, params: Value) -> OperationOffer {
    let mut offer = offer();
    offer["kind"] = json!(kind);
    offer["params"] = params;
    json::parse(offer.to_string().as_bytes()).unwrap()
}

/// Valid parameters and a valid result for every kind.
fn kinds() -> Vec<(OperationKind, Value, Value)> {
    let row =
        |kind: &str, params: Value, result: Value| (OperationKind::from(kind), params, result);
    vec![
        row(
            "snapshot.save",
            json!({"name": "nightly"}),
            json!({"name": "nightly-n-1", "size": 5, "sha256": HASH, "location": "s3://b/x"}),
        ),
        row(
            "cluster.restore",
            json!({"snapshot": "nightly-n-1", "source": "local"}),
            json!({"snapshot": "nightly-n-1", "forgotten_nodes": ["n2"], "revoked": ["somebody"]}),
        ),
        row(
            "cluster.upgrade",
            json!({"release": "2026.11.1"}),
            json!({"release": "2026.11.1", "entry": "pbx-2026.11.1-amd64.efi", "k3s_version": "v1.34.1+k3s1"}),
        ),
        row(
            "access.issue",
            json!({"subject": "a@b", "role": "view", "recipient_key": KEY, "lifetime_seconds": 3600}),
            json!({"sealed_kubeconfig": sealed(), "expires_at": "2026-11-30T01:02:03Z"}),
        ),
        row(
            "access.revoke",
            json!({"subject": "a@b"}),
            json!({"deleted": ["sa-1"]}),
        ),
        row(
            "agent.rotate_key",
            json!({}),
            json!({"active_key_id": "66687aadf862bd77"}),
        ),
        row("s3.verify", s3(), json!({"objects_seen": 3})),
        row(
            "diag.collect",
            json!({}),
            json!({"bundle": "AAEC", "truncated": false}),
        ),
        row(
            "server.rejoin",
            json!({"server_url": "https://n2:6443", "token": sealed()}),
            json!({"node": "n1"}),
        ),
        row(
            "node.drain",
            json!({
                "node": "n1",
                "force": true,
                "delete_emptydir_data": true,
                "uncordon": false,
                "dry_run": true,
                "timeout_seconds": 300,
                "grace_period_seconds": 30,
            }),
            json!({"evicted": ["a"], "left": []}),
        ),
        row(
            "node.forget",
            json!({"node": "n1"}),
            json!({"deleted": true}),
        ),
    ]
}

#[test]
fn params_and_results_round_trip_for_every_kind() {
    let kinds = kinds();
    let listed: Vec<_> = kinds.iter().map(|(kind, ..)| kind.clone()).collect();
    assert_eq!(listed, OperationKind::KNOWN);
    for (kind, params, result) in kinds {
        let parsed = Params::of(&read_offer(kind.as_str(), params.clone()))
            .unwrap_or_else(|error| panic!("{kind}: {error}"));
        assert_eq!(parsed.kind().as_str(), kind.as_str());
        assert_eq!(serde_json::to_value(parsed.to_raw()).unwrap(), params);
        let parsed = OperationResult::read(&kind, &to_raw_value(&result).unwrap())
            .unwrap()
            .unwrap();
        assert_eq!(serde_json::to_value(parsed.to_raw()).unwrap(), result);
        // An array or a number is a shape error, both as parameters and as a result.
        for invalid in [json!([]), json!(1)] {
            let result = Params::of(&read_offer(kind.as_str(), invalid.clone()));
            assert!(
                matches!(result, Err(ParamsError::Shape { .. })),
                "{kind}: {result:?}"
            );
            assert!(
                OperationResult::read(&kind, &to_raw_value(&invalid).unwrap()).is_err(),
                "{kind}"
            );
        }
        assert!(!kind.steps().is_empty());
    }
}

// rule OPS-5, WIRE-5
#[test]
fn unknown_kind_parses_as_unsupported_ops_5_wire_5() {
    let offer = read_offer("shell.run", json!(["rm", "-rf", "/"]));
    assert_eq!(offer.kind, OperationKind::Unknown("shell.run".into()));
    assert_eq!(
        Params::of(&offer),
        Err(ParamsError::Unsupported {
            kind: "shell.run".into()
        })
    );
    assert_eq!(offer.kind.steps(), &[]);
    // The enclosing response still parses.
    let mut response = sync_response();
    response["operation"]["kind"] = json!("shell.run");
    assert!(json::parse::<SyncResponse>(response.to_string().as_bytes()).is_ok());
}

// rule OPS-10
#[test]
fn plaintext_secret_rejects_operation_ops_10() {
    for (kind, params, fields) in [
        ("s3.verify", s3(), &["access_key", "secret_key"][..]),
        (
            "server.rejoin",
            json!({"server_url": "https://n2:6443", "token": sealed()}),
            &["token"],
        ),
    ] {
        let valid = Params::of(&read_offer(kind, params.clone())).unwrap();
        let listed: Vec<_> = valid
            .sealed_values()
            .into_iter()
            .map(|(field, _)| field)
            .collect();
        assert_eq!(listed, fields);
        for field in fields {
            let mut plaintext = params.clone();
            plaintext[field] = json!("canary");
            plaintext["server_url"] = json!(7);
            plaintext["bucket"] = json!(7);
            let result = Params::of(&read_offer(kind, plaintext));
            assert_eq!(
                result,
                Err(ParamsError::UnsealedSecret {
                    field: (*field).to_owned()
                })
            );
        }
    }
    for (_, params, _) in kinds() {
        let secrets = params.to_string().matches("sealed").count();
        let listed: usize = kinds()
            .iter()
            .filter(|(_, p, _)| *p == params)
            .map(|(kind, ..)| kind.secrets().len())
            .max()
            .unwrap();
        assert_eq!(secrets, listed, "{params}");
    }
}

#[test]
fn every_kind_lists_the_secrets_that_it_declares() {
    use protocol::pbx::operation::{Kind, Params};

    let mut tested = Vec::new();
    for (kind, params, _) in kinds() {
        let params = Params::of(&read_offer(kind.as_str(), params)).unwrap();
        let listed = params.sealed_values().into_iter().map(|(field, _)| field);
        let declared = kind.secrets().iter().map(|path| path.join("."));
        assert!(listed.eq(declared), "{kind}");
        tested.push(params.kind());
    }
    assert_eq!(tested, Kind::ALL);
}

#[test]
fn revoke_requires_either_subject_or_everyone() {
    let read = |params: Value| Params::of(&read_offer("access.revoke", params)).ok();
    assert_eq!(
        read(json!({"everyone": true})),
        Some(Params::AccessRevoke(AccessRevokeParams::Everyone))
    );
    let one = AccessRevokeParams::Subject("a".into());
    assert_eq!(
        read(json!({"subject": "a"})),
        Some(Params::AccessRevoke(one))
    );
    for invalid in [
        json!({}),
        json!({"everyone": false}),
        json!({"subject": "a", "everyone": true}),
        json!({"everyone": 1}),
    ] {
        assert_eq!(read(invalid.clone()), None, "{invalid}");
    }
}

// rule OP-11
#[test]
fn enforces_bundle_size_limit_op_11() {
    let read = |length: usize| {
        let bundle =
            serde_json::to_value(Sealed::<SecretText>::from_bytes(vec![0; length])).unwrap();
        let result = json!({"bundle": bundle["sealed"], "truncated": true});
        OperationResult::read(&OperationKind::DiagCollect, &to_raw_value(&result).unwrap())
    };
    assert!(read(DIAGNOSTICS_BYTES_MAX).is_ok());
    assert!(read(DIAGNOSTICS_BYTES_MAX + 1).is_err());
}

// rule OPS-4
#[test]
fn three_steps_are_destructive_ops_4() {
    let destructive: Vec<_> = Step::ALL
        .iter()
        .filter(|step| step.is_destructive())
        .map(Step::as_str)
        .collect();
    assert_eq!(destructive, ["reset_restore", "reboot", "clear_datastore"]);
}

/// Compares the steps with the table in the protocol specification.
// rule OP-1, OP-2, OP-5, OP-7, OP-8, OP-9, OP-10, OP-11, OP-12
#[test]
fn every_kind_has_its_steps_in_order() {
    let table = [
        ("snapshot.save", "save confirm_s3 report"),
        (
            "cluster.restore",
            "stop_k3s reset_restore start_k3s wait_api forget_stale_nodes",
        ),
        (
            "cluster.upgrade",
            "preflight pre_snapshot fetch_image stage_slot reboot health_gate commit",
        ),
        ("access.issue", "ensure_sa token seal"),
        ("access.revoke", "delete_sa"),
        ("agent.rotate_key", "generate register confirm"),
        ("s3.verify", "list_bucket"),
        ("diag.collect", "collect"),
        (
            "server.rejoin",
            "stop_k3s clear_datastore start_k3s wait_api",
        ),
        ("node.drain", "cordon evict report"),
        ("node.forget", "confirm_gone delete_node"),
    ];
    let actual = OperationKind::KNOWN.iter().map(|kind| {
        let steps: Vec<_> = kind.steps().iter().map(Step::as_str).collect();
        (kind.as_str(), steps.join(" "))
    });
    assert_eq!(
        actual.collect::<Vec<_>>(),
        table.map(|(kind, steps)| (kind, steps.to_owned()))
    );
    let used: Vec<_> = OperationKind::KNOWN
        .iter()
        .flat_map(OperationKind::steps)
        .collect();
    assert!(
        Step::ALL.iter().all(|step| used.contains(&step)),
        "a step is not used by any kind"
    );
}

// rule OPS-6
#[test]
fn three_kinds_run_without_the_api_ops_6() {
    let kinds: Vec<_> = OperationKind::KNOWN
        .iter()
        .filter(|kind| kind.runs_without_api())
        .map(OperationKind::as_str)
        .collect();
    assert_eq!(kinds, ["cluster.restore", "diag.collect", "server.rejoin"]);
}

// rule OPS-3, OPS-8
#[test]
fn enforces_event_batch_limits_ops_3_ops_8() {
    let event =
        |sequence: u64, state: EventState, step: Option<Step>, lines: usize, line_bytes: usize| {
            OperationEvent {
                sequence,
                at: "2026-11-30T01:02:03Z".parse().unwrap(),
                step,
                state,
                message: None,
                log_tail: (lines > 0).then(|| vec!["x".repeat(line_bytes); lines]),
                reason: None,
                result: None,
            }
        };
    use EventState::{Failed, Refused, Started, Succeeded, Unsupported};
    let save = Some(Step::Save);
    let plain = |count: u64| {
        (1..=count)
            .map(|sequence| event(sequence, Started, save, 0, 0))
            .collect::<Vec<_>>()
    };
    for (label, events, expected_error) in [
        ("none", vec![], None),
        ("100 events", plain(100), None),
        ("101 events", plain(101), Some(InvalidEvents::TooMany(101))),
        (
            "number 0",
            vec![event(0, Started, save, 0, 0)],
            Some(InvalidEvents::NumberedZero),
        ),
        (
            "duplicate sequence numbers are left to the portal",
            vec![event(1, Started, save, 0, 0), event(1, Failed, save, 0, 0)],
            None,
        ),
        (
            "started, no step",
            vec![event(4, Started, None, 0, 0)],
            Some(InvalidEvents::StateAndStep(4)),
        ),
        (
            "refused in a step",
            vec![event(4, Refused, save, 0, 0)],
            Some(InvalidEvents::StateAndStep(4)),
        ),
        (
            "unsupported in a step",
            vec![event(4, Unsupported, save, 0, 0)],
            Some(InvalidEvents::StateAndStep(4)),
        ),
        ("refused", vec![event(4, Refused, None, 0, 0)], None),
        (
            "succeeded, both",
            vec![
                event(4, Succeeded, save, 0, 0),
                event(5, Succeeded, None, 0, 0),
            ],
            None,
        ),
        ("200 lines", vec![event(4, Failed, save, 200, 10)], None),
        (
            "201 lines",
            vec![event(4, Failed, save, 201, 10)],
            Some(InvalidEvents::TooManyLines(4)),
        ),
        (
            "a line of 1 KiB",
            vec![event(4, Failed, save, 1, 1024)],
            None,
        ),
        (
            "a line of more than 1 KiB",
            vec![event(4, Failed, save, 1, 1025)],
            Some(InvalidEvents::LineTooLong(4)),
        ),
        (
            "128 KiB of log",
            vec![
                event(4, Failed, save, 64, 1024),
                event(5, Failed, None, 64, 1024),
            ],
            None,
        ),
        (
            "more than 128 KiB of log",
            vec![
                event(4, Failed, save, 64, 1024),
                event(5, Failed, None, 65, 1024),
            ],
            Some(InvalidEvents::TooMuchLog(129 * 1024)),
        ),
    ] {
        // The constructor and the parser must enforce the same limits.
        let text = serde_json::to_vec(&json!({"events": events})).unwrap();
        assert_eq!(
            OperationEvents::new(events).err(),
            expected_error,
            "{label}"
        );
        let parsed = json::parse::<OperationEvents>(&text);
        assert_eq!(
            parsed.is_err(),
            expected_error.is_some(),
            "{label}: {parsed:?}"
        );
    }
}
