//! `loadgen explain`: previews a scenario's load and resource needs without running it.
//!
//! The estimates of files, ports, memory and CPUs are those of the preflight checks of
//! `loadgen run` on this machine. The load forecast comes from `fleet`. Insufficient resources are
//! reported but are not an error here.

use std::collections::BTreeMap;

use fleet::live::measure_resources;
use fleet::plan::forecast::Forecast;
use fleet::plan::preflight::{Requirements, ResourcePlan, Split};
use fleet_cli::Usage;
use fleet_cli::output::{print_diagnostic, print_line};
use results::invariant::{Definition, Invariant};
use results::run::Unavailable;
use results::{Exit, Micros, Quantity, grouped, pluralize};
use scenario::{InvariantSet, PortalKind, Scenario};
use serde_json::{Value, json};

use crate::cli::ExplainOptions;

/// A step with more repetitions than this gets only [`FIRST_SHOWN`] lines.
const ALL_SHOWN_MAX: usize = 10;
const FIRST_SHOWN: usize = 3;

pub(crate) fn explain(options: &ExplainOptions) -> Result<Exit, Usage> {
    let ExplainOptions {
        check: options,
        faults,
    } = options;
    let loaded = options.loader().load();
    let scenario = match loaded.and_then(|loaded| faults.add_to(loaded.scenario)) {
        Ok(scenario) => scenario,
        Err(error) if options.json => {
            print_line(&error.to_json(&options.scenario.name).to_string());
            return Ok(Exit::Usage);
        }
        Err(error) => return Err(error.into()),
    };
    if let Some(warning) = scenario.tempo_warning() {
        print_diagnostic(&format!("warning: {warning}"));
    }
    let forecast = Forecast::for_scenario(&scenario);
    let requirements = Requirements {
        agents: forecast.agents,
        clusters: forecast.clusters,
        syncs_a_second: forecast.syncs_per_second,
        embedded: true,
        loopback: true,
        split: Split::AsNeeded,
    };
    let resources = measure_resources(&scenario, requirements);
    if options.json {
        print_line(&to_json(&scenario, &forecast, &resources).to_string());
    } else {
        to_lines(&scenario, &forecast, &resources)
            .iter()
            .for_each(|line| print_line(line));
    }
    Ok(Exit::Passed)
}

fn to_json(scenario: &Scenario, forecast: &Forecast, resources: &ResourcePlan) -> Value {
    let timeline = scenario.timeline.iter().zip(scenario.step_texts());
    let (required, optional) = invariants(scenario);
    json!({
        "scenario": scenario.name,
        "about": scenario.about,
        "seed": scenario.seed,
        "duration_seconds": scenario.duration.as_secs_f64(),
        "window": scenario.window(),
        "forecast": forecast,
        "preflight": { "told": resources.messages, "missing": resources.missing, "processes": resources.parts() },
        "timeline": timeline
            .map(|(entry, text)| json!({ "at_seconds": entry.at.as_secs_f64(), "what": text }))
            .collect::<Vec<_>>(),
        "expectations": expectations(scenario),
        "referees": required.into_iter().map(invariant_json).collect::<Vec<_>>(),
        "referees_not_owed": optional.into_iter().map(invariant_json).collect::<Vec<_>>(),
        "no_data_ahead": obstacles(scenario),
        "ends": exit_conditions(scenario)
            .map(|(exit, condition)| json!({ "exit_code": exit.code(), "when": condition }))
            .collect::<Vec<_>>(),
    })
}

fn to_lines(scenario: &Scenario, forecast: &Forecast, resources: &ResourcePlan) -> Vec<String> {
    let mut lines = vec![format!("{}: {}", scenario.name, scenario.about)];
    let mut add_section = |heading: &str, content: Vec<String>| {
        if !content.is_empty() {
            lines.push(String::new());
            lines.push(heading.to_owned());
            lines.extend(content.into_iter().map(|line| format!("  {line}")));
        }
    };

    add_section("Agents", agents(scenario, forecast));
    add_section("Load", load(scenario, forecast));
    let missing = resources
        .missing
        .iter()
        .map(|resource| format!("missing: {resource}"));
    let machine: Vec<String> = resources.messages.iter().cloned().chain(missing).collect();
    add_section("Resources, including the mock portal", machine);

    add_section("Timeline", timeline(scenario));
    add_section("Expected", expectations(scenario));

    let (required, optional) = invariants(scenario);
    let describe = |it: Invariant| format!("{it:<19}  {}", it.definition().summary);
    add_section(
        "Required invariants",
        required.into_iter().map(describe).collect(),
    );
    if scenario.referees == InvariantSet::Default {
        let optional = optional.into_iter().map(|invariant| {
            if scenario.exercises(invariant.into(), PortalKind::Embedded) == Some(true) {
                describe(invariant)
            } else {
                format!(
                    "{}: needs {}",
                    describe(invariant),
                    invariant.definition().needs.text()
                )
            }
        });
        add_section("Optional invariants", optional.collect());
    }

    add_section(
        "Reasons why the run cannot end in PASS",
        obstacles(scenario),
    );
    let conditions = exit_conditions(scenario)
        .map(|(exit, condition)| format!("{:<3} {condition}", exit.code()));
    add_section("Exit code", conditions.collect());
    lines
}

/// A line for each step, but only for the first repetitions of a frequent one.
fn timeline(scenario: &Scenario) -> Vec<String> {
    let times = scenario.timeline.iter().map(|entry| Micros::from(entry.at));
    let steps: Vec<(Micros, String)> = times.zip(scenario.step_texts()).collect();
    let mut repetitions = BTreeMap::<&str, Vec<usize>>::new();
    for (index, (_, text)) in steps.iter().enumerate() {
        repetitions.entry(text).or_default().push(index);
    }

    let mut lines = Vec::new();
    for (index, (at, text)) in steps.iter().enumerate() {
        let line = format!("{:<11} {text}", at.to_string());
        let equal = &repetitions[text.as_str()];
        let number = equal.partition_point(|other| *other <= index);
        if equal.len() <= ALL_SHOWN_MAX || number < FIRST_SHOWN {
            lines.push(line);
        } else if number == FIRST_SHOWN {
            let more = grouped((equal.len() - number) as u64);
            let (last, _) = &steps[equal[equal.len() - 1]];
            lines.push(format!("{line} (repeats {more} more times, until {last})"));
        }
    }
    lines
}

pub(crate) fn obstacles(scenario: &Scenario) -> Vec<String> {
    // Whether a run has `--observe` is not up to the file.
    let mut scenario = scenario.clone();
    scenario.spec.is_observed = true;
    scenario
        .obstacles(PortalKind::Embedded, &Unavailable::new())
        .reasons()
        .to_vec()
}

fn agents(scenario: &Scenario, forecast: &Forecast) -> Vec<String> {
    let summary = format!(
        "{} in {}, seed {}",
        pluralize(forecast.agents, "agent"),
        pluralize(forecast.clusters, "cluster"),
        scenario.seed
    );
    let populations = forecast.populations.iter().map(|population| {
        format!(
            "{}: {}, {} per cluster, a sync every {:.1} s",
            population.name,
            pluralize(population.agents, "agent"),
            pluralize(population.servers_per_cluster, "server"),
            population.sync_interval_seconds
        )
    });
    std::iter::once(summary).chain(populations).collect()
}

fn load(scenario: &Scenario, forecast: &Forecast) -> Vec<String> {
    let per_second = |rate: f64| Quantity::PerSecond(rate).to_string();
    let arrival = &forecast.arrival;
    let window = scenario.window();
    vec![
        format!(
            "{} long, evaluated from {} to {}",
            Micros::from(scenario.duration),
            window.from,
            window.until
        ),
        format!(
            "nodes power on within {}, peaking at {} per second at {}; each agent starts after its node has booted for {} (node.boot_time)",
            Micros((arrival.seconds * 1e6) as u64),
            grouped(arrival.peak_per_second),
            Micros::from_seconds(arrival.peak_at_second),
            scenario.boot_time_text()
        ),
        format!(
            "during ramp-up, requests peak at about {}",
            per_second(forecast.arrival_calls_per_second)
        ),
        format!(
            "in steady state, syncs arrive at {}; operations add further requests",
            per_second(forecast.syncs_per_second)
        ),
    ]
}

fn expectations(scenario: &Scenario) -> Vec<String> {
    let texts = scenario.expect.iter().map(|expectation| {
        let mut text = expectation.text();
        if expectation.allow_empty {
            text.push_str(", if there is data");
        }
        text
    });
    texts
        .chain(scenario.checks.iter().map(|it| it.text()))
        .collect()
}

/// The invariants that the run must check, and the others.
fn invariants(scenario: &Scenario) -> (Vec<Invariant>, Vec<Invariant>) {
    let required = scenario.required_invariants(PortalKind::Embedded);
    Invariant::ALL
        .into_iter()
        .partition(|it| required.contains(&(*it).into()))
}

fn invariant_json(invariant: Invariant) -> Value {
    let Definition {
        name,
        summary,
        needs,
        ..
    } = invariant.definition();
    json!({ "number": invariant.number(), "key": name, "name": summary, "needs": needs.text() })
}

/// Returns the exit codes and their conditions, in order of precedence.
fn exit_conditions(scenario: &Scenario) -> impl Iterator<Item = (Exit, String)> {
    let limits = &scenario.generator;
    let rows = [
        (Exit::Interrupted, "interrupted".to_owned()),
        (
            Exit::Preflight,
            "this machine is too small, or the portal never responds".to_owned(),
        ),
        (
            Exit::Broken,
            "an invariant or protocol violation, inconsistent counters, or a duplicate identity"
                .to_owned(),
        ),
        (
            Exit::Overloaded,
            format!(
                "1 % of the requests start more than {} late, or more than {} never start",
                Micros::from(limits.lateness_p99_at_most),
                limits.dropped_share_at_most
            ),
        ),
        (Exit::Failed, "an expectation fails".to_owned()),
        (
            Exit::NoData,
            "an expectation or a required invariant has no data, or a step has no effect"
                .to_owned(),
        ),
        (Exit::Passed, "all expectations pass".to_owned()),
    ];
    rows.into_iter()
}
