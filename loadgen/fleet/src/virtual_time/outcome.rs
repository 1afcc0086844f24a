//! The outcome of a virtual run.

use fleet_sim::simulation::Digest;
use results::{Decision, RunResult};

#[derive(Debug)]
pub struct SimulationOutcome {
    /// The evaluated result.
    pub result: RunResult,
    pub decision: Decision,
    /// The clauses of the decision's reason that qualify it.
    pub caveats: Vec<String>,
    /// A hash of the events of all state machines. Two runs with the same digest were identical.
    pub digest: Digest,
}
