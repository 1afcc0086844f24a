//! The circumstances of a run: its timeline, the health of the generator, and the metrics that the
//! target itself exposes.
//!
//! These modules may use `base`.

pub(crate) mod command;
pub(crate) mod cpu_pressure;
pub(crate) mod generator_status;
pub(crate) mod metric_reads;
pub(crate) mod observed;
pub(crate) mod panic;
pub(crate) mod request_file;
pub(crate) mod step_span;
pub(crate) mod timeline;

pub use self::command::{CommandEnds, CommandRun, CommandStatus};
pub use self::cpu_pressure::{CpuPressure, CpuUsage, LatenessCause};
pub use self::generator_status::GeneratorStatus;
pub use self::metric_reads::{
    Doubt, Growth, INFINITE_VALUE, MetricLimit, MetricReads, MetricValue,
};
pub use self::observed::{
    OBSERVED_STEPS_MAX, OBSERVED_URLS_MAX, ObservedMetrics, ObservedSeries, ObservedTarget,
    PROCESS_CPU, PROCESS_FILES, PROCESS_MEMORY, Repeated, SERIES_PER_METRIC_MAX,
    SERIES_PER_URL_MAX, SLOW_READ, SeveralProcesses,
};
pub use self::panic::Panic;
pub use self::request_file::{REQUESTS_FILE, RequestFile, RowCounts};
pub use self::step_span::StepSpan;
pub use self::timeline::{Capability, Step, StepOutcome, StepStatus, Unavailable};
