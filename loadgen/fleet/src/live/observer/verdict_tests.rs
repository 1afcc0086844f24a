//! From the pages of a URL to the verdict of a `metric` expectation, without a clock.

use results::run::{ObservedMetrics, ObservedTarget};
use results::{Micros, Verdict, Window};
use scenario::Scenario;
use scenario::expect::Selector;
use scenario::expect::each_agent::Stage;

use super::recorder::Recorder;

const LIMIT: &str = "name = 'a', at_most = 80";
const GROWTH: &str = "name = 'a', grows_at_most = '20%'";
const WEEK: u64 = 7 * 24 * 3_600;

/// A run of a scenario with one `metric` expectation.
struct Run {
    scenario: Scenario,
    observed: ObservedMetrics,
    end: u64,
}

impl Run {
    fn new(keys: &str, seconds: u64) -> Self {
        let text = format!(
            "name = 's'\nduration = '{seconds}s'\npopulation = [{{ name = 'n', count = 1 }}]\n\
             expect = [{{ metric = {{ {keys} }} }}]"
        );
        Self {
            scenario: Scenario::parse("s", &text).unwrap_or_else(|error| panic!("{error}")),
            observed: ObservedMetrics::default(),
            end: seconds,
        }
    }

    fn ending_at(self, end: u64) -> Self {
        Self { end, ..self }
    }

    /// Adds a URL whose page at each second is `page`. The read of an empty page fails.
    fn reading(mut self, page: impl Fn(u64) -> String) -> Self {
        let url = format!("url{}", self.observed.targets.len() + 1);
        let mut recorder = Recorder::new(url, Selector::defaults(), Micros::from_seconds(2));
        for (selector, reads) in self.scenario.expected_metrics() {
            recorder.follow(selector, reads);
        }
        for second in 0..=self.end {
            let edge = recorder.next_edge(Micros::from_seconds(second.saturating_sub(1)));
            let is_regular = second % 2 == 0 && second < self.end;
            if !is_regular && edge != Some(Micros::from_seconds(second)) {
                continue;
            }
            let from = Micros::from_seconds(second);
            let until = from + Micros::from_ms(2);
            match page(second).as_str() {
                "" => recorder.record_failure(from, "HTTP 503".to_owned()),
                text => recorder.record(Window { from, until }, text),
            }
        }

        // The verdict must follow from what a result file keeps.
        let stored = serde_json::to_string(&recorder.target()).unwrap();
        let target: ObservedTarget = serde_json::from_str(&stored).unwrap();
        self.observed.targets.push(target);
        self
    }

    fn at_stage(&self, stage: Stage) -> (Verdict, String) {
        let end = Micros::from_seconds(self.end);
        let outcome = self.scenario.evaluate_metric(0, &self.observed, end, stage);
        let outcome = outcome.unwrap();
        (
            outcome.evaluation.verdict,
            outcome.caption.sentence.unwrap(),
        )
    }

    #[track_caller]
    fn assert(&self, verdict: Verdict, part: &str) {
        let (actual, sentence) = self.at_stage(Stage::Finished);
        assert!(
            actual == verdict && sentence.contains(part),
            "expected {verdict} with `{part}`: {actual} {sentence}"
        );
    }
}

/// The page of a gauge that is `value` in the given seconds, and otherwise 50.
fn gauge_with(seconds: std::ops::Range<u64>, page: &'static str) -> impl Fn(u64) -> String {
    move |at| if seconds.contains(&at) { page } else { "a 50" }.to_owned()
}

#[test]
fn one_read_beyond_the_limit_fails_a_week_although_its_mean_is_within() {
    let run = Run::new(LIMIT, WEEK).reading(gauge_with(400_000..400_001, "a 81"));
    run.assert(Verdict::Fail, "a is at most 80: 81 (the highest of 302,400");
    let means = &run.observed.targets[0].series[0].values;
    assert!(means.len() <= 512 && means.iter().flatten().all(|mean| *mean < 51.0));
}

#[test]
fn limit_is_inclusive_and_covers_only_its_range() {
    let keys = "name = 'a', at_most = 80, from = '21s', to = '41s'";
    for (second, page, verdict, value) in [
        (20, "a 99", Verdict::Pass, ": 50 ("),
        (22, "a 80", Verdict::Pass, ": 80 ("),
        (22, "a 80.00001", Verdict::Fail, ": 80.00001 ("),
        (40, "a +Inf", Verdict::Fail, ": Inf ("),
        (40, "a NaN", Verdict::Pass, "the highest of 9 reads"),
        (42, "a 99", Verdict::Pass, ": 50 ("),
    ] {
        let run = Run::new(keys, 60).reading(gauge_with(second..second + 1, page));
        run.assert(verdict, value);
    }

    let minimum = || Run::new("name = 'a', at_least = -0.5", 60);
    let run = minimum().reading(gauge_with(8..9, "a -0.5"));
    run.assert(Verdict::Pass, "a is at least -0.5: -0.5 (the lowest");
    let run = minimum().reading(gauge_with(8..9, "a -2"));
    run.assert(Verdict::Fail, "violated first at 8 s");
}

#[test]
fn counter_is_evaluated_by_its_rate_even_across_a_failed_read() {
    let keys = "name = 'a', at_most = 5";
    let run = Run::new(keys, 60).reading(|at| format!("a_total {}", 1_000_000 + 4 * at));
    run.assert(
        Verdict::Pass,
        "a rises by at most 5 per second: 4 per second",
    );

    let run = Run::new(keys, 60).reading(|at| match at {
        ..30 => "a_total 7".to_owned(),
        30 => String::new(),
        _ => "a_total 47".to_owned(),
    });
    run.assert(Verdict::Fail, ": 10 per second");
}

#[test]
fn counter_that_appears_late_was_zero_but_a_gauge_was_unknown() {
    let late = |page| move |at| if at < 40 { "b 1" } else { page }.to_owned();
    let run = Run::new(LIMIT, 60).reading(late("a_total 2"));
    run.assert(Verdict::Pass, ": 1 per second");
    let run = Run::new(LIMIT, 60).reading(late("a 2"));
    run.assert(Verdict::NoData, "none had a value from 0 s to 40 s");
}

#[test]
fn counter_reset_is_neither_a_negative_nor_a_huge_rate() {
    for (keys, start_after) in [
        ("at_most = 1.1", 9),
        ("at_least = 0.9", 9),
        ("at_least = 0.9", 1),
    ] {
        let run = Run::new(&format!("name = 'a', {keys}"), 60).reading(|at| match at {
            ..30 => format!("a_total {}\nprocess_start_time_seconds 1", 900 + at),
            _ => format!(
                "a_total {}\nprocess_start_time_seconds {start_after}",
                at - 29
            ),
        });
        run.assert(Verdict::Pass, ": 1 per second");
    }
}

#[test]
fn sawtooth_passes_and_the_same_sawtooth_with_a_leak_fails() {
    let keys = "name = 'a_bytes', grows_at_most = '20%'";
    let memory =
        |leak: u64| move |at: u64| format!("a_bytes {}", (100 + at % 50 * 9 + leak * at) << 20);
    let run = Run::new(keys, 601).reading(memory(0));
    run.assert(Verdict::Pass, "a_bytes grows by at most 20 %: 0 %");
    let run = Run::new(keys, 800).reading(memory(1));
    run.assert(
        Verdict::Fail,
        ": 133.3 % (its minimum was 300 MiB from 3 min 20 s to 6 min 40 s, and 700 MiB from 10 min to \
         13 min 20 s; a cache that is still filling looks like a leak)",
    );
}

#[test]
fn growth_from_zero_or_below() {
    for (before, after, verdict, value) in [
        (100, 120, Verdict::Pass, ": 20 %"),
        (100, 121, Verdict::Fail, ": 21 %"),
        (100, 50, Verdict::Pass, ": -50 %"),
        (0, 0, Verdict::Pass, ": 0 %"),
        (0, 3, Verdict::Fail, ": from 0 to 3"),
        (0, -3, Verdict::Pass, ": from 0 to -3"),
        (-100, -90, Verdict::Pass, ": 10 %"),
        (-100, -50, Verdict::Fail, ": 50 %"),
    ] {
        let page = |at| format!("a {}", if at < 40 { before } else { after });
        Run::new(GROWTH, 60).reading(page).assert(verdict, value);
    }
}

#[test]
fn missing_reads_prevent_a_pass_unless_they_are_few() {
    for keys in [LIMIT, GROWTH] {
        for (seconds, page, verdict, part) in [
            (50..51, "", Verdict::Pass, ""),
            (50..56, "", Verdict::Pass, ""),
            (20..60, "", Verdict::NoData, "20 of 60 reads failed"),
            (106..120, "", Verdict::NoData, "too few reads"),
            (90..120, "b 1", Verdict::NoData, "export the series"),
            (90..120, "a NaN", Verdict::NoData, "export the series"),
            (0..121, "", Verdict::NoData, "no read of url1 succeeded"),
            (0..121, "b 1", Verdict::NoData, "no read had such a series"),
        ] {
            let run = Run::new(keys, 120).reading(gauge_with(seconds, page));
            run.assert(verdict, part);
        }
        let rare = |at| if at % 8 == 0 { "a 1" } else { "" }.to_owned();
        let run = Run::new(keys, 120).reading(rare);
        run.assert(Verdict::NoData, "too few reads: 4 values from 0 s to 30 s");
        let run = Run::new(keys, 4).reading(|_| "a 1".to_owned());
        run.assert(Verdict::NoData, "too few reads fit");
    }
}

#[test]
fn read_beyond_the_limit_fails_although_all_others_are_missing() {
    let page = |at| if at == 10 { "a 81" } else { "" }.to_owned();
    let run = Run::new(LIMIT, 600).ending_at(40).reading(page);
    run.assert(Verdict::Fail, "violated first at 10 s");
    assert_eq!(run.at_stage(Stage::Running).0, Verdict::Fail);
}

#[test]
fn run_that_ends_early_passes_only_a_range_that_is_over() {
    for keys in [LIMIT, GROWTH] {
        let run = Run::new(keys, 600)
            .ending_at(598)
            .reading(|_| "a 1".to_owned());
        run.assert(Verdict::NoData, "let it finish");
        assert_eq!(run.at_stage(Stage::Running).0, Verdict::SoFar);

        let run = Run::new(&format!("{keys}, to = '60s'"), 600).ending_at(70);
        let run = run.reading(|_| "a 1".to_owned());
        run.assert(Verdict::Pass, "");
        assert_eq!(run.at_stage(Stage::Running).0, Verdict::Pass);
    }
}

#[test]
fn exactly_one_series_must_match() {
    let pools = "a{pool=\"x\"} 1\na{pool=\"y\"} 99";
    let histogram = "# TYPE a histogram\na_bucket{le=\"1\"} 1\na_sum 1\na_count 1";
    let summary = "# TYPE a summary\na{quantile=\"0.5\"} 3\na{quantile=\"0.9\"} 99\na_count 1";
    for (name, page, verdict, part) in [
        ("a", pools, Verdict::NoData, r#"a{pool="x"}, a{pool="y"}"#),
        (r#"a{pool="x"}"#, pools, Verdict::Pass, ": 1 ("),
        (r#"a{pool="y"}"#, pools, Verdict::Fail, ": 99 ("),
        ("a", "a_total 5\na 7", Verdict::Pass, ": 7 ("),
        ("a", histogram, Verdict::NoData, "a_sum, a_count"),
        ("a_count", histogram, Verdict::Pass, ": 0 per second"),
        (r#"a{quantile="0.9"}"#, summary, Verdict::Fail, ": 99 ("),
    ] {
        let run = Run::new(&format!("name = '{name}', at_most = 80"), 20);
        run.reading(|_| page.to_owned()).assert(verdict, part);
    }

    for (second_page, verdict, part) in [
        ("a 1", Verdict::NoData, "at url1 and at url2"),
        ("", Verdict::NoData, "no read of url2 succeeded"),
        ("b 1", Verdict::Pass, "read from url1"),
    ] {
        let run = Run::new(LIMIT, 20).reading(|_| "a 1".to_owned());
        run.reading(|_| second_page.to_owned())
            .assert(verdict, part);
    }
}

#[test]
fn restart_prevents_only_a_verdict_on_growth_in_its_range() {
    let start_changes = |at_second, start| {
        move |at| {
            let start = if at < at_second { 100 } else { start };
            format!("a 1\nprocess_start_time_seconds {start}")
        }
    };
    let growth = "name = 'a', grows_at_most = '20%', from = '20s', to = '80s'";
    for (keys, second, start, verdict, part) in [
        (growth, 50, 150, Verdict::NoData, "a restart at 50 s"),
        (growth, 20, 120, Verdict::Pass, ""),
        (growth, 80, 180, Verdict::Pass, ""),
        (LIMIT, 50, 150, Verdict::Pass, ""),
        // The clock was adjusted.
        (growth, 50, 101, Verdict::Pass, ""),
    ] {
        let run = Run::new(keys, 100).reading(start_changes(second, start));
        run.assert(verdict, part);
    }
}

#[test]
fn workers_that_take_turns_give_no_verdict() {
    for keys in [LIMIT, GROWTH] {
        let page = |at| format!("a 1\nprocess_start_time_seconds 100.{}", at % 4);
        let run = Run::new(keys, 60).reading(page);
        run.assert(Verdict::NoData, "several processes respond at this URL");
    }
    let page = |at| format!("a_total {}", if at == 30 { 9_000 } else { at });
    let run = Run::new(LIMIT, 60).reading(page);
    run.assert(Verdict::NoData, "both fell and jumped");
}

#[test]
fn expected_series_is_stored_although_busier_ones_fill_the_limits() {
    let page = |at| {
        let busy = (0..200).map(|id| format!("process_open_fds{{id=\"{id}\"}} {at}\n"));
        busy.collect::<String>() + "process_open_fds{id=\"flat\"} 3"
    };
    let run = Run::new("name = 'process_open_fds{id=\"flat\"}', at_most = 3", 20).reading(page);
    run.assert(Verdict::Pass, ": 3 (the highest of 10 reads");
    let stored = &run.observed.targets[0].series;
    assert_eq!(stored.len(), 8);
    assert!(stored.iter().any(|series| series.labels["id"] == "flat"));
}

const NO_ERRORS: &str = "name = 'a', at_most = 0, from = '5s'";

#[test]
fn increase_counts_at_every_second_of_the_range_and_at_no_other() {
    for (keys, end, range) in [
        (NO_ERRORS, 16, 6..=16),
        (NO_ERRORS, 17, 6..=17),
        (
            "name = 'a', at_most = 0, from = '4s', to = '13s'",
            20,
            5..=13,
        ),
    ] {
        // The errors occur in the second before the first read that has them.
        for first in 1..=end {
            let page = |at| format!("a_total {}", 7 + 500 * u64::from(at >= first));
            let verdict = if range.contains(&first) {
                Verdict::Fail
            } else {
                Verdict::Pass
            };
            Run::new(keys, end).reading(page).assert(verdict, "");
        }
    }
}

#[test]
fn short_period_at_an_edge_is_not_a_peak() {
    let page = |at: u64| format!("a_total {}", 10 * at.div_ceil(2));
    let run = Run::new("name = 'a', at_most = 5, from = '4s'", 15).reading(page);
    run.assert(Verdict::Pass, ": 5 per second");
}

#[test]
fn failed_read_at_an_edge_leaves_a_rise_undecided() {
    let page = |failing: u64, rise: u64| {
        move |at| match at {
            _ if at == failing => String::new(),
            _ => format!("a_total {}", if at > failing { rise } else { 0 }),
        }
    };
    let outside = "perhaps outside the time range";
    let run = || Run::new(NO_ERRORS, 16);
    run().reading(page(5, 0)).assert(Verdict::Pass, "");
    run().reading(page(5, 9)).assert(Verdict::NoData, outside);
    run()
        .reading(page(16, 0))
        .assert(Verdict::NoData, "none had a value from 14 s to 16 s");

    let whole_run = || Run::new("name = 'a', at_most = 0", 16);
    whole_run().reading(page(0, 0)).assert(Verdict::Pass, "");
    whole_run()
        .reading(page(0, 9))
        .assert(Verdict::NoData, outside);
}

#[test]
fn increase_counts_across_a_restart() {
    for (before, after, verdict, part) in [
        (0, 0, Verdict::Pass, ": 0 per second"),
        (900, 0, Verdict::Pass, ": 0 per second"),
        (0, 500, Verdict::Fail, ": 166.7 per second"),
        (900, 500, Verdict::Fail, ": 166.7 per second"),
        (500, 500, Verdict::NoData, "no lower after a restart at 8 s"),
    ] {
        let page = |at| {
            let (start, count) = if at < 8 { (100, before) } else { (107, after) };
            format!("process_start_time_seconds {start}\na_total {count}")
        };
        Run::new(NO_ERRORS, 16).reading(page).assert(verdict, part);
    }
}

#[test]
fn repeated_or_infinite_series_never_passes() {
    for keys in [LIMIT, GROWTH, "name = 'a', at_least = 1"] {
        let run = Run::new(keys, 60).reading(gauge_with(20..21, "a 50\na 99999"));
        run.assert(Verdict::NoData, "more than once at 20 s");
        let run = Run::new(keys, 60).reading(gauge_with(20..21, "a 50\nb 1\nb 2"));
        run.assert(Verdict::Pass, "");
    }
    for (keys, usual, page) in [
        (LIMIT, "a 50", "a -Inf"),
        (LIMIT, "a_total 50", "a_total +Inf"),
        (GROWTH, "a 50", "a +Inf"),
        ("name = 'a', at_least = 1", "a 50", "a +Inf"),
    ] {
        let page = |at| if at == 20 { page } else { usual }.to_owned();
        let run = Run::new(keys, 60).reading(page);
        run.assert(Verdict::NoData, "infinite at 20 s");
    }
}

#[test]
fn removed_series_is_not_a_restart() {
    const START: &str = "process_start_time_seconds 1800000000";
    for (start, later, verdict) in [
        (START, "2.25", Verdict::Pass),
        (START, "9.25", Verdict::Pass),
        ("b 1", "2.25", Verdict::Pass),
        // Only a new process has nothing but new counters, or an older one.
        ("b 1", "9.25", Verdict::NoData),
        (START, "0.25", Verdict::NoData),
    ] {
        let created = |time: &str| format!("c_created{{t=\"{time}\"}} 180000000{time}");
        let page = |at| match at {
            ..11 => format!("a 1\n{start}\n{}\n{}", created("1.25"), created("2.25")),
            _ => format!("a 1\n{start}\n{}", created(later)),
        };
        Run::new(GROWTH, 24).reading(page).assert(verdict, "");
    }
}
