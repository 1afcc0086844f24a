//! The requests of a run over time, and the usual duration of each endpoint's.
//!
//! The threshold for a slow response is rounded to 164 ms, 295 ms, 590 ms, 1.2 s, 2.4 s or 4.7 s.
//! For requests other than syncs and check-ins, 1.2 s is always slow, unless a sync usually takes
//! more than about 200 ms. Durations are accurate to 6.25 %. A document that arrives before the
//! control call that set it has returned counts as wrong or stale only from the next sync on.

use std::ops::Range;

use protocol::endpoint::Endpoint;

use super::{Measure, Seconds};
use crate::base::label::ByLabel;
use crate::base::micros::{Micros, Window};
use crate::diagnosis::Observed;
use crate::recording::traffic::latencies::{CompactBins, LatencyKind};
use crate::recording::traffic::sent::{Ending, SLOW_LEVELS, Symptom};

/// A slow response takes about this many times the usual time, and this much longer.
const SLOW_FACTOR: u64 = 4;
const SLOW_INCREASE: Micros = Micros::from_ms(150);
pub(super) const LONG_WAIT: Micros = Micros::from_seconds(1);
/// The fewest responses that give a usual time.
const SAMPLE_MIN: u64 = 15;

pub(super) type Buckets = Range<usize>;

pub(super) struct Requests<'a> {
    pub(super) observed: &'a Observed<'a>,
    /// The bucket after the last one with a request.
    pub(super) len: usize,
    /// The bucket after the end of the run.
    pub(super) end: usize,
    pub(super) usual: ByLabel<Endpoint, Option<Micros>>,
    /// The mean time between an agent's syncs.
    pub(super) interval: Micros,
}

impl<'a> Requests<'a> {
    pub(super) fn new(observed: &'a Observed<'a>) -> Self {
        let sent = observed.sent;
        let used = sent.groups().iter().map(|it| it.durations.buckets().len());
        let len = used.max().unwrap_or(0);
        let width = Micros::from_seconds(sent.width_seconds());
        let end = observed.window.until.0.div_ceil(width.0);
        let interval = observed.agents as f64 / sent.due_rate().max(1e-3);
        Self {
            observed,
            len,
            end: len.max(end as usize),
            usual: ByLabel::from_fn(|endpoint| usual_time(observed, endpoint, len)),
            interval: Micros((interval * 1e6) as u64),
        }
    }

    /// The lowest of the [`SLOW_LEVELS`] at which a response of this endpoint is slow.
    pub(super) fn slow_from(&self, endpoint: Endpoint) -> Micros {
        let above = |usual: Micros| Micros(SLOW_FACTOR * usual.0).max(usual + SLOW_INCREASE);
        let own = self.usual[endpoint].map_or(LONG_WAIT, above);
        let limit = match self.usual[Endpoint::Sync].map(above) {
            // Occasional requests come in bursts, which can all be slow.
            Some(of_syncs) if !is_periodic(endpoint) => {
                own.clamp(of_syncs, Micros(2 * of_syncs.0).max(LONG_WAIT))
            }
            _ => own,
        };
        let highest = SLOW_LEVELS[SLOW_LEVELS.len() - 1];
        SLOW_LEVELS
            .into_iter()
            .find(|it| 4 * it.0 >= 3 * limit.0)
            .unwrap_or(highest)
    }

    /// The shortest duration that exceeds a latency limit of the scenario, if that is below
    /// [`Self::slow_from`]. A limit that the run failed comes first.
    pub(super) fn over_limit_from(&self, endpoint: Endpoint) -> Option<Micros> {
        let has_failed = |level: &Micros| {
            self.observed.failed_expectations.iter().any(|failed| {
                failed.endpoint.is_none_or(|it| it == endpoint)
                    && matches!(failed.measure, Measure::Slower { limit, .. } if limit + Micros(1) == *level)
            })
        };
        let levels = self.observed.sent.over_limits(endpoint).iter().copied();
        let mut lower = levels.filter(|it| *it < self.slow_from(endpoint));
        lower.clone().find(has_failed).or_else(|| lower.next())
    }

    /// The generator's greatest lateness while the requests of these buckets waited for `wait`.
    pub(super) fn lateness(&self, buckets: &Buckets, wait: Micros) -> Micros {
        let latencies = self.observed.series.latencies();
        let step = Micros::from_seconds(latencies.width_seconds());
        let sent = self.window(buckets);
        let window = Window {
            from: sent.from.since(step.since(Micros(1))),
            until: sent.until + wait + step,
        };
        latencies
            .quantile(LatencyKind::Lateness, window, 1.0)
            .unwrap_or_default()
    }

    pub(super) fn time(&self, bucket: usize) -> Micros {
        let width = self.observed.sent.width_seconds();
        Micros::from_seconds(width.saturating_mul(bucket as u64))
    }

    pub(super) fn window(&self, buckets: &Buckets) -> Window {
        Window {
            from: self.time(buckets.start),
            until: self.time(buckets.end),
        }
    }

    pub(super) fn seconds(&self, buckets: &Buckets) -> Seconds {
        let window = self.window(buckets);
        Seconds {
            from_s: window.from.0 / 1_000_000,
            until_s: window.until.0 / 1_000_000,
        }
    }

    /// The buckets that overlap `window`.
    pub(super) fn buckets(&self, window: Window) -> Buckets {
        let width = self.time(1).0;
        (window.from.0 / width) as usize..window.until.0.div_ceil(width) as usize
    }

    /// The number of an endpoint's successes in each bucket, without those that have a selected
    /// symptom.
    pub(super) fn successes_without(
        &self,
        endpoint: Endpoint,
        selects: &dyn Fn(&Symptom) -> bool,
    ) -> Vec<u64> {
        let mut counts = self.by_bucket(&|it| it.endpoint == endpoint && it.outcome.is_success());
        let tracks = self.observed.sent.tracks().iter();
        for track in tracks.filter(|it| it.endpoint == endpoint && selects(&it.symptom)) {
            for (count, affected) in counts.iter_mut().zip(track.by_bucket(self.len)) {
                *count = count.saturating_sub(affected);
            }
        }
        counts
    }

    /// The number of selected requests in each bucket.
    pub(super) fn by_bucket(&self, selects: &dyn Fn(Ending) -> bool) -> Vec<u64> {
        let mut counts = vec![0; self.len];
        let groups = self.observed.sent.groups().iter();
        for group in groups.filter(|it| selects(it.ending)) {
            for (total, durations) in counts.iter_mut().zip(group.durations.buckets()) {
                *total += durations.count();
            }
        }
        counts
    }

    pub(super) fn durations(
        &self,
        buckets: &Buckets,
        selects: &dyn Fn(Ending) -> bool,
    ) -> CompactBins {
        let groups = self.observed.sent.groups().iter();
        let selected = groups.filter(|it| selects(it.ending));
        CompactBins::pool(selected.flat_map(|it| it.durations.within(buckets)))
    }
}

/// The total of a column in these buckets.
pub(super) fn sum(counts: &[u64], buckets: &Buckets) -> u64 {
    let selected = counts.iter().take(buckets.end).skip(buckets.start);
    selected.copied().fold(0, u64::saturating_add)
}

pub(super) fn is_periodic(endpoint: Endpoint) -> bool {
    matches!(endpoint, Endpoint::Sync | Endpoint::CheckIn)
}

/// The median of an endpoint's best times, which need not be most of the run.
fn usual_time(observed: &Observed<'_>, endpoint: Endpoint, len: usize) -> Option<Micros> {
    let groups = observed.sent.groups().iter();
    let groups =
        groups.filter(|it| it.ending.endpoint == endpoint && it.ending.outcome.is_success());
    let mut samples = Vec::new();
    let mut sample = CompactBins::default();
    for bucket in 0..len {
        for durations in groups
            .clone()
            .filter_map(|it| it.durations.buckets().get(bucket))
        {
            sample.add_all(durations);
        }
        if sample.count() >= SAMPLE_MIN {
            samples.push(std::mem::take(&mut sample));
        }
    }
    let Some(best) = samples.iter().map(CompactBins::median).min() else {
        return sample.quantile(0.5);
    };
    let usual = samples.iter().filter(|it| it.median().0 <= 2 * best.0);
    Some(CompactBins::pool(usual).median())
}
