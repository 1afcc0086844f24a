//! The latest exchanges of a case, which become its evidence if it fails.

use std::collections::VecDeque;

use fleet::evidence::{Capture, Redactor};
use results::traffic::{HAR_ENTRIES_MAX, RecordedExchange};

use super::locked::Locked;

/// Exchanges with their senders. They contain secrets.
#[derive(Clone, Default)]
pub(super) struct ExchangeLog(Locked<VecDeque<(String, Capture)>>);

impl ExchangeLog {
    pub(super) fn push(&self, sender: String, capture: Capture) {
        let mut entries = self.0.lock();
        if entries.len() == HAR_ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back((sender, capture));
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// The exchanges without secrets. The last one is marked with the `problem`.
    pub(super) fn redacted(&self, redactor: &Redactor, problem: String) -> Vec<RecordedExchange> {
        let record = |(sender, capture): &(String, Capture)| redactor.record(capture, sender);
        let mut exchanges: Vec<_> = self.0.lock().iter().map(record).collect();
        if let Some(last) = exchanges.last_mut() {
            last.problem = Some(problem);
        }
        exchanges
    }
}
