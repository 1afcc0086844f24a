//! Decides whether k3s works with the datastore that a restore or a rejoin gave it (OP-13).
//!
//! A ready API is not enough. k3s can exit when its controllers start, and some of its checks run only at the start after the one
//! that caused the damage. Progress is not stored, so an agent that restarts verifies both starts again.

use protocol::mutant;

use super::host_task::{Task, TaskOutput};
use super::steps::common::{Progress, unexpected_output};
use crate::limits::Limits;
use crate::time::Monotonic;

/// The checks that one run of k3s must pass.
const PASSES: u32 = 3;
/// The exits after which k3s counts as broken. It can exit once on a busy machine, by losing a leader election.
const EXITS_MAX: u32 = 2;

/// The result of [`Task::CheckK3s`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct K3sStatus {
    /// Changes at each start. `None` if the unit has not been started.
    pub invocation: Option<String>,
    /// Whether the unit is active, or systemd is still starting or restarting it.
    pub is_running: bool,
    /// The reason that k3s logged for a recent exit.
    pub exit_reason: Option<String>,
    /// The error says why the API is not ready.
    pub cluster: Result<ClusterStatus, String>,
    /// The cause of the operation's failure, if its undo has begun.
    pub failure: Option<String>,
}

/// The state of a cluster whose API is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClusterStatus {
    /// Whether a controller has recreated the object that the previous check deleted.
    pub controllers_responded: bool,
    /// `None` if the server runs no kubelet.
    pub kubelet: Option<KubeletStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct KubeletStatus {
    /// The Node's condition. After a restore, it is the snapshot's until the kubelet reports.
    pub is_ready: bool,
    /// Changes with each report.
    pub heartbeat: Option<i64>,
}

/// Follows one start of k3s until it is healthy.
#[derive(Debug, Default)]
pub(super) struct StartWatch {
    ignores_kubelet: bool,
    /// Counts from the first check.
    deadline: Option<Monotonic>,
    invocation: Option<String>,
    exits: u32,
    /// The first status of this invocation. Only later changes are known to be its own work.
    baseline: Option<ClusterStatus>,
    passes: u32,
}

impl StartWatch {
    /// A watch for a server whose Node may not have been Ready before either.
    pub(super) fn without_kubelet() -> Self {
        Self {
            ignores_kubelet: true,
            ..Self::default()
        }
    }

    /// Records the result of a check, and returns whether k3s is healthy. An error is final.
    pub(super) fn record(
        &mut self,
        result: Result<TaskOutput, String>,
        now: Monotonic,
        limits: &Limits,
    ) -> Result<bool, String> {
        let deadline = *(self.deadline).get_or_insert(now.plus_ms(limits.return_after_ms));
        let problem = match result {
            Ok(TaskOutput::K3sChecked(status)) => {
                self.count_exit(&status)?;
                self.problem(status.cluster)
            }
            Ok(output) => return Err(unexpected_output(&output).message),
            Err(cause) => Some(cause),
        };
        match problem {
            Some(problem) if now >= deadline => {
                Err(format!("k3s did not become healthy in time: {problem}"))
            }
            Some(_) => Ok(false),
            None => {
                self.passes += 1;
                Ok(self.passes >= PASSES)
            }
        }
    }

    fn count_exit(&mut self, status: &K3sStatus) -> Result<(), String> {
        let with_reason = |text: &str| match &status.exit_reason {
            Some(reason) => format!("{text}: {reason}"),
            None => format!("{text}; see `journalctl -u k3s`"),
        };
        // After a power cut, the agent can start before k3s does.
        if !status.is_running && (self.invocation.is_some() || status.invocation.is_some()) {
            return Err(with_reason("k3s has stopped"));
        }
        if status.invocation.is_some() && status.invocation != self.invocation {
            self.exits += u32::from(self.invocation.is_some());
            self.invocation.clone_from(&status.invocation);
            (self.baseline, self.passes) = (None, 0);
        }
        match self.exits >= EXITS_MAX {
            true => Err(with_reason("k3s keeps exiting")),
            false => Ok(()),
        }
    }

    fn problem(&mut self, cluster: Result<ClusterStatus, String>) -> Option<String> {
        let cluster = match cluster {
            Ok(cluster) => cluster,
            Err(cause) => return Some(cause),
        };
        let Some(baseline) = self.baseline else {
            self.baseline = Some(cluster);
            return Some("its API has only just become ready".to_owned());
        };
        let first_heartbeat = baseline.kubelet.and_then(|it| it.heartbeat);
        let problem = match cluster.kubelet.filter(|_| !self.ignores_kubelet) {
            _ if !cluster.controllers_responded => "its controllers do not run",
            Some(it) if it.heartbeat == first_heartbeat => "its kubelet does not report",
            Some(it) if !it.is_ready => "its Node is not Ready",
            _ => return None,
        };
        Some(problem.to_owned())
    }
}

/// The step `wait_api` of a restore or a rejoin.
#[derive(Debug)]
pub(super) enum Verification {
    FirstStart(StartWatch),
    Restart,
    SecondStart(StartWatch),
    Commit,
}

impl Default for Verification {
    fn default() -> Self {
        Self::FirstStart(StartWatch::default())
    }
}

impl Verification {
    pub(super) fn task(&self) -> Task {
        match self {
            Self::FirstStart(_) | Self::SecondStart(_) => Task::CheckK3s,
            Self::Restart => Task::StartK3sAgain,
            Self::Commit => Task::CommitDatastore,
        }
    }

    /// Whether the API of the first start has responded.
    pub(super) fn has_seen_api(&self) -> bool {
        matches!(self, Self::FirstStart(watch) if watch.baseline.is_some())
    }

    /// Records the result of [`Self::task`]. An error fails the operation.
    pub(super) fn record(
        &mut self,
        result: Result<TaskOutput, String>,
        now: Monotonic,
        limits: &Limits,
    ) -> Result<Progress, String> {
        // The agent restarted during the undo, and this k3s may already run with the previous data.
        if let Ok(TaskOutput::K3sChecked(status)) = &result
            && let Some(cause) = &status.failure
        {
            return Err(cause.clone());
        }
        let second = |cause| format!("at its second start, {cause}");
        let pending = Ok(Progress::ContinueAfter(limits.health_look_ms));
        *self = match self {
            Self::FirstStart(watch) => match watch.record(result, now, limits)? {
                true if mutant!("skips-the-second-start") => Self::Commit,
                true => Self::Restart,
                false => return pending,
            },
            Self::Restart => {
                result.map_err(second)?;
                Self::SecondStart(StartWatch::default())
            }
            Self::SecondStart(watch) => match watch.record(result, now, limits).map_err(second)? {
                true => Self::Commit,
                false => return pending,
            },
            Self::Commit => return result.map(|_| Progress::Complete),
        };
        Ok(Progress::Continue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A healthy k3s at its check with this number.
    fn healthy(check: i64) -> K3sStatus {
        K3sStatus {
            invocation: Some("first".to_owned()),
            is_running: true,
            exit_reason: Some("no space".to_owned()),
            cluster: Ok(ClusterStatus {
                controllers_responded: true,
                kubelet: Some(KubeletStatus {
                    is_ready: true,
                    heartbeat: Some(check),
                }),
            }),
            failure: None,
        }
    }

    fn cluster(status: &mut K3sStatus) -> &mut ClusterStatus {
        status.cluster.as_mut().unwrap()
    }

    fn kubelet(status: &mut K3sStatus) -> &mut KubeletStatus {
        cluster(status).kubelet.as_mut().unwrap()
    }

    type Change = fn(i64, &mut K3sStatus);

    /// The number of the check that ends the watch, and the error.
    fn watch(change: Change) -> (i64, Option<String>) {
        let (mut watch, limits) = (StartWatch::default(), Limits::REAL);
        let end = (1..200).find_map(|check| {
            let mut status = healthy(check);
            change(check, &mut status);
            let now = Monotonic::from_ms(check.unsigned_abs() * limits.health_look_ms);
            match watch.record(Ok(TaskOutput::K3sChecked(status.into())), now, &limits) {
                Ok(false) => None,
                result => Some((check, result.err())),
            }
        });
        end.unwrap()
    }

    // rule OP-13
    #[test]
    fn start_is_healthy_after_three_passes_of_one_invocation() {
        let rows: [(Change, i64); 4] = [
            (|_, _| {}, 4),
            (|_, it| cluster(it).kubelet = None, 4),
            (|check, it| it.invocation = Some((check > 3).to_string()), 7),
            (
                |check, it| {
                    if check <= 10 {
                        (it.invocation, it.is_running) = (None, false);
                        it.cluster = Err("refused".to_owned());
                    }
                },
                14,
            ),
        ];
        for (change, checks) in rows {
            assert_eq!(watch(change), (checks, None));
        }
    }

    // rule OP-13
    #[test]
    fn unhealthy_start_names_its_cause() {
        let rows: [(Change, i64, &str); 6] = [
            (
                |check, it| it.invocation = Some((check / 3).to_string()),
                6,
                "k3s keeps exiting: no space",
            ),
            (
                |check, it| it.is_running = check < 3,
                3,
                "k3s has stopped: no space",
            ),
            (
                |_, it| it.cluster = Err("informer-sync".to_owned()),
                121,
                "in time: informer-sync",
            ),
            // The snapshot has the object, but nothing recreates it.
            (
                |check, it| cluster(it).controllers_responded = check == 1,
                121,
                "its controllers do not run",
            ),
            // The Node is Ready only in the snapshot.
            (
                |_, it| kubelet(it).heartbeat = Some(7),
                121,
                "its kubelet does not report",
            ),
            (
                |_, it| kubelet(it).is_ready = false,
                121,
                "its Node is not Ready",
            ),
        ];
        for (change, expected_check, ending) in rows {
            let (check, error) = watch(change);
            assert!(error.as_ref().unwrap().ends_with(ending), "{error:?}");
            assert_eq!(check, expected_check, "{ending}");
        }
    }
}
