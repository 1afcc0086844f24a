//! Checkers for the invariants that must hold in every run, observed from outside the state
//! machine.
//!
//! Each checker consumes `Event`s, keeps a small fixed amount of state per agent, and counts its
//! checks, since a checker that never ran proves nothing. [`InvariantCheckers`] covers one shard.
//! All agents of a cluster must be in the same shard, because some invariants span a cluster.
//! Checkers compute their bounds independently from [`Limits`] and do not trust the machine under
//! test.
//!
//! Two invariants need information from outside the trace at the end of a run: `convergence` needs
//! the time of the last fault ([`InvariantCheckers::check_convergence`]), and `results-delivered`
//! needs the portal's records ([`InvariantCheckers::stored_at_portal`]).

mod convergence;
mod disk;
mod leaders;
mod operations;
mod pacing;
mod secrets;
mod survival;
mod window;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::time::Now;
use protocol::id::{NodeName, OperationId};
use protocol::verified::ReleaseKeys;
use results::VIOLATION_EXAMPLES_MAX;
use results::invariant::{Invariant, InvariantReport};

pub use self::convergence::ConvergenceTarget;
use crate::host::damage::DatastoreEvent;
use crate::trace::{Event, Tap};

/// The number and description of invariants 1 to 13, which a result lists even if they were not
/// checked.
pub const NAMES: &[(u8, &str)] = &{
    let mut first = [(0, ""); 13];
    let mut index = 0;
    while index < first.len() {
        let invariant = Invariant::ALL[index];
        first[index] = (invariant.number(), invariant.definition().summary);
        index += 1;
    }
    first
};

/// Facts about a run that the checkers need.
#[derive(Debug, Clone)]
pub struct Context {
    /// The release keys built into the agents (UPD-4).
    pub release_keys: Arc<ReleaseKeys>,
    /// The run's plaintext secrets, which must not appear in any text.
    pub canaries: Arc<[String]>,
}

impl Context {
    /// The context of a run without agents.
    pub fn empty() -> Self {
        Self {
            release_keys: Arc::new(ReleaseKeys::none()),
            canaries: Arc::from([]),
        }
    }
}

/// The invariant checkers of one shard.
#[derive(Debug, Clone)]
pub struct InvariantCheckers {
    context: Context,
    agents: Vec<AgentState>,
    clusters: operations::OperationChecker,
    leaders: leaders::LeaderChecker,
    stats: StatsByInvariant,
}

/// The results by invariant number. Some indices are unused.
type StatsByInvariant = [InvariantStats; Invariant::ALL.len() + 1];

/// The checkers' state for one agent.
#[derive(Debug, Clone)]
struct AgentState {
    node: NodeName,
    cluster: usize,
    disk: disk::DiskChecker,
    pacing: pacing::PacingChecker,
    convergence: convergence::Convergence,
    results: operations::ResultChecker,
    window: window::WindowChecker,
    survival: survival::SurvivalChecker,
}

/// The results of one invariant.
#[derive(Debug, Clone, Default)]
struct InvariantStats {
    checks: u64,
    violations: u64,
    messages: BTreeSet<String>,
}

/// Records the results of checking one event.
struct CheckRecorder<'a> {
    /// The node or component that violation messages name.
    location: &'a dyn fmt::Display,
    now: Now,
    stats: &'a mut StatsByInvariant,
}

impl CheckRecorder<'_> {
    /// Like [`Self::record`]. Only a violation is described.
    fn check(
        &mut self,
        invariant: Invariant,
        is_violated: bool,
        describe: impl FnOnce() -> String,
    ) {
        self.record(invariant, is_violated.then(describe));
    }

    /// Counts one check of an invariant, and records the violation if there is one.
    fn record(&mut self, invariant: Invariant, violation: Option<String>) {
        let stats = &mut self.stats[invariant as usize];
        stats.checks += 1;
        let Some(violation) = violation else { return };
        stats.violations += 1;
        if stats.messages.len() < VIOLATION_EXAMPLES_MAX {
            let at_ms = self.now.monotonic.as_ms();
            stats.messages.insert(format!(
                "{} at {}: {violation}",
                self.location,
                results::Micros::from_ms(at_ms).format_precisely()
            ));
        }
    }
}

impl InvariantCheckers {
    /// Creates checkers with no agents.
    pub fn new(context: Context) -> Self {
        Self {
            context,
            agents: Vec::new(),
            clusters: operations::OperationChecker::default(),
            leaders: leaders::LeaderChecker::default(),
            stats: StatsByInvariant::default(),
        }
    }

    /// Replaces the release keys of the context. Call it before the first agent starts.
    pub fn use_release_keys(&mut self, keys: Arc<ReleaseKeys>) {
        self.context.release_keys = keys;
    }

    /// Registers an agent and returns its index. The caller assigns the cluster numbers.
    pub fn admit(&mut self, node: NodeName, cluster: usize, limits: Arc<Limits>) -> usize {
        self.agents.push(AgentState {
            node,
            cluster,
            disk: disk::DiskChecker::default(),
            pacing: pacing::PacingChecker::new(Arc::clone(&limits)),
            convergence: convergence::Convergence::new(limits),
            results: operations::ResultChecker::default(),
            window: window::WindowChecker::default(),
            survival: survival::SurvivalChecker::default(),
        });
        self.agents.len() - 1
    }

    /// Records a check that was made on the requests of an agent process.
    pub fn record_check(
        &mut self,
        node: &NodeName,
        now: Now,
        invariant: u8,
        violation: Option<String>,
    ) {
        let Some(invariant) = Invariant::from_number(invariant) else {
            return;
        };
        CheckRecorder {
            location: node,
            now,
            stats: &mut self.stats,
        }
        .record(invariant, violation);
    }

    /// Checks one event of an agent.
    pub fn observe(&mut self, agent: usize, now: Now, event: &Event) {
        let AgentState {
            node,
            cluster,
            disk,
            pacing,
            convergence,
            results,
            window,
            survival,
        } = &mut self.agents[agent];
        let mut recorder = CheckRecorder {
            location: node,
            now,
            stats: &mut self.stats,
        };
        disk.observe(event, &self.context.release_keys, &mut recorder);
        pacing.observe(event, &mut recorder);
        convergence.observe(event, pacing, &mut recorder);
        results.observe(event, &mut recorder);
        window.observe(event, &mut recorder);
        survival.observe(event);
        self.clusters.observe(*cluster, agent, event, &mut recorder);
        let agent_key = (*cluster, agent);
        self.leaders
            .observe(agent_key, pacing.limits(), event, &mut recorder);
        secrets::observe(event, &self.context.canaries, &mut recorder);
    }

    /// Checks that an agent converged after its last fault (`convergence`). Call it at the end of a
    /// run for each reachable agent on a healthy node.
    pub fn check_convergence(&mut self, agent: usize, now: Now, target: &ConvergenceTarget) {
        let AgentState {
            node, convergence, ..
        } = &self.agents[agent];
        let mut recorder = CheckRecorder {
            location: node,
            now,
            stats: &mut self.stats,
        };
        convergence.check(target, &mut recorder);
    }

    /// Checks the number of final results that the portal stored for an operation
    /// (`results-delivered`). Call it once per finished operation, if the portal can be queried.
    /// Skips a result that is not delivered yet.
    pub fn stored_at_portal(&mut self, now: Now, operation: &OperationId, results: u64) {
        if self.is_result_pending(operation) {
            return;
        }
        let mut recorder = CheckRecorder {
            location: &"the portal",
            now,
            stats: &mut self.stats,
        };
        operations::stored_at_portal(operation, results, &mut recorder);
    }

    /// Whether an agent has a result for this operation that the portal has not acknowledged.
    pub fn is_result_pending(&self, operation: &OperationId) -> bool {
        self.agents
            .iter()
            .any(|agent| agent.results.is_pending(operation))
    }

    /// A small copy for [`Self::reports`] and [`Self::stored_at_portal`]. It keeps only the agents
    /// with an unacknowledged result, so agent indices do not apply to it.
    #[must_use]
    pub fn summary(&self) -> Self {
        let pending = self.agents.iter().filter(|it| it.results.has_pending());
        Self {
            agents: pending.cloned().collect(),
            stats: self.stats.clone(),
            ..Self::new(self.context.clone())
        }
    }

    /// Merges the agents and results of another shard. The shards must not share a cluster.
    pub fn append(&mut self, other: Self) {
        self.agents.extend(other.agents);
        for (stats, other_stats) in self.stats.iter_mut().zip(other.stats) {
            stats.checks += other_stats.checks;
            stats.violations += other_stats.violations;
            stats.messages.extend(other_stats.messages);
            while stats.messages.len() > VIOLATION_EXAMPLES_MAX {
                stats.messages.pop_last();
            }
        }
    }

    /// A report for each invariant so far. `required` lists the invariants that the scenario
    /// requires.
    pub fn reports(&self, required: &BTreeSet<u8>) -> Vec<InvariantReport> {
        let report = |invariant: Invariant| {
            let stats = self.stats[invariant as usize].clone();
            InvariantReport {
                owed: required.contains(&invariant.number()),
                judged: stats.checks,
                breaches: stats.violations,
                broken: stats.messages,
                ..invariant.empty_report()
            }
        };
        let reports = Invariant::ALL.into_iter().map(report);
        reports
            .filter(|it| it.judged > 0 || usize::from(it.number) <= NAMES.len())
            .collect()
    }
}

/// Connects one agent to the checkers by turning its machine's inputs and actions into events.
#[derive(Debug, Clone, Default)]
pub struct AgentMonitor {
    tap: Tap,
    agent: usize,
}

impl AgentMonitor {
    /// Creates the monitor for an index returned by [`InvariantCheckers::admit`].
    pub fn new(agent: usize) -> Self {
        Self {
            tap: Tap::default(),
            agent,
        }
    }

    /// Reports that the machine boots from this stored state.
    pub fn boot(&mut self, now: Now, durable: &Durable, checkers: &mut InvariantCheckers) {
        self.tap
            .boot(durable, |event| checkers.observe(self.agent, now, event));
    }

    /// Reports an input before the machine handles it.
    pub fn on_input(&mut self, now: Now, input: &Input<Agent>, checkers: &mut InvariantCheckers) {
        let AgentState { node, survival, .. } = &mut checkers.agents[self.agent];
        let mut recorder = CheckRecorder {
            location: node,
            now,
            stats: &mut checkers.stats,
        };
        survival.observe_input(input, &mut recorder);
        self.tap_input(now, input, checkers);
    }

    /// Reports a fact about the node's datastore. Call it before [`Self::on_input`], whose
    /// observation may already show the effect.
    pub fn on_datastore(&self, now: Now, event: DatastoreEvent, checkers: &mut InvariantCheckers) {
        let AgentState { node, survival, .. } = &mut checkers.agents[self.agent];
        let mut recorder = CheckRecorder {
            location: node,
            now,
            stats: &mut checkers.stats,
        };
        survival.observe_datastore(event, &mut recorder);
    }

    /// Reports an input to all checkers but that of `k3s-survives`, which must see the results of
    /// every task.
    pub(crate) fn tap_input(
        &mut self,
        now: Now,
        input: &Input<Agent>,
        checkers: &mut InvariantCheckers,
    ) {
        self.tap
            .on_input(input, |event| checkers.observe(self.agent, now, event));
    }

    /// Reports an action of the machine.
    pub fn on_action(
        &mut self,
        now: Now,
        action: &Action<Agent>,
        checkers: &mut InvariantCheckers,
    ) {
        let state = &mut checkers.agents[self.agent];
        state.disk.observe_action(action);
        state.survival.observe_action(action);
        self.tap
            .on_action(action, |event| checkers.observe(self.agent, now, event));
    }

    /// Reports the machine's next wake-up.
    pub fn wake(&mut self, now: Now, wake: Option<Wake>, checkers: &mut InvariantCheckers) {
        checkers.observe(self.agent, now, &Event::Waits(wake));
    }
}

#[cfg(test)]
mod tests;
