//! Items with the released [`Scenario`] or [`RunResult`] in their signature.

use std::io::Write;
use std::ops::RangeInclusive;
use std::sync::Arc;

use fleet_sim::faults::NodeFaults;
use protocol::verified::ReleaseKeys;
use record::shard::ShardId;
use record::timeline::Step;
use record::{Decision, RunResult, Snapshot};
use scenario::draft::Draft;
use scenario::fault::Injection;
use scenario::{FaultPeriod, Population, Scenario, ValidationErrors};

use crate::capacity::{Plan, Settings};
use crate::distributed::{self, Assignment, PreparedShard, Progress};
use crate::explore::{Explorer, Search};
use crate::forecast::Forecast;
use crate::outlook;
use crate::population::PopulationConfig;
use crate::run::{self, ExternalOptions, NotStarted, Options, PreparedRun, Run};
use crate::virtual_time::{self, Digest, Trace};

/// The outcome of a virtual run.
#[derive(Debug)]
pub struct SimulationOutcome {
    /// The evaluated result.
    pub result: RunResult,
    pub decision: Decision,
    /// A hash of the events of all state machines. Two runs with the same digest were identical.
    pub digest: Digest,
}

fn usage(errors: ValidationErrors) -> NotStarted {
    NotStarted::Usage(vec![errors.to_string()])
}

/// Runs the preflight checks, and starts the embedded portal and any worker processes.
///
/// Blocks until the portal is ready, so it must not be called from an async runtime.
pub fn prepare(scenario: Scenario, options: Options) -> Result<PreparedRun, NotStarted> {
    prepare_with(scenario, options, &ExternalOptions::default())
}

/// Like [`prepare`], with options for an external target.
pub fn prepare_with(
    scenario: Scenario,
    options: Options,
    external: &ExternalOptions,
) -> Result<PreparedRun, NotStarted> {
    run::prepare_run(scenario.successor().map_err(usage)?, options, external)
}

/// Validates the target options, and divides the fleet and its tokens into `count` assignments. It
/// makes no request to the target, which may be reachable only from the shards. `source` is the
/// text from which `scenario` was parsed.
pub fn assign(
    scenario: &Scenario,
    source: &str,
    options: &Options,
    external: &ExternalOptions,
    count: u64,
) -> Result<Vec<Assignment>, NotStarted> {
    distributed::assign_shards(
        &scenario.successor().map_err(usage)?,
        source,
        options,
        external,
        count,
    )
}

/// Prepares a shard that has no contact with the others. All shards get the same options and
/// tokens.
pub fn prepare_shard(
    scenario: Scenario,
    options: Options,
    external: &ExternalOptions,
    id: ShardId,
) -> Result<PreparedShard, NotStarted> {
    distributed::prepare_independent_shard(
        scenario.successor().map_err(usage)?,
        options,
        external,
        id,
    )
}

/// Adds up the counters and histograms of shards exactly, and evaluates the sum. With a shard missing, it cannot pass.
///
/// # Errors
/// If the results are not shards of one run, or one is given twice.
pub fn merge(shards: Vec<RunResult>) -> Result<(RunResult, Decision), String> {
    let (merged, decision) =
        distributed::merge_shards(shards.into_iter().map(Into::into).collect())
            .map_err(|it| it.to_string())?;
    Ok((merged.released, decision))
}

/// The reason why a scenario cannot run in virtual time with any seed. Every scenario can, so this
/// is always `None`.
pub fn unsupported_reason(_scenario: &Scenario) -> Option<String> {
    None
}

/// Runs a scenario to its end.
///
/// # Errors
/// If a portal rejects its initial state, or a thread cannot be started.
///
/// # Panics
/// If an agent or a portal panics.
pub fn simulate(
    scenario: &Scenario,
    options: &virtual_time::Options,
    progress: &virtual_time::Progress,
) -> Result<SimulationOutcome, NotStarted> {
    let outcome =
        virtual_time::simulate_scenario(&scenario.successor().map_err(usage)?, options, progress)?;
    Ok(SimulationOutcome {
        result: outcome.result.released,
        decision: outcome.decision,
        digest: outcome.digest,
    })
}

/// The fault periods of the whole run, if each pending step without a condition is on time.
pub fn fault_periods(scenario: &Scenario, timeline: &[Step]) -> Vec<FaultPeriod> {
    outlook::expected_fault_periods(&scenario.outline(), timeline)
}

/// The number of agents that a fault rule selects, or `None` if it names an agent ID. For a rule
/// with a `share`, it is the expected number.
pub fn selected_agents(scenario: &Scenario, injection: &Injection) -> Option<u64> {
    outlook::count_selected_agents(&scenario.outline(), &injection.clone().into())
}

impl Run {
    /// The scenario that is running.
    pub fn scenario(&self) -> Arc<Scenario> {
        let scenario = Arc::unwrap_or_clone(self.running_scenario());
        Arc::new(
            scenario
                .try_into()
                .expect("the released API starts only scenarios that it can express"),
        )
    }

    /// Blocks until the run has ended.
    ///
    /// # Panics
    /// If the run's thread panicked.
    pub fn wait(self) -> (RunResult, Decision) {
        let (result, decision) = self.wait_for_result();
        (result.released, decision)
    }
}

impl Assignment {
    /// Parses the assignment's scenario. Fails if this version does not support it.
    pub fn scenario(&self) -> Result<Scenario, String> {
        self.parse_scenario()
            .and_then(Scenario::try_from)
            .map_err(|it| it.to_string())
    }

    /// Prepares the shard on this machine. The assignment's target replaces that of `options`.
    pub fn prepare(self, options: Options) -> Result<PreparedShard, NotStarted> {
        // Fails if the run could not return its scenario.
        self.scenario()
            .map_err(|it| NotStarted::Preflight(vec![it]))?;
        self.prepare_shard(options)
    }
}

impl Plan {
    /// Returns the plan, the part of the scenario that it uses, and lines that describe both.
    ///
    /// # Errors
    /// If an option is out of range, or no expectation applies.
    pub fn new(
        scenario: Scenario,
        settings: Settings,
    ) -> Result<(Self, Scenario, Vec<String>), String> {
        let (plan, scenario, notes) =
            Self::for_scenario(scenario.outline(), settings).map_err(|it| it.to_string())?;
        Ok((
            plan,
            Scenario::try_from(scenario).map_err(|it| it.to_string())?,
            notes,
        ))
    }
}

impl Progress {
    /// Updates the progress from the shard's latest snapshot.
    pub fn update(&mut self, scenario: &Scenario, snapshot: &Snapshot) {
        self.apply_snapshot(&scenario.outline(), snapshot);
    }

    /// On shard 0, evaluates the waiting conditions for the whole fleet.
    pub fn decide(&mut self, scenario: &Scenario, others: &[&Progress]) {
        self.decide_conditions(&scenario.outline(), others);
    }
}

impl Explorer {
    /// Runs the schedule of each seed on the fleet of `scenario`, whose file is `fleet`. Stops at the
    /// first failure unless `keep_going` is set.
    ///
    /// # Errors
    /// If the schedules cannot run on this fleet.
    pub fn search(
        &self,
        scenario: &Scenario,
        fleet: &Draft,
        seeds: RangeInclusive<u64>,
        keep_going: bool,
    ) -> Result<Search, String> {
        self.search_schedules(&scenario.outline(), fleet, seeds, keep_going)
            .map_err(|it| it.to_string())
    }
}

impl Forecast {
    pub fn of(scenario: &Scenario) -> Self {
        Self::for_scenario(&scenario.outline())
    }
}

impl PopulationConfig {
    /// Creates the settings for one population of `scenario`, whose portal signs releases with
    /// `release_keys`.
    pub fn new(
        scenario: &Scenario,
        population: &Population,
        release_keys: &Arc<ReleaseKeys>,
        faults: &NodeFaults,
    ) -> Self {
        Self::for_population(&scenario.outline(), population, release_keys, faults)
    }
}

impl Trace {
    /// Writes the history of the agent on `node` as text, without timers and routine I/O.
    ///
    /// # Errors
    /// If the scenario has no such node. The message lists the names that it has.
    pub fn history(
        scenario: &Scenario,
        node: &str,
        writer: impl Write + Send + 'static,
    ) -> Result<Self, String> {
        Self::for_node(&scenario.outline(), node, writer).map_err(|it| it.to_string())
    }
}
