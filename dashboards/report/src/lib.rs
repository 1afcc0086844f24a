//! Renders a [`results::RunResult`] as HTML, JUnit XML, Markdown or CSV, and [compares](compare) two
//! results. This crate does no I/O.
//!
//! Start with the `result.json` of a run, and pass it to [`html_report`], [`markdown_report`],
//! [`csv_report`] or [`junit::run_suite`]:
//!
//! ```
//! # let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/pictures/example.json");
//! let result = results::RunResult::read(&std::fs::read(path)?)?;
//! assert!(report::markdown_report(&result).starts_with("# PASS: storm-426"));
//! assert!(report::junit::run_suite(&result).contains("<testcase"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! In the HTML report, a long series shows the maximum of neighbouring points until the reader
//! zooms in, and each vertical axis fits the visible lines. The latency distribution covers the
//! successful requests after the warm-up. For the note about an unreliable run, a failure at the
//! embedded portal counts as injected if a fault that can cause it was active, or had ended up to 2
//! s earlier (30 s for a timeout).

mod charts;
mod columns;
pub mod compare;
pub mod conformance;
mod distribution;
mod evidence;
mod faults;
mod findings;
mod histories;
pub mod junit;
mod marks;
mod palette;
mod plot;
pub mod runs;
mod script;
mod spreadsheet;
mod tables;
mod text;

use std::collections::BTreeMap;

pub use columns::aligned;
use results::run::CommandRun;
use results::{Conclusion, RunResult, Window};
use serde_json::Value;
use serde_json::json;
pub use spreadsheet::csv_report;

/// A period during which a fault was active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultBand {
    /// The fault's name.
    pub name: String,
    /// The period.
    pub window: Window,
}

/// The report as one HTML page. `purpose` says what the scenario tests, and `descriptions` has the
/// text of each fault, by its name.
pub fn html_report(
    result: &RunResult,
    purpose: &str,
    faults: &[FaultBand],
    descriptions: &BTreeMap<String, String>,
) -> String {
    let details = &result.details;
    let Conclusion {
        sentence, remarks, ..
    } = conclusion(result);
    let time_charts = charts::TimeCharts::new(result, faults);
    text::markup(
        include_str!("report.html"),
        &json!({
            "scenario": result.run.scenario,
            "source": result.run.scenario_toml,
            "verdict": result.verdict,
            "reason": sentence,
            "remarks": remarks,
            "purpose": purpose,
            "overview": time_charts.overview(),
            "about": tables::about(result),
            "settings": settings(result),
            "totals": tables::totals(result),
            "observed": time_charts.observed(),
            "omitted_observed": details.observed.omitted_targets,
            "findings": findings::for_html(details),
            "responses": time_charts.by_endpoint(),
            "commands": CommandRun::all_in(&result.timeline).map(command).collect::<Vec<_>>(),
            "histories": histories::by_expectation(result),
            "evidence": evidence::by_check(details),
            "problems": tables::problems(result),
            "charts": time_charts.load(),
            "capacity": result.capacity.as_ref().map(charts::by_agents),
            "steps": tables::capacity(result),
            "faults": faults::table(faults, descriptions),
            "bins": distribution::bins(&distribution::successes(result, None)),
            "percentiles": charts::by_percentile(result),
            "window": tables::window(result),
            "tables": tables::details(result),
            "script": script::with_hash(),
        }),
    )
}

fn command(run: &CommandRun) -> Value {
    json!({"title": run.to_string(), "has_failed": run.has_failed(), "output": run.output.join("\n")})
}

/// The report as Markdown.
pub fn markdown_report(result: &RunResult) -> String {
    let Conclusion {
        sentence, remarks, ..
    } = conclusion(result);
    let remarks: String = remarks
        .iter()
        .map(|it| format!("- {}\n\n", text::markdown(it)))
        .collect();
    let scenario = text::markdown(&result.run.scenario);
    let reason = text::markdown(&sentence);
    let about = text::markdown(&tables::about(result));
    let mut page = format!(
        "# {}: {scenario}\n\n**Reason:** {reason}\n\n{remarks}{about}\n",
        result.verdict.capitals()
    );
    for line in settings(result) {
        page += &format!("\n{}\n", text::markdown(&line));
    }
    page += &findings::markdown(&result.details);
    let mut all = vec![tables::problems(result), tables::capacity(result)];
    all.extend(tables::details(result));
    for table in all.into_iter().filter(|table| !table.rows.is_empty()) {
        page += &format!(
            "\n## {}\n\n| {} |\n|{}\n",
            table.title,
            table.columns.join(" | "),
            "---|".repeat(table.columns.len())
        );
        for row in table.rows {
            let cells: Vec<_> = row.iter().map(|it| text::markdown(it)).collect();
            page += &format!("| {} |\n", cells.join(" | "));
        }
    }
    page
}

/// A line for the run's tags and one for its parameters, if it has any.
fn settings(result: &RunResult) -> Vec<String> {
    let details = &result.details;
    let mut lines = Vec::new();
    for (title, values) in [("Tags", &details.tags), ("Parameters", &details.parameters)] {
        let pairs: Vec<_> = values
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        if !pairs.is_empty() {
            lines.push(format!("{title}: {}", pairs.join(", ")));
        }
    }
    lines
}

/// The results of 0.4.0 and earlier have only their reason.
fn conclusion(result: &RunResult) -> Conclusion {
    result
        .details
        .conclusion
        .clone()
        .unwrap_or_else(|| Conclusion {
            sentence: result.reason.clone(),
            remarks: Vec::new(),
            is_qualified: false,
        })
}
