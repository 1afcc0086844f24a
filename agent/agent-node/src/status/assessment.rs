//! Derives the agent's conditions from what `status` has read (CMD-13).

use std::time::Duration;

use agent_core::pbx::Duty;
use agent_core::pbx::durable::{Durable, EnrollStep};
use protocol::pbx::sync::{
    AddonReport, AddonState, ApiState, DocumentReport, DocumentResult, SyncReport,
};

use super::Phase;
use super::progress::Progress;
use super::text::with_message;
use crate::conditions::{Condition, consolidate, node as kinds};

pub(super) struct Evidence<'a> {
    pub(super) durable: &'a Durable,
    pub(super) state_problems: Vec<String>,
    pub(super) config_problem: Option<String>,
    pub(super) idle_reason: Option<&'a str>,
    pub(super) is_stopped: bool,
    /// The age of the heartbeat, if it is overdue.
    pub(super) overdue: Option<Duration>,
    pub(super) is_restarting: bool,
    pub(super) phase: Option<Phase>,
    /// The cause and the time of the next attempt, if the latest request has failed.
    pub(super) failure: Option<String>,
    /// The report of the last successful sync.
    pub(super) last_report: Option<&'a SyncReport>,
    pub(super) progress: &'a Progress,
    /// The findings of the latest observation, which an earlier process may have made.
    pub(super) host: Option<Vec<Condition>>,
    pub(super) document: Option<&'a DocumentReport>,
    /// The version that the document requires runs and is committed.
    pub(super) is_updated: bool,
    pub(super) update_failure: Option<&'a str>,
}

impl Evidence<'_> {
    pub(super) fn conditions(&self) -> Vec<Condition> {
        let mut conditions: Vec<_> = self
            .state_problems
            .iter()
            .map(|it| kinds::STATE_DAMAGED.with(it))
            .collect();
        if let Some(problem) = &self.config_problem {
            conditions.push(kinds::INVALID_CONFIG.with(problem));
        }
        if let Some(failure) = &self.progress.store_failure {
            conditions.push(kinds::STATE_UNWRITABLE.with(failure));
        }
        conditions.extend(self.of_node());
        conditions.extend(self.durable.undeliverable.iter().map(|events| {
            let id = &events.operation;
            kinds::EVENTS_UNDELIVERABLE
                .with(format!("events of operation {id} could not be delivered"))
        }));

        conditions.extend(self.of_process());
        conditions.extend(self.update_failure.map(|it| kinds::UPDATE_FAILED.with(it)));
        conditions.extend(self.of_document());
        if let Some(operation) = &self.durable.operation {
            let offer = &operation.offer;
            conditions.push(kinds::OPERATION_RUNNING.with(format!(
                "operation {} ({}) is running",
                offer.id, offer.kind
            )));
        }

        let reasons = [&kinds::ENROLLING, &kinds::REQUEST_FAILED, &kinds::K3S_DOWN];
        let has_reason = conditions
            .iter()
            .any(|condition| reasons.iter().any(|kind| condition.is(kind)));
        if self.phase == Some(Phase::Working) && !has_reason {
            conditions.push(
                kinds::NOT_SYNCED
                    .with("the agent has not synced since its start or its last failure"),
            );
        }

        consolidate(&mut conditions, kinds::KINDS);
        conditions
            .iter_mut()
            .filter(|condition| self.repeats_enrolling(condition))
            .for_each(Condition::lower_to_info);
        conditions
    }

    /// Whether a condition says only that the enrollment is unfinished, for which `enrolling`
    /// alerts. No document is applied before its end, but one can fail for a reason of its own.
    fn repeats_enrolling(&self, condition: &Condition) -> bool {
        let has_failed = self
            .document
            .is_some_and(|it| it.result == DocumentResult::Failed);
        self.durable.enrollment.is_some()
            && (condition.is_about(&kinds::DUTY_FAILING, Duty::Enrollment.name())
                || (condition.is(&kinds::DOCUMENT_NOT_APPLIED) && !has_failed))
    }

    fn of_process(&self) -> Vec<Condition> {
        let mut conditions = Vec::new();
        if let Some(reason) = self.idle_reason {
            conditions.push(kinds::IDLE.with(reason));
        }
        if let Some(enrollment) = self.durable.enrollment.as_deref() {
            let has_given_up = self.idle_reason.is_some() && self.durable.identity.is_none();
            let step = describe_enroll_step(enrollment.step);
            let message = match self.progress.enrollment_error(enrollment.step) {
                _ if has_given_up => GIVEN_UP.to_owned(),
                Some(error) => format!("{step}; last error: {error}"),
                None => step.to_owned(),
            };
            conditions.push(kinds::ENROLLING.with(message));
        }

        // An idle agent does not retry, and a stopped one has no next attempt.
        if self.idle_reason.is_none() {
            let failure = if self.is_stopped {
                &self.progress.request_failure
            } else {
                &self.failure
            };
            conditions.extend(failure.iter().map(|it| kinds::REQUEST_FAILED.with(it)));
        }

        if self.is_stopped {
            conditions.push(
                kinds::NOT_RUNNING
                    .with("the agent is not running; see `systemctl status pbx-agent`"),
            );
        }
        if let Some(seconds) = self.overdue.map(|age| age.as_secs()) {
            let message = format!(
                "the agent has not responded for {seconds} s; see `systemctl status pbx-agent`"
            );
            conditions.push(kinds::FROZEN.with(message));
        }
        if self.is_restarting {
            conditions.push(
                kinds::RESTARTING
                    .with("the agent keeps crashing or freezing; see `journalctl -u pbx-agent`"),
            );
        }

        let release_keys = self.progress.release_keys.as_ref();
        if release_keys.is_some_and(Vec::is_empty) {
            conditions.push(kinds::NO_RELEASE_KEYS.with("this build trusts no release key"));
        }
        conditions
    }

    /// The agent's latest findings, or else those of the last successful sync.
    fn of_node(&self) -> Vec<Condition> {
        let other = |message: &String| kinds::OTHER_PROBLEM.with(message);
        // A report has only the messages.
        let with_code = |message: &String| {
            let found = self.host.iter().flatten().find(|it| it.message == *message);
            found.cloned().unwrap_or_else(|| other(message))
        };
        let (mut conditions, k3s, addons) =
            match (&self.host, &self.progress.latest, self.last_report) {
                (Some(host), Some(latest), _) => {
                    let mut conditions = host.clone();
                    // The update's own failure is more recent than that of its duty.
                    let is_new = |duty: &&Condition| {
                        self.update_failure.is_none() || !duty.is(&kinds::UPDATE_FAILED)
                    };
                    conditions.extend(latest.duties.iter().filter(is_new).cloned());
                    conditions.extend(latest.own_problems.iter().map(other));
                    (conditions, &latest.k3s, &latest.addons[..])
                }
                (.., Some(report)) => (
                    report.problems.iter().map(with_code).collect(),
                    &report.k3s,
                    &report.addons[..],
                ),
                _ => return Vec::new(),
            };
        if k3s.api == ApiState::Down {
            let message = format!(
                "the Kubernetes API is not responding; k3s.service is {}",
                k3s.unit
            );
            conditions.push(kinds::K3S_DOWN.with(message));
        }
        conditions.extend(addons.iter().filter_map(of_addon));
        conditions
    }

    fn of_document(&self) -> Option<Condition> {
        let not_applied = |cause: &str| kinds::DOCUMENT_NOT_APPLIED.with(cause);
        let received = self
            .document
            .filter(|it| it.seen_generation.0 > 0 || it.message.is_some());
        let Some(document) = received else {
            return Some(not_applied("the portal has sent none"));
        };
        let cause = with_message(document.result.to_string(), document.message.as_deref());
        match document.result {
            DocumentResult::Applied if self.is_updated => None,
            DocumentResult::Applied => Some(not_applied("the agent's update is not finished")),
            DocumentResult::Pending | DocumentResult::Failed => Some(not_applied(&cause)),
            DocumentResult::ManifestRejected
            | DocumentResult::UnsealedSecret
            | DocumentResult::UnopenableSecret
            | DocumentResult::StaleDocument => Some(kinds::DOCUMENT_REJECTED.with(cause)),
        }
    }
}

fn of_addon(addon: &AddonReport) -> Option<Condition> {
    let kind = match addon.state {
        AddonState::Applied | AddonState::Removed => return None,
        AddonState::Pending => &kinds::ADDON_PENDING,
        AddonState::Failed | AddonState::Unknown(_) => &kinds::ADDON_FAILED,
    };
    let summary = format!("add-on {}: {}", addon.name, addon.state);
    let message = with_message(summary, addon.message.as_deref());
    Some(kind.about(&addon.name, message))
}

const GIVEN_UP: &str =
    "not enrolled: correct the cause in `idle_reason`, then run `systemctl restart pbx-agent`";

/// Describes the current step of an unfinished enrollment (ENR-1 to ENR-6).
fn describe_enroll_step(step: EnrollStep) -> &'static str {
    match step {
        EnrollStep::MakeKeys => "not enrolled: generating the keys",
        EnrollStep::ReadServerId => "not enrolled: reading the server's ID",
        EnrollStep::Ask => "not enrolled: the portal has not accepted the node yet; see the log",
        EnrollStep::StoreAnswer | EnrollStep::DropToken => {
            "not enrolled: saving the enrollment response"
        }
        EnrollStep::WriteK3s => "not enrolled: accepted by the portal, configuring k3s",
        EnrollStep::StartK3s => "not enrolled: accepted by the portal, waiting for k3s to start",
        EnrollStep::WaitApi => {
            "not enrolled: accepted by the portal, waiting for the Kubernetes API"
        }
        EnrollStep::WriteSecrets => {
            "not enrolled: accepted by the portal, writing the cluster's Secrets"
        }
    }
}
