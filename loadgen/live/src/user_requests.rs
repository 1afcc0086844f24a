//! The requests that a user can make during a run.

use record::agents::AgentQuery;

/// A request to end a run early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interrupt {
    /// The run has not been interrupted.
    No,
    /// The run lets the requests in flight finish, and then reports.
    Gently,
    /// The run reports immediately.
    AtOnce,
}

/// A request from the dashboard or console to a run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DashboardRequest {
    /// The agent rows to include in snapshots.
    pub agents: Option<AgentQuery>,
    /// Whether arrivals are paused. Agents that have already started keep running.
    pub held: bool,
}
