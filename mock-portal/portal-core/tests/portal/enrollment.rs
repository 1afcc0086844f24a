//! Tests of enrollment: token bindings, key checks, server checks and idempotent retries.

use std::sync::Arc;

use protocol::dialect::Dialect;
use protocol::pbx::call::Request;
use protocol::pbx::enroll::{EnrollRequest, EnrollResponse};
use protocol::seal::SealingPublicKey;
use protocol::sign::SigningPublicKey;
use serde_json::{Value, json};

use crate::lab::*;

/// Creates a token, and returns the agent and the enrollment request for the token's node.
fn setup(token: Value) -> (Lab, Agent, EnrollRequest) {
    let mut lab = Lab::new();
    let token_line = lab.tokens(token).remove(0);
    let agent = Agent::new(&token_line, 1);
    let request = agent.enrollment(&token_line.token);
    (lab, agent, request)
}

fn unbound_token() -> Value {
    json!({"cluster_id": "clu_a", "node_name": "node-a"})
}

fn expiring_token() -> Value {
    json!({"cluster_id": "clu_a", "node_name": "node-a", "expires_in_seconds": 60})
}

fn bound_token() -> Value {
    json!({"cluster_id": "clu_a", "node_name": "node-a", "server_id": 4201,
           "boot_image_sha256": "6105d6cc76af400325e94d588ce511be5bfdbb73b437dc51eca43917d7a43e3d"})
}

// rule ENR-4: a token's bindings and expiry are enforced.
#[test]
fn enr_4_enforces_token_bindings_and_expiry() {
    type Change = fn(&mut Lab, &mut EnrollRequest);
    let cases: Vec<(&str, Value, Change, &str)> = vec![
        ("valid", unbound_token(), |_, _| {}, "200"),
        ("valid and bound", bound_token(), |_, _| {}, "200"),
        (
            "another token",
            unbound_token(),
            |_, r| r.token = "pbxe_other".parse().unwrap(),
            "401 invalid_token",
        ),
        (
            "the token of another shard",
            unbound_token(),
            |_, r| r.token = "pbxe_0f0000".parse().unwrap(),
            "401 invalid_token",
        ),
        (
            "another cluster",
            unbound_token(),
            |_, r| r.cluster_id = cluster_id("clu_b"),
            "401 server_mismatch",
        ),
        (
            "another node",
            unbound_token(),
            |_, r| r.node_name = "node-b".parse().unwrap(),
            "401 server_mismatch",
        ),
        (
            "any server",
            unbound_token(),
            |_, r| r.server_id.0 = 7,
            "200",
        ),
        (
            "another server",
            bound_token(),
            |_, r| r.server_id.0 = 7,
            "401 server_mismatch",
        ),
        (
            "any image",
            unbound_token(),
            |_, r| r.boot_image_sha256 = protocol::hash::Sha256Hex::of(b"x"),
            "200",
        ),
        (
            "another image",
            bound_token(),
            |_, r| r.boot_image_sha256 = protocol::hash::Sha256Hex::of(b"x"),
            "409 image_mismatch",
        ),
        (
            "before expiry",
            expiring_token(),
            |lab, _| lab.advance_secs(59),
            "200",
        ),
        (
            "after expiry",
            expiring_token(),
            |lab, _| lab.advance_secs(60),
            "401 token_expired",
        ),
    ];
    for (label, token, change, expected) in cases {
        let (mut lab, _, mut request) = setup(token);
        change(&mut lab, &mut request);
        let response = lab.enroll(&request);
        assert_eq!(outcome(&response), expected, "{label}");
        if response.status() == 401 {
            let headers = response.encode(&Dialect::default()).headers;
            assert!(
                headers.contains(&("WWW-Authenticate", "Pbx".to_owned())),
                "{label}"
            );
        }
        // A rejected enrollment creates no agent.
        if response.status() != 200 && expected != "401 token_expired" {
            assert_eq!(
                lab.portal
                    .control(lab.now)
                    .agents(&Default::default())
                    .unwrap()
                    .agents,
                vec![],
                "{label}"
            );
        }
    }
}

// rule ENR-4: the server's Hetzner record must match. A missing record or field counts as a match.
#[test]
fn enr_4_checks_server_against_hetzner_api() {
    let cases: Vec<(Option<Value>, &str)> = vec![
        (None, "200"),
        (Some(json!({})), "200"),
        (
            Some(json!({"label": "clu_a", "name": "node-a", "reachable": true})),
            "200",
        ),
        (Some(json!({"label": "clu_b"})), "401 server_mismatch"),
        (
            Some(json!({"label": "", "name": "node-a"})),
            "401 server_mismatch",
        ),
        (
            Some(json!({"label": "clu_a", "name": "node-b"})),
            "401 server_mismatch",
        ),
        (Some(json!({"reachable": false})), "503 internal"),
        (
            Some(json!({"label": "clu_b", "reachable": false})),
            "503 internal",
        ),
    ];
    for (record, expected) in cases {
        let (mut lab, _, request) = setup(unbound_token());
        lab.set_hetzner_server(7, json!({"label": "another server's"}));
        if let Some(record) = &record {
            lab.set_hetzner_server(4201, record.clone());
        }
        assert_eq!(outcome(&lab.enroll(&request)), expected, "{record:?}");
        // A rejection does not consume the token, so a retry succeeds once the record matches.
        lab.set_hetzner_server(4201, json!({}));
        assert_eq!(outcome(&lab.enroll(&request)), "200", "{record:?}");
        // A repeated enrollment succeeds regardless of later changes to the record (SIGN-6).
        lab.set_hetzner_server(4201, json!({"reachable": false}));
        assert_eq!(outcome(&lab.enroll(&request)), "200", "{record:?}");
    }
}

#[test]
fn hetzner_records_survive_restart_but_not_reset() {
    let (mut lab, _, request) = setup(unbound_token());
    assert_eq!(request.server_id.0, 4201);
    lab.set_hetzner_server(4201, json!({"reachable": false}));
    lab.portal.control(lab.now).restart_without_data();
    for expected in ["503 internal", "200"] {
        let token_line = lab.tokens(unbound_token()).remove(0);
        let request = EnrollRequest {
            token: token_line.token,
            ..request.clone()
        };
        assert_eq!(outcome(&lab.enroll(&request)), expected);
        lab.portal.control(lab.now).reset();
    }
}

/// Checks the fixture: `bound_token` must name the image of the test agents.
#[test]
fn bound_token_fixture_matches_agent_image() {
    let (_, agent, _) = setup(bound_token());
    assert_eq!(bound_token()["boot_image_sha256"], agent.image.to_string());
}

// rule ENR-10: the same keys and server get the same response, even after the token has expired,
// and no second agent is created.
#[test]
fn enr_10_repeated_request_gets_same_response() {
    let (mut lab, agent, request) = setup(expiring_token());
    lab.set_desired("clu_a", desired());
    let first = expect_enrolled(&lab.enroll(&request));
    lab.advance_secs(3600);
    // A newer document does not change the stored response.
    let mut other = desired_json();
    other["secrets"]["hcloud_token"] = json!("CANARY-new");
    lab.set_desired("clu_a", serde_json::from_value(other).unwrap());
    let repeated = expect_enrolled(&lab.enroll(&request));
    assert_eq!(
        open_secrets(&agent, &first),
        open_secrets(&agent, &repeated)
    );
    assert_eq!(
        repeated.portal_time, lab.now.wall,
        "only the portal time is updated"
    );
    let normalized = EnrollResponse {
        portal_time: first.portal_time,
        ..EnrollResponse::clone(&repeated)
    };
    assert_eq!(normalized, *first);
    assert_eq!(
        lab.portal
            .control(lab.now)
            .agents(&Default::default())
            .unwrap()
            .agents
            .len(),
        1
    );
}

fn open_secrets(agent: &Agent, response: &EnrollResponse) -> Vec<(String, String)> {
    response
        .sealed_values()
        .into_iter()
        .map(|(path, sealed)| {
            (
                path,
                agent.open(sealed).expect("the agent can open the secret"),
            )
        })
        .collect()
}

// rule ENR-10: a used token is rejected for any other sender.
#[test]
fn enr_10_used_token_accepts_only_original_sender() {
    type Change = fn(&mut Lab, &mut EnrollRequest);
    let cases: Vec<(&str, Change, &str)> = vec![
        ("the same request", |_, _| {}, "200"),
        (
            "another agent version and image",
            |_, r| {
                r.agent_version = "1.5.0".parse().unwrap();
                r.boot_image_sha256 = protocol::hash::Sha256Hex::of(b"x");
            },
            "200",
        ),
        (
            "another signing key",
            |_, r| r.signing_key = protocol::sign::SigningKey::from_seed([3; 32]).public(),
            "401 token_used",
        ),
        (
            "another sealing key",
            |_, r| {
                r.sealing_key = protocol::seal::SealingSecretKey::from_seed([3; 32]).public();
            },
            "401 token_used",
        ),
        ("another server", |_, r| r.server_id.0 = 7, "401 token_used"),
        (
            "another server, expired",
            |lab, r| {
                lab.advance_secs(3600);
                r.server_id.0 = 7;
            },
            "401 token_used",
        ),
        (
            "another node",
            |_, r| r.node_name = "node-b".parse().unwrap(),
            "401 server_mismatch",
        ),
        (
            "revoked",
            |lab, _| {
                let id = lab
                    .portal
                    .control(lab.now)
                    .agents(&Default::default())
                    .unwrap()
                    .agents[0]
                    .id
                    .clone();
                lab.portal.control(lab.now).revoke(&id).unwrap();
            },
            "401 token_used",
        ),
    ];
    for (label, change, expected) in cases {
        let (mut lab, _, mut request) = setup(expiring_token());
        expect_enrolled(&lab.enroll(&request));
        change(&mut lab, &mut request);
        assert_eq!(outcome(&lab.enroll(&request)), expected, "{label}");
    }
}

// rule ENR-10: after a rotation, the original keys still get the original response but can no
// longer sign requests.
#[test]
fn enr_10_repeated_enrollment_works_after_rotation() {
    let (mut lab, mut agent, request) = setup(unbound_token());
    agent.enrolled = Some(expect_enrolled(&lab.enroll(&request)));
    let mut new = agent.with_keys(2);
    lab.call(
        &agent,
        &Request::RotateKey(Arc::new(agent.rotation_to(&new))),
    );
    lab.sync_ok(&mut new);
    let repeated = expect_enrolled(&lab.enroll(&request));
    assert_eq!(repeated.agent_id, *agent.id());
    assert_eq!(outcome(&lab.sync(&mut agent)), "401 bad_signature");
}

/// The possible defects of an enrollment, in the order of SIGN-6.
const FAULTS: [(&str, &str); 14] = [
    ("content type", "415 unsupported_media_type"),
    ("rate", "429 too_many_requests"),
    ("syntax", "400 invalid_request"),
    ("protocol", "426 protocol_too_old"),
    ("shape", "400 invalid_request"),
    ("keys", "400 invalid_key"),
    ("token", "401 invalid_token"),
    ("node", "401 server_mismatch"),
    ("used", "401 token_used"),
    ("expired", "401 token_expired"),
    ("server", "401 server_mismatch"),
    ("conflict", "409 conflict"),
    ("hetzner", "401 server_mismatch"),
    ("image", "409 image_mismatch"),
];

fn outcome_with(faults: &[&str]) -> String {
    let has = |fault: &str| faults.contains(&fault);
    let mut lab = Lab::with(|settings| {
        if has("rate") {
            settings.rate_limits.enroll = Some(portal_core::RateLimit {
                requests: 0,
                seconds: 60,
            });
        }
    });
    let mut token = bound_token();
    token["expires_in_seconds"] = json!(60);
    let token_line = lab.tokens(token).remove(0);
    let agent = Agent::new(&token_line, 1);
    let mut request = agent.enrollment(&token_line.token);
    // With `rate`, the setup enrollments below are rejected too.
    if has("used") {
        let signing_key = protocol::sign::SigningKey::from_seed([5; 32]).public();
        lab.enroll(&EnrollRequest {
            signing_key,
            ..request.clone()
        });
    }
    if has("conflict") {
        let other = lab.token("clu_b", "node-b");
        let other = Agent {
            cluster: "clu_b".to_owned(),
            node: "node-b".to_owned(),
            ..agent
        }
        .enrollment(&other.token);
        lab.enroll(&other);
    }
    if has("hetzner") {
        lab.set_hetzner_server(4201, json!({"label": "clu_other"}));
    }
    if has("expired") {
        lab.advance_secs(60);
    }
    if has("image") {
        request.boot_image_sha256 = protocol::hash::Sha256Hex::of(b"x");
    }
    if has("server") {
        request.server_id.0 = 7;
    }
    if has("node") {
        request.node_name = "node-x".parse().unwrap();
    }
    if has("token") {
        request.token = "pbxe_unknown".parse().unwrap();
    }
    if has("keys") {
        request.sealing_key = SealingPublicKey([0; 32]);
    }
    let mut raw = TestRequest::unsigned(Request::Enroll(Arc::new(request)));
    let mut body: Value = serde_json::from_slice(&raw.body).unwrap();
    if has("shape") {
        body.as_object_mut().unwrap().remove("arch");
    }
    if has("protocol") {
        body["protocol"] = json!(0);
    }
    raw.body = body.to_string().into_bytes();
    if has("syntax") {
        raw.body.push(b'}');
    }
    if has("content type") {
        raw.remove("content-type");
    }
    outcome(&lab.send(&raw))
}

// rule SIGN-6: checks the order of `/enroll` for every pair of defects. `rate` also blocks the
// enrollments that set up `used` and `conflict`, so those two pairs test only the rate limit.
#[test]
fn sign_6_enrollment_reports_earlier_of_two_faults() {
    for (index, (earlier, expected)) in FAULTS.iter().enumerate() {
        assert_eq!(outcome_with(&[earlier]), *expected, "{earlier}");
        for (later, _) in &FAULTS[index + 1..] {
            assert_eq!(
                outcome_with(&[earlier, later]),
                *expected,
                "{earlier} and {later}"
            );
        }
    }
}

// rule SIGN-6: enrollment ignores the signature headers and has no replay check.
#[test]
fn sign_6_enrollment_skips_header_and_replay_checks() {
    let (mut lab, _, request) = setup(unbound_token());
    let mut raw = TestRequest::unsigned(Request::Enroll(Arc::new(request)));
    raw.add("Pbx-Agent-Id", "not / an ID");
    assert_eq!(outcome(&lab.send(&raw)), "200");
    assert_eq!(outcome(&lab.send(&raw)), "200");
    raw.target += "?";
    assert_eq!(outcome(&lab.send(&raw)), "400 invalid_request");
}

// rule KEY-1: each kind of weak key is rejected.
#[test]
fn key_1_enrollment_rejects_weak_keys() {
    let hex = |text: &str| -> [u8; 32] {
        let bytes: Vec<u8> = (0..32)
            .map(|index| u8::from_str_radix(&text[2 * index..2 * index + 2], 16).unwrap())
            .collect();
        bytes.try_into().unwrap()
    };
    let mut identity = [0; 32];
    identity[0] = 1;
    let signing = [
        ("the identity", identity),
        ("zero, of order 4", [0; 32]),
        (
            "of order 8",
            hex("26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05"),
        ),
        (
            "not a curve point",
            hex("0200000000000000000000000000000000000000000000000000000000000000"),
        ),
        (
            "the identity, encoded above p",
            hex("eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f"),
        ),
    ];
    for (label, key) in signing {
        let (mut lab, _, mut request) = setup(unbound_token());
        request.signing_key = SigningPublicKey(key);
        assert_eq!(outcome(&lab.enroll(&request)), "400 invalid_key", "{label}");
    }
    let sealing = [
        ("zero", [0; 32]),
        ("one", identity),
        (
            "of order 8",
            hex("e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800"),
        ),
        (
            "p - 1",
            hex("ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f"),
        ),
        (
            "p",
            hex("edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f"),
        ),
        (
            "nine, encoded above p",
            hex("f6ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f"),
        ),
    ];
    for (label, key) in sealing {
        let (mut lab, _, mut request) = setup(unbound_token());
        request.sealing_key = SealingPublicKey(key);
        assert_eq!(outcome(&lab.enroll(&request)), "400 invalid_key", "{label}");
    }
}

#[test]
fn first_document_shares_its_boxes_with_the_enrollment() {
    let mut lab = Lab::new();
    lab.agent("clu_a", "node-a", 1);
    lab.set_desired("clu_a", desired());
    let seals = |lab: &Lab| lab.portal.control(lab.now).census().seals;
    let before = seals(&lab);
    let mut agent = lab.agent("clu_a", "node-b", 2);
    let first = desired_of(&lab.sync_ok(&mut agent));
    // Two k3s tokens, three cluster secrets and one of an add-on.
    assert_eq!(seals(&lab) - before, 6);
    assert_eq!(
        agent.open(&first.secrets.hcloud_token).unwrap(),
        "CANARY-hcloud"
    );

    lab.set_desired("clu_a", desired());
    let second = desired_of(&lab.sync_ok(&mut agent));
    assert_ne!(second.secrets.hcloud_token, first.secrets.hcloud_token);
}

// rule SEAL-1: every secret in the response is sealed to the node's key, and no other key opens it.
#[test]
fn seal_1_enrollment_secrets_are_sealed_to_node_key() {
    let (mut lab, agent, request) = setup(unbound_token());
    lab.set_desired("clu_a", desired());
    let response = lab.enroll(&request);
    let enrolled = expect_enrolled(&response);
    let secrets = open_secrets(&agent, &enrolled);
    assert_eq!(secrets.len(), 5);
    for (path, secret) in [
        ("secrets.hcloud_token", "CANARY-hcloud"),
        ("secrets.s3.access_key", "CANARY-access"),
        ("secrets.s3.secret_key", "CANARY-secret"),
    ] {
        assert!(
            secrets.contains(&(path.to_owned(), secret.to_owned())),
            "{path}"
        );
    }
    let other_keys = agent.with_keys(9);
    assert!(
        enrolled
            .sealed_values()
            .iter()
            .all(|(_, sealed)| other_keys.open(sealed).is_none())
    );
    let body = String::from_utf8(response.encode(&Dialect::default()).body).unwrap();
    assert!(
        secrets.iter().all(|(_, secret)| !body.contains(secret)),
        "{body}"
    );
}

#[test]
fn k3s_tokens_are_shared_only_within_cluster() {
    let mut lab = Lab::new();
    let tokens_of = |lab: &mut Lab, cluster: &str, node: &str, seed: u8| {
        let agent = lab.agent(cluster, node, seed);
        let secrets = open_secrets(&agent, agent.enrolled.as_ref().unwrap());
        secrets
            .into_iter()
            .filter(|(path, _)| path.starts_with("k3s."))
            .map(|(_, secret)| secret)
            .collect::<Vec<_>>()
    };
    let first = tokens_of(&mut lab, "clu_a", "n-1", 1);
    let second = tokens_of(&mut lab, "clu_a", "n-2", 2);
    let other = tokens_of(&mut lab, "clu_b", "n-1", 3);
    assert_eq!(first, second);
    assert_eq!(first.len(), 2);
    assert!(first.iter().all(|secret| !other.contains(secret)));
}

// rule FILE-17, on the portal's side: the k3s configuration refers to the bucket only through the
// Secret's name.
#[test]
fn k3s_config_names_s3_secret_without_bucket_options() {
    let (mut lab, _, request) = setup(unbound_token());
    let enrolled = expect_enrolled(&lab.enroll(&request));
    let config = Value::Object(enrolled.k3s.config.clone());
    assert_eq!(
        config,
        json!({"cluster-init": true, "etcd-s3": true, "etcd-s3-config-secret": "pbx-etcd-s3"})
    );
    assert_eq!(enrolled.release.as_str(), "2026.11.1");
}
