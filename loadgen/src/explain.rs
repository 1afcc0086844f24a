//! `loadgen explain`: what a scenario would do and what it would take, before anything runs.
//!
//! What is told about files, ports, memory and processors is what `loadgen run` tells before it starts, weighed against this machine;
//! what is foreseen comes from `fleet`. A machine that is too small is told and is no error here.

use console::Usage;
use console::output::print_line;
use console::read::scenario;
use fleet::forecast::Forecast;
use fleet::preflight::{Requirements, ResourcePlan, Split, available_resources, fit};
use record::evaluation::{Quantity, grouped};
use record::{Exit, Micros};
use scenario::{InvariantId, InvariantSet, PortalKind, Scenario};
use serde_json::{Value, json};

use crate::check::counted;
use crate::cli::CheckOptions;

pub(crate) fn explain(options: &CheckOptions) -> Result<Exit, Usage> {
    let scenario = match scenario(&options.scenario) {
        Ok(scenario) => scenario,
        Err(none) if options.json => {
            print_line(&none.to_json(&options.scenario.scenario).to_string());
            return Ok(Exit::Usage);
        }
        Err(none) => return Err(none.into()),
    };
    let forecast = Forecast::of(&scenario);
    let need = Requirements {
        agents: forecast.agents,
        clusters: forecast.clusters,
        syncs_a_second: forecast.syncs_per_second,
        embedded: true,
        loopback: true,
        split: Split::AsNeeded,
    };
    let fit = fit(need, available_resources());
    match options.json {
        true => print_line(&in_json(&scenario, &forecast, &fit).to_string()),
        false => in_words(&scenario, &forecast, &fit)
            .iter()
            .for_each(|line| print_line(line)),
    }
    Ok(Exit::Held)
}

fn in_json(scenario: &Scenario, forecast: &Forecast, fit: &ResourcePlan) -> Value {
    let timeline = scenario.timeline.iter();
    json!({
        "scenario": scenario.name,
        "about": scenario.about,
        "seed": scenario.seed,
        "duration_seconds": scenario.duration.as_secs_f64(),
        "window": scenario.window(),
        "forecast": forecast,
        "preflight": { "told": fit.told, "missing": fit.missing, "processes": fit.parts() },
        "timeline": timeline
            .map(|entry| json!({ "at_seconds": entry.at.as_secs_f64(), "what": entry.text() }))
            .collect::<Vec<_>>(),
        "expectations": expected(scenario),
        "referees": referees(scenario)
            .map(|(referee, name)| json!({ "number": referee.get(), "name": name }))
            .collect::<Vec<_>>(),
        "referees_not_owed": not_owed(scenario)
            .map(|(referee, name)| json!({ "number": referee.get(), "name": name, "needs": referee.needs() }))
            .collect::<Vec<_>>(),
        "no_data_ahead": scenario.no_data_warnings(PortalKind::Embedded),
        "ends": ends(scenario)
            .map(|(exit, why)| json!({ "exit_code": exit.code(), "when": why }))
            .collect::<Vec<_>>(),
    })
}

fn in_words(scenario: &Scenario, forecast: &Forecast, fit: &ResourcePlan) -> Vec<String> {
    let mut lines = vec![format!("{}: {}", scenario.name, scenario.about)];
    let mut part = |heading: &str, told: Vec<String>| {
        if !told.is_empty() {
            lines.push(String::new());
            lines.push(heading.to_owned());
            lines.extend(told.into_iter().map(|line| format!("  {line}")));
        }
    };
    part("Agents", agents(scenario, forecast));
    part("Load", load(scenario, forecast));
    let missing = fit.missing.iter().map(|what| format!("missing: {what}"));
    let machine: Vec<String> = fit.told.iter().cloned().chain(missing).collect();
    part("Resources, including the mock portal", machine);
    let timeline = scenario.timeline.iter().map(|entry| {
        let at = Micros::from(entry.at).to_string();
        format!("{at:<11} {}", entry.text())
    });
    part("Timeline", timeline.collect());
    part("Expected", expected(scenario));
    let referees = referees(scenario).map(|(referee, name)| format!("{:<2} {name}", referee.get()));
    part("Required invariants", referees.collect());
    if scenario.referees == InvariantSet::Default {
        let not_owed = not_owed(scenario).map(|(referee, name)| {
            let (number, needs) = (referee.get(), referee.needs());
            match scenario.exercises(referee, PortalKind::Embedded) {
                Some(true) => format!("{number:<2} {name}"),
                Some(false) => format!("{number:<2} {name}: needs {needs}"),
                // Only the run can tell whether it comes to that.
                None => format!("{number:<2} {name}: depends on {needs}"),
            }
        });
        part("Optional invariants", not_owed.collect());
    }
    part(
        "will end in NO_DATA",
        scenario.no_data_warnings(PortalKind::Embedded),
    );
    let ends = ends(scenario).map(|(exit, why)| format!("{:<3} {why}", exit.code()));
    part("Exit code", ends.collect());
    lines
}

fn agents(scenario: &Scenario, forecast: &Forecast) -> Vec<String> {
    let all = format!(
        "{} in {}, seed {}",
        counted(forecast.agents, "agent"),
        counted(forecast.clusters, "cluster"),
        scenario.seed
    );
    let populations = forecast.populations.iter().map(|population| {
        format!(
            "{}: {}, {} per cluster, a sync every {:.1} s",
            population.name,
            counted(population.agents, "agent"),
            counted(population.servers_per_cluster, "server"),
            population.sync_interval_seconds
        )
    });
    std::iter::once(all).chain(populations).collect()
}

fn load(scenario: &Scenario, forecast: &Forecast) -> Vec<String> {
    let a_second = |rate: f64| Quantity::PerSecond(rate).to_string();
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
            "nodes power on within {}, at most {} per second, first at {}; each agent starts after its node boots",
            Micros((arrival.seconds * 1e6) as u64),
            grouped(arrival.peak_per_second),
            Micros::from_seconds(arrival.peak_at_second)
        ),
        format!(
            "during ramp-up, at most about {}, including first requests and syncs",
            a_second(forecast.arrival_calls_per_second)
        ),
        format!(
            "in steady state, {} syncs; operations add further requests",
            a_second(forecast.syncs_per_second)
        ),
    ]
}

fn expected(scenario: &Scenario) -> Vec<String> {
    let texts = scenario.expect.iter().map(|expectation| {
        let mut text = expectation.text();
        if expectation.allow_empty {
            text.push_str(", if there is data");
        }
        text
    });
    texts.collect()
}

/// The referees that a run owes.
fn referees(scenario: &Scenario) -> impl Iterator<Item = (InvariantId, &'static str)> {
    let owed = scenario.required_invariants(PortalKind::Embedded);
    named().filter(move |(referee, _)| owed.contains(referee))
}

/// The others.
fn not_owed(scenario: &Scenario) -> impl Iterator<Item = (InvariantId, &'static str)> {
    let owed = scenario.required_invariants(PortalKind::Embedded);
    named().filter(move |(referee, _)| !owed.contains(referee))
}

/// Every referee, and what it watches over.
fn named() -> impl Iterator<Item = (InvariantId, &'static str)> {
    let names = fleet::forecast::REFEREES.iter();
    names.filter_map(|(number, name)| Some((InvariantId::new(*number)?, *name)))
}

/// What ends it with which code, in the order in which they count.
fn ends(scenario: &Scenario) -> impl Iterator<Item = (Exit, String)> {
    let limits = &scenario.generator;
    let rows = [
        (Exit::Interrupted, "interrupted".to_owned()),
        (
            Exit::Preflight,
            "this machine is too small, or the portal never responds".to_owned(),
        ),
        (
            Exit::Broken,
            "request counters disagree, an invariant is violated, or an identity is duplicated"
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
        (Exit::NotHeld, "an expectation fails".to_owned()),
        (
            Exit::NothingToJudge,
            "an expectation or a required invariant has no data".to_owned(),
        ),
        (
            Exit::Held,
            format!(
                "all expectations pass: {}",
                counted(scenario.expect.len() as u64, "expectation")
            ),
        ),
    ];
    rows.into_iter()
}
