//! Finds an endpoint, or a phase of connecting, that is much slower than the periodic requests at
//! the same time.
//!
//! Even the fastest tenth of the part's requests must exceed the other requests by both the factor
//! and the increase.

use protocol::endpoint::Endpoint;

use super::comparison::{Period, ratio};
use super::history::{History, Interval, noun, overlaps};
use super::{Finding, FindingKind, server_timing};
use crate::base::micros::Micros;
use crate::recording::traffic::breakdown::Phase;
use crate::recording::traffic::latencies::{CompactBins, LatencyKind};

/// Endpoints differ in their work, so only a large difference is worth a finding.
const FACTOR_MIN: f64 = 5.0;
const INCREASE_MIN: Micros = Micros::from_ms(100);
const SAMPLES_MIN: u64 = 10;

pub(super) fn diagnose(history: &History<'_>, has_trend: bool) -> Vec<Finding> {
    let phases = Phase::ALL
        .iter()
        .filter_map(|phase| slow_phase(history, *phase));
    let mut findings: Vec<_> = phases.collect();
    if history.endpoint != Endpoint::Sync {
        return findings;
    }

    let others = [
        Endpoint::Enroll,
        Endpoint::Events,
        Endpoint::RotateKey,
        Endpoint::Manifest,
    ];
    let comparisons = others.map(|other| Comparison::new(history, other));
    for comparison in &comparisons {
        findings.extend(comparison.finding(history, &comparison.other, &comparison.syncs));
    }

    // A trend already says that syncs are slow, and why.
    if !has_trend {
        let comparison = &comparisons[0];
        findings.extend(comparison.finding(history, &comparison.syncs, &comparison.other));
    }
    findings
}

/// The service times of another endpoint, and those of the syncs at the same time. Service times
/// leave out connecting.
struct Comparison {
    other: ServiceTimes,
    syncs: ServiceTimes,
    period: Period,
}

struct ServiceTimes {
    endpoint: Endpoint,
    times: CompactBins,
}

impl Comparison {
    fn new(history: &History<'_>, endpoint: Endpoint) -> Self {
        let latencies = history.observed.series.latencies();
        let service = |endpoint, interval: &Interval| {
            latencies.during(LatencyKind::Service(Some(endpoint)), interval.window)
        };
        let intervals: Vec<_> = history
            .intervals
            .iter()
            .filter(|interval| !interval.is_delayed && service(endpoint, interval).count() > 0)
            .collect();
        let pooled = |endpoint| {
            let mut times = CompactBins::default();
            for interval in &intervals {
                times.add_all(&service(endpoint, interval));
            }
            ServiceTimes { endpoint, times }
        };
        Self {
            other: pooled(endpoint),
            syncs: pooled(Endpoint::Sync),
            period: Period::of(intervals.iter().copied()),
        }
    }

    /// Reports `slow`, which is one side of the comparison, if it is much slower than the `fast`
    /// side.
    fn finding(
        &self,
        history: &History<'_>,
        slow: &ServiceTimes,
        fast: &ServiceTimes,
    ) -> Option<Finding> {
        if !is_much_slower(&slow.times, &fast.times, &self.period.lateness) {
            return None;
        }
        let endpoint = slow.endpoint;
        let text = format!(
            "The median {} took {}, and the median {} at the same time {}{}.",
            noun(endpoint),
            slow.times.median(),
            noun(fast.endpoint),
            fast.times.median(),
            server_timing::largest(history.observed.breakdown, endpoint, &self.period.windows),
        );
        Some(Finding::new(
            FindingKind::SlowPart,
            endpoint,
            Vec::new(),
            text,
        ))
    }
}

/// Even the fastest requests must be slow, because most of a burst waits for the burst itself.
fn is_much_slower(times: &CompactBins, others: &CompactBins, lateness: &CompactBins) -> bool {
    let fast = times.at(0.1);
    times.count().min(others.count()) >= SAMPLES_MIN
        && ratio(fast, others.median()) >= FACTOR_MIN
        && fast.since(others.median()) >= INCREASE_MIN
        && times.is_slower_than(others, FACTOR_MIN, lateness)
}

fn slow_phase(history: &History<'_>, phase: Phase) -> Option<Finding> {
    let breakdown = history.observed.breakdown;
    let row = &breakdown.phases[phase];
    let delayed = Period::of(history.intervals.iter().filter(|it| it.is_delayed));
    let mut used = breakdown.used_intervals(row);
    used.retain(|interval| !overlaps(*interval, &delayed.windows));
    let times = breakdown.pool(row, |interval| used.contains(&interval));
    let concurrent = Period::of(
        history
            .intervals
            .iter()
            .filter(|it| overlaps(it.window, &used)),
    );
    let latencies = history.observed.series.latencies();
    let mut service = CompactBins::default();
    for window in &concurrent.windows {
        service.add_all(&latencies.during(LatencyKind::Service(None), *window));
    }
    if !is_much_slower(&times, &service, &concurrent.lateness) {
        return None;
    }
    let name = match phase {
        Phase::Dns => "name lookup",
        Phase::Tcp => "TCP handshake",
        Phase::Tls => "TLS handshake",
    };
    let text = format!(
        "The median {name} took {}, while a request on an open connection took {}.",
        times.median(),
        service.median(),
    );
    Some(Finding {
        endpoint: None,
        ..Finding::new(FindingKind::SlowPart, history.endpoint, Vec::new(), text)
    })
}
