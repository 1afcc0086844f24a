//! Measures what an agent costs on this machine and in this build, with a small fleet and an
//! embedded portal that run for a moment.
//!
//! The measured agents get the scenario's document. With a CPU quota below one core, the threshold
//! of 500 agents shrinks with the quota, down to 125.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::plan::NotStarted;
use crate::plan::forecast::syncs_per_second;
use crate::plan::preflight::{
    HostResources, Requirements, ResourcePlan, available_resources, fit_scenario,
};
use crate::timeline::interpreter::initial_actions;
use crate::usage::{self, ThreadGroup};
use crate::worker::WorkerLost;
use agent_drive::SystemClock;
use protocol::dialect::Dialect;
use protocol::endpoint::Endpoint;
use results::population::Protocol;
use results::traffic::Gauge;
use results::{Micros, ShardId};
use scenario::{Arrival, Cost, NodeModel, Population, PortalSpec, Scenario, Share};
use tokio::time::{Instant, sleep};

use super::assembly::Assembly;
use super::cpu_demand::{self, Costs, Machine};
use super::run::agents_runtime;
use super::shard_handle::ShardHandle;
use crate::live::shard::lifecycle::{Begin, SharedInstant, Stop};
use crate::live::shard::progress::Look;

/// The measurement would cost a run below both limits more than its own load does.
const MEASURED_AGENTS_MIN: u64 = 500;
const MEASURED_SYNCS_PER_SECOND_MIN: f64 = 500.0;

/// The trial's fleet. It syncs as often as the run's, within these limits, because a sync costs
/// more when threads sleep in between.
const AGENTS: u64 = 100;
const SYNCS_PER_SECOND_MIN: f64 = 200.0;
const SYNCS_PER_SECOND_MAX: f64 = 1000.0;
/// Both ends of each connection, and a margin.
const FILES: u64 = 4 * AGENTS;
/// The interval of an agent at the real pace.
const INTERVAL_SECONDS: f64 = 30.0;
/// The trial's fleet counts as started once it has this many healthy agents and successful syncs.
const STARTED_HEALTHY_MIN: u64 = AGENTS * 9 / 10;
const STARTED_SYNCS_MIN: u64 = 3 * AGENTS;
const RAMP: Duration = Duration::from_millis(400);
const SYNC_PERIOD: Duration = Duration::from_millis(600);
const POLL_PERIOD: Duration = Duration::from_millis(50);
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a trial gave no costs.
#[derive(Debug, thiserror::Error)]
enum TrialError {
    #[error(transparent)]
    Threads(#[from] io::Error),
    #[error("{}", .0.join("; "))]
    NotStarted(Vec<String>),
    #[error(transparent)]
    Lost(#[from] WorkerLost),
    #[error("{AGENTS} agents did not start and sync within {} s", START_TIMEOUT.as_secs())]
    TooSlow,
}

/// Decides whether a run can start, like [`fit`](crate::plan::preflight::fit), and measures
/// this machine for the CPU time of a large run.
pub fn measure_resources(scenario: &Scenario, requirements: Requirements) -> ResourcePlan {
    let available = available_resources();
    let mut plan = fit_scenario(scenario, requirements, available);
    plan.messages
        .extend(forecast_cpu(scenario, requirements, available));
    plan
}

/// The preflight's lines about the CPU. There are none for a small run, or if the trial lacks a
/// portal or its connections.
pub(super) fn forecast_cpu(
    scenario: &Scenario,
    requirements: Requirements,
    available: HostResources,
) -> Vec<String> {
    let cores = usage::cores_available();
    // A part of a core is full sooner. The trial itself would be too slow for still smaller runs.
    let scale = cores.clamp(0.25, 1.0);
    let is_small = (requirements.agents as f64) < scale * MEASURED_AGENTS_MIN as f64
        && requirements.syncs_a_second < MEASURED_SYNCS_PER_SECOND_MIN;
    if is_small || !cfg!(feature = "portal") || available.files < FILES {
        return Vec::new();
    }
    let measure = |protocol| match trial_scenario(scenario, protocol) {
        Some(trial) => run_trial(trial, requirements.embedded),
        None => Ok(Costs::default()),
    };
    let measured = measure(Protocol::Pbx).and_then(|pbx| {
        Ok(Machine {
            cores,
            share_of_fleet: requirements.agents as f64 / scenario.agents() as f64,
            pbx,
            check_in: measure(Protocol::CheckIn)?,
        })
    });
    match measured {
        Ok(machine) => cpu_demand::describe(scenario, &machine),
        Err(error) => vec![format!(
            "CPU: unknown, because this machine could not be measured: {error}"
        )],
    }
}

/// The scenario's content without its faults, for a few agents that start at once. `None` if no
/// population has this protocol.
fn trial_scenario(scenario: &Scenario, protocol: Protocol) -> Option<Scenario> {
    let populations = scenario
        .populations
        .iter()
        .filter(|population| population.protocol == protocol);
    let largest = populations.max_by_key(|population| population.count)?;
    let rate =
        syncs_per_second(&scenario.populations).clamp(SYNCS_PER_SECOND_MIN, SYNCS_PER_SECOND_MAX);
    let mut trial = scenario.clone();
    trial.populations = vec![Population {
        name: "preflight".to_owned(),
        count: AGENTS,
        arrival: Arrival::Ramp { over: RAMP },
        tempo: AGENTS as f64 / INTERVAL_SECONDS / rate,
        wrong_keys: Share::NONE,
        wrong_images: Share::NONE,
        node: NodeModel {
            boot_time: Cost::Fixed(Duration::ZERO),
            task_cost: Some(Cost::Fixed(Duration::ZERO)),
            ..NodeModel::default()
        },
        ..largest.clone()
    }];
    trial.portal = PortalSpec {
        profile: PortalSpec::default().profile,
        chance: false,
        ..trial.portal
    };
    trial.timeline.clear();
    trial.expect.clear();
    trial.processes = Default::default();
    Some(trial)
}

/// An external portal runs elsewhere, so the trial's portal counts only `with_portal`.
fn run_trial(scenario: Scenario, with_portal: bool) -> Result<Costs, TrialError> {
    let runtime = agents_runtime()?;
    let scenario = Arc::new(scenario);
    let assembly = Assembly {
        part: ShardId::WHOLE,
        scenario: &scenario,
        program: None,
        canaries: Vec::new(),
        resources: ResourcePlan::default(),
    };
    runtime.block_on(async {
        let shards = assembly
            .with_portals(&Dialect::default(), &mut Vec::new(), None)
            .await;
        let mut shards = shards.map_err(
            |(NotStarted::Usage(errors) | NotStarted::Preflight(errors))| {
                TrialError::NotStarted(errors)
            },
        )?;
        let trial = Trial {
            shard: shards.swap_remove(0),
            with_portal,
        };
        let costs = trial.measure(&scenario).await;
        trial.shard.agents.send(Stop).await?;
        trial.shard.end().await;
        costs
    })
}

struct Trial {
    shard: ShardHandle,
    with_portal: bool,
}

/// The totals of a trial so far.
#[derive(Clone, Copy)]
struct Reading {
    cpu_seconds: f64,
    syncs: u64,
    healthy: u64,
}

impl Trial {
    async fn measure(&self, scenario: &Scenario) -> Result<Costs, TrialError> {
        for action in initial_actions(scenario) {
            self.shard
                .perform(scenario, &action, None, SystemClock::start())
                .await?;
        }
        let before = self.read().await?;
        self.shard
            .agents
            .send(Begin {
                at: SharedInstant::after(Duration::ZERO),
            })
            .await?;
        let deadline = Instant::now() + START_TIMEOUT;
        // An agent applies its first document between its first two syncs.
        let started = loop {
            sleep(POLL_PERIOD).await;
            let reading = self.read().await?;
            if reading.healthy >= STARTED_HEALTHY_MIN && reading.syncs >= STARTED_SYNCS_MIN {
                break reading;
            }
            if Instant::now() > deadline {
                return Err(TrialError::TooSlow);
            }
        };
        sleep(SYNC_PERIOD).await;
        let end = self.read().await?;
        if end.syncs == started.syncs {
            return Err(TrialError::TooSlow);
        }
        let sync = (end.cpu_seconds - started.cpu_seconds) / (end.syncs - started.syncs) as f64;
        let starts = started.cpu_seconds
            - before.cpu_seconds
            - sync * started.syncs.saturating_sub(AGENTS) as f64;
        Ok(Costs {
            start: (starts / AGENTS as f64).max(sync),
            sync,
        })
    }

    fn cpu_seconds(&self) -> f64 {
        let portal_us = if self.with_portal {
            usage::cpu_us(ThreadGroup::Portal)
        } else {
            0
        };
        Micros(usage::cpu_us(ThreadGroup::Agents) + portal_us).as_seconds()
    }

    async fn read(&self) -> Result<Reading, TrialError> {
        let sample = self.shard.agents.send(Look { at: Micros::ZERO }).await?;
        let syncs = [Endpoint::Sync, Endpoint::CheckIn]
            .map(|endpoint| sample.account.endpoint(endpoint).successes());
        Ok(Reading {
            cpu_seconds: self.cpu_seconds(),
            syncs: syncs.iter().sum(),
            healthy: sample.gauges[Gauge::Healthy],
        })
    }
}
