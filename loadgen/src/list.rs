//! `loadgen list` and `show`: the scenarios that come with the program, as their files describe them.

use console::Usage;
use console::output::{print_bytes, print_line};
use fleet::virtual_time::unsupported_reason;
use record::evaluation::grouped;
use record::{Exit, Micros};
use scenario::{Scenario, shipped};
use serde::Serialize;

use crate::cli::{ListOptions, ShowOptions};

/// A scenario in a line.
#[derive(Debug, Serialize)]
struct Listed {
    name: String,
    agents: u64,
    duration_seconds: f64,
    /// `loadgen sim` can run it.
    virtual_time: bool,
    about: String,
}

pub(crate) fn list(options: &ListOptions) -> Exit {
    let listed: Vec<Listed> = shipped::shipped()
        .iter()
        .map(|shipped| {
            let scenario = Scenario::parse(shipped.name, shipped.text)
                .expect("every shipped scenario is read by a test");
            Listed {
                agents: scenario.agents(),
                virtual_time: unsupported_reason(&scenario).is_none(),
                duration_seconds: scenario.duration.as_secs_f64(),
                name: scenario.name,
                about: scenario.about,
            }
        })
        .collect();
    if options.json {
        print_line(&serde_json::json!(listed).to_string());
        return Exit::Held;
    }
    let width = listed.iter().map(|one| one.name.len()).max().unwrap_or(0);
    for one in &listed {
        let duration = Micros((one.duration_seconds * 1e6) as u64).to_string();
        let agents = grouped(one.agents);
        print_line(&format!(
            "{:<width$}  {agents:>6} agents  {duration:<11}  {}",
            one.name, one.about
        ));
    }
    Exit::Held
}

pub(crate) fn show(options: &ShowOptions) -> Result<Exit, Usage> {
    let shipped = shipped::find(&options.scenario).map_err(Usage)?;
    // Where it lies, its schema lies elsewhere.
    let text = shipped.text.replace("../docs/schema/", "./");
    print_bytes(text.as_bytes());
    Ok(Exit::Held)
}
