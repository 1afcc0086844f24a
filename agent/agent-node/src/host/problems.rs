//! The transient problems that each report repeats until they end.

use std::collections::BTreeMap;
use std::sync::Mutex;

use agent_core::limits::Limits;
use agent_core::time::Monotonic;
use agent_core::{Duties, DutyProblem};

use super::support::lock;
use super::task::TaskError;
use crate::conditions::{Condition, Kind, node as kinds};
use crate::crashes::uptime;

/// Recurring work whose failure fails no task, so that the engine does not see it (FAIL-8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostDuty {
    EditRole,
    HelmJobs,
    RestartLease,
    EncryptionKeys,
    RestartCount,
    CleanupLookup,
}

impl HostDuty {
    fn condition(self, problem: DutyProblem<'_>) -> Condition {
        let message = |description| format!("duty_failing: {description} {problem}");
        match self {
            // Alert routes know these two by this code.
            Self::EditRole => kinds::CLUSTER_UPKEEP_FAILED.with(message("updating the edit role")),
            Self::HelmJobs => kinds::CLUSTER_UPKEEP_FAILED.with(message("retrying Helm jobs")),
            Self::RestartLease => {
                kinds::DUTY_FAILING.about("restart_lease", message("releasing the restart Lease"))
            }
            Self::EncryptionKeys => kinds::DUTY_FAILING
                .about("encryption_keys", message("checking the encryption keys")),
            Self::CleanupLookup => kinds::DUTY_FAILING.about(
                "cleanup_lookup",
                message("looking for work that a restore has left"),
            ),
            Self::RestartCount => {
                kinds::DUTY_FAILING.about("restart_count", message("counting the restarts of k3s"))
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Problems(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each finding, by the start of its message.
    findings: BTreeMap<&'static str, Condition>,
    duties: Duties<HostDuty>,
}

impl Problems {
    pub(super) fn current(&self) -> Vec<Condition> {
        let now = now();
        let mut state = lock(&self.0);
        state.duties.expire(now, &Limits::REAL);
        let mut conditions: Vec<Condition> = state.findings.values().cloned().collect();
        let duties = state.duties.problems(now, &Limits::REAL);
        conditions.extend(duties.map(|(duty, problem)| duty.condition(problem)));
        conditions
    }

    /// Adds a problem to the reports, or removes it if there is no cause.
    pub(super) fn set(&self, kind: &Kind, problem: &'static str, cause: Option<String>) {
        let findings = &mut lock(&self.0).findings;
        match cause {
            Some(cause) => findings.insert(problem, kind.with(format!("{problem}: {cause}"))),
            None => findings.remove(problem),
        };
    }

    /// Records the outcome of one attempt at a duty.
    pub(super) fn record(&self, duty: HostDuty, outcome: Result<(), TaskError>) {
        let duties = &mut lock(&self.0).duties;
        match outcome {
            Ok(()) => duties.succeed(duty),
            Err(TaskError(error)) => {
                tracing::debug!("{duty:?} failed: {error}");
                duties.fail(duty, &error, now(), &Limits::REAL);
            }
        }
    }
}

fn now() -> Monotonic {
    Monotonic::default() + uptime()
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule FAIL-8
    #[test]
    fn upkeep_that_keeps_failing_has_its_released_code() {
        let problems = Problems::default();
        for error in ["first", "second", "third"] {
            assert_eq!(problems.current(), []);
            problems.record(HostDuty::EditRole, Err(TaskError(error.to_owned())));
        }
        let message = "duty_failing: updating the edit role keeps failing; last error: third";
        assert_eq!(
            problems.current(),
            [kinds::CLUSTER_UPKEEP_FAILED.with(message)]
        );
        problems.record(HostDuty::EditRole, Ok(()));
        assert_eq!(problems.current(), []);
    }
}
