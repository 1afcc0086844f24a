//! What is expected of a run, and judging it.
//!
//! - this file: what can be expected, how it is read, and how a person says it.
//! - `stretch`: a part of the run, where an expectation names one.
//! - `evaluate`: the verdict on one expectation, during and after a run.
//! - `budget`: whether a running test can still meet it.
//! - `dependency`: which timeline steps an expectation relies on.
//! - `figure`: what came of it, and where it broke.
//! - `chance`: whether that says anything in a small fleet.
//!
//! Each expectation is judged over a finished run, or over one that still goes on, by a pure function of what was
//! counted. Without data there is no pass: an expectation of something that never happened is `no_data`, and fails the
//! run unless it says `allow_empty`. Shares, rates and durations are of the window, warm-up excluded; counts and the
//! fleet's figures are of the whole run, since they answer "how many" and must agree with the account.

mod budget;
mod chance;
mod dependency;
mod evaluate;
mod figure;
mod stretch;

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

pub use self::stretch::Stretch;
use self::stretch::tell_after_end;
use crate::form::leaf::{Count, Percentile, Rate, Word, a_word, duration_text, word};
use crate::form::{At, Node, Reader, Slot, Written, listed};
use crate::mistake::{Suggestion, shown, suggest};
use crate::share::Share;
use crate::written;

/// An expectation.
#[derive(Debug, Clone, PartialEq)]
pub struct Expectation {
    /// A description.
    pub expected: Expected,
    /// Whether it is no fault when there is nothing to judge.
    pub allow_empty: bool,
    /// How many agents it was written for: those that the scenario's file has.
    pub agents: u64,
    /// The population that it is limited to, if any.
    pub population: Option<String>,
}

/// What can be expected.
#[derive(Debug, Clone, PartialEq)]
pub enum Expected {
    /// A percentile of a duration is at most so long.
    Latency {
        /// Which of the four times.
        of: Time,
        /// Of service and response: whose; of all endpoints if none is named.
        endpoint: Option<Endpoint>,
        /// Of service and response: of requests that ended so.
        outcome: Outcome,
        /// The percentile, above 1 and at most 100.
        percentile: f64,
        /// The upper limit.
        at_most: Duration,
        /// In which part of the run.
        during: Stretch,
    },
    /// So many requests ended in some way, over the whole run or a part of it.
    Count {
        /// Whose; of all endpoints if none is named.
        endpoint: Option<Endpoint>,
        /// The request outcome.
        outcome: Outcome,
        /// The count.
        limit: Limit<u64>,
        /// In which part of the run.
        during: Stretch,
    },
    /// Such a share of an endpoint's requests ended in some way.
    Share {
        /// The endpoint.
        endpoint: Endpoint,
        /// The request outcome.
        outcome: Outcome,
        /// Which share.
        limit: Limit<Share>,
        /// In which part of the run.
        during: Stretch,
    },
    /// So many successes a second.
    Throughput {
        /// The endpoint.
        endpoint: Endpoint,
        /// How many a second.
        limit: Limit<f64>,
        /// In which part of the run.
        during: Stretch,
    },
    /// So many agents are enrolled at the end.
    Enrolled {
        /// The count.
        limit: Limit<Headcount>,
    },
    /// Such a share of the agents has a document within such a time of its being set.
    Convergence {
        /// Which share.
        share: Share,
        /// Within which time.
        within: Duration,
    },
    /// Agents are at most so long without a successful sync.
    Staleness {
        /// The percentile of the gaps.
        percentile: f64,
        /// The upper limit.
        at_most: Duration,
        /// In which part of the run.
        during: Stretch,
    },
    /// At most such a part of the expected syncs is missing.
    SyncDeficit {
        /// The largest allowed share.
        at_most: Share,
        /// In which part of the run.
        during: Stretch,
    },
    /// So many operations of a kind stand so at the end.
    Operations {
        /// The operation kind.
        kind: OperationKind,
        /// The operation state.
        state: OperationEnd,
        /// The count.
        limit: Limit<Headcount>,
    },
    /// So many agents have updated themselves to a version, and it stayed.
    Updated {
        /// The agent's version.
        to: AgentVersion,
        /// The count.
        limit: Limit<Headcount>,
    },
    /// The portal has so many results of operations exactly once.
    Results {
        /// The count.
        once: Headcount,
    },
    /// Such a share of the agents is back within such a time of a moment: has had a successful sync since.
    Recovery {
        /// The point in time, since the start of the run.
        after: Duration,
        /// Which share.
        share: Share,
        /// Within which time.
        within: Duration,
    },
    /// At no time a larger or smaller share of the agents is in a state.
    Agents {
        /// The state.
        state: Gauge,
        /// Which share.
        limit: Limit<Share>,
        /// In which part of the run.
        during: Stretch,
    },
    /// There are at most so many requests for each that succeeds.
    Retries {
        /// Whose; of all endpoints if none is named.
        endpoint: Option<Endpoint>,
        /// The count.
        at_most: f64,
        /// In which part of the run.
        during: Stretch,
    },
    /// The busiest second carries at most so much.
    Peak {
        /// How much.
        at_most: PeakLimit,
        /// In which part of the run.
        during: Stretch,
    },
    /// There are at most so many identities beyond one an agent.
    DuplicateIdentities {
        /// The count.
        at_most: u64,
    },
}

/// One of the four times, which are never mixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Time {
    /// Due → started: the generator's.
    Lateness,
    /// Name, TCP and TLS.
    Connect,
    /// First byte out → last byte in.
    Service,
    /// Due → last byte in.
    Response,
}

/// What the busiest second is held against.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum PeakLimit {
    /// So many times the mean second of a steady part of the run.
    Times(f64, Stretch),
    /// Such a part of the agents calls in it.
    OfFleet(Share),
}

/// A limit on a number.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Limit<T> {
    /// No less.
    AtLeast(T),
    /// No more.
    AtMost(T),
    /// Just that.
    Exactly(T),
}

/// A number of members of a whole that is only known at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Headcount {
    /// All of them.
    All,
    /// So many.
    Count(u64),
}

/// What a run has shown so far.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    /// The part of the run that is judged.
    pub window: Window,
    /// Agents that the scenario has; those of a part that was lost are among them.
    pub agents: u64,
    /// Those of them that update themselves: hosts that check in do not.
    pub updatable: u64,
    /// Request counters.
    pub account: &'a RequestCounters,
    /// Durations, inside the window.
    pub samples: &'a Samples,
    /// The same of each part of the run that an expectation names.
    pub excerpts: &'a [WindowMetrics],
    /// Per-second time series.
    pub series: &'a Series,
    /// Fleet-wide counters.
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
    pub(crate) fn from_written(
        written: written::Expect,
        place: &At<()>,
        duration: Option<&At<Duration>>,
        counts: &[(String, u64)],
        reader: &mut Reader,
    ) -> Option<Self> {
        use written::Expect as W;
        let (allow_empty, population) = match &written {
            W::Latency(w) => (&w.allow_empty, &w.population),
            W::Count(w) => (&w.allow_empty, &w.population),
            W::Share(w) => (&w.allow_empty, &w.population),
            W::Throughput(w) => (&w.allow_empty, &w.population),
            W::Enrolled(w) => (&w.allow_empty, &w.population),
            W::Convergence(w) => (&w.allow_empty, &w.population),
            W::Staleness(w) => (&w.allow_empty, &w.population),
            W::SyncDeficit(w) => (&w.allow_empty, &w.population),
            W::Operations(w) => (&w.allow_empty, &w.population),
            W::Updated(w) => (&w.allow_empty, &w.population),
            W::Results(w) => (&w.allow_empty, &w.population),
            W::Recovery(w) => (&w.allow_empty, &w.population),
            W::Agents(w) => (&w.allow_empty, &w.population),
            W::Retries(w) => (&w.allow_empty, &w.population),
            W::Peak(w) => (&w.allow_empty, &w.population),
            W::DuplicateIdentities(w) => (&w.allow_empty, &w.population),
        };
        let allow_empty = allow_empty.clone().or(false);
        let names = || counts.iter().map(|(name, _)| name.as_str());
        if let Some(name) = population.good()
            && !names().any(|known| known == name.value.0)
        {
            let what = format!("there is no population `{}`", name.value.0);
            reader.unfit(name, what, Some(suggest(&name.value.0, names())));
        }
        let population = population.good().map(|name| name.value.0.clone());
        let counts = counts
            .iter()
            .filter(|(name, _)| population.as_ref().is_none_or(|named| named == name));
        let agents = counts.map(|(_, count)| count).sum();
        Some(Expectation {
            expected: Expected::from_written(written, place, duration, reader)?,
            allow_empty: allow_empty?,
            population,
            agents,
        })
    }
}

impl Expected {
    fn from_written(
        written: written::Expect,
        place: &At<()>,
        duration: Option<&At<Duration>>,
        reader: &mut Reader,
    ) -> Option<Self> {
        use written::Expect as W;
        Some(match written {
            W::Latency(w) => {
                let w = *w;
                check_latency(&w, reader);
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                Expected::Latency {
                    of: w.of.value()?,
                    endpoint: w.endpoint.optional()?,
                    outcome: w.outcome.or(Outcome::Ok)?,
                    percentile: w.percentile.value()?.0,
                    at_most: w.at_most.value()?.0,
                    during: during?,
                }
            }
            W::Count(w) => {
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                let limit = limit(
                    place,
                    Some(w.at_least),
                    Some(w.at_most),
                    Some(w.exactly),
                    reader,
                );
                Expected::Count {
                    endpoint: w.endpoint.optional()?,
                    outcome: w.outcome.value()?,
                    limit: limit?.map(Count::get),
                    during: during?,
                }
            }
            W::Share(w) => {
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                let limit = limit(place, Some(w.at_least), Some(w.at_most), None, reader);
                Expected::Share {
                    endpoint: w.endpoint.value()?,
                    outcome: w.outcome.value()?,
                    limit: limit?,
                    during: during?,
                }
            }
            W::Throughput(w) => {
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                let limit = limit(place, Some(w.at_least), Some(w.at_most), None, reader);
                Expected::Throughput {
                    endpoint: w.endpoint.value()?,
                    limit: limit?.map(|rate| rate.0),
                    during: during?,
                }
            }
            W::Enrolled(w) => Expected::Enrolled {
                limit: limit(place, Some(w.at_least), None, Some(w.exactly), reader)?,
            },
            W::Convergence(w) => {
                tell_least(&w.share, reader);
                Expected::Convergence {
                    share: w.share.value()?,
                    within: w.within.value()?.0,
                }
            }
            W::Staleness(w) => {
                if let (Some(at_most), Some(duration)) = (w.at_most.good(), duration) {
                    let is_whole_run = at_most.value.0 >= duration.value;
                    tell_if_always_held(is_whole_run, &at_most.set_with(duration), reader);
                }
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                Expected::Staleness {
                    percentile: w.percentile.or(Percentile(100.0))?.0,
                    at_most: w.at_most.value()?.0,
                    during: during?,
                }
            }
            W::SyncDeficit(w) => {
                if let Some(at_most) = w.at_most.good() {
                    tell_if_always_held(at_most.value.is_most(), at_most, reader);
                }
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                Expected::SyncDeficit {
                    at_most: w.at_most.value()?,
                    during: during?,
                }
            }
            W::Operations(w) => {
                let w = *w;
                let limit = limit(
                    place,
                    Some(w.at_least),
                    Some(w.at_most),
                    Some(w.exactly),
                    reader,
                );
                Expected::Operations {
                    kind: w.kind.value()?,
                    state: w.state.value()?,
                    limit: limit?,
                }
            }
            W::Updated(w) => {
                let limit = limit(
                    place,
                    Some(w.at_least),
                    Some(w.at_most),
                    Some(w.exactly),
                    reader,
                );
                Expected::Updated {
                    to: w.to.value()?,
                    limit: limit?,
                }
            }
            W::Results(w) => Expected::Results {
                once: w.once.value()?,
            },
            W::Recovery(w) => {
                check_recovery(&w, duration, reader);
                tell_least(&w.share, reader);
                Expected::Recovery {
                    after: w.after.value()?.0,
                    share: w.share.or(Share::ALL)?,
                    within: w.within.value()?.0,
                }
            }
            W::Agents(w) => {
                check_seconds(place, duration, reader);
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                let limit = limit(place, Some(w.at_least), Some(w.at_most), None, reader);
                Expected::Agents {
                    state: w.state.value()?,
                    limit: limit?,
                    during: during?,
                }
            }
            W::Retries(w) => {
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                Expected::Retries {
                    endpoint: w.endpoint.optional()?,
                    at_most: w.at_most.value()?.0,
                    during: during?,
                }
            }
            W::Peak(w) => {
                let w = *w;
                check_seconds(place, duration, reader);
                let during = Stretch::from_written(w.from, w.to, duration, reader);
                let steady = steady(w.steady, &w.at_most_of_fleet, duration, reader)?;
                let times = w.at_most.map(|times| PeakLimit::Times(times.0, steady));
                let of_fleet = w.at_most_of_fleet.map(PeakLimit::OfFleet);
                let limits = vec![("at_most", times), ("at_most_of_fleet", of_fleet)];
                Expected::Peak {
                    at_most: only(place, limits, reader)?,
                    during: during?,
                }
            }
            W::DuplicateIdentities(w) => Expected::DuplicateIdentities {
                at_most: w.at_most.value()?.get(),
            },
        })
    }

    /// The part of the run that it names, if it can name one.
    pub(crate) fn during(&self) -> Stretch {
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
            | Expected::DuplicateIdentities { .. } => Stretch::default(),
        }
    }

    /// As a person would say it.
    pub fn text(&self) -> String {
        format!("{}{}", self.during(), self.of_all())
    }

    /// The same without the part of the run.
    fn of_all(&self) -> String {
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
                let how_many = limit.said(|count| grouped(*count));
                format!("{how_many} {} end `{outcome}`", requests(*endpoint))
            }
            Expected::Share {
                endpoint,
                outcome,
                limit,
                ..
            } => {
                let how_many = limit.said(ToString::to_string);
                format!(
                    "{how_many} of {} end `{outcome}`",
                    requests(Some(*endpoint))
                )
            }
            Expected::Throughput {
                endpoint, limit, ..
            } => {
                let how_many = limit.said(|rate| Quantity::PerSecond(*rate).to_string());
                format!("{how_many} of {} succeed", requests(Some(*endpoint)))
            }
            Expected::Enrolled { limit } => format!("{} agents are enrolled", limit.heads()),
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
                format!("{} `{kind}` operations end as `{state}`", limit.heads())
            }
            Expected::Updated { to, limit } => {
                format!("{} agents have updated themselves to {to}", limit.heads())
            }
            Expected::Results { once } => {
                let how_many = Limit::Exactly(*once).heads();
                format!("{how_many} operation results reach the portal exactly once")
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

    /// Which part of the run the figure is of.
    fn place(&self, evidence: &Evidence<'_>) -> String {
        match self {
            Expected::Recovery { after, within, .. } => {
                let (after, until) = (Micros::from(*after), Micros::from(*after + *within));
                format!("{} to {}", after.format_elapsed(), until.format_elapsed())
            }
            _ if self.is_of_a_part() => {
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

    /// Whether its figure is of a part of the run: at least the warm-up is not in it.
    fn is_of_a_part(&self) -> bool {
        match self {
            Expected::Latency { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Agents { .. }
            | Expected::Recovery { .. }
            | Expected::Retries { .. }
            | Expected::Peak { .. } => true,
            Expected::Count { during, .. } | Expected::Staleness { during, .. } => !during.is_all(),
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
    /// The same limit on something else.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Limit<U> {
        match self {
            Limit::AtLeast(limit) => Limit::AtLeast(change(limit)),
            Limit::AtMost(limit) => Limit::AtMost(change(limit)),
            Limit::Exactly(limit) => Limit::Exactly(change(limit)),
        }
    }

    fn said(&self, say: impl Fn(&T) -> String) -> String {
        match self {
            Limit::AtLeast(limit) => format!("at least {}", say(limit)),
            Limit::AtMost(limit) => format!("at most {}", say(limit)),
            Limit::Exactly(limit) => format!("exactly {}", say(limit)),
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
    fn heads(&self) -> String {
        match self {
            Limit::AtLeast(Headcount::All) | Limit::Exactly(Headcount::All) => "all".to_owned(),
            Limit::AtMost(Headcount::All) => "any number of".to_owned(),
            limit => limit.said(|head| match head {
                Headcount::All => "all".to_owned(),
                Headcount::Count(count) => grouped(*count),
            }),
        }
    }
}

impl Headcount {
    /// How many that are of a whole.
    pub const fn of(self, whole: u64) -> u64 {
        match self {
            Headcount::All => whole,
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

/// Tells members that say nothing for the time that is meant.
fn check_latency(written: &written::Latency, reader: &mut Reader) {
    let Some(of) = written.of.good() else { return };
    if let Time::Lateness | Time::Connect = of.value {
        let endpoint = written.endpoint.good().map(At::place);
        let outcome = written.outcome.good().map(At::place);
        for place in endpoint.into_iter().chain(outcome) {
            let what = "does not apply: lateness and connect time are not measured per endpoint";
            reader.unfit(&place, what, None);
        }
    }
}

/// Tells a run that is too long for its single seconds to be known.
fn check_seconds(place: &At<()>, duration: Option<&At<Duration>>, reader: &mut Reader) {
    let kept = Duration::from(FULL_RESOLUTION_MAX);
    if let Some(duration) = duration.filter(|duration| duration.value > kept) {
        let kept = duration_text(kept);
        let what = format!("needs per-second data, which is stored only for runs of up to {kept}");
        let suggestion = Suggestion::Write(format!("duration = \"{kept}\", or leave it out"));
        reader.unfit(&place.set_with(duration), what, Some(suggestion));
    }
}

/// Tells a recovery whose time is not over when the run ends: who would have been back is not known.
fn check_recovery(
    written: &written::Recovery,
    duration: Option<&At<Duration>>,
    reader: &mut Reader,
) {
    let (Some(after), Some(duration)) = (written.after.good(), duration) else {
        return;
    };
    let Some(left) = duration
        .value
        .checked_sub(after.value.0)
        .filter(|left| !left.is_zero())
    else {
        return tell_after_end(&after.place(), after.value.0, duration, reader);
    };
    if let Some(within) = written.within.good()
        && within.value.0 > left
    {
        let what = format!(
            "ends {} after the start, but the run ends after {}",
            duration_text(after.value.0 + within.value.0),
            duration_text(duration.value)
        );
        let suggestion = Suggestion::Write(format!("\"{}\", or run longer", duration_text(left)));
        reader.unfit(&within.set_with(duration), what, Some(suggestion));
    }
}

/// The part of the run that the busiest second is held against; tells one that says nothing.
fn steady(
    written: Slot<written::Steady>,
    of_fleet: &Slot<Share>,
    duration: Option<&At<Duration>>,
    reader: &mut Reader,
) -> Option<Stretch> {
    if let (Some(steady), Some(_)) = (written.good(), of_fleet.good()) {
        let what = "cannot be combined with `at_most_of_fleet`, which needs no baseline";
        reader.unfit(steady, what, None);
    }
    match written.optional()? {
        None => Some(Stretch::default()),
        Some(steady) => Stretch::from_written(steady.from, steady.to, duration, reader),
    }
}

/// The one limit of several that is written; none where the expectation has no such key.
fn limit<T: Ranged>(
    place: &At<()>,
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
    let limit = only(place, keys.collect(), reader)?;
    let always_holds = match &limit {
        Limit::AtLeast(least) => least.is_least(),
        Limit::AtMost(most) => most.is_most(),
        Limit::Exactly(_) => false,
    };
    tell_if_always_held(always_holds, place, reader);
    Some(limit)
}

/// Tells a share of at least nothing.
fn tell_least(share: &Slot<Share>, reader: &mut Reader) {
    if let Some(share) = share.good() {
        tell_if_always_held(share.value.is_least(), share, reader);
    }
}

/// Tells a limit that nothing can break.
fn tell_if_always_held<T>(always_holds: bool, at: &At<T>, reader: &mut Reader) {
    if always_holds {
        let what = "can never fail";
        reader.unfit(at, what, None);
    }
}

/// Numbers that have a least or a most.
trait Ranged {
    /// Whether none is less.
    fn is_least(&self) -> bool;

    /// Whether none is more.
    fn is_most(&self) -> bool {
        false
    }
}

impl Ranged for written::Number {
    fn is_least(&self) -> bool {
        self.get() == 0
    }
}

impl Ranged for Rate {
    fn is_least(&self) -> bool {
        false
    }
}

impl Ranged for Share {
    fn is_least(&self) -> bool {
        *self == Share::NONE
    }

    fn is_most(&self) -> bool {
        *self == Share::ALL
    }
}

impl Ranged for Headcount {
    fn is_least(&self) -> bool {
        *self == Headcount::Count(0)
    }

    fn is_most(&self) -> bool {
        *self == Headcount::All
    }
}

/// The one limit that is written of these.
fn only<T>(place: &At<()>, keys: Vec<(&str, Slot<T>)>, reader: &mut Reader) -> Option<T> {
    if keys.iter().any(|(_, slot)| slot.is_bad()) {
        return None;
    }
    let due: Vec<&str> = keys.iter().map(|(key, _)| *key).collect();
    let mut written = keys.into_iter().filter_map(|(_, slot)| slot.value());
    match (written.next(), written.next()) {
        (Some(limit), None) => Some(limit),
        (None, _) => {
            let what = format!("has no limit: expected {}", listed(&due));
            reader.unfit(place, what, None);
            None
        }
        (Some(_), Some(_)) => {
            let what = "has several limits: write an expectation for each";
            reader.unfit(place, what, None);
            None
        }
    }
}

word!(
    Time,
    "time",
    vec![
        ("lateness", Time::Lateness),
        ("connect", Time::Connect),
        ("service", Time::Service),
        ("response", Time::Response),
    ]
);

impl Written for Headcount {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "all" => Some(Headcount::All),
            DeValue::String(text) => {
                let what = format!("unknown value `{}`", shown(text));
                reader.wrong(node, what, Some(suggest(text, ["all"])));
                None
            }
            _ => written::Number::read(node, reader).map(|count| Headcount::Count(count.get())),
        }
    }

    fn schema() -> Value {
        json!({ "oneOf": [written::Number::schema(), { "const": "all" }] })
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
        fn nothing() -> Self {
            Run {
                recorder: Recorder::new(WINDOW),
                fleet: Fleet::default(),
            }
        }

        /// 99 syncs that end well after 5 ms, one that the portal took for a replay, all started 2 ms late, in seconds 10
        /// to 109; a storm of 50 enrollments before; nine of ten agents enrolled; two documents, the second not everywhere.
        fn usual() -> Self {
            let mut run = Run::nothing();
            for second in 0..100_u64 {
                let outcome = if second == 50 { REPLAYED } else { Outcome::Ok };
                run.request(Endpoint::Sync, outcome, 10 + second, 5);
                // Nine of ten are well, and one fewer from 70 s on.
                let (at, well) = (Micros::from_seconds(10 + second), 9 - second / 60);
                run.recorder.gauge(Gauge::Healthy, at, well);
                run.recorder.gauge(Gauge::InFlight, at, second / 60);
                run.recorder.gauge(Gauge::Down, at, 10 - well);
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
                let reached = &mut run.fleet.convergence.reached;
                reached.record(Micros::from_seconds(seconds));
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

        fn judge(&self, expected: Expected) -> Evaluation {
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
            expectation.judge(&evidence)
        }
    }

    fn latency_of(of: Time, percentile: f64, at_most_ms: u64) -> Expected {
        Expected::Latency {
            of,
            endpoint: Some(Endpoint::Sync),
            outcome: Outcome::Ok,
            percentile,
            at_most: Duration::from_millis(at_most_ms),
            during: Stretch::default(),
        }
    }

    fn share(share: f64) -> Share {
        Share::new(share).unwrap()
    }

    /// One row for each kind of expectation: what holds, what does not by a little, and how the line reads.
    fn rows() -> Vec<(Expected, Expected, &'static str)> {
        use Limit::{AtLeast, AtMost, Exactly};
        let second = Duration::from_secs;
        let during = Stretch::default();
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
            within: second(within),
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
            at_most: second(at_most),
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
    fn each_kind_of_expectation_holds_and_fails_at_its_limit() {
        let run = Run::usual();
        for (holds, fails, line) in rows() {
            let held = run.judge(holds);
            assert_eq!(held.verdict, Verdict::Pass, "{held}");
            let failed = run.judge(fails);
            assert_eq!(failed.to_string(), format!("fail    {line}"));
        }
        let mut doubled = Run::usual();
        let duplicates = |at_most| Expected::DuplicateIdentities { at_most };
        assert_eq!(doubled.judge(duplicates(0)).verdict, Verdict::Pass);
        doubled.fleet.duplicate_identities = 1;
        assert_eq!(
            doubled.judge(duplicates(0)).to_string(),
            "fail    no agent has a duplicate identity: 1 (at the end)"
        );
    }

    // case L18: nothing to judge is never a pass.
    #[test]
    fn without_data_there_is_no_pass() {
        let run = Run::nothing();
        let duplicates = Expected::DuplicateIdentities { at_most: 0 };
        let rows = rows()
            .into_iter()
            .flat_map(|(holds, fails, _)| [holds, fails]);
        for expected in rows.chain([duplicates]) {
            let judgement = run.judge(expected);
            assert_eq!(judgement.verdict, Verdict::NoData, "{judgement}");
            assert_eq!(judgement.figure, None, "{judgement}");
        }
    }

    // case L10: what timed out is in no percentile of the successes, and in the share of what failed.
    #[test]
    fn a_time_out_is_seen_where_it_belongs() {
        let mut run = Run::usual();
        for _ in 0..100 {
            run.request(Endpoint::Sync, Outcome::TimedOutAnswer, 60, 30_000);
        }
        let ok = latency_of(Time::Response, 100.0, 5);
        assert_eq!(run.judge(ok).verdict, Verdict::Pass);
        let failed = Expected::Share {
            endpoint: Endpoint::Sync,
            outcome: Outcome::TimedOutAnswer,
            limit: Limit::Exactly(share(0.5)),
            during: Stretch::default(),
        };
        assert_eq!(run.judge(failed).verdict, Verdict::Pass);
    }

    // A portal that holds every request lets none succeed.
    #[test]
    fn where_nothing_ends_nothing_succeeds() {
        let throughput = |limit| Expected::Throughput {
            endpoint: Endpoint::Sync,
            limit,
            during: Stretch::default(),
        };
        let mut run = Run::nothing();
        let asked = [Limit::AtLeast(1.0), Limit::AtMost(1.0)].map(throughput);
        let verdicts = |run: &Run| asked.clone().map(|asked| run.judge(asked).verdict);
        assert_eq!(verdicts(&run), [Verdict::NoData; 2]);
        run.recorder
            .planned(Endpoint::Sync, Micros::from_seconds(20));
        run.recorder
            .started(Endpoint::Sync, Micros::from_seconds(20));
        assert_eq!(verdicts(&run), [Verdict::Fail, Verdict::NoData]);
    }

    #[test]
    fn who_broke_it_is_named_beside_the_moment() {
        let mut run = Run::usual();
        let during = Stretch::default();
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
        let begin = Stretch {
            to: Some(Duration::from_secs(90)),
            ..during
        };
        let none_in_part = Expected::Count {
            endpoint: None,
            outcome: REPLAYED,
            limit: Limit::AtMost(0),
            during: begin,
        };
        run.recorder = (run.recorder).with_windows(none_in_part.excerpt(WINDOW));
        run.request(Endpoint::Sync, REPLAYED, 60, 5);
        let fast = latency_of(Time::Response, 100.0, 4);
        let well = |limit| Expected::Agents {
            state: Gauge::Healthy,
            limit,
            during,
        };
        for (expected, broken) in [
            (none, ", broken first at 60 s, by n-7"),
            (all, ", broken first at 60 s, by n-8"),
            (none_in_part, ", broken first at 60 s, by n-9"),
            (fast, ", by n-10"),
            (
                well(Limit::AtLeast(share(0.81))),
                ", broken first at 70 s, by n-11",
            ),
            (
                well(Limit::AtMost(share(0.89))),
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
            let unwanted = expected.unwanted(WINDOW).unwrap();
            let mut offenders = Offenders::of(unwanted);
            let number = 7 + run.fleet.unwanted.len() as u64;
            let at = Micros::from_seconds(33);
            offenders.agents.record_at(at, Micros::ZERO, node(number));
            run.fleet.unwanted.push(offenders);
            let told = run.judge(expected).to_string();
            assert!(told.ends_with(broken), "{told}");
        }
    }

    #[test]
    fn what_was_cut_off_counts_in_no_share() {
        let mut run = Run::nothing();
        run.request(Endpoint::Sync, Outcome::Aborted, 60, 1);
        let all_ok = Expected::Share {
            endpoint: Endpoint::Sync,
            outcome: Outcome::Ok,
            limit: Limit::AtLeast(Share::ALL),
            during: Stretch::default(),
        };
        assert_eq!(run.judge(all_ok.clone()).verdict, Verdict::NoData);
        run.request(Endpoint::Sync, Outcome::Ok, 60, 5);
        assert_eq!(run.judge(all_ok).verdict, Verdict::Pass);
    }

    #[test]
    fn counts_are_of_the_whole_run_and_of_all_endpoints_if_none_is_named() {
        let run = Run::usual();
        let ok = |endpoint, count| Expected::Count {
            endpoint,
            outcome: Outcome::Ok,
            limit: Limit::Exactly(count),
            during: Stretch::default(),
        };
        for (endpoint, count) in [
            (Some(Endpoint::Enroll), 50),
            (Some(Endpoint::Sync), 99),
            (None, 149),
        ] {
            let judgement = run.judge(ok(endpoint, count));
            assert_eq!(judgement.verdict, Verdict::Pass, "{judgement}");
        }
        let never_called = run.judge(ok(Some(Endpoint::RotateKey), 0));
        assert_eq!(never_called.verdict, Verdict::NoData);
    }
}
