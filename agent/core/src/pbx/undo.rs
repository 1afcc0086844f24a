//! Returns the node to its previous state after a restore or a rejoin has failed, and describes the state that remains (OP-14).
//!
//! The failed step ends only after the undo, so the portal sees no further step. The host stores the cause with its checkpoint.
//! An agent that restarts resumes the step, which fails at once with that cause, and the undo continues.

use protocol::pbx::operation::Reason;
use serde::{Deserialize, Serialize};

use super::host_task::{Task, TaskOutput};
use super::steps::common::{Progress, StepFailure};
use super::verification::StartWatch;
use crate::limits::Limits;
use crate::time::Monotonic;

/// The attempts at [`Task::UndoDatastore`].
const ATTEMPTS_MAX: u32 = 5;

/// The result of [`Task::UndoDatastore`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Undone {
    /// The cause that the first attempt was given.
    pub cause: String,
    pub datastore: Reversal,
    /// Whether k3s was running before the operation. If so, it has been started again.
    pub was_running: bool,
    /// Whether its API was ready too.
    pub was_ready: bool,
    /// Anything else that the operator must know.
    pub remarks: Vec<String>,
}

/// How the server got a datastore again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reversal {
    Unchanged,
    Restored,
    /// Without its etcd member, the previous datastore is unusable.
    JoinsAgain,
}

impl Reversal {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Unchanged => "k3s keeps its previous data",
            Self::Restored => "k3s has its previous data again",
            Self::JoinsAgain => {
                "this server's etcd member was removed, so k3s joins its cluster again with its previous settings"
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct Undo {
    cause: String,
    reason: Option<Reason>,
    attempts: u32,
    /// Set once the host has reverted the node.
    reverted: Option<(Undone, StartWatch)>,
}

impl Undo {
    pub(super) fn new(cause: String, reason: Option<Reason>) -> Self {
        Self {
            cause,
            reason,
            attempts: 0,
            reverted: None,
        }
    }

    pub(super) fn task(&self) -> Task {
        match self.reverted {
            None => Task::UndoDatastore {
                cause: self.cause.clone(),
            },
            Some(_) => Task::CheckK3s,
        }
    }

    /// The failure without any word about the undo.
    pub(super) fn cause(&self) -> StepFailure {
        self.failure(self.cause.clone())
    }

    /// Records the result of [`Self::task`]. The undo ends with the failure to report.
    pub(super) fn record(
        &mut self,
        result: Result<TaskOutput, String>,
        now: Monotonic,
        limits: &Limits,
    ) -> Result<Progress, StepFailure> {
        let pending = Ok(Progress::ContinueAfter(limits.health_look_ms));
        if let Some((undone, watch)) = &mut self.reverted {
            let message = match watch.record(result, now, limits) {
                Ok(false) => return pending,
                Ok(true) => describe(undone, "it is running"),
                Err(problem) => describe(undone, &format!("it does not work, because {problem}")),
            };
            return Err(self.failure(message));
        }
        self.attempts += 1;
        let message = match result {
            Ok(TaskOutput::Undone(undone)) => match (undone.was_running, undone.was_ready) {
                (true, true) => {
                    self.reverted = Some((*undone, StartWatch::without_kubelet()));
                    return Ok(Progress::Continue);
                }
                (true, false) => {
                    describe(&undone, "it is started, and was not ready before either")
                }
                (false, _) => describe(&undone, "it stays stopped, as it was"),
            },
            Ok(_) => self.cause.clone(),
            Err(_) if self.attempts < ATTEMPTS_MAX => return pending,
            Err(error) => format!(
                "{}; cannot undo the operation: {error}; the agent keeps trying while k3s is down",
                self.cause
            ),
        };
        Err(self.failure(message))
    }

    fn failure(&self, message: String) -> StepFailure {
        StepFailure {
            message,
            reason: self.reason.clone(),
        }
    }
}

fn describe(undone: &Undone, k3s: &str) -> String {
    let parts = [&undone.cause, undone.datastore.describe(), k3s].into_iter();
    let parts = parts.chain(undone.remarks.iter().map(String::as_str));
    parts.collect::<Vec<_>>().join("; ")
}
