//! Runs a scenario with the user's own agent: probes it with `conformance`, fits the scenario to
//! it, and passes both to `live`.

mod adaptation;

use std::sync::Arc;

use fleet::live::prepare_with_build;
use fleet::live::run::PreparedRun;
use fleet::plan::NotStarted;
use fleet::process::command::BuildOptions;
use fleet::setup::options::Options;
use results::population::Protocol;
use scenario::{Population, Scenario, Share};

use self::adaptation::adapt;

/// Keeps a scenario that was written for engines from starting thousands of processes.
const PROCESSES_MAX: u64 = 100;

/// Why the selected populations cannot run the user's command.
#[derive(Debug, thiserror::Error)]
enum SelectionError {
    #[error("--population: the scenario has no population {name:?}; use {}", known.join(", "))]
    UnknownPopulation { name: String, known: Vec<String> },
    #[error(
        "--command would start {count} processes, but at most {PROCESSES_MAX} are allowed; \
         pass --agents, or select a small --population"
    )]
    TooManyProcesses { count: u64 },
    #[error(
        "--command: the populations use different protocols; select those of one with --population"
    )]
    MixedProtocols,
    #[error(
        "--command: `wrong_images` and `failure_share` need simulated nodes; \
         remove them from population `{population}`, or select another with --population"
    )]
    NeedsSimulatedNodes { population: String },
}

impl From<SelectionError> for NotStarted {
    fn from(error: SelectionError) -> Self {
        Self::Usage(vec![error.to_string()])
    }
}

/// Checks that the named populations, or else all, can run the user's command.
pub fn check_populations(scenario: &Scenario, names: &[String]) -> Result<(), NotStarted> {
    select(scenario, names)?;
    Ok(())
}

/// Prepares a run in which the named populations, or else all, run the user's command.
pub fn prepare_processes(
    mut scenario: Scenario,
    options: Options,
    build: BuildOptions,
    names: &[String],
) -> Result<PreparedRun, NotStarted> {
    let populations = select(&scenario, names)?;
    let protocol = populations[0].protocol;
    let build = Arc::new(build.load(protocol)?);
    let with_peers = populations.iter().filter(|it| it.servers_per_cluster > 1);
    let with_peers = with_peers.map(|it| it.name.clone()).collect();
    scenario.processes.populations = populations.iter().map(|it| it.name.clone()).collect();
    scenario.processes.with_peers = with_peers;
    scenario.processes.is_installed = build.is_installed();
    scenario.processes.has_faketime = fleet::process::clock::library().is_some();
    scenario.processes.has_bucket = scenario.portal.document.is_some();
    let messages = match protocol {
        Protocol::Pbx => adapt(&mut scenario, &build)?,
        // The run itself is the timer of a check-in agent.
        Protocol::CheckIn => Vec::new(),
    };
    let first_version = scenario.portal.document.iter().map(|it| &it.agent_version);
    scenario.processes.versions = build.updates.keys().chain(first_version).cloned().collect();
    prepare_with_build(scenario, options, build, messages)
}

fn select<'a>(
    scenario: &'a Scenario,
    names: &[String],
) -> Result<Vec<&'a Population>, SelectionError> {
    let known: Vec<String> = scenario
        .populations
        .iter()
        .map(|it| it.name.clone())
        .collect();
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(SelectionError::UnknownPopulation {
            name: name.clone(),
            known,
        });
    }
    let selected: Vec<_> = scenario
        .populations
        .iter()
        .filter(|it| names.is_empty() || names.contains(&it.name))
        .collect();
    let count: u64 = selected.iter().map(|it| it.count).sum();
    if count > PROCESSES_MAX {
        return Err(SelectionError::TooManyProcesses { count });
    }
    let has_one_protocol = selected
        .iter()
        .all(|it| it.protocol == selected[0].protocol);
    if !has_one_protocol {
        return Err(SelectionError::MixedProtocols);
    }
    for population in &selected {
        if population.wrong_images != Share::NONE || !population.node.failure_share.is_empty() {
            return Err(SelectionError::NeedsSimulatedNodes {
                population: population.name.clone(),
            });
        }
    }
    Ok(selected)
}
