//! Collects measurements while a fleet runs, and merges them into one result.

mod agent_problems;
mod attribution;
pub mod collector;
pub mod headroom;
mod intent;
mod keys;
pub mod pressure;
pub mod report;
pub mod sites;
pub mod sum;

use std::time::Duration;

/// How long the requests in flight at the end of a run may take before they are aborted.
pub const GRACE: Duration = Duration::from_secs(10);
