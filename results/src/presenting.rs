//! Views of a run for people and monitoring: progress lines, the dashboard's data, the text summary
//! and Prometheus metrics.
//!
//! These modules may use every other folder and `catalogue`. No other folder uses them.

pub(crate) mod columns;
pub(crate) mod dashboard;
pub mod exposition;
pub(crate) mod progress_period;
pub mod replay;
pub mod requests;
pub mod snapshot;
pub(crate) mod sparkline;
pub mod summary;
