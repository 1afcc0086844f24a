//! A panic in the load generator itself.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A panic in one of a run's threads. The run's measurements may be incomplete, so it cannot pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Panic {
    pub message: String,
    /// The source file, line and column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// The name of the thread.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thread: Option<String>,
    /// The worker process, such as `agents of shard 1`. Absent for the run's own process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
}

impl fmt::Display for Panic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the load generator has a bug: ")?;
        match (&self.worker, &self.thread) {
            (Some(worker), _) => write!(f, "the {worker} panicked")?,
            (None, Some(thread)) => write!(f, "its thread `{thread}` panicked")?,
            (None, None) => f.write_str("it panicked")?,
        }
        if let Some(location) = &self.location {
            write!(f, " at {location}")?;
        }
        write!(f, ": {}", self.message)
    }
}
