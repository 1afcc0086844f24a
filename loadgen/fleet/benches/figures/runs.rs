//! Runs a scenario as `loadgen` does, and samples it once per second.

use anyhow::{Context as _, Result, anyhow, ensure};
use fleet::run::{ExternalPortal, Interrupt, NotStarted, Options, prepare};
use fleet::usage::{ThreadGroup, cpu_us};
use protocol::endpoint::Endpoint;
use record::series::Gauge;
use record::{Outcome, RunResult, Snapshot};
use scenario::{Arrival, Population, Scenario};

use crate::example;

/// The state of a run at one second.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunSample {
    /// The time since the start of the run.
    pub(crate) seconds: f64,
    /// The generator's cumulative CPU time.
    pub(crate) generator_us: f64,
    /// The embedded portal's cumulative CPU time.
    pub(crate) portal_us: f64,
    /// The cumulative number of successful syncs.
    pub(crate) syncs: f64,
    /// Agents with an open connection.
    pub(crate) connected: u64,
    /// Agents that have applied their document.
    pub(crate) converged: u64,
}

impl RunSample {
    fn of(snapshot: &Snapshot) -> Self {
        let syncs = &snapshot.account.endpoint(Endpoint::Sync).ended;
        Self {
            seconds: snapshot.at.as_seconds(),
            generator_us: cpu_us(ThreadGroup::Agents) as f64,
            portal_us: cpu_us(ThreadGroup::Portal) as f64,
            syncs: syncs[Outcome::Ok] as f64,
            connected: snapshot.gauges[Gauge::Connected],
            converged: snapshot.gauges[Gauge::Converged],
        }
    }
}

/// Returns the benchmark fleet at the given time scale. Its nodes boot instantly, start according
/// to `arrival` and only sync.
pub(crate) fn sync_only_scenario(
    agents: u64,
    arrival: Arrival,
    time_scale: f64,
) -> Result<Scenario> {
    let mut scenario = example::steady()?;
    let steady = scenario.populations.pop();
    let mut population = Population {
        count: agents,
        arrival,
        tempo: time_scale,
        ..steady.context("the scenario `steady` has a population")?
    };
    population.node.boot_time = scenario::node::Cost::Fixed(std::time::Duration::ZERO);
    scenario.populations.push(population);
    scenario.timeline.clear();
    Ok(scenario)
}

/// Runs a scenario until it ends or `should_stop` returns true.
///
/// # Errors
/// Fails if the run does not start, a sync fails or the request counters are inconsistent.
pub(crate) fn run(
    scenario: Scenario,
    portal: Option<ExternalPortal>,
    should_stop: impl FnMut(RunSample) -> bool,
) -> Result<RunResult> {
    let result = run_allowing_failures(scenario, portal, should_stop)?;
    let syncs = &result.account.endpoint(Endpoint::Sync).ended;
    let failed: Vec<_> = syncs
        .iter()
        .filter(|(outcome, count)| {
            **count > 0 && !matches!(outcome, Outcome::Ok | Outcome::Aborted)
        })
        .collect();
    ensure!(failed.is_empty(), "syncs did not succeed: {failed:?}");
    Ok(result)
}

/// Like [`run`], but allows failed syncs.
pub(crate) fn run_allowing_failures(
    scenario: Scenario,
    portal: Option<ExternalPortal>,
    mut should_stop: impl FnMut(RunSample) -> bool,
) -> Result<RunResult> {
    let options = Options {
        portal,
        owns_target: false,
        reach_within: std::time::Duration::from_secs(10),
        versions: [].into(),
        commit: None,
        shards: None,
    };
    let run = prepare(scenario, options).and_then(|prepared| prepared.start());
    let run = run.map_err(|not_started| match not_started {
        NotStarted::Usage(errors) | NotStarted::Preflight(errors) => anyhow!(errors.join("; ")),
    })?;
    let mut snapshots = run.snapshots();
    let interrupt = run.interrupt();
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(async {
        while snapshots.changed().await.is_ok() {
            let sample = RunSample::of(&snapshots.borrow_and_update());
            if should_stop(sample) {
                interrupt.send_replace(Interrupt::Gently);
                break;
            }
        }
    });
    let (result, _) = run.wait();
    let errors = result.counter_errors();
    ensure!(
        errors.is_empty(),
        "request counters are inconsistent: {errors:?}"
    );
    Ok(result)
}
