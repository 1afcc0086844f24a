//! Computes the measured value of an expectation, and locates its violation.
//!
//! Request metrics use exact counts, for a time range as well as for the whole run. Agent states
//! and the time of a violation come from the per-second series. A request belongs to the time range
//! and the second in which it ended; [`Expected::later_failures`] and the `latency` module have the
//! exceptions.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::outcome::Outcome;
use results::population::{
    AgentName, Kind, OperationEnd, Period, Recovery, Syncs, ViolationKind, ViolationRule,
    WorstAgents,
};
use results::traffic::{
    EndpointCounters, Gauge, LatencyKind, Samples, WindowMetrics, are_distinguishable,
};
use results::{Bound, ByLabel, Micros, Peak, Quantity, ViolationDetails, Window, grouped};

use super::expectation::{Coverage, Expected, Outcomes};
use super::significance::BusiestSecond;
use super::slow_agents::SlowRequests;
use super::{Evidence, Limit, PeakLimit, Time, from_start};

impl Expected {
    /// The measured value, or `None` without data.
    pub(super) fn measure(&self, evidence: &Evidence<'_>) -> Option<Quantity> {
        let fleet = evidence.fleet;
        match self {
            Expected::Latency { percentile, .. } => {
                let value = self.latencies(evidence)?.percentile(*percentile);
                value.map(Quantity::Micros)
            }
            Expected::CountPerAgent { during, .. } => {
                let outcomes = if during.is_unbounded() {
                    self.request_counters(evidence).ended
                } else {
                    self.outcome_counts(evidence)?
                };
                let highest = self.offenders(evidence)?.highest_count();
                (outcomes.total() > 0).then_some(Quantity::Count(highest))
            }
            Expected::Count { during, .. } if during.is_unbounded() => {
                let outcomes = self.request_counters(evidence).ended;
                let value = self.measure_outcomes(&outcomes, evidence.window);
                value.or_else(|| self.zero_if_started(evidence))
            }
            Expected::Count { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::Retries { .. } => {
                let outcomes = self.outcome_counts(evidence)?;
                let value = self.measure_outcomes(&outcomes, self.window(evidence.window));
                value.or_else(|| self.zero_if_started(evidence))
            }
            Expected::Peak { .. } | Expected::Agents { .. } => {
                self.measure_in_series(self.window(evidence.window), evidence)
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
                // If no agent tried to update, a minimum fails, but a maximum has no data.
                let zero = Quantity::Count(0);
                let is_violated = fleet.agents > 0 && !self.bound(evidence).holds(zero);
                let Some(updated) = updated else {
                    return is_violated.then_some(zero);
                };
                // Agents on trial count against the limit, whichever it is.
                let installed = Quantity::Count(updated + evidence.on_trial(to));
                let bound = self.bound(evidence);
                let committed = Quantity::Count(*updated);
                Some(if bound.holds(committed) && !bound.holds(installed) {
                    installed
                } else {
                    committed
                })
            }
            Expected::Operations { kind, state, .. } => {
                let states = &fleet.operations[Kind::from(kind)];
                (states.total() > 0).then(|| Quantity::Count(states[*state]))
            }
            Expected::Results { .. } => {
                // A target may finish operations without showing their results.
                let queued: u64 = fleet.operations.values().map(ByLabel::total).sum();
                let none_finished = queued > 0 && evidence.unfinished_operations() == queued;
                (fleet.results.total() > 0 || none_finished)
                    .then_some(Quantity::Count(fleet.results.once))
            }
            Expected::Recovery { after, within, .. } => {
                let recovery = evidence.recovery(*after)?;
                let recovered = recovery.share_within((*within).into());
                recovered.map(Quantity::Share)
            }
            Expected::DuplicateIdentities { .. } => {
                let has_enrolled =
                    evidence.account.endpoint(Endpoint::Enroll).ended[Outcome::Ok] > 0;
                let is_known = fleet.enrolled > 0 || has_enrolled;
                is_known.then_some(Quantity::Count(fleet.duplicate_identities))
            }
            // Its data is not part of the evidence; see `Scenario::evaluate_each_agent`.
            Expected::EachAgent(_) => None,
            // Likewise; see `Scenario::evaluate_metric`.
            Expected::Metric(_) => None,
        }
    }

    /// The limit to compare the measured value with.
    pub(super) fn bound(&self, evidence: &Evidence<'_>) -> Bound {
        let total = self.total(evidence).unwrap_or(0);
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
                limit.map(|head| Quantity::Count(head.of(total))).bound()
            }
            Expected::Results { once } => Bound::Exactly(Quantity::Count(once.of(total))),
            Expected::Convergence { share, .. } | Expected::Recovery { share, .. } => {
                Bound::AtLeast(Quantity::Share(share.get()))
            }
            Expected::SyncDeficit { at_most, .. } => Bound::AtMost(Quantity::Share(at_most.get())),
            Expected::Retries { at_most, .. } => Bound::AtMost(Quantity::Ratio(*at_most)),
            Expected::Peak { at_most, .. } => {
                let allowed = self.peak_limit(evidence).map(BusiestSecond::with_allowance);
                Bound::AtMost(match at_most {
                    PeakLimit::Times(times, _) => Quantity::Ratio(allowed.unwrap_or(*times)),
                    PeakLimit::OfFleet(share) => {
                        Quantity::Share(allowed.unwrap_or_else(|| share.get()))
                    }
                })
            }
            Expected::DuplicateIdentities { at_most } | Expected::CountPerAgent { at_most, .. } => {
                Bound::AtMost(Quantity::Count(*at_most))
            }
            Expected::EachAgent(rule) => rule.bound(total),
            Expected::Metric(metric) => metric.bound(),
        }
    }

    /// The total, for values that are reported as "N of total".
    pub(super) fn total(&self, evidence: &Evidence<'_>) -> Option<u64> {
        match self {
            Expected::Enrolled { .. } => Some(evidence.agents),
            Expected::Updated { .. } => Some(evidence.updatable),
            Expected::Operations { kind, .. } => {
                Some(evidence.fleet.operations[Kind::from(kind)].total())
            }
            Expected::Results { .. } => Some(evidence.expected_results()),
            Expected::Latency { .. }
            | Expected::Count { .. }
            | Expected::CountPerAgent { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::Convergence { .. }
            | Expected::Staleness { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Recovery { .. }
            | Expected::Agents { .. }
            | Expected::Retries { .. }
            | Expected::Peak { .. }
            | Expected::DuplicateIdentities { .. }
            | Expected::Metric(_)
            | Expected::EachAgent(_) => None,
        }
    }

    /// Locates a violation: the first second that violates `bound` on its own, or the agents
    /// responsible.
    pub(super) fn locate_violation(
        &self,
        bound: &Bound,
        evidence: &Evidence<'_>,
    ) -> Option<ViolationDetails> {
        let fleet = evidence.fleet;
        match self {
            Expected::Enrolled { .. } => match bound.limit() {
                Quantity::Count(required) if fleet.enrolled < required => {
                    ViolationDetails::from_agents(&fleet.not_enrolled)
                }
                _ => ViolationDetails::from_agents(fleet.not_enrolled.complement()?),
            },
            Expected::Staleness { .. } | Expected::Convergence { .. } => {
                ViolationDetails::from_agents(self.offenders(evidence)?)
            }
            // The measured value is that of the first agent.
            Expected::CountPerAgent { .. } => {
                let offenders = self.offenders(evidence)?;
                ViolationDetails::new(offenders.since(), (offenders.names(), offenders.agents()))
            }
            Expected::Recovery { after, within, .. } => {
                let late = evidence.recovery(*after)?.slower_than((*within).into());
                ViolationDetails::new(Some((*after + *within).into()), late)
            }
            Expected::DuplicateIdentities { .. } => ViolationDetails::new(
                first_violation(&fleet.doubled, bound, 0),
                names_and_count(&fleet.doubled),
            ),
            // The deficit is a sum over the window, so the violation has no single time.
            Expected::SyncDeficit { .. } => {
                ViolationDetails::from_agents(&self.syncs(evidence)?.missing)
            }
            Expected::Results { .. } => ViolationDetails::from_agents(&fleet.not_once),
            Expected::Operations { kind, state, .. } => {
                self.locate_in_operations(Kind::from(kind), *state, bound, evidence)
            }
            Expected::Updated { to, .. } => {
                let others = fleet.not_updated.get(to.as_str())?;
                match shortfall_of(bound, self.measure(evidence)?) {
                    Some(shortfall) => {
                        ViolationDetails::new(others.since(), (others.names_to_show(), shortfall))
                    }
                    None => ViolationDetails::from_agents(others.complement()?),
                }
            }
            Expected::Count { .. }
            | Expected::Latency { .. }
            | Expected::Peak { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::Agents { .. }
            | Expected::Retries { .. }
            | Expected::EachAgent(_) => self.locate_in_series(bound, evidence),
            Expected::Metric(_) => None,
        }
    }

    /// Locates the violation of a limit on the operations of `kind` that end in `state`.
    fn locate_in_operations(
        &self,
        kind: Kind,
        state: OperationEnd,
        bound: &Bound,
        evidence: &Evidence<'_>,
    ) -> Option<ViolationDetails> {
        let end_states = &evidence.fleet.unsuccessful[kind];
        match (state, shortfall_of(bound, self.measure(evidence)?)) {
            (OperationEnd::Succeeded, Some(shortfall)) => {
                let mut all = WorstAgents::default();
                end_states.iter().for_each(|(_, agents)| all.add(agents));
                let required = self.total(evidence)?;
                ViolationDetails::new(
                    first_violation(&all, bound, required),
                    (all.names_to_show(), shortfall),
                )
            }
            // Too many operations succeeded, or too few failed.
            (OperationEnd::Succeeded, None) | (_, Some(_)) => {
                ViolationDetails::from_agents(end_states[OperationEnd::Succeeded].complement()?)
            }
            (_, None) => ViolationDetails::new(
                first_violation(&end_states[state], bound, 0),
                names_and_count(&end_states[state]),
            ),
        }
    }

    /// Locates a violation in the time series, and adds the agents responsible.
    fn locate_in_series(&self, bound: &Bound, evidence: &Evidence<'_>) -> Option<ViolationDetails> {
        let series = evidence.series;
        let window = self.window(evidence.window);
        let violates = |step: &Window| {
            let value = self.measure_in_series(*step, evidence);
            value.is_some_and(|value| !bound.holds(value))
        };
        let step = match self {
            // Find the bucket in which the count exceeded the limit.
            Expected::Count {
                endpoint,
                outcome,
                limit: Limit::AtMost(max) | Limit::Exactly(max),
                ..
            } => {
                let mut sum = 0;
                series.steps(window).find(|step| {
                    sum += outcome.count_in(&series.ended_during(*step, *endpoint));
                    sum > *max
                })
            }
            Expected::Latency { .. } if self.latencies(evidence)?.has_untracked() => return None,
            // The time series has the latencies of successes only.
            Expected::Latency {
                outcome: Some(outcome),
                ..
            } if outcome.label() != Outcome::Ok => None,
            Expected::Latency { .. } => series.latencies().steps(window).find(violates),
            Expected::Peak { .. } => {
                let peak = self.peak_limit(evidence)?;
                let max = peak.with_allowance() * peak.baseline * series.width_seconds() as f64;
                series
                    .steps(window)
                    .find(|step| series.started_during(*step) as f64 > max)
            }
            Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::Agents { .. }
            | Expected::Retries { .. } => series.steps(window).find(violates),
            _ => None,
        };

        // If the count is too low, the agents that contributed to it are not offenders.
        let too_few = shortfall_of(bound, self.measure(evidence)?);
        let offenders = self.offenders(evidence).filter(|_| too_few.is_none());
        let at = step.map(|step| step.from);
        // If the time series cannot locate the violation, use the offenders' timestamp.
        let at = at.or(offenders.and_then(WorstAgents::since));

        if let Some(slow) = offenders.and_then(|it| self.slow_requests(it, evidence))
            && slow.slow_agents > 0
            && !slow.are_concentrated()
        {
            let spread = format!(
                "{} of {} agents had slow requests",
                grouped(slow.slow_agents),
                grouped(slow.agents)
            );
            return ViolationDetails::new(at, Default::default())
                .map(|it| it.with_cause(Some(spread)));
        }
        ViolationDetails::new(at, offenders.map_or_else(Default::default, names_and_count))
    }

    /// The requests above the limit of a latency expectation, which `offenders` sent.
    fn slow_requests(
        &self,
        offenders: &WorstAgents,
        evidence: &Evidence<'_>,
    ) -> Option<SlowRequests> {
        let latencies = self.latencies(evidence)?;
        Some(SlowRequests {
            slow: latencies.slow(),
            requests: latencies.total(),
            slow_agents: offenders.agents(),
            agents: evidence.fleet.agents,
        })
    }

    /// The agents that violated the expectation.
    pub(super) fn offenders<'a>(&self, evidence: &Evidence<'a>) -> Option<&'a WorstAgents> {
        let now = evidence.window.until;
        let criterion = self.violation_criterion(evidence.window)?;
        let mut offenders = evidence.fleet.unwanted.iter();
        let offenders = offenders.find(|offenders| offenders.of.truncated_at(now) == criterion)?;
        Some(&offenders.agents)
    }

    /// The per-agent behaviour that violates the expectation, given the measurement `window`.
    /// `None` if violations cannot be attributed to agents, as with a minimum count.
    pub fn violation_criterion(&self, window: Window) -> Option<ViolationRule> {
        let kind = match *self {
            Expected::Latency {
                of,
                outcome,
                at_most,
                ..
            } => match of {
                // Lateness is caused by the generator.
                Time::Lateness => return None,
                Time::Connect => ViolationKind::Connect(at_most.into()),
                Time::Service => ViolationKind::Service(
                    outcome.map_or(Outcome::Ok, Outcomes::label),
                    at_most.into(),
                ),
                Time::Response => ViolationKind::Response(
                    outcome.map_or(Outcome::Ok, Outcomes::label),
                    at_most.into(),
                ),
            },
            // No single request is at fault.
            Expected::Count {
                outcome: Outcomes::All,
                ..
            } => return None,
            Expected::Count {
                outcome,
                limit: Limit::AtMost(_) | Limit::Exactly(_),
                ..
            }
            | Expected::Share {
                outcome,
                limit: Limit::AtMost(_),
                ..
            }
            | Expected::CountPerAgent { outcome, .. } => match outcome {
                Outcomes::Errors => ViolationKind::Unsuccessful,
                _ => ViolationKind::Ended(outcome.label()),
            },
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

        let during = match self.coverage() {
            _ if !self.during().is_unbounded() => Period::Part(self.window(window)),
            Coverage::Run | Coverage::Documents => Period::Run,
            Coverage::Window | Coverage::End => Period::Window,
        };
        Some(ViolationRule {
            endpoint: self.endpoint(),
            what: kind,
            during,
        })
    }

    /// The measured value in `window` according to the time series, or `None` without data.
    fn measure_in_series(&self, window: Window, evidence: &Evidence<'_>) -> Option<Quantity> {
        // The window is empty if it is entirely within the warm-up.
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
                let metric = match of {
                    Time::Lateness => LatencyKind::Lateness,
                    Time::Service => LatencyKind::Service(*endpoint),
                    Time::Response => LatencyKind::Response(*endpoint),
                    Time::Connect => return None,
                };
                let latencies = evidence.series.latencies();
                let value = latencies.quantile(metric, window, percentile / 100.0)?;
                let limit = Micros::from(*at_most);
                // A value that the series cannot distinguish from the limit passes.
                Some(Quantity::Micros(if are_distinguishable(value, limit) {
                    value
                } else {
                    value.min(limit)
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
            // No agent can converge if no document was ever set.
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
                let outcomes = evidence.series.ended_during(window, self.endpoint());
                let value = self.measure_outcomes(&outcomes, window);
                value.or_else(|| self.zero_if_started(evidence))
            }
        }
    }

    /// Computes the measured value from the outcome counts in `window`. `None` if no request ended,
    /// or if the expectation does not measure outcomes.
    fn measure_outcomes(
        &self,
        outcomes: &ByLabel<Outcome, u64>,
        window: Window,
    ) -> Option<Quantity> {
        let completed = completed(outcomes);
        let succeeded = successes(outcomes);
        match self {
            // A count of zero is meaningful only if some requests ended.
            Expected::Count { outcome, .. } => {
                (outcomes.total() > 0).then(|| Quantity::Count(outcome.count_in(outcomes)))
            }
            Expected::Share { outcome, .. } => (completed > 0)
                .then(|| Quantity::Share(outcome.count_in(outcomes) as f64 / completed as f64)),
            // `zero_if_started` handles the case in which no request ended.
            Expected::Throughput {
                outcomes: selected, ..
            } if completed > 0 => {
                let rate = window.rate(selected.count_in(outcomes));
                rate.map(Quantity::PerSecond)
            }
            Expected::Retries { at_most, .. } => {
                // Without a success, the first one needs at least one more request. That lower
                // bound can prove a failure, but never a pass.
                let requests = if succeeded == 0 {
                    completed + 1
                } else {
                    completed
                };
                let ratio = requests as f64 / succeeded.max(1) as f64;
                let is_known = succeeded > 0 || (completed > 0 && ratio > *at_most);
                is_known.then_some(Quantity::Ratio(ratio))
            }
            _ => None,
        }
    }

    /// For a minimum count or rate without completed requests: zero, provided that the run started
    /// any such request.
    fn zero_if_started(&self, evidence: &Evidence<'_>) -> Option<Quantity> {
        let zero = match self {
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
        (self.request_counters(evidence).started > 0).then_some(zero)
    }

    /// The outcomes of the requests that the expectation selects.
    pub(super) fn outcome_counts(&self, evidence: &Evidence<'_>) -> Option<ByLabel<Outcome, u64>> {
        let mut counts = ByLabel::<Outcome, u64>::default();
        for (endpoint, outcome, cell) in self.samples(evidence)?.cells() {
            if self.endpoint().is_none_or(|it| it == endpoint) {
                counts[outcome] += cell.count;
            }
        }
        // It only matters that they are not successes.
        counts[Outcome::TimedOutAnswer] += self.later_failures(evidence);
        Some(counts)
    }

    /// The number of requests that `retries` counts, if none succeeded. Its value is then only a
    /// lower bound.
    pub(super) fn attempts_without_success(&self, evidence: &Evidence<'_>) -> Option<u64> {
        let Expected::Retries { .. } = self else {
            return None;
        };
        let counts = self.outcome_counts(evidence)?;
        (successes(&counts) == 0).then(|| completed(&counts))
    }

    /// The requests that count against it although they failed only after its time range.
    pub(super) fn later_failures(&self, evidence: &Evidence<'_>) -> u64 {
        let samples = self.samples(evidence).filter(|_| self.limits_failures());
        let counts = samples
            .into_iter()
            .flat_map(|it| it.unanswered().failed_later.counted());
        let selected =
            counts.filter(|(endpoint, _)| self.endpoint().is_none_or(|it| it == *endpoint));
        selected.map(|(_, count)| count).sum()
    }

    /// Whether every failed request counts against it.
    pub(super) fn limits_failures(&self) -> bool {
        match self {
            Expected::Share {
                outcome,
                limit: Limit::AtLeast(_),
                ..
            } => outcome.is_success(),
            Expected::Share {
                outcome: Outcomes::Errors,
                limit: Limit::AtMost(_),
                ..
            } => true,
            other => matches!(other, Expected::Retries { .. }),
        }
    }

    /// The request counters of the expectation's endpoint, or their total.
    fn request_counters(&self, evidence: &Evidence<'_>) -> EndpointCounters {
        match self.endpoint() {
            Some(endpoint) => evidence.account.endpoint(endpoint).clone(),
            None => evidence.account.total(),
        }
    }

    /// The busiest second in `window`.
    fn peak(&self, window: Window, evidence: &Evidence<'_>) -> Option<Peak> {
        let steady = match self {
            Expected::Peak {
                at_most: PeakLimit::Times(_, steady),
                ..
            } => steady.resolve(evidence.window),
            _ => window,
        };
        Peak::of(window, steady, evidence.series)
    }

    /// The limit on the busiest second. `None` without data, or if this is not a peak expectation.
    pub(super) fn peak_limit(&self, evidence: &Evidence<'_>) -> Option<BusiestSecond> {
        let Expected::Peak { at_most, .. } = self else {
            return None;
        };
        let peak = self.peak(self.window(evidence.window), evidence)?;
        let agents = evidence.remaining_agents();
        Some(BusiestSecond::new(*at_most, peak.mean_per_second, agents))
    }

    /// The period that the measured value covers, given the measurement `window`.
    pub fn window(&self, window: Window) -> Window {
        self.during().resolve(match self.coverage() {
            Coverage::Run => from_start(window.until),
            Coverage::Window | Coverage::Documents | Coverage::End => window,
        })
    }

    /// The period for which the recorder must store separate samples, if any, given the measurement
    /// `window`.
    pub fn excerpt(&self, window: Window) -> Option<Window> {
        let has_other_data = matches!(
            self,
            Expected::Agents { .. }
                | Expected::Peak { .. }
                | Expected::EachAgent(_)
                | Expected::Metric(_)
        );
        (!self.during().is_unbounded() && !has_other_data).then(|| self.window(window))
    }

    /// The request samples in the expectation's time range. `None` if the range is empty or was not
    /// recorded.
    pub(super) fn samples<'a>(&self, evidence: &Evidence<'a>) -> Option<&'a Samples> {
        if self.during().is_unbounded() {
            (evidence.window.length() > Micros::ZERO).then_some(evidence.samples)
        } else {
            Some(&self.find_excerpt(evidence)?.samples)
        }
    }

    /// The sync statistics in the expectation's time range. `None` if the range is empty or was not
    /// recorded.
    pub(super) fn syncs<'a>(&self, evidence: &Evidence<'a>) -> Option<&'a Syncs> {
        if self.during().is_unbounded() {
            Some(&evidence.fleet.syncs)
        } else {
            Some(&self.find_excerpt(evidence)?.syncs)
        }
    }

    /// The separate samples of the expectation's time range.
    fn find_excerpt<'a>(&self, evidence: &Evidence<'a>) -> Option<&'a WindowMetrics> {
        let window = self.window(evidence.window);
        // In an unfinished run, compare only the part of the range that has elapsed.
        let now = evidence.window.until;
        let matching = evidence
            .excerpts
            .iter()
            .find(|excerpt| excerpt.window.truncated_at(now) == window);
        matching.filter(|_| window.length() > Micros::ZERO)
    }
}

/// Leaves out the requests that the end of the run aborted, which have no real outcome.
pub(super) fn completed(outcomes: &ByLabel<Outcome, u64>) -> u64 {
    outcomes.total() - outcomes[Outcome::Aborted]
}

pub(super) fn successes(outcomes: &ByLabel<Outcome, u64>) -> u64 {
    Outcomes::Successes.count_in(outcomes)
}

/// The time of the first offender, if the limit is `allowed`. If the limit tolerates some
/// offenders, the first one does not mark the time of the violation.
fn first_violation(agents: &WorstAgents, bound: &Bound, allowed: u64) -> Option<Micros> {
    agents
        .since()
        .filter(|_| bound.limit() == Quantity::Count(allowed))
}

/// The amount by which a count is below its limit, if it is.
fn shortfall_of(bound: &Bound, value: Quantity) -> Option<u64> {
    match (bound.limit(), value) {
        (Quantity::Count(required), Quantity::Count(actual)) => required
            .checked_sub(actual)
            .filter(|shortfall| *shortfall > 0),
        _ => None,
    }
}

fn names_and_count(agents: &WorstAgents) -> (Vec<AgentName>, u64) {
    (agents.names_to_show(), agents.agents())
}

impl Evidence<'_> {
    /// One result for each queued operation, whether or not it ran, except those whose result the
    /// target does not show.
    fn expected_results(&self) -> u64 {
        let results = self.fleet.results;
        let cut_off = self.fleet.cut_off.total();
        let stalled = self.unfinished_operations().saturating_sub(cut_off);
        // An operation that only its agent has finished is both missing and stalled.
        results.once + results.repeated + results.missing.max(stalled) + cut_off
    }

    pub(super) fn unfinished_operations(&self) -> u64 {
        self.fleet
            .operations
            .values()
            .map(|states| states[OperationEnd::Unfinished])
            .sum()
    }

    /// The agents that had installed `version` by the end, and had neither synced with it nor
    /// reported its rollback.
    pub(super) fn on_trial(&self, version: &AgentVersion) -> u64 {
        let others = self.fleet.not_updated.get(version.as_str());
        let installed = others
            .and_then(WorstAgents::complement)
            .map_or(0, WorstAgents::agents);
        let committed = self
            .fleet
            .updated
            .get(version.as_str())
            .copied()
            .unwrap_or(0);
        installed.saturating_sub(committed)
    }

    /// The agent with the most requests of those that an expectation limits for each agent.
    pub(super) fn worst_agent(&self, expected: &Expected) -> Option<AgentName> {
        expected.offenders(self)?.names().into_iter().next()
    }

    /// The fleet without its lost agents, which would dilute a peak.
    fn remaining_agents(&self) -> u64 {
        self.fleet.agents.saturating_sub(self.fleet.lost)
    }

    /// The recovery statistics for the point in time `after`.
    pub(super) fn recovery(&self, after: Duration) -> Option<&Recovery> {
        self.fleet
            .recoveries
            .iter()
            .find(|recovery| recovery.after == after.into())
    }
}
