//! One endpoint's requests over time, with the intervals marked that the scenario disturbed.

use protocol::endpoint::Endpoint;
use protocol::limits::REQUEST_SECONDS_MAX;
use protocol::problem::ProblemCode;

use super::comparison::Period;
use super::{Effect, Observed};
use crate::latencies::{CompactBins, LatencyKind};
use crate::micros::{Micros, Window};
use crate::outcome::{Class, Outcome};
use crate::series::Gauge;

/// The share of the peak fleet at which the arrival counts as complete.
const ARRIVED: f64 = 0.98;
/// The smallest share of the peak fleet that still counts as the full load.
const FULL_LOAD: f64 = 0.9;
pub(super) const TIMEOUT: Micros = Micros::from_seconds(REQUEST_SECONDS_MAX);

/// One interval of the series.
#[derive(Debug, Clone)]
pub(super) struct Interval {
    pub(super) window: Window,
    /// The response times of the requests that succeeded in it.
    pub(super) responses: CompactBins,
    /// The generator's lateness, for the requests of all endpoints that ended in it.
    pub(super) lateness: CompactBins,
    pub(super) started: u64,
    /// Requests that failed as they do at an overloaded server, while no fault was active.
    pub(super) shed: u64,
    /// Those among them that timed out.
    pub(super) timed_out: u64,
    pub(super) enrolled: f64,
    /// Agents that send periodic requests.
    pub(super) active: f64,
    /// Whether agents enrolled, ran operations or sent other occasional requests in noticeable numbers.
    pub(super) has_other_work: bool,
    /// Whether the scenario delayed its responses.
    pub(super) is_delayed: bool,
    /// Whether the scenario neither delayed its responses nor added load.
    pub(super) is_quiet: bool,
    /// The number of changes before it.
    pub(super) epoch: usize,
}

pub(super) struct History<'a> {
    pub(super) observed: &'a Observed<'a>,
    pub(super) endpoint: Endpoint,
    pub(super) intervals: Vec<Interval>,
    /// The usual time from one request of an agent to its next.
    pub(super) cycle: Micros,
    /// The median response time of the whole run.
    pub(super) median: Micros,
    /// The index of the first interval with the whole fleet.
    arrived: usize,
    peak_active: f64,
}

impl<'a> History<'a> {
    /// Returns `None` if no request to the endpoint succeeded.
    pub(super) fn new(observed: &'a Observed<'a>, endpoint: Endpoint) -> Option<Self> {
        let run = Window {
            from: Micros::ZERO,
            ..observed.window
        };
        let latencies = observed.series.latencies();
        let median = latencies.quantile(LatencyKind::Response(Some(endpoint)), run, 0.5)?;
        let mut intervals: Vec<Interval> = Vec::new();
        for window in latencies.steps(run) {
            intervals.push(Interval::new(observed, endpoint, window, intervals.last()));
        }
        let peak_active = intervals.iter().map(|it| it.active).fold(0.0, f64::max);
        let arrived = intervals
            .iter()
            .position(|interval| interval.active >= ARRIVED * peak_active)?;
        let whole = Period::of(&intervals);
        let cycle = whole.active / whole.started_rate();
        let mut history = Self {
            observed,
            endpoint,
            intervals,
            cycle: Micros((cycle * 1e6) as u64),
            median,
            arrived,
            peak_active,
        };
        history.mark_disturbances();
        Some(history)
    }

    fn mark_disturbances(&mut self) {
        let mut follows_load = false;
        for interval in &mut self.intervals {
            // Agents learn of a step with their next request, and the responses of an interval were requested before it.
            let slowest = interval.responses.quantile(1.0).unwrap_or_default();
            let causes = Window {
                from: interval.window.from.since(slowest + self.cycle),
                until: interval.window.until,
            };
            interval.is_delayed = self.observed.is_disturbed(Effect::Delay, causes);
            let is_loaded = self.observed.is_disturbed(Effect::Load, causes);
            follows_load = is_loaded || (follows_load && interval.has_other_work);
            interval.is_quiet = !interval.is_delayed && !follows_load;
        }
    }

    /// Keeps periods that already have an explanation, and the release of their backlog, out of later comparisons.
    pub(super) fn leave_out(&mut self, periods: &[Window]) {
        for interval in &mut self.intervals {
            let Window { from, until } = interval.window;
            let from = from.since(interval.window.length());
            interval.is_quiet &= !overlaps(Window { from, until }, periods);
        }
    }

    /// The quiet intervals in which the fleet arrived, back to the latest change.
    pub(super) fn ramp(&self) -> Vec<&Interval> {
        let epoch = self.intervals[self.arrived].epoch;
        let intervals = self.intervals[..=self.arrived].iter();
        intervals
            .filter(|interval| interval.is_quiet && interval.epoch == epoch)
            .collect()
    }

    /// The quiet intervals with the whole fleet. A queue gets up to one cycle after the arrival to build up.
    pub(super) fn full_load(&self) -> Vec<&Interval> {
        let later = Period::of(&self.intervals[self.arrived..]);
        let build_up = self.cycle.min(Micros(later.median().0.saturating_mul(30)));
        let settled = self.intervals[self.arrived].window.until + build_up;
        let is_full = |interval: &&Interval| {
            interval.is_quiet
                && interval.window.from >= settled
                && interval.active >= FULL_LOAD * self.peak_active
        };
        self.intervals.iter().filter(is_full).collect()
    }

    /// The longest comparable part of the full load after the warm-up.
    pub(super) fn constant_load(&self) -> Vec<&Interval> {
        let mut intervals = self.full_load();
        intervals.retain(|interval| interval.window.from >= self.observed.window.from);
        let epochs = intervals.chunk_by(|one, other| one.epoch == other.epoch);
        let longest = epochs.max_by_key(|epoch| epoch.len());
        longest.unwrap_or_default().to_vec()
    }

    /// The epoch in which the fleet completed its arrival.
    pub(super) fn arrival_epoch(&self) -> usize {
        self.intervals[self.arrived].epoch
    }

    /// The name of one of the endpoint's requests.
    pub(super) fn noun(&self) -> &'static str {
        noun(self.endpoint)
    }
}

pub(super) fn noun(endpoint: Endpoint) -> &'static str {
    match endpoint {
        Endpoint::Enroll => "enrollment",
        Endpoint::Sync => "sync",
        Endpoint::Events => "event upload",
        Endpoint::RotateKey => "key rotation",
        Endpoint::Manifest => "manifest download",
        Endpoint::CheckIn => "check-in",
    }
}

impl Interval {
    fn new(
        observed: &Observed<'_>,
        endpoint: Endpoint,
        window: Window,
        previous: Option<&Self>,
    ) -> Self {
        let series = observed.series;
        // A second without a reading keeps the previous one.
        let agents = |gauges: &[Gauge]| -> Option<f64> {
            let mut share = 0.0;
            for gauge in gauges {
                let readings = Vec::from_iter(series.shares_during(window, *gauge));
                if readings.is_empty() {
                    return None;
                }
                share += readings.iter().sum::<f64>() / readings.len() as f64;
            }
            Some(share * observed.agents as f64)
        };
        let active = agents(&[
            Gauge::Healthy,
            Gauge::Updating,
            Gauge::BackingOff,
            Gauge::ToldToWait,
        ]);
        let active = active.or(previous.map(|it| it.active)).unwrap_or_default();
        let enrolled = agents(&[Gauge::Enrolled]).or(previous.map(|it| it.enrolled));

        let buckets = series.width().buckets(window, series.len());
        let started_at = |endpoint| -> u64 {
            let counts = buckets.clone().map(|it| series.started_in(it, endpoint));
            counts.sum()
        };
        let periodic = started_at(Endpoint::Sync) + started_at(Endpoint::CheckIn);
        let occasional = series.started_during(window).saturating_sub(periodic);
        let operating = agents(&[Gauge::Operating]).unwrap_or_default();

        let requested = Window {
            from: window.from.since(TIMEOUT),
            ..window
        };
        let has_faults = observed.is_disturbed(Effect::Failures, requested);
        let outcomes = series.ended_during(window, Some(endpoint));
        let failures = |selects: fn(Outcome) -> bool| -> u64 {
            let selected = outcomes.counted().filter(|it| !has_faults && selects(it.0));
            selected.map(|(_, count)| count).sum()
        };
        let changes = observed.disturbances.iter().filter(|disturbance| {
            disturbance.effect == Effect::Change && disturbance.window.from < window.until
        });
        let latencies = series.latencies();
        Self {
            window,
            responses: latencies.during(LatencyKind::Response(Some(endpoint)), window),
            lateness: latencies.during(LatencyKind::Lateness, window),
            started: started_at(endpoint),
            shed: failures(is_shed),
            timed_out: failures(|outcome| outcome.class() == Class::TimedOut),
            // Check-in agents do not enroll.
            enrolled: enrolled.unwrap_or_default().max(active),
            active,
            has_other_work: 10 * occasional > periodic || operating > 0.02 * active,
            is_delayed: false,
            is_quiet: true,
            epoch: changes.count(),
        }
    }
}

fn is_shed(outcome: Outcome) -> bool {
    outcome.class() == Class::TimedOut
        || matches!(
            outcome,
            Outcome::Status5xx
                | Outcome::ConnectRefused
                | Outcome::Reset
                | Outcome::ClosedEarly
                | Outcome::Problem(ProblemCode::TooManyRequests | ProblemCode::Internal)
        )
}

impl Observed<'_> {
    /// Whether a disturbance with this effect touches `window`.
    pub(super) fn is_disturbed(&self, effect: Effect, window: Window) -> bool {
        self.disturbances.iter().any(|disturbance| {
            disturbance.effect == effect
                && disturbance.window.from < window.until
                && window.from <= disturbance.window.until
        })
    }
}

/// Whether `window` overlaps any of `others`.
pub(super) fn overlaps(window: Window, others: &[Window]) -> bool {
    others
        .iter()
        .any(|other| other.from < window.until && window.from < other.until)
}
