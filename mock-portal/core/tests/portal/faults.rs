//! Faults at the portal: every kind is seen in an answer, and what a rule strikes nowhere is as it was.

use std::sync::Arc;
use std::time::Duration;

use portal_core::control::CounterLine;
use portal_core::{Answer, Body, Encoded, RawRequest};
use protocol::dialect::Dialect;
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::operation::EventState;
use protocol::problem::ProblemCode;
use protocol::verified::{ReleaseKeys, SignedManifest};
use scenario::fault::kind::{Document, Manifest, Operation};
use serde_json::{Value, json};

use crate::lab::*;

impl Lab {
    fn inject(&self, fault: &Value) {
        let rule = json!({"name": "f", "fault": fault});
        self.portal.control(self.now).add_fault(&rule).unwrap();
    }

    fn clear(&self) {
        self.portal.control(self.now).clear_faults();
    }

    /// As a shell does it: what strikes, what comes first, the answer, its bytes.
    fn struck(&mut self, agent: &Agent, request: &Request) -> (Answer, Encoded) {
        self.pass_s(1);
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
        let mut strikes = self.portal.strikes(&request, now).expect("it strikes");
        strikes.prepare(&self.portal, now);
        let ask = |now| self.portal.answer(&request, now);
        let (answer, _) = strikes.answer(&self.portal, now, ask);
        let mut encoded = answer.encode(&Dialect::default());
        strikes.garble(&self.portal, &mut encoded, now);
        (answer, encoded)
    }

    fn struck_sync(&mut self, agent: &mut Agent) -> Answer {
        let report = Request::Sync(Arc::new(agent.report()));
        self.struck(agent, &report).0
    }
}

#[test]
fn a_code_of_the_table_comes_with_all_that_belongs_to_it() {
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
        let (answer, encoded) = lab.struck(&agent, &report);
        assert_eq!(
            (answer.status(), answer.code()),
            (code.status(), Some(*code))
        );
        assert_eq!(lab.count(*code), before + 1, "it is counted: {code}");
        let body: Value = serde_json::from_slice(&encoded.body).unwrap();
        let extra = match code {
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
        assert!(extra, "{code}: {encoded:?}");
    }
}

#[test]
fn every_fault_of_a_document_is_in_the_answer() {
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
        let synced = expect_synced(&lab.struck_sync(&mut agent));
        let document: Value = serde_json::from_str(synced.desired.as_ref().unwrap().get()).unwrap();
        let opens = |document: &Value| {
            let sealed = serde_json::from_value(document["secrets"]["hcloud_token"].clone());
            sealed.ok().and_then(|sealed| agent.open(&sealed)).is_some()
        };
        let is_it = match fault {
            Document::Stale => document["generation"] == 1,
            Document::Ahead => document["generation"] == 3,
            Document::Foreign => document["host"]["snapshot_retention"] == 99 && !opens(&document),
            Document::ClearSecret => document["secrets"]["hcloud_token"].is_string(),
            Document::OtherKey => document["generation"] == 2 && !opens(&document),
            Document::UnknownAddon => document["addons"].as_array().unwrap().len() == 4,
        };
        assert!(is_it, "{fault:?}: {document}");
        lab.clear();
        let right = desired_of(&lab.synced(&mut agent));
        assert_eq!((right.generation.0, right.host.snapshot_retention), (2, 15));
    }
}

// A rule that strikes once is there for the one request that it can change.
#[test]
fn a_fault_strikes_only_where_it_can_do_something() {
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
        let strikes = |request: &Request| {
            let strikes = lab.portal.strikes_typed(Some(agent.id()), request, lab.now);
            strikes.is_some()
        };
        assert!(!strikes(&sync), "{fault}: there is nothing to change yet");
        assert_eq!(strikes(&manifest), !is_sync, "{fault}");
    }
    lab.set_desired("clu_a", desired());
    lab.inject(&json!({"document": "stale"}));
    lab.struck_sync(&mut agent);
}

#[test]
fn a_rule_has_struck_where_its_fault_changed_something() {
    for (fault, struck) in [
        (json!({"flip_bit": 10}), 1),
        (json!({"flip_bit": 100_000}), 0),
        (json!({"reset": {"byte": 10}}), 1),
        (json!({"reset": {"byte": 100_000}}), 0),
        (json!({"slow": {"bytes": 10, "every": "1s"}}), 1),
        (json!({"slow": {"bytes": 65_536, "every": "1s"}}), 0),
        (json!({"http": "chunked"}), 1),
        (json!({"json": "shuffled"}), 1),
        // There are none for people in an answer that is no refusal.
        (json!({"json": "other_texts"}), 0),
        (json!({"content_type": "text/html"}), 1),
        (json!({"content_type": "application/json"}), 0),
    ] {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        lab.inject(&fault);
        lab.struck_sync(&mut agent);
        let rules = lab.portal.control(lab.now).faults();
        assert_eq!(rules[0].struck, struck, "{fault}");
    }
}

#[test]
fn every_fault_of_an_operation_is_in_the_answer() {
    for fault in Operation::ALL {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        let save = json!({"kind": "snapshot.save", "params": {"name": "nightly"}});
        let [ended, current, next] = [(); 3].map(|()| lab.post("clu_a", save.clone()));
        lab.offer(&mut agent);
        lab.events(&agent, &ended, vec![event(1, None, EventState::Succeeded)]);
        assert_eq!(lab.offer(&mut agent).unwrap().id, current);
        lab.inject(&json!({"operation": fault.word()}));
        let offered = expect_synced(&lab.struck_sync(&mut agent))
            .operation
            .clone();
        let queued = || lab.portal.control(lab.now).census().operations;
        match fault {
            Operation::Again => assert_eq!(offered.unwrap().id, ended),
            Operation::Second => {
                assert_eq!(offered.unwrap().id, next);
                let events = vec![event(1, None, EventState::Succeeded)];
                assert_eq!(said(&lab.events(&agent, &next, events)), "200");
            }
            Operation::Withdrawn => assert_eq!(offered, None),
            // It is the cluster's newest, and comes when it is its turn.
            Operation::Unknown | Operation::WeakKey => {
                assert_eq!(offered.unwrap().id, current);
                assert_eq!(queued().values().sum::<u64>(), 4, "{:?}", queued());
            }
        }
    }
}

#[test]
fn an_operation_that_a_fault_makes_is_for_whom_it_strikes() {
    for fault in [Operation::Unknown, Operation::WeakKey] {
        let mut lab = Lab::new();
        let mut leader = lab.agent("clu_a", "node-a", 1);
        let mut struck = lab.agent("clu_a", "node-b", 2);
        lab.inject(&json!({"operation": fault.word()}));
        lab.struck_sync(&mut struck);
        lab.clear();
        assert_eq!(lab.offer(&mut leader), None, "{fault:?}");
        assert!(lab.offer(&mut struck).is_some(), "{fault:?}");
    }
}

#[test]
fn no_manifest_of_a_fault_is_the_releases_upd_6() {
    let keys =
        ReleaseKeys::new([protocol::sign::VerifyingKey::parse(&release_key().public()).unwrap()]);
    let keys = keys.unwrap();
    for fault in Manifest::ALL {
        let mut lab = Lab::new();
        let agent = lab.agent("clu_a", "node-a", 1);
        let version: protocol::id::ReleaseVersion = "2026.11.1".parse().unwrap();
        let request = Request::Manifest(version.clone());
        let manifest = |lab: &mut Lab| -> Arc<SignedManifest> {
            match lab.struck(&agent, &request).0.done() {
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
fn a_clock_is_off_for_those_that_the_rule_strikes_alone_sign_4() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let mut other = lab.agent("clu_b", "node-b", 2);
    let rule = json!({"name": "off", "when": {"node": "node-a"}, "fault": {"clock": {"offset_ms": 61_000}}});
    lab.portal.control(lab.now).add_fault(&rule).unwrap();
    assert_eq!(said(&lab.struck_sync(&mut agent)), "409 clock_skew");
    assert_eq!(said(&lab.sync(&mut other)), "200");
    lab.inject(&json!({"clock": {"drift_ppm": -1_000}}));
    lab.clear();
    lab.inject(&json!({"clock": {"drift_ppm": 500_000}}));
    assert_eq!(said(&lab.struck_sync(&mut agent)), "200");
    lab.pass_s(122);
    assert_eq!(
        said(&lab.struck_sync(&mut agent)),
        "409 clock_skew",
        "it drifts away"
    );
}

#[test]
fn a_portal_that_stands_still_has_requests_wait_until_it_goes_on() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let rule = json!({"name": "still", "fault": "pause", "lasts": "1s"});
    lab.portal.control(lab.now).add_fault(&rule).unwrap();
    let report = Request::Sync(Arc::new(agent.report()));
    let strikes = lab.portal.strikes_typed(Some(agent.id()), &report, lab.now);
    let strikes = strikes.unwrap();
    let still = |lab: &Lab, after_ms| {
        let mut later = lab.now;
        later.monotonic_ms += after_ms;
        strikes.stands_still(&lab.portal, later)
    };
    let waits = [0, 900, 1_000].map(|after_ms| still(&lab, after_ms));
    let ms = |ms| Some(Duration::from_millis(ms));
    assert_eq!(waits, [ms(250), ms(100), None]);
    // Whoever waits finds out that the rule was taken back.
    lab.clear();
    assert_eq!(still(&lab, 0), None);
}

#[test]
fn who_is_revoked_by_a_fault_stays_revoked() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    lab.inject(&json!("revoke"));
    assert_eq!(said(&lab.struck_sync(&mut agent)), "401 revoked");
    lab.clear();
    assert_eq!(said(&lab.sync(&mut agent)), "401 revoked");
}

#[test]
fn what_the_portal_never_hears_changes_nothing() {
    for fault in [
        json!({"page": 502}),
        json!({"reset": "before"}),
        json!({"hang": "before"}),
    ] {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        lab.inject(&fault);
        let report = Request::Sync(Arc::new(agent.report()));
        let (answer, encoded) = lab.struck(&agent, &report);
        assert_eq!(answer.code(), None, "{fault}: it is not the portal's word");
        let unanswered = |line: &CounterLine| (line.status, line.count) == (0, 1);
        let counted = lab.portal.control(lab.now).counters().answers;
        assert!(counted.iter().any(unanswered), "{fault}: {counted:?}");
        if fault["page"].is_number() {
            assert_eq!(encoded.status, 502);
            assert!(encoded.body.starts_with(b"<!doctype html>"));
        }
        let seen = lab.portal.control(lab.now).agent(agent.id()).unwrap();
        assert!(seen.last_report.is_none(), "{fault}");
    }
}

#[test]
fn a_rule_with_a_mistake_is_refused_with_its_place() {
    let lab = Lab::new();
    let rows = [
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
    for (rule, says) in rows {
        let refused = lab.portal.control(lab.now).add_fault(&rule).unwrap_err();
        assert!(refused.to_string().contains(says), "{rule}: {refused}");
    }
    assert_eq!(lab.portal.control(lab.now).faults(), []);
}
