//! The transient problems that each report repeats until they end.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::conditions::{Condition, Kind};

/// Each problem, by the start of its message.
#[derive(Default)]
pub(super) struct Problems(Mutex<BTreeMap<&'static str, Condition>>);

impl Problems {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, Condition>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn current(&self) -> Vec<Condition> {
        self.lock().values().cloned().collect()
    }

    /// Adds a problem to the reports, or removes it if there is no cause.
    pub(super) fn set(&self, kind: &Kind, problem: &'static str, cause: Option<String>) {
        match cause {
            Some(cause) => self
                .lock()
                .insert(problem, kind.with(format!("{problem}: {cause}"))),
            None => self.lock().remove(problem),
        };
    }
}
