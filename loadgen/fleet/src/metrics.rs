//! Collects measurements while a fleet runs, and merges them into one result.

mod agent_problems;
mod attribution;
pub(crate) mod collector;
pub(crate) mod headroom;
mod intent;
mod keys;
pub(crate) mod pressure;
pub mod report;
pub(crate) mod sites;
pub(crate) mod sum;

use std::time::Duration;

/// How long the requests in flight at the end of a run may take before they are aborted.
pub const GRACE: Duration = Duration::from_secs(10);
