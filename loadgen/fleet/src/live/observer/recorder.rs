//! Turns the responses of one URL into series of bounded size. It reads no clock and does no I/O.
//!
//! It remembers the latest value of every selected series, but a history only for the first few of
//! a metric and for those that change.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use agent_drive::secrets::redact_start;
use redaction::SecretSet;
use results::run::{
    MetricReads, OBSERVED_STEPS_MAX, ObservedTarget, PROCESS_CPU, Repeated, SERIES_PER_METRIC_MAX,
    SLOW_READ,
};
use results::{Micros, Window};
use scenario::expect::Selector;

use super::expected::ExpectedSeries;
use super::exposition::{Sample, samples};
use super::nearest::Nearest;
use super::process::{CounterChanges, Identity, Process, Processes};
use super::series::{Reading, Series, within_limits};

const SUGGESTION_BYTES_MAX: usize = 200;
const KNOWN_SERIES_MAX: usize = 65_536;
const HISTORIES_PER_METRIC_MAX: usize = 128;

#[derive(Debug, Clone, Default)]
pub(super) struct Recorder {
    selectors: Vec<Selector>,
    /// For each selector, whether it has had a value.
    has_matched: Vec<bool>,
    /// The facts about the reads. [`Self::target`] adds those about the series.
    summary: ObservedTarget,
    /// By a hash of the name and the original labels, which can be long or secret.
    known: HashMap<u64, KnownSeries>,
    histories: Vec<Series>,
    metrics: BTreeMap<String, MetricSize>,
    /// The last successful read, with the value 0.
    last_success: Option<Reading>,
    processes: Processes,
    nearest: Nearest,
    expected: Vec<ExpectedSeries>,
}

#[derive(Debug, Clone, Copy, Default)]
struct KnownSeries {
    is_counter: bool,
    /// `None` if the current process has never exported the series. The value may be NaN.
    latest: Option<Reading>,
    /// An index into `histories`.
    history: Option<usize>,
}

#[derive(Debug, Clone, Copy, Default)]
struct MetricSize {
    histories: usize,
    /// The highest number of series in one read.
    largest_read: usize,
}

/// The selected samples of a read, compared with earlier ones.
#[derive(Debug, Default)]
struct Comparison {
    changes: CounterChanges,
    updates: Vec<Update>,
}

/// A new value of a series that has a history.
#[derive(Debug)]
struct Update {
    history: usize,
    earlier: Option<Reading>,
    reading: Reading,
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
            ..Self::default()
        }
    }

    /// Also records the series of an expectation, regardless of the limits on stored series.
    pub(super) fn follow(&mut self, selector: Selector, reads: MetricReads) {
        if !self.selectors.contains(&selector) {
            self.selectors.push(selector.clone());
            self.has_matched.push(false);
        }
        self.expected.push(ExpectedSeries::new(selector, reads));
    }

    /// Gives every expectation the time range of a capacity search's window.
    pub(super) fn set_range(&mut self, range: Window) {
        self.expected.iter_mut().for_each(|it| it.set_range(range));
    }

    /// The first time after `latest_read` at which an expectation needs a read.
    pub(super) fn next_edge(&self, latest_read: Micros) -> Option<Micros> {
        let edges = self.expected.iter().flat_map(ExpectedSeries::edges);
        edges.filter(|edge| *edge > latest_read).min()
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
        let now = Reading {
            read: self.summary.reads + 1,
            at: request.from + uncertainty,
            uncertainty,
            value: 0.0,
        };
        if request.length() > SLOW_READ {
            Repeated::record(&mut self.summary.slow_reads, request.from);
        }
        self.make_room_for(now.at);

        // The whole page decides about the process, before any counter is subtracted.
        let Comparison { changes, updates } = self.compare(text, now);
        let identity = Identity::of(text);
        let is_clock_adjustment = self.processes.is_clock_adjustment(identity, changes);
        let process = self.processes.update(identity, changes, now.at);
        if process != Process::Same || changes.has_fallen {
            Repeated::record(&mut self.summary.resets, now.at);
        }
        if process != Process::Same {
            self.histories.iter_mut().for_each(Series::end_rate);
            self.account_for_absent_series(process, now);
        }
        for update in &updates {
            self.apply(update, process);
        }

        // A chart can afford a gap when the clock is adjusted, but a night's verdict cannot.
        let process = if is_clock_adjustment {
            Process::Same
        } else {
            process
        };
        for expected in &mut self.expected {
            expected.finish_read(now, process);
        }

        let selectors = |has_values: bool| -> Vec<&Selector> {
            let all = self.selectors.iter().zip(&self.has_matched);
            all.filter_map(|(selector, it)| (*it == has_values).then_some(selector))
                .collect()
        };
        self.nearest
            .update(text, &selectors(false), &selectors(true));

        self.last_success = Some(now);
        self.summary.reads = now.read;
    }

    /// The series so far, in the order in which they were named.
    pub(super) fn target(&self) -> ObservedTarget {
        let mut target = self.summary.clone();
        if self.last_success.is_some() {
            let selectors = self.selectors.iter().zip(&self.has_matched);
            let missing = selectors.filter(|(_, has_matched)| !**has_matched);
            target.missing = missing.map(|(it, _)| it.text.clone()).collect();
            let redact =
                |it: &String| redact_start(it, SUGGESTION_BYTES_MAX, &SecretSet::default());
            target.nearest = self.nearest.suggestions.iter().map(redact).collect();
        }

        // Earlier rates go too: one of them may span two processes that looked like one.
        target.several_processes = self.processes.several;
        let has_rates = target.several_processes.is_none();
        let (erratic, usable): (Vec<&Series>, Vec<&Series>) = self
            .histories
            .iter()
            .filter(|it| has_rates || !it.is_counter)
            .partition(|it| it.is_erratic());
        target.erratic_counters = erratic.iter().map(|it| it.name.clone()).collect();

        let kept = within_limits(&usable);
        for (name, size) in &self.metrics {
            let count = |series: &[&Series]| series.iter().filter(|it| it.name == *name).count();
            let without_history = size.largest_read.saturating_sub(size.histories);
            let omitted = without_history + count(&usable) - count(&kept);
            if omitted > 0 && count(&usable) > 0 {
                target.omitted_series.insert(name.clone(), omitted as u64);
            }
        }

        target.series = kept.into_iter().map(Series::stored).collect();
        target.series.sort_by_key(|series| {
            self.selectors
                .iter()
                .position(|it| series.name.starts_with(&it.name))
        });
        target.expected = self.expected.iter().map(|it| self.reads_of(it)).collect();
        target
    }

    fn reads_of(&self, expected: &ExpectedSeries) -> MetricReads {
        let history = expected.key().and_then(|key| self.known.get(&key)?.history);
        MetricReads {
            is_erratic: history.is_some_and(|it| self.histories[it].is_erratic()),
            ..expected.reads.clone()
        }
    }

    fn make_room_for(&mut self, at: Micros) {
        while at.0 / self.summary.step_us.0 >= OBSERVED_STEPS_MAX {
            self.summary.step_us.0 *= 2;
            self.histories.iter_mut().for_each(Series::double_step);
        }
    }

    /// Stores the latest value of each selected series.
    fn compare(&mut self, text: &str, now: Reading) -> Comparison {
        let selectors = self.selectors.clone();
        let names: Vec<&str> = selectors.iter().map(|it| it.name.as_str()).collect();
        let mut comparison = Comparison::default();
        let mut counts = BTreeMap::<String, usize>::new();
        for sample in samples(text, &names) {
            if !self.select(&sample) {
                continue;
            }
            let key = series_key(&sample);
            let known = self.known.get(&key).copied();
            let earlier = known.and_then(|it| it.latest);
            let is_duplicate = earlier.is_some_and(|it| it.read == now.read);
            if is_duplicate {
                self.expected.iter_mut().for_each(|it| it.offer_again(key));
                continue;
            }
            let is_finite = sample.value.is_finite();
            *counts.entry(sample.name.clone()).or_default() += usize::from(is_finite);
            let mut is_expected = false;
            for expected in &mut self.expected {
                is_expected |= expected.offer(key, &sample);
            }
            if known.is_none() && self.known.len() >= KNOWN_SERIES_MAX && !is_expected {
                continue;
            }

            let reading = Reading {
                value: if is_finite { sample.value } else { f64::NAN },
                ..now
            };
            let mut history = known.and_then(|it| it.history);
            if is_finite {
                history = history.or_else(|| self.start_history(&sample, earlier, is_expected));
                comparison.updates.extend(history.map(|history| Update {
                    history,
                    earlier,
                    reading,
                }));
            }
            if sample.is_counter && earlier.is_some_and(|it| reading.value < it.value) {
                comparison.changes.has_fallen = true;
                comparison.changes.has_cpu_time_fallen |= sample.name == PROCESS_CPU;
            }
            let known = KnownSeries {
                is_counter: sample.is_counter,
                latest: Some(reading),
                history,
            };
            self.known.insert(key, known);
        }

        // On a page that describes several processes by their labels, one of them may restart
        // alone.
        comparison.changes.has_cpu_time_fallen &= counts.get(PROCESS_CPU) == Some(&1);
        comparison.changes.has_vanished = self
            .known
            .values()
            .any(|it| it.is_counter && it.was_last_in(self.last_success));
        for (name, count) in counts {
            let size = self.metrics.entry(name).or_default();
            size.largest_read = size.largest_read.max(count);
        }
        comparison
    }

    /// Returns whether any selector matches, and marks those that now have a value.
    fn select(&mut self, sample: &Sample) -> bool {
        let mut is_selected = false;
        for (selector, has_matched) in self.selectors.iter().zip(&mut self.has_matched) {
            if selector.matches(&sample.name, &sample.labels) {
                *has_matched |= sample.value.is_finite();
                is_selected = true;
            }
        }
        is_selected
    }

    /// `None` if the metric has enough histories. The limit is higher for a series that has
    /// changed, and does not apply to that of an expectation.
    fn start_history(
        &mut self,
        sample: &Sample,
        earlier: Option<Reading>,
        is_expected: bool,
    ) -> Option<usize> {
        let has_changed = match earlier {
            Some(earlier) => earlier.value != sample.value,
            None => sample.is_counter && sample.value > 0.0 && self.last_success.is_some(),
        };
        let limit = if has_changed {
            HISTORIES_PER_METRIC_MAX
        } else {
            SERIES_PER_METRIC_MAX
        };
        let size = self.metrics.entry(sample.name.clone()).or_default();
        if size.histories >= limit && !is_expected {
            return None;
        }
        size.histories += 1;

        let mut series = Series::new(
            sample.name.clone(),
            sample.shown_labels(),
            sample.is_counter,
        );
        series.is_expected = is_expected;
        self.histories.push(series);
        Some(self.histories.len() - 1)
    }

    /// Handles the series that a read lacks, if its process is not the earlier one.
    fn account_for_absent_series(&mut self, process: Process, now: Reading) {
        for known in self.known.values_mut() {
            if process == Process::Other {
                // The new process will start them at zero.
                known.latest.take_if(|it| it.read != now.read);
            } else if known.is_counter
                && known.was_last_in(self.last_success)
                && let (Some(history), Some(latest)) = (known.history, known.latest)
            {
                self.histories[history].record_fall(latest.value);
            }
        }
    }

    fn apply(&mut self, update: &Update, process: Process) {
        let series = &mut self.histories[update.history];
        if let Some(earlier) = update.earlier
            && series.is_counter
            && process != Process::Other
        {
            series.record_fall(earlier.value - update.reading.value);
        }

        // A counter that the process has never exported was at zero.
        let zero = self.last_success.filter(|_| series.is_counter);
        let previous = update.earlier.or(zero).filter(|it| {
            process == Process::Same && it.read + 1 == update.reading.read && !it.value.is_nan()
        });
        series.record(previous, update.reading, self.summary.step_us);
    }
}

impl KnownSeries {
    /// Whether this read was the last one that had the series.
    fn was_last_in(&self, read: Option<Reading>) -> bool {
        let pair = self.latest.zip(read);
        pair.is_some_and(|(latest, read)| latest.read == read.read)
    }
}

fn series_key(sample: &Sample) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&sample.name, &sample.labels).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use redaction::REDACTED;
    use results::run::{SERIES_PER_URL_MAX, SeveralProcesses};

    use super::*;

    const FAILS: &str = "";
    const PROCESS_START: &str = "process_start_time_seconds";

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
                "a counter fell or vanished, or the process's start time changed, in 1 read, at 10 s; the rate has a gap there"
            ]
        );
    }

    #[test]
    fn restart_is_a_gap_even_if_the_counter_is_higher_afterwards() {
        let reads = [(1, 100), (3, 100), (50, 160), (52, 160)];
        let reads = reads.map(|(count, start)| format!("a_total {count}\n{PROCESS_START} {start}"));
        let target = observe(&["a"], reads);
        assert_eq!(target.series[0].values, [Some(1.0), None, Some(1.0)]);
        assert_eq!(target.resets.unwrap().count, 1);
    }

    /// Pages with a CPU time, a gauge and the line `{identity} {value}`.
    fn cpu_pages(identity: &str, reads: &[(f64, f64)]) -> ObservedTarget {
        let page =
            |(cpu, value): &(f64, f64)| format!("{PROCESS_CPU} {cpu}\nb 1\n{identity} {value}");
        observe(&[PROCESS_CPU, "b"], reads.iter().map(page))
    }

    fn rates(target: &ObservedTarget) -> Vec<&[Option<f32>]> {
        let series = target.series.iter().filter(|it| it.is_rate);
        series.map(|it| it.values.as_slice()).collect()
    }

    #[test]
    fn workers_that_take_turns_have_gauges_but_no_rates() {
        let [a, b] = [1_800_000_000.25, 1_800_000_000.26];
        for identity in [
            PROCESS_START,
            "app_process_start_time_seconds",
            "c_created{x=\"}\"}",
        ] {
            let target = cpu_pages(identity, &[(1.0, a), (1.5, a), (3.0, b), (3.5, a)]);
            assert!(rates(&target).is_empty(), "{identity}");
            assert_eq!(target.series[0].values, [Some(1.0); 4]);
            let [remark] = &target.remarks()[..] else {
                panic!("{target:?}")
            };
            let reason = "no rates, such as CPU: the process's start time returned to an earlier value at 6 s";
            assert!(remark.starts_with(reason), "{remark}");
        }
    }

    #[test]
    fn any_other_start_time_is_a_gap_and_one_process_keeps_its_rates() {
        for starts in [
            // A worker that started a moment later, and a restart that is followed by another.
            [100.0, 100.0, 100.01, 100.01, 300.0, 300.0],
            // The clock is adjusted back and forth, or set back twice.
            [100.37, 100.37, 101.37, 101.37, 100.37, 100.37],
            [100.0, 100.0, 90.0, 90.0, 80.0, 80.0],
        ] {
            let reads: Vec<_> = [1.0, 2.0, 50.0, 51.0, 0.0, 1.0]
                .into_iter()
                .zip(starts)
                .collect();
            let target = cpu_pages(PROCESS_START, &reads);
            assert_eq!(
                rates(&target),
                [[Some(0.5), None, Some(0.5), None, Some(0.5)]]
            );
        }
    }

    #[test]
    fn count_whose_name_ends_in_created_identifies_no_process() {
        let target = cpu_pages("threads_created", &[(1.0, 5.0), (2.0, 6.0), (3.0, 5.0)]);
        assert_eq!(rates(&target), [[Some(0.5); 2]]);
        assert!(target.remarks().is_empty());
    }

    #[test]
    fn indistinguishable_workers_have_no_rates() {
        let at = Micros::from_seconds;
        let reads = [1.0, 50.0, 2.0, 51.0, 3.0].map(|cpu| (cpu, 100.0));
        for (identity, sign) in [
            (PROCESS_START, SeveralProcesses::CpuTimeFellAt(at(4))),
            ("other", SeveralProcesses::CountersFellAgainAt(at(8))),
        ] {
            let target = cpu_pages(identity, &reads);
            assert_eq!(target.several_processes, Some(sign));
            assert!(rates(&target).is_empty());
        }
    }

    #[test]
    fn one_read_from_another_worker_is_not_a_peak() {
        for reads in [
            ["a_total 1", "a_total 90", "a_total 2", "a_total 3"],
            ["a_total 90", "a_total 1", "a_total 91", "a_total 92"],
            ["b 1", "a_total 90", "b 1", "b 1"],
        ] {
            let target = observe(&["a"], reads);
            assert!(target.series.is_empty(), "{target:?}");
            let remark = "no rate for a series of a_total: it both fell and jumped";
            assert!(target.remarks()[1].starts_with(remark), "{target:?}");
        }
    }

    #[test]
    fn fall_affects_other_counters_only_without_a_start_time() {
        let pages = |identity: &str| {
            let reads = [(100, 0), (102, 2), (0, 4), (2, 6)];
            let reads = reads.map(|(a, b)| format!("b_total {b}\na_total {a}\n{identity} 7"));
            observe(&["a", "b"], reads)
        };
        let with_gap = [Some(1.0), None, Some(1.0)];
        assert_eq!(rates(&pages("other")), [with_gap, with_gap]);
        assert_eq!(rates(&pages(PROCESS_START)), [with_gap, [Some(1.0); 3]]);
    }

    #[test]
    fn new_counter_started_at_zero_only_after_a_read_of_the_same_process() {
        let [first, second] = [1, 9].map(|it| format!("{PROCESS_START} {it}\n"));
        let with = |page: &str, value: &str| format!("{page}a_total {value}");
        let peak = [None, Some(100.0), Some(0.0)];
        let no_peak = [None, None, Some(0.0)];
        for (earlier, page, expected) in [
            (["b 1", "b 1"], "", peak),
            ([&first, &first].map(String::as_str), &first, peak),
            // The process before the restart had the counter too.
            (
                [&with(&first, "7"), &second].map(String::as_str),
                &second,
                peak,
            ),
            ([&first, FAILS], &first, no_peak),
            ([&first, &first].map(String::as_str), &second, no_peak),
            (
                [&first, &with(&first, "NaN")].map(String::as_str),
                &first,
                no_peak,
            ),
            // One read lacked the counter.
            (
                [&with(&first, "200"), &first].map(String::as_str),
                &first,
                no_peak,
            ),
        ] {
            let page = with(page, "200");
            let target = observe(&["a"], [earlier[0], earlier[1], &page, &page]);
            assert_eq!(rates(&target), [expected], "{earlier:?}");
        }
    }

    #[test]
    fn series_that_changed_most_are_kept() {
        // After 1,000 idle routes, ten change once, and the last one keeps changing.
        let read = |number: u32| -> String {
            let value = |route| match route {
                ..1_000 => 5,
                1_000..1_010 => number.min(1),
                _ => 20 * number,
            };
            let line = |route| format!("a_total{{route=\"{route}\"}} {}\n", value(route));
            (0..=1_010).map(line).collect()
        };
        let target = observe(&["a"], (0..3).map(read));
        let routes: Vec<&str> = target
            .series
            .iter()
            .map(|it| &*it.labels["route"])
            .collect();
        assert_eq!(routes.join(" "), "1000 1001 1002 1003 1004 1005 1006 1010");
        assert_eq!(target.series[7].values, [Some(10.0); 2]);
        assert_eq!(target.omitted_series["a_total"], 1_003);
    }

    #[test]
    fn missing_series_come_with_the_nearest_that_the_page_has() {
        let page = "db_connections 1\nhttp_requests_total{code=\"200\"} 1\nhttp_requests_created 1\nqueue 1\nup NaN";
        let nearest = |names: &[&str]| observe(names, [page]).nearest;
        assert_eq!(nearest(&["db_conections"])[0], "db_connections");
        assert_eq!(
            nearest(&["http_requests{status=\"200\"}"])[0],
            "http_requests_total{code=\"200\"}"
        );
        assert_eq!(
            observe(&[PROCESS_CPU, "queue"], [page]).remarks(),
            [
                "no values for process_cpu_seconds_total; the nearest that the page has for --observe-series: http_requests_total, db_connections"
            ]
        );
        assert!(nearest(&["queue"]).is_empty());
        assert!(observe(&["late"], [page, "late 1"]).nearest.is_empty());
    }

    #[test]
    fn pod_name_is_shown_unless_its_label_suggests_a_key() {
        let name = "portal-api-server-7d9f8b6c5d-x2k4p";
        let page = format!(r#"a{{api_key="{name}",key="users",pod="{name}"}} 1"#);
        let target = observe(&["a"], [page]);
        let values: Vec<_> = target.series[0].labels.values().collect();
        assert_eq!(values, [REDACTED, "users", name]);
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
        assert_eq!(target.omitted_series["i"], 3);
        let target = observe(&names, (0..20).map(read));
        assert_eq!(target.series.len(), SERIES_PER_URL_MAX);
        assert_eq!(target.omitted_series["a"], 2);
        assert!(target.missing.is_empty());
    }

    #[test]
    fn series_is_missing_only_if_no_successful_read_had_it() {
        let target = observe(&["a", "b", "c{x=\"1\"}"], ["b NaN\nc 1", "a 1"]);
        assert_eq!(target.missing, ["b", "c{x=\"1\"}"]);
        assert_eq!(
            observe(&["a"], [FAILS, FAILS]).remarks(),
            ["no metrics: 2 of 2 reads failed, the first at 0 s: HTTP 503"]
        );
    }
}
