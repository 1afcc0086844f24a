//! The running agent's latest results. A sync report has them one interval later, and never while
//! syncs fail.

use agent_core::journal::Work;
use agent_core::log_event::LogEvent;
use agent_core::pbx::durable::{Durable, EnrollStep};
use agent_core::pbx::{Duty, FailingDuty};
use protocol::id::{Generation, KeyId};
use protocol::pbx::sync::{AddonReport, DocumentReport, DocumentResult, K3sReport, SyncReport};
use protocol::text::printable;
use protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::conditions::{Condition, node as kinds};

pub(crate) const PROGRESS: &str = "/run/pbx-agent/progress.json";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    document: Option<DocumentProgress>,
    pub(super) update_failure: Option<String>,
    pub(super) store_failure: Option<String>,
    /// Why the latest request has failed, without the time of the next attempt.
    pub(super) request_failure: Option<String>,
    enrollment_failure: Option<EnrollmentFailure>,
    pub(super) release_keys: Option<Vec<KeyId>>,
    pub(super) latest: Option<Latest>,
    pub(super) restart_waits_until: Option<Timestamp>,
}

/// The parts of the latest sync report, whether or not the portal accepted it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Latest {
    pub(super) k3s: K3sReport,
    pub(super) leader: bool,
    pub(super) addons: Vec<AddonReport>,
    /// The problems that the engine added to those of the host, except for `duties`.
    pub(super) own_problems: Vec<String>,
    /// The engine's failing duties.
    #[serde(default)]
    pub(super) duties: Vec<Condition>,
}

impl Latest {
    pub(super) fn of(report: &SyncReport, host_problems: &[String]) -> Self {
        let own_problems = report
            .problems
            .iter()
            .filter(|it| !host_problems.contains(it));
        Self {
            k3s: report.k3s.clone(),
            leader: report.leader,
            addons: report.addons.to_vec(),
            own_problems: own_problems.cloned().collect(),
            duties: Vec::new(),
        }
    }

    /// Gives one of the report's problems its code and subject.
    pub(super) fn add_duty(&mut self, FailingDuty { duty, message }: FailingDuty) {
        self.own_problems.retain(|problem| *problem != message);
        self.duties.push(match duty {
            // Alert routes know a failing update by this code.
            Duty::Update => kinds::UPDATE_FAILED.with(message),
            _ => kinds::DUTY_FAILING.about(duty.name(), message),
        });
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct EnrollmentFailure {
    step: EnrollStep,
    message: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct DocumentProgress {
    /// `None` if the document has no readable generation.
    generation: Option<Generation>,
    result: DocumentResult,
    message: Option<String>,
}

impl Progress {
    /// Returns whether the event changed anything.
    pub(super) fn handle_event(&mut self, event: &LogEvent) -> bool {
        let text = || printable(&event.to_string());
        match event {
            LogEvent::Document {
                generation,
                result,
                message,
            } => {
                self.document = Some(DocumentProgress {
                    generation: *generation,
                    result: *result,
                    message: message.clone(),
                });
            }
            LogEvent::TaskFailed {
                work: Work::Enrollment { step },
                message,
            } => {
                self.enrollment_failure = Some(EnrollmentFailure {
                    step: *step,
                    message: printable(message),
                });
            }
            LogEvent::TaskFailed {
                work: Work::Update { .. },
                ..
            }
            | LogEvent::UpdateRefused { .. } => self.update_failure = Some(text()),
            // The failure of its last task is more specific.
            LogEvent::UpdateFailed { .. } => {
                self.update_failure.get_or_insert_with(text);
            }
            LogEvent::UpdateBegun { .. } | LogEvent::Updated { .. } => {
                return self.update_failure.take().is_some();
            }
            LogEvent::Addon(addon) => {
                let Some(latest) = &mut self.latest else {
                    return false;
                };
                latest.addons.retain(|other| other.name != addon.name);
                latest.addons.push(addon.clone());
            }
            // The same text as in the sync report.
            LogEvent::StoreFailed { message, .. } => {
                self.store_failure = Some(format!("state_unwritable: {message}"));
            }
            LogEvent::StoreRecovered => self.store_failure = None,
            _ => return false,
        }
        true
    }

    /// The enrollment's last error, unless it has since got past the step that failed.
    pub(super) fn enrollment_error(&self, current: EnrollStep) -> Option<&str> {
        let failure = self.enrollment_failure.as_ref()?;
        (current <= failure.step).then_some(&failure.message)
    }

    /// As in a sync report, a document is applied only once that is stored.
    pub(super) fn document(&self, durable: &Durable) -> Option<DocumentReport> {
        let latest = self.document.as_ref()?;
        let applied_generation = durable.applied_generation;
        let seen_generation = latest.generation.unwrap_or(applied_generation);
        let is_stored = durable.in_force && seen_generation == applied_generation;
        Some(DocumentReport {
            applied_generation,
            seen_generation,
            result: match latest.result {
                DocumentResult::Applied if !is_stored => DocumentResult::Pending,
                result => result,
            },
            message: latest.message.clone(),
        })
    }
}
