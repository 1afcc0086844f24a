//! `loadgen list` and `show`: print the shipped scenarios.

use console::Usage;
use console::output::{print_bytes, print_line};
use record::evaluation::grouped;
use record::{Exit, Micros};
use scenario::internal::Scenario;
use scenario::internal::shipped;
use serde::Serialize;

use crate::cli::{ListOptions, ShowOptions};

/// One row of the scenario list.
#[derive(Debug, Serialize)]
struct ScenarioSummary {
    name: String,
    agents: u64,
    duration_seconds: f64,
    /// Whether `loadgen sim` can run the scenario.
    virtual_time: bool,
    about: String,
}

pub(crate) fn list(options: &ListOptions) -> Exit {
    let summaries: Vec<ScenarioSummary> = shipped::shipped()
        .iter()
        .map(|shipped| {
            let scenario = Scenario::parse(shipped.name, shipped.text)
                .expect("a test parses every shipped scenario");
            ScenarioSummary {
                agents: scenario.agents(),
                virtual_time: true,
                duration_seconds: scenario.duration.as_secs_f64(),
                name: scenario.name,
                about: scenario.about,
            }
        })
        .collect();
    if options.json {
        print_line(&serde_json::json!(summaries).to_string());
        return Exit::Held;
    }
    let width = summaries
        .iter()
        .map(|summary| summary.name.len())
        .max()
        .unwrap_or(0);
    for summary in &summaries {
        let duration = Micros((summary.duration_seconds * 1e6) as u64).to_string();
        let agents = grouped(summary.agents);
        print_line(&format!(
            "{:<width$}  {agents:>6} agents  {duration:<11}  {}",
            summary.name, summary.about
        ));
    }
    Exit::Held
}

pub(crate) fn show(options: &ShowOptions) -> Result<Exit, Usage> {
    let shipped = shipped::find(&options.scenario).map_err(Usage)?;
    // The schema path is relative to the repository. Point it to a file next to the user's copy.
    let text = shipped.text.replace("../docs/schema/", "./");
    print_bytes(text.as_bytes());
    Ok(Exit::Held)
}
