//! Image upgrades whose trial cannot reach the portal (OP-6).

use agent_core::time::Monotonic;
use fleet_sim::simulation::schedule::UPGRADES;
use fleet_sim::simulation::{Nodes, RandomFault, RandomFaults, Settings};
use portal_core::control::OperationStatus;
use protocol::pbx::operation::{OperationKind, Reason};
use serde_json::json;

use crate::lab::{Lab, MINUTE_MS};

// rule OP-6
#[test]
fn op_6_image_is_committed_only_if_it_syncs_before_the_deadline() {
    for (outage_minutes, expected) in [
        (10, (OperationStatus::Succeeded, None)),
        (25, (OperationStatus::Failed, Some(Reason::Returned))),
    ] {
        let mut lab = Lab::new(Settings::new(1), &[Nodes::new(1)]);
        lab.run_until_minute(2).unwrap();
        lab.set_document();
        lab.run_until_minute(5).unwrap();
        let before = lab.simulation.host(0).entries();
        lab.operate(OperationKind::ClusterUpgrade, |_, _| {
            Some(json!({"release": UPGRADES[0]}))
        });
        let mut seconds = (5 * 60..20 * 60).map(|second| Monotonic::from_ms(second * 1_000));
        let rebooted_at = seconds.find(|now| {
            lab.simulation.run_until(*now).unwrap();
            lab.simulation.host(0).image_rollback_at().is_some()
        });
        let end = rebooted_at.unwrap().plus_ms(outage_minutes * MINUTE_MS);
        let outage = RandomFaults::until(end).with(RandomFault::Unreachable, 1_000_000);
        lab.simulation.set_random_faults(outage);
        lab.run_until_minute(60).unwrap();

        let view = lab.operation(&lab.operations[0].1);
        assert_eq!((view.state, view.reason), expected);
        let (_, reason) = expected;
        let has_returned = reason.is_some();
        assert_eq!(lab.simulation.host(0).entries() == before, has_returned);
        let message = view.events.last().unwrap().message.clone();
        assert_eq!(
            message.is_some_and(|it| it.contains("has not synced")),
            has_returned
        );
    }
}
