//! The tables that the HTML and Markdown reports share.

use std::cmp::Reverse;

use record::capacity::Measurement;
use record::evaluation::grouped;
use record::responses::ErrorKind;
use record::series::Gauge;
use record::timeline::StepStatus;
use record::{
    Label as _, Micros, Outcome, Quantity, RunResult, Verdict, invariant, requests, summary,
};
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct Table {
    pub(crate) title: &'static str,
    pub(crate) columns: Vec<&'static str>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl Table {
    fn new<const N: usize>(
        title: &'static str,
        columns: [&'static str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Self {
        Self {
            title,
            columns: columns.into(),
            rows: rows.into_iter().map(Vec::from).collect(),
        }
    }
}

/// An expectation, an invariant or a protocol violation.
pub(crate) struct Check {
    pub(crate) verdict: Verdict,
    pub(crate) name: String,
    pub(crate) detail: String,
}

/// All checks, the failed ones first.
pub(crate) fn checks(result: &RunResult) -> Vec<Check> {
    let violations = summary::violations(result).into_iter().map(|detail| Check {
        verdict: Verdict::Fail,
        name: "protocol violation".to_owned(),
        detail,
    });
    let expectations = result.expectations.iter().map(|it| Check {
        verdict: it.verdict,
        name: it.text.clone(),
        detail: format!(
            "{} ({}){}",
            it.formatted_value().unwrap_or_else(|| "no data".to_owned()),
            it.place,
            it.broke
                .as_ref()
                .map(|violation| format!(", violated {violation}"))
                .unwrap_or_default()
        ),
    });
    let invariants = result
        .referees
        .iter()
        .filter(|it| it.owed || it.judged + it.breaches > 0)
        .map(|it| Check {
            verdict: match (it.judged, it.breaches) {
                (_, 1..) => Verdict::Fail,
                (0, _) => Verdict::NoData,
                _ => Verdict::Pass,
            },
            name: format!("invariant {}", invariant::name(it.number)),
            detail: format!(
                "{} checks, {} violations{}",
                grouped(it.judged),
                grouped(it.breaches),
                it.broken
                    .first()
                    .map(|example| format!(": {example}"))
                    .unwrap_or_default()
            ),
        });
    let mut checks: Vec<_> = violations.chain(expectations).chain(invariants).collect();
    checks.sort_by_key(|it| it.verdict != Verdict::Fail);
    checks
}

fn check_table(title: &'static str, result: &RunResult, passed: bool) -> Table {
    let checks = checks(result)
        .into_iter()
        .filter(|it| (it.verdict == Verdict::Pass) == passed);
    Table::new(
        title,
        ["Result", "Check", "Measured"],
        checks.map(|it| [it.verdict.to_string(), it.name, it.detail]),
    )
}

pub(crate) fn problems(result: &RunResult) -> Table {
    check_table("Checks that did not pass", result, false)
}

/// The steps of a capacity search; empty for any other run.
pub(crate) fn capacity(result: &RunResult) -> Table {
    let steps = result.capacity.iter().flat_map(|it| &it.steps);
    Table::new(
        "Fleet sizes, in the order of measurement",
        [
            "Agents",
            "Purpose",
            "Requests",
            "Errors",
            "p50",
            "p99",
            "Lateness p99",
            "Result",
        ],
        steps.map(Measurement::cells),
    )
}

/// Only in virtual time do requests succeed without any connection.
pub(crate) fn is_virtual(result: &RunResult) -> bool {
    let is_pbx = result.account.endpoint(record::Endpoint::Sync).successes() > 0;
    is_pbx
        && result.series.len() > 2
        && (0..result.series.len())
            .all(|bucket| result.series.gauge_in(bucket, Gauge::Connected) == 0.0)
}

pub(crate) fn about(result: &RunResult) -> String {
    let run = &result.run;
    let when = if is_virtual(result) {
        "in virtual time".to_owned()
    } else {
        format!("started {}", run.started_at)
    };
    format!(
        "{}{} agents against {} for {}, {when}, seed {}.",
        if result.capacity.is_some() {
            "Capacity search with up to "
        } else {
            ""
        },
        grouped(result.fleet.agents),
        run.portal.as_deref().unwrap_or("the mock portal"),
        run.window.until,
        run.seed
    )
}

pub(crate) fn details(result: &RunResult) -> Vec<Table> {
    let steps = result.timeline.iter().map(|step| {
        let (at, status) = match &step.became {
            StepStatus::Done(execution) => (execution.at, execution.to_string()),
            StepStatus::LeftOut => (step.due, "skipped".to_owned()),
            StepStatus::ToCome => (step.due, "never reached".to_owned()),
        };
        [at.format_elapsed(), step.what.clone(), status]
    });
    let errors = errors(result)
        .into_iter()
        .map(|(name, count, example)| [grouped(count), name, example]);
    vec![
        endpoints(result),
        whole_run(result),
        Table::new("Errors", ["Count", "Error", "Example"], errors),
        Table::new("Timeline", ["Time", "Step", "Status"], steps),
        generator(result),
        check_table("Passed checks", result, true),
        Table::new(
            "Notes",
            ["Note"],
            result.notes.iter().map(|it| [it.clone()]),
        ),
    ]
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |it| it.to_string())
}

fn endpoints(result: &RunResult) -> Table {
    let rows = result
        .figures
        .endpoints
        .iter()
        .filter(|(_, it)| it.ended > 0)
        .map(|(endpoint, it)| {
            let [p50, p95, p99, max] = [0, 1, 2, 3].map(|index| {
                or_dash(
                    it.response
                        .map(|it| [it.p50, it.p95, it.p99, it.max][index]),
                )
            });
            [
                endpoint.to_string(),
                grouped(it.ended),
                or_dash(it.successes_per_second.map(Quantity::PerSecond)),
                or_dash(it.error_share.map(Quantity::Share)),
                p50,
                p95,
                p99,
                max,
            ]
        });
    Table::new(
        match result.capacity {
            Some(_) => "Requests in the last measurement",
            None => "Requests after the warm-up",
        },
        [
            "Endpoint",
            "Requests",
            "Successes",
            "Errors",
            "p50",
            "p95",
            "p99",
            "Max",
        ],
        rows,
    )
}

/// Shows the requests of the warm-up too, which usually include the enrollments. Empty without a warm-up.
fn whole_run(result: &RunResult) -> Table {
    let rows = requests::has_warm_up(result).then(|| requests::whole_run(result));
    Table::new(
        "Requests in the whole run",
        [
            "Endpoint", "Requests", "Rate", "Errors", "p50", "p95", "p99", "Max",
        ],
        rows.into_iter().flatten().map(|it| {
            let [p50, p95, p99, max] = it.percentiles();
            [
                it.endpoint.to_string(),
                grouped(it.requests),
                Quantity::PerSecond(it.rate).to_string(),
                grouped(it.errors),
                p50,
                p95,
                p99,
                max,
            ]
        }),
    )
}

pub(crate) fn is_error(outcome: Outcome) -> bool {
    !outcome.is_success() && outcome != Outcome::Aborted
}

/// The name, count and example of each kind of error, the most frequent first.
pub(crate) fn errors(result: &RunResult) -> Vec<(String, u64, String)> {
    let name = |kind: &ErrorKind| {
        format!(
            "{}: {}{}{}",
            kind.endpoint,
            kind.status
                .map(|status| format!("HTTP {status} "))
                .unwrap_or_default(),
            kind.code.as_deref().unwrap_or(kind.outcome.label()),
            if kind.injected { " (injected)" } else { "" }
        )
    };
    let mut errors: Vec<_> = result
        .fleet
        .responses
        .errors
        .iter()
        .map(|it| {
            (
                name(&it.kind),
                it.occurrences.count,
                it.occurrences.example.clone().unwrap_or_default(),
            )
        })
        .collect();
    // Results of version 0.1.0 have only counts.
    if errors.is_empty() {
        for (endpoint, line) in result.account.by_endpoint() {
            errors.extend(
                line.ended
                    .counted()
                    .filter(|(outcome, _)| is_error(*outcome))
                    .map(|(outcome, count)| {
                        (format!("{endpoint}: {outcome}"), count, String::new())
                    }),
            );
        }
    }
    errors.sort_by_key(|(_, count, _)| Reverse(*count));
    errors
}

fn generator(result: &RunResult) -> Table {
    let usage = &result.generator;
    Table::new(
        "Generator health",
        [
            "Lateness p99",
            "Dropped",
            "CPU time",
            "Peak memory",
            "Open files",
            "Processes",
        ],
        [[
            or_dash(result.figures.lateness.map(|it| it.p99)),
            grouped(result.account.total().dropped),
            Micros(usage.cpu_us).to_string(),
            format!("{} MiB", grouped(usage.rss_bytes_peak >> 20)),
            grouped(usage.files_peak),
            grouped(usage.processes),
        ]],
    )
}
