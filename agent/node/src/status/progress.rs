//! The running agent's latest results. A sync report has them one interval later, and never while syncs fail.

use agent_core::journal::Work;
use agent_core::log_event::LogEvent;
use agent_core::pbx::durable::Durable;
use protocol::id::Generation;
use protocol::pbx::sync::{DocumentReport, DocumentResult};
use protocol::text::printable;
use serde::{Deserialize, Serialize};

pub(crate) const PROGRESS: &str = "/run/pbx-agent/progress.json";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    document: Option<DocumentProgress>,
    pub(super) update_failure: Option<String>,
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
            _ => return false,
        }
        true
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
