//! Returns the node to its previous state after a restore or a rejoin has failed, and describes the
//! state that remains (OP-14).
//!
//! The failed step ends only after the undo, so the portal sees no further step. The host stores
//! the cause with its checkpoint. An agent that restarts resumes the step, which fails at once with
//! that cause, and the undo continues.

use protocol::pbx::operation::Reason;

use super::steps::common::{Progress, StepFailure};
use super::verification::StartWatch;
use crate::limits::Limits;
use crate::machine::TaskFailure;
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::resolution::{Reversal, Undone};
use crate::time::Monotonic;

/// The attempts at [`Task::UndoDatastore`].
const ATTEMPTS_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct Undo {
    cause: String,
    reason: Option<Reason>,
    attempts: u32,
    /// Set once the host has reverted the node.
    reverted: Option<(Undone, StartWatch)>,
    /// The server has joined its cluster again, and is a voter that keeps exiting.
    must_leave: bool,
}

impl Undo {
    pub(super) fn new(cause: String, reason: Option<Reason>) -> Self {
        Self {
            cause,
            reason,
            attempts: 0,
            reverted: None,
            must_leave: false,
        }
    }

    pub(super) fn task(&self) -> Task {
        match self.reverted {
            None if self.must_leave => Task::LeaveCluster,
            None => Task::UndoDatastore {
                cause: self.cause.clone(),
            },
            Some(_) => Task::CheckK3s,
        }
    }

    /// Records the result of [`Self::task`]. The undo ends with the failure to report.
    pub(super) fn record(
        &mut self,
        result: Result<TaskOutput, TaskFailure>,
        now: Monotonic,
        limits: &Limits,
    ) -> Result<Progress, StepFailure> {
        let pending = Ok(Progress::ContinueAfter(limits.health_look_ms));
        if let Some((undone, watch)) = &mut self.reverted {
            let message = match watch.record(result, now, limits) {
                Ok(false) => return pending,
                Ok(true) => describe(undone, "it is running"),
                Err(_)
                    if undone.datastore == Reversal::JoinsAgain
                        && watch.keeps_exiting()
                        && !self.must_leave =>
                {
                    self.reverted = None;
                    self.must_leave = true;
                    self.attempts = 0;
                    return Ok(Progress::Continue);
                }
                Err(problem) => describe(undone, &format!("it does not work, because {problem}")),
            };
            return Err(self.failure(message));
        }
        self.attempts += 1;
        let message = match result {
            Ok(TaskOutput::Undone(undone)) => match undone.datastore.remedy() {
                Some(remedy) => describe(&undone, remedy),
                None if !undone.was_running => describe(&undone, "it stays stopped, as it was"),
                None if undone.was_ready || undone.datastore == Reversal::JoinsAgain => {
                    self.reverted = Some((*undone, StartWatch::default()));
                    return Ok(Progress::Continue);
                }
                None => describe(&undone, "it is started, and was not ready before either"),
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
    let parts = [&undone.cause, undone.datastore.describe(), k3s]
        .into_iter()
        .chain(undone.remarks.iter().map(String::as_str));
    parts.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pbx::host::k3s_status::K3sStatus;

    // rule OP-14: a k3s that hangs still votes, and one with its previous data is no new voter.
    #[test]
    fn only_a_new_voter_that_keeps_exiting_leaves_its_cluster() {
        for (reversal, exits, ending) in [
            (Reversal::JoinsAgain, true, "send server.rejoin again"),
            (Reversal::JoinsAgain, false, "in time: down"),
            (Reversal::Restored, true, "keeps exiting: reason"),
            (Reversal::KeptNew, true, "or another snapshot"),
        ] {
            let undone = |datastore| {
                TaskOutput::Undone(Box::new(Undone {
                    cause: "cause".to_owned(),
                    datastore,
                    was_running: true,
                    was_ready: true,
                    remarks: Vec::new(),
                }))
            };
            let mut undo = Undo::new("cause".to_owned(), None);
            let failure = (0..99).find_map(|minute| {
                let output = match undo.task() {
                    Task::CheckK3s => TaskOutput::K3sChecked(Box::new(K3sStatus {
                        invocation: Some((minute * u64::from(exits)).to_string()),
                        is_running: true,
                        exit_reason: Some("reason".to_owned()),
                        cluster: Err("down".to_owned()),
                        failure: None,
                    })),
                    Task::LeaveCluster => undone(Reversal::StaysOut),
                    _ => undone(reversal),
                };
                undo.record(
                    Ok(output),
                    Monotonic::from_ms(minute * 60_000),
                    &Limits::REAL,
                )
                .err()
            });
            let message = failure.unwrap().message;
            assert!(message.ends_with(ending), "{message}");
        }
    }
}
