//! Fits a scenario to the pbx agent that a command starts: its tempo, version, clock and node, and
//! the release keys that it trusts.

use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::SuiteOptions;
use crate::agent::probe::Probe;
use fleet::plan::{NotStarted, preflight_failed};
use fleet::process::clock;
use fleet::process::command::Build;
use protocol::dialect::Dialect;
use results::Micros;
use results::population::Protocol;
use scenario::{NodeUse, Scenario, TEST_BUILDS};
use tokio::runtime::Runtime;

/// Probes the agent, changes the scenario, and describes the changes.
pub(super) fn adapt(
    scenario: &mut Scenario,
    build: &Arc<Build>,
) -> Result<Vec<String>, NotStarted> {
    let processes = scenario
        .populations
        .iter()
        .filter(|it| scenario.processes.populations.contains(&it.name));
    let tempo = processes.map(|it| it.tempo).fold(f64::INFINITY, f64::min);
    let probe = Probe {
        build: Arc::clone(build),
        options: SuiteOptions {
            protocol: Protocol::Pbx,
            tempo,
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            dialect: Dialect::default(),
            jobs: 1,
        },
    };
    check_updates(scenario, build)?;
    let runtime = Runtime::new().map_err(preflight_failed)?;
    let Some(version) = runtime.block_on(probe.version()) else {
        return Ok(vec![
            "a trial start of the agent sent no enrollment, so its version and tempo are unknown"
                .to_owned(),
        ]);
    };
    let probe_tempo = async {
        if tempo < 1.0 {
            probe.ignores_tempo().await
        } else {
            Some(false)
        }
    };
    let probe_manifests = async {
        scenario.needs_manifests() && probe.rejects_manifests(&version).await == Some(true)
    };
    let probe_clock =
        async { scenario.moves_clocks() && probe.follows_fake_clock().await == Some(true) };
    let (ignores_tempo, rejects_manifests, node, has_own_clock) = runtime.block_on(async {
        tokio::join!(
            probe_tempo,
            probe_manifests,
            probe_node(scenario, &probe),
            probe_clock
        )
    });
    scenario.processes.rejects_manifests = rejects_manifests;
    scenario.processes.node_use = node.node_use;
    scenario.processes.fails_snapshots = node.fails_snapshots;
    scenario.processes.has_own_clock = has_own_clock;
    check_updates(scenario, build)?;

    let mut messages = Vec::new();
    let first = scenario.first_agent_version();
    // With a binary of the first version, the scenario begins with an update.
    if version == first || !build.updates.contains_key(&first) {
        scenario.use_agent_version(&version).map_err(usage_error)?;
        if version != first {
            messages.push(format!(
                "the agent has version {version}, which replaces {first} in the scenario"
            ));
        }
    }
    for version in scenario.own_rollbacks() {
        if build.updates.contains_key(&version) {
            scenario.cut_off(&version).map_err(usage_error)?;
        }
    }
    messages.extend(scenario.widen_empty_operations());
    if scenario.moves_clocks() {
        messages.push(clock_message(has_own_clock).to_owned());
    }
    match ignores_tempo {
        Some(true) if scenario.populations.iter().any(|it| it.tempo > tempo) => {
            return Err(usage_error(format!(
                "the agent ignores the tempo of {tempo}, and another population is slower; \
                 give all the same `tempo`, or use a build that obeys LAB_TEMPO"
            )));
        }
        Some(true) => {
            let written = Micros::from(scenario.duration);
            scenario.use_real_time().map_err(usage_error)?;
            messages.push(format!(
                "the agent ignores the tempo of {tempo}, \
                 so the scenario runs in real time: {} instead of {written}",
                Micros::from(scenario.duration)
            ));
        }
        Some(false) => {}
        None => messages.push(format!(
            "a trial start of the agent did not keep syncing, \
             so it is unknown whether it obeys the tempo of {tempo}"
        )),
    }
    Ok(messages)
}

fn clock_message(has_own_clock: bool) -> &'static str {
    if has_own_clock {
        "libfaketime moves the agent's clock, as the timestamps of a trial start confirm"
    } else if clock::library().is_none() {
        "libfaketime is not installed, so the portal's clock is shifted instead of the agent's"
    } else {
        "a trial start under libfaketime showed no moved clock, \
         so the portal's clock is shifted instead of the agent's"
    }
}

#[derive(Default)]
struct NodeProbe {
    /// How much of the stand-in node the agent uses.
    node_use: NodeUse,
    /// Whether the agent's snapshots fail without that node's k3s.
    fails_snapshots: bool,
}

async fn probe_node(scenario: &Scenario, probe: &Probe) -> NodeProbe {
    if !scenario.needs_node() {
        return NodeProbe::default();
    }
    let node_use = probe
        .node_use(scenario.needs_api())
        .await
        .unwrap_or_default();
    let needs_trial = node_use != NodeUse::Whole && scenario.saves_snapshots();
    NodeProbe {
        node_use,
        fails_snapshots: needs_trial && probe.fails_snapshots().await == Some(true),
    }
}

fn usage_error(error: impl std::fmt::Display) -> NotStarted {
    NotStarted::Usage(vec![format!("--command: {error}")])
}

/// Rejects a scenario about updates that the agent cannot make, as far as is known.
fn check_updates(scenario: &Scenario, build: &Build) -> Result<(), NotStarted> {
    let versions = scenario.expected_updates();
    let processes = &scenario.processes;
    let missing = versions
        .iter()
        .filter(|it| !build.updates.contains_key(**it));
    let mut lacking: Vec<_> = missing
        .map(|it| format!("a build of version {it} (--update {it}=FILE)"))
        .collect();
    if (processes.node_use == NodeUse::Whole || !lacking.is_empty()) && !build.is_installed() {
        lacking.push(
            "an older build that can replace itself (--install FILE, and {binary} in the command)"
                .to_owned(),
        );
    }
    if processes.rejects_manifests {
        lacking.push(
            if build.has_signing_key() {
                "builds that trust the key in --signing-key, which this agent rejects"
            } else {
                "builds with a release key, and its secret half (--signing-key FILE)"
            }
            .to_owned(),
        );
    }
    if versions.is_empty() || lacking.is_empty() {
        Ok(())
    } else {
        Err(usage_error(format!(
            "the scenario updates the agent, which needs {}; {TEST_BUILDS}",
            lacking.join(" and ")
        )))
    }
}
