//! The requests of a run, each with its symptom and its origin.

use std::ops::Range;

use protocol::endpoint::Endpoint;
use protocol::problem::ProblemCode;

use crate::diagnosis::{Cause, FindingKind, Observed};
use crate::label::ByLabel;
use crate::latencies::{CompactBins, LatencyKind, bin_start};
use crate::micros::{Micros, Window};
use crate::outcome::Outcome;
use crate::sent::{Ending, Origin};

/// A slow response takes this many times the usual time, and this much longer.
const SLOW_FACTOR: u64 = 4;
const SLOW_INCREASE: Micros = Micros::from_ms(150);
/// These times are slow even if the endpoint was never faster.
const ALWAYS_SLOW: Micros = Micros::from_seconds(5);
pub(super) const LONG_WAIT: Micros = Micros::from_seconds(1);
/// The fewest responses that give a usual time.
const SAMPLE_MIN: u64 = 15;

pub(super) type Buckets = Range<usize>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    NoResponse,
    Error(Outcome, Option<u16>),
    Slow,
    Reconnect,
}

impl Symptom {
    pub(super) fn kind(self) -> FindingKind {
        match self {
            Self::NoResponse => FindingKind::NoResponse,
            Self::Error(..) => FindingKind::Errors,
            Self::Slow => FindingKind::Slow,
            Self::Reconnect => FindingKind::Reconnects,
        }
    }

    pub(super) fn is_failure(self) -> bool {
        match self {
            Self::NoResponse | Self::Error(..) => true,
            Self::Slow | Self::Reconnect => false,
        }
    }

    /// The harm of requests with these durations. An error counts as much as a wait of ten seconds.
    pub(super) fn harm(self, durations: &CompactBins) -> f64 {
        let each = match self {
            Self::NoResponse | Self::Error(..) => 1.0,
            Self::Slow => 0.0,
            Self::Reconnect => 0.02,
        };
        each * durations.count() as f64 + durations.sum_seconds() / 10.0
    }
}

/// Requests of one bucket that ended alike.
pub(super) struct Batch {
    pub(super) endpoint: Endpoint,
    pub(super) outcome: Outcome,
    pub(super) origin: Origin,
    pub(super) symptom: Option<Symptom>,
    pub(super) durations: CompactBins,
}

pub(super) struct Requests<'a> {
    pub(super) observed: &'a Observed<'a>,
    /// By bucket, up to the end of the run.
    batches: Vec<Vec<Batch>>,
    pub(super) usual: ByLabel<Endpoint, Option<Micros>>,
    pub(super) slow_from: ByLabel<Endpoint, Micros>,
    /// The buckets in an agent's sync interval.
    pub(super) cycle: usize,
}

impl<'a> Requests<'a> {
    pub(super) fn new(observed: &'a Observed<'a>) -> Self {
        let sent = observed.sent;
        let width = sent.width_seconds() as f64;
        let used = sent.groups().iter().map(|it| it.durations.buckets().len());
        let len = used.max().unwrap_or(0);
        let interval = observed.agents as f64 / sent.due_rate().max(1e-3);
        let mut requests = Self {
            observed,
            batches: (0..len).map(|_| Vec::new()).collect(),
            usual: Endpoint::ALL
                .iter()
                .map(|it| (*it, usual_time(observed, *it, len)))
                .collect(),
            slow_from: ByLabel::default(),
            cycle: ((interval / width).round() as usize).max(1),
        };
        requests.slow_from = Endpoint::ALL
            .iter()
            .map(|it| (*it, requests.threshold(*it)))
            .collect();
        for group in sent.groups() {
            for (bucket, durations) in group.durations.buckets().iter().enumerate() {
                requests.add(bucket, group.ending, durations);
            }
        }
        requests
    }

    fn threshold(&self, endpoint: Endpoint) -> Micros {
        let above = |usual: Micros| Micros(SLOW_FACTOR * usual.0).max(usual + SLOW_INCREASE);
        let own = self.usual[endpoint].map_or(LONG_WAIT, above);
        let limit = match self.usual[Endpoint::Sync].map(above) {
            // Occasional requests come in bursts, which can all be slow.
            Some(of_syncs) if !is_periodic(endpoint) => {
                own.clamp(of_syncs, Micros(2 * of_syncs.0).max(LONG_WAIT))
            }
            _ => own,
        };
        bin_start(limit.min(ALWAYS_SLOW))
    }

    fn add(&mut self, bucket: usize, ending: Ending, durations: &CompactBins) {
        let Ending {
            endpoint, outcome, ..
        } = ending;
        let mut limit = self.slow_from[endpoint];
        let symptoms = if outcome.is_success() {
            [
                ending.reconnected.then_some(Symptom::Reconnect),
                Some(Symptom::Slow),
            ]
        } else if outcome == Outcome::Aborted {
            limit = limit.max(LONG_WAIT);
            [None, Some(Symptom::NoResponse)]
        } else if ending.has_no_response() {
            [Some(Symptom::NoResponse); 2]
        } else {
            [Some(Symptom::Error(outcome, ending.error_status())); 2]
        };
        for (symptom, durations) in symptoms.into_iter().zip(durations.split_at(limit)) {
            if durations.count() == 0 {
                continue;
            }
            let mut batch = Batch {
                endpoint,
                outcome,
                origin: ending.origin,
                symptom,
                durations,
            };
            if symptom.is_none() {
                batch.origin = Origin::Target;
            } else if batch.origin == Origin::Target {
                batch.origin = self.unmarked_origin(bucket, &batch);
            }
            self.batches[bucket].push(batch);
        }
    }

    fn unmarked_origin(&self, bucket: usize, batch: &Batch) -> Origin {
        let is_reconnect = batch.symptom == Some(Symptom::Reconnect);
        if self
            .causes(bucket, batch)
            .any(|it| is_reconnect || !it.is_marked)
        {
            return Origin::Injected;
        }
        if batch.symptom == Some(Symptom::NoResponse) && self.was_generator_late(bucket, batch) {
            return Origin::Generator;
        }
        Origin::Target
    }

    /// A generator that does not run cannot read a response either, and a request needs it several times.
    fn was_generator_late(&self, bucket: usize, batch: &Batch) -> bool {
        let wait = batch.durations.median();
        3 * self.lateness(bucket..bucket + 1, wait).0 >= wait.0
    }

    /// Attributes the slow responses of a period to the generator if it was late for most of them.
    pub(super) fn attribute_lateness(&mut self, period: Buckets) {
        let is_slow = |it: &Batch| it.origin == Origin::Target && it.symptom == Some(Symptom::Slow);
        let late = period.clone().map(|bucket| {
            self.count(bucket..bucket + 1, &|it| {
                is_slow(it) && self.was_generator_late(bucket, it)
            })
        });
        if 2 * late.sum::<u64>() > self.count(period.clone(), &is_slow) {
            let slow = self.batches[period]
                .iter_mut()
                .flatten()
                .filter(|it| is_slow(it));
            slow.for_each(|it| it.origin = Origin::Generator);
        }
    }

    pub(super) fn by_bucket(&self, selects: &dyn Fn(&Batch) -> bool) -> Vec<u64> {
        (0..self.len())
            .map(|it| self.count(it..it + 1, selects))
            .collect()
    }

    /// The faults and steps that can have given these requests their symptom.
    pub(super) fn causes(&self, bucket: usize, batch: &Batch) -> impl Iterator<Item = &Cause> {
        let sent = self.window(&(bucket..bucket + 1));
        self.observed.causes.iter().filter(move |cause| {
            let mut until = cause.window.until;
            let has_effect = match batch.symptom {
                None => false,
                Some(Symptom::Slow) => cause.delay.0 >= batch.durations.median().0 / 4,
                Some(Symptom::NoResponse) if batch.outcome == Outcome::Aborted => {
                    cause.delay >= LONG_WAIT
                }
                Some(Symptom::NoResponse | Symptom::Error(..)) => {
                    cause.outcomes.contains(&batch.outcome)
                }
                // An agent notices a closed connection with its next request.
                Some(Symptom::Reconnect) => {
                    until = until + self.time(2 * self.cycle);
                    cause.outcomes.contains(&Outcome::Reset)
                }
            };
            // An agent that has followed a wrong clock must correct itself again.
            if batch.outcome == Outcome::Problem(ProblemCode::ClockSkew) {
                until = until + self.time(2 * self.cycle);
            }
            // A step's time is that of its end, and a fault also hits the requests in flight.
            let slack = Micros::from_ms(500);
            has_effect
                && cause.endpoint.is_none_or(|it| it == batch.endpoint)
                && cause.window.from < sent.until + slack
                && sent.from <= until + slack
        })
    }

    /// The generator's greatest lateness while the requests of these buckets waited for `wait`.
    pub(super) fn lateness(&self, buckets: Buckets, wait: Micros) -> Micros {
        let latencies = self.observed.series.latencies();
        let step = Micros::from_seconds(latencies.width_seconds());
        let sent = self.window(&buckets);
        let window = Window {
            from: sent.from.since(step.since(Micros(1))),
            until: sent.until + wait + step,
        };
        latencies
            .quantile(LatencyKind::Lateness, window, 1.0)
            .unwrap_or_default()
    }

    /// The bucket after the last one with a request.
    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    /// The bucket after the end of the run.
    pub(super) fn end(&self) -> usize {
        let end = self.observed.window.until.0.div_ceil(self.time(1).0);
        self.len().max(end as usize)
    }

    pub(super) fn time(&self, bucket: usize) -> Micros {
        Micros::from_seconds(self.seconds(bucket))
    }

    pub(super) fn seconds(&self, bucket: usize) -> u64 {
        self.observed
            .sent
            .width_seconds()
            .saturating_mul(bucket as u64)
    }

    pub(super) fn window(&self, buckets: &Buckets) -> Window {
        Window {
            from: self.time(buckets.start),
            until: self.time(buckets.end),
        }
    }

    pub(super) fn batches(&self, buckets: Buckets) -> impl Iterator<Item = &Batch> {
        self.batches
            .iter()
            .take(buckets.end)
            .skip(buckets.start)
            .flatten()
    }

    pub(super) fn count(&self, buckets: Buckets, selects: &dyn Fn(&Batch) -> bool) -> u64 {
        let selected = self.batches(buckets).filter(|it| selects(it));
        selected.map(|it| it.durations.count()).sum()
    }

    pub(super) fn durations(
        &self,
        periods: &[Buckets],
        selects: &dyn Fn(&Batch) -> bool,
    ) -> CompactBins {
        let mut all = CompactBins::default();
        for batch in periods.iter().flat_map(|it| self.batches(it.clone())) {
            if selects(batch) {
                all.add_all(&batch.durations);
            }
        }
        all
    }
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
    let mut usual = CompactBins::default();
    for sample in samples.iter().filter(|it| it.median().0 <= 2 * best.0) {
        usual.add_all(sample);
    }
    Some(usual.median())
}
