//! Why operations did not succeed, in their agents' words.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::pluralize;

/// An agent process chooses its reasons, so their number needs a limit.
const GROUPS_MAX: usize = 32;

/// The operations that ended in the same way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedOperations {
    /// Only if an expectation names it.
    pub population: Option<String>,
    pub kind: String,
    /// `failed`, `refused` or `unsupported`.
    pub state: String,
    /// The step that failed.
    pub step: Option<String>,
    pub reason: Option<String>,
    /// One of the agents' messages, redacted.
    pub message: Option<String>,
    pub count: u64,
}

impl FailedOperations {
    fn key(&self) -> impl Ord {
        (
            &self.population,
            &self.kind,
            &self.state,
            &self.step,
            &self.reason,
        )
    }

    /// Adds these to a sorted list. The order of the calls does not matter.
    pub fn add_to(self, list: &mut Vec<Self>) {
        match list.binary_search_by(|it| it.key().cmp(&self.key())) {
            Ok(position) => {
                let group = &mut list[position];
                group.count = group.count.saturating_add(self.count);
                group.message = group.message.take().into_iter().chain(self.message).min();
            }
            Err(position) => {
                list.insert(position, self);
                list.truncate(GROUPS_MAX);
            }
        }
    }
}

impl fmt::Display for FailedOperations {
    /// Such as ``3 operations ended as `failed` in step `save`: no space left``.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations = pluralize(self.count, "operation");
        write!(f, "{operations} ended as `{}`", self.state)?;
        if let Some(step) = &self.step {
            write!(f, " in step `{step}`")?;
        }
        match (&self.message, &self.reason) {
            (Some(message), _) => write!(f, ": {message}"),
            (None, Some(reason)) => write!(f, " with reason `{reason}`"),
            (None, None) => Ok(()),
        }
    }
}
