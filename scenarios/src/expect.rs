//! Expectations: the pass criteria of a scenario, and their evaluation.
//!
//! - This file: the kinds of expectation, their parsing and their descriptions.
//! - `time_range`: the optional `from` and `to` of an expectation.
//! - `evaluate`: the verdict on one expectation, during and after a run.
//! - `budget`: whether a running test can still meet it.
//! - `dependency`: which timeline steps an expectation relies on.
//! - `measure`: the measured value, and the time and agents of a violation.
//! - `significance`: whether a failure is significant in a small fleet.
//!
//! Evaluation is a pure function of the recorded metrics, and works on finished and running tests.
//! An expectation without data is `no_data`, which prevents a pass unless it sets `allow_empty`.
//! Shares, rates and durations cover the measurement window, which excludes the warm-up. Counts and
//! fleet statistics cover the whole run, because they must agree with the request counters.

mod budget;
mod dependency;
mod evaluate;
mod measure;
mod significance;
mod time_range;

use std::time::Duration;

use serde_json::{Value, json};
use toml::de::DeValue;

use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::pbx::operation::OperationKind;
use record::counters::RequestCounters;
use record::evaluation::{Bound, Quantity, grouped};
use record::fleet::{Fleet, OperationEnd};
use record::label::Label as _;
use record::micros::{Micros, Window};
use record::outcome::Outcome;
use record::result::{Protocol, RunResult};
use record::samples::{Samples, WindowMetrics};
use record::series::{FULL_RESOLUTION_MAX, Gauge, Series};

pub use self::time_range::TimeRange;
use self::time_range::report_after_end;
use crate::form::leaf::{
    Count, Keyword, Percentile, Rate, duration_text, impl_keyword, read_keyword,
};
use crate::form::{FromToml, Located, Node, Reader, Slot, join_alternatives};
use crate::raw;
use crate::share::Share;
use crate::validation::{Suggestion, sanitize, suggest};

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
}

/// The kind of an expectation, with its parameters.
#[derive(Debug, Clone, PartialEq)]
pub enum Expected {
    /// An upper limit on a latency percentile.
    Latency {
        of: Time,
        /// For service and response times, the endpoint. `None` means all.
        endpoint: Option<Endpoint>,
        /// For service and response times, the outcome of the measured requests.
        outcome: Outcome,
        /// The percentile, above 1 and at most 100.
        percentile: f64,
        at_most: Duration,
        during: TimeRange,
    },
    /// A limit on the number of requests with an outcome.
    Count {
        /// `None` means all endpoints.
        endpoint: Option<Endpoint>,
        outcome: Outcome,
        limit: Limit<u64>,
        during: TimeRange,
    },
    /// A limit on the share of an endpoint's requests with an outcome.
    Share {
        endpoint: Endpoint,
        outcome: Outcome,
        limit: Limit<Share>,
        during: TimeRange,
    },
    /// A limit on the rate of successful requests.
    Throughput {
        endpoint: Endpoint,
        /// Successes per second.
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

/// The limit on the number of requests in the busiest second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum PeakLimit {
    /// A multiple of the mean rate in a baseline period.
    Times(f64, TimeRange),
    /// A share of the fleet size.
    OfFleet(Share),
}

/// A limit on a number.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Limit<T> {
    AtLeast(T),
    AtMost(T),
    Exactly(T),
}

/// A count, or all of a total that is known only at the end of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Headcount {
    All,
    Count(u64),
}

/// The metrics on which expectations are evaluated.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    /// The measurement window.
    pub window: Window,
    /// The number of agents in the scenario, including those of a lost shard.
    pub agents: u64,
    /// The number of agents that can update themselves, which excludes check-in hosts.
    pub updatable: u64,
    pub account: &'a RequestCounters,
    /// The latencies in the measurement window.
    pub samples: &'a Samples,
    /// Separate samples for each time range that an expectation names.
    pub excerpts: &'a [WindowMetrics],
    pub series: &'a Series,
    pub fleet: &'a Fleet,
}

impl<'a> From<&'a RunResult> for Evidence<'a> {
    fn from(result: &'a RunResult) -> Self {
        Evidence {
            window: result.run.window,
            agents: result.populations.iter().map(|part| part.count).sum(),
            updatable: (result.populations.iter())
                .filter(|part| part.protocol == Protocol::Pbx)
                .map(|part| part.count)
                .sum(),
            account: &result.account,
            samples: &result.samples,
            excerpts: &result.excerpts,
            series: &result.series,
            fleet: &result.fleet,
        }
    }
}

impl Expectation {
    pub(crate) fn from_raw(
        raw: raw::Expect,
        location: &Located<()>,
        duration: Option<&Located<Duration>>,
        counts: &[(String, u64)],
        reader: &mut Reader,
    ) -> Option<Self> {
        use raw::Expect as Raw;
        let (allow_empty, population) = match &raw {
            Raw::Latency(spec) => (&spec.allow_empty, &spec.population),
            Raw::Count(spec) => (&spec.allow_empty, &spec.population),
            Raw::Share(spec) => (&spec.allow_empty, &spec.population),
            Raw::Throughput(spec) => (&spec.allow_empty, &spec.population),
            Raw::Enrolled(spec) => (&spec.allow_empty, &spec.population),
            Raw::Convergence(spec) => (&spec.allow_empty, &spec.population),
            Raw::Staleness(spec) => (&spec.allow_empty, &spec.population),
            Raw::SyncDeficit(spec) => (&spec.allow_empty, &spec.population),
            Raw::Operations(spec) => (&spec.allow_empty, &spec.population),
            Raw::Updated(spec) => (&spec.allow_empty, &spec.population),
            Raw::Results(spec) => (&spec.allow_empty, &spec.population),
            Raw::Recovery(spec) => (&spec.allow_empty, &spec.population),
            Raw::Agents(spec) => (&spec.allow_empty, &spec.population),
            Raw::Retries(spec) => (&spec.allow_empty, &spec.population),
            Raw::Peak(spec) => (&spec.allow_empty, &spec.population),
            Raw::DuplicateIdentities(spec) => (&spec.allow_empty, &spec.population),
        };
        let allow_empty = allow_empty.clone().or(false);
        let names = || counts.iter().map(|(name, _)| name.as_str());
        if let Some(name) = population.valid()
            && !names().any(|known| known == name.value.0)
        {
            let message = format!("there is no population `{}`", name.value.0);
            reader.report_at(name, message, Some(suggest(&name.value.0, names())));
        }
        let population = population.valid().map(|name| name.value.0.clone());
        let counts = counts
            .iter()
            .filter(|(name, _)| population.as_ref().is_none_or(|named| named == name));
        let agents = counts.map(|(_, count)| count).sum();
        Some(Expectation {
            expected: Expected::from_raw(raw, location, duration, reader)?,
            allow_empty: allow_empty?,
            population,
            agents,
        })
    }
}

impl Expected {
    fn from_raw(
        raw: raw::Expect,
        location: &Located<()>,
        duration: Option<&Located<Duration>>,
        reader: &mut Reader,
    ) -> Option<Self> {
        use raw::Expect as Raw;
        Some(match raw {
            Raw::Latency(spec) => {
                let spec = *spec;
                check_latency(&spec, reader);
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                Expected::Latency {
                    of: spec.of.value()?,
                    endpoint: spec.endpoint.optional()?,
                    outcome: spec.outcome.or(Outcome::Ok)?,
                    percentile: spec.percentile.value()?.0,
                    at_most: spec.at_most.value()?.0,
                    during: during?,
                }
            }
            Raw::Count(spec) => {
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                let limit = parse_limit(
                    location,
                    Some(spec.at_least),
                    Some(spec.at_most),
                    Some(spec.exactly),
                    reader,
                );
                Expected::Count {
                    endpoint: spec.endpoint.optional()?,
                    outcome: spec.outcome.value()?,
                    limit: limit?.map(Count::get),
                    during: during?,
                }
            }
            Raw::Share(spec) => {
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                let limit = parse_limit(
                    location,
                    Some(spec.at_least),
                    Some(spec.at_most),
                    None,
                    reader,
                );
                Expected::Share {
                    endpoint: spec.endpoint.value()?,
                    outcome: spec.outcome.value()?,
                    limit: limit?,
                    during: during?,
                }
            }
            Raw::Throughput(spec) => {
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                let limit = parse_limit(
                    location,
                    Some(spec.at_least),
                    Some(spec.at_most),
                    None,
                    reader,
                );
                Expected::Throughput {
                    endpoint: spec.endpoint.value()?,
                    limit: limit?.map(|rate| rate.0),
                    during: during?,
                }
            }
            Raw::Enrolled(spec) => Expected::Enrolled {
                limit: parse_limit(
                    location,
                    Some(spec.at_least),
                    None,
                    Some(spec.exactly),
                    reader,
                )?,
            },
            Raw::Convergence(spec) => {
                check_nonzero_share(&spec.share, reader);
                Expected::Convergence {
                    share: spec.share.value()?,
                    within: spec.within.value()?.0,
                }
            }
            Raw::Staleness(spec) => {
                if let (Some(at_most), Some(duration)) = (spec.at_most.valid(), duration) {
                    let is_whole_run = at_most.value.0 >= duration.value;
                    check_can_fail(is_whole_run, &at_most.location_with(duration), reader);
                }
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                Expected::Staleness {
                    percentile: spec.percentile.or(Percentile(100.0))?.0,
                    at_most: spec.at_most.value()?.0,
                    during: during?,
                }
            }
            Raw::SyncDeficit(spec) => {
                if let Some(at_most) = spec.at_most.valid() {
                    check_can_fail(at_most.value.is_max(), at_most, reader);
                }
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                Expected::SyncDeficit {
                    at_most: spec.at_most.value()?,
                    during: during?,
                }
            }
            Raw::Operations(spec) => {
                let spec = *spec;
                let limit = parse_limit(
                    location,
                    Some(spec.at_least),
                    Some(spec.at_most),
                    Some(spec.exactly),
                    reader,
                );
                Expected::Operations {
                    kind: spec.kind.value()?,
                    state: spec.state.value()?,
                    limit: limit?,
                }
            }
            Raw::Updated(spec) => {
                let limit = parse_limit(
                    location,
                    Some(spec.at_least),
                    Some(spec.at_most),
                    Some(spec.exactly),
                    reader,
                );
                Expected::Updated {
                    to: spec.to.value()?,
                    limit: limit?,
                }
            }
            Raw::Results(spec) => Expected::Results {
                once: spec.once.value()?,
            },
            Raw::Recovery(spec) => {
                check_recovery(&spec, duration, reader);
                check_nonzero_share(&spec.share, reader);
                Expected::Recovery {
                    after: spec.after.value()?.0,
                    share: spec.share.or(Share::ALL)?,
                    within: spec.within.value()?.0,
                }
            }
            Raw::Agents(spec) => {
                check_seconds(location, duration, reader);
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                let limit = parse_limit(
                    location,
                    Some(spec.at_least),
                    Some(spec.at_most),
                    None,
                    reader,
                );
                Expected::Agents {
                    state: spec.state.value()?,
                    limit: limit?,
                    during: during?,
                }
            }
            Raw::Retries(spec) => {
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                Expected::Retries {
                    endpoint: spec.endpoint.optional()?,
                    at_most: spec.at_most.value()?.0,
                    during: during?,
                }
            }
            Raw::Peak(spec) => {
                let spec = *spec;
                check_seconds(location, duration, reader);
                let during = TimeRange::from_raw(spec.from, spec.to, duration, reader);
                let steady = parse_baseline(spec.steady, &spec.at_most_of_fleet, duration, reader)?;
                let times = spec.at_most.map(|times| PeakLimit::Times(times.0, steady));
                let of_fleet = spec.at_most_of_fleet.map(PeakLimit::OfFleet);
                let limits = vec![("at_most", times), ("at_most_of_fleet", of_fleet)];
                Expected::Peak {
                    at_most: exactly_one(location, limits, reader)?,
                    during: during?,
                }
            }
            Raw::DuplicateIdentities(spec) => Expected::DuplicateIdentities {
                at_most: spec.at_most.value()?.get(),
            },
        })
    }

    /// The expectation's time range. It is unbounded for kinds that cannot have one.
    pub(crate) fn during(&self) -> TimeRange {
        match self {
            Expected::Latency { during, .. }
            | Expected::Count { during, .. }
            | Expected::Share { during, .. }
            | Expected::Throughput { during, .. }
            | Expected::Staleness { during, .. }
            | Expected::SyncDeficit { during, .. }
            | Expected::Agents { during, .. }
            | Expected::Retries { during, .. }
            | Expected::Peak { during, .. } => *during,
            Expected::Enrolled { .. }
            | Expected::Convergence { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::Recovery { .. }
            | Expected::DuplicateIdentities { .. } => TimeRange::default(),
        }
    }

    /// A human-readable description.
    pub fn text(&self) -> String {
        format!("{}{}", self.during(), self.text_without_range())
    }

    /// The description without the time range.
    fn text_without_range(&self) -> String {
        match self {
            Expected::Latency {
                of,
                endpoint,
                outcome,
                percentile,
                at_most,
                ..
            } => {
                let at_most = Micros::from(*at_most);
                let requests = requests(*endpoint);
                match of {
                    Time::Lateness => {
                        format!("{percentile} % of requests start at most {at_most} late")
                    }
                    Time::Connect => {
                        format!("{percentile} % of connections are made within {at_most}")
                    }
                    Time::Service => {
                        format!(
                            "{percentile} % of {requests} end `{outcome}` within {at_most} of being sent"
                        )
                    }
                    Time::Response => {
                        format!(
                            "{percentile} % of {requests} with outcome `{outcome}` finish within {at_most} of being due"
                        )
                    }
                }
            }
            Expected::Count {
                endpoint,
                outcome,
                limit,
                ..
            } => {
                let amount = limit.describe(|count| grouped(*count));
                format!("{amount} {} end `{outcome}`", requests(*endpoint))
            }
            Expected::Share {
                endpoint,
                outcome,
                limit,
                ..
            } => {
                let amount = limit.describe(ToString::to_string);
                format!("{amount} of {} end `{outcome}`", requests(Some(*endpoint)))
            }
            Expected::Throughput {
                endpoint, limit, ..
            } => {
                let amount = limit.describe(|rate| Quantity::PerSecond(*rate).to_string());
                format!("{amount} of {} succeed", requests(Some(*endpoint)))
            }
            Expected::Enrolled { limit } => {
                format!("{} agents are enrolled", limit.describe_count())
            }
            Expected::Convergence { share, within } => {
                let within = Micros::from(*within);
                format!("{share} of the agents apply a new document within {within}")
            }
            Expected::Staleness {
                percentile,
                at_most,
                ..
            } => {
                let at_most = Micros::from(*at_most);
                match *percentile >= 100.0 {
                    true => {
                        format!("no agent goes longer than {at_most} without a successful sync")
                    }
                    false => format!(
                        "{percentile} % of the gaps between successful syncs are at most {at_most}"
                    ),
                }
            }
            Expected::SyncDeficit { at_most, .. } => {
                format!("at most {at_most} of the expected syncs are missing")
            }
            Expected::Operations { kind, state, limit } => {
                format!(
                    "{} `{kind}` operations end as `{state}`",
                    limit.describe_count()
                )
            }
            Expected::Updated { to, limit } => {
                format!(
                    "{} agents have updated themselves to {to}",
                    limit.describe_count()
                )
            }
            Expected::Results { once } => {
                let amount = Limit::Exactly(*once).describe_count();
                format!("{amount} operation results reach the portal exactly once")
            }
            Expected::Recovery {
                after,
                share,
                within,
            } => {
                let (after, within) = (Micros::from(*after), Micros::from(*within));
                format!("after {after}, {share} of the agents recover within {within}")
            }
            Expected::Agents { state, limit, .. } => {
                let never = match limit {
                    Limit::AtMost(share) => format!("more than {share}"),
                    Limit::AtLeast(share) | Limit::Exactly(share) => format!("less than {share}"),
                };
                format!("at no time are {never} of the agents `{}`", state.label())
            }
            Expected::Retries {
                endpoint, at_most, ..
            } => {
                let ratio = Quantity::Ratio(*at_most);
                let requests = requests(*endpoint);
                format!("there are at most {ratio} as many {requests} as successes")
            }
            Expected::Peak { at_most, .. } => match at_most {
                PeakLimit::Times(times, steady) => {
                    let (ratio, steady) = (Quantity::Ratio(*times), steady.to_string());
                    let text = format!("the peak rate is at most {ratio} the mean rate {steady}");
                    format!("{}, allowing for randomness", text.trim_end())
                }
                PeakLimit::OfFleet(share) => {
                    format!(
                        "at most {share} of the agents send in any second, allowing for randomness"
                    )
                }
            },
            Expected::DuplicateIdentities { at_most: 0 } => {
                "no agent has a duplicate identity".to_owned()
            }
            Expected::DuplicateIdentities { at_most } => {
                format!("at most {} identities are duplicates", grouped(*at_most))
            }
        }
    }

    /// Describes the period that the measured value covers.
    fn period_text(&self, evidence: &Evidence<'_>) -> String {
        match self {
            Expected::Recovery { after, within, .. } => {
                let (after, until) = (Micros::from(*after), Micros::from(*after + *within));
                format!("{} to {}", after.format_elapsed(), until.format_elapsed())
            }
            _ if self.covers_partial_run() => {
                let window = self.window(evidence.window);
                format!(
                    "{} to {}",
                    window.from.format_elapsed(),
                    window.until.format_elapsed()
                )
            }
            Expected::Enrolled { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::DuplicateIdentities { .. } => "at the end".to_owned(),
            _ => "whole run".to_owned(),
        }
    }

    /// Whether the measured value covers only part of the run, for example because it excludes the
    /// warm-up.
    fn covers_partial_run(&self) -> bool {
        match self {
            Expected::Latency { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Agents { .. }
            | Expected::Recovery { .. }
            | Expected::Retries { .. }
            | Expected::Peak { .. } => true,
            Expected::Count { during, .. } | Expected::Staleness { during, .. } => {
                !during.is_unbounded()
            }
            Expected::Convergence { .. }
            | Expected::Enrolled { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::DuplicateIdentities { .. } => false,
        }
    }
}

impl<T> Limit<T> {
    /// Converts the limit's value.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Limit<U> {
        match self {
            Limit::AtLeast(limit) => Limit::AtLeast(convert(limit)),
            Limit::AtMost(limit) => Limit::AtMost(convert(limit)),
            Limit::Exactly(limit) => Limit::Exactly(convert(limit)),
        }
    }

    fn describe(&self, format_value: impl Fn(&T) -> String) -> String {
        match self {
            Limit::AtLeast(limit) => format!("at least {}", format_value(limit)),
            Limit::AtMost(limit) => format!("at most {}", format_value(limit)),
            Limit::Exactly(limit) => format!("exactly {}", format_value(limit)),
        }
    }
}

impl Limit<Quantity> {
    fn bound(self) -> Bound {
        match self {
            Limit::AtLeast(limit) => Bound::AtLeast(limit),
            Limit::AtMost(limit) => Bound::AtMost(limit),
            Limit::Exactly(limit) => Bound::Exactly(limit),
        }
    }
}

impl Limit<Headcount> {
    fn describe_count(&self) -> String {
        match self {
            Limit::AtLeast(Headcount::All) | Limit::Exactly(Headcount::All) => "all".to_owned(),
            Limit::AtMost(Headcount::All) => "any number of".to_owned(),
            limit => limit.describe(|headcount| match headcount {
                Headcount::All => "all".to_owned(),
                Headcount::Count(count) => grouped(*count),
            }),
        }
    }
}

impl Headcount {
    /// Resolves the count, given the total.
    pub const fn of(self, total: u64) -> u64 {
        match self {
            Headcount::All => total,
            Headcount::Count(count) => count,
        }
    }
}

fn requests(endpoint: Option<Endpoint>) -> String {
    match endpoint {
        Some(endpoint) => format!("{} requests", endpoint.label()),
        None => "requests".to_owned(),
    }
}

/// Reports keys that do not apply to the selected kind of latency.
fn check_latency(raw: &raw::Latency, reader: &mut Reader) {
    let Some(of) = raw.of.valid() else { return };
    if let Time::Lateness | Time::Connect = of.value {
        let endpoint = raw.endpoint.valid().map(Located::location);
        let outcome = raw.outcome.valid().map(Located::location);
        for location in endpoint.into_iter().chain(outcome) {
            let message = "does not apply: lateness and connect time are not measured per endpoint";
            reader.report_at(&location, message, None);
        }
    }
}

/// Reports an error if the run is too long for per-second data to be stored.
fn check_seconds(
    location: &Located<()>,
    duration: Option<&Located<Duration>>,
    reader: &mut Reader,
) {
    let max_duration = Duration::from(FULL_RESOLUTION_MAX);
    if let Some(duration) = duration.filter(|duration| duration.value > max_duration) {
        let max_duration = duration_text(max_duration);
        let message =
            format!("needs per-second data, which is stored only for runs of up to {max_duration}");
        let suggestion =
            Suggestion::Write(format!("duration = \"{max_duration}\", or leave it out"));
        reader.report_at(&location.location_with(duration), message, Some(suggestion));
    }
}

/// Reports a recovery deadline after the end of the run, which could not be evaluated.
fn check_recovery(raw: &raw::Recovery, duration: Option<&Located<Duration>>, reader: &mut Reader) {
    let (Some(after), Some(duration)) = (raw.after.valid(), duration) else {
        return;
    };
    let Some(remaining) = duration
        .value
        .checked_sub(after.value.0)
        .filter(|remaining| !remaining.is_zero())
    else {
        return report_after_end(&after.location(), after.value.0, duration, reader);
    };
    if let Some(within) = raw.within.valid()
        && within.value.0 > remaining
    {
        let message = format!(
            "ends {} after the start, but the run ends after {}",
            duration_text(after.value.0 + within.value.0),
            duration_text(duration.value)
        );
        let suggestion =
            Suggestion::Write(format!("\"{}\", or run longer", duration_text(remaining)));
        reader.report_at(&within.location_with(duration), message, Some(suggestion));
    }
}

/// Parses the baseline period of a peak, and reports it if the limit needs no baseline.
fn parse_baseline(
    raw: Slot<raw::Steady>,
    of_fleet: &Slot<Share>,
    duration: Option<&Located<Duration>>,
    reader: &mut Reader,
) -> Option<TimeRange> {
    if let (Some(steady), Some(_)) = (raw.valid(), of_fleet.valid()) {
        let message = "cannot be combined with `at_most_of_fleet`, which needs no baseline";
        reader.report_at(steady, message, None);
    }
    match raw.optional()? {
        None => Some(TimeRange::default()),
        Some(steady) => TimeRange::from_raw(steady.from, steady.to, duration, reader),
    }
}

/// Returns the single limit that is set. An argument is `None` if the expectation has no such key.
fn parse_limit<T: Bounded>(
    location: &Located<()>,
    at_least: Option<Slot<T>>,
    at_most: Option<Slot<T>>,
    exactly: Option<Slot<T>>,
    reader: &mut Reader,
) -> Option<Limit<T>> {
    let keys = [
        ("at_least", at_least.map(|slot| slot.map(Limit::AtLeast))),
        ("at_most", at_most.map(|slot| slot.map(Limit::AtMost))),
        ("exactly", exactly.map(|slot| slot.map(Limit::Exactly))),
    ];
    let keys = keys
        .into_iter()
        .filter_map(|(key, slot)| Some((key, slot?)));
    let limit = exactly_one(location, keys.collect(), reader)?;
    let always_passes = match &limit {
        Limit::AtLeast(min) => min.is_min(),
        Limit::AtMost(max) => max.is_max(),
        Limit::Exactly(_) => false,
    };
    check_can_fail(always_passes, location, reader);
    Some(limit)
}

/// Reports a minimum share of zero.
fn check_nonzero_share(share: &Slot<Share>, reader: &mut Reader) {
    if let Some(share) = share.valid() {
        check_can_fail(share.value.is_min(), share, reader);
    }
}

/// Reports a limit that can never fail.
fn check_can_fail<T>(always_passes: bool, at: &Located<T>, reader: &mut Reader) {
    if always_passes {
        let message = "can never fail";
        reader.report_at(at, message, None);
    }
}

/// A numeric type with a minimum or a maximum value.
trait Bounded {
    fn is_min(&self) -> bool;

    fn is_max(&self) -> bool {
        false
    }
}

impl Bounded for raw::Number {
    fn is_min(&self) -> bool {
        self.get() == 0
    }
}

impl Bounded for Rate {
    fn is_min(&self) -> bool {
        false
    }
}

impl Bounded for Share {
    fn is_min(&self) -> bool {
        *self == Share::NONE
    }

    fn is_max(&self) -> bool {
        *self == Share::ALL
    }
}

impl Bounded for Headcount {
    fn is_min(&self) -> bool {
        *self == Headcount::Count(0)
    }

    fn is_max(&self) -> bool {
        *self == Headcount::All
    }
}

/// Returns the value of the one key that is set, and reports an error unless there is exactly one.
fn exactly_one<T>(
    location: &Located<()>,
    keys: Vec<(&str, Slot<T>)>,
    reader: &mut Reader,
) -> Option<T> {
    if keys.iter().any(|(_, slot)| slot.is_invalid()) {
        return None;
    }
    let expected_keys: Vec<&str> = keys.iter().map(|(key, _)| *key).collect();
    let mut raw = keys.into_iter().filter_map(|(_, slot)| slot.value());
    match (raw.next(), raw.next()) {
        (Some(limit), None) => Some(limit),
        (None, _) => {
            let message = format!(
                "has no limit: expected {}",
                join_alternatives(&expected_keys)
            );
            reader.report_at(location, message, None);
            None
        }
        (Some(_), Some(_)) => {
            let message = "has several limits: write an expectation for each";
            reader.report_at(location, message, None);
            None
        }
    }
}

impl_keyword!(
    Time,
    "time",
    vec![
        ("lateness", Time::Lateness),
        ("connect", Time::Connect),
        ("service", Time::Service),
        ("response", Time::Response),
    ]
);

impl FromToml for Headcount {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "all" => Some(Headcount::All),
            DeValue::String(text) => {
                let message = format!("unknown value `{}`", sanitize(text));
                reader.report(node, message, Some(suggest(text, ["all"])));
                None
            }
            _ => raw::Number::read(node, reader).map(|count| Headcount::Count(count.get())),
        }
    }

    fn schema() -> Value {
        json!({ "oneOf": [raw::Number::schema(), { "const": "all" }] })
    }
}

#[cfg(test)]
mod tests {
    use protocol::problem::ProblemCode;
    use record::Evaluation;
    use record::agents::AgentName;
    use record::fleet::Kind;
    use record::offenders::Offenders;
    use record::recorder::Recorder;
    use record::samples::Sample;
    use record::verdict::Verdict;

    use super::*;

    const WINDOW: Window = Window {
        from: Micros::from_seconds(10),
        until: Micros::from_seconds(110),
    };
    const REPLAYED: Outcome = Outcome::Problem(ProblemCode::Replayed);

    fn node(number: u64) -> impl Fn() -> AgentName {
        move || AgentName {
            cluster: "c".to_owned(),
            node: format!("n-{number}"),
        }
    }

    struct Run {
        recorder: Recorder,
        fleet: Fleet,
    }

    impl Run {
        fn empty() -> Self {
            Run {
                recorder: Recorder::new(WINDOW),
                fleet: Fleet::default(),
            }
        }

        /// 99 syncs that succeed after 5 ms and one that is rejected as a replay, all started 2 ms
        /// late, in seconds 10 to 109. A burst of 50 enrollments precedes them. Nine of ten agents
        /// are enrolled, and the second of two documents misses one agent.
        fn typical() -> Self {
            let mut run = Run::empty();
            for second in 0..100_u64 {
                let outcome = if second == 50 { REPLAYED } else { Outcome::Ok };
                run.request(Endpoint::Sync, outcome, 10 + second, 5);
                // Nine of ten agents are healthy, and eight from 70 s on.
                let (at, healthy) = (Micros::from_seconds(10 + second), 9 - second / 60);
                run.recorder.gauge(Gauge::Healthy, at, healthy);
                run.recorder.gauge(Gauge::InFlight, at, second / 60);
                run.recorder.gauge(Gauge::Down, at, 10 - healthy);
            }
            for _ in 0..50 {
                run.request(Endpoint::Enroll, Outcome::Ok, 1, 700);
            }
            run.fleet.agents = 10;
            run.fleet.enrolled = 9;
            run.fleet.syncs.expected_millionths = 110_000_000;
            run.fleet.syncs.missing_millionths = 11_000_000;
            for seconds in [5, 30, 31] {
                run.fleet.syncs.staleness.gap(Micros::from_seconds(seconds));
            }
            run.fleet.convergence.owed = 20;
            for seconds in 1..=19 {
                let latencies = &mut run.fleet.convergence.reached;
                latencies.record(Micros::from_seconds(seconds));
            }
            run.fleet.syncs.missing.record(Micros::ZERO, node(4));
            for _ in 0..8 {
                run.fleet
                    .operation(&OperationKind::SnapshotSave, OperationEnd::Succeeded);
            }
            run.fleet
                .operation(&OperationKind::SnapshotSave, OperationEnd::Failed);
            let saves = &mut run.fleet.unsuccessful[Kind::from(&OperationKind::SnapshotSave)];
            saves[OperationEnd::Failed].record_at(Micros::from_seconds(60), Micros::ZERO, node(5));
            run
        }

        fn request(&mut self, endpoint: Endpoint, outcome: Outcome, second: u64, ms: u64) {
            let intended = Micros::from_seconds(second);
            let started = intended + Micros::from_ms(2);
            self.recorder.planned(endpoint, intended);
            self.recorder.started(endpoint, started);
            self.recorder.ended(&Sample {
                endpoint,
                outcome,
                intended,
                started,
                first_byte_out: Some(started + Micros::from_ms(1)),
                ended: intended + Micros::from_ms(ms),
                connect: None,
            });
        }

        fn evaluate(&self, expected: Expected) -> Evaluation {
            let mut recorder = self.recorder.clone();
            let recorded = recorder.metrics();
            let evidence = Evidence {
                window: WINDOW,
                agents: self.fleet.agents,
                updatable: self.fleet.agents,
                account: &recorded.account,
                samples: &recorded.samples,
                excerpts: &recorded.excerpts,
                series: &recorded.series,
                fleet: &self.fleet,
            };
            let expectation = Expectation {
                population: None,
                expected,
                allow_empty: false,
                agents: self.fleet.agents,
            };
            expectation.evaluate(&evidence)
        }
    }

    fn latency_of(of: Time, percentile: f64, at_most_ms: u64) -> Expected {
        Expected::Latency {
            of,
            endpoint: Some(Endpoint::Sync),
            outcome: Outcome::Ok,
            percentile,
            at_most: Duration::from_millis(at_most_ms),
            during: TimeRange::default(),
        }
    }

    fn share(share: f64) -> Share {
        Share::new(share).unwrap()
    }

    /// One row per kind of expectation: a passing limit, a narrowly failing one, and the failure
    /// message.
    fn rows() -> Vec<(Expected, Expected, &'static str)> {
        use Limit::{AtLeast, AtMost, Exactly};
        let secs = Duration::from_secs;
        let during = TimeRange::default();
        let count = |limit| Expected::Count {
            endpoint: Some(Endpoint::Sync),
            outcome: REPLAYED,
            limit,
            during,
        };
        let share_of = |limit| Expected::Share {
            endpoint: Endpoint::Sync,
            outcome: Outcome::Ok,
            limit,
            during,
        };
        let throughput = |limit| Expected::Throughput {
            endpoint: Endpoint::Sync,
            limit,
            during,
        };
        let converged = |within| Expected::Convergence {
            share: share(0.9),
            within: secs(within),
        };
        let saved = |state, limit| Expected::Operations {
            kind: OperationKind::SnapshotSave,
            state,
            limit,
        };
        let agents = |state, limit| Expected::Agents {
            state,
            limit,
            during,
        };
        let healthy = |limit| agents(Gauge::Healthy, limit);
        let missing = |at_most| Expected::SyncDeficit {
            at_most: share(at_most),
            during,
        };
        let stale = |at_most| Expected::Staleness {
            percentile: 100.0,
            at_most: secs(at_most),
            during,
        };
        vec![
            (
                latency_of(Time::Response, 99.0, 5),
                latency_of(Time::Response, 99.0, 4),
                "99 % of sync requests with outcome `ok` finish within 4 ms of being due: 5 ms (10 s to 110 s), broken first at 10 s",
            ),
            (
                latency_of(Time::Service, 50.0, 2),
                latency_of(Time::Service, 50.0, 1),
                "50 % of sync requests end `ok` within 1 ms of being sent: 2 ms (10 s to 110 s), broken first at 10 s",
            ),
            (
                latency_of(Time::Lateness, 99.9, 2),
                latency_of(Time::Lateness, 99.9, 1),
                "99.9 % of requests start at most 1 ms late: 2 ms (10 s to 110 s), broken first at 10 s",
            ),
            (
                count(Exactly(1)),
                count(AtMost(0)),
                "at most 0 sync requests end `replayed`: 1 (whole run), broken first at 60 s",
            ),
            (
                share_of(AtLeast(share(0.99))),
                share_of(AtLeast(share(0.999))),
                "at least 99.9 % of sync requests end `ok`: 99 % (10 s to 110 s), broken first at 60 s",
            ),
            (
                throughput(AtLeast(0.99)),
                throughput(AtLeast(1.0)),
                "at least 1/s of sync requests succeed: 0.99/s (10 s to 110 s), broken first at 60 s",
            ),
            (
                Expected::Enrolled {
                    limit: AtLeast(Headcount::Count(9)),
                },
                Expected::Enrolled {
                    limit: Exactly(Headcount::All),
                },
                "all agents are enrolled: 9 of 10 (at the end)",
            ),
            (
                converged(18),
                converged(17),
                "90 % of the agents apply a new document within 17 s: 85 % (whole run)",
            ),
            (
                stale(31),
                stale(30),
                "no agent goes longer than 30 s without a successful sync: 31 s (whole run)",
            ),
            (
                missing(0.1),
                missing(0.09),
                "at most 9 % of the expected syncs are missing: 10 % (10 s to 110 s), broken by n-4",
            ),
            (
                saved(OperationEnd::Succeeded, Exactly(Headcount::Count(8))),
                saved(OperationEnd::Succeeded, Exactly(Headcount::All)),
                "all `snapshot.save` operations end as `succeeded`: 8 of 9 (at the end), broken first at 60 s, by n-5",
            ),
            (
                saved(OperationEnd::Failed, AtMost(Headcount::Count(1))),
                saved(OperationEnd::Failed, AtMost(Headcount::Count(0))),
                "at most 0 `snapshot.save` operations end as `failed`: 1 of 9 (at the end), broken first at 60 s, by n-5",
            ),
            (
                healthy(AtLeast(share(0.8))),
                healthy(AtLeast(share(0.81))),
                "at no time are less than 81 % of the agents `healthy`: 80 % (10 s to 110 s), broken first at 70 s",
            ),
            (
                healthy(AtMost(share(0.9))),
                healthy(AtMost(share(0.89))),
                "at no time are more than 89 % of the agents `healthy`: 90 % (10 s to 110 s), broken first at 10 s",
            ),
            (
                agents(Gauge::InFlight, AtMost(share(0.1))),
                agents(Gauge::InFlight, AtMost(share(0.09))),
                "at no time are more than 9 % of the agents `in_flight`: 10 % (10 s to 110 s), broken first at 70 s",
            ),
        ]
    }

    #[test]
    fn each_kind_passes_and_fails_at_its_limit() {
        let run = Run::typical();
        for (passing, failing, line) in rows() {
            let passed = run.evaluate(passing);
            assert_eq!(passed.verdict, Verdict::Pass, "{passed}");
            let failed = run.evaluate(failing);
            assert_eq!(failed.to_string(), format!("fail    {line}"));
        }
        let mut duplicated = Run::typical();
        let duplicates = |at_most| Expected::DuplicateIdentities { at_most };
        assert_eq!(duplicated.evaluate(duplicates(0)).verdict, Verdict::Pass);
        duplicated.fleet.duplicate_identities = 1;
        assert_eq!(
            duplicated.evaluate(duplicates(0)).to_string(),
            "fail    no agent has a duplicate identity: 1 (at the end)"
        );
    }

    // case L18: an expectation without data never passes.
    #[test]
    fn missing_data_never_passes() {
        let run = Run::empty();
        let duplicates = Expected::DuplicateIdentities { at_most: 0 };
        let rows = rows()
            .into_iter()
            .flat_map(|(passing, failing, _)| [passing, failing]);
        for expected in rows.chain([duplicates]) {
            let evaluation = run.evaluate(expected);
            assert_eq!(evaluation.verdict, Verdict::NoData, "{evaluation}");
            assert_eq!(evaluation.figure, None, "{evaluation}");
        }
    }

    // case L10: timeouts count in the failure share, but not in the percentiles of successes.
    #[test]
    fn timeouts_count_as_failures_not_as_latency() {
        let mut run = Run::typical();
        for _ in 0..100 {
            run.request(Endpoint::Sync, Outcome::TimedOutAnswer, 60, 30_000);
        }
        let ok = latency_of(Time::Response, 100.0, 5);
        assert_eq!(run.evaluate(ok).verdict, Verdict::Pass);
        let failed = Expected::Share {
            endpoint: Endpoint::Sync,
            outcome: Outcome::TimedOutAnswer,
            limit: Limit::Exactly(share(0.5)),
            during: TimeRange::default(),
        };
        assert_eq!(run.evaluate(failed).verdict, Verdict::Pass);
    }

    // A portal that stalls every request has a throughput of zero.
    #[test]
    fn stalled_requests_give_zero_throughput() {
        let throughput = |limit| Expected::Throughput {
            endpoint: Endpoint::Sync,
            limit,
            during: TimeRange::default(),
        };
        let mut run = Run::empty();
        let expectations = [Limit::AtLeast(1.0), Limit::AtMost(1.0)].map(throughput);
        let verdicts = |run: &Run| {
            expectations
                .clone()
                .map(|expected| run.evaluate(expected).verdict)
        };
        assert_eq!(verdicts(&run), [Verdict::NoData; 2]);
        run.recorder
            .planned(Endpoint::Sync, Micros::from_seconds(20));
        run.recorder
            .started(Endpoint::Sync, Micros::from_seconds(20));
        assert_eq!(verdicts(&run), [Verdict::Fail, Verdict::NoData]);
    }

    #[test]
    fn failure_names_time_and_agents() {
        let mut run = Run::typical();
        let during = TimeRange::default();
        let none = Expected::Count {
            endpoint: Some(Endpoint::Sync),
            outcome: REPLAYED,
            limit: Limit::AtMost(0),
            during,
        };
        let all = Expected::Share {
            endpoint: Endpoint::Sync,
            outcome: Outcome::Ok,
            limit: Limit::AtLeast(Share::ALL),
            during,
        };
        let until_90s = TimeRange {
            to: Some(Duration::from_secs(90)),
            ..during
        };
        let none_in_range = Expected::Count {
            endpoint: None,
            outcome: REPLAYED,
            limit: Limit::AtMost(0),
            during: until_90s,
        };
        run.recorder = (run.recorder).with_windows(none_in_range.excerpt(WINDOW));
        run.request(Endpoint::Sync, REPLAYED, 60, 5);
        let fast = latency_of(Time::Response, 100.0, 4);
        let healthy = |limit| Expected::Agents {
            state: Gauge::Healthy,
            limit,
            during,
        };
        for (expected, suffix) in [
            (none, ", broken first at 60 s, by n-7"),
            (all, ", broken first at 60 s, by n-8"),
            (none_in_range, ", broken first at 60 s, by n-9"),
            (fast, ", by n-10"),
            (
                healthy(Limit::AtLeast(share(0.81))),
                ", broken first at 70 s, by n-11",
            ),
            (
                healthy(Limit::AtMost(share(0.89))),
                ", broken first at 10 s, by n-12",
            ),
            (
                Expected::Convergence {
                    share: Share::ALL,
                    within: Duration::from_secs(17),
                },
                ", broken first at 33 s, by n-13",
            ),
            (
                Expected::Staleness {
                    percentile: 100.0,
                    at_most: Duration::from_secs(30),
                    during,
                },
                ", broken first at 33 s, by n-14",
            ),
        ] {
            let criterion = expected.violation_criterion(WINDOW).unwrap();
            let mut offenders = Offenders::of(criterion);
            let number = 7 + run.fleet.unwanted.len() as u64;
            let at = Micros::from_seconds(33);
            offenders.agents.record_at(at, Micros::ZERO, node(number));
            run.fleet.unwanted.push(offenders);
            let message = run.evaluate(expected).to_string();
            assert!(message.ends_with(suffix), "{message}");
        }
    }

    #[test]
    fn shares_exclude_aborted_requests() {
        let mut run = Run::empty();
        run.request(Endpoint::Sync, Outcome::Aborted, 60, 1);
        let all_ok = Expected::Share {
            endpoint: Endpoint::Sync,
            outcome: Outcome::Ok,
            limit: Limit::AtLeast(Share::ALL),
            during: TimeRange::default(),
        };
        assert_eq!(run.evaluate(all_ok.clone()).verdict, Verdict::NoData);
        run.request(Endpoint::Sync, Outcome::Ok, 60, 5);
        assert_eq!(run.evaluate(all_ok).verdict, Verdict::Pass);
    }

    #[test]
    fn counts_default_to_whole_run_and_all_endpoints() {
        let run = Run::typical();
        let ok = |endpoint, count| Expected::Count {
            endpoint,
            outcome: Outcome::Ok,
            limit: Limit::Exactly(count),
            during: TimeRange::default(),
        };
        for (endpoint, count) in [
            (Some(Endpoint::Enroll), 50),
            (Some(Endpoint::Sync), 99),
            (None, 149),
        ] {
            let evaluation = run.evaluate(ok(endpoint, count));
            assert_eq!(evaluation.verdict, Verdict::Pass, "{evaluation}");
        }
        let never_called = run.evaluate(ok(Some(Endpoint::RotateKey), 0));
        assert_eq!(never_called.verdict, Verdict::NoData);
    }
}
