//! Turns the responses of one URL into series of bounded size. It reads no clock and does no I/O.
//!
//! A server can take its values at any time during a read. A rate's period is therefore at least twice as long as its first and last
//! read together, which keeps its error within 25 %.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use agent_drive::secrets::{SecretSet, redact_start};
use record::Micros;
use record::internal::{
    OBSERVED_STEPS_MAX, ObservedSeries, ObservedTarget, Repeated, SERIES_PER_METRIC_MAX,
    SERIES_PER_URL_MAX, SLOW_READ,
};
use record::micros::Window;

use super::exposition::{Sample, samples};
use super::selector::Selector;

const LABELS_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 120;
const PROCESS_START: &str = "process_start_time_seconds";
/// Clients derive the start time from the boot time, which can move by a second when the clock is adjusted.
const START_TOLERANCE_SECONDS: f64 = 1.0;
/// A rate covers at least this multiple of the uncertainty of its period, so that a slow read cannot look like a peak.
const PERIOD_PER_UNCERTAINTY: u64 = 4;

#[derive(Debug, Clone)]
pub(super) struct Recorder {
    selectors: Vec<Selector>,
    /// For each selector, whether it has had a value.
    has_matched: Vec<bool>,
    /// Everything except the series and the missing ones.
    summary: ObservedTarget,
    series: Vec<Series>,
    process_start: Option<f64>,
}

#[derive(Debug, Clone)]
struct Series {
    /// A hash of the name and the original labels, which can be long or secret.
    identity: u64,
    name: String,
    labels: BTreeMap<String, String>,
    is_counter: bool,
    latest: Option<Reading>,
    /// The reading at which a counter's next rate begins.
    baseline: Option<Reading>,
    steps: Vec<Mean>,
}

#[derive(Debug, Clone, Copy)]
struct Reading {
    /// The number of the read, counting the failed ones.
    read: u64,
    /// The middle of the request. The server took the value at some time during it.
    at: Micros,
    /// Half the duration of the request.
    uncertainty: Micros,
    value: f64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Mean {
    sum: f64,
    count: u32,
}

impl Recorder {
    pub(super) fn new(url: String, selectors: Vec<Selector>, interval: Micros) -> Self {
        Self {
            has_matched: vec![false; selectors.len()],
            selectors,
            summary: ObservedTarget {
                url,
                interval_us: interval,
                step_us: interval,
                ..ObservedTarget::default()
            },
            series: Vec::new(),
            process_start: None,
        }
    }

    pub(super) fn record_failure(&mut self, at: Micros, error: String) {
        self.summary.reads += 1;
        Repeated::record(&mut self.summary.failed_reads, at);
        self.summary.first_error.get_or_insert(error);
    }

    pub(super) fn record_skipped_read(&mut self, at: Micros) {
        Repeated::record(&mut self.summary.skipped_reads, at);
    }

    /// Records the metrics that a request returned.
    pub(super) fn record(&mut self, request: Window, text: &str) {
        let uncertainty = Micros(request.length().0 / 2);
        let at = request.from + uncertainty;
        if request.length() > SLOW_READ {
            Repeated::record(&mut self.summary.slow_reads, request.from);
        }
        self.make_room_for(at);
        let read = self.summary.reads + 1;
        let mut has_reset = self.update_process_start(text);
        if has_reset {
            // The new process's counters may already be above those of the old one.
            self.series.iter_mut().for_each(|it| it.latest = None);
        }
        let selectors = self.selectors.clone();
        let names: Vec<&str> = selectors.iter().map(|it| it.name.as_str()).collect();
        let mut omitted = BTreeMap::<String, u64>::new();
        let step = self.summary.step_us;
        for sample in samples(text, &names) {
            if !self.select(&sample) {
                continue;
            }
            let reading = Reading {
                read,
                at,
                uncertainty,
                value: sample.value,
            };
            match self.find_or_add(&sample) {
                Some(series) => has_reset |= series.record(reading, step),
                None => *omitted.entry(sample.name).or_default() += 1,
            }
        }
        for (name, count) in omitted {
            let highest = self.summary.omitted_series.entry(name).or_default();
            *highest = count.max(*highest);
        }
        if has_reset {
            Repeated::record(&mut self.summary.resets, at);
        }
        self.summary.reads = read;
    }

    /// The series so far, in the order in which they were named.
    pub(super) fn target(&self) -> ObservedTarget {
        let mut target = self.summary.clone();
        let failed_reads = target.failed_reads.map_or(0, |it| it.count);
        if failed_reads < target.reads {
            let selectors = self.selectors.iter().zip(&self.has_matched);
            let missing = selectors.filter(|(_, has_matched)| !**has_matched);
            target.missing = missing.map(|(it, _)| it.text.clone()).collect();
        }
        target.series = self.series.iter().map(Series::stored).collect();
        target.series.sort_by_key(|series| {
            self.selectors
                .iter()
                .position(|it| series.name.starts_with(&it.name))
        });
        target
    }

    fn make_room_for(&mut self, at: Micros) {
        while at.0 / self.summary.step_us.0 >= OBSERVED_STEPS_MAX {
            self.summary.step_us.0 *= 2;
            for series in &mut self.series {
                series.steps = series.steps.chunks(2).map(Mean::of_all).collect();
            }
        }
    }

    /// Returns whether the start time has changed.
    fn update_process_start(&mut self, text: &str) -> bool {
        let Some(sample) = samples(text, &[PROCESS_START]).find(|it| it.name == PROCESS_START)
        else {
            return false;
        };
        let previous = self.process_start.replace(sample.value);
        previous.is_some_and(|it| (it - sample.value).abs() > START_TOLERANCE_SECONDS)
    }

    /// Returns whether any selector matches, and marks those that do.
    fn select(&mut self, sample: &Sample) -> bool {
        let mut is_selected = false;
        for (selector, has_matched) in self.selectors.iter().zip(&mut self.has_matched) {
            if selector.matches(sample) {
                *has_matched = true;
                is_selected = true;
            }
        }
        is_selected
    }

    /// `None` if the series is new and a limit is reached.
    fn find_or_add(&mut self, sample: &Sample) -> Option<&mut Series> {
        let mut hasher = DefaultHasher::new();
        (&sample.name, &sample.labels).hash(&mut hasher);
        let identity = hasher.finish();
        if let Some(index) = self.series.iter().position(|it| it.identity == identity) {
            return self.series.get_mut(index);
        }
        let namesakes = self.series.iter().filter(|it| it.name == sample.name);
        if self.series.len() >= SERIES_PER_URL_MAX || namesakes.count() >= SERIES_PER_METRIC_MAX {
            return None;
        }
        let shown = |text: &str| redact_start(text, LABEL_BYTES_MAX, &SecretSet::default());
        let labels = sample.labels.iter().take(LABELS_MAX);
        self.series.push(Series {
            identity,
            name: sample.name.clone(),
            labels: labels
                .map(|(name, value)| (shown(name), shown(value)))
                .collect(),
            is_counter: sample.is_counter,
            latest: None,
            baseline: None,
            steps: Vec::new(),
        });
        self.series.last_mut()
    }
}

impl Series {
    /// Returns whether a counter has fallen. A rate never spans a failed read or a reset.
    fn record(&mut self, reading: Reading, step: Micros) -> bool {
        let previous = self.latest;
        let is_duplicate = previous.is_some_and(|it| it.read == reading.read);
        if is_duplicate {
            return false;
        }
        self.latest = Some(reading);
        if !self.is_counter {
            self.add(reading.at, reading.value, step);
            return false;
        }
        let has_fallen = previous.is_some_and(|it| reading.value < it.value);
        let is_consecutive = previous.is_some_and(|it| it.read + 1 == reading.read);
        match self.baseline.filter(|_| is_consecutive && !has_fallen) {
            Some(baseline) => self.add_rate(baseline, reading, step),
            None => self.baseline = Some(reading),
        }
        has_fallen
    }

    /// Keeps the baseline for a later reading if the period is still too short.
    fn add_rate(&mut self, baseline: Reading, reading: Reading, step: Micros) {
        let period = reading.at.since(baseline.at);
        let uncertainty = baseline.uncertainty + reading.uncertainty;
        if period.0 > PERIOD_PER_UNCERTAINTY * uncertainty.0 {
            let middle = baseline.at + Micros(period.0 / 2);
            let rate = (reading.value - baseline.value) / period.as_seconds();
            self.add(middle, rate, step);
            self.baseline = Some(reading);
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

    fn stored(&self) -> ObservedSeries {
        ObservedSeries {
            name: self.name.clone(),
            labels: self.labels.clone(),
            is_rate: self.is_counter,
            values: self.steps.iter().map(Mean::value).collect(),
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    const FAILS: &str = "";

    /// The result of one read every 2 s.
    fn observe(names: &[&str], responses: impl IntoIterator<Item: AsRef<str>>) -> ObservedTarget {
        let selectors = names.iter().map(|it| Selector::parse(it).unwrap());
        let interval = Micros::from_seconds(2);
        let mut recorder = Recorder::new("url".to_owned(), selectors.collect(), interval);
        for (number, response) in (0..).zip(responses) {
            let at = Micros::from_seconds(2 * number);
            match response.as_ref() {
                FAILS => recorder.record_failure(at, "HTTP 503".to_owned()),
                text => recorder.record(
                    Window {
                        from: at,
                        until: at,
                    },
                    text,
                ),
            }
        }
        recorder.target()
    }

    #[test]
    fn counter_becomes_a_rate_with_gaps_at_failures_and_resets() {
        let reads = [
            "a_total 10\nb -1",
            "a_total 16\nb 0",
            FAILS,
            "a_total 30\nb 2",
            "a_total 32\na_total 0\nb 3",
            "a_total 4\nb 1",
            "a_total 12\nb 1e300",
        ];
        let target = observe(&["a", "b"], reads);
        let rates = [Some(3.0), None, None, Some(1.0), None, Some(4.0)];
        assert_eq!(target.series[0].values, rates);
        let gauges = [-1.0, 0.0, f32::NAN, 2.0, 3.0, 1.0, f32::NAN];
        let gauges = gauges.map(|it| Some(it).filter(|it| !it.is_nan()));
        assert_eq!(target.series[1].values, gauges);
        assert_eq!(
            target.remarks(),
            [
                "1 of 7 reads failed, at 4 s: HTTP 503",
                "a counter fell or the process's start time changed in 1 read, at 10 s; the rate has a gap there"
            ]
        );
    }

    #[test]
    fn restart_is_a_gap_even_if_the_counter_is_higher_afterwards() {
        let reads = [(1, 100), (3, 101), (50, 160), (52, 160)];
        let reads = reads.map(|(count, start)| format!("a_total {count}\n{PROCESS_START} {start}"));
        let target = observe(&["a"], reads);
        assert_eq!(target.series[0].values, [Some(1.0), None, Some(1.0)]);
        assert_eq!(target.resets.unwrap().count, 1);
    }

    #[test]
    fn slow_reads_do_not_distort_a_rate() {
        // The server takes its values at the start or at the end of a read.
        for share in [0.0, 1.0] {
            let selectors = vec![Selector::parse("a").unwrap()];
            let mut recorder = Recorder::new(String::new(), selectors, Micros::from_seconds(2));
            let slow = [4, 8, 12, 16].map(|from| (from, 3));
            let quick = (10..20).map(|it| (2 * it, 0));
            for (from, seconds) in [(0, 0), (2, 0)].into_iter().chain(slow).chain(quick) {
                let request = Window {
                    from: Micros::from_seconds(from),
                    until: Micros::from_seconds(from + seconds),
                };
                recorder.record(
                    request,
                    &format!("a_total {}", from as f64 + share * seconds as f64),
                );
            }
            let target = recorder.target();
            let rates = &target.series[0].values;
            assert!(
                rates.iter().flatten().all(|it| (0.75..=1.25).contains(it)),
                "{rates:?}"
            );
            assert!(rates[2..10].iter().any(Option::is_some), "{rates:?}");
            assert_eq!(rates[18], Some(1.0));
            assert_eq!(target.slow_reads.unwrap().count, 4);
        }
    }

    #[test]
    fn long_run_keeps_a_bounded_number_of_means() {
        let reads = (0..5_000).map(|it| format!("a_total {}\nb {it}", 6 * it));
        let target = observe(&["a", "b"], reads);
        assert_eq!(target.step_us, Micros::from_seconds(32));
        assert_eq!(target.series[0].values, [Some(3.0); 313]);
        assert_eq!(target.series[1].values[..2], [Some(7.5), Some(23.5)]);
    }

    #[test]
    fn limits_hold_when_labels_keep_changing() {
        let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
        let read = |number: u32| -> String {
            let lines = |name| (0..10).map(move |it| format!("{name}{{id=\"{number}-{it}\"}} 1\n"));
            names.into_iter().flat_map(lines).collect()
        };
        let target = observe(&names, [read(0)]);
        assert_eq!(target.omitted_series["a"], 2);
        assert_eq!(target.omitted_series["i"], 10);
        let target = observe(&names, (0..20).map(read));
        assert_eq!(target.series.len(), SERIES_PER_URL_MAX);
        assert_eq!(target.omitted_series["a"], 10);
        assert!(target.missing.is_empty());
    }

    #[test]
    fn series_is_missing_only_if_no_successful_read_had_it() {
        let target = observe(&["a", "b", "c{x=\"1\"}"], ["b NaN\nc 1", "a 1"]);
        assert_eq!(target.remarks(), ["no values for b, c{x=\"1\"}"]);
        assert_eq!(
            observe(&["a"], [FAILS, FAILS]).remarks(),
            ["no metrics: 2 of 2 reads failed, the first at 0 s: HTTP 503"]
        );
    }
}
