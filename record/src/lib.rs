//! The data model of a load test: request metrics, statistics, verdicts and `result.json`.
//!
//! Workers record into fixed-size structures that merge exactly in any order. [`result`] defines the file from which every
//! summary and dashboard is produced. [`catalogue`] lists the metrics. This crate does no I/O.
//!
//! Start with [`RunResult::read`], which parses and validates the `result.json` of a run. That type has neither
//! findings nor incidents; read those from `details` in the JSON.
//!
//! ```
//! # let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/pictures/example.json");
//! let result = record::RunResult::read(&std::fs::read(path)?)?;
//! assert_eq!(result.verdict, record::Verdict::Pass);
//!
//! let enrollments = result.account.endpoint(record::Endpoint::Enroll);
//! assert_eq!(enrollments.ended[record::Outcome::Ok], 1_000);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod agents;
mod breakdown;
mod bucket;
pub mod capacity;
pub mod catalogue;
mod clients;
mod composition;
mod conclusion;
pub mod consistency;
mod content_kind;
mod content_violations;
pub mod counters;
mod cpu_pressure;
mod dashboard;
mod declarations;
mod deprecated;
mod details;
mod diagnosis;
mod effects;
mod error_statuses;
pub mod evaluation;
pub mod exposition;
mod failed_checks;
pub mod fleet;
mod generator_status;
mod har;
pub mod histogram;
pub mod history;
mod history_store;
#[doc(hidden)]
pub mod internal;
pub mod invariant;
mod invisible;
pub mod label;
pub mod latencies;
pub mod micros;
mod observed;
pub mod offenders;
pub mod outcome;
mod panic;
mod population_part;
mod progress_period;
mod reactions;
mod recent;
pub mod recorder;
pub mod replay;
mod request_log;
pub mod requests;
pub mod responses;
pub mod result;
pub mod samples;
mod sent;
pub mod series;
pub mod shard;
pub mod snapshot;
mod sparkline;
pub mod statistics;
mod step_span;
pub mod summary;
mod text;
pub mod timeline;
mod titles;
mod unanswered;
pub mod verdict;
mod waiting;
pub mod worst;

/// Re-exported for crates that depend only on `record`.
pub use protocol::endpoint::Endpoint;

pub use catalogue::Metric;
pub use counters::{CounterMismatch, PortalCounters, RequestCounters};
pub use evaluation::{Evaluation, Quantity};
pub use fleet::Fleet;
pub use histogram::Histogram;
pub use label::{ByLabel, Label};
pub use micros::Micros;
pub use outcome::{Class, Outcome};
pub use recorder::{Recorder, RequestMetrics};
pub use result::{MergeError, RunResult};
pub use samples::{ConnectTimes, Sample, Samples, TlsTimes};
pub use series::Series;
pub use snapshot::{Snapshot, progress_line};
pub use statistics::Statistics;
pub use verdict::{Decision, Exit, Findings, Verdict, decide};

pub use crate::deprecated::in_root::*;

/// Keeps a field out of the result file while it has its default value.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
