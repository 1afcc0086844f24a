//! A node whose k3s does not come up in its enrollment.

use fleet_sim::internal::ChosenFault;
use protocol::pbx::sync::{ApiState, UnitState};
use serde_json::json;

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
