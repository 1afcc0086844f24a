//! A node whose k3s does not come up in its enrollment.

use fleet_sim::simulation::ChosenFault;
use protocol::pbx::sync::{ApiState, UnitState};
use serde_json::{Value, json};

use crate::lab::{AGENT, Lab, MINUTE_MS, RELEASES};
use crate::watcher::TaskFault;
use crate::work::rejoin;

impl Lab {
    /// Runs until the first sync of an agent whose enrollment has this fault.
    fn stuck(servers: u32, task: &'static str, fault: ChosenFault) -> Self {
        let mut lab = Self::new(servers);
        lab.watcher().task_faults.push(TaskFault {
            fault,
            spares_operations: true,
            ..TaskFault::for_good(task)
        });
        lab.until("the first sync", 3, |lab| lab.report_of(AGENT).is_some());
        lab
    }

    fn alert_codes(&self) -> Vec<Value> {
        self.alerts().iter().map(|it| it["code"].clone()).collect()
    }

    /// Asserts the alerts every few seconds, because a wrong one could be brief.
    fn assert_alerts_for(&mut self, minutes: u64, expected: &[&str]) {
        for _ in 0..minutes * 12 {
            self.advance_ms(5_000);
            assert_eq!(self.alert_codes(), expected);
        }
    }

    fn assert_enrollment_completes(&mut self) {
        assert!(!self.health().status.enrolled);
        self.watcher().task_faults.clear();
        self.converge();
        assert!(self.health().status.enrolled);
        assert!(self.alerts().is_empty(), "{:#?}", self.alerts());
        self.assert_invariants();
    }
}

// rule ENR-13
#[test]
fn node_without_k3s_is_managed_and_enrolls_after_a_restart_and_an_update() {
    for fault in [ChosenFault::Fails, ChosenFault::Hangs] {
        let mut lab = Lab::stuck(1, "StartK3s", fault);
        assert_eq!(lab.report_of(AGENT).unwrap().k3s.api, ApiState::Down);
        lab.operate("diag.collect", &json!({}));
        lab.simulation.crash(AGENT);
        lab.set_document(RELEASES[1], &["shop"]);
        lab.until("the update", 30, |lab| {
            let is_committed = lab.simulation.durable(AGENT).update.is_none();
            is_committed && lab.report_of(AGENT).unwrap().agent_version.as_str() == RELEASES[1].1
        });
        lab.assert_enrollment_completes();
    }
}

// rule ENR-13: invariant 8 fails if the enrollment starts k3s during the operation.
#[test]
fn enrollment_waits_for_a_rejoin_and_leaves_the_lease_to_the_others() {
    let mut lab = Lab::stuck(3, "StartK3s", ChosenFault::Fails);
    lab.operate("server.rejoin", &rejoin());
    lab.advance_ms(10 * MINUTE_MS);
    let leaders: Vec<bool> = (0..3)
        .map(|agent| lab.report_of(agent).unwrap().leader)
        .collect();
    assert!(!leaders[AGENT] && leaders.contains(&true), "{leaders:?}");
    lab.assert_enrollment_completes();
}

// rule ENR-13
#[test]
fn enrollment_does_not_start_a_k3s_that_the_operator_has_stopped() {
    let mut lab = Lab::stuck(1, "WaitApi", ChosenFault::Fails);
    lab.watcher().operator = Some(Box::new(|host, _| host.stop_k3s_as_operator()));
    lab.advance_ms(MINUTE_MS);
    lab.watcher().operator = None;
    lab.advance_ms(30 * MINUTE_MS);
    let report = lab.report_of(AGENT).unwrap();
    assert_eq!(report.k3s.unit, UnitState::Inactive);
    assert!(
        report.problems.concat().contains("leaves it alone"),
        "{report:#?}"
    );
    lab.watcher().operator = Some(Box::new(|host, now| host.start_k3s_as_operator(now)));
    lab.assert_enrollment_completes();
}

// rules ENR-13, OPS-6: https://github.com/k3s-io/k3s/issues/7000
#[test]
fn queued_operation_survives_one_failed_start() {
    for restarts_agent in [false, true] {
        let mut lab = Lab::new(1);
        lab.watcher().task_faults.push(TaskFault {
            remaining: 1,
            ..TaskFault::for_good("StartK3s")
        });
        let id = lab.post("snapshot.save", &json!({"name": "first"}));
        if restarts_agent {
            lab.until("the first sync", 3, |lab| lab.report_of(AGENT).is_some());
            lab.simulation.crash(AGENT);
        }
        lab.until("the snapshot", 5, |lab| {
            lab.operation(&id).ended_at.is_some()
        });
        assert_eq!(json!(lab.operation(&id))["state"], "succeeded");
        lab.assert_invariants();
    }
}

// rules ENR-13, OPS-6
#[test]
fn waiting_operation_blocks_a_repair_only_for_minutes() {
    for (restarts_agent, minutes) in [(false, 6), (true, 11)] {
        let mut lab = Lab::stuck(1, "StartK3s", ChosenFault::Fails);
        let waiting = lab.post("snapshot.save", &json!({"name": "first"}));
        let repair = lab.post("diag.collect", &json!({}));
        for minute in 1..=minutes {
            lab.advance_ms(MINUTE_MS);
            assert!(minute > 4 || lab.operation(&waiting).ended_at.is_none());
            if restarts_agent && minute % 2 == 0 {
                lab.simulation.crash(AGENT);
            }
        }
        lab.until("the diagnostics", 1, |lab| {
            lab.operation(&repair).ended_at.is_some()
        });
        assert_eq!(json!(lab.operation(&waiting))["reason"], "api_down");
        assert_eq!(json!(lab.operation(&repair))["state"], "succeeded");
        lab.assert_invariants();
    }
}

// rules ENR-13, CMD-13: https://github.com/k3s-io/k3s/issues/10755
#[test]
fn failed_first_start_points_at_the_portal_only_during_its_outage() {
    const OF_THE_NODE: [&str; 2] = ["k3s_down", "enrolling"];
    let mut lab = Lab::stuck(1, "StartK3s", ChosenFault::Fails);
    lab.assert_alerts_for(20, &OF_THE_NODE);
    let cause = lab.alerts()[1]["message"].to_string();
    assert!(cause.contains("last error: injected task"), "{cause}");
    assert!(lab.health().unapplied().is_some());

    let outage = json!({"name": "outage", "fault": 503, "lasts": "until_cleared"});
    lab.simulation.control().add_fault(&outage).unwrap();
    lab.advance_ms(MINUTE_MS);
    lab.assert_alerts_for(20, &["k3s_down", "enrolling", "request_failed"]);
    let cause = lab.alerts()[2]["message"].to_string();
    assert!(cause.contains("sync failed 503"), "{cause}");

    lab.simulation.control().clear_faults();
    lab.until("a sync", 6, |lab| lab.alert_codes() == OF_THE_NODE);
    lab.assert_enrollment_completes();
}

// rule CMD-13
#[test]
fn unfinished_enrollment_hides_no_other_failure() {
    let mut lab = Lab::stuck(1, "StartK3s", ChosenFault::Fails);
    lab.watcher()
        .task_faults
        .push(TaskFault::for_good("WriteDropIns"));
    lab.set_document(RELEASES[0], &[]);
    lab.advance_ms(10 * MINUTE_MS);
    assert_eq!(
        lab.alert_codes(),
        [
            "duty_failing",
            "k3s_down",
            "enrolling",
            "document_not_applied"
        ]
    );
    assert_eq!(lab.alerts()[0]["subject"], "drop_ins");
}
