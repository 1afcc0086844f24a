//! The tables that the HTML and Markdown reports share.

use std::cmp::Reverse;

use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::capacity::Measurement;
use results::population::OperationEnd;
use results::run::StepStatus;
use results::traffic::{ErrorCount, ErrorKind, LoggedRequest, error_name};
use results::{
    Caption, Details, EndpointStatistics, Evaluation, Micros, Quantity, RunResult, Verdict,
    grouped, invariant, pluralize, requests, summary,
};
use serde::Serialize;

use crate::evidence;

/// How many of the agents on which an operation did not succeed are named.
const EXAMPLE_AGENTS_MAX: usize = 3;

#[derive(Serialize)]
pub(crate) struct Table {
    pub(crate) title: &'static str,
    pub(crate) columns: Vec<&'static str>,
    pub(crate) rows: Vec<Vec<String>>,
    /// The highlighting of each cell, by row and column. Missing entries mean none.
    tones: Vec<Vec<Option<Tone>>>,
}

/// How the HTML report highlights a result: with a colour and a symbol.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Tone {
    Good,
    Bad,
    Warn,
}

impl Tone {
    fn of_result(text: &str) -> Self {
        match text
            .split([' ', ':', ','])
            .next()
            .and_then(Verdict::from_label)
        {
            Some(Verdict::Pass) => Self::Good,
            Some(Verdict::Fail) => Self::Bad,
            _ => Self::Warn,
        }
    }
}

impl Table {
    pub(crate) fn new<const N: usize>(
        title: &'static str,
        columns: [&'static str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Self {
        Self {
            title,
            columns: columns.into(),
            rows: rows.into_iter().map(Vec::from).collect(),
            tones: Vec::new(),
        }
    }

    /// Highlights cells. `tone` receives the row index, the column's title and the cell.
    fn toned(mut self, tone: impl Fn(usize, &str, &str) -> Option<Tone>) -> Self {
        let rows = self.rows.iter().enumerate().map(|(index, row)| {
            let cells = self.columns.iter().zip(row);
            cells
                .map(|(column, cell)| tone(index, column, cell))
                .collect()
        });
        self.tones = rows.collect();
        self
    }

    /// Highlights the rows that have errors, in their column `Errors`.
    fn with_toned_errors(self, has_errors: &[bool]) -> Self {
        self.toned(|row, column, _| (column == "Errors" && has_errors[row]).then_some(Tone::Bad))
    }

    pub(crate) fn with_toned_results(self) -> Self {
        self.toned(|_, column, cell| (column == "Result").then(|| Tone::of_result(cell)))
    }
}

/// An expectation, an invariant or a protocol violation.
pub(crate) struct Check {
    pub(crate) verdict: Verdict,
    pub(crate) name: String,
    pub(crate) detail: String,
}

/// Who reads a list of checks.
#[derive(Clone, Copy)]
enum Reader {
    Person,
    /// It identifies a check by its name, which therefore must not change.
    Program,
}

/// All checks, the failed ones first. `details` adds the expected failures and the kinds of content
/// violations, which the CSV report leaves out.
pub(crate) fn checks(result: &RunResult, details: &Details) -> Vec<Check> {
    checks_for(Reader::Program, result, details)
}

fn checks_for(reader: Reader, result: &RunResult, details: &Details) -> Vec<Check> {
    // The generator's own lateness may have caused such a failure.
    let unless_overloaded = |verdict| match (verdict, result.verdict) {
        (Verdict::Fail, Verdict::Overloaded) => Verdict::Overloaded,
        _ => verdict,
    };

    let expected = details.failures.iter().filter_map(|failure| {
        let reason = failure.expected.as_ref()?;
        Some(Check {
            verdict: Verdict::Skipped,
            name: format!("expected failure: {}", failure.name),
            detail: format!("{}; declared because: {reason}", failure.message),
        })
    });
    let violations = summary::violations(result).into_iter().map(|detail| Check {
        verdict: Verdict::Fail,
        name: "protocol violation".to_owned(),
        detail,
    });
    let expectations = result.expectations.iter().enumerate();
    let expectations = expectations.map(|(index, expectation)| {
        let caption = match reader {
            Reader::Person => details.caption_of(index),
            // The stored value of a `metric` expectation may lack its unit.
            Reader::Program => Caption {
                value: details
                    .sentence_of(index)
                    .and(details.caption_of(index).value),
                ..Caption::default()
            },
        };
        Check {
            verdict: unless_overloaded(expectation.verdict),
            name: caption
                .requirement
                .unwrap_or_else(|| expectation.text.clone()),
            detail: describe_evaluation(expectation, caption.value),
        }
    });

    let invariants = result
        .referees
        .iter()
        .filter(|it| it.owed || it.judged + it.breaches > 0)
        .map(|checker| Check {
            verdict: match (checker.judged, checker.breaches) {
                (_, 1..) => unless_overloaded(Verdict::Fail),
                (0, _) => Verdict::NoData,
                _ => Verdict::Pass,
            },
            name: format!("invariant {}", invariant::name(checker.number)),
            detail: format!(
                "{}, {}{}",
                pluralize(checker.judged, "check"),
                pluralize(checker.breaches, "violation"),
                details
                    .content_violations
                    .describe(checker)
                    .map(|example| format!(": {example}"))
                    .unwrap_or_default()
            ),
        });

    let mut checks: Vec<_> = violations
        .chain(expectations)
        .chain(invariants)
        .chain(expected)
        .collect();
    checks.sort_by_key(|it| it.verdict != Verdict::Fail);
    checks
}

/// The measured value and its period, with the duty and the details of a violation.
fn describe_evaluation(expectation: &Evaluation, shown_value: Option<String>) -> String {
    let value = shown_value.or_else(|| expectation.formatted_value());
    let value = value.map_or("no data".to_owned(), |it| {
        expectation.with_measured_text(it)
    });
    let mut text = format!("{value} ({})", expectation.place);
    if let Some(duty) = expectation.violated_duty() {
        text = format!("{duty}: {text}");
    }
    if let Some(violation) = expectation.violation() {
        text += &format!(", violated {violation}");
    }
    text
}

fn check_table(title: &'static str, result: &RunResult, passed: bool) -> Table {
    let checks = checks_for(Reader::Person, result, &result.details)
        .into_iter()
        .filter(|it| (it.verdict == Verdict::Pass) == passed);
    Table::new(
        title,
        ["Result", "Check", "Measured"],
        checks.map(|it| [it.verdict.to_string(), it.name, it.detail]),
    )
    .with_toned_results()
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
    .with_toned_results()
}

pub(crate) fn about(result: &RunResult) -> String {
    let run = &result.run;
    let when = if result.is_virtual() {
        "in virtual time".to_owned()
    } else {
        format!("started {}", run.started_at)
    };
    format!(
        "{}{} against {} for {}, {when}, seed {}.",
        if result.capacity.is_some() {
            "Capacity search with up to "
        } else {
            ""
        },
        pluralize(result.fleet.agents, "agent"),
        run.portal.as_deref().unwrap_or("the mock portal"),
        run.window.until,
        run.seed
    )
}

pub(crate) fn details(result: &RunResult) -> Vec<Table> {
    let details = &result.details;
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
        .map(|error| [grouped(error.count), error.name, error.example]);
    vec![
        endpoints(result),
        whole_run(result),
        operations(result),
        Table::new("Errors", ["Count", "Error", "Example"], errors)
            .toned(|_, column, _| (column == "Error").then_some(Tone::Bad)),
        evidence::offending_requests(details),
        request_log("Failed requests", &details.requests.failed, details),
        request_log("Slowest requests", &details.requests.slowest, details),
        Table::new("Timeline", ["Time", "Step", "Status"], steps).toned(|row, column, _| {
            let is_complete = matches!(
                &result.timeline[row].became,
                StepStatus::Done(it) if it.meant > 0 && it.refused == 0 && it.struck != Some(0)
            );
            (column == "Status" && !is_complete).then_some(Tone::Warn)
        }),
        generator(result),
        check_table("Passed checks", result, true),
        Table::new(
            "Notes",
            ["Note"],
            result.notes.iter().map(|it| [it.clone()]),
        ),
    ]
}

fn request_log(title: &'static str, requests: &[LoggedRequest], details: &Details) -> Table {
    let rows = requests.iter().map(|request| {
        let mut agent = request.node.to_string();
        if let Some(cluster) = &request.cluster {
            agent += &format!(" in {cluster}");
        }
        if let Some(id) = &request.agent_id {
            agent += &format!(" {id}");
        }

        let name = error_name(request.outcome, request.trace.status, None);
        let mut outcome = format!("{}: {name}", request.endpoint);
        if let Some(check) = evidence::failed_check(details, &request.trace.request_id) {
            outcome += &format!("; failed the check: {check}");
        }
        [
            request.trace.at.to_string(),
            agent,
            outcome,
            request.duration_us.to_string(),
            request.trace.request_id.clone(),
            or_dash(request.trace.portal_request_id.as_ref()),
        ]
    });

    Table::new(
        title,
        [
            "Sent",
            "Agent",
            "Outcome",
            "Duration",
            "Request ID",
            "Portal's ID",
        ],
        rows,
    )
    .toned(|row, column, _| {
        let check = evidence::failed_check(details, &requests[row].trace.request_id);
        let has_failed = check.is_some() || is_error(requests[row].outcome);
        (column == "Outcome" && has_failed).then_some(Tone::Bad)
    })
}

/// Operations by kind and final state, with some of the agents on which they did not succeed.
fn operations(result: &RunResult) -> Table {
    let fleet = &result.fleet;
    let kinds = fleet.operations.iter().filter(|(_, ends)| ends.total() > 0);
    let rows = kinds.map(|(kind, ends)| {
        let agents = fleet.unsuccessful[kind].values().flat_map(|it| it.names());
        let agents: Vec<_> = agents
            .take(EXAMPLE_AGENTS_MAX)
            .map(|it| it.to_string())
            .collect();
        let unfinished = grouped(ends[OperationEnd::Unfinished]);
        [
            format!("`{}`", kind.label()),
            grouped(ends.total()),
            grouped(ends[OperationEnd::Succeeded]),
            grouped(ends[OperationEnd::Failed]),
            grouped(ends[OperationEnd::Refused]),
            grouped(ends[OperationEnd::Unsupported]),
            match fleet.cut_off[kind] {
                0 => unfinished,
                running => format!("{unfinished} ({} still running)", grouped(running)),
            },
            or_dash((!agents.is_empty()).then(|| agents.join(", "))),
        ]
    });

    let columns = [
        "Kind",
        "Assigned",
        "Succeeded",
        "Failed",
        "Refused",
        "Unsupported",
        "Unfinished",
        "Unsuccessful, for example",
    ];
    Table::new("Operations", columns, rows).toned(|_, column, cell| match column {
        _ if cell == "0" => None,
        "Succeeded" => Some(Tone::Good),
        "Failed" => Some(Tone::Bad),
        "Refused" | "Unsupported" | "Unfinished" => Some(Tone::Warn),
        _ => None,
    })
}

/// The requests that the measurement window covers.
pub(crate) fn window(result: &RunResult) -> &'static str {
    match result.capacity {
        Some(_) => "Requests in the last measurement",
        None if result.run.window.from == Micros::ZERO => "Requests in the whole run",
        None => "Requests after the warm-up",
    }
}

pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |it| it.to_string())
}

/// The endpoints with requests that ended in the measurement window.
pub(crate) fn active_endpoints(
    result: &RunResult,
) -> impl Iterator<Item = (Endpoint, &EndpointStatistics)> {
    let endpoints = result.figures.endpoints.iter();
    endpoints.filter(|(_, it)| it.ended > 0)
}

fn endpoints(result: &RunResult) -> Table {
    let active = || active_endpoints(result);
    let has_errors: Vec<bool> = active().map(|(_, it)| it.error_share > Some(0.0)).collect();
    let rows = active().map(|(endpoint, statistics)| {
        let response = statistics.response;
        [
            endpoint.to_string(),
            // As in every other table, this includes the requests that the end of the run cut off.
            grouped(statistics.ended + result.samples.count(endpoint, Outcome::Aborted)),
            or_dash(statistics.successes_per_second.map(Quantity::PerSecond)),
            or_dash(statistics.error_share.map(Quantity::Share)),
            or_dash(response.map(|times| times.p50)),
            or_dash(response.map(|times| times.p95)),
            or_dash(response.map(|times| times.p99)),
            or_dash(response.map(|times| times.max)),
        ]
    });
    Table::new(
        window(result),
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
    .with_toned_errors(&has_errors)
}

/// The totals of the first screen. They include the warm-up, like the charts and the incidents
/// beside them.
pub(crate) fn totals(result: &RunResult) -> Table {
    let rows = requests::whole_run(result);
    let has_errors: Vec<bool> = rows.iter().map(|it| it.errors > 0).collect();
    let cells = rows.iter().map(|row| {
        let [p50, p95, p99, _] = row.percentiles();
        [
            row.endpoint.to_string(),
            grouped(row.requests),
            grouped(row.errors),
            p50,
            p95,
            p99,
        ]
    });
    let is_approximate = rows
        .iter()
        .any(|row| row.is_approximate && row.response.is_some());
    let title = if is_approximate {
        "Whole run; times of successful requests (~ is approximate)"
    } else {
        "Whole run; times of successful requests"
    };
    let columns = ["Endpoint", "Requests", "Errors", "p50", "p95", "p99"];
    Table::new(title, columns, cells).with_toned_errors(&has_errors)
}

/// Shows the requests of the warm-up too, which usually include the enrollments. Empty without a
/// warm-up.
fn whole_run(result: &RunResult) -> Table {
    let rows = requests::has_warm_up(result).then(|| requests::whole_run(result));
    let has_errors: Vec<bool> = rows.iter().flatten().map(|it| it.errors > 0).collect();
    Table::new(
        "Requests in the whole run",
        [
            "Endpoint", "Requests", "Rate", "Errors", "p50", "p95", "p99", "Max",
        ],
        rows.into_iter().flatten().map(|row| {
            let [p50, p95, p99, max] = row.percentiles();
            [
                row.endpoint.to_string(),
                grouped(row.requests),
                Quantity::PerSecond(row.rate).to_string(),
                grouped(row.errors),
                p50,
                p95,
                p99,
                max,
            ]
        }),
    )
    .with_toned_errors(&has_errors)
}

pub(crate) fn is_error(outcome: Outcome) -> bool {
    !outcome.is_success() && outcome != Outcome::Aborted
}

pub(crate) struct ErrorRow {
    /// The name in the CSV file, by which programs select the row.
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) count: u64,
    /// Empty if there is none.
    pub(crate) example: String,
}

/// Each kind of error, the most frequent first.
pub(crate) fn errors(result: &RunResult) -> Vec<ErrorRow> {
    let name = |kind: &ErrorKind, code: Option<&str>| {
        format!(
            "{}: {}{}",
            kind.endpoint,
            error_name(kind.outcome, kind.status, code),
            if kind.injected { " (injected)" } else { "" }
        )
    };

    let mut errors = Vec::new();
    for ErrorCount { kind, occurrences } in result.errors_with_whole_responses() {
        let code = kind.code.as_deref();
        errors.push(ErrorRow {
            key: name(&kind, code.or(Some(kind.outcome.label()))),
            name: name(&kind, code),
            count: occurrences.count,
            example: occurrences.example.unwrap_or_default(),
        });
    }

    // Results of version 0.1.0 have only counts.
    if errors.is_empty() {
        for (endpoint, line) in result.account.by_endpoint() {
            errors.extend(
                line.ended
                    .counted()
                    .filter(|(outcome, _)| is_error(*outcome))
                    .map(|(outcome, count)| ErrorRow {
                        key: format!("{endpoint}: {outcome}"),
                        name: format!("{endpoint}: {outcome}"),
                        count,
                        example: String::new(),
                    }),
            );
        }
    }

    errors.sort_by_key(|error| Reverse(error.count));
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
