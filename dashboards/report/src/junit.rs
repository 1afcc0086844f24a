//! JUnit XML for CI systems.

use std::collections::BTreeMap;
use std::time::Duration;

use results::traffic::error_name;
use results::{RunResult, Verdict};
use serde_json::{Value, json};

use crate::{findings, tables, text};

/// The name of the test for a run's verdict.
const VERDICT: &str = "verdict";
/// Precedes the key of a measured value, in a property and in a heading of CSV.
pub(crate) const MEASURED: &str = "measured.";

/// The template for the lines before the first suite.
const HEAD: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<testsuites name="{{ name }}" {{ totals | safe }}>"#;

/// A test for each check, with a skipped test for each expected failure, and with the target's 4xx
/// responses and the findings as the output of the verdict.
pub fn run_suite(result: &RunResult) -> String {
    let name = &result.run.scenario;
    render(name, [(name.clone(), Cases::of(result))])
}

/// The tests of one suite.
#[derive(Clone, Default)]
pub(crate) struct Cases {
    /// Each with a name, a verdict and a message. In a run, the first is the run's verdict.
    tests: Vec<(String, Verdict, String)>,
    /// The durations of the first tests.
    durations: Vec<Duration>,
    /// Further lines for the first test.
    output: Vec<String>,
    /// The run's tags, parameters and measured values.
    pub(crate) properties: BTreeMap<String, String>,
}

impl Cases {
    pub(crate) fn of(result: &RunResult) -> Self {
        let details = &result.details;
        let checks = tables::checks(result, details).into_iter().map(|check| {
            match (check.verdict, result.verdict) {
                (Verdict::NoData, Verdict::Pass) => (check.name, Verdict::Skipped, check.detail),
                _ => (check.name, check.verdict, check.detail),
            }
        });
        let verdict = (VERDICT.to_owned(), result.verdict, result.reason.clone());
        let mut properties = details.parameters.clone();
        properties.extend(details.tags.clone());
        for measured in result.expectations.iter().flat_map(|it| &it.measured) {
            let name = format!("{MEASURED}{}", measured.key());
            properties.insert(format!("{name}.limit"), measured.limit.limit().stored());
            if let Some(agent) = &measured.worst_agent {
                properties.insert(format!("{name}.worst_agent"), agent.node.clone());
            }
            properties.insert(name, measured.stored());
        }
        Self {
            tests: std::iter::once(verdict).chain(checks).collect(),
            durations: vec![result.run.window.until.into()],
            output: [rejections(result), findings::plain(details)].concat(),
            properties,
        }
    }

    pub(crate) fn without_result(reason: &str) -> Self {
        Self {
            tests: vec![(VERDICT.to_owned(), Verdict::Aborted, reason.to_owned())],
            ..Self::default()
        }
    }

    /// A copy in which the run has this verdict. If that is no change, the stored reason stays.
    pub(crate) fn with_verdict(&self, verdict: Verdict, reason: &str) -> Self {
        let mut cases = self.clone();
        if let Some((_, stored, message)) = cases.tests.first_mut()
            && *stored != verdict
        {
            *stored = verdict;
            reason.clone_into(message);
        }
        cases
    }
}

/// One line for each kind of 4xx response that an external target sent.
fn rejections(result: &RunResult) -> Vec<String> {
    let mut lines = Vec::new();
    for error in result.errors_with_whole_responses() {
        let kind = error.kind;
        let is_from_target = result.run.portal.is_some() && !kind.injected;
        if let (true, Some(400..500), Some(response)) =
            (is_from_target, kind.status, error.occurrences.example)
        {
            let name = error_name(kind.outcome, kind.status, kind.code.as_deref());
            lines.push(format!("error: {} {name}: {response}", kind.endpoint));
        }
    }
    lines
}

/// A suite of tests, each with a name, a verdict and a message.
pub fn suite(name: &str, tests: impl Iterator<Item = (String, Verdict, String)>) -> String {
    timed_suite(name, &[], tests)
}

/// Like [`suite`], with the durations of the first tests.
pub fn timed_suite(
    name: &str,
    durations: &[Duration],
    tests: impl Iterator<Item = (String, Verdict, String)>,
) -> String {
    let cases = Cases {
        tests: tests.collect(),
        durations: durations.to_vec(),
        ..Cases::default()
    };
    render(name, [(name.to_owned(), cases)])
}

#[derive(Default)]
struct Totals {
    tests: usize,
    failures: usize,
    errors: usize,
    skipped: usize,
    time: Duration,
}

impl Totals {
    fn add(&mut self, cases: &Cases) {
        self.tests += cases.tests.len();
        self.time = self.time.saturating_add(cases.durations.iter().sum());
        for (_, verdict, _) in &cases.tests {
            match verdict {
                Verdict::Pass => {}
                Verdict::Fail => self.failures += 1,
                Verdict::Skipped => self.skipped += 1,
                _ => self.errors += 1,
            }
        }
    }

    fn attributes(&self) -> String {
        format!(
            r#"tests="{}" failures="{}" errors="{}" skipped="{}" time="{}""#,
            self.tests,
            self.failures,
            self.errors,
            self.skipped,
            seconds(self.time)
        )
    }
}

/// A document with the given suites. A suite's name is also the class name of its tests.
pub(crate) fn render(name: &str, suites: impl IntoIterator<Item = (String, Cases)>) -> String {
    let mut all = Totals::default();
    let mut body = String::new();
    for (name, cases) in suites {
        let mut totals = Totals::default();
        totals.add(&cases);
        all.add(&cases);

        let properties = cases.properties.iter();
        let properties = properties.map(|(name, value)| json!({"name": name, "value": value}));
        body += &text::markup(
            include_str!("junit.xml"),
            &json!({
                "name": name,
                "totals": totals.attributes(),
                "properties": properties.collect::<Value>(),
                "tests": tests(&cases),
            }),
        );
    }
    let head = text::markup(HEAD, &json!({"name": name, "totals": all.attributes()}));
    format!("{head}{body}</testsuites>\n")
}

fn seconds(time: Duration) -> String {
    format!("{:.3}", time.as_secs_f64())
}

fn tests(cases: &Cases) -> Vec<Value> {
    let mut name_counts = BTreeMap::<&str, usize>::new();
    let mut tests = Vec::new();
    for (index, (name, verdict, message)) in cases.tests.iter().enumerate() {
        let time = seconds(cases.durations.get(index).copied().unwrap_or_default());

        // Some CI systems drop tests with a duplicate name.
        let count = name_counts.entry(name).or_default();
        *count += 1;
        let name = if *count > 1 {
            format!("{name} ({count})")
        } else {
            name.clone()
        };
        let element = match verdict {
            Verdict::Pass => None,
            Verdict::Fail => Some("failure"),
            Verdict::Skipped => Some("skipped"),
            _ => Some("error"),
        };
        let mut lines = Vec::new();
        if element.is_none() {
            lines.push(message);
        }
        lines.extend(cases.output.iter().filter(|_| index == 0));
        tests.push(json!({
            "name": name,
            "element": element,
            "message": message,
            "output": lines,
            "time": time,
        }));
    }
    tests
}
