//! How a task ends on a simulated node.

use agent_core::internal::pbx::TaskOutput;
use agent_core::machine::TaskFailure;

/// The outcome of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskOutcome {
    /// The agent receives this result.
    Told(Result<TaskOutput, TaskFailure>),
    /// The node rebooted, so the agent receives no result.
    WentDown,
}
