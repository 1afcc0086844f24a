//! The kinds of expectation.

use std::time::Duration;

use super::command_times::CommandTimes;
use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::pbx::operation::OperationKind;
use results::population::OperationEnd;
use results::traffic::Gauge;

use super::each_agent::EachAgent;
use super::metric::Metric;
pub(crate) use super::outcomes::Outcomes;
use super::{Limit, PeakLimit};
use crate::expect::limit::Headcount;
use crate::expect::time_range::TimeRange;
use crate::setup::share::Share;
use crate::setup::version::VersionRange;

/// A pass criterion of a scenario, with its scope.
#[derive(Debug, Clone, PartialEq)]
pub struct Expectation {
    pub expected: Expected,
    /// Whether the run can pass if there is no data to evaluate.
    pub allow_empty: bool,
    /// The number of agents in scope according to the scenario file, before `--agents` scales it.
    pub agents: u64,
    /// The population to evaluate. `None` means the whole fleet.
    pub population: Option<String>,
    /// For `recovery` with `each`, the value of `after` in every repetition.
    pub each: Vec<Duration>,
    /// The times in `expected` that the run moves.
    pub command_times: CommandTimes,
    /// The versions to evaluate.
    pub agent_version: Option<VersionRange>,
    /// What it checks, in the words of the scenario.
    pub title: Option<String>,
    /// Replaces the title where a person reads it. The title still names the expectation.
    pub shown_as: Option<String>,
    /// The duty that a failure violates, in the words of the scenario.
    pub on_failure: Option<String>,
}

impl Expectation {
    /// The title as a person reads it.
    pub fn shown_title(&self) -> Option<&str> {
        self.shown_as.as_deref().or(self.title.as_deref())
    }

    /// Whether its scope includes the population with this name.
    pub fn includes(&self, population: &str) -> bool {
        self.population.as_ref().is_none_or(|it| it == population)
    }

    /// An expectation about the whole fleet that gets no allowance for a small one.
    pub fn plain(expected: Expected) -> Self {
        Self {
            expected,
            allow_empty: false,
            agents: 0,
            population: None,
            each: Vec::new(),
            command_times: CommandTimes::default(),
            agent_version: None,
            title: None,
            shown_as: None,
            on_failure: None,
        }
    }
}

/// The kind of an expectation, with its parameters.
#[derive(Debug, Clone, PartialEq)]
pub enum Expected {
    /// An upper limit on a latency percentile.
    Latency {
        of: Time,
        /// For service and response times, the endpoint. `None` means all.
        endpoint: Option<Endpoint>,
        /// For service and response times, the outcome of the measured requests. `None` also counts
        /// slow failures.
        outcome: Option<Outcomes>,
        /// The percentile, above 1 and at most 100.
        percentile: f64,
        at_most: Duration,
        during: TimeRange,
    },
    /// A limit on the number of requests with an outcome.
    Count {
        /// `None` means all endpoints.
        endpoint: Option<Endpoint>,
        outcome: Outcomes,
        limit: Limit<u64>,
        during: TimeRange,
    },
    /// An upper limit on each agent's number of requests with an outcome.
    CountPerAgent {
        /// `None` means all endpoints.
        endpoint: Option<Endpoint>,
        outcome: Outcomes,
        at_most: u64,
        during: TimeRange,
    },
    /// A limit on the share of the requests with an outcome.
    Share {
        /// `None` means all endpoints.
        endpoint: Option<Endpoint>,
        outcome: Outcomes,
        limit: Limit<Share>,
        during: TimeRange,
    },
    /// A limit on the rate of requests.
    Throughput {
        endpoint: Endpoint,
        outcomes: Outcomes,
        /// Requests per second.
        limit: Limit<f64>,
        during: TimeRange,
    },
    /// A limit on the number of enrolled agents at the end of the run.
    Enrolled { limit: Limit<Headcount> },
    /// At least `share` of the agents apply each document `within` this time after it is set.
    Convergence { share: Share, within: Duration },
    /// An upper limit on the gaps between an agent's successful syncs.
    Staleness {
        /// The percentile of the gaps.
        percentile: f64,
        at_most: Duration,
        during: TimeRange,
    },
    /// An upper limit on the share of expected syncs that is missing.
    SyncDeficit { at_most: Share, during: TimeRange },
    /// A limit on the number of operations of one kind that end in `state`.
    Operations {
        kind: OperationKind,
        state: OperationEnd,
        limit: Limit<Headcount>,
    },
    /// A limit on the number of agents that updated to version `to` and did not roll back.
    Updated {
        to: AgentVersion,
        limit: Limit<Headcount>,
    },
    /// The number of operation results that reach the portal exactly once.
    Results { once: Headcount },
    /// At least `share` of the agents sync successfully `within` this time after a given point.
    Recovery {
        /// The point in time, since the start of the run.
        after: Duration,
        share: Share,
        within: Duration,
    },
    /// A limit on the share of agents in `state`, which applies to every second.
    Agents {
        state: Gauge,
        limit: Limit<Share>,
        during: TimeRange,
    },
    /// An upper limit on the number of requests per success.
    Retries {
        /// `None` means all endpoints.
        endpoint: Option<Endpoint>,
        at_most: f64,
        during: TimeRange,
    },
    /// An upper limit on the number of requests in the busiest second.
    Peak {
        at_most: PeakLimit,
        during: TimeRange,
    },
    /// An upper limit on the number of identities beyond one per agent.
    DuplicateIdentities { at_most: u64 },
    /// What each agent does after a trigger.
    EachAgent(Box<EachAgent>),
    /// A limit on a series of the target's own metrics.
    Metric(Box<Metric>),
}

/// The kind of latency. The four kinds are recorded separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Time {
    /// From the scheduled to the actual start. This delay is caused by the generator.
    Lateness,
    /// Name resolution, TCP and TLS.
    Connect,
    /// From the first byte sent to the last byte received.
    Service,
    /// From the scheduled start to the last byte received.
    Response,
}

/// The part of a run that a kind of expectation covers, unless its time range says otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coverage {
    /// A period of its own, or else the measurement window.
    Window,
    /// The whole run, including the warm-up.
    Run,
    /// The time after each document.
    Documents,
    /// The state at the end.
    End,
}

impl Expected {
    /// The only endpoint that is measured, if there is one.
    pub fn endpoint(&self) -> Option<Endpoint> {
        match self {
            Expected::Latency { endpoint, .. }
            | Expected::Count { endpoint, .. }
            | Expected::CountPerAgent { endpoint, .. }
            | Expected::Share { endpoint, .. }
            | Expected::Retries { endpoint, .. } => *endpoint,
            Expected::Throughput { endpoint, .. } => Some(*endpoint),
            Expected::Enrolled { .. }
            | Expected::Convergence { .. }
            | Expected::Staleness { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::Recovery { .. }
            | Expected::Agents { .. }
            | Expected::Peak { .. }
            | Expected::DuplicateIdentities { .. }
            | Expected::Metric(_)
            | Expected::EachAgent(_) => None,
        }
    }

    /// The requests that it selects by how they ended, if it does.
    pub fn outcomes(&self) -> Option<Outcomes> {
        match *self {
            Expected::Latency { outcome, .. } => outcome,
            Expected::Count { outcome, .. }
            | Expected::CountPerAgent { outcome, .. }
            | Expected::Share { outcome, .. }
            | Expected::Throughput {
                outcomes: outcome, ..
            } => Some(outcome),
            Expected::Enrolled { .. }
            | Expected::Convergence { .. }
            | Expected::Staleness { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::Recovery { .. }
            | Expected::Agents { .. }
            | Expected::Retries { .. }
            | Expected::Peak { .. }
            | Expected::DuplicateIdentities { .. }
            | Expected::Metric(_)
            | Expected::EachAgent(_) => None,
        }
    }

    /// The expectation's time range. It is unbounded for kinds that cannot have one.
    pub(crate) fn during(&self) -> TimeRange {
        match self {
            Expected::Latency { during, .. }
            | Expected::Count { during, .. }
            | Expected::CountPerAgent { during, .. }
            | Expected::Share { during, .. }
            | Expected::Throughput { during, .. }
            | Expected::Staleness { during, .. }
            | Expected::SyncDeficit { during, .. }
            | Expected::Agents { during, .. }
            | Expected::Retries { during, .. }
            | Expected::Peak { during, .. } => *during,
            Expected::EachAgent(rule) => rule.during,
            Expected::Metric(metric) => metric.during,
            Expected::Enrolled { .. }
            | Expected::Convergence { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::Recovery { .. }
            | Expected::DuplicateIdentities { .. } => TimeRange::default(),
        }
    }

    /// The time range, for the kinds that can have one.
    pub(super) fn during_mut(&mut self) -> Option<&mut TimeRange> {
        match self {
            Expected::Latency { during, .. }
            | Expected::Count { during, .. }
            | Expected::CountPerAgent { during, .. }
            | Expected::Share { during, .. }
            | Expected::Throughput { during, .. }
            | Expected::Staleness { during, .. }
            | Expected::SyncDeficit { during, .. }
            | Expected::Agents { during, .. }
            | Expected::Retries { during, .. }
            | Expected::Peak { during, .. } => Some(during),
            Expected::EachAgent(rule) => Some(&mut rule.during),
            Expected::Metric(metric) => Some(&mut metric.during),
            Expected::Enrolled { .. }
            | Expected::Convergence { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::Recovery { .. }
            | Expected::DuplicateIdentities { .. } => None,
        }
    }

    pub(super) fn coverage(&self) -> Coverage {
        match self {
            Expected::Latency { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Agents { .. }
            | Expected::Recovery { .. }
            | Expected::Retries { .. }
            | Expected::Metric(_)
            | Expected::Peak { .. } => Coverage::Window,
            Expected::Count { .. }
            | Expected::CountPerAgent { .. }
            | Expected::Staleness { .. }
            | Expected::EachAgent(_) => Coverage::Run,
            Expected::Convergence { .. } => Coverage::Documents,
            Expected::Enrolled { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::DuplicateIdentities { .. } => Coverage::End,
        }
    }

    /// Whether the measured value covers only part of the run, for example because it excludes the
    /// warm-up.
    pub(super) fn covers_partial_run(&self) -> bool {
        match self {
            // Its time range limits only the triggers.
            Expected::EachAgent(_) => false,
            _ => self.coverage() == Coverage::Window || !self.during().is_unbounded(),
        }
    }
}
