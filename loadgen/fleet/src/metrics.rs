//! Collects measurements while a fleet runs, and merges them into one result.

pub mod agent_problems;
mod attribution;
pub mod collector;
pub(crate) mod headroom;
mod intent;
pub(crate) mod pressure;
pub(crate) mod report;
pub(crate) mod sum;

use std::time::Duration;

/// How long the requests in flight at the end of a run may take before they are aborted.
pub(crate) const GRACE: Duration = Duration::from_secs(10);
