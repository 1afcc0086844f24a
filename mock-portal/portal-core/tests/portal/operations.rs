//! Tests of operations: one at a time per cluster, offered to its target until its final event
//! arrives.

use portal_core::control::{ControlError, OperationInput, OperationStatus};
use protocol::id::OperationId;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::operation::{EventState, OperationEvent, Params, ParamsError, Reason, Step};
use protocol::seal::Sealed;
use serde_json::{Value, json};

use crate::lab::*;

fn save_operation() -> Value {
    json!({"kind": "snapshot.save", "params": {"name": "nightly"}})
}

fn one_agent() -> (Lab, Agent) {
    let mut lab = Lab::new();
    let agent = lab.agent("clu_a", "node-a", 1);
    (lab, agent)
}

fn offered(lab: &mut Lab, agent: &mut Agent) -> Option<OperationId> {
    lab.offer(agent).map(|offer| offer.id)
}

fn send_events(lab: &mut Lab, agent: &Agent, id: &OperationId, events: Vec<OperationEvent>) -> u64 {
    match lab.events(agent, id, events).success_body() {
        Some(ResponseBody::Events(response)) => response.accepted_sequence,
        other => panic!("not accepted: {other:?}"),
    }
}

fn step_events(numbers: impl IntoIterator<Item = u64>) -> Vec<OperationEvent> {
    numbers
        .into_iter()
        .map(|n| event(n, Some(Step::Save), EventState::Started))
        .collect()
}

fn status(lab: &Lab, id: &OperationId) -> OperationStatus {
    lab.portal.control(lab.now).operation(id).unwrap().state
}

// rule OPS-9: the same offer is in every sync response until the final event is stored.
#[test]
fn ops_9_offers_operation_until_final_event_is_stored() {
    let (mut lab, mut agent) = one_agent();
    let id = lab.post("clu_a", save_operation());
    assert_eq!(status(&lab, &id), OperationStatus::Queued);
    let first = lab.offer(&mut agent).unwrap();
    assert_eq!(
        (first.id.clone(), first.target.as_str(), first.params.get()),
        (id.clone(), "node-a", r#"{"name":"nightly"}"#)
    );
    assert_eq!(status(&lab, &id), OperationStatus::HandedOut);
    assert_eq!(lab.offer(&mut agent).unwrap(), first);
    send_events(&mut lab, &agent, &id, step_events(1..=2));
    assert_eq!(status(&lab, &id), OperationStatus::Running);
    assert_eq!(lab.offer(&mut agent).unwrap(), first);
    // A final event after a gap does not end the operation.
    send_events(&mut lab, &agent, &id, vec![final_event(4, json!({}))]);
    assert_eq!(lab.offer(&mut agent).unwrap(), first);
    send_events(
        &mut lab,
        &agent,
        &id,
        vec![final_event(3, json!({"name": "nightly"}))],
    );
    assert_eq!(status(&lab, &id), OperationStatus::Succeeded);
    assert_eq!(lab.offer(&mut agent), None);
    let view = lab.portal.control(lab.now).operation(&id).unwrap();
    assert_eq!(view.result.unwrap().get(), r#"{"name":"nightly"}"#);
    assert!(view.handed_out_at < view.ended_at);
}

// rule OPS-1, rule OPS-9: a cluster runs one operation at a time, and the others wait in order.
#[test]
fn ops_1_runs_one_operation_at_a_time_in_creation_order() {
    let (mut lab, mut a) = one_agent();
    let mut b = lab.agent("clu_a", "node-b", 2);
    let mut other = lab.agent("clu_b", "node-a", 3);
    let first = lab.post(
        "clu_a",
        json!({"kind": "snapshot.save", "target": "node-b", "params": {"name": "one"}}),
    );
    let second = lab.post(
        "clu_a",
        json!({"kind": "snapshot.save", "target": "node-a", "params": {"name": "two"}}),
    );
    let other_operation = lab.post("clu_b", save_operation());
    assert_eq!(
        offered(&mut lab, &mut a),
        None,
        "another node's operation is first in the queue"
    );
    assert_eq!(offered(&mut lab, &mut b), Some(first.clone()));
    assert_eq!(offered(&mut lab, &mut a), None);
    assert_eq!(
        offered(&mut lab, &mut other),
        Some(other_operation),
        "another cluster does not wait"
    );
    send_events(
        &mut lab,
        &b,
        &first,
        vec![event(1, None, EventState::Failed)],
    );
    assert_eq!(offered(&mut lab, &mut b), None);
    assert_eq!(offered(&mut lab, &mut a), Some(second));
}

// rule OPS-9: every final state ends the operation.
#[test]
fn ops_9_each_final_state_ends_operation() {
    for (state, expected_status) in [
        (EventState::Succeeded, OperationStatus::Succeeded),
        (EventState::Failed, OperationStatus::Failed),
        (EventState::Unsupported, OperationStatus::Unsupported),
        (EventState::Refused, OperationStatus::Refused),
    ] {
        let (mut lab, mut agent) = one_agent();
        let id = lab.post("clu_a", save_operation());
        lab.sync_ok(&mut agent);
        let last = OperationEvent {
            reason: Some(Reason::ApiDown),
            ..event(1, None, state)
        };
        send_events(&mut lab, &agent, &id, vec![last]);
        let view = lab.portal.control(lab.now).operation(&id).unwrap();
        assert_eq!(
            (view.state, view.reason),
            (expected_status, Some(Reason::ApiDown))
        );
        assert!(expected_status.is_final());
        assert_eq!(offered(&mut lab, &mut agent), None);
    }
    // A failed step does not end the operation.
    let (mut lab, mut agent) = one_agent();
    let id = lab.post("clu_a", save_operation());
    lab.sync_ok(&mut agent);
    send_events(
        &mut lab,
        &agent,
        &id,
        vec![event(1, Some(Step::Save), EventState::Failed)],
    );
    assert_eq!(status(&lab, &id), OperationStatus::Running);
    assert_eq!(offered(&mut lab, &mut agent), Some(id));
}

// rule OPS-8: the highest contiguous sequence number is acknowledged, exactly the acknowledged
// events are stored, and the first version of an event wins.
#[test]
fn ops_8_acknowledges_highest_contiguous_event() {
    let (mut lab, mut agent) = one_agent();
    let id = lab.post("clu_a", save_operation());
    lab.sync_ok(&mut agent);
    // (sent sequence numbers, acknowledged number, cumulative (repeats, different repeats, after a
    // gap))
    type Row = (&'static [u64], u64, (u64, u64, u64));
    let cases: [Row; 8] = [
        (&[], 0, (0, 0, 0)),
        (&[2], 0, (0, 0, 1)),
        (&[1], 1, (0, 0, 1)),
        (&[1], 1, (1, 0, 1)),
        (&[2, 3], 3, (1, 0, 1)),
        (&[3, 4, 6], 4, (2, 0, 2)),
        (&[5, 6, 5], 6, (3, 0, 2)),
        (&[9, 8, 7], 7, (3, 0, 4)),
    ];
    for (numbers, highest, (repeats, different_repeats, beyond_a_gap)) in cases {
        assert_eq!(
            send_events(&mut lab, &agent, &id, step_events(numbers.iter().copied())),
            highest,
            "{numbers:?}"
        );
        let view = lab.portal.control(lab.now).operation(&id).unwrap();
        assert_eq!(
            (view.accepted_sequence, view.events.len() as u64),
            (highest, highest),
            "stored means acknowledged"
        );
        let counts = (view.repeats, view.different_repeats, view.beyond_a_gap);
        assert_eq!(
            counts,
            (repeats, different_repeats, beyond_a_gap),
            "{numbers:?}"
        );
    }
    // A repeat that differs is counted and not stored.
    let mut other = event(2, Some(Step::Save), EventState::Started);
    other.message = Some("another".to_owned());
    assert_eq!(send_events(&mut lab, &agent, &id, vec![other]), 7);
    let view = lab.portal.control(lab.now).operation(&id).unwrap();
    assert_eq!(view.events[1], step_events([2])[0]);
    assert_eq!((view.different_repeats, view.conflicting_repeats), (1, 1));
}

// rule OPS-8: a result repeated after the end is acknowledged, and the first result is kept.
#[test]
fn ops_8_keeps_first_result() {
    let (mut lab, mut agent) = one_agent();
    let id = lab.post("clu_a", save_operation());
    lab.sync_ok(&mut agent);
    for result in [json!({"n": 1}), json!({"n": 1}), json!({"n": 2})] {
        assert_eq!(
            send_events(&mut lab, &agent, &id, vec![final_event(1, result)]),
            1
        );
    }
    assert_eq!(
        send_events(&mut lab, &agent, &id, vec![final_event(2, json!({"n": 3}))]),
        2
    );
    let view = lab.portal.control(lab.now).operation(&id).unwrap();
    assert_eq!(view.result.unwrap().get(), r#"{"n":1}"#);
    assert_eq!((view.repeats, view.different_repeats), (1, 1));
    assert_eq!(view.conflicting_repeats, 1);

    let mut resent = final_event(1, json!({"n": 1}));
    resent.message = Some("sent again".to_owned());
    send_events(&mut lab, &agent, &id, vec![resent]);
    let view = lab.portal.control(lab.now).operation(&id).unwrap();
    assert_eq!((view.different_repeats, view.conflicting_repeats), (2, 1));
}

// rule SIGN-6, rule OPS-10: events get 404 unless the operation was delivered to their sender.
#[test]
fn ops_10_rejects_events_from_unassigned_agent() {
    let (mut lab, mut a) = one_agent();
    let mut b = lab.agent("clu_a", "node-b", 2);
    let foreign_agent = lab.agent("clu_b", "node-a", 3);
    let id = lab.post(
        "clu_a",
        json!({"kind": "snapshot.save", "target": "node-a", "params": {"name": "x"}}),
    );
    assert_eq!(
        outcome(&lab.events(&a, &id, step_events([1]))),
        "404 not_found",
        "not delivered yet"
    );
    lab.sync_ok(&mut a);
    lab.sync_ok(&mut b);
    assert_eq!(
        outcome(&lab.events(&b, &id, step_events([1]))),
        "404 not_found"
    );
    assert_eq!(
        outcome(&lab.events(&foreign_agent, &id, step_events([1]))),
        "404 not_found"
    );
    assert_eq!(
        outcome(&lab.events(
            &a,
            &OperationId::new("op_unknown").unwrap(),
            step_events([1])
        )),
        "404 not_found"
    );
    assert_eq!(outcome(&lab.events(&a, &id, step_events([1]))), "200");
}

/// Enrolls the nodes `n-1`, `n-2` … into one cluster, in that order.
fn cluster(count: u8) -> (Lab, Vec<Agent>) {
    let mut lab = Lab::new();
    let agents = (1..=count)
        .map(|n| Agent {
            leader: false,
            ..lab.agent("clu_a", &format!("n-{n}"), n)
        })
        .collect();
    (lab, agents)
}

/// Sends `reports` as (node, is leader) and then posts an operation. Returns the nodes that are
/// offered it when all nodes sync in `order` with unchanged leadership.
fn target_after(reports: &[(usize, bool)], revoked: &[usize], order: [usize; 3]) -> Vec<usize> {
    let (mut lab, mut agents) = cluster(3);
    for (node, is_leader) in reports {
        agents[node - 1].leader = *is_leader;
        lab.sync_ok(&mut agents[node - 1]);
    }
    for node in revoked {
        lab.revoke(&agents[node - 1]);
    }
    lab.post("clu_a", save_operation());
    let mut recipients = Vec::new();
    for _ in 0..2 {
        for node in order {
            let response = lab.sync(&mut agents[node - 1]);
            if response.status() == 200
                && expect_synced(&response).operation.is_some()
                && !recipients.contains(&node)
            {
                recipients.push(node);
            }
        }
    }
    recipients
}

// rule OPS-10: target selection.
#[test]
fn ops_10_selects_target_for_untargeted_operation() {
    for (label, reports, revoked, target) in [
        (
            "the current leader",
            &[(1, false), (2, true), (3, false)][..],
            &[][..],
            &[2][..],
        ),
        (
            "never a leader: the first enrolled node",
            &[(3, false), (2, false), (1, false)],
            &[],
            &[1],
        ),
        ("no reports", &[], &[], &[1]),
        (
            "no current leader: the most recent one",
            &[(2, true), (3, true), (2, false), (3, false)],
            &[],
            &[3],
        ),
        (
            "the current leader over a more recent former one",
            &[(1, true), (2, true), (2, false)],
            &[],
            &[1],
        ),
        (
            "the most recent leader is revoked",
            &[(2, true), (3, true), (2, false), (3, false)],
            &[3],
            &[2],
        ),
        ("the first enrolled node is revoked", &[], &[1], &[2]),
        (
            "the current leader is revoked",
            &[(1, false), (2, true), (3, false)],
            &[2],
            &[1],
        ),
        ("all are revoked", &[(1, true)], &[1, 2, 3], &[]),
    ] {
        for order in [[1, 2, 3], [3, 2, 1]] {
            assert_eq!(
                target_after(reports, revoked, order),
                target,
                "{label}, {order:?}"
            );
        }
    }
}

// rule OPS-10: the target is fixed on delivery, not when another node syncs.
#[test]
fn ops_10_target_is_chosen_at_delivery() {
    let (mut lab, mut agents) = cluster(2);
    agents[0].leader = true;
    lab.sync_ok(&mut agents[0]);
    let id = lab.post("clu_a", save_operation());
    assert_eq!(
        offered(&mut lab, &mut agents[1]),
        None,
        "another node is the leader"
    );
    agents[1].leader = true;
    assert_eq!(
        offered(&mut lab, &mut agents[1]),
        Some(id),
        "this node is now the most recent leader"
    );
}

// rule OPS-10: of two leaders, the one that reported last is chosen.
#[test]
fn ops_10_prefers_leader_that_reported_last() {
    let (mut lab, mut agents) = cluster(2);
    for agent in &mut agents {
        agent.leader = true;
        lab.sync_ok(agent);
    }
    let id = lab.post("clu_a", save_operation());
    // `n-1` syncs next, which makes it the leader that reported last.
    assert_eq!(offered(&mut lab, &mut agents[0]), Some(id.clone()));
    assert_eq!(
        offered(&mut lab, &mut agents[1]),
        None,
        "the target does not change"
    );
    assert_eq!(
        lab.portal
            .control(lab.now)
            .operation(&id)
            .unwrap()
            .target
            .unwrap()
            .as_str(),
        "n-1"
    );
}

// rule OPS-10: the target does not change when the leader does.
#[test]
fn ops_10_target_survives_leader_change() {
    let (mut lab, mut agents) = cluster(2);
    agents[0].leader = true;
    lab.sync_ok(&mut agents[0]);
    let id = lab.post("clu_a", save_operation());
    assert_eq!(offered(&mut lab, &mut agents[0]), Some(id.clone()));
    agents[0].leader = false;
    agents[1].leader = true;
    for _ in 0..2 {
        assert_eq!(offered(&mut lab, &mut agents[1]), None);
        assert_eq!(offered(&mut lab, &mut agents[0]), Some(id.clone()));
    }
}

// rule OPS-10: an explicit target takes precedence over the leader.
#[test]
fn ops_10_explicit_target_overrides_leader() {
    let (mut lab, mut agents) = cluster(2);
    agents[0].leader = true;
    let id = lab.post(
        "clu_a",
        json!({"kind": "snapshot.save", "target": "n-2", "params": {"name": "x"}}),
    );
    assert_eq!(offered(&mut lab, &mut agents[0]), None);
    assert_eq!(offered(&mut lab, &mut agents[1]), Some(id));
}

// A new token means a new server, so the node's new agent starts the operation from the beginning.
#[test]
fn operation_moves_to_replacement_server() {
    let (mut lab, mut old) = one_agent();
    let id = lab.post("clu_a", save_operation());
    lab.sync_ok(&mut old);
    send_events(&mut lab, &old, &id, step_events(1..=3));
    let mut new = lab.agent("clu_a", "node-a", 2);
    assert_eq!(offered(&mut lab, &mut old), None);
    assert_eq!(offered(&mut lab, &mut new), Some(id.clone()));
    assert_eq!(
        outcome(&lab.events(&old, &id, step_events([4]))),
        "404 not_found"
    );
    assert_eq!(send_events(&mut lab, &new, &id, step_events([1])), 1);
}

// rule OPS-10: secret parameters are sealed on delivery, once per key.
#[test]
fn ops_10_seals_secret_parameters() {
    let cases = [
        json!({"kind": "s3.verify", "params": {"endpoint": "e", "region": "r", "bucket": "b", "folder": "f",
               "access_key": "CANARY-a", "secret_key": "CANARY-s"}}),
        json!({"kind": "server.rejoin", "params": {"server_url": "https://x", "token": "CANARY-t"}}),
    ];
    for input in cases {
        let (mut lab, mut agent) = one_agent();
        lab.post("clu_a", input.clone());
        let offer = lab.offer(&mut agent).unwrap();
        let params = Params::of(&offer).expect("no secret is in plaintext");
        let opened: Vec<String> = params
            .sealed_values()
            .iter()
            .map(|(_, sealed)| agent.open(sealed).unwrap())
            .collect();
        assert!(
            !opened.is_empty()
                && opened
                    .iter()
                    .all(|secret| input.to_string().contains(secret.as_str()))
        );
        assert!(!offer.params.get().contains("CANARY"));
        assert_eq!(lab.offer(&mut agent).unwrap(), offer, "sealed once");
    }
    // An already sealed secret is passed through.
    let sealed: Sealed = Sealed::from_bytes([3; 50]);
    let (mut lab, mut agent) = one_agent();
    lab.post(
        "clu_a",
        json!({"kind": "server.rejoin", "params": {"server_url": "https://x", "token": sealed}}),
    );
    match Params::of(&lab.offer(&mut agent).unwrap()).unwrap() {
        Params::ServerRejoin(params) => assert_eq!(params.token, sealed),
        other => panic!("{other:?}"),
    }
}

// rule OPS-5: an unknown kind is delivered with its parameters, so that the agent can report
// `unsupported`.
#[test]
fn ops_5_delivers_unknown_kind_with_warning() {
    let (mut lab, mut agent) = one_agent();
    let input: OperationInput =
        serde_json::from_str(r#"{"kind": "node.levitate", "params": {"height_m": 1.50}}"#).unwrap();
    let (posted, _) = lab
        .portal
        .control(lab.now)
        .post_operation(&cluster_id("clu_a"), input)
        .unwrap();
    assert!(posted.warnings[0].contains("node.levitate"), "{posted:?}");
    let offer = lab.offer(&mut agent).unwrap();
    assert_eq!(
        Params::of(&offer),
        Err(ParamsError::Unsupported {
            kind: "node.levitate".to_owned()
        })
    );
    assert_eq!(offer.params.get(), r#"{"height_m": 1.50}"#, "byte for byte");
}

#[test]
fn invalid_operation_error_names_the_field() {
    let (lab, _) = one_agent();
    let post = |cluster: &str, input: Value| {
        let input: OperationInput = serde_json::from_str(&input.to_string()).unwrap();
        lab.portal
            .control(lab.now)
            .post_operation(&cluster_id(cluster), input)
            .map(|(posted, _)| posted.warnings)
    };
    assert_eq!(
        post("clu_x", save_operation()),
        Err(ControlError::UnknownCluster(cluster_id("clu_x")))
    );
    for (input, expected) in [
        (json!({"kind": "snapshot.save"}), "name"),
        (
            json!({"kind": "snapshot.save", "params": {"name": "../x"}}),
            "snapshot name",
        ),
        (
            json!({"kind": "access.issue", "params": {"subject": "me"}}),
            "role",
        ),
        (
            json!({"kind": "server.rejoin", "params": {"server_url": "https://x", "token": 5}}),
            "token",
        ),
        (json!({"kind": "snapshot.save", "params": ["x"]}), "params"),
    ] {
        match post("clu_a", input.clone()) {
            Err(error @ ControlError::Invalid { .. }) => {
                assert!(error.to_string().contains(expected), "{input}: {error}");
                assert_eq!(error.status(), 400);
            }
            other => panic!("{input}: {other:?}"),
        }
    }
    for (input, expected) in [
        (json!({"kind": "diag.collect", "params": {}}), "consent"),
        (
            json!({"kind": "agent.rotate_key", "target": "node-x"}),
            "node-x",
        ),
    ] {
        let warnings = post("clu_a", input).unwrap();
        assert!(warnings[0].contains(expected), "{warnings:?}");
    }
}

// rule OP-11: consent is delivered with the operation that it applies to.
#[test]
fn op_11_delivers_consent_with_operation() {
    let (mut lab, mut agent) = one_agent();
    let consent = json!({"by": "ops@example.org", "at": "2026-11-30T01:00:00Z", "text": "yes"});
    lab.post(
        "clu_a",
        json!({"kind": "diag.collect", "params": {}, "consent": consent}),
    );
    let offer = lab.offer(&mut agent).unwrap();
    assert_eq!(serde_json::to_value(offer.consent).unwrap(), consent);
}

// rule OPS-8: the limits of an events request are enforced in the shape check of SIGN-6.
#[test]
fn ops_8_enforces_event_request_limits() {
    let (mut lab, mut agent) = one_agent();
    let id = lab.post("clu_a", save_operation());
    lab.sync_ok(&mut agent);
    let template =
        json!({"sequence": 1, "at": "2026-11-30T01:02:03Z", "step": "save", "state": "started"});
    let with_field = |name: &str, value: Value| {
        let mut template = template.clone();
        template[name] = value;
        json!({"events": [template]})
    };
    for (label, body, expected) in [
        (
            "101 events",
            json!({"events": vec![template.clone(); 101]}),
            "400 invalid_request",
        ),
        (
            "sequence number 0",
            with_field("sequence", json!(0)),
            "400 invalid_request",
        ),
        (
            "a line of 1025 bytes",
            with_field("log_tail", json!(["x".repeat(1025)])),
            "400 invalid_request",
        ),
        (
            "201 lines",
            with_field("log_tail", json!(vec!["x"; 201])),
            "400 invalid_request",
        ),
        (
            "an unknown state",
            with_field("state", json!("levitating")),
            "400 invalid_request",
        ),
        (
            "an unknown reason",
            with_field("reason", json!("levitating")),
            "200",
        ),
    ] {
        lab.advance_secs(1);
        let mut raw = TestRequest {
            method: "POST".to_owned(),
            target: format!("/agent/v1/operations/{id}/events"),
            headers: vec![("content-type".to_owned(), b"application/json".to_vec())],
            body: body.to_string().into_bytes(),
            too_large: false,
        };
        raw.sign(&agent, lab.seconds());
        assert_eq!(outcome(&lab.send(&raw)), expected, "{label}");
    }
}

// Agents ignore unknown parameters, so the warning is the only sign of a typo.
#[test]
fn warns_about_unknown_parameter() {
    let mut lab = Lab::new();
    lab.token("clu_a", "node-a");
    let cases = [
        (json!({"name": "n"}), vec![]),
        (
            json!({"name": "n", "retain": 3}),
            vec!["snapshot.save has no parameter \"retain\"; agents ignore it"],
        ),
    ];
    for (params, expected) in cases {
        let input = json!({"kind": "snapshot.save", "params": params});
        let input = serde_json::from_value(input).unwrap();
        let cluster = cluster_id("clu_a");
        let (posted, _) = lab
            .portal
            .control(lab.now)
            .post_operation(&cluster, input)
            .unwrap();
        assert_eq!(posted.warnings, expected, "{params}");
    }
    // A known parameter that is null does not count as unknown.
    let restore = json!({"snapshot": "a", "source": "local", "token_hash": null});
    let input = json!({"kind": "cluster.restore", "params": restore});
    let input = serde_json::from_value(input).unwrap();
    let (posted, _) = lab
        .portal
        .control(lab.now)
        .post_operation(&cluster_id("clu_a"), input)
        .unwrap();
    assert_eq!(posted.warnings, Vec::<String>::new());
}
