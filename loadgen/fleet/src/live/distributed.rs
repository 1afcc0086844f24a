//! Runs a fleet as shards on several machines, and merges their results.
//!
//! Each shard runs whole clusters and performs the timeline for them; only shard 0 publishes
//! releases. Shards start at an agreed wall-clock time. They need no contact with each other unless
//! a step waits for a condition: then a transport such as the Kubernetes API must exchange their
//! [`Progress`] and deliver [`Peers`]. For a capacity search and for `--abort-on-failure`, it must
//! also carry the messages of each shard's [`Exchange`].

mod exchange;
pub(crate) mod merge;
mod peers;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::plan::population::split;
use crate::plan::preflight::{AGENTS_PER_SHARD, Requirements};
use crate::plan::{NotStarted, preflight_failed};
use crate::setup::dialect::embedded_dialect;
use crate::setup::external::{PortableTarget, ValidatedTarget};
use crate::setup::step_commands::StepCommands;
use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use portal_core::control::TokenLine;
use protocol::dialect::Dialect;
use protocol::time::Timestamp;
use results::population::{IndexRange, Protocol};
use results::{Micros, ShardId};
use scenario::timeline::Action;
use scenario::timeline::Condition;
use scenario::{Population, RunSpec, Scenario};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::exchange::{Exchange, Message};
pub(super) use self::exchange::{MessageError, ReportSum, Summable};
pub use self::merge::merge_shards;
pub use self::peers::{Peers, Progress};
use super::assembly::check_clusters_are_whole;
use super::capacity::{Plan, Settings};
use super::run::{PreparedRun, Run, prepare_part};
use crate::setup::options::{ExternalOptions, ExternalPortal, Options};

/// Everything that a shard needs to run on another machine. It contains tokens and other
/// credentials.
#[derive(Serialize, Deserialize)]
pub struct Assignment {
    /// The shard.
    pub id: ShardId,
    /// The memory that it needs.
    pub memory_bytes: u64,
    name: String,
    /// The scenario's text, including its secrets.
    source: String,
    spec: RunSpec,
    /// For the result. `source` has them filled in.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
    #[serde(default)]
    written_load: BTreeMap<String, String>,
    target: Option<PortableTarget>,
    /// The dialect of the embedded portal.
    #[serde(default)]
    dialect: Dialect,
    #[serde(default)]
    goal: Goal,
}

/// What the shards of a run do together.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Goal {
    /// Run the scenario to its end.
    #[default]
    Run,
    /// Run it until it can no longer pass.
    AbortOnFailure,
    /// Search for the capacity.
    Capacity(Settings),
}

/// A shard that is ready to start.
#[derive(Debug)]
pub struct PreparedShard {
    prepared: PreparedRun,
    id: ShardId,
    agents: u64,
    goal: Goal,
    exchange: Exchange,
}

/// A shard's start time, and its channel for updates from the other shards.
#[derive(Debug)]
pub struct Start {
    /// The start time of all shards.
    pub at: Timestamp,
    /// None if the shards have no contact.
    pub peers: Option<watch::Receiver<Peers>>,
}

/// Validates the target options, and divides the fleet and its tokens into `count` assignments. It
/// makes no request to the target, which may be reachable only from the shards. `source` is the
/// text from which `scenario` was parsed.
pub fn assign_shards(
    scenario: &Scenario,
    source: &str,
    options: &Options,
    external: &ExternalOptions,
    count: u64,
) -> Result<Vec<Assignment>, NotStarted> {
    let target = ValidatedTarget::from_options(options, external, scenario)?;
    let dialect = embedded_dialect(options, external, scenario)?;
    let tokens = divide(scenario, target.as_ref(), count)?;
    let assignments = (0..).zip(tokens).map(|(index, tokens)| {
        let requirements = Requirements {
            embedded: target.is_none(),
            ..Requirements::for_ranges(
                &scenario.populations,
                &split(&scenario.populations, index, count),
            )
        };
        Assignment {
            id: ShardId { index, count },
            memory_bytes: requirements
                .memory_bytes(scenario, requirements.agents.div_ceil(AGENTS_PER_SHARD)),
            name: scenario.name.clone(),
            source: source.to_owned(),
            spec: scenario.spec.clone(),
            parameters: scenario.parameters.clone(),
            written_load: scenario.written_load.clone(),
            target: target.as_ref().map(|it| it.pack(tokens)),
            dialect: dialect.clone(),
            goal: Goal::Run,
        }
    });
    Ok(assignments.collect())
}

impl Assignment {
    /// The goal of its run.
    pub fn goal(&self) -> Goal {
        self.goal
    }

    /// Sets the goal, which must be the same for all shards.
    pub fn set_goal(&mut self, goal: Goal) {
        self.goal = goal;
    }

    /// Whether its target is a loopback address, which each shard would look for on its own
    /// machine.
    pub fn targets_loopback(&self) -> bool {
        self.target.as_ref().is_some_and(|it| it.is_loopback)
    }

    /// Parses the assignment's scenario. Fails if this version does not support it.
    pub fn parse_scenario(&self) -> Result<Scenario, scenario::ValidationErrors> {
        let mut scenario = Scenario::parse_for_target(&self.name, &self.source, self.spec.clone())?;
        scenario.parameters = self.parameters.clone();
        scenario.written_load.clone_from(&self.written_load);
        Ok(scenario)
    }

    /// Prepares the shard on this machine. The assignment's target replaces that of `options`.
    pub fn prepare_shard(self, mut options: Options) -> Result<PreparedShard, NotStarted> {
        let scenario = self.parse_scenario().map_err(preflight_failed)?;
        let (plan, scenario) = match self.goal {
            Goal::Capacity(settings) => {
                let (plan, scenario, _) =
                    Plan::for_scenario(scenario, settings).map_err(preflight_failed)?;
                (Some(plan), scenario)
            }
            Goal::Run | Goal::AbortOnFailure => (None, scenario),
        };
        options.portal = self.target.as_ref().map(|it| ExternalPortal {
            url: it.way.url.clone(),
            is_manager: it.way.is_manager,
            api_key: None,
            tokens: None,
            token_command: Default::default(),
            identities: None,
            release_key: None,
        });
        let target = self.target.map(PortableTarget::unpack).transpose();
        let target = target.map_err(preflight_failed)?;
        let mut shard = PreparedShard::new(scenario, options, target, &self.dialect, self.id)?;
        shard.goal = self.goal;
        shard.prepared = match (plan, self.goal) {
            // The exchange carries the events.
            (Some(plan), _) => shard.prepared.search(plan, |_| {}),
            (None, Goal::AbortOnFailure) => shard.prepared.abort_on_failure(),
            (None, _) => shard.prepared,
        };
        Ok(shard)
    }
}

/// Prepares a shard that has no contact with the others. All shards get the same options and
/// tokens.
pub fn prepare_independent_shard(
    scenario: Scenario,
    options: Options,
    external: &ExternalOptions,
    id: ShardId,
) -> Result<PreparedShard, NotStarted> {
    if let Some(step) = scenario
        .timeline
        .iter()
        .find(|it| matches!(it.once, Some(Condition::Fleet(_))))
    {
        return Err(NotStarted::Usage(vec![format!(
            "--shard: one shard cannot evaluate the condition of this step: {}; use `at` alone, or `loadgen kubernetes run`",
            step.text()
        )]));
    }
    let mut target = ValidatedTarget::from_options(&options, external, &scenario)?;
    let mut tokens = divide(&scenario, target.as_ref(), id.count)?;
    if let Some(target) = &mut target {
        target.tokens = tokens.swap_remove(id.index as usize);
    }
    let dialect = embedded_dialect(&options, external, &scenario)?;
    PreparedShard::new(scenario, options, target, &dialect, id)
}

/// The target's tokens, by shard.
fn divide(
    scenario: &Scenario,
    target: Option<&ValidatedTarget>,
    count: u64,
) -> Result<Vec<Vec<TokenLine>>, NotStarted> {
    let populations = &scenario.populations;
    let clusters: u64 = populations.iter().map(Population::clusters).sum();
    if count > clusters {
        return Err(NotStarted::Usage(vec![format!(
            "{count} shards for {clusters} clusters: a cluster is never split; use at most {clusters} shards"
        )]));
    }
    let enrolling = |ranges: Vec<IndexRange>| -> usize {
        let parts = populations
            .iter()
            .zip(ranges)
            .filter(|(it, _)| it.protocol == Protocol::Pbx);
        parts.map(|(_, range)| range.count as usize).sum()
    };
    let tokens = target.map_or(&[][..], |it| &it.tokens);
    let needed = enrolling(split(populations, 0, 1));
    // A shard without tokens would take them from the control adapter.
    if (1..needed).contains(&tokens.len()) {
        return Err(preflight_failed(format!(
            "{0} tokens for {needed} agents: make more, or run fewer (--agents {0})",
            tokens.len()
        )));
    }
    let mut tokens = tokens.iter().cloned();
    let shards: Vec<Vec<_>> = (0..count)
        .map(|index| {
            tokens
                .by_ref()
                .take(enrolling(split(populations, index, count)))
                .collect()
        })
        .collect();
    check_clusters_are_whole(shards.iter())?;
    Ok(shards)
}

impl PreparedShard {
    fn new(
        scenario: Scenario,
        options: Options,
        target: Option<ValidatedTarget>,
        dialect: &Dialect,
        id: ShardId,
    ) -> Result<Self, NotStarted> {
        let ranges = split(&scenario.populations, id.index, id.count);
        let options = Options {
            step_commands: StepCommands::Distributed,
            ..options
        };
        Ok(Self {
            prepared: prepare_part(scenario, options, target, dialect, id, None)?,
            id,
            agents: ranges.iter().map(|it| it.count).sum(),
            goal: Goal::Run,
            exchange: Exchange::default(),
        })
    }

    /// The messages that its transport must carry, unless the goal is [`Goal::Run`].
    pub fn exchange(&self) -> Exchange {
        self.exchange.clone()
    }

    /// The lines to print before it starts.
    pub fn preflight(&self) -> &[String] {
        self.prepared.preflight_messages()
    }

    /// See [`PreparedRun::write_requests_to`].
    pub fn write_requests_to(&mut self, path: std::path::PathBuf) {
        self.prepared.write_requests_to(path);
    }

    /// Runs the shard from the start time. Its result is not evaluated.
    ///
    /// # Errors
    /// If the start time has passed, or its goal needs contact with the other shards and there is
    /// none.
    pub fn start(self, start: Start) -> Result<Run, NotStarted> {
        if start.peers.is_none() && !matches!(self.goal, Goal::Run) {
            return Err(preflight_failed(
                "shards without contact cannot evaluate the whole fleet during the run",
            ));
        }
        self.prepared.start_as(Membership {
            id: self.id,
            agents: self.agents,
            start,
            exchange: self.exchange,
        })
    }
}

/// A coordinator's part in a distributed run.
pub(super) struct Membership {
    pub(super) id: ShardId,
    pub(super) agents: u64,
    pub(super) start: Start,
    pub(super) exchange: Exchange,
}

/// A shard became ready after the time at which all shards start.
#[derive(Debug, thiserror::Error)]
#[error(
    "shard {shard} was ready {delay} after the start time, {start}; allow more time, and check this machine's clock"
)]
pub(super) struct StartMissed {
    shard: ShardId,
    delay: Micros,
    start: Timestamp,
}

impl Membership {
    pub(super) fn time_to_start(&self) -> Result<Duration, StartMissed> {
        let ms = self.start.at.unix_ms() - SystemClock::start().now().wall.unix_ms();
        u64::try_from(ms)
            .map(Duration::from_millis)
            .map_err(|_| StartMissed {
                shard: self.id,
                delay: Micros::from_ms(ms.unsigned_abs()),
                start: self.start.at,
            })
    }

    pub(super) fn peers(&self) -> Option<Peers> {
        self.start.peers.as_ref().map(|it| it.borrow().clone())
    }

    /// Whether a step must wait for shard 0. Later steps may name the release that it publishes.
    pub(super) fn must_wait(&self, step: usize, action: &Action) -> bool {
        self.id.index > 0
            && matches!(action, Action::Release(_))
            && self.peers().is_some_and(|it| !it.performed.contains(&step))
    }
}
