//! The random schedule of a seed: documents and operations under `RandomFaults`, followed by a
//! recovery period.
//!
//! The property tests perform it directly on a simulation. [`Schedule`] expresses it as the steps
//! and expectations of a scenario, for `loadgen explore`.
//!
//! The schedules that cannot stop a correct agent also reject events with 400 and 404, after which
//! every operation must still end. The `small-fleets` extended test uses the same workload and
//! fault rates.

mod steps;

use protocol::pbx::operation::OperationKind;
use protocol::seal::SealingSecretKey;
use results::invariant::Invariant;
use serde_json::{Value, json};

pub use self::steps::Schedule;
use super::RandomFault;

/// Faults stop after this minute.
pub const FAULT_MINUTES: u64 = 40;
/// The recovery time after the last fault: the longest backoff, the longest `Retry-After`, and the
/// current work, which can be an upgrade that rolls back after 20 minutes.
pub const RECOVERY_MINUTES: u64 = 45;

/// The releases that nodes upgrade to. The second never becomes healthy.
pub const UPGRADES: [&str; 2] = ["2026.11.2", "2026.11.3"];

/// The number of operations that [`other_operation`] chooses from.
pub const OTHER_KINDS: u64 = 11;
/// The number of `server.rejoin` among them.
const REJOIN: u64 = 5;

/// Work for every cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Work {
    /// Sets the next document.
    Document,
    /// Tampers with the add-ons, in the way that this number selects.
    Tamper(u64),
    /// Saves a snapshot with this name.
    Snapshot(&'static str),
    RotateKey,
    /// Restores the latest snapshot.
    Restore,
    /// Posts the [`other_operation`] with this number, and the next one.
    OtherOperations(u64),
}

/// The work of a seed with its minutes, in order.
pub fn workload(seed: u64) -> Vec<(u64, Work)> {
    vec![
        (2 + seed % 3, Work::Document),
        (5, Work::Tamper(seed)),
        (6, Work::Snapshot("nightly")),
        (10, Work::RotateKey),
        (16, Work::Restore),
        (16, Work::Document),
        (16, Work::Tamper(seed + 1)),
        (24, Work::Document),
        (24, Work::RotateKey),
        (28, Work::Tamper(seed + 2)),
        (30, Work::OtherOperations(seed)),
        (30, Work::Snapshot("weekly")),
    ]
}

/// An operation that needs no preparation, with its parameters. `node` is the cluster's last
/// server.
pub fn other_operation(number: u64, node: &str) -> (OperationKind, Value) {
    use OperationKind as Kind;
    match number % OTHER_KINDS {
        0 => {
            let key = SealingSecretKey::from_seed([5; 32]).public();
            let params = json!({"subject": "ann", "role": "edit", "recipient_key": key, "lifetime_seconds": 3600});
            (Kind::AccessIssue, params)
        }
        1 => (Kind::AccessRevoke, json!({"subject": "ann"})),
        2 => (Kind::AccessRevoke, json!({"everyone": true})),
        3 => {
            let params = json!({"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "snapshots", "folder": "lab",
                                "access_key": "canary-s3-access-key", "secret_key": "canary-s3-secret-key"});
            (Kind::S3Verify, params)
        }
        4 => (Kind::DiagCollect, json!({})),
        REJOIN => {
            let params =
                json!({"server_url": "https://10.0.0.2:6443", "token": "canary-join-token"});
            (Kind::ServerRejoin, params)
        }
        6 => (Kind::ClusterUpgrade, json!({"release": UPGRADES[0]})),
        7 => (Kind::ClusterUpgrade, json!({"release": UPGRADES[1]})),
        8 => (Kind::NodeDrain, json!({"node": node})),
        9 => (Kind::NodeForget, json!({"node": "a-node-that-never-was"})),
        _ => (Kind::NodeForget, json!({"node": node})),
    }
}

/// Whether an invariant's checker is reliable under this fault. `stop-when-rejected` cannot see a
/// revocation that a crash kept from the disk, `pacing` cannot attribute a task failure, and
/// `unique-signatures` does not expect a clock to repeat a second.
pub fn is_checkable(invariant: u8, fault: RandomFault) -> bool {
    match Invariant::from_number(invariant) {
        Some(Invariant::StopWhenRejected) => {
            !matches!(fault, RandomFault::Crash(..) | RandomFault::StoreFails)
        }
        Some(Invariant::Pacing) => fault != RandomFault::TaskFails,
        Some(Invariant::UniqueSignatures) => fault != RandomFault::ClockJumps,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use protocol::pbx::operation::Kind;
    use scenario::Scenario;
    use scenario::draft::Draft;

    use super::*;

    /// The kinds that no schedule posts, in the order of [`Kind::ALL`]. Each needs a comment with
    /// the reason.
    const LEFT_OUT: &[Kind] = &[];

    #[test]
    fn every_operation_kind_is_generated_or_left_out() {
        let source = scenario::shipped::find("steady").unwrap().text;
        let scenario = Scenario::parse("steady", source).unwrap();
        let fleet = Draft::from_source(&scenario, source).unwrap();

        let mut missing = Kind::ALL.to_vec();
        for seed in 0..OTHER_KINDS {
            let schedule = Schedule::generate(seed, &scenario, &fleet);
            let timeline = schedule.draft().get("/timeline").unwrap();
            for step in timeline.as_array().unwrap() {
                missing.retain(|kind| step["do"]["operation"]["kind"] != kind.as_str());
            }
        }

        assert_eq!(
            missing, LEFT_OUT,
            "add a new kind to `other_operation`, or to `LEFT_OUT` with the reason"
        );
    }
}
