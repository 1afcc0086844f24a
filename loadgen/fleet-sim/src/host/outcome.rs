//! How a task ends on a simulated node.

use agent_core::machine::TaskFailure;
use agent_core::pbx::TaskOutput;

/// The outcome of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskOutcome {
    /// The agent receives this result.
    Told(Result<TaskOutput, TaskFailure>),
    /// The node rebooted, so the agent receives no result.
    WentDown,
}
