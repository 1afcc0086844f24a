//! The transient problems that each report repeats until they end.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Each problem with its cause.
#[derive(Default)]
pub(super) struct Problems(Mutex<BTreeMap<&'static str, String>>);

impl Problems {
    pub(super) fn current(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a problem to the reports, or removes it if there is no cause.
    pub(super) fn set(&self, problem: &'static str, cause: Option<String>) {
        match cause {
            Some(cause) => self.current().insert(problem, cause),
            None => self.current().remove(problem),
        };
    }
}
