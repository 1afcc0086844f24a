//! Fits a scenario to the pbx agent that a command starts: its tempo, its version and the release keys that it trusts.

use std::net::Ipv4Addr;
use std::sync::Arc;

use protocol::dialect::Dialect;
use record::Micros;
use record::result::Protocol;
use scenario::internal::Scenario;
use tokio::runtime::Runtime;

use crate::conformance::agent::{Probe, SuiteOptions};
use crate::plan::{NotStarted, preflight_failed};
use crate::process::command::Build;

/// Probes the agent, changes the scenario, and describes the changes.
pub(super) fn adapt(
    scenario: &mut Scenario,
    build: &Arc<Build>,
) -> Result<Vec<String>, NotStarted> {
    let processes = (scenario.populations.iter())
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
    let runtime = Runtime::new().map_err(preflight_failed)?;
    let Some(version) = runtime.block_on(probe.version()) else {
        return Ok(vec![
            "a trial start of the agent sent no enrollment, so its version and tempo are unknown"
                .to_owned(),
        ]);
    };
    let (ignores_tempo, rejects_manifests) = runtime.block_on(async {
        tokio::join!(
            async {
                if tempo < 1.0 {
                    probe.ignores_tempo().await
                } else {
                    Some(false)
                }
            },
            async {
                if scenario.needs_manifests() {
                    probe.rejects_manifests(&version).await
                } else {
                    None
                }
            },
        )
    });
    scenario.processes.rejects_manifests = rejects_manifests == Some(true);

    let refuse = |error| NotStarted::Usage(vec![format!("--command: {error}")]);
    let (mut messages, first) = (Vec::new(), scenario.first_agent_version());
    // With a binary of the first version, the scenario begins with an update.
    if version == first || !build.updates.contains_key(&first) {
        scenario.use_agent_version(&version).map_err(refuse)?;
        if version != first {
            messages.push(format!(
                "the agent has version {version}, which replaces {first} in the scenario"
            ));
        }
    }
    match ignores_tempo {
        Some(true) if scenario.populations.iter().any(|it| it.tempo > tempo) => {
            return Err(refuse(format!(
                "the agent ignores the tempo of {tempo}, and another population is slower; give all the same `tempo`, or use a build that obeys LAB_TEMPO"
            )));
        }
        Some(true) => {
            let written = Micros::from(scenario.duration);
            scenario.use_real_time().map_err(refuse)?;
            messages.push(format!(
                "the agent ignores the tempo of {tempo}, so the scenario runs in real time: {} instead of {written}",
                Micros::from(scenario.duration)
            ));
        }
        Some(false) => {}
        None => messages.push(format!(
            "a trial start of the agent did not keep syncing, so it is unknown whether it obeys the tempo of {tempo}"
        )),
    }
    Ok(messages)
}
