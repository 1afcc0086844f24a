//! Tests that each portal fault appears in the response, and that requests which no rule matches
//! are unaffected.

use std::sync::Arc;
use std::time::Duration;

use portal_core::control::CounterLine;
use portal_core::{Body, EncodedResponse, PortalResponse, RawRequest};
use protocol::dialect::Dialect;
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::operation::EventState;
use protocol::problem::ProblemCode;
use protocol::verified::{ReleaseKeys, SignedManifest};
use scenario::fault::{Document, Manifest, Operation};
use serde_json::{Value, json};

use crate::lab::*;

impl Lab {
    fn inject(&self, fault: &Value) {
        let rule = json!({"name": "f", "fault": fault});
        self.portal.control(self.now).add_fault(&rule).unwrap();
    }

    fn clear_faults(&self) {
        self.portal.control(self.now).clear_faults();
    }

    /// Sends a request through the same fault handling steps as a server.
    fn call_with_faults(
        &mut self,
        agent: &Agent,
        request: &Request,
    ) -> (PortalResponse, EncodedResponse) {
        self.advance_secs(1);
        let raw = self.sign(agent, request);
        let headers: Vec<(&str, &[u8])> = raw
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_slice()))
            .collect();
        let request = RawRequest {
            method: &raw.method,
            target: &raw.target,
            headers: &headers,
            body: Body::Complete(&raw.body),
        };
        let now = self.now;
        let mut faults = self
            .portal
            .select_faults(&request, now)
            .expect("the rule triggers");
        faults.prepare(&self.portal, now);
        let handle = |now| self.portal.respond(&request, now);
        let (response, _) = faults.respond(&self.portal, now, handle);
        let mut encoded = response.encode(&Dialect::default());
        faults.corrupt(&self.portal, &mut encoded, now);
        (response, encoded)
    }

    fn sync_with_faults(&mut self, agent: &mut Agent) -> PortalResponse {
        let report = Request::Sync(Arc::new(agent.report()));
        self.call_with_faults(agent, &report).0
    }
}

#[test]
fn injected_errors_include_required_fields() {
    for code in ProblemCode::ALL {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        let mut problem = json!({"code": code});
        if *code == ProblemCode::ClockSkew {
            problem["portal_time_offset_ms"] = json!(90_000);
        }
        lab.inject(&json!({"problem": problem}));
        let before = lab.count(*code);
        let report = Request::Sync(Arc::new(agent.report()));
        let (response, encoded) = lab.call_with_faults(&agent, &report);
        assert_eq!(
            (response.status(), response.code()),
            (code.status(), Some(*code))
        );
        assert_eq!(
            lab.count(*code),
            before + 1,
            "the response is counted: {code}"
        );
        let body: Value = serde_json::from_slice(&encoded.body).unwrap();
        let has_extras = match code {
            ProblemCode::ClockSkew => body["portal_time"] == "2026-11-30T01:03:34Z",
            ProblemCode::ProtocolTooOld => body["release"] == "2026.11.1",
            ProblemCode::TooManyRequests => {
                body["retry_after_seconds"] == 30
                    && encoded.headers.contains(&("Retry-After", "30".to_owned()))
            }
            ProblemCode::MethodNotAllowed => {
                encoded.headers.contains(&("Allow", "POST".to_owned()))
            }
            _ => true,
        };
        assert!(has_extras, "{code}: {encoded:?}");
    }
}

#[test]
fn document_faults_change_the_response() {
    for fault in Document::ALL {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        lab.agent("clu_b", "node-b", 2);
        for (cluster, retention) in [("clu_a", 14), ("clu_a", 15), ("clu_b", 99)] {
            let mut input = desired();
            input.host.snapshot_retention = retention;
            lab.set_desired(cluster, input);
        }
        lab.inject(&json!({"document": fault.word()}));
        let synced = expect_synced(&lab.sync_with_faults(&mut agent));
        let document: Value = serde_json::from_str(synced.desired.as_ref().unwrap().get()).unwrap();
        let opens = |document: &Value| {
            let sealed = serde_json::from_value(document["secrets"]["hcloud_token"].clone());
            sealed.ok().and_then(|sealed| agent.open(&sealed)).is_some()
        };
        let is_applied = match fault {
            Document::Stale => document["generation"] == 1,
            Document::Ahead => document["generation"] == 3,
            Document::Foreign => document["host"]["snapshot_retention"] == 99 && !opens(&document),
            Document::ClearSecret => document["secrets"]["hcloud_token"].is_string(),
            Document::OtherKey => document["generation"] == 2 && !opens(&document),
            Document::UnknownAddon => document["addons"].as_array().unwrap().len() == 4,
        };
        assert!(is_applied, "{fault:?}: {document}");
        lab.clear_faults();
        let unmodified = desired_of(&lab.sync_ok(&mut agent));
        assert_eq!(
            (unmodified.generation.0, unmodified.host.snapshot_retention),
            (2, 15)
        );
    }
}

// A rule that triggers only once must not be spent on a request that it cannot change.
#[test]
fn fault_triggers_only_when_applicable() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let manifest = Request::Manifest("2026.11.1".parse().unwrap());
    for (fault, is_sync) in [
        (json!({"document": "stale"}), true),
        (json!({"document": "foreign"}), true),
        (json!({"operation": "again"}), true),
        (json!({"operation": "second"}), true),
        (json!({"operation": "withdrawn"}), true),
        (json!({"manifest": "tampered"}), false),
    ] {
        lab.inject(&fault);
        let sync = Request::Sync(Arc::new(agent.report()));
        let triggers = |request: &Request| {
            let faults = lab
                .portal
                .select_faults_typed(Some(agent.id()), request, lab.now);
            faults.is_some()
        };
        assert!(!triggers(&sync), "{fault}: there is nothing to change yet");
        assert_eq!(triggers(&manifest), !is_sync, "{fault}");
    }
    lab.set_desired("clu_a", desired());
    lab.inject(&json!({"document": "stale"}));
    lab.sync_with_faults(&mut agent);
}

#[test]
fn counts_injection_only_if_fault_had_effect() {
    for (fault, expected_count) in [
        (json!({"flip_bit": 10}), 1),
        (json!({"flip_bit": 100_000}), 0),
        (json!({"reset": {"byte": 10}}), 1),
        (json!({"reset": {"byte": 100_000}}), 0),
        (json!({"slow": {"bytes": 10, "every": "1s"}}), 1),
        (json!({"slow": {"bytes": 65_536, "every": "1s"}}), 0),
        (json!({"http": "chunked"}), 1),
        (json!({"json": "shuffled"}), 1),
        // A successful response has no human-readable text to replace.
        (json!({"json": "other_texts"}), 0),
        (json!({"content_type": "text/html"}), 1),
        (json!({"content_type": "application/json"}), 0),
    ] {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        lab.inject(&fault);
        lab.sync_with_faults(&mut agent);
        let rules = lab.portal.control(lab.now).faults();
        assert_eq!(rules[0].struck, expected_count, "{fault}");
    }
}

#[test]
fn operation_faults_change_the_response() {
    for fault in Operation::ALL {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        let save = json!({"kind": "snapshot.save", "params": {"name": "nightly"}});
        let [finished, current, next] = [(); 3].map(|()| lab.post("clu_a", save.clone()));
        lab.offer(&mut agent);
        lab.events(
            &agent,
            &finished,
            vec![event(1, None, EventState::Succeeded)],
        );
        assert_eq!(lab.offer(&mut agent).unwrap().id, current);
        lab.inject(&json!({"operation": fault.word()}));
        let offered = expect_synced(&lab.sync_with_faults(&mut agent))
            .operation
            .clone();
        let queued = || lab.portal.control(lab.now).census().operations;
        match fault {
            Operation::Again => assert_eq!(offered.unwrap().id, finished),
            Operation::Second => {
                assert_eq!(offered.unwrap().id, next);
                let events = vec![event(1, None, EventState::Succeeded)];
                assert_eq!(outcome(&lab.events(&agent, &next, events)), "200");
            }
            Operation::Withdrawn => assert_eq!(offered, None),
            // The injected operation is queued last and is offered in its turn.
            Operation::Unknown | Operation::WeakKey => {
                assert_eq!(offered.unwrap().id, current);
                assert_eq!(queued().values().sum::<u64>(), 4, "{:?}", queued());
            }
        }
    }
}

#[test]
fn injected_operation_targets_affected_agent() {
    for fault in [Operation::Unknown, Operation::WeakKey] {
        let mut lab = Lab::new();
        let mut leader = lab.agent("clu_a", "node-a", 1);
        let mut affected = lab.agent("clu_a", "node-b", 2);
        lab.inject(&json!({"operation": fault.word()}));
        lab.sync_with_faults(&mut affected);
        lab.clear_faults();
        assert_eq!(lab.offer(&mut leader), None, "{fault:?}");
        assert!(lab.offer(&mut affected).is_some(), "{fault:?}");
    }
}

#[test]
fn tampered_manifests_fail_verification_upd_6() {
    let keys =
        ReleaseKeys::new([protocol::sign::VerifyingKey::parse(&release_key().public()).unwrap()]);
    let keys = keys.unwrap();
    for fault in Manifest::ALL {
        let mut lab = Lab::new();
        let agent = lab.agent("clu_a", "node-a", 1);
        let version: protocol::id::ReleaseVersion = "2026.11.1".parse().unwrap();
        let request = Request::Manifest(version.clone());
        let manifest = |lab: &mut Lab| -> Arc<SignedManifest> {
            match lab.call_with_faults(&agent, &request).0.success_body() {
                Some(ResponseBody::Manifest(signed)) => Arc::clone(signed),
                other => panic!("no manifest: {other:?}"),
            }
        };
        lab.inject(&json!({"delay": "1ms"}));
        assert!(keys.verify(&manifest(&mut lab), &version).is_ok());
        lab.inject(&json!({"manifest": fault.word()}));
        assert!(
            keys.verify(&manifest(&mut lab), &version).is_err(),
            "{fault:?}"
        );
    }
}

#[test]
fn clock_fault_affects_only_matching_agents_sign_4() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let mut other = lab.agent("clu_b", "node-b", 2);
    let rule = json!({"name": "off", "when": {"node": "node-a"}, "fault": {"clock": {"offset_ms": 61_000}}});
    lab.portal.control(lab.now).add_fault(&rule).unwrap();
    assert_eq!(outcome(&lab.sync_with_faults(&mut agent)), "409 clock_skew");
    assert_eq!(outcome(&lab.sync(&mut other)), "200");
    lab.inject(&json!({"clock": {"drift_ppm": -1_000}}));
    lab.clear_faults();
    lab.inject(&json!({"clock": {"drift_ppm": 500_000}}));
    assert_eq!(outcome(&lab.sync_with_faults(&mut agent)), "200");
    lab.advance_secs(122);
    assert_eq!(
        outcome(&lab.sync_with_faults(&mut agent)),
        "409 clock_skew",
        "the drift has exceeded the skew limit"
    );
}

#[test]
fn pause_blocks_requests_until_rule_ends() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let rule = json!({"name": "still", "fault": "pause", "lasts": "1s"});
    lab.portal.control(lab.now).add_fault(&rule).unwrap();
    let report = Request::Sync(Arc::new(agent.report()));
    let faults = lab
        .portal
        .select_faults_typed(Some(agent.id()), &report, lab.now);
    let faults = faults.unwrap();
    let pause_wait = |lab: &Lab, after_ms| {
        let mut later = lab.now;
        later.monotonic_ms += after_ms;
        faults.pause_wait(&lab.portal, later)
    };
    let waits = [0, 900, 1_000].map(|after_ms| pause_wait(&lab, after_ms));
    let ms = |ms| Some(Duration::from_millis(ms));
    assert_eq!(waits, [ms(250), ms(100), None]);
    // A waiting request notices that the rule was removed.
    lab.clear_faults();
    assert_eq!(pause_wait(&lab, 0), None);
}

#[test]
fn revoke_fault_is_permanent() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    lab.inject(&json!("revoke"));
    assert_eq!(outcome(&lab.sync_with_faults(&mut agent)), "401 revoked");
    lab.clear_faults();
    assert_eq!(outcome(&lab.sync(&mut agent)), "401 revoked");
}

#[test]
fn intercepted_request_does_not_change_state() {
    for fault in [
        json!({"page": 502}),
        json!({"reset": "before"}),
        json!({"hang": "before"}),
    ] {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        lab.inject(&fault);
        let report = Request::Sync(Arc::new(agent.report()));
        let (response, encoded) = lab.call_with_faults(&agent, &report);
        assert_eq!(
            response.code(),
            None,
            "{fault}: the response is not from the portal"
        );
        let unanswered = |line: &CounterLine| (line.status, line.count) == (0, 1);
        let counters = lab.portal.control(lab.now).counters().answers;
        assert!(counters.iter().any(unanswered), "{fault}: {counters:?}");
        if fault["page"].is_number() {
            assert_eq!(encoded.status, 502);
            assert!(encoded.body.starts_with(b"<!doctype html>"));
        }
        let detail = lab.portal.control(lab.now).agent(agent.id()).unwrap();
        assert!(detail.last_report.is_none(), "{fault}");
    }
}

#[test]
fn invalid_rule_error_names_the_field() {
    let lab = Lab::new();
    let cases = [
        (json!({"fault": "revoke"}), "name: is missing"),
        (
            json!({"name": "x", "fault": {"rest": "before"}}),
            "did you mean `reset`?",
        ),
        (
            json!({"name": "x", "fault": {"reset": "befor"}}),
            "fault.reset: unknown value `befor`",
        ),
        (
            json!({"name": "x", "fault": "revoke", "when": {"shar": 0.3}}),
            "when.shar: unknown key",
        ),
        (
            json!({"name": "x", "fault": "refuse", "when": {"node": "a"}}),
            "`when.node` does not apply",
        ),
        (
            json!({"name": "x", "fault": {"crash": "inside"}}),
            "`crash` is a node fault",
        ),
        (
            json!({"name": "x", "fault": "revoke", "when": {"label": {"site": "a"}}}),
            "labels exist only in scenarios",
        ),
        (json!(["x"]), "is not an object"),
    ];
    for (rule, expected) in cases {
        let error = lab.portal.control(lab.now).add_fault(&rule).unwrap_err();
        assert!(error.to_string().contains(expected), "{rule}: {error}");
    }
    assert_eq!(lab.portal.control(lab.now).faults(), []);
}
