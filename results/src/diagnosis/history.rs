//! One endpoint's requests over time, with the intervals marked that a fault disturbed.

use protocol::endpoint::Endpoint;

use super::Observed;
use super::comparison::Period;
use crate::base::micros::{Micros, Window};
use crate::recording::traffic::latencies::{CompactBins, LatencyKind};
use crate::recording::traffic::series::Gauge;

/// The share of the peak fleet at which the arrival counts as complete.
const ARRIVED: f64 = 0.98;
/// The smallest share of the peak fleet that still counts as the full load.
const FULL_LOAD: f64 = 0.9;
/// A part of the full load can contradict a trend if it is this fraction of it, and has this many
/// responses.
const PARTS: usize = 16;
const PART_RESPONSES_MIN: u64 = 30;

/// One interval of the series.
#[derive(Debug, Clone)]
pub(super) struct Interval {
    pub(super) window: Window,
    /// The response times of the requests that succeeded in it.
    pub(super) responses: CompactBins,
    /// The generator's lateness, for the requests of all endpoints that ended in it.
    pub(super) lateness: CompactBins,
    /// The requests to all endpoints.
    pub(super) started: u64,
    pub(super) enrolled: f64,
    /// Agents that send periodic requests.
    pub(super) active: f64,
    /// Whether the scenario delayed its responses.
    pub(super) is_delayed: bool,
    /// Whether no fault affected its requests.
    pub(super) is_quiet: bool,
    /// The number of changes before it.
    pub(super) epoch: usize,
}

pub(super) struct History<'a> {
    pub(super) observed: &'a Observed<'a>,
    pub(super) endpoint: Endpoint,
    pub(super) intervals: Vec<Interval>,
    /// The usual time from one request of an agent to its next.
    cycle: Micros,
    /// The index of the first interval with the whole fleet.
    arrived: usize,
    peak_active: f64,
}

impl<'a> History<'a> {
    /// Returns `None` if no request to the endpoint succeeded.
    pub(super) fn new(observed: &'a Observed<'a>, endpoint: Endpoint) -> Option<Self> {
        let run = Window::up_to(observed.window.until);
        let latencies = observed.series.latencies();
        latencies.quantile(LatencyKind::Response(Some(endpoint)), run, 0.5)?;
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
            arrived,
            peak_active,
        };
        history.mark_disturbances();
        Some(history)
    }

    fn mark_disturbances(&mut self) {
        for interval in &mut self.intervals {
            // The responses of an interval were requested before it.
            let slowest = interval.responses.quantile(1.0).unwrap_or_default();
            let from = interval.window.from.since(slowest + self.cycle);
            for cause in self.observed.causes {
                if cause.window.from < interval.window.until && from <= cause.window.until {
                    interval.is_delayed |= cause.delay > Micros::ZERO;
                    interval.is_quiet = false;
                }
            }
        }
    }

    pub(super) fn has_both_protocols(&self) -> bool {
        let groups = self.observed.sent.groups();
        [Endpoint::Sync, Endpoint::CheckIn]
            .iter()
            .all(|endpoint| groups.iter().any(|it| it.ending.endpoint == *endpoint))
    }

    /// The quiet intervals in which the fleet arrived, back to the latest change.
    pub(super) fn ramp(&self) -> Vec<&Interval> {
        let epoch = self.intervals[self.arrived].epoch;
        self.intervals[..=self.arrived]
            .iter()
            .filter(|interval| interval.is_quiet && interval.epoch == epoch)
            .collect()
    }

    /// The quiet intervals with the whole fleet. A queue gets up to one cycle after the arrival to
    /// build up.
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

    /// Whether the whole fleet was much faster again at some time from `slow` on: back by three
    /// quarters of the way to `fast`. That contradicts a trend, because the same load and a longer
    /// uptime did not make it slow then.
    pub(super) fn was_fast_again(&self, fast: Micros, slow: &Period) -> bool {
        let limit = fast + Micros(slow.median().since(fast).0 / 4);
        let mut intervals = self.full_load();
        let part_len = (intervals.len() / PARTS).max(1);
        intervals.retain(|it| it.window.from >= slow.span().from);

        let mut part = Vec::new();
        for interval in intervals.into_iter().rev() {
            part.push(interval);
            let period = Period::of(part.iter().copied());
            if part.len() >= part_len && period.count() >= PART_RESPONSES_MIN {
                if period.responses.at(0.75) < limit {
                    return true;
                }
                part.clear();
            }
        }
        false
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

/// What a request to this endpoint is called, such as `event upload`.
pub fn noun(endpoint: Endpoint) -> &'static str {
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
                let readings: Vec<_> = series.shares_during(window, *gauge).collect();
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

        let changes = observed.changes.iter().filter(|at| **at < window.until);
        let latencies = series.latencies();
        Self {
            window,
            responses: latencies.during(LatencyKind::Response(Some(endpoint)), window),
            lateness: latencies.during(LatencyKind::Lateness, window),
            started: series.started_during(window),
            // Check-in agents do not enroll.
            enrolled: enrolled.unwrap_or_default().max(active),
            active,
            is_delayed: false,
            is_quiet: true,
            epoch: changes.count(),
        }
    }
}

/// Whether `window` overlaps any of `others`.
pub(super) fn overlaps(window: Window, others: &[Window]) -> bool {
    others
        .iter()
        .any(|other| other.from < window.until && window.from < other.until)
}
