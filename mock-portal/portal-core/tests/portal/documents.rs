//! Tests that desired state documents are sealed for each agent, cached per key and generation, and
//! never shown in plaintext.

use std::sync::Arc;

use portal_core::control::{ControlError, DesiredInput, OperationInput};
use protocol::dialect::Dialect;
use protocol::limits::BODY_BYTES_MAX;
use protocol::pbx::sync::IngressMode;
use protocol::seal::Sealed;
use serde_json::{Value, json};

use crate::lab::*;

#[test]
fn new_cluster_has_no_document() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let response = lab.sync_ok(&mut agent);
    assert!(response.desired.is_none());
    assert_eq!(response.portal_time, lab.now.wall);
}

// rule SEAL-1: the agent receives the document that was set, with its secrets sealed to the agent's
// key.
#[test]
fn seal_1_delivers_document_with_sealed_secrets() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let mut other = lab.agent("clu_a", "node-b", 2);
    assert_eq!(lab.set_desired("clu_a", desired()), 1);
    let response = lab.sync(&mut agent);
    let document = desired_of(&expect_synced(&response));
    let secrets: Vec<_> = document
        .sealed_values()
        .into_iter()
        .map(|(path, sealed)| (path, agent.open(sealed).unwrap()))
        .collect();
    let expected = [
        ("secrets.hcloud_token", "CANARY-hcloud"),
        ("secrets.s3.access_key", "CANARY-access"),
        ("secrets.s3.secret_key", "CANARY-secret"),
        ("addons[0].secret_options.acme_key", "CANARY-acme"),
    ];
    assert_eq!(
        secrets,
        expected.map(|(path, secret)| (path.to_owned(), secret.to_owned()))
    );
    // All other fields are unchanged.
    let mut received: Value =
        serde_json::from_str(expect_synced(&response).desired.as_ref().unwrap().get()).unwrap();
    let mut expected_document = desired_json();
    for document in [&mut received, &mut expected_document] {
        document["secrets"] = json!({"s3": {"endpoint": document["secrets"]["s3"]["endpoint"]}});
        document["addons"][0]["secret_options"] = json!({});
    }
    expected_document["generation"] = json!(1);
    assert_eq!(received, expected_document);
    // No secret is in plaintext, and one agent cannot open another's boxes.
    let body = String::from_utf8(response.encode(&Dialect::default()).body).unwrap();
    assert!(!body.contains("CANARY"), "{body}");
    let to_other = desired_of(&lab.sync_ok(&mut other));
    assert!(
        to_other
            .sealed_values()
            .iter()
            .all(|(_, sealed)| agent.open(sealed).is_none() && other.open(sealed).is_some())
    );
}

// rule SEAL-1: a document is sealed once per key and generation, not on every sync.
#[test]
fn seal_1_repeated_syncs_reuse_sealed_document() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    lab.set_desired("clu_a", desired());
    let texts: Vec<_> = (0..3)
        .map(|_| lab.sync_ok(&mut agent).desired.clone().unwrap())
        .collect();
    assert!(texts[0].is_same_as(&texts[1]) && texts[0].is_same_as(&texts[2]));
    assert_eq!(lab.set_desired("clu_a", desired()), 2);
    let next = lab.sync_ok(&mut agent).desired.clone().unwrap();
    assert_ne!(next.get(), texts[0].get());
    assert_eq!(desired_of(&lab.sync_ok(&mut agent)).generation.0, 2);
    // During a rotation, the document is cached for both keys.
    let mut new = agent.with_keys(2);
    let request = agent.rotation_to(&new);
    lab.call(
        &agent,
        &protocol::pbx::call::Request::RotateKey(Arc::new(request)),
    );
    assert!(next.is_same_as(lab.sync_ok(&mut agent).desired.as_ref().unwrap()));
    let to_new = lab.sync_ok(&mut new).desired.clone().unwrap();
    assert!(to_new.is_same_as(lab.sync_ok(&mut new).desired.as_ref().unwrap()));
}

// rule WIRE-5: a mode that this version does not know is passed through unchanged.
#[test]
fn wire_5_passes_unknown_mode_through() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let mut document = desired_json();
    document["host"]["ingress_mode"] = json!("levitating");
    lab.set_desired("clu_a", serde_json::from_value(document).unwrap());
    let received = desired_of(&lab.sync_ok(&mut agent));
    assert_eq!(
        received.host.ingress_mode,
        IngressMode::Unknown("levitating".to_owned())
    );
}

// This lets a test send a box that the agent cannot open (SEAL-3).
#[test]
fn passes_already_sealed_secret_through() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let sealed: Sealed = Sealed::from_bytes([7; 60]);
    let mut document = desired_json();
    document["secrets"]["hcloud_token"] = serde_json::to_value(&sealed).unwrap();
    lab.set_desired("clu_a", serde_json::from_value(document).unwrap());
    assert_eq!(
        desired_of(&lab.sync_ok(&mut agent)).secrets.hcloud_token,
        sealed
    );
}

// rule SEAL-4, on the portal's side: no secret appears in the control API or in `Debug` output.
#[test]
fn seal_4_secrets_are_redacted() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    lab.set_desired("clu_a", desired());
    let params = json!({"endpoint": "e", "region": "r", "bucket": "b", "folder": "f", "access_key": "CANARY-a", "secret_key": "CANARY-s"});
    let id = lab.post("clu_a", json!({"kind": "s3.verify", "params": params}));
    lab.sync_ok(&mut agent);
    let control = lab.portal.control(lab.now);
    let view = control.desired(&cluster_id("clu_a")).unwrap();
    assert_eq!(
        view.desired.as_ref().unwrap()["secrets"]["s3"]["access_key"],
        "(redacted)"
    );
    assert_eq!(
        view.desired.as_ref().unwrap()["secrets"]["s3"]["region"],
        "fsn1"
    );
    // The placeholder is rejected as input, because it would overwrite the secret.
    let redacted = view.desired.clone().unwrap();
    let error = serde_json::from_value::<DesiredInput>(redacted).unwrap_err();
    assert!(
        error.to_string().contains("send the secret itself"),
        "{error}"
    );
    let token = lab.token("clu_a", "node-b");
    let outputs = [
        format!("{view:?} {}", serde_json::to_string(&view).unwrap()),
        serde_json::to_string(&lab.portal.control(lab.now).operation(&id).unwrap()).unwrap(),
        serde_json::to_string(&lab.portal.control(lab.now).agent(agent.id()).unwrap()).unwrap(),
        format!("{:?} {:?}", desired(), lab.changes),
        format!("{:?} {token:?}", lab.portal.settings()),
    ];
    for text in outputs {
        assert!(
            !text.contains("CANARY") && !text.contains(token.token.expose()),
            "{text}"
        );
    }
}

#[test]
fn warns_when_document_does_not_match_release() {
    let mut lab = Lab::new();
    lab.token("clu_a", "node-a");
    let warnings = |document: Value| {
        let input: DesiredInput = serde_json::from_value(document).unwrap();
        lab.portal
            .control(lab.now)
            .set_desired(&cluster_id("clu_a"), input)
            .unwrap()
            .0
            .warnings
    };
    assert_eq!(warnings(desired_json()), Vec::<String>::new());
    type Change = fn(&mut Value);
    let cases: [(&str, Change); 3] = [
        ("release 1.2 ", |d| d["release"] = json!("1.2")),
        ("agent 1.4.0, not 1.5.0", |d| {
            d["agent_version"] = json!("1.5.0");
        }),
        ("no add-on levitation", |d| {
            d["addons"][0]["name"] = json!("levitation");
        }),
    ];
    for (expected, change) in cases {
        let mut document = desired_json();
        change(&mut document);
        let warnings = warnings(document);
        assert!(
            warnings.len() == 1 && warnings[0].contains(expected),
            "{expected}: {warnings:?}"
        );
    }
}

#[test]
fn rejects_document_for_unknown_cluster() {
    let lab = Lab::new();
    let error = lab
        .portal
        .control(lab.now)
        .set_desired(&cluster_id("clu_x"), desired())
        .unwrap_err();
    assert_eq!(error, ControlError::UnknownCluster(cluster_id("clu_x")));
    assert_eq!(
        lab.portal
            .control(lab.now)
            .desired(&cluster_id("clu_x"))
            .unwrap_err()
            .status(),
        404
    );
}

#[test]
fn rejects_unknown_fields_by_name() {
    for (path, expected) in [
        ("/secrts", "secrts"),
        ("/secrets/hcloud", "hcloud"),
        ("/addons/0/enable", "enable"),
    ] {
        let mut document = desired_json();
        let (parent, name) = path.rsplit_once('/').unwrap();
        document.pointer_mut(parent).unwrap()[name] = json!(1);
        let error = serde_json::from_value::<DesiredInput>(document)
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

// rule WIRE-2: the largest sealed document and the largest operation fit into one 256 KiB response.
// Larger input is rejected.
#[test]
fn wire_2_accepted_input_fits_in_one_response() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let cluster = cluster_id("clu_a");
    // Secrets are the worst case, because sealing enlarges them.
    let document = |bytes: usize| -> DesiredInput {
        let mut document = desired_json();
        document["addons"][0]["secret_options"]["acme_key"] = json!("x".repeat(bytes));
        serde_json::from_value(document).unwrap()
    };
    let operation = |bytes: usize| -> OperationInput {
        let params = json!({"snapshot": "a", "source": "local", "token_hash": null, "more": "x".repeat(bytes)});
        let input = json!({"kind": "a.kind.of.later", "target": "node-a", "params": params});
        serde_json::from_value(input).unwrap()
    };
    for (kib, fits) in [(127, true), (128, false), (400, false)] {
        let result = lab
            .portal
            .control(lab.now)
            .set_desired(&cluster, document(kib * 1024));
        assert_eq!(result.is_ok(), fits, "{kib} KiB: {:?}", result.err());
    }
    for (kib, fits) in [(31, true), (32, false)] {
        let posted = lab
            .portal
            .control(lab.now)
            .post_operation(&cluster, operation(kib * 1024));
        assert_eq!(posted.is_ok(), fits, "{kib} KiB: {:?}", posted.err());
    }
    let response = lab.sync_ok(&mut agent);
    assert!(response.desired.is_some() && response.operation.is_some());
    let bytes = serde_json::to_vec(&*response).unwrap().len();
    assert!(bytes > 200 * 1024 && bytes <= BODY_BYTES_MAX, "{bytes}");

    let mut release = serde_json::from_slice::<Value>(&release_payload("2027.1.1")).unwrap();
    release["addons"][0]["template"] = json!("x".repeat(200 * 1024));
    let payload = serde_json::to_vec(&release).unwrap();
    let error = lab.portal.control(lab.now).publish_release(&payload);
    let error = error.unwrap_err().to_string();
    assert!(error.contains("agents accept at most 262144"), "{error}");
}

fn release_payload(version: &str) -> Vec<u8> {
    let manifest = json!({
        "version": version, "created_at": "2026-11-30T01:02:03Z", "floor": 12, "template_engine": "minijinja",
        "agent": {"version": "1.4.0", "artifacts": []}, "image": {"k3s_version": "v1.34.1+k3s1", "artifacts": []},
        "addons": [{"name": "a", "requires": [], "conflicts": [], "template": "", "health": null}],
    });
    serde_json::to_vec(&manifest).unwrap()
}
