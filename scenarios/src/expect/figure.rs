//! What came of an expectation, and where it broke.
//!
//! Requests are judged by what was counted exactly, of a part of the run as of all of it. What the fleet is in each second, and
//! the second in which something broke, is told by what is kept by the second. A request belongs to the part of the run, and to
//! the second, in which it ended.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use record::agents::AgentName;
use record::counters::EndpointCounters;
use record::evaluation::{Bound, Quantity, ViolationDetails};
use record::fleet::{Kind, OperationEnd, Recovery, Syncs};
use record::histogram::Histogram;
use record::label::ByLabel;
use record::latencies::{LatencyKind, are_distinguishable};
use record::micros::{Micros, Window};
use record::offenders::{Period, ViolationKind, ViolationRule};
use record::outcome::Outcome;
use record::samples::{Samples, WindowMetrics};
use record::series::Gauge;
use record::statistics::Peak;
use record::worst::WorstAgents;

use super::chance::BusiestSecond;
use super::{Evidence, Expected, Limit, PeakLimit, Time};

impl Expected {
    /// What came; none without data.
    pub(super) fn figure(&self, evidence: &Evidence<'_>) -> Option<Quantity> {
        let fleet = evidence.fleet;
        match self {
            Expected::Latency {
                of,
                endpoint,
                outcome,
                percentile,
                at_most,
                ..
            } => {
                let durations = durations(self.samples(evidence)?, *of, *endpoint, *outcome);
                let figure = percentile_against(&durations, *percentile, (*at_most).into());
                figure.map(Quantity::Micros)
            }
            Expected::Count { during, .. } if during.is_all() => {
                let ended = self.line(evidence).ended;
                let figure = self.figure_of(&ended, evidence.window);
                figure.or_else(|| self.none_ends(evidence))
            }
            Expected::Count { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::Retries { .. } => {
                let ended = ended(self.samples(evidence)?, self.endpoint());
                let figure = self.figure_of(&ended, self.window(evidence.window));
                figure.or_else(|| self.none_ends(evidence))
            }
            Expected::Peak { .. } | Expected::Agents { .. } => {
                self.figure_in(self.window(evidence.window), evidence)
            }
            Expected::Enrolled { .. } => {
                (fleet.agents > 0).then_some(Quantity::Count(fleet.enrolled))
            }
            Expected::Convergence { within, .. } => {
                let reached = fleet.convergence.share_within((*within).into());
                reached.map(Quantity::Share)
            }
            Expected::Staleness { percentile, .. } => {
                let staleness = &self.syncs(evidence)?.staleness;
                let gap = staleness.quantile(percentile / 100.0);
                gap.map(Quantity::Micros)
            }
            Expected::SyncDeficit { .. } => self.syncs(evidence)?.deficit().map(Quantity::Share),
            Expected::Updated { to, .. } => {
                let updated = fleet.updated.get(to.as_str());
                // Nobody has tried: that breaks what asks for some, and shows nothing of what asks for none.
                let none = Quantity::Count(0);
                let is_broken = fleet.agents > 0 && !self.bound(evidence).holds(none);
                updated
                    .map(|updated| Quantity::Count(*updated))
                    .or(is_broken.then_some(none))
            }
            Expected::Operations { kind, state, .. } => {
                let stand = &fleet.operations[Kind::from(kind)];
                (stand.total() > 0).then(|| Quantity::Count(stand[*state]))
            }
            Expected::Results { .. } => {
                (fleet.results.total() > 0).then_some(Quantity::Count(fleet.results.once))
            }
            Expected::Recovery { after, within, .. } => {
                let recovery = evidence.recovery(*after)?;
                let back = recovery.share_within((*within).into());
                back.map(Quantity::Share)
            }
            Expected::DuplicateIdentities { .. } => {
                let has_enrolled =
                    evidence.account.endpoint(Endpoint::Enroll).ended[Outcome::Ok] > 0;
                let is_known = fleet.enrolled > 0 || has_enrolled;
                is_known.then_some(Quantity::Count(fleet.duplicate_identities))
            }
        }
    }

    /// What is held against it.
    pub(super) fn bound(&self, evidence: &Evidence<'_>) -> Bound {
        let whole = self.whole(evidence).unwrap_or(0);
        match self {
            Expected::Latency { at_most, .. } | Expected::Staleness { at_most, .. } => {
                Bound::AtMost(Quantity::Micros((*at_most).into()))
            }
            Expected::Count { limit, .. } => limit.map(Quantity::Count).bound(),
            Expected::Share { limit, .. } | Expected::Agents { limit, .. } => {
                limit.map(|s| Quantity::Share(s.get())).bound()
            }
            Expected::Throughput { limit, .. } => limit.map(Quantity::PerSecond).bound(),
            Expected::Enrolled { limit }
            | Expected::Operations { limit, .. }
            | Expected::Updated { limit, .. } => {
                limit.map(|head| Quantity::Count(head.of(whole))).bound()
            }
            Expected::Results { once } => Bound::Exactly(Quantity::Count(once.of(whole))),
            Expected::Convergence { share, .. } | Expected::Recovery { share, .. } => {
                Bound::AtLeast(Quantity::Share(share.get()))
            }
            Expected::SyncDeficit { at_most, .. } => Bound::AtMost(Quantity::Share(at_most.get())),
            Expected::Retries { at_most, .. } => Bound::AtMost(Quantity::Ratio(*at_most)),
            Expected::Peak { at_most, .. } => {
                let allowed = self.busiest(evidence).map(BusiestSecond::with_chance);
                Bound::AtMost(match at_most {
                    PeakLimit::Times(times, _) => Quantity::Ratio(allowed.unwrap_or(*times)),
                    PeakLimit::OfFleet(share) => {
                        Quantity::Share(allowed.unwrap_or_else(|| share.get()))
                    }
                })
            }
            Expected::DuplicateIdentities { at_most } => Bound::AtMost(Quantity::Count(*at_most)),
        }
    }

    /// Of how many its figure is a part.
    pub(super) fn whole(&self, evidence: &Evidence<'_>) -> Option<u64> {
        match self {
            Expected::Enrolled { .. } => Some(evidence.agents),
            Expected::Updated { .. } => Some(evidence.updatable),
            Expected::Operations { kind, .. } => {
                Some(evidence.fleet.operations[Kind::from(kind)].total())
            }
            Expected::Results { .. } => Some(evidence.results_due()),
            _ => None,
        }
    }

    /// Where it broke, if it did: the first second that breaks the bound by itself, or the agents that break it.
    pub(super) fn broke(&self, bound: &Bound, evidence: &Evidence<'_>) -> Option<ViolationDetails> {
        let (series, fleet) = (evidence.series, evidence.fleet);
        let window = self.window(evidence.window);
        let breaks = |step: &Window| {
            let figure = self.figure_in(*step, evidence);
            figure.is_some_and(|figure| !bound.holds(figure))
        };
        // Where there may be some, the first one has broken nothing yet.
        let first = |agents: &WorstAgents, allowed: u64| {
            (agents.since()).filter(|_| bound.limit() == Quantity::Count(allowed))
        };
        let step = match self {
            Expected::Enrolled { .. } => {
                return match bound.limit() {
                    Quantity::Count(due) if fleet.enrolled < due => {
                        ViolationDetails::from_agents(&fleet.not_enrolled)
                    }
                    // Too many are: that is nobody's fault.
                    _ => None,
                };
            }
            Expected::Staleness { .. } | Expected::Convergence { .. } => {
                return ViolationDetails::from_agents(self.offenders(evidence)?);
            }
            Expected::Recovery { after, within, .. } => {
                let late = evidence.recovery(*after)?.slower_than((*within).into());
                return ViolationDetails::new(Some((*after + *within).into()), late);
            }
            Expected::DuplicateIdentities { .. } => {
                return ViolationDetails::new(first(&fleet.doubled, 0), who(&fleet.doubled));
            }
            // A sum over all that is judged, which no moment breaks by itself.
            Expected::SyncDeficit { .. } => {
                return ViolationDetails::from_agents(&self.syncs(evidence)?.missing);
            }
            Expected::Results { .. } => return ViolationDetails::from_agents(&fleet.not_once),
            Expected::Operations { kind, state, .. } => {
                let ends = &fleet.unsuccessful[Kind::from(kind)];
                return match (state, short_of(bound, self.figure(evidence)?)) {
                    (OperationEnd::Succeeded, Some(short)) => {
                        let mut all = WorstAgents::default();
                        ends.iter().for_each(|(_, agents)| all.add(agents));
                        let due = self.whole(evidence)?;
                        ViolationDetails::new(first(&all, due), (all.names(), short))
                    }
                    // Nobody is to blame for an operation that went well, or did not go as badly as it should.
                    (OperationEnd::Succeeded, None) | (_, Some(_)) => None,
                    (_, None) => ViolationDetails::new(first(&ends[*state], 0), who(&ends[*state])),
                };
            }
            Expected::Updated { to, .. } => {
                let short = short_of(bound, self.figure(evidence)?)?;
                let others = fleet.not_updated.get(to.as_str())?;
                return ViolationDetails::new(others.since(), (others.names(), short));
            }
            // The one in which they became too many.
            Expected::Count {
                endpoint,
                outcome,
                limit: Limit::AtMost(most) | Limit::Exactly(most),
                ..
            } => {
                let mut sum = 0;
                series.steps(window).find(|step| {
                    sum += series.ended_during(*step, *endpoint)[*outcome];
                    sum > *most
                })
            }
            // By the second only the durations of successes are kept.
            Expected::Latency { outcome, .. } if *outcome != Outcome::Ok => None,
            Expected::Latency { .. } => series.latencies().steps(window).find(breaks),
            Expected::Peak { .. } => {
                let busiest = self.busiest(evidence)?;
                let most = busiest.with_chance() * busiest.of * series.width_seconds() as f64;
                series
                    .steps(window)
                    .find(|step| series.started_during(*step) as f64 > most)
            }
            Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::Agents { .. }
            | Expected::Retries { .. } => series.steps(window).find(breaks),
            Expected::Count { .. } => None,
        };
        // Where there are too few of them, whoever sent some is not to blame.
        let too_few = short_of(bound, self.figure(evidence)?);
        let offenders = self.offenders(evidence).filter(|_| too_few.is_none());
        let at = step.map(|step| step.from);
        // What is not kept by the second is known of whoever did it.
        let at = at.or(offenders.and_then(WorstAgents::since));
        ViolationDetails::new(at, offenders.map_or_else(Default::default, who))
    }

    /// The agents that did what it does not want.
    fn offenders<'a>(&self, evidence: &Evidence<'a>) -> Option<&'a WorstAgents> {
        let now = evidence.window.until;
        let unwanted = self.unwanted(evidence.window)?;
        let mut offenders = evidence.fleet.unwanted.iter();
        let offenders = offenders.find(|offenders| offenders.of.truncated_at(now) == unwanted)?;
        Some(&offenders.agents)
    }

    /// What it does not want of single agents, where so much of the run is judged; none where it is about something else, or asks
    /// for more of it.
    pub(crate) fn unwanted(&self, judged: Window) -> Option<ViolationRule> {
        let what = match *self {
            Expected::Latency {
                of,
                outcome,
                at_most,
                ..
            } => match of {
                // That is the generator's.
                Time::Lateness => return None,
                Time::Connect => ViolationKind::Connect(at_most.into()),
                Time::Service => ViolationKind::Service(outcome, at_most.into()),
                Time::Response => ViolationKind::Response(outcome, at_most.into()),
            },
            Expected::Count {
                outcome,
                limit: Limit::AtMost(_) | Limit::Exactly(_),
                ..
            }
            | Expected::Share {
                outcome,
                limit: Limit::AtMost(_),
                ..
            } => ViolationKind::Ended(outcome),
            Expected::Share { outcome, .. } if outcome.is_success() => ViolationKind::Unsuccessful,
            Expected::Retries { .. } => ViolationKind::Unsuccessful,
            Expected::Agents { state, limit, .. } => match limit {
                Limit::AtMost(_) => ViolationKind::Is(state),
                Limit::AtLeast(_) | Limit::Exactly(_) => ViolationKind::IsNot(state),
            },
            Expected::Staleness { at_most, .. } => ViolationKind::WithoutSync(at_most.into()),
            Expected::Convergence { within, .. } => ViolationKind::WithoutDocument(within.into()),
            _ => return None,
        };
        let during = match self {
            _ if !self.during().is_all() => Period::Part(self.window(judged)),
            Expected::Count { .. } | Expected::Staleness { .. } | Expected::Convergence { .. } => {
                Period::Run
            }
            _ => Period::Window,
        };
        Some(ViolationRule {
            endpoint: self.endpoint(),
            what,
            during,
        })
    }

    /// What came in a part of the run, from what is kept by the second; none without data.
    fn figure_in(&self, window: Window, evidence: &Evidence<'_>) -> Option<Quantity> {
        // All of it may lie in the warm-up.
        if window.from >= window.until {
            return None;
        }
        match self {
            Expected::Latency {
                of,
                endpoint,
                percentile,
                at_most,
                ..
            } => {
                let kept = match of {
                    Time::Lateness => LatencyKind::Lateness,
                    Time::Service => LatencyKind::Service(*endpoint),
                    Time::Response => LatencyKind::Response(*endpoint),
                    Time::Connect => return None,
                };
                let latencies = evidence.series.latencies();
                let figure = latencies.quantile(kept, window, percentile / 100.0)?;
                let limit = Micros::from(*at_most);
                // What cannot be told apart from the limit keeps it.
                Some(Quantity::Micros(match are_distinguishable(figure, limit) {
                    true => figure,
                    false => figure.min(limit),
                }))
            }
            Expected::Peak { at_most, .. } => {
                let peak = self.peak(window, evidence)?;
                let agents = evidence.remaining_agents();
                match at_most {
                    PeakLimit::Times(..) => Some(Quantity::Ratio(peak.ratio)),
                    PeakLimit::OfFleet(_) => {
                        (agents > 0).then(|| Quantity::Share(peak.per_second / agents as f64))
                    }
                }
            }
            // Nobody has a document where none was ever set.
            Expected::Agents {
                state: Gauge::Converged,
                ..
            } if evidence.fleet.convergence.owed == 0 => None,
            Expected::Agents { state, limit, .. } => {
                let shares = evidence.series.shares_during(window, *state);
                let worst = match limit {
                    Limit::AtMost(_) => shares.reduce(f64::max),
                    Limit::AtLeast(_) | Limit::Exactly(_) => shares.reduce(f64::min),
                };
                worst.map(Quantity::Share)
            }
            _ => {
                let ended = evidence.series.ended_during(window, self.endpoint());
                let figure = self.figure_of(&ended, window);
                figure.or_else(|| self.none_ends(evidence))
            }
        }
    }

    /// What it comes to by how requests ended in a part of the run; none where none has, or where it is of something else.
    fn figure_of(&self, ended: &ByLabel<Outcome, u64>, window: Window) -> Option<Quantity> {
        // What the end of the run cut off has not ended by itself.
        let all = ended.total() - ended[Outcome::Aborted];
        let succeeded = ended.iter().filter(|(outcome, _)| outcome.is_success());
        let succeeded: u64 = succeeded.map(|(_, count)| count).sum();
        match self {
            // "None of these" is only shown where some could have come.
            Expected::Count { outcome, .. } => {
                (ended.total() > 0).then(|| Quantity::Count(ended[*outcome]))
            }
            Expected::Share { outcome, .. } => {
                (all > 0).then(|| Quantity::Share(ended[*outcome] as f64 / all as f64))
            }
            // Where none has ended, `none_ends` knows whether any could have.
            Expected::Throughput { .. } if all > 0 => {
                window.rate(succeeded).map(Quantity::PerSecond)
            }
            Expected::Retries { at_most, .. } => {
                // Where none has succeeded yet, the first that does takes one request more: that may be too many already, and is
                // never few enough.
                let requests = if succeeded == 0 { all + 1 } else { all };
                let ratio = requests as f64 / succeeded.max(1) as f64;
                let is_known = succeeded > 0 || (all > 0 && ratio > *at_most);
                is_known.then_some(Quantity::Ratio(ratio))
            }
            _ => None,
        }
    }

    /// Where requests are asked for and none ends: that is none, if the run ever called there.
    fn none_ends(&self, evidence: &Evidence<'_>) -> Option<Quantity> {
        let none = match self {
            Expected::Throughput {
                limit: Limit::AtLeast(_) | Limit::Exactly(_),
                ..
            } => Quantity::PerSecond(0.0),
            Expected::Count {
                limit: Limit::AtLeast(_) | Limit::Exactly(1..),
                ..
            } => Quantity::Count(0),
            _ => return None,
        };
        (self.line(evidence).started > 0).then_some(none)
    }

    /// Where all of the requests went that it is about.
    fn line(&self, evidence: &Evidence<'_>) -> EndpointCounters {
        match self.endpoint() {
            Some(endpoint) => evidence.account.endpoint(endpoint).clone(),
            None => evidence.account.total(),
        }
    }

    /// The busiest second of a part of the run.
    fn peak(&self, window: Window, evidence: &Evidence<'_>) -> Option<Peak> {
        let steady = match self {
            Expected::Peak {
                at_most: PeakLimit::Times(_, steady),
                ..
            } => steady.of(evidence.window),
            _ => window,
        };
        Peak::of(window, steady, evidence.series)
    }

    /// What a limit on a busiest second comes to; none without data, and for what is about no second.
    pub(super) fn busiest(&self, evidence: &Evidence<'_>) -> Option<BusiestSecond> {
        let Expected::Peak { at_most, .. } = self else {
            return None;
        };
        let peak = self.peak(self.window(evidence.window), evidence)?;
        Some(match at_most {
            PeakLimit::Times(times, _) => BusiestSecond {
                limit: *times,
                of: peak.mean_per_second,
            },
            PeakLimit::OfFleet(share) => BusiestSecond {
                limit: share.get(),
                of: evidence.remaining_agents() as f64,
            },
        })
    }

    /// Whose requests it is about; those of all endpoints if none is named.
    pub(super) fn endpoint(&self) -> Option<Endpoint> {
        match self {
            Expected::Latency { endpoint, .. }
            | Expected::Count { endpoint, .. }
            | Expected::Retries { endpoint, .. } => *endpoint,
            Expected::Share { endpoint, .. } | Expected::Throughput { endpoint, .. } => {
                Some(*endpoint)
            }
            _ => None,
        }
    }

    /// The part of the run that its figure is of, where so much of it is judged.
    pub(super) fn window(&self, judged: Window) -> Window {
        self.during().of(match self {
            Expected::Count { .. } | Expected::Staleness { .. } => Window {
                from: Micros::ZERO,
                ..judged
            },
            _ => judged,
        })
    }

    /// The part of the run that is kept by itself for it, where so much of the run is judged.
    pub(crate) fn excerpt(&self, judged: Window) -> Option<Window> {
        let is_of_seconds = matches!(self, Expected::Agents { .. } | Expected::Peak { .. });
        (!self.during().is_all() && !is_of_seconds).then(|| self.window(judged))
    }

    /// The requests that it is about; none where its part of the run is no time at all, or was not kept.
    pub(super) fn samples<'a>(&self, evidence: &Evidence<'a>) -> Option<&'a Samples> {
        match self.during().is_all() {
            true => (evidence.window.length() > Micros::ZERO).then_some(evidence.samples),
            false => Some(&self.kept(evidence)?.samples),
        }
    }

    /// The syncs that it is about; none where its part of the run is no time at all, or was not kept.
    pub(super) fn syncs<'a>(&self, evidence: &Evidence<'a>) -> Option<&'a Syncs> {
        match self.during().is_all() {
            true => Some(&evidence.fleet.syncs),
            false => Some(&self.kept(evidence)?.syncs),
        }
    }

    /// What was kept of the part of the run that it names.
    fn kept<'a>(&self, evidence: &Evidence<'a>) -> Option<&'a WindowMetrics> {
        let window = self.window(evidence.window);
        // A run that has not come to its end begins nothing beyond that.
        let now = evidence.window.until;
        let mut excerpts = evidence.excerpts.iter();
        let kept = excerpts.find(|excerpt| excerpt.window.truncated_at(now) == window);
        kept.filter(|_| window.length() > Micros::ZERO)
    }
}

/// How many are missing to a number; none where there are enough.
fn short_of(bound: &Bound, figure: Quantity) -> Option<u64> {
    match (bound.limit(), figure) {
        (Quantity::Count(due), Quantity::Count(came)) => {
            due.checked_sub(came).filter(|short| *short > 0)
        }
        _ => None,
    }
}

fn who(agents: &WorstAgents) -> (Vec<AgentName>, u64) {
    (agents.names(), agents.agents())
}

impl Evidence<'_> {
    /// The results of finished operations, plus those that lost agents will never deliver.
    fn results_due(&self) -> u64 {
        let fleet = self.fleet;
        let queued: u64 = fleet.operations.values().map(ByLabel::total).sum();
        match fleet.lost {
            0 => fleet.results.total(),
            _ => fleet
                .results
                .total()
                .max(queued.saturating_sub(fleet.cut_off.total())),
        }
    }

    /// The fleet without its lost agents, which would dilute a peak.
    fn remaining_agents(&self) -> u64 {
        self.fleet.agents.saturating_sub(self.fleet.lost)
    }

    /// How the fleet came back after a moment.
    fn recovery(&self, after: Duration) -> Option<&Recovery> {
        let mut recoveries = self.fleet.recoveries.iter();
        recoveries.find(|recovery| recovery.after == after.into())
    }
}

/// How requests ended that were due inside the window; of all endpoints if none is named.
pub(super) fn ended(samples: &Samples, endpoint: Option<Endpoint>) -> ByLabel<Outcome, u64> {
    let mut ended: ByLabel<Outcome, u64> = ByLabel::default();
    let cells = samples.cells();
    for (_, outcome, cell) in cells.filter(|(of, ..)| endpoint.is_none_or(|one| one == *of)) {
        ended[outcome] += cell.count;
    }
    ended
}

/// The durations that an expectation is about.
pub(super) fn durations(
    samples: &Samples,
    of: Time,
    endpoint: Option<Endpoint>,
    outcome: Outcome,
) -> Histogram {
    match of {
        Time::Lateness => samples.lateness.clone(),
        Time::Connect => {
            let mut all = samples.connections.full.clone();
            all.add(&samples.connections.resumed);
            all
        }
        Time::Service | Time::Response => {
            let mut all = Histogram::new();
            let cells = samples.cells().filter(|(e, o, _)| {
                endpoint.is_none_or(|endpoint| *e == endpoint) && *o == outcome
            });
            for (_, _, cell) in cells {
                all.add(match of {
                    Time::Service => &cell.service,
                    Time::Lateness | Time::Connect | Time::Response => &cell.response,
                });
            }
            all
        }
    }
}

/// A percentile; one that keeps the limit is never told as longer than it, although a histogram rounds up in its third
/// digit.
fn percentile_against(durations: &Histogram, percentile: f64, limit: Micros) -> Option<Micros> {
    let figure = durations.quantile(percentile / 100.0)?;
    let due = (durations.count() as f64 * (percentile / 100.0)).ceil() as u64;
    match durations.count_within(limit) >= due {
        true => Some(figure.min(limit)),
        false => Some(figure),
    }
}
