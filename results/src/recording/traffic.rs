//! Measurements of requests and responses: counts, durations, errors and recorded exchanges.
//!
//! Start with `recorder`, which counts each request into `counters`, `series` and `samples`.
//!
//! These modules may use `base`, and `population` for agent names, operation kinds and sync
//! regularity.

pub(crate) mod breakdown;
pub(crate) mod bucket;
pub(crate) mod clients;
pub(crate) mod content_kind;
pub(crate) mod counters;
pub(crate) mod error_statuses;
pub(crate) mod har;
pub(crate) mod latencies;
pub(crate) mod recent;
pub(crate) mod recorder;
pub(crate) mod request_log;
pub(crate) mod responses;
pub(crate) mod samples;
pub(crate) mod sent;
pub(crate) mod series;
pub(crate) mod unanswered;
pub(crate) mod waiting;
pub(crate) mod whole_responses;

pub use self::breakdown::{AgentPace, Breakdown, ResponseSource};
pub use self::clients::Clients;
pub use self::content_kind::ContentKind;
pub use self::counters::{CounterMismatch, EndpointCounters, PortalCounters, RequestCounters};
pub use self::error_statuses::{ErrorStatuses, RequestError, error_name};
pub use self::har::{
    HAR_ENTRIES_MAX, HarEntry, HarMessage, RECORDED_BODY_BYTES_MAX, RecordedExchange,
    RecordedMessage, har,
};
pub use self::latencies::{LatencyKind, are_distinguishable};
pub use self::recorder::{Recorder, RequestMetrics};
pub use self::request_log::{LoggedRequest, RequestLog, RequestTrace};
pub use self::responses::{
    EXAMPLE_CHARS_MAX, ErrorCount, ErrorKind, Occurrences, Responses, Violation,
};
pub use self::samples::{ConnectTimes, Connections, Sample, Samples, TlsTimes, WindowMetrics};
pub use self::sent::recorder::{Occurrence, Sender, SentRecorder};
pub use self::sent::symptom::{Symptom, WrongResponses};
pub use self::sent::{Ending, Origin, SentRequests};
pub use self::series::{FULL_RESOLUTION_MAX, Gauge, Series};
pub use self::waiting::{InFlight, Waiting};
pub use self::whole_responses::WholeResponses;
