//! The metrics collector. Each part of the fleet has its own, so that agents rarely contend for a
//! lock.
//!
//! Every event arrives with its timestamp, so live and virtual runs share this code; in a live run,
//! an agent's [`AgentRecorder`] reads the clock. Memory is fixed per agent and grows only with
//! finished operations.

mod agent;
mod agent_recorder;
mod breakdown;
mod check_in;
mod clients;
mod close;
mod cohorts;
mod composition;
mod content;
mod documents;
mod effects;
mod exported;
mod history;
mod moved_times;
mod operations;
mod pbx;
#[cfg(feature = "portal")]
mod process;
mod reactions;
mod requests;
mod rows;
mod sent;
mod states;
mod syncs;
#[cfg(test)]
mod tests;
mod updates;
mod view;
mod windows;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use agent_core::limits::Limits;
use agent_core::time::Monotonic;
use fleet_sim::invariants::{AgentMonitor, Context, InvariantCheckers};
use protocol::checkin::EntityTag;
use protocol::id::{AgentId, ClusterId, Generation, NodeName, OperationId};
use protocol::pbx::operation::OperationKind;
use results::population::ProcessEvidence;
use results::population::{
    AgentLog, AgentName, Composition, Fleet, Histories, Offenders, OperationEnd, Recovery,
    ViolationRule,
};
use results::traffic::{
    Clients, Gauge, InFlight, Recorder, RequestLog, RequestTrace, SentRecorder,
};
use results::{ByLabel, Micros, Traffic, Window};
use scenario::Scenario;
use scenario::expect::Expected;

use self::agent::{AgentState, AgentViolations, SyncCoverage};
pub(crate) use self::agent::{Interference, Origin};
pub(crate) use self::agent_recorder::AgentRecorder;
use self::breakdown::BreakdownRecorder;
use self::cohorts::Cohort;
use self::effects::EffectsRecorder;
use self::reactions::ReactionTrackers;
use self::rows::RowBuffer;
use self::updates::Updates;
use crate::content::Checker;
use crate::evidence::store::Store;
use crate::metrics::agent_problems::AgentProblems;
use crate::metrics::intent::Intent;
use crate::metrics::sites::SiteStatus;

/// Collects the metrics of one part of a fleet.
#[derive(Debug, Clone)]
pub(crate) struct MetricsCollector {
    /// Request counters and histograms.
    pub(crate) recorder: Recorder,
    /// Fleet statistics so far. [`Self::close`] adds those that are only known at the end.
    pub(crate) fleet: Fleet,
    /// The current number of agents in each state.
    pub(crate) gauges: ByLabel<Gauge, u64>,
    /// The operations that agents accepted, with their state at the agent.
    pub(crate) operations: BTreeMap<OperationId, AcceptedOperation>,
    /// The problems that agents reported, such as failed operations and rejected documents.
    pub(crate) complaints: AgentProblems,
    /// The invariant checkers, which observe every agent's events.
    pub(crate) referees: InvariantCheckers,
    pub(crate) content: Checker,
    pub(crate) evidence: Store,
    has_release_keys: bool,
    agents: Vec<AgentState>,
    /// Each agent's handle to the invariant checkers.
    checker_handles: Vec<AgentMonitor>,
    window: Window,
    /// The time before which no wait for a document counts.
    convergence_from: Micros,
    pub(crate) traffic: Traffic,
    pub(crate) clients: Clients,
    breakdown: BreakdownRecorder,
    sent: SentRecorder,
    in_flight: InFlight,
    cohorts: Vec<Cohort>,
    reactions: ReactionTrackers,
    composition: Composition,
    effects: EffectsRecorder,
    /// By check-in host, the tag of the snapshot that it last applied fully.
    applied_tags: BTreeMap<usize, EntityTag>,
    /// See [`results::Details::stored_agents`].
    stored_agents: BTreeMap<String, u64>,
    /// The IDs of the requests in flight, by agent.
    pub(crate) traces: BTreeMap<usize, RequestTrace>,
    pub(crate) request_log: RequestLog,
    /// Shared, so that the copy for the final report does not double their memory.
    histories: Arc<Histories>,
    /// The index and the formatted history of the agent that the dashboard follows.
    followed: Option<(usize, AgentLog)>,
    /// The population of all its agents, if an expectation needs separate metrics for it.
    pub(crate) scope: Option<String>,
    /// When the first request failed, and the index of its agent.
    first_failure: Option<(Micros, usize)>,
    /// One entry for each agent process that has ended.
    pub(crate) processes: Vec<ProcessEvidence>,
    intent: Intent,
    exported: Option<results::exposition::Exposition>,
    is_external: bool,
    /// Present in a run with `--requests`.
    rows: Option<RowBuffer>,
}

/// Empty memory for a copy of the agents' records. Agents wait for the copy, and new pages would be
/// most of its time.
#[derive(Debug, Default)]
pub(crate) struct CopyBuffer(Vec<AgentState>);

/// An operation that an agent has accepted.
#[derive(Debug, Clone)]
pub(crate) struct AcceptedOperation {
    pub(crate) kind: OperationKind,
    /// The operation's state at the agent.
    pub(crate) end: OperationEnd,
    /// When the operation entered that state.
    since: Micros,
    /// When a process first reported it as finished, which can precede its final event.
    reported_end_at: Option<Micros>,
    /// The index of the agent that accepted it.
    agent_index: usize,
}

impl MetricsCollector {
    /// Creates an empty collector. It measures the requests that are due in `window` and in each of
    /// `excerpts`, and the recovery after each time in `recoveries`. It names the agents that meet
    /// a condition in `violation_conditions`.
    pub(crate) fn new(
        window: Window,
        excerpts: impl IntoIterator<Item = Window>,
        recoveries: impl IntoIterator<Item = Micros>,
        violation_conditions: impl IntoIterator<Item = ViolationRule>,
        context: Context,
    ) -> Self {
        crate::plan::secrets::register(&context.canaries);
        Self {
            recorder: Recorder::new(window).with_windows(excerpts),
            fleet: Fleet {
                recoveries: recoveries.into_iter().map(Recovery::after).collect(),
                unwanted: violation_conditions
                    .into_iter()
                    .map(Offenders::of)
                    .collect(),
                ..Fleet::default()
            },
            gauges: ByLabel::default(),
            operations: BTreeMap::new(),
            complaints: AgentProblems::default(),
            scope: None,
            first_failure: None,
            processes: Vec::new(),
            intent: Intent::default(),
            exported: None,
            is_external: false,
            rows: None,
            content: Checker::default(),
            evidence: Store::default(),
            has_release_keys: !context.release_keys.is_empty(),
            referees: InvariantCheckers::new(context),
            agents: Vec::new(),
            checker_handles: Vec::new(),
            window,
            convergence_from: Micros::ZERO,
            traffic: Traffic::default(),
            clients: Clients::default(),
            breakdown: BreakdownRecorder::default(),
            sent: SentRecorder::default(),
            in_flight: InFlight::default(),
            cohorts: Vec::new(),
            reactions: ReactionTrackers::default(),
            composition: Composition::default(),
            effects: EffectsRecorder::default(),
            applied_tags: BTreeMap::new(),
            stored_agents: BTreeMap::new(),
            traces: BTreeMap::new(),
            request_log: RequestLog::default(),
            histories: Arc::default(),
            followed: None,
        }
    }

    /// An empty collector for a scenario, limited to one population if `scope` names it.
    pub(crate) fn for_scenario(scenario: &Scenario, scope: Option<&str>, context: Context) -> Self {
        let mut collector = Self {
            scope: scope.map(str::to_owned),
            intent: Intent::from_scenario(scenario),
            content: Checker::new(scenario, &context.canaries),
            convergence_from: scenario.convergence_from(scope),
            cohorts: Cohort::all(scenario, scope),
            effects: EffectsRecorder::new(scenario),
            reactions: ReactionTrackers::new(scenario),
            ..Self::new(
                scenario.window(),
                scenario.excerpts(),
                scenario.recoveries(),
                scenario.violation_criteria(),
                context,
            )
        };
        for (endpoint, limit) in scenario.latency_limits_by_endpoint() {
            collector
                .sent
                .requests_mut()
                .add_latency_limit(endpoint, limit);
        }
        // Agents must be named even if none of them starts the expected update.
        for expectation in &scenario.expect {
            if let Expected::Updated { to, .. } = &expectation.expected {
                collector
                    .fleet
                    .not_updated
                    .entry(to.to_string())
                    .or_default();
            }
        }
        collector
    }

    /// Takes account of the fault rules that were added to a running scenario.
    pub(crate) fn expect_faults(&mut self, scenario: &Scenario) {
        self.intent = Intent::from_scenario(scenario);
    }
    pub(crate) fn use_external(&mut self) {
        self.is_external = true;
    }

    /// Records that the scenario intends this agent to be rejected.
    pub(crate) fn expect_rejection(&mut self, index: usize) {
        self.agents[index].rejection_expected = true;
    }

    /// Returns the agent's identity, if it has one, and records that the scenario is about to
    /// revoke it.
    pub(crate) fn expect_revocation(&mut self, index: usize) -> Option<AgentId> {
        let identity = self.identity(index)?;
        // An agent that is already lost stays lost.
        if !self.agents[index].is_lost() {
            self.expect_rejection(index);
        }
        Some(identity)
    }

    /// A copy without the invariant checkers, which are larger than all other state together, and
    /// without histories.
    pub(crate) fn without_checkers(&self) -> Self {
        self.copy_in(CopyBuffer::default())
    }

    /// Like [`Self::without_checkers`], in the memory of an earlier copy.
    pub(crate) fn copy_in(&self, CopyBuffer(mut agents): CopyBuffer) -> Self {
        agents.extend_from_slice(&self.agents);
        Self {
            recorder: self.recorder.clone(),
            fleet: self.fleet.clone(),
            gauges: self.gauges.clone(),
            operations: self.operations.clone(),
            complaints: self.complaints.clone(),
            has_release_keys: self.has_release_keys,
            agents,
            convergence_from: self.convergence_from,
            traffic: self.traffic.clone(),
            scope: self.scope.clone(),
            intent: self.intent.clone(),
            is_external: self.is_external,
            ..Self::new(self.window, [], [], [], Context::empty())
        }
    }

    /// Takes the memory of the agents' records, for the next copy.
    pub(crate) fn take_buffer(&mut self) -> CopyBuffer {
        self.agents.clear();
        CopyBuffer(std::mem::take(&mut self.agents))
    }

    /// A copy for the final report. It omits the per-agent state of the checkers, to save memory.
    pub(crate) fn for_report(&self) -> Self {
        Self {
            referees: self.referees.summary(),
            histories: Arc::clone(&self.histories),
            ..self.without_checkers()
        }
    }

    /// Registers an agent that has not started yet, and returns its index. The caller numbers the
    /// clusters.
    pub(crate) fn register(
        &mut self,
        cluster: ClusterId,
        node: NodeName,
        cluster_number: usize,
        limits: &Arc<Limits>,
    ) -> usize {
        let interval = Micros::from_ms(limits.sync_interval_ms);
        let checker_index = self
            .referees
            .admit(node.clone(), cluster_number, Arc::clone(limits));
        self.checker_handles.push(AgentMonitor::new(checker_index));
        self.content.register(cluster.clone(), node.clone());
        Arc::make_mut(&mut self.histories).register();
        self.gauges[Gauge::Waiting] += 1;
        self.fleet.agents += 1;

        let windows = 1 + self.recorder.windows_mut().len();
        self.agents.push(AgentState {
            cluster,
            node,
            state: Gauge::Waiting,
            idle: None,
            is_process: false,
            connected: false,
            in_flight: false,
            request_started: Micros::ZERO,
            request_ended: Micros::ZERO,
            operating: false,
            set_up: false,
            identity: None,
            replaced_identities: 0,
            enrolled_at: None,
            enrolled: false,
            interval,
            updating: false,
            updates: Updates::default(),
            clock_correction: None,
            exits: false,
            last_call: None,
            failing: None,
            is_close_announced: false,
            was_close_announced: false,
            missed_manifest: false,
            violations: AgentViolations::default(),
            syncs_expected_since: None,
            syncs: vec![SyncCoverage::default(); windows],
            last_sync: None,
            gap_started_at: None,
            longest_gap: Micros::ZERO,
            recoveries_passed: 0,
            pending_recoveries: Vec::new(),
            reported_generation: Generation(0),
            document_failure: None,
            documents: Vec::new(),
            documents_set: 0,
            has_document: false,
            must_wait_until: None,
            site: None,
            site_is_unknown: false,
            site_status: SiteStatus::default(),
            key_status: None,
            rejection_expected: false,
            converged: false,
            reports_failure: false,
            newest: None,
            received_document: false,
            secrets_altered: false,
            interference: Interference::default(),
            unlisted_error: false,
            token: None,
        });
        self.agents.len() - 1
    }

    /// The agent's ID, if it has enrolled.
    pub(crate) fn identity(&self, index: usize) -> Option<AgentId> {
        self.agents[index].identity.clone()
    }

    /// The IDs of all agents that have enrolled.
    pub(crate) fn identities(&self) -> impl Iterator<Item = &AgentId> {
        self.indexed_identities().map(|(identity, _)| identity)
    }

    /// The ID and index of each agent that has enrolled.
    pub(crate) fn indexed_identities(&self) -> impl Iterator<Item = (&AgentId, usize)> {
        self.agents
            .iter()
            .enumerate()
            .filter_map(|(index, agent)| Some((agent.identity.as_ref()?, index)))
    }

    /// The agent's cluster and node name.
    pub(crate) fn name(&self, index: usize) -> AgentName {
        self.agents[index].name()
    }

    /// Whether the agent has started. Before that, a power cut does not affect its node.
    pub(crate) fn has_begun(&self, index: usize) -> bool {
        self.agents[index].state != Gauge::Waiting
    }
}

/// Locks a collector, ignoring poisoning: the metrics of an agent that panicked still count.
pub(crate) fn lock(collector: &Mutex<MetricsCollector>) -> MutexGuard<'_, MetricsCollector> {
    crate::panics::lock(collector)
}

/// Converts a monotonic time to microseconds since the start of the run.
pub(crate) fn run_time(now: Monotonic) -> Micros {
    Micros::from_ms(now.as_ms())
}
