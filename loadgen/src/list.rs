//! `loadgen list` and `show`: print the shipped scenarios.

use std::io::{self, IsTerminal as _};

use fleet_cli::Usage;
use fleet_cli::output::{print_bytes, print_line};
use results::{Exit, Micros, grouped};
use scenario::Scenario;
use serde::Serialize;

use crate::cli::{ListOptions, ShowOptions};

/// Scenarios with a common purpose.
struct Group {
    /// The word in the JSON output, and in the lines for a pipe.
    name: &'static str,
    heading: &'static str,
    scenarios: &'static [&'static str],
}

/// The order of the list. Every shipped scenario is in exactly one group.
const GROUPS: &[Group] = &[
    Group {
        name: "start",
        heading: "Start here",
        scenarios: &[
            "smoke",
            "steady",
            "playground",
            "portal-outage",
            "deploy",
            "clock-skew",
            "storm-426",
        ],
    },
    Group {
        name: "load",
        heading: "Load and endurance",
        scenarios: &[
            "enrollment-storm",
            "ramp-to-1000",
            "large-fleet",
            "overnight",
            "soak",
        ],
    },
    Group {
        name: "faults",
        heading: "Faults of the portal and the network",
        scenarios: &[
            "slow-portal",
            "wave-429",
            "lost-answers",
            "rolling-deploy",
            "hostile-portal",
            "muddled-portal",
        ],
    },
    Group {
        name: "identity",
        heading: "Tokens, keys and signatures",
        scenarios: &[
            "refused-tokens",
            "rotation-wave",
            "revocation-wave",
            "replay-after-restart",
        ],
    },
    Group {
        name: "operations",
        heading: "Operations and failures of nodes",
        scenarios: &[
            "operations-mix",
            "two-servers",
            "api-down",
            "operations-under-faults",
            "restore-and-upgrade",
            "failed-restores",
            "damaged-servers",
        ],
    },
    Group {
        name: "updates",
        heading: "Updates of the agent",
        scenarios: &["release-rollout", "corrected-426"],
    },
    Group {
        name: "check-in",
        heading: "opensource-agent and its Manager",
        scenarios: &[
            "check-in-fleet",
            "config-rollout",
            "bad-config",
            "manager-outage",
            "flapping-etag",
            "wrong-key-lockout",
        ],
    },
];

/// One row of the scenario list.
#[derive(Debug, Serialize)]
struct ScenarioSummary {
    name: String,
    agents: u64,
    duration_seconds: f64,
    /// Whether `loadgen sim` can run the scenario.
    virtual_time: bool,
    about: String,
    group: &'static str,
}

impl ScenarioSummary {
    fn of(name: &str) -> Self {
        let shipped =
            scenario::shipped::find(name).expect("a test finds every scenario of a group");
        let scenario = Scenario::parse(shipped.name, shipped.text)
            .expect("a test parses every shipped scenario");
        let group = GROUPS
            .iter()
            .find(|group| group.scenarios.contains(&name))
            .expect("a test finds the group of every shipped scenario");
        Self {
            agents: scenario.agents(),
            virtual_time: scenario.commands().is_empty(),
            duration_seconds: scenario.duration.as_secs_f64(),
            name: scenario.name,
            about: scenario.about,
            group: group.name,
        }
    }
}

/// How the list shows the groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// A heading above each group, for a terminal.
    Headings,
    /// A column, so that a script reads only lines that start with a scenario's name.
    Column,
}

pub(crate) fn list(options: &ListOptions) -> Exit {
    if options.json {
        let summaries: Vec<ScenarioSummary> = scenario::shipped::shipped()
            .iter()
            .map(|shipped| ScenarioSummary::of(shipped.name))
            .collect();
        print_line(&serde_json::json!(summaries).to_string());
        return Exit::Passed;
    }
    let layout = if io::stdout().is_terminal() {
        Layout::Headings
    } else {
        Layout::Column
    };
    for line in lines(layout) {
        print_line(&line);
    }
    Exit::Passed
}

fn lines(layout: Layout) -> Vec<String> {
    const AGENTS_COLUMN: usize = 1;
    let mut rows = Vec::new();
    for name in GROUPS.iter().flat_map(|group| group.scenarios) {
        let summary = ScenarioSummary::of(name);
        let mut row = vec![
            summary.name,
            format!("{} agents", grouped(summary.agents)),
            Micros((summary.duration_seconds * 1e6) as u64).to_string(),
        ];
        row.extend((layout == Layout::Column).then(|| summary.group.to_owned()));
        row.push(summary.about);
        rows.push(row);
    }
    let mut rows = report::aligned(rows, |column| column == AGENTS_COLUMN).into_iter();

    let mut lines = Vec::new();
    for group in GROUPS {
        if layout == Layout::Headings {
            if !lines.is_empty() {
                lines.push(String::new());
            }
            lines.push(format!("{}:", group.heading));
        }
        lines.extend(rows.by_ref().take(group.scenarios.len()));
    }
    lines
}

pub(crate) fn show(options: &ShowOptions) -> Result<Exit, Usage> {
    let shipped = scenario::shipped::find(&options.scenario).map_err(Usage)?;
    // The schema path is relative to the repository. Point it to a file next to the user's copy.
    let text = shipped.text.replace("../docs/schema/", "./");
    print_bytes(text.as_bytes());
    Ok(Exit::Passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shipped_scenario_is_in_exactly_one_group() {
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|it| it.scenarios).copied().collect();
        let mut shipped: Vec<_> = scenario::shipped::shipped()
            .iter()
            .map(|it| it.name)
            .collect();
        grouped.sort_unstable();
        shipped.sort_unstable();
        assert_eq!(grouped, shipped, "add a new scenario to `GROUPS`");
    }

    #[test]
    fn terminal_gets_headings_with_smoke_first() {
        let lines = lines(Layout::Headings);
        assert_eq!(lines[0], "Start here:");
        assert!(lines[1].starts_with("smoke "), "{}", lines[1]);
        let headings = lines.iter().filter(|line| line.ends_with(':'));
        assert_eq!(headings.count(), GROUPS.len());
    }
}
