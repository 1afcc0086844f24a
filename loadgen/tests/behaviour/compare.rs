//! Tests of the baselines that `compare` uses.

use std::fs;

use serde_json::Value;

use super::program::TestDir;

/// Simulates one scenario for each named share of failing syncs, as if the portal had failed them. A run passes if `ok_min` of its
/// syncs succeed.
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
