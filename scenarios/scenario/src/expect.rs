//! Expectations: the pass criteria of a scenario, and their evaluation.
//!
//! - `expectation`: the kinds of expectation.
//! - `each_agent`: the expectation about each agent's reaction to a trigger.
//! - `metric`: the expectation about a series of the target's own metrics.
//! - `command_times`: the times that count from the end of a command.
//! - `outcomes`: the `outcome` key, with its classes and statuses.
//! - `limit` and `time_range`: the limit of an expectation, and its optional `from` and `to`.
//! - `written`, `shared_keys`, `parse` and `parse_limit`: reading and validating an expectation in
//!   a scenario file.
//! - `describe`: its description in reports.
//! - `evidence`: the metrics on which it is evaluated.
//! - `evaluate`: the verdict on one expectation, during and after a run.
//! - `budget`: whether a running test can still meet it.
//! - `dependency`: which timeline steps an expectation relies on.
//! - `measure`: the measured value, and the time and agents of a violation.
//! - `measured_value`: the value that reports show, which for a deadline is a time.
//! - `latency`: the requests that a latency limit applies to.
//! - `missing_data`: why there was nothing to measure, and what to change.
//! - `agent_count`: the number of agents behind a share.
//! - `omission`: what a pass left out.
//! - `cohort`: the expectations that need metrics of their own.
//! - `significance`: whether a failure is significant in a small fleet.
//! - `slow_agents`: whether a latency failure is about particular agents.
//! - `slow_tempo`: whether `--tempo` leaves the agents too little time to meet it.
//!
//! Evaluation is a pure function of the recorded metrics, and works on finished and running tests.
//! An expectation without data is `no_data`, which prevents a pass unless it sets `allow_empty`.
//! Shares, rates and durations cover the measurement window, which excludes the warm-up. Counts and
//! fleet statistics cover the whole run, because they must agree with the request counters.
//!
//! This directory may use the others that define a scenario. The verdict on a whole run belongs in
//! `evaluation`, which it does not use.

mod agent_count;
mod budget;
mod cohort;
mod command_times;
mod concern;
mod dependency;
mod describe;
pub mod each_agent;
mod evaluate;
mod evidence;
pub(crate) mod expectation;
pub(crate) mod failure;
mod latency;
pub(crate) mod limit;
mod measure;
mod measured_value;
pub(crate) mod metric;
pub(crate) mod missing_data;
mod omission;
mod one_size;
pub(crate) mod outcomes;
mod parse;
mod parse_limit;
mod repeated;
pub(crate) mod shared_keys;
mod significance;
mod slow_agents;
mod slow_tempo;
#[cfg(test)]
mod tests;
pub(crate) mod time_range;
pub(crate) mod written;

pub use self::agent_count::AgentCount;
pub use self::budget::RATE_MARGIN;
pub use self::command_times::CommandTimes;
pub use self::concern::is_too_low;
pub use self::evaluate::withdraw_value;
pub use self::evidence::Evidence;
pub use self::expectation::{Expectation, Expected, Time};
pub use self::limit::{Headcount, Limit, PeakLimit};
pub use self::metric::decide::{LATEST_READ, LIMIT_RANGE_MIN};
pub use self::metric::selector::Selector;
pub use self::metric::wording::MetricOutcome;
pub use self::missing_data::EarlyEnd;
pub use self::omission::Omission;
pub use self::outcomes::Outcomes;
pub use self::significance::CoarsePeak;
pub use self::time_range::from_start;
