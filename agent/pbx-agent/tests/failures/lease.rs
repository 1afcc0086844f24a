//! A cluster in which the leader's Lease cannot be written.

use agent_core::pbx::lease::LeaseCall;
use protocol::pbx::sync::DocumentResult;

use crate::lab::{AGENT, Lab, MINUTE_MS, RELEASES};

const OVER_QUOTA: &str = "etcdserver: mvcc: database space exceeded";

impl Lab {
    /// Rejects the writes of the Lease whose number, counted from 0, is selected.
    fn reject_lease_writes(&mut self, is_rejected: fn(u32) -> bool) {
        let mut writes = 0;
        self.watcher().lease_fault = Some(Box::new(move |call| {
            let LeaseCall::Write { .. } = call else {
                return None;
            };
            writes += 1;
            is_rejected(writes - 1).then_some(OVER_QUOTA)
        }));
    }
}

// rules FAIL-8, SYNC-6: https://github.com/rancher/k3k/issues/815
#[test]
fn cluster_that_takes_no_writes_has_a_condition_and_no_applied_document() {
    for servers in [1, 3] {
        let mut lab = Lab::new(servers);
        lab.converge();
        lab.reject_lease_writes(|_| true);
        lab.advance_ms(15 * MINUTE_MS);
        lab.set_document(RELEASES[0], &["shop"]);
        lab.advance_ms(15 * MINUTE_MS);
        for agent in 0..lab.simulation.agent_count() {
            let report = lab.report_of(agent).unwrap();
            let document = &report.document;
            assert_eq!(document.result, DocumentResult::Pending, "{report:#?}");
            assert!(
                document.applied_generation < document.seen_generation,
                "{report:#?}"
            );
            assert!(report.problems.concat().contains(OVER_QUOTA), "{report:#?}");
        }
        let alerts = lab.alerts();
        let codes: Vec<_> = alerts.iter().map(|alert| &alert["code"]).collect();
        assert_eq!(codes, ["duty_failing", "document_not_applied"]);
        assert_eq!(alerts[0]["subject"], "lease");

        lab.watcher().lease_fault = None;
        lab.converge();
        assert!(lab.alerts().is_empty());
        lab.assert_invariants();
    }
}

// rule FAIL-8: a follower cannot know at once that the leader has stopped renewing.
#[test]
fn follower_takes_back_applied_once_it_finds_no_leader() {
    let mut lab = Lab::new(3);
    lab.converge();
    lab.reject_lease_writes(|_| true);
    lab.set_document(RELEASES[0], &["shop"]);
    lab.advance_ms(30 * MINUTE_MS);
    for agent in 0..3 {
        let report = lab.report_of(agent).unwrap();
        assert_eq!(
            report.document.result,
            DocumentResult::Pending,
            "{report:#?}"
        );
    }
}

// rule FAIL-8
#[test]
fn lease_that_mostly_fails_is_one_lasting_condition() {
    let mut lab = Lab::new(1);
    lab.converge();
    lab.reject_lease_writes(|number| number % 3 != 2);
    lab.advance_ms(10 * MINUTE_MS);
    for _ in 0..60 {
        lab.advance_ms(MINUTE_MS / 2);
        let report = lab.report_of(AGENT).unwrap();
        assert!(report.problems.concat().contains(OVER_QUOTA), "{report:#?}");
    }
}

// rule FAIL-8
#[test]
fn followers_single_failures_and_an_api_outage_do_not_raise_duty_failing() {
    let mut lab = Lab::new(3);
    lab.converge();
    lab.reject_lease_writes(|number| number % 10 == 0);
    lab.advance_ms(60 * MINUTE_MS);
    lab.watcher().lease_fault = None;
    let until = lab.simulation.now().plus_ms(20 * MINUTE_MS);
    lab.simulation.pause_api(AGENT, until);
    lab.advance_ms(21 * MINUTE_MS);
    lab.converge();
    let problems = &lab.simulation.observer().problems;
    assert!(problems.is_empty(), "{problems:#?}");
}
