//! Tests of key rotation, in which the old and new key pairs overlap until the new one is used.

use std::sync::Arc;

use portal_core::{NearMiss, PortalResponse};
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::operation::{EventState, OperationKind};
use protocol::pbx::rotate::RotateKeyRequest;
use protocol::seal::SealingPublicKey;
use protocol::sign::{SigningPublicKey, rotation_proof_bytes};
use serde_json::json;

use crate::lab::*;

const HOUR_S: i64 = 3600;

fn one_agent() -> (Lab, Agent) {
    let mut lab = Lab::new();
    let agent = lab.agent("clu_a", "node-a", 1);
    (lab, agent)
}

fn rotate(lab: &mut Lab, signed_by: &Agent, request: &RotateKeyRequest) -> PortalResponse {
    lab.advance_secs(1);
    lab.call(signed_by, &Request::RotateKey(Arc::new(request.clone())))
}

fn active_key(response: &PortalResponse) -> String {
    match response.success_body() {
        Some(ResponseBody::RotateKey(response)) => response.active_key_id.to_string(),
        _ => panic!("not rotated: {response:?}"),
    }
}

/// The agent's signing keys according to the control API.
fn keys(lab: &Lab, agent: &Agent) -> Vec<SigningPublicKey> {
    let detail = lab.portal.control(lab.now).agent(agent.id()).unwrap();
    detail.keys.iter().map(|key| key.signing_key).collect()
}

// rule OP-9: both keys are active until the new one is used, which retires the old one.
#[test]
fn op_9_old_key_is_valid_until_new_key_is_used() {
    let (mut lab, mut old) = one_agent();
    let mut new = old.with_keys(2);
    let request = old.rotation_to(&new);
    assert_eq!(
        active_key(&rotate(&mut lab, &old, &request)),
        new.signing.public().key_id().to_string()
    );
    assert_eq!(
        keys(&lab, &old),
        [old.signing.public(), new.signing.public()]
    );
    assert_eq!(outcome(&lab.sync(&mut old)), "200");
    assert_eq!(outcome(&lab.sync(&mut new)), "200");
    assert_eq!(keys(&lab, &old), [new.signing.public()]);
    let response = lab.sync(&mut old);
    assert_eq!(outcome(&response), "401 bad_signature");
    let details = explanation(&response).signature.clone().unwrap();
    assert!(
        matches!(&details.near_miss, NearMiss::OtherKey { mistake } if mistake.contains("replaced")),
        "{details:?}"
    );
}

// rule OP-9: the old key expires after 24 hours, even if the new one was never used.
#[test]
fn op_9_overlap_lasts_24_hours() {
    for (elapsed_secs, expected_for_old) in
        [(24 * HOUR_S - 1, "200"), (24 * HOUR_S, "401 bad_signature")]
    {
        let (mut lab, mut old) = one_agent();
        let mut new = old.with_keys(2);
        let request = old.rotation_to(&new);
        rotate(&mut lab, &old, &request);
        lab.advance_secs(elapsed_secs);
        let response = lab.sync(&mut old); // `sync` advances the clock by another second
        assert_eq!(outcome(&response), expected_for_old, "{elapsed_secs}");
        if response.status() == 401 {
            let details = explanation(&response).signature.clone().unwrap();
            assert!(
                matches!(&details.near_miss, NearMiss::OtherKey { mistake } if mistake.contains("24 hours"))
            );
        }
        assert_eq!(outcome(&lab.sync(&mut new)), "200", "{elapsed_secs}");
    }
}

// rule OP-9: the keys switch on the first request with the new key that passes the replay check,
// even if a later check fails. A request that fails earlier does not switch them.
#[test]
fn op_9_keys_switch_once_request_passes_replay_check() {
    type Send = fn(&mut Lab, &Agent) -> PortalResponse;
    let skewed: Send = |lab, new| {
        let at = protocol::time::UnixSeconds(lab.seconds().0 + 100);
        lab.send(&TestRequest::signed(
            new,
            &Request::Sync(Arc::new(new.clone().report())),
            at,
        ))
    };
    let not_json: Send = |lab, new| {
        let mut raw = TestRequest::unsigned(Request::Sync(Arc::new(new.clone().report())));
        raw.body = b"nonsense".to_vec();
        raw.sign(new, lab.seconds());
        lab.send(&raw)
    };
    let no_content_type: Send = |lab, new| {
        let mut raw = lab.sign(new, &Request::Sync(Arc::new(new.clone().report())));
        raw.remove("content-type");
        lab.send(&raw)
    };
    for (send, expected, switches) in [
        (skewed, "409 clock_skew", false),
        (no_content_type, "415 unsupported_media_type", false),
        (not_json, "400 invalid_request", true),
    ] {
        let (mut lab, mut old) = one_agent();
        let new = old.with_keys(2);
        let request = old.rotation_to(&new);
        rotate(&mut lab, &old, &request);
        assert_eq!(outcome(&send(&mut lab, &new)), expected);
        let expected_for_old = if switches { "401 bad_signature" } else { "200" };
        assert_eq!(outcome(&lab.sync(&mut old)), expected_for_old, "{expected}");
    }
}

// rule OP-9: any response can be lost, so a repeated request gets the same response, both before
// and after the switch.
#[test]
fn op_9_rotation_is_idempotent() {
    let (mut lab, old) = one_agent();
    let new = old.with_keys(2);
    let request = old.rotation_to(&new);
    let first = active_key(&rotate(&mut lab, &old, &request));
    assert_eq!(
        active_key(&rotate(&mut lab, &old, &request)),
        first,
        "signed with the old key"
    );
    assert_eq!(
        active_key(&rotate(&mut lab, &new, &request)),
        first,
        "signed with the new key, which triggers the switch"
    );
    assert_eq!(
        active_key(&rotate(&mut lab, &new, &request)),
        first,
        "after the switch"
    );
    assert_eq!(
        outcome(&rotate(&mut lab, &old, &request)),
        "401 bad_signature"
    );
    assert_eq!(keys(&lab, &old), [new.signing.public()]);
}

// rule OP-9: another rotation during the overlap replaces the pending key.
#[test]
fn op_9_second_rotation_replaces_pending_key() {
    let (mut lab, mut old) = one_agent();
    let mut second = old.with_keys(2);
    let mut third = old.with_keys(3);
    let request = old.rotation_to(&second);
    rotate(&mut lab, &old, &request);
    let request = old.rotation_to(&third);
    rotate(&mut lab, &old, &request);
    assert_eq!(
        keys(&lab, &old),
        [old.signing.public(), third.signing.public()]
    );
    assert_eq!(outcome(&lab.sync(&mut second)), "401 bad_signature");
    assert_eq!(outcome(&lab.sync(&mut old)), "200");
    assert_eq!(outcome(&lab.sync(&mut third)), "200");
    // A completed rotation can be followed by another.
    let fourth = old.with_keys(4);
    let request = third.rotation_to(&fourth);
    assert_eq!(outcome(&rotate(&mut lab, &third, &request)), "200");
}

// rule KEY-1: the keys and proofs that a rotation rejects.
#[test]
fn key_1_rotation_rejects_invalid_keys_and_proofs() {
    type Make = fn(&Agent, &Agent, &Agent) -> RotateKeyRequest;
    let cases: Vec<(&str, Make)> = vec![
        ("a proof signed with the old key", |old, new, _| {
            let bytes = rotation_proof_bytes(&old.signing.public(), &new.signing.public());
            RotateKeyRequest {
                proof: old.signing.sign(&bytes),
                ..old.rotation_to(new)
            }
        }),
        ("a proof over the keys in the other order", |old, new, _| {
            let bytes = rotation_proof_bytes(&new.signing.public(), &old.signing.public());
            RotateKeyRequest {
                proof: new.signing.sign(&bytes),
                ..old.rotation_to(new)
            }
        }),
        (
            "the proof for another agent's rotation",
            |old, new, other| RotateKeyRequest {
                proof: other.rotation_to(new).proof,
                ..old.rotation_to(new)
            },
        ),
        ("the current keys", |old, _, _| old.rotation_to(old)),
        ("another agent's signing key", |old, new, other| {
            RotateKeyRequest {
                sealing_key: new.sealing.public(),
                ..old.rotation_to(other)
            }
        }),
        ("another agent's sealing key", |old, new, other| {
            RotateKeyRequest {
                sealing_key: other.sealing.public(),
                ..old.rotation_to(new)
            }
        }),
        ("its own sealing key", |old, new, _| RotateKeyRequest {
            sealing_key: old.sealing.public(),
            ..old.rotation_to(new)
        }),
        ("a signing key of small order", |old, new, _| {
            RotateKeyRequest {
                signing_key: SigningPublicKey([0; 32]),
                ..old.rotation_to(new)
            }
        }),
        ("a sealing key of small order", |old, new, _| {
            RotateKeyRequest {
                sealing_key: SealingPublicKey([0; 32]),
                ..old.rotation_to(new)
            }
        }),
    ];
    for (label, make) in cases {
        let (mut lab, mut old) = one_agent();
        let other = lab.agent("clu_b", "node-b", 7);
        let new = old.with_keys(2);
        let request = make(&old, &new, &other);
        let response = rotate(&mut lab, &old, &request);
        assert_eq!(
            (outcome(&response).as_str(), explanation(&response).rule),
            ("400 invalid_key", "KEY-1"),
            "{label}"
        );
        assert_eq!(keys(&lab, &old), [old.signing.public()], "{label}");
        assert_eq!(outcome(&lab.sync(&mut old)), "200", "{label}");
    }
}

// rule KEY-1: a key can never be registered twice, even if it was replaced or was only pending.
#[test]
fn key_1_key_cannot_be_registered_twice() {
    let (mut lab, first) = one_agent();
    let second = first.with_keys(2);
    let third = first.with_keys(3);
    for new in [&second, &third] {
        let request = first.rotation_to(new);
        rotate(&mut lab, &first, &request);
    }
    let request = first.rotation_to(&second);
    assert_eq!(
        outcome(&rotate(&mut lab, &first, &request)),
        "400 invalid_key",
        "the key was pending"
    );
    lab.sync_ok(&mut third.clone());
    let request = third.rotation_to(&first);
    assert_eq!(
        outcome(&rotate(&mut lab, &third, &request)),
        "400 invalid_key",
        "the key was replaced"
    );

    let token = lab.token("clu_b", "node-b");
    let other_agent = Agent {
        cluster: "clu_b".to_owned(),
        node: "node-b".to_owned(),
        ..second
    };
    assert_eq!(
        outcome(&lab.enroll(&other_agent.enrollment(&token.token))),
        "409 conflict"
    );
}

// rule SEAL-1: secrets are sealed to the sealing key that is paired with the request's signing key.
#[test]
fn seal_1_seals_to_requesting_key_during_rotation() {
    let (mut lab, mut old) = one_agent();
    lab.set_desired("clu_a", desired());
    let mut new = old.with_keys(2);
    lab.sync_ok(&mut old);
    let request = old.rotation_to(&new);
    rotate(&mut lab, &old, &request);
    let to_old = desired_of(&lab.sync_ok(&mut old));
    assert!(
        to_old
            .sealed_values()
            .iter()
            .all(|(_, sealed)| old.open(sealed).is_some() && new.open(sealed).is_none())
    );
    let to_new = desired_of(&lab.sync_ok(&mut new));
    assert!(
        to_new
            .sealed_values()
            .iter()
            .all(|(_, sealed)| new.open(sealed).is_some() && old.open(sealed).is_none())
    );
    assert_eq!(to_new.sealed_values().len(), 4);
}

// rule OP-9: the portal requests a rotation when the keys are 90 days old, and again a day after
// one fails.
#[test]
fn op_9_requests_rotation_after_90_days() {
    let (mut lab, mut agent) = one_agent();
    lab.advance_secs(90 * 24 * HOUR_S - 2);
    assert_eq!(lab.offer(&mut agent), None, "a second early");
    let offer = lab.offer(&mut agent).expect("a rotation is offered");
    assert_eq!(
        (&offer.kind, offer.target.as_str(), offer.params.get()),
        (&OperationKind::AgentRotateKey, "node-a", "{}")
    );
    let mut new = agent.with_keys(2);
    let request = agent.rotation_to(&new);
    rotate(&mut lab, &agent, &request);
    let final_events = vec![final_event(
        1,
        json!({"active_key_id": new.signing.public().key_id()}),
    )];
    assert_eq!(outcome(&lab.events(&new, &offer.id, final_events)), "200");
    assert_eq!(lab.offer(&mut new), None, "the new keys are recent");

    // The new keys' age counts from their own registration.
    lab.advance_secs(90 * 24 * HOUR_S - 4);
    assert_eq!(lab.offer(&mut new), None, "seconds early");
    lab.advance_secs(4);
    let second = lab
        .offer(&mut new)
        .expect("a rotation of the new key is offered");
    assert_ne!(second.id, offer.id);
    let failed = vec![event(1, None, EventState::Failed)];
    assert_eq!(outcome(&lab.events(&new, &second.id, failed)), "200");
    lab.advance_secs(24 * HOUR_S - 2);
    assert_eq!(lab.offer(&mut new), None, "less than a day has passed");
    lab.advance_secs(2);
    let third = lab
        .offer(&mut new)
        .expect("a rotation is offered a day later");
    assert_ne!(third.id, second.id);
    for _ in 0..3 {
        lab.advance_secs(30 * 24 * HOUR_S);
        let pending = lab
            .offer(&mut new)
            .expect("the operation is offered until it ends");
        assert_eq!(pending.id, third.id);
    }
}

// rule OP-9: key age follows the portal's clock, and the rotation waits behind the cluster's other
// operations (OPS-1).
#[test]
fn op_9_rotation_request_uses_portal_clock_and_queue() {
    let (mut lab, mut agent) = one_agent();
    let other = lab.post(
        "clu_a",
        json!({"kind": "snapshot.save", "params": {"name": "x"}}),
    );
    lab.set_clock(91 * 24 * HOUR_S * 1000);
    for _ in 0..3 {
        let offer = lab
            .offer(&mut agent)
            .expect("the earlier operation is offered");
        assert_eq!(offer.id, other, "one at a time");
    }
    let final_events = vec![final_event(1, json!({"name": "x"}))];
    assert_eq!(outcome(&lab.events(&agent, &other, final_events)), "200");
    let offer = lab.offer(&mut agent).expect("the rotation is offered next");
    assert_eq!(offer.kind, OperationKind::AgentRotateKey);
    // Setting the clock back and forward again does not create a second operation.
    for offset_ms in [0, 400 * 24 * HOUR_S * 1000] {
        lab.set_clock(offset_ms);
        assert_eq!(
            lab.offer(&mut agent)
                .expect("the rotation is still offered")
                .id,
            offer.id
        );
    }
    let failed = vec![event(1, None, EventState::Failed)];
    assert_eq!(outcome(&lab.events(&agent, &offer.id, failed)), "200");
    assert_eq!(lab.offer(&mut agent), None);
}
