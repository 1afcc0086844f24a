//! Tests of the baselines that `compare` uses.

use std::fs;

use serde_json::Value;

use super::program::{DOCUMENT, ProcessOutput, TestDir};

/// Simulates one scenario for each named share of failing syncs, as if the portal had failed them.
/// A run passes if `ok_min` of its syncs succeed.
fn results(ok_min: f64, runs: &[(&str, f64)]) -> TestDir {
    let dir = TestDir::new();
    let mut setup = None;
    for (seed, (name, errors)) in (1..).zip(runs) {
        let timeline = if *errors > 0.0 {
            format!(
                "{{ at = '60s', do.inject = {{ name = 'errors', fault.page = 502, when = {{ endpoint = 'sync', probability = {errors} }} }} }}"
            )
        } else {
            String::new()
        };
        let scenario = format!(
            "name = 's'\nseed = {seed}\nduration = '10m'\nwarm_up = '1m'\npopulation = [{{ name = 'n', count = 20 }}]\n\
             timeline = [{timeline}]\nexpect = [{{ share = {{ endpoint = 'sync', outcome = 'ok', at_least = {ok_min} }} }}]"
        );
        dir.write("s.toml", scenario);
        dir.call(&["sim", "s.toml", "--out=out"]);
        let text = fs::read(dir.path("out/result.json")).unwrap();
        let mut result: Value = serde_json::from_slice(&text).unwrap();
        result["run"] = setup.get_or_insert_with(|| result["run"].clone()).clone();
        dir.write(name, result.to_string());
    }
    dir
}

const RUNS: &[(&str, f64)] = &[
    ("a", 0.0),
    ("b", 0.0),
    ("c", 0.0),
    ("outage", 0.5),
    ("outage-2", 0.5),
    ("worse", 0.3),
];
const COMPARE: &[&str] = &["compare", "--threshold=40", "--fail-on=errors"];

#[test]
fn failed_baseline_is_used_only_without_a_better_one() {
    let dir = results(0.99, RUNS);
    let compare = |files: &[&str]| dir.call(&[COMPARE, files].concat());
    for files in [
        &["a", "outage", "b", "c", "worse"][..],
        &["a", "outage", "outage-2", "worse"],
    ] {
        let output = compare(files);
        output.assert_verdict(1, "FAIL");
        let warning = "outage: baseline 2 is left out: it ended in FAIL";
        assert!(output.stderr.contains(warning), "{output:#?}");
    }
    compare(&["a", "outage", "b", "c"]).assert_verdict(0, "PASS");

    let single = compare(&["outage", "worse"]);
    single.assert_verdict(0, "PASS");
    assert!(!single.stderr.contains("baseline"), "{single:#?}");
    let all_failed = compare(&["outage", "outage-2", "worse"]);
    all_failed.assert_verdict(0, "PASS");
    let warning = "baseline 2 is used although it ended in FAIL";
    assert!(all_failed.stderr.contains(warning), "{all_failed:#?}");
}

#[test]
fn outlier_that_passed_does_not_set_the_range() {
    let dir = results(0.1, RUNS);
    let output = dir.call(&[COMPARE, &["a", "b", "outage", "c", "worse"]].concat());
    output.assert_verdict(1, "FAIL");
    let warning = "outage: baseline 3 is an outlier, and is left out of ";
    assert!(output.stderr.contains(warning), "{output:#?}");
    assert!(output.stderr.contains("sync errors ("), "{output:#?}");
    assert_eq!(output.stderr.matches("outlier").count(), 1, "{output:#?}");
}

/// Compares two simulated runs whose enrollments are delayed by 100 ms and by `delay`, as if the
/// portal had been that slow. Their agents start within `ramp`.
fn compare_enrollments(ramp: &str, delay: &str, is_virtual: bool) -> ProcessOutput {
    let dir = TestDir::new();
    let mut setup = None;
    for (name, delay) in [("before", "100ms"), ("after", delay)] {
        let scenario = format!(
            "name = 's'\nduration = '3m'\nexpect = [{{ enrolled.exactly = 'all' }}]\n\
             population = [{{ name = 'n', count = 20, node.boot_time = '5s', arrival.ramp.over = '{ramp}' }}]\n\
             timeline = [{{ at = '0s', do.inject = {{ name = 'slow', fault.delay = '{delay}', when.endpoint = 'enroll' }} }}]"
        );
        dir.write("s.toml", scenario);
        dir.call(&["sim", "s.toml", "--out=out"])
            .assert_verdict(0, "PASS");
        let text = fs::read(dir.path("out/result.json")).unwrap();
        let mut result: Value = serde_json::from_slice(&text).unwrap();
        result["run"] = setup.get_or_insert_with(|| result["run"].clone()).clone();
        result["details"]["virtual_time"] = is_virtual.into();
        dir.write(name, result.to_string());
    }
    dir.call(&["compare", "before", "after", "--threshold=40"])
}

#[test]
fn times_of_one_burst_fail_only_after_a_large_rise() {
    let output = compare_enrollments("100ms", "300ms", false);
    output.assert_verdict(0, "PASS");
    let note = "could hide a regression: enroll p50";
    assert!(output.stdout.contains(note), "{output:#?}");

    for (ramp, delay, is_virtual) in [
        ("100ms", "1s", false),
        ("20s", "300ms", false),
        ("100ms", "300ms", true),
    ] {
        let output = compare_enrollments(ramp, delay, is_virtual);
        let line = output.assert_verdict(1, "FAIL");
        assert!(line.contains("regression in enroll p50"), "{line}");
    }
}

const RESULT_0_5: &str = include_str!("../fixtures/result-aff4621.json");
const RESULT_0_6: &str = include_str!("../fixtures/result-542f69a.json");
const RESULT_0_7: &str = include_str!("../fixtures/result-8a8ea4d9.json");

/// The load of the stored results.
const LOAD: &str = "
name = 'errors'
duration = '3m'
population = [{ name = 'nodes', count = 3 }]
timeline = [{ at = '60s', do.inject = { name = 'broken', fault.page = 502, lasts = '30s' } }]
expect = [{ enrolled.exactly = 'all' }]
";

/// A directory with a run of `text` in `out`.
fn simulated(text: &str, options: &[&str]) -> TestDir {
    let dir = TestDir::with_scenario(text);
    let output = dir.call(&[&["sim", "s.toml", "--out=out"], options].concat());
    assert_ne!(output.status.code(), Some(2), "{output:#?}");
    dir
}

/// The reasons why `baseline` is not comparable with the run in `out`.
fn obstacles(dir: &TestDir, baseline: &str) -> Vec<String> {
    dir.write("baseline.json", baseline);
    let output = dir.call(&["compare", "baseline.json", "out", "--json"]);
    let comparison: Value = serde_json::from_str(&output.stdout).unwrap();
    serde_json::from_value(comparison["incomparable"].clone()).unwrap()
}

#[test]
fn results_of_earlier_releases_are_comparable_with_any_spelling_of_their_load() {
    let respelled = "
        # Only the load is the same.
        name = 'renamed'
        about = 'Another file.'
        seed = 7
        duration = '180s'
        warm_up = '0s'
        invariants = []
        portal.profile = 'strict'

        [[population]]
        name = 'nodes'
        count = 3
        tempo = 1
        client = 'default'

        [[timeline]]
        name = 'outage'
        at = '1m'
        do.inject = { name = 'broken', lasts = '30000ms', fault = 502 }

        [[expect]]
        latency = { p99 = '1s' }
    ";
    let larger = LOAD.replace("count = 3", "count = 30");
    for dir in [
        simulated(LOAD, &[]),
        simulated(respelled, &[]),
        simulated(&larger, &["--agents=3"]),
    ] {
        for baseline in [RESULT_0_5, RESULT_0_6, RESULT_0_7] {
            assert_eq!(obstacles(&dir, baseline), [""; 0]);
        }
    }
}

#[test]
fn each_part_of_the_load_makes_runs_incomparable() {
    for (old, new, part) in [
        ("count = 3", "count = 3, tempo = 0.5", "populations"),
        ("count = 3", "count = 3, client = 'go'", "populations"),
        ("502", "504", "timeline"),
        ("'60s'", "'61s'", "timeline"),
        ("'30s'", "'30s', when.share = '90%'", "timeline"),
        ("'3m'", "'3m'\nportal.profile = 'storm'", "portal settings"),
        ("'3m'", "'4m'", "duration"),
        ("'3m'", "'3m'\nwarm_up = '10s'", "warm-up"),
    ] {
        let dir = simulated(&LOAD.replace(old, new), &[]);
        for baseline in [RESULT_0_5, RESULT_0_6, RESULT_0_7] {
            let reasons = obstacles(&dir, baseline);
            assert_eq!(reasons[0], format!("scenario: different {part}"), "{new}");
        }
        let output = dir.call(&["compare", "baseline.json", "out", "--threshold=20"]);
        output.assert_verdict(5, "NO_DATA");
    }
}

#[test]
fn options_still_make_equal_files_incomparable() {
    for (option, reason) in [
        ("--agents=4", "agents: "),
        ("--duration=4m", "duration: "),
        ("--tempo=0.5", "--tempo: "),
        ("--ramp=10s", "scenario: different populations"),
    ] {
        let reasons = obstacles(&simulated(LOAD, &[option]), RESULT_0_6);
        assert!(reasons[0].starts_with(reason), "{option}: {reasons:?}");
    }
}

#[test]
fn reworded_shipped_scenarios_are_comparable_with_their_texts_of_0_5() {
    let frozen = [
        "clock-skew",
        "wave-429",
        "revocation-wave",
        "refused-tokens",
        "muddled-portal",
    ];
    let frozen = scenario::shipped::SHIPPED
        .iter()
        .filter(|it| frozen.contains(&it.name));
    let storm = (
        "storm-426",
        include_str!("../fixtures/storm-426-aff4621.toml"),
    );
    for (name, earlier) in frozen.map(|it| (it.name, it.text)).chain([storm]) {
        let dir = simulated(earlier, &["--agents=6"]);
        dir.call(&["sim", name, "--agents=6", "--out=today"]);
        let today = fs::read_to_string(dir.path("today/result.json")).unwrap();
        assert_eq!(obstacles(&dir, &today), [""; 0], "{name}");
    }
}

#[test]
fn redacted_secrets_do_not_prevent_a_comparison() {
    let text = format!("{LOAD}{DOCUMENT}");
    let first = simulated(&text, &[]);
    let baseline = fs::read_to_string(first.path("out/result.json")).unwrap();
    let dir = simulated(
        &format!("# A comment.\n{}", text.replace("canary", "other")),
        &[],
    );
    assert_eq!(obstacles(&dir, &baseline), [""; 0]);
}

#[test]
fn unreadable_scenario_is_comparable_only_with_the_same_text() {
    let dir = simulated(LOAD, &[]);
    let own = fs::read_to_string(dir.path("out/result.json")).unwrap();
    for text in [
        "",
        "[redacted]",
        "name = 'errors'\nkey_of_a_later_version = 1",
    ] {
        let with_text = |result: &str| {
            let mut result: Value = serde_json::from_str(result).unwrap();
            result["run"]["scenario_toml"] = text.into();
            result.to_string()
        };
        assert_eq!(obstacles(&dir, &with_text(&own)), [""; 0]);
        assert_eq!(
            obstacles(&dir, &with_text(RESULT_0_6)),
            ["scenario: different text, and this version cannot read the baseline's scenario"]
        );
    }
}
