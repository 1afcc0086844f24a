//! Collects measurements while a fleet runs, and merges them into one result.

pub mod complaint;
pub(crate) mod headroom;
mod intent;
pub(crate) mod report;
pub(crate) mod sum;
pub mod tally;

use std::time::Duration;

/// How long calls that are under way at the end may take, before they are given up.
pub(crate) const GRACE: Duration = Duration::from_secs(10);
