//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

pub use crate::base::invisible::{SourceLine, describe_invisible};
pub use crate::base::micros::describe_offset;
pub use crate::base::text::pluralize;
pub use crate::deprecated::in_internal::*;
pub use crate::diagnosis::{
    Cause, Citation, Diagnosis, FailedExpectation, Finding, FindingKind, INCIDENTS_SHOWN, Incident,
    Measure, Observed, Problem, Recovery, Row, diagnose, request_noun,
};
pub use crate::judging::caption::Caption;
pub use crate::judging::conclusion::{Conclusion, Wording};
pub use crate::judging::content_violations::{ContentViolations, KindCount};
pub use crate::judging::declarations::{
    Declaration, Declarations, ExpectedFailures, expected_failures_clause, shared_secrets_clause,
};
pub use crate::judging::failed_checks::{
    CheckCounts, ERRORS_FILE, ExchangeGroup, ExchangePool, FailedCheck, GROUPS_PER_KIND,
    GROUPS_PER_TOPIC, StalledOperations, Topic,
};
pub use crate::judging::invariant::table::{Definition, Invariant, Precondition, Scope};
pub use crate::judging::titles::{Title, Titles};
pub use crate::presenting::columns::{BUILT_IN_COLUMNS, is_built_in_column};
pub use crate::presenting::dashboard::Dashboard;
pub use crate::presenting::progress_period::ProgressPeriod;
pub use crate::recording::population::composition::{ClockOffset, Composition, GroupSizes};
pub use crate::recording::population::effects::{NodeEffects, StepTasks};
pub use crate::recording::population::history_store::{Event, Histories, Wait};
pub use crate::recording::population::reactions::Reactions;
pub use crate::recording::run::cpu_pressure::{CpuPressure, CpuUsage, LatenessCause};
pub use crate::recording::run::generator_status::GeneratorStatus;
pub use crate::recording::run::metric_reads::{
    Doubt, Growth, INFINITE_VALUE, MetricLimit, MetricReads, MetricValue, QuarterReads,
};
pub use crate::recording::run::observed::{
    OBSERVED_STEPS_MAX, OBSERVED_URLS_MAX, ObservedMetrics, ObservedSeries, ObservedTarget,
    PROCESS_CPU, PROCESS_FILES, PROCESS_MEMORY, Repeated, SERIES_PER_METRIC_MAX,
    SERIES_PER_URL_MAX, SLOW_READ, SeveralProcesses,
};
pub use crate::recording::run::panic::Panic;
pub use crate::recording::run::request_file::{REQUESTS_FILE, RequestFile, RowCounts};
pub use crate::recording::run::step_span::StepSpan;
pub use crate::recording::traffic::breakdown::{AgentPace, Breakdown, ResponseSource};
pub use crate::recording::traffic::clients::{ClientCounts, Clients, HttpClient, HttpVersion};
pub use crate::recording::traffic::content_kind::ContentKind;
pub use crate::recording::traffic::error_statuses::{ErrorStatuses, RequestError, error_name};
pub use crate::recording::traffic::har::{
    HAR_ENTRIES_MAX, HarEntry, HarMessage, RECORDED_BODY_BYTES_MAX, RecordedExchange,
    RecordedMessage, har,
};
pub use crate::recording::traffic::request_log::{LoggedRequest, RequestLog, RequestTrace};
pub use crate::recording::traffic::sent::{
    Ending, Occurrence, Origin, Sender, SentRecorder, SentRequests, Symptom, WrongResponses,
};
pub use crate::recording::traffic::unanswered::Unanswered;
pub use crate::recording::traffic::waiting::{InFlight, Waiting};
pub use crate::recording::traffic::whole_responses::WholeResponses;
pub use crate::result_file::details::{Details, Traffic};
pub use crate::result_file::result::complete::{CompleteResult, VIRTUAL_START};
pub use crate::result_file::suite::{SUITE_FILE, Suite, SuiteRun};
