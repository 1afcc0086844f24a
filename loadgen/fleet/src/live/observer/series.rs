//! The values of one series over time, and the choice of the series to keep.
//!
//! A server can take its values at any time during a read. A rate's period is therefore at least
//! twice as long as its first and last read together, which keeps its error within 25 %.

use std::collections::BTreeMap;

use results::Micros;
use results::run::{ObservedSeries, SERIES_PER_METRIC_MAX, SERIES_PER_URL_MAX};

/// A rate covers at least this multiple of the uncertainty of its period, so that a slow read
/// cannot look like a peak.
const PERIOD_PER_UNCERTAINTY: u64 = 4;
/// A restart takes back the rises of many reads. A switch between two processes takes back about
/// one, which is the opposite switch.
const RISES_PER_RESTART_MIN: f64 = 2.0;

#[derive(Debug, Clone, Default)]
pub(super) struct Series {
    pub(super) name: String,
    labels: BTreeMap<String, String>,
    pub(super) is_counter: bool,
    /// Whether an expectation is about it, so that it is always stored.
    pub(super) is_expected: bool,
    /// The reading at which a counter's next rate begins.
    baseline: Option<Reading>,
    /// The sum of a counter's rises, or of a gauge's rises and falls.
    change: f64,
    largest_rise: f64,
    largest_fall: f64,
    steps: Vec<Mean>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    /// The number of the read, counting the failed ones.
    pub(super) read: u64,
    /// The middle of the request. The server took the value at some time during it.
    pub(super) at: Micros,
    /// Half the duration of the request.
    pub(super) uncertainty: Micros,
    pub(super) value: f64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Mean {
    sum: f64,
    count: u32,
}

impl Reading {
    pub(super) fn sent_at(self) -> Micros {
        self.at.since(self.uncertainty)
    }

    /// The increase per second, or `None` if the period is too short for the reads' uncertainty.
    pub(super) fn rate_since(self, baseline: Self) -> Option<f64> {
        let period = self.at.since(baseline.at);
        let uncertainty = baseline.uncertainty + self.uncertainty;
        (period.0 > PERIOD_PER_UNCERTAINTY * uncertainty.0)
            .then(|| (self.value - baseline.value) / period.as_seconds())
    }
}

impl Series {
    pub(super) fn new(name: String, labels: BTreeMap<String, String>, is_counter: bool) -> Self {
        Self {
            name,
            labels,
            is_counter,
            ..Self::default()
        }
    }

    /// `previous` is from the read before, if that succeeded and came from the same process.
    pub(super) fn record(&mut self, previous: Option<Reading>, reading: Reading, step: Micros) {
        if !self.is_counter {
            self.change += previous.map_or(0.0, |it| (reading.value - it.value).abs());
            self.add(reading.at, reading.value, step);
            return;
        }
        let Some(previous) = previous.filter(|it| it.value <= reading.value) else {
            self.end_rate();
            return;
        };
        let rise = reading.value - previous.value;
        self.change += rise;
        self.largest_rise = self.largest_rise.max(rise);

        // The baseline stays for a later reading if the period is still too short.
        let baseline = *self.baseline.get_or_insert(previous);
        if let Some(rate) = reading.rate_since(baseline) {
            let middle = baseline.at + Micros(reading.at.since(baseline.at).0 / 2);
            self.add(middle, rate, step);
            self.baseline = None;
        }
    }

    /// No later rate begins before now.
    pub(super) fn end_rate(&mut self) {
        self.baseline = None;
    }

    /// Notes a counter's fall that no new start time explains.
    pub(super) fn record_fall(&mut self, fall: f64) {
        self.largest_fall = self.largest_fall.max(fall);
    }

    /// Whether a rise may have been the difference between two processes.
    pub(super) fn is_erratic(&self) -> bool {
        self.largest_fall > 0.0 && self.largest_fall <= RISES_PER_RESTART_MIN * self.largest_rise
    }

    pub(super) fn double_step(&mut self) {
        self.steps = self.steps.chunks(2).map(Mean::of_all).collect();
    }

    pub(super) fn stored(&self) -> ObservedSeries {
        ObservedSeries {
            name: self.name.clone(),
            labels: self.labels.clone(),
            is_rate: self.is_counter,
            values: self.steps.iter().map(Mean::value).collect(),
        }
    }

    fn add(&mut self, at: Micros, value: f64, step: Micros) {
        let index = (at.0 / step.0) as usize;
        if self.steps.len() <= index {
            self.steps.resize(index + 1, Mean::default());
        }
        self.steps[index].sum += value;
        self.steps[index].count += 1;
    }
}

/// The series that fit into a result, in their given order. Each metric keeps those of
/// expectations, and then those that changed most.
pub(super) fn within_limits<'a>(all: &[&'a Series]) -> Vec<&'a Series> {
    let mut by_change: Vec<usize> = (0..all.len()).collect();
    by_change.sort_by(|a, b| all[*b].change.total_cmp(&all[*a].change));
    by_change.sort_by_key(|index| !all[*index].is_expected);

    let mut counts = BTreeMap::<&str, usize>::new();
    let mut ranks = vec![0; all.len()];
    for index in by_change {
        let count = counts.entry(&all[index].name).or_default();
        ranks[index] = *count;
        *count += 1;
    }

    // Every metric gets a line before any gets a second, and a flat line gives way to one that
    // changed.
    let mut kept: Vec<usize> = (0..all.len())
        .filter(|index| ranks[*index] < SERIES_PER_METRIC_MAX || all[*index].is_expected)
        .collect();
    kept.sort_by_key(|&index| (ranks[index] > 0 && all[index].change == 0.0, ranks[index]));
    kept.sort_by_key(|&index| !all[index].is_expected);
    let expected = all.iter().filter(|series| series.is_expected).count();
    kept.truncate(SERIES_PER_URL_MAX.max(expected));
    kept.sort_unstable();
    kept.into_iter().map(|index| all[index]).collect()
}

impl Mean {
    fn of_all(parts: &[Self]) -> Self {
        Self {
            sum: parts.iter().map(|it| it.sum).sum(),
            count: parts.iter().map(|it| it.count).sum(),
        }
    }

    /// `None` without any reading, and for a value that is too large to store.
    fn value(&self) -> Option<f32> {
        let mean = (self.sum / f64::from(self.count)) as f32;
        mean.is_finite().then_some(mean)
    }
}
