//! The data model of a load test: request metrics, statistics, verdicts and `result.json`.
//!
//! Workers record into fixed-size structures that merge exactly in any order. [`RunResult`] is
//! the file from which every summary and dashboard is produced. [`catalogue`] lists the metrics.
//! This crate does no I/O.
//!
//! Start with [`RunResult::read`], which parses and validates the `result.json` of a run.
//!
//! ```
//! # let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/pictures/example.json");
//! let result = results::RunResult::read(&std::fs::read(path)?)?;
//! assert_eq!(result.verdict, results::Verdict::Pass);
//!
//! let enrollments = result.account.endpoint(protocol::endpoint::Endpoint::Enroll);
//! assert_eq!(enrollments.ended[protocol::outcome::Outcome::Ok], 1_000);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod base;
pub mod catalogue;
pub mod diagnosis;
mod judging;
mod presenting;
mod recording;
mod result_file;

// The folders group the modules by subject, and each header says what its folder may use. From the
// bottom up, they are `base`, `recording`, `judging` and `diagnosis`, `result_file`, and
// `presenting`. Their public modules are offered at the root.
pub use crate::base::micros::{Window, describe_offset};
pub use crate::base::text::{grouped, pluralize};
pub use crate::judging::caption::Caption;
pub use crate::judging::conclusion::{Conclusion, Wording};
pub use crate::judging::content_violations::{ContentViolations, KindCount};
pub use crate::judging::declarations::{
    Declaration, Declarations, ExpectedFailures, expected_failures_clause, shared_secrets_clause,
};
pub use crate::judging::evaluation::{Bound, ViolationDetails};
pub use crate::judging::failed_checks::{
    CheckCounts, ERRORS_FILE, ExchangeGroup, ExchangePool, FailedCheck, GROUPS_PER_KIND,
    GROUPS_PER_TOPIC, StalledOperations, Topic,
};
pub use crate::judging::measured_value::MeasuredValue;
pub use crate::judging::statistics::{Distribution, EndpointStatistics, Peak, SUSPECT_SHARE};
pub use crate::judging::titles::{Title, Titles};
pub use crate::presenting::columns::is_built_in_column;
pub use crate::presenting::dashboard::Dashboard;
pub use crate::presenting::progress_period::ProgressPeriod;
pub use crate::recording::{population, run, traffic};
pub use crate::result_file::details::{Details, Traffic};
pub use crate::result_file::result::VIRTUAL_START;
pub use crate::result_file::result::{Generator, HostInfo, RunInfo, VIOLATION_EXAMPLES_MAX};
pub use crate::result_file::shard::{SHARDS_MAX, ShardId, ShardInfo};
pub use crate::result_file::suite::{SEED_PARAMETER, SUITE_FILE, Suite, SuiteRun};
pub use judging::{capacity, invariant};
pub use presenting::{exposition, replay, requests, snapshot, summary};

pub use base::histogram::Histogram;
pub use base::label::ByLabel;
pub use base::micros::Micros;
pub use judging::evaluation::{Evaluation, Quantity};
pub use judging::verdict::{Decision, Exit, Verdict};
pub use result_file::result::{MergeError, RunResult};

/// Keeps a field out of the result file while it has its default value.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
