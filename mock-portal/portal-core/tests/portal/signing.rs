//! Tests of request signatures: verification, clock skew, replay detection and the diagnosis of
//! wrong signatures.

use std::sync::Arc;

use portal_core::{NearMiss, PortalResponse, TypedCall};
use protocol::dialect::Dialect;
use protocol::hash::Sha256Hex;
use protocol::id::{OperationId, ReleaseVersion};
use protocol::pbx::call::Request;
use protocol::pbx::operation::OperationEvents;
use protocol::pbx::sync::SyncReport;
use protocol::problem::ProblemCode;
use protocol::sign::{Signature, canonical};
use protocol::time::UnixSeconds;
use serde_json::json;

use crate::lab::*;

fn manifest() -> Request {
    Request::Manifest(ReleaseVersion::new("2026.11.1").unwrap())
}

fn one_agent() -> (Lab, Agent) {
    let mut lab = Lab::new();
    let agent = lab.agent("clu_a", "node-a", 1);
    (lab, agent)
}

// rule SIGN-1: every endpoint except /enroll requires a valid signature of the agent.
#[test]
fn sign_1_all_endpoints_except_enroll_require_signature() {
    let (mut lab, mut agent) = one_agent();
    let rotation = agent.rotation_to(&agent.with_keys(2));
    let events = Request::Events {
        operation: OperationId::new("op_unknown").unwrap(),
        body: Arc::new(OperationEvents::new(Vec::new()).unwrap()),
    };
    for (request, expected) in [
        (Request::Sync(Arc::new(agent.report())), "200"),
        (events, "404 not_found"),
        (manifest(), "200"),
        (Request::RotateKey(Arc::new(rotation)), "200"),
    ] {
        let mut forged = lab.sign(&agent, &request);
        forged.set("Pbx-Signature", &Signature([1; 64]).to_string());
        for unauthenticated in [TestRequest::unsigned(request.clone()), forged] {
            assert_eq!(
                outcome(&lab.send(&unauthenticated)),
                "401 bad_signature",
                "{request:?}"
            );
        }
        assert_eq!(
            outcome(&lab.call(&agent, &request)),
            expected,
            "{request:?}"
        );
        lab.advance_secs(1);
    }
}

// rule SIGN-2: tampering with any signed part is detected.
#[test]
fn sign_2_signature_covers_every_part() {
    type Corruption = fn(&mut TestRequest);
    let cases: [(&str, Corruption, &str); 6] = [
        ("nothing", |_| {}, "200"),
        (
            "the path",
            |raw| raw.target = "/agent/v1/rotate-key".to_owned(),
            "401 bad_signature",
        ),
        (
            "the timestamp",
            |raw| {
                let at: u64 = raw.header("Pbx-Timestamp").parse().unwrap();
                raw.set("Pbx-Timestamp", &(at + 1).to_string());
            },
            "401 bad_signature",
        ),
        ("the body", |raw| raw.body.push(b'\n'), "401 bad_signature"),
        (
            "the signature",
            |raw| {
                let flipped = if raw.header("Pbx-Signature").starts_with('A') {
                    "B"
                } else {
                    "A"
                };
                let signature = flipped.to_owned() + &raw.header("Pbx-Signature")[1..];
                raw.set("Pbx-Signature", &signature);
            },
            "401 bad_signature",
        ),
        ("another header", |raw| raw.set("User-Agent", "x"), "200"),
    ];
    for (label, corrupt, expected) in cases {
        let (mut lab, mut agent) = one_agent();
        let mut raw = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
        corrupt(&mut raw);
        assert_eq!(outcome(&lab.send(&raw)), expected, "{label}");
    }
}

// rule SIGN-2: builds the signed bytes literally, independently of the function that the portal
// uses.
#[test]
fn sign_2_signed_bytes_match_specification() {
    let (mut lab, agent) = one_agent();
    let at = lab.seconds();
    let mut raw = TestRequest::unsigned(manifest());
    let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    let bytes = format!("GET\n/agent/v1/releases/2026.11.1/manifest\n{at}\n{empty}");
    raw.sign_bytes(&agent, at, bytes.as_bytes());
    assert_eq!(outcome(&lab.send(&raw)), "200");
}

// rule SIGN-2: a query would be signed, but this protocol allows none, not even a bare `?`.
#[test]
fn sign_2_rejects_signed_query() {
    for (query, expected) in [
        ("", "200"),
        ("?", "400 invalid_request"),
        ("?a=1", "400 invalid_request"),
    ] {
        let (mut lab, mut agent) = one_agent();
        let mut raw = TestRequest::unsigned(Request::Sync(Arc::new(agent.report())));
        raw.target += query;
        raw.sign(&agent, lab.seconds());
        assert_eq!(outcome(&lab.send(&raw)), expected, "{query:?}");
    }
}

// rule SIGN-3, rule KEY-2: each header must be well-formed and occur exactly once.
#[test]
fn sign_3_key_2_rejects_malformed_headers() {
    type Corruption = fn(&mut TestRequest);
    fn duplicate_header(raw: &mut TestRequest, name: &str) {
        let value = raw.header(name);
        raw.add(&name.to_lowercase(), &value);
    }
    let cases: Vec<(&str, Corruption)> = vec![
        ("no agent ID", |raw| raw.remove("Pbx-Agent-Id")),
        ("no timestamp", |raw| raw.remove("Pbx-Timestamp")),
        ("no signature", |raw| raw.remove("Pbx-Signature")),
        ("the agent ID twice", |raw| {
            duplicate_header(raw, "Pbx-Agent-Id");
        }),
        ("the timestamp twice", |raw| {
            duplicate_header(raw, "Pbx-Timestamp");
        }),
        ("the signature twice", |raw| {
            duplicate_header(raw, "Pbx-Signature");
        }),
        ("an empty agent ID", |raw| raw.set("Pbx-Agent-Id", "")),
        ("an agent ID of 65 characters", |raw| {
            raw.set("Pbx-Agent-Id", &"a".repeat(65));
        }),
        ("an agent ID with a slash", |raw| {
            raw.set("Pbx-Agent-Id", "agt/../x");
        }),
        ("an agent ID that is not UTF-8", |raw| {
            raw.remove("Pbx-Agent-Id");
            raw.headers.push(("Pbx-Agent-Id".to_owned(), vec![0xff]));
        }),
        ("a timestamp with a sign", |raw| {
            let at = format!("+{}", raw.header("Pbx-Timestamp"));
            raw.set("Pbx-Timestamp", &at);
        }),
        ("a timestamp with a leading zero", |raw| {
            let at = format!("0{}", &raw.header("Pbx-Timestamp")[1..]);
            raw.set("Pbx-Timestamp", &at);
        }),
        ("a timestamp with a fraction", |raw| {
            let at = format!("{}.0", raw.header("Pbx-Timestamp"));
            raw.set("Pbx-Timestamp", &at);
        }),
        ("a timestamp of 11 digits", |raw| {
            raw.set("Pbx-Timestamp", "17960005230");
        }),
        ("an empty timestamp", |raw| raw.set("Pbx-Timestamp", "")),
        ("a timestamp with a space", |raw| {
            raw.set("Pbx-Timestamp", "17960 00523");
        }),
        ("a signature without padding", |raw| {
            let signature = raw.header("Pbx-Signature").trim_end_matches('=').to_owned();
            raw.set("Pbx-Signature", &signature);
        }),
        ("a signature that is not canonical", |raw| {
            // The last character before the padding carries 4 unused bits.
            let signature = raw.header("Pbx-Signature");
            let non_canonical = match signature.as_bytes()[85] {
                b'A' => signature[..85].to_owned() + "B==",
                b'Q' => signature[..85].to_owned() + "R==",
                b'g' => signature[..85].to_owned() + "h==",
                _ => signature[..85].to_owned() + "x==",
            };
            raw.set("Pbx-Signature", &non_canonical);
        }),
        ("a signature in hex", |raw| {
            raw.set("Pbx-Signature", &"ab".repeat(64));
        }),
        ("a signature of 63 bytes", |raw| {
            raw.set("Pbx-Signature", &"AAAA".repeat(21));
        }),
    ];
    for (label, corrupt) in cases {
        let (mut lab, mut agent) = one_agent();
        let mut raw = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
        corrupt(&mut raw);
        let response = lab.send(&raw);
        assert_eq!(
            (outcome(&response).as_str(), explanation(&response).rule),
            ("401 bad_signature", "SIGN-3"),
            "{label}"
        );
        assert!(
            response
                .encode(&Dialect::default())
                .headers
                .contains(&("WWW-Authenticate", "Pbx".to_owned()))
        );
    }
}

// rule SIGN-3: the explanation points out a timestamp in milliseconds.
#[test]
fn sign_3_explains_millisecond_timestamp() {
    let (mut lab, mut agent) = one_agent();
    let mut raw = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
    raw.set("Pbx-Timestamp", &START_MS.to_string());
    let response = lab.send(&raw);
    assert!(
        explanation(&response)
            .came
            .contains("looks like milliseconds"),
        "{:?}",
        explanation(&response)
    );
}

// rule SIGN-4: both clocks are compared in whole seconds, and a skew of exactly 60 s is accepted.
#[test]
fn sign_4_accepts_skew_up_to_60_seconds() {
    for (ahead_s, portal_ms, expected) in [
        (0, 0, "200"),
        (60, 0, "200"),
        (60, 999, "200"),
        (61, 0, "409 clock_skew"),
        (61, 999, "409 clock_skew"),
        (-60, 0, "200"),
        (-60, 999, "200"),
        (-61, 0, "409 clock_skew"),
        (-1_796_000_523, 0, "409 clock_skew"), // a node whose clock is at 1970
        (8_000_000_000, 0, "409 clock_skew"),
    ] {
        let (mut lab, mut agent) = one_agent();
        lab.now.wall = protocol::time::Timestamp::from_unix_ms(START_MS + portal_ms);
        let at = UnixSeconds((START_MS / 1000 + ahead_s) as u64);
        let raw = TestRequest::signed(&agent.clone(), &Request::Sync(Arc::new(agent.report())), at);
        let response = lab.send(&raw);
        assert_eq!(outcome(&response), expected, "{ahead_s} s, {portal_ms} ms");
        if let Some(rejection) = response.rejection() {
            assert_eq!(
                rejection.problem.portal_time,
                Some(lab.now.wall),
                "the error includes the portal's time"
            );
        }
    }
}

// rule SIGN-4: skew is measured against the portal's clock, including its offset.
#[test]
fn sign_4_skew_uses_portal_clock() {
    let (mut lab, mut agent) = one_agent();
    let input = serde_json::from_value(json!({"offset_ms": 3_600_000})).unwrap();
    lab.portal.control(lab.now).set_clock(input);
    let at = UnixSeconds((START_MS / 1000) as u64);
    let raw = TestRequest::signed(&agent.clone(), &Request::Sync(Arc::new(agent.report())), at);
    let response = lab.send(&raw);
    assert_eq!(outcome(&response), "409 clock_skew");
    let portal_time = response.rejection().unwrap().problem.portal_time.unwrap();
    assert_eq!(portal_time.unix_ms(), START_MS + 3_600_000);
    assert_eq!(outcome(&lab.sync(&mut agent)), "200");
}

// rule SIGN-5: a replay is rejected for as long as its timestamp could pass. Signing again a second
// later yields a new signature.
#[test]
fn sign_5_rejects_replay_until_timestamp_expires() {
    let (mut lab, mut agent) = one_agent();
    let report = Request::Sync(Arc::new(agent.report()));
    let ahead = UnixSeconds(lab.seconds().0 + 60);
    let raw = TestRequest::signed(&agent, &report, ahead);
    assert_eq!(outcome(&lab.send(&raw)), "200");
    for elapsed in 1..=121 {
        lab.advance_secs(1);
        let expected = if elapsed <= 120 {
            "400 replayed"
        } else {
            "409 clock_skew"
        };
        assert_eq!(outcome(&lab.send(&raw)), expected, "after {elapsed} s");
        let other = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
        assert_eq!(
            outcome(&lab.send(&other)),
            "200",
            "new signatures are still accepted"
        );
    }
    for (elapsed, expected) in [(0, "200"), (0, "400 replayed"), (1, "200")] {
        lab.advance_secs(elapsed);
        let next = lab.sign(&agent, &report);
        assert_eq!(
            outcome(&lab.send(&next)),
            expected,
            "the same report, signed again (ANS-3)"
        );
    }
}

// rule SIGN-5: the cache still detects a replay after the portal's clock is set back by an hour and
// forward again.
#[test]
fn sign_5_setting_clock_back_does_not_allow_replay() {
    let (mut lab, mut agent) = one_agent();
    let set_offset = |lab: &mut Lab, offset_ms: i64| {
        let input = serde_json::from_value(json!({"offset_ms": offset_ms})).unwrap();
        lab.portal.control(lab.now).set_clock(input);
    };
    let raw = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
    assert_eq!(outcome(&lab.send(&raw)), "200");
    set_offset(&mut lab, -3_600_000);
    for _ in 0..5 {
        lab.advance_secs(200);
        lab.sync_ok(&mut agent); // gives the cache a chance to evict entries
    }
    set_offset(&mut lab, -1_000_000);
    assert_eq!(lab.seconds().0, (START_MS / 1000) as u64 + 5);
    assert_eq!(outcome(&lab.send(&raw)), "400 replayed");
}

// rule SIGN-5: a signature is cached if the request fails after the replay check, but not if it
// fails before.
#[test]
fn sign_5_caches_only_signatures_that_pass_replay_check() {
    let (mut lab, mut agent) = one_agent();
    // Rejected after the replay check: invalid JSON with a valid signature.
    let mut raw = TestRequest::unsigned(Request::Sync(Arc::new(agent.report())));
    raw.body = b"nonsense".to_vec();
    raw.sign(&agent, lab.seconds());
    assert_eq!(outcome(&lab.send(&raw)), "400 invalid_request");
    assert_eq!(outcome(&lab.send(&raw)), "400 replayed");

    // Rejected before the replay check for skew, and accepted once the portal's clock catches up.
    lab.advance_secs(1);
    let at = UnixSeconds(lab.seconds().0 + 61);
    let raw = TestRequest::signed(&agent.clone(), &Request::Sync(Arc::new(agent.report())), at);
    assert_eq!(outcome(&lab.send(&raw)), "409 clock_skew");
    lab.advance_secs(1);
    assert_eq!(outcome(&lab.send(&raw)), "200");

    // Another key's signature over the same bytes.
    lab.advance_secs(1);
    let valid = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
    let mut wrong = valid.clone();
    wrong.sign_bytes(
        &Agent {
            enrolled: agent.enrolled.clone(),
            ..agent.with_keys(7)
        },
        lab.seconds(),
        &valid.canonical_bytes(lab.seconds()),
    );
    assert_eq!(outcome(&lab.send(&wrong)), "401 bad_signature");
    assert_eq!(
        outcome(&lab.send(&valid)),
        "200",
        "a wrong signature is never cached"
    );
}

// rule SIGN-5, rule KEY-4: a full cache yields 503, never 401, and evicts nothing.
#[test]
fn sign_5_key_4_full_replay_cache_returns_503() {
    let mut lab = Lab::with(|settings| {
        settings.replay_capacity = 3;
        settings.shards = portal_core::Shards::new(1);
    });
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let mut accepted = Vec::new();
    for _ in 0..3 {
        lab.advance_secs(1);
        let raw = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
        assert_eq!(outcome(&lab.send(&raw)), "200");
        accepted.push(raw);
    }
    let response = lab.sync(&mut agent);
    assert_eq!(outcome(&response), "503 internal");
    assert_eq!(explanation(&response).rule, "SIGN-5");
    for raw in &accepted {
        assert_eq!(outcome(&lab.send(raw)), "400 replayed");
    }
    lab.advance_secs(121);
    assert_eq!(
        outcome(&lab.sync(&mut agent)),
        "200",
        "expired entries free up space"
    );
}

// rule KEY-3: agents that request the same manifest in the same second sign the same bytes, and
// none of them is a replay.
#[test]
fn key_3_identical_requests_of_different_agents_are_not_replays() {
    let mut lab = Lab::new();
    let tokens = lab.tokens(
        json!({"cluster_id": "clu_many", "node_name": "n", "count": 50, "servers_per_cluster": 5}),
    );
    let mut agents = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        let mut agent = Agent::new(token, index as u8);
        agent.enrolled = Some(expect_enrolled(
            &lab.enroll(&agent.enrollment(&token.token)),
        ));
        agents.push(agent);
    }
    let canonical_bytes = TestRequest::unsigned(manifest()).canonical_bytes(lab.seconds());
    for agent in &agents {
        let raw = lab.sign(agent, &manifest());
        assert_eq!(
            raw.canonical_bytes(lab.seconds()),
            canonical_bytes,
            "all sign the same bytes"
        );
        assert_eq!(outcome(&lab.send(&raw)), "200");
        assert_eq!(
            outcome(&lab.send(&raw)),
            "400 replayed",
            "each signature is accepted once"
        );
    }
}

// rule KEY-3: a different signature by the same key over the same bytes is still a replay. Only the
// key's owner can create one, so the test uses typed calls.
#[test]
fn key_3_replay_detection_uses_key_and_signed_bytes() {
    let mut lab = Lab::new();
    let first = lab.agent("clu_a", "node-a", 1);
    let other = lab.agent("clu_a", "node-b", 2);
    let call = |agent: &Agent, fingerprint: u8| TypedCall {
        agent: Some(agent.id().clone()),
        key: agent.signing.public(),
        at: UnixSeconds((START_MS / 1000) as u64),
        fingerprint: [fingerprint; 16],
        request: manifest(),
    };
    for (agent, fingerprint, expected) in [
        (&first, 1, "200"),
        (&first, 1, "400 replayed"),
        (&other, 1, "200"),
        (&first, 2, "200"),
        (&other, 1, "400 replayed"),
    ] {
        assert_eq!(
            outcome(&lab.send_typed(call(agent, fingerprint))),
            expected,
            "{} {fingerprint}",
            agent.node
        );
    }
}

// rule SIGN-6: the response to a wrong signature does not reveal that the agent is revoked.
#[test]
fn sign_6_bad_signature_does_not_reveal_revocation() {
    let (mut lab, mut agent) = one_agent();
    lab.revoke(&agent);
    assert_eq!(outcome(&lab.sync(&mut agent)), "401 revoked");
    let impostor = Agent {
        enrolled: agent.enrolled.clone(),
        ..agent.with_keys(7)
    };
    let response = lab.call(&impostor, &manifest());
    assert_eq!(outcome(&response), "401 bad_signature");
    let detail = &response.rejection().unwrap().problem.detail;
    assert!(!detail.contains("revoked"), "{detail}");
    assert_eq!(response.agent, None, "the sender is not authenticated");
}

// rule SIGN-7: verification is strict. A lenient verifier would accept `s` plus the group order.
#[test]
fn sign_7_rejects_non_canonical_s() {
    const L: [u8; 32] = [
        0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde,
        0x14, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
    ];
    let (mut lab, agent) = one_agent();
    let mut raw = lab.sign(&agent, &manifest());
    let mut signature: Signature = raw.header("Pbx-Signature").parse().unwrap();
    let mut carry = 0;
    for (byte, l) in signature.0[32..].iter_mut().zip(L) {
        let sum = u16::from(*byte) + u16::from(l) + carry;
        *byte = (sum & 0xff) as u8;
        carry = sum >> 8;
    }
    assert_eq!(carry, 0, "s + L fits into 32 bytes");
    raw.set("Pbx-Signature", &signature.to_string());
    assert_eq!(outcome(&lab.send(&raw)), "401 bad_signature");
}

// The portal follows a dialect's header names, base path and signing prefix.
#[test]
fn sign_2_follows_custom_dialect() {
    let dialect: Dialect = serde_json::from_value(json!({
        "base_path": "/api/agents", "header_agent_id": "X-Agent", "header_timestamp": "X-At", "header_signature": "X-Sig",
        "signed_prefix": "pbx1\n", "member_code": "error", "member_portal_time": "now",
        "member_retry_after_seconds": "wait"}))
    .unwrap();
    let mut lab = Lab::with(|settings| settings.dialect = dialect.clone());
    let token = lab.token("clu_a", "node-a");
    let mut agent = Agent::new(&token, 1);
    let mut raw = TestRequest::unsigned(Request::Enroll(Arc::new(agent.enrollment(&token.token))));
    assert_eq!(outcome(&lab.send(&raw)), "404 not_found");
    raw.target = "/api/agents/enroll".to_owned();
    agent.enrolled = Some(expect_enrolled(&lab.send(&raw)));

    let report = Request::Sync(Arc::new(agent.report()));
    let mut raw = TestRequest::unsigned(report.clone());
    raw.target = report.path(&dialect);
    let send = |lab: &mut Lab, raw: &TestRequest, at: UnixSeconds| -> PortalResponse {
        let mut raw = raw.clone();
        let bytes = canonical(
            &dialect,
            &raw.method,
            &raw.target,
            at,
            &Sha256Hex::of(&raw.body),
        );
        raw.add("x-agent", agent.id().as_str());
        raw.add("x-at", &at.to_string());
        raw.add("x-sig", &agent.signing.sign(&bytes).to_string());
        lab.send(&raw)
    };
    let at = lab.seconds();
    assert_eq!(outcome(&send(&mut lab, &raw, at)), "200");
    let late = send(&mut lab, &raw, UnixSeconds(at.0 + 100));
    let body: serde_json::Value = serde_json::from_slice(&late.encode(&dialect).body).unwrap();
    assert_eq!(
        (&body["error"], &body["now"]),
        (&json!("clock_skew"), &json!("2026-11-30T01:02:03Z"))
    );
}

/// Signs the bytes that `signed` returns instead of the canonical ones, and returns the portal's
/// diagnosis.
fn near_miss(
    signed: impl FnOnce(&Lab, &Agent, &TestRequest) -> Vec<u8>,
    body: Option<&[u8]>,
) -> NearMiss {
    let (mut lab, mut agent) = one_agent();
    let mut raw = TestRequest::unsigned(Request::Sync(Arc::new(agent.report())));
    if let Some(body) = body {
        raw.body = body.to_vec();
    }
    raw.add("Host", "agents.example.org");
    let at = lab.seconds();
    let bytes = signed(&lab, &agent, &raw);
    raw.sign_bytes(&agent, at, &bytes);
    let response = lab.send(&raw);
    assert_eq!(outcome(&response), "401 bad_signature");
    let explanation = explanation(&response)
        .signature
        .clone()
        .expect("the rejection explains the signature");
    assert_eq!(explanation.canonical.as_bytes(), raw.canonical_bytes(at));
    explanation.near_miss
}

// rule SIGN-2: the explanation names the mistake and the first byte that differs.
#[test]
fn sign_2_explains_signing_error_and_first_differing_byte() {
    let canonical_bytes = |lab: &Lab, raw: &TestRequest| raw.canonical_bytes(lab.seconds());
    let text = |lab: &Lab, raw: &TestRequest| {
        String::from_utf8(raw.canonical_bytes(lab.seconds())).unwrap()
    };
    let other_body = |lab: &Lab, raw: &TestRequest, body: &str| {
        canonical(
            &Dialect::default(),
            &raw.method,
            &raw.target,
            lab.seconds(),
            &Sha256Hex::of(body.as_bytes()),
        )
    };
    type Sign<'a> = Box<dyn FnOnce(&Lab, &Agent, &TestRequest) -> Vec<u8> + 'a>;
    let hash_at = "POST\n/agent/v1/sync\n1796000523\n".len();
    let cases: Vec<(&str, Sign, Option<&[u8]>, usize)> = vec![
        (
            "a newline at the end",
            Box::new(move |lab, _, raw| [canonical_bytes(lab, raw), b"\n".to_vec()].concat()),
            None,
            hash_at + 64,
        ),
        (
            "CR LF between the parts",
            Box::new(move |lab, _, raw| text(lab, raw).replace('\n', "\r\n").into()),
            None,
            4,
        ),
        (
            "nothing between the parts",
            Box::new(move |lab, _, raw| text(lab, raw).replace('\n', "").into()),
            None,
            4,
        ),
        (
            "a path without the base path",
            Box::new(move |lab, _, raw| text(lab, raw).replace("/agent/v1", "").into()),
            None,
            6,
        ),
        (
            "a whole URL instead of the path",
            Box::new(move |lab, _, raw| {
                text(lab, raw)
                    .replace("/agent", "https://agents.example.org/agent")
                    .into()
            }),
            None,
            5,
        ),
        (
            "a path with a slash at the end",
            Box::new(move |lab, _, raw| text(lab, raw).replace("sync", "sync/").into()),
            None,
            19,
        ),
        (
            "the method in lower case",
            Box::new(move |lab, _, raw| text(lab, raw).replace("POST", "post").into()),
            None,
            0,
        ),
        (
            "the timestamp in milliseconds",
            Box::new(move |lab, _, raw| {
                text(lab, raw).replace("1796000523", "1796000523000").into()
            }),
            None,
            hash_at - 1,
        ),
        (
            "the hash in upper case",
            Box::new(move |lab, _, raw| {
                let text = text(lab, raw);
                (text[..hash_at].to_owned() + &text[hash_at..].to_uppercase()).into()
            }),
            None,
            usize::MAX,
        ),
        (
            "the hash of an empty body",
            Box::new(move |lab, _, raw| other_body(lab, raw, "")),
            None,
            usize::MAX,
        ),
        (
            "the hash of the body and a newline",
            Box::new(move |lab, _, raw| {
                other_body(
                    lab,
                    raw,
                    &(String::from_utf8(raw.body.clone()).unwrap() + "\n"),
                )
            }),
            None,
            usize::MAX,
        ),
        (
            "the hash of the body without whitespace",
            Box::new(move |lab, _, raw| {
                other_body(lab, raw, r#"{"b":[1,{"c":"a, \" :"}],"a":{}}"#)
            }),
            Some(b"{ \"b\": [1, {\"c\": \"a, \\\" :\"} ],\n \"a\" : { } }"),
            usize::MAX,
        ),
        (
            "the hash of the body indented by 2",
            Box::new(move |lab, _, raw| {
                other_body(
                    lab,
                    raw,
                    "{\n  \"b\": [\n    1,\n    {\n      \"c\": \"x\"\n    }\n  ],\n  \"a\": {}\n}",
                )
            }),
            Some(br#"{"b":[1,{"c":"x"}],"a":{}}"#),
            usize::MAX,
        ),
        (
            "the hash of the body with a space after each comma and colon",
            Box::new(move |lab, _, raw| other_body(lab, raw, r#"{"b": [1, {"c": "x"}], "a": {}}"#)),
            Some(br#"{"b":[1,{"c":"x"}],"a":{}}"#),
            usize::MAX,
        ),
        (
            "the hash of the body with its fields sorted",
            Box::new(move |lab, _, raw| other_body(lab, raw, r#"{"a":{},"b":[1,{"c":"x"}]}"#)),
            Some(br#"{"b":[1,{"c":"x"}],"a":{}}"#),
            usize::MAX,
        ),
        (
            "the body itself instead of its hash",
            Box::new(move |lab, _, raw| {
                [&text(lab, raw).as_bytes()[..hash_at], &raw.body].concat()
            }),
            None,
            usize::MAX,
        ),
        (
            "the timestamp before the method",
            Box::new(move |lab, _, raw| {
                let text = text(lab, raw);
                let parts: Vec<&str> = text.split('\n').collect();
                [parts[2], parts[0], parts[1], parts[3]].join("\n").into()
            }),
            None,
            0,
        ),
        (
            "the agent's ID before the method",
            Box::new(move |lab, agent, raw| format!("{}\n{}", agent.id(), text(lab, raw)).into()),
            None,
            0,
        ),
        (
            "the SHA-256 of the bytes, in hex",
            Box::new(move |lab, _, raw| {
                Sha256Hex::of(&canonical_bytes(lab, raw)).to_string().into()
            }),
            None,
            usize::MAX,
        ),
    ];
    for (name, signed, body, expected_offset) in cases {
        match near_miss(signed, body) {
            NearMiss::Found {
                mistake,
                offset,
                expected,
                came: actual,
                signed,
            } => {
                assert_eq!(mistake, name);
                assert_ne!(expected, actual, "{name}");
                assert!(
                    expected_offset == usize::MAX || offset == expected_offset,
                    "{name}: offset {offset}"
                );
                assert_eq!(signed.as_bytes().get(offset).copied(), actual, "{name}");
            }
            other => panic!("{name}: {other:?}"),
        }
    }
    let unexplained = near_miss(|_, _, _| b"something else altogether".to_vec(), None);
    assert!(
        matches!(unexplained, NearMiss::NotFound { tried } if tried > 20),
        "{unexplained:?}"
    );
}

// rule SIGN-2: the explanation points out a query that was not signed.
#[test]
fn sign_2_explains_unsigned_query() {
    let (mut lab, mut agent) = one_agent();
    let mut raw = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
    raw.target += "?a=1";
    let response = lab.send(&raw);
    let signature = explanation(&response).signature.clone().unwrap();
    assert!(
        matches!(&signature.near_miss, NearMiss::Found { mistake, came: Some(b'\n'), expected: Some(b'?'), .. }
            if mistake == "a path without its query"),
        "{signature:?}"
    );
}

#[test]
fn limits_near_miss_searches_to_100_per_minute() {
    let (mut lab, agent) = one_agent();
    let impostor = Agent {
        enrolled: agent.enrolled.clone(),
        ..agent.with_keys(7)
    };
    let is_searched = |lab: &mut Lab| {
        lab.advance_secs(0);
        let response = lab.call(&impostor, &manifest());
        let details = explanation(&response).signature.clone().unwrap();
        details.near_miss != NearMiss::NotSearched
    };
    let search_count = (0..120).filter(|_| is_searched(&mut lab)).count();
    assert_eq!(search_count, 100);
    lab.advance_secs(60);
    assert!(is_searched(&mut lab));
}

// rule WIRE-4: the wire format of an error response.
#[test]
fn wire_4_encodes_rejection_as_problem_json() {
    let (mut lab, mut agent) = one_agent();
    let at = UnixSeconds(lab.seconds().0 + 100);
    let raw = TestRequest::signed(&agent.clone(), &Request::Sync(Arc::new(agent.report())), at);
    let response = lab.send(&raw);
    let encoded = response.encode(&Dialect::default());
    assert_eq!(encoded.status, 409);
    assert!(
        encoded
            .headers
            .contains(&("Content-Type", "application/problem+json".to_owned()))
    );
    let body: serde_json::Value = serde_json::from_slice(&encoded.body).unwrap();
    assert_eq!(body["type"], "about:blank");
    assert_eq!(body["title"], "Clock skew");
    assert_eq!(body["status"], 409);
    assert_eq!(body["code"], "clock_skew");
    assert_eq!(body["portal_time"], "2026-11-30T01:02:03Z");
    // The typed reply must equal the reply that an agent would decode from the bytes.
    let headers: Vec<(&str, &[u8])> = encoded
        .headers
        .iter()
        .map(|(name, value)| (*name, value.as_bytes()))
        .collect();
    let decoded = protocol::pbx::call::read_reply(
        &Dialect::default(),
        protocol::endpoint::Endpoint::Sync,
        409,
        &headers,
        &encoded.body,
    );
    assert_eq!(response.into_reply(), decoded);
}

// rule ANS-7: a 429 gives the wait time in both the header and the body.
#[test]
fn ans_7_status_429_includes_retry_after() {
    let limit = portal_core::RateLimit {
        requests: 2,
        seconds: 30,
    };
    let mut lab = Lab::with(|settings| settings.rate_limits.per_agent = Some(limit));
    let mut first = lab.agent("clu_a", "a", 1);
    let mut other = lab.agent("clu_a", "b", 2);
    assert_eq!(outcome(&lab.sync(&mut first)), "200");
    assert_eq!(outcome(&lab.sync(&mut first)), "200");
    let response = lab.sync(&mut first);
    assert_eq!(outcome(&response), "429 too_many_requests");
    let encoded = response.encode(&Dialect::default());
    assert!(
        encoded.headers.contains(&("Retry-After", "28".to_owned())),
        "{:?}",
        encoded.headers
    );
    assert_eq!(
        response.rejection().unwrap().problem.retry_after_seconds,
        Some(28)
    );
    assert_eq!(
        outcome(&lab.sync(&mut other)),
        "200",
        "other agents are not limited"
    );
    lab.advance_secs(28);
    assert_eq!(outcome(&lab.sync(&mut first)), "200");
    assert_eq!(lab.count(ProblemCode::TooManyRequests), 1);
}

#[test]
fn typed_and_raw_calls_give_same_replies() {
    let run = |typed: bool| {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        lab.set_desired("clu_a", desired());
        let mut replies = Vec::new();
        for step in 0..6 {
            lab.advance_secs(if step == 3 { 0 } else { 1 });
            let report: Arc<SyncReport> =
                Arc::new(serde_json::from_value(agent.report_json()).unwrap());
            agent.reports += u64::from(step > 3);
            let request = Request::Sync(report);
            let at = UnixSeconds(lab.seconds().0 + if step == 5 { 90 } else { 0 });
            let response = if typed {
                let mut fingerprint = [0; 16];
                fingerprint[..8].copy_from_slice(&at.0.to_le_bytes());
                lab.send_typed(TypedCall {
                    agent: Some(agent.id().clone()),
                    key: agent.signing.public(),
                    at,
                    fingerprint,
                    request,
                })
            } else {
                lab.send(&TestRequest::signed(&agent, &request, at))
            };
            replies.push(response.into_reply());
        }
        replies
    };
    assert_eq!(run(true), run(false));
}
