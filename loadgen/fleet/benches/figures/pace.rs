//! Measures the request lateness of 1,000 agents that sync in real time (every 30 ± 5 s), and the
//! cost of a sync at that low rate, where caches are cold and threads are asleep.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use scenario::Arrival;

use crate::Measurements;
use crate::runs::{RunSample, run, sync_only_scenario};

const AGENTS: u64 = 1_000;
const ARRIVAL: Duration = Duration::from_secs(20);
/// Long enough for all agents to start and set up their nodes.
const WARM_UP: Duration = Duration::from_secs(36);
const DURATION: Duration = Duration::from_secs(60);

pub(crate) fn measure() -> Result<Measurements> {
    let arrival = Arrival::Ramp { over: ARRIVAL };
    let mut scenario = sync_only_scenario(AGENTS, arrival, 1.0)?;
    scenario.duration = DURATION;
    scenario.warm_up = WARM_UP;
    let mut first: Option<RunSample> = None;
    let mut last = None;
    let result = run(scenario, None, |sample| {
        if sample.seconds >= WARM_UP.as_secs_f64() {
            first.get_or_insert(sample);
            last = Some(sample);
        }
        false
    })?;
    let (first, last) = first.zip(last).context("the run was too short")?;
    ensure!(
        last.connected == AGENTS,
        "{} of {AGENTS} agents are connected at the end",
        last.connected
    );
    let lateness = result.figures.lateness.context("no request was measured")?;
    let syncs = last.syncs - first.syncs;
    Ok([
        ("lateness_p50_ms", lateness.p50.0 as f64 / 1e3),
        ("lateness_p99_ms", lateness.p99.0 as f64 / 1e3),
        (
            "generator_us",
            (last.generator_us - first.generator_us) / syncs,
        ),
        ("portal_us", (last.portal_us - first.portal_us) / syncs),
    ]
    .into())
}
