//! Decides whether k3s works with the datastore that a restore or a rejoin gave it (OP-13).
//!
//! A ready API is not enough. k3s can exit when its controllers start, and some of its checks run
//! only at the start after the one that caused the damage. Progress is not stored, so an agent that
//! restarts verifies both starts again.
//!
//! Only the control plane counts. Nodes, webhooks and workloads depend on what users run, so they
//! are only reported.
//!
//! A start is healthy after three checks, 10 s apart, find the unit active, the API and etcd ready,
//! and the Leases of the controller manager and the scheduler renewed on any server. A component is
//! skipped if it is disabled or has no leader election, and so is a scheduler that k3s holds back
//! until a Node is initialized. The document is not applied meanwhile. Where the second start is
//! left out to keep a quorum, the checks before a join cover the known causes of a failure at that
//! start.

use protocol::mutant;

use super::events::join_truncated;
use super::steps::common::{Progress, StepFailure};
use crate::limits::Limits;
use crate::machine::TaskFailure;
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::k3s_status::{ClusterStatus, K3sStatus, KubeletStatus};
use crate::time::Monotonic;

/// The checks that one run of k3s must pass.
const PASSES: u32 = 3;
/// The exits after which k3s counts as broken. It can exit once on a busy machine, by losing a
/// leader election.
const EXITS_MAX: u32 = 2;
/// The further checks for which a healthy k3s may wait for its Node, before that is reported.
const NODE_CHECKS: u32 = 6;

/// Why a start of k3s has failed permanently.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartFailure {
    #[error("k3s has stopped{}", exit_suffix(.exit_reason.as_deref()))]
    Stopped { exit_reason: Option<String> },
    #[error("k3s keeps exiting{}", exit_suffix(.exit_reason.as_deref()))]
    KeepsExiting { exit_reason: Option<String> },
    #[error("k3s did not become healthy in time: {problem}")]
    TimedOut { problem: String },
    #[error("unexpected task result: {name}")]
    UnexpectedOutput { name: &'static str },
}

impl From<StartFailure> for StepFailure {
    fn from(failure: StartFailure) -> Self {
        failure.to_string().into()
    }
}

fn exit_suffix(exit_reason: Option<&str>) -> String {
    match exit_reason {
        Some(reason) => format!(": {reason}"),
        None => "; see `journalctl -u k3s`".to_owned(),
    }
}

/// Follows one start of k3s until it is healthy.
#[derive(Debug, Default)]
pub(super) struct StartWatch {
    waits_for_node: bool,
    /// Counts from the first check.
    deadline: Option<Monotonic>,
    invocation: Option<String>,
    exits: u32,
    /// The status at the first check or the last pass of this invocation. Only later changes are
    /// known to be its own work.
    baseline: Option<ClusterStatus>,
    has_kubelet_reported: bool,
    passes: u32,
}

impl StartWatch {
    pub(super) fn keeps_exiting(&self) -> bool {
        self.exits >= EXITS_MAX
    }

    fn kubelet(&self) -> Option<KubeletStatus> {
        self.baseline.as_ref()?.kubelet
    }

    /// Records the result of a check, and returns whether k3s is healthy. An error is final.
    pub(super) fn record(
        &mut self,
        result: Result<TaskOutput, TaskFailure>,
        now: Monotonic,
        limits: &Limits,
    ) -> Result<bool, StartFailure> {
        let deadline = *self
            .deadline
            .get_or_insert(now.plus_ms(limits.return_after_ms));
        let problem = match result {
            Ok(TaskOutput::K3sChecked(status)) => {
                self.count_exit(&status)?;
                self.problem(status.cluster)
            }
            Ok(output) => {
                return Err(StartFailure::UnexpectedOutput {
                    name: output.name(),
                });
            }
            Err(failure) => Some(failure.message),
        };
        match problem {
            Some(problem) if now >= deadline => Err(StartFailure::TimedOut { problem }),
            Some(_) => Ok(false),
            None => {
                self.passes += 1;
                let is_node_ready = self
                    .kubelet()
                    .is_none_or(|it| it.is_ready && self.has_kubelet_reported);
                let waits = self.waits_for_node && !is_node_ready;
                let passes_needed = if waits { PASSES + NODE_CHECKS } else { PASSES };
                Ok(self.passes >= passes_needed)
            }
        }
    }

    fn count_exit(&mut self, status: &K3sStatus) -> Result<(), StartFailure> {
        // After a power cut, the agent can start before k3s does.
        if !status.is_running && (self.invocation.is_some() || status.invocation.is_some()) {
            return Err(StartFailure::Stopped {
                exit_reason: status.exit_reason.clone(),
            });
        }
        if status.invocation.is_some() && status.invocation != self.invocation {
            self.exits += u32::from(self.invocation.is_some());
            self.invocation.clone_from(&status.invocation);
            self.baseline = None;
            self.passes = 0;
            self.has_kubelet_reported = false;
        }
        if self.keeps_exiting() {
            Err(StartFailure::KeepsExiting {
                exit_reason: status.exit_reason.clone(),
            })
        } else {
            Ok(())
        }
    }

    fn problem(&mut self, cluster: Result<ClusterStatus, String>) -> Option<String> {
        let cluster = match cluster {
            Ok(cluster) => cluster,
            Err(cause) => return Some(cause),
        };
        let Some(baseline) = &self.baseline else {
            self.baseline = Some(cluster);
            return Some("its API has only just become ready".to_owned());
        };
        for lease @ (component, renewed_at) in &cluster.leases {
            if renewed_at.is_none() || baseline.leases.contains(lease) {
                return Some(format!("{component} does not renew its Lease"));
            }
        }
        if mutant!("undoes-a-restore-that-works") && cluster.kubelet.is_some_and(|it| !it.is_ready)
        {
            return Some("its Node is not Ready".to_owned());
        }
        let heartbeat = |status: &ClusterStatus| status.kubelet?.heartbeat;
        self.has_kubelet_reported |= heartbeat(&cluster) != heartbeat(baseline);
        self.baseline = Some(cluster);
        None
    }
}

/// The step `wait_api` of a restore or a rejoin.
#[derive(Debug)]
pub(super) enum Verification {
    FirstStart(StartWatch),
    Restart,
    /// The second start, or the first if a restart would have cost the other servers their quorum.
    LastStart {
        watch: StartWatch,
        is_second: bool,
    },
    /// With the parts of the cluster that do not work yet.
    Commit(Vec<String>),
}

impl Default for Verification {
    fn default() -> Self {
        Self::FirstStart(StartWatch::default())
    }
}

impl Verification {
    pub(super) fn task(&self) -> Task {
        match self {
            Self::FirstStart(_) | Self::LastStart { .. } => Task::CheckK3s,
            Self::Restart => Task::StartK3sAgain,
            Self::Commit(_) => Task::CommitDatastore,
        }
    }

    /// The message of a success that leaves something to do.
    pub(super) fn remark(&self) -> Option<String> {
        match self {
            Self::Commit(findings) if !findings.is_empty() => Some(format!(
                "k3s works, but: {}",
                join_truncated(findings, "; ")
            )),
            _ => None,
        }
    }

    /// Whether the API of the first start has responded.
    pub(super) fn has_seen_api(&self) -> bool {
        matches!(self, Self::FirstStart(watch) if watch.baseline.is_some())
    }

    /// Records the result of [`Self::task`]. An error fails the operation.
    pub(super) fn record(
        &mut self,
        result: Result<TaskOutput, TaskFailure>,
        now: Monotonic,
        limits: &Limits,
    ) -> Result<Progress, StepFailure> {
        // The agent restarted during the undo, and this k3s may already run with the previous data.
        if let Ok(TaskOutput::K3sChecked(status)) = &result
            && let Some(cause) = &status.failure
        {
            return Err(cause.clone().into());
        }

        let at_second_start = |cause: String| format!("at its second start, {cause}");
        let pending = Ok(Progress::ContinueAfter(limits.health_look_ms));
        *self = match self {
            Self::FirstStart(watch) => {
                if !watch.record(result, now, limits)? {
                    return pending;
                }
                if mutant!("skips-the-second-start") {
                    Self::Commit(Vec::new())
                } else {
                    Self::Restart
                }
            }
            Self::Restart => {
                let output = result.map_err(|failure| at_second_start(failure.message))?;
                let is_second = output != TaskOutput::RestartDeferred;
                let watch = StartWatch {
                    waits_for_node: true,
                    ..StartWatch::default()
                };
                Self::LastStart { watch, is_second }
            }
            Self::LastStart { watch, is_second } => {
                let explain = |failure: StartFailure| {
                    if *is_second {
                        at_second_start(failure.to_string())
                    } else {
                        failure.to_string()
                    }
                };
                if !watch.record(result, now, limits).map_err(explain)? {
                    return pending;
                }

                let is_silent = watch.kubelet().is_some() && !watch.has_kubelet_reported;
                let mut findings = Vec::new();
                if is_silent {
                    findings.push("its kubelet does not report".to_owned());
                }
                Self::Commit(findings)
            }
            Self::Commit(findings) => {
                let output = result.map_err(|failure| failure.message)?;
                if let TaskOutput::Committed(more) = output {
                    findings.extend(more);
                }
                return Ok(Progress::Complete);
            }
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
                leases: vec![("manager", Some(check)), ("scheduler", Some(check))],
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
        let mut watch = StartWatch::default();
        let limits = Limits::REAL;
        let end = (1..200).find_map(|check| {
            let mut status = healthy(check);
            change(check, &mut status);
            let now = Monotonic::from_ms(check.unsigned_abs() * limits.health_look_ms);
            match watch.record(Ok(TaskOutput::K3sChecked(status.into())), now, &limits) {
                Ok(false) => None,
                result => Some((check, result.err().map(|failure| failure.to_string()))),
            }
        });
        end.unwrap()
    }

    // rule OP-13
    #[test]
    fn start_is_healthy_after_three_passes_of_one_invocation() {
        let rows: [(Change, i64); 6] = [
            (|_, it| kubelet(it).is_ready = false, 4),
            (|check, it| cluster(it).leases[0].1 = Some(check / 2), 6),
            (|_, _| {}, 4),
            (|_, it| cluster(it).kubelet = None, 4),
            (|check, it| it.invocation = Some((check > 3).to_string()), 7),
            (
                |check, it| {
                    if check <= 10 {
                        it.invocation = None;
                        it.is_running = false;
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
            // The Lease is the snapshot's.
            (
                |_, it| cluster(it).leases[0].1 = Some(7),
                121,
                "manager does not renew its Lease",
            ),
            // It was elected, and then hung.
            (
                |check, it| cluster(it).leases[0].1 = Some(check.min(2)),
                121,
                "manager does not renew its Lease",
            ),
            (
                |_, it| cluster(it).leases[1].1 = None,
                121,
                "scheduler does not renew its Lease",
            ),
        ];
        for (change, expected_check, ending) in rows {
            let (check, error) = watch(change);
            assert!(error.as_ref().unwrap().ends_with(ending), "{error:?}");
            assert_eq!(check, expected_check, "{ending}");
        }
    }

    // rule OP-13
    #[test]
    fn node_delays_the_commit_but_does_not_prevent_it() {
        let rows: [(Change, i64, &str); 4] = [
            (|_, _| {}, 10, "found"),
            (|check, it| kubelet(it).is_ready = check > 10, 12, "found"),
            (|_, it| kubelet(it).is_ready = false, 16, "found"),
            (
                |_, it| kubelet(it).heartbeat = Some(7),
                16,
                "its kubelet does not report; found",
            ),
        ];
        for (change, tasks, findings) in rows {
            let mut verification = Verification::default();
            let end = (1..99).find(|&number| {
                let mut status = healthy(number);
                change(number, &mut status);
                let output = match verification.task() {
                    Task::CheckK3s => TaskOutput::K3sChecked(status.into()),
                    Task::CommitDatastore => TaskOutput::Committed(vec!["found".to_owned()]),
                    _ => TaskOutput::Plain,
                };
                verification
                    .record(Ok(output), Monotonic::from_ms(0), &Limits::REAL)
                    .unwrap()
                    == Progress::Complete
            });
            assert_eq!(end, Some(tasks));
            assert_eq!(
                verification.remark(),
                Some(format!("k3s works, but: {findings}"))
            );
        }
    }
}
