//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

pub use crate::breakdown::{AgentPace, Breakdown, ResponseSource};
pub use crate::clients::{ClientCounts, Clients, HttpClient, HttpVersion};
pub use crate::composition::{ClockOffset, Composition, GroupSizes};
pub use crate::conclusion::Conclusion;
pub use crate::content_kind::ContentKind;
pub use crate::content_violations::{ContentViolations, KindCount};
pub use crate::cpu_pressure::{CpuPressure, CpuUsage, LatenessCause};
pub use crate::dashboard::Dashboard;
pub use crate::declarations::{Declaration, Declarations, ExpectedFailures, shared_secrets_clause};
pub use crate::details::{Details, Traffic};
pub use crate::diagnosis::{
    Cause, Diagnosis, FailedExpectation, Finding, FindingKind, INCIDENTS_SHOWN, Incident, Measure,
    Observed, Problem, Recovery, Row, diagnose, request_noun,
};
pub use crate::effects::{NodeEffects, StepTasks};
pub use crate::error_statuses::{ErrorStatuses, RequestError, error_name};
pub use crate::failed_checks::{
    CheckCounts, ExchangeGroup, ExchangePool, FailedCheck, GROUPS_PER_KIND, GROUPS_PER_TOPIC,
    StalledOperations, Topic,
};
pub use crate::generator_status::GeneratorStatus;
pub use crate::har::{
    HAR_ENTRIES_MAX, HarEntry, HarMessage, RECORDED_BODY_BYTES_MAX, RecordedExchange,
    RecordedMessage, har,
};
pub use crate::history_store::{Event, Histories, Wait};
pub use crate::invariant::table::{Definition, Invariant, Precondition, Scope};
pub use crate::invisible::{SourceLine, describe_invisible};
pub use crate::micros::describe_offset;
pub use crate::observed::{
    OBSERVED_STEPS_MAX, OBSERVED_URLS_MAX, ObservedMetrics, ObservedSeries, ObservedTarget,
    PROCESS_CPU, PROCESS_FILES, PROCESS_MEMORY, Repeated, SERIES_PER_METRIC_MAX,
    SERIES_PER_URL_MAX, SLOW_READ, SeveralProcesses,
};
pub use crate::panic::Panic;
pub use crate::progress_period::ProgressPeriod;
pub use crate::reactions::Reactions;
pub use crate::request_log::{LoggedRequest, RequestLog, RequestTrace};
pub use crate::result::complete::{RunResult, VIRTUAL_START};
pub use crate::sent::{
    Ending, Occurrence, Origin, Sender, SentRecorder, SentRequests, Symptom, WrongResponses,
};
pub use crate::step_span::StepSpan;
pub use crate::text::pluralize;
pub use crate::titles::{Title, Titles};
pub use crate::unanswered::Unanswered;
pub use crate::waiting::{InFlight, Waiting};
