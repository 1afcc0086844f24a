//! Follows the series of one `metric` expectation through every read of one URL.
//!
//! Unlike a chart's rate, an expectation's rate spans failed reads. A portal's errors and a failure
//! of its metrics page often coincide, and the increase must not be lost.

use results::run::{Doubt, MetricLimit, MetricReads};
use results::{Micros, Window};
use scenario::expect::Selector;

use super::exposition::Sample;
use super::increase::{Increase, Step};
use super::process::Process;
use super::series::Reading;

/// Enough to show that several series match, and to give examples.
const MATCHES_MAX: usize = 4;

#[derive(Debug, Clone)]
pub(super) struct ExpectedSeries {
    selector: Selector,
    pub(super) reads: MetricReads,
    /// The recorder's keys of `reads.matches`.
    keys: Vec<u64>,
    /// The series' value in the read that is being recorded.
    current: Option<f64>,
    /// Whether the current process has exported the series. Until then, a counter is zero.
    is_exported: bool,
    has_read_in_range: bool,
    /// Whether the read that is being recorded has the series more than once.
    is_repeated: bool,
    /// For an upper limit on a counter.
    increase: Increase,
    /// For other limits, the reading at which a counter's next rate begins.
    baseline: Option<Reading>,
    latest_count: f64,
    /// In a capacity search, the values of the current window, whose end can still move.
    window_values: Option<Vec<(Micros, Option<f64>)>>,
}

impl ExpectedSeries {
    pub(super) fn new(selector: Selector, reads: MetricReads) -> Self {
        let mut series = Self {
            selector,
            reads,
            keys: Vec::new(),
            current: None,
            is_exported: false,
            has_read_in_range: false,
            is_repeated: false,
            increase: Increase::default(),
            baseline: None,
            latest_count: 0.0,
            window_values: None,
        };
        series.reads.awaits_last_read = series.counter_limit().is_some();
        series
    }

    fn may_be_counter(&self) -> bool {
        self.reads.is_rate || self.keys.is_empty()
    }

    /// The upper limit, unless the series is a gauge.
    fn counter_limit(&self) -> Option<f64> {
        match self.reads.limit {
            MetricLimit::AtMost(limit) if self.may_be_counter() => Some(limit),
            _ => None,
        }
    }

    /// The times at which it needs a read, besides the regular ones.
    pub(super) fn edges(&self) -> impl Iterator<Item = Micros> {
        let Window { from, until } = self.reads.range;
        let edges = self.reads.awaits_last_read.then_some([from, until]);
        edges.into_iter().flatten()
    }

    /// Judges another window of a capacity search, or the same one with another end.
    pub(super) fn set_range(&mut self, range: Window) {
        let is_same_window = self.window_values.is_some() && self.reads.range.from == range.from;
        let values = self.window_values.replace(Vec::new());
        let old = &self.reads;
        self.reads = MetricReads {
            name: old.name.clone(),
            matches: old.matches.clone(),
            is_rate: old.is_rate,
            doubt: old.doubt.filter(|_| is_same_window),
            awaits_last_read: self.counter_limit().is_some(),
            ..MetricReads::new(old.expectation, old.limit, range)
        };
        for (at, value) in values.filter(|_| is_same_window).unwrap_or_default() {
            self.record(at, value);
        }
    }

    /// Looks at a sample whose series this read has had before.
    pub(super) fn offer_again(&mut self, key: u64) {
        self.is_repeated |= self.key() == Some(key);
    }

    /// The key of the series that it follows.
    pub(super) fn key(&self) -> Option<u64> {
        self.keys.first().copied()
    }

    /// Looks at one sample of a read, and returns whether it belongs to the followed series.
    pub(super) fn offer(&mut self, key: u64, sample: &Sample) -> bool {
        if !self.selector.matches(&sample.name, &sample.labels) {
            return false;
        }

        // Otherwise nothing could select the gauge `x` on a page that also has `x_total`.
        let is_exact = sample.name == self.selector.name;
        let follows_exact = self.reads.name == self.selector.name;
        if follows_exact && !is_exact {
            return false;
        }
        let replaces_derived = is_exact && !follows_exact && !self.keys.is_empty();
        if replaces_derived || (self.keys.is_empty() && !sample.is_counter) {
            self.forget_values();
        }

        if self.keys.is_empty() {
            self.reads.name.clone_from(&sample.name);
            self.reads.is_rate = sample.is_counter;
            self.reads.awaits_last_read &= sample.is_counter;
        }
        if self.keys.len() < MATCHES_MAX && !self.keys.contains(&key) {
            self.keys.push(key);
            self.reads.matches.push(sample.shown_name());
        }
        let is_followed = self.key() == Some(key);
        if is_followed {
            self.current = Some(sample.value);
        }
        is_followed
    }

    /// Completes a successful read, after all its samples were offered.
    pub(super) fn finish_read(&mut self, now: Reading, process: Process) {
        let is_in_range = self.reads.range.contains(now.at);
        if process != Process::Same {
            self.baseline = None;
            self.increase.note_restart();
            if is_in_range && self.has_read_in_range {
                self.reads.restart_at.get_or_insert(now.at);
            }
        }
        self.has_read_in_range |= is_in_range;

        let current = self.current.take();
        let is_repeated = std::mem::take(&mut self.is_repeated);
        let is_last = self.reads.awaits_last_read && now.at >= self.reads.range.until;
        if is_in_range || is_last {
            if is_repeated {
                self.doubt(Doubt::RepeatedAt(now.at));
            } else if current.is_some_and(f64::is_infinite) {
                self.doubt(Doubt::InfiniteAt(now.at));
            }
        }

        self.is_exported = current.is_some() || (self.is_exported && process != Process::Other);
        let may_be_counter = self.may_be_counter();
        let unexported = (may_be_counter && !self.is_exported).then_some(0.0);
        match current.or(unexported) {
            Some(value) if may_be_counter && value.is_finite() => {
                self.record_count(Reading { value, ..now });
            }
            Some(value) if !may_be_counter && !value.is_nan() => self.record(now.at, Some(value)),
            _ => {}
        }
    }

    fn record_count(&mut self, reading: Reading) {
        let Some(limit) = self.counter_limit() else {
            let rate = self.rate_until(reading);
            return self.record(reading.at, rate);
        };
        if !self.reads.awaits_last_read {
            return self.increase.start_at(reading);
        }

        let range = self.reads.range;
        self.reads.awaits_last_read = reading.sent_at() < range.until;
        let at = reading.at.min(range.until.since(Micros(1)));
        match self.increase.add(reading, range, limit) {
            Step::Nothing => self.record(at, None),
            Step::Rate(rate) => self.record(at, Some(rate)),
            Step::Doubt(doubt) => self.doubt(doubt),
        }
    }

    fn record(&mut self, at: Micros, value: Option<f64>) {
        self.reads.record(at, value);
        if let Some(values) = &mut self.window_values
            && self.reads.range.contains(at)
        {
            values.push((at, value));
        }
    }

    fn doubt(&mut self, doubt: Doubt) {
        self.reads.doubt.get_or_insert(doubt);
    }

    /// `None` after a reset, and while the period is too short for an accurate rate.
    fn rate_until(&mut self, reading: Reading) -> Option<f64> {
        let has_fallen = reading.value < std::mem::replace(&mut self.latest_count, reading.value);
        let is_usable = |baseline: &Reading| !has_fallen && self.reads.range.contains(baseline.at);
        let Some(baseline) = self.baseline.filter(is_usable) else {
            self.baseline = Some(reading);
            return None;
        };
        let rate = reading.rate_since(baseline)?;
        self.baseline = Some(reading);
        Some(rate)
    }

    fn forget_values(&mut self) {
        let old = &self.reads;
        self.reads = MetricReads {
            restart_at: old.restart_at,
            awaits_last_read: old.awaits_last_read,
            ..MetricReads::new(old.expectation, old.limit, old.range)
        };
        self.keys.clear();
        self.current = None;
        self.increase = Increase::default();
        self.baseline = None;
        self.window_values.iter_mut().for_each(Vec::clear);
    }
}
