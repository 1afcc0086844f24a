//! The requests that a user can make during a run.

use std::sync::Arc;

use results::population::AgentQuery;
use scenario::{FaultChange, InvalidChange, Scenario};
use tokio::sync::{mpsc, oneshot};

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

/// Changes the faults of a run in progress.
#[derive(Debug, Clone)]
pub struct FaultControl(pub(crate) mpsc::UnboundedSender<FaultRequest>);

#[derive(Debug)]
pub(crate) struct FaultRequest {
    pub(crate) change: FaultChange,
    pub(crate) response: oneshot::Sender<Result<Arc<Scenario>, InvalidChange>>,
}

/// Why a run cannot take further faults.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[non_exhaustive]
pub enum FixedFaults {
    #[error("one shard cannot inject a fault; pass the same --fault to all shards")]
    Shard,
    /// The processes and their stand-in nodes are prepared for the scenario's faults.
    #[error("a run with --command needs its faults at the start; pass --fault")]
    Processes,
}

impl FaultControl {
    /// Blocks until the run has scheduled the change, and returns its new scenario.
    ///
    /// # Errors
    /// If the change is invalid, or comes too late.
    pub fn apply(&self, change: FaultChange) -> Result<Arc<Scenario>, InvalidChange> {
        let (response, changed) = oneshot::channel();
        let sent = self.0.send(FaultRequest { change, response });
        sent.map_err(|_| InvalidChange::RunEnded)?;
        changed
            .blocking_recv()
            .map_err(|_| InvalidChange::RunEnded)?
    }
}
