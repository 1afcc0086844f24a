//! JUnit XML for CI systems.

use std::collections::BTreeMap;

use record::{RunResult, Verdict};
use serde_json::json;

use crate::{tables, text};

/// One test for the verdict, so that an overloaded or interrupted run is never green, and one per check.
pub fn of_run(result: &RunResult) -> String {
    let checks = tables::checks(result)
        .into_iter()
        .map(|it| match (it.verdict, result.verdict) {
            (Verdict::NoData, Verdict::Pass) => (it.name, Verdict::Skipped, it.detail),
            _ => (it.name, it.verdict, it.detail),
        });
    suite(
        &result.run.scenario,
        std::iter::once(("verdict".to_owned(), result.verdict, result.reason.clone()))
            .chain(checks),
    )
}

/// A suite of tests, each with a name, a verdict and a message.
pub fn suite(name: &str, tests: impl Iterator<Item = (String, Verdict, String)>) -> String {
    let mut name_counts = BTreeMap::<String, usize>::new();
    let tests: Vec<_> = tests
        .map(|(name, verdict, message)| {
            // Some CI systems drop tests with a duplicate name.
            let count = name_counts.entry(name.clone()).or_default();
            *count += 1;
            let name = if *count > 1 {
                format!("{name} ({count})")
            } else {
                name
            };
            let element = match verdict {
                Verdict::Pass => "system-out",
                Verdict::Fail => "failure",
                Verdict::Skipped => "skipped",
                _ => "error",
            };
            json!({"name": name, "element": element, "message": message})
        })
        .collect();
    text::markup(
        include_str!("junit.xml"),
        &json!({"name": name, "tests": tests}),
    )
}
