//! A partition of a fleet in virtual time: whole clusters and their portal, or check-in hosts and
//! their Manager.

mod backend;
mod hosts;

use std::collections::HashSet;
use std::sync::Arc;

use super::trace::Trace;
use agent_core::pbx::durable::Durable;
use agent_core::seed::Seed;
use agent_core::time::Monotonic;
use fleet_sim::boxes;
use fleet_sim::clock::NodeClock;
use fleet_sim::faults::NodeFaults;
use fleet_sim::invariants::{Context, ConvergenceTarget};
use fleet_sim::simulation::{
    BootRandomness, NodeSpec, PowerCut, Settings, Simulation, release_keys,
};
use portal_core::Portal;
use protocol::id::{ClusterId, Generation};
use protocol::pbx::operation::{EventState, OperationKind};
use results::Details;
use results::Micros;
use results::invariant::InvariantReport;
use results::population::AffectedAgent;
use results::population::{IndexRange, Protocol};
use results::run::{Step, StepStatus};
use results::traffic::PortalCounters;
use scenario::Scenario;
use scenario::timeline::Action;

use self::backend::immediately;
use super::observer::{AgentSlot, PartitionObserver};
use super::{FinishedPartition, Options, layout, monotonic, ms};
use crate::content::{CheckResults, violated_by_faults};
use crate::metrics::GRACE;
use crate::metrics::collector::{MetricsCollector, run_time};
use crate::metrics::report::{PartReport, STOP_POLL_INTERVAL_MS, no_response_note, timeline};
use crate::metrics::sum::Report;
use crate::plan::population::seed::Purpose;
use crate::plan::population::{
    AgentSeed, AgentSpec, CrashRemnants, PopulationConfig, crash_remnants, expects_rejection,
    site_of,
};
use crate::plan::roster::{ClusterServers, populations};
use crate::plan::secrets::canaries;
use crate::targets::control::ControlError;
use crate::targets::embedded::agents::MakeTokens;
use crate::targets::embedded::setup::PortalSetup;
use crate::targets::embedded::{add_response_counters, injection_counters};
use crate::timeline::interpreter::{
    AgentView, Interpreter, OperationSummary, StepResult, initial_actions,
};
use crate::timeline::selection::Selection;

/// An independent simulation of some of the fleet's clusters.
pub(super) struct Partition<'a> {
    number: usize,
    scenario: &'a Scenario,
    simulation: Simulation<PartitionObserver>,
    /// The indices of its agents, by population.
    ranges: Vec<IndexRange>,
    /// Its clusters, by population.
    clusters: Vec<Vec<ClusterServers>>,
    interpreter: Interpreter,
    /// Indexed by the simulation's agent numbers.
    agents: Vec<TrackedAgent>,
    /// The time of the latest timeline step.
    stepped_at: Monotonic,
    /// The portal's counters from before any reset.
    counters_before_reset: PortalCounters,
    timeline: Vec<Step>,
    notes: Vec<String>,
    /// Describes an agent that is in a busy loop, which ends the run.
    looping: Option<String>,
}

/// The data that the partition tracks for one agent.
struct TrackedAgent {
    cluster: ClusterId,
    arrives_at: Monotonic,
    /// The generation that the agent is expected to apply.
    expected_generation: Option<Generation>,
    /// See [`ConvergenceTarget::modelled_ms`].
    modelled_ms: u64,
    /// The effects that survive a power cut.
    crash_remnants: CrashRemnants,
}

/// Supplies the same boot seeds and boot times as in a live run.
#[derive(Debug)]
struct SeededBoots {
    config: Arc<PopulationConfig>,
    agent_seed: AgentSeed,
}

impl SeededBoots {
    fn new(config: &Arc<PopulationConfig>, spec: &AgentSpec) -> Self {
        Self {
            config: Arc::clone(config),
            agent_seed: spec.lineage.clone(),
        }
    }
}

impl BootRandomness for SeededBoots {
    fn seed(&self, start: u32) -> Seed {
        Seed(self.agent_seed.derive(Purpose::Boot(start)).number())
    }

    fn boot_ms(&self, start: u32) -> u64 {
        ms(self.config.boot_time(&self.agent_seed, start))
    }
}

impl<'a> Partition<'a> {
    /// Creates partition `number` of `count`, with all of its agents and their first document.
    pub(super) fn new(
        scenario: &'a Scenario,
        options: &Options,
        number: usize,
        count: usize,
    ) -> Result<Self, ControlError> {
        let setup = PortalSetup::of(&scenario.portal, scenario.seed, number);
        let mut portal = setup.settings();
        portal.faults = setup.profile.initial_rules(setup.chance);
        portal.seal = boxes::seal;
        let portal = Portal::new(portal);

        let settings = Settings {
            wire: options.wire,
            // All partitions use the same seed, so that the nodes that a rule affects do not depend
            // on the split.
            node_faults: NodeFaults::new(scenario.seed),
            ..Settings::new(setup.seed)
        };

        let release_keys = Arc::new(release_keys(&portal));
        let context = Context {
            release_keys: Arc::clone(&release_keys),
            canaries: canaries(scenario).into(),
        };
        let observer = PartitionObserver::new(options.trace.clone());
        let ranges = layout::ranges(scenario, number, count);
        let mut partition = Self {
            number,
            scenario,
            simulation: Simulation::with_observer(observer, settings, portal),
            clusters: Vec::new(),
            interpreter: Interpreter::default(),
            ranges: ranges.clone(),
            agents: Vec::new(),
            stepped_at: Monotonic::default(),
            counters_before_reset: PortalCounters::default(),
            timeline: timeline(scenario, &scenario.unavailable_in_simulation()),
            notes: Vec::new(),
            looping: None,
        };

        partition.clusters = partition.add_agents(&context)?;
        partition.interpreter =
            Interpreter::new(Selection::new(ranges, partition.clusters.clone()), number);
        for action in initial_actions(scenario) {
            partition.perform(&action, None);
        }
        Ok(partition)
    }

    /// Adds all agents to the simulation, and returns their clusters by population.
    fn add_agents(&mut self, context: &Context) -> Result<Vec<Vec<ClusterServers>>, ControlError> {
        let mut clusters = Vec::new();
        let mut cluster_offset = 0;
        let seed = self.scenario.seed;
        let populations = &self.scenario.populations;
        let api_key = self.start_manager();
        for (position, (population, range)) in
            populations.iter().zip(self.ranges.clone()).enumerate()
        {
            let faults = &self.simulation.settings().node_faults;
            let config = Arc::new(PopulationConfig::for_population(
                self.scenario,
                population,
                &context.release_keys,
                faults,
            ));

            let scope = self.scenario.metrics_scope(population);
            let collectors = &mut self.simulation.observer_mut().collectors;
            let collector = collectors
                .iter()
                .position(|it| it.scope.as_deref() == scope)
                .unwrap_or_else(|| {
                    collectors.push(MetricsCollector::for_scenario(
                        self.scenario,
                        scope,
                        context.clone(),
                    ));
                    collectors.len() - 1
                });

            let tokens = match (range.count, population.protocol) {
                (0, _) | (_, Protocol::CheckIn) => Vec::new(),
                _ => MakeTokens::of(population, range).apply(self.simulation.control())?,
            };
            let mut tokens = tokens.into_iter();

            let slowest_start = population.node.boot_time.at(1.0).mul_f64(population.tempo);
            let modelled_ms = config.costs.longest_ms(&config.limits) + ms(slowest_start);
            let mut servers = Vec::new();
            for index in range.first..range.end() {
                let arrives_at = monotonic(population.start_of(index));
                let spec = if let Some(token) = tokens.next() {
                    let spec = AgentSpec::new(seed, population, index, token);
                    ClusterServers::add_agent(&mut servers, &spec);
                    self.register(&config, &spec, collector, cluster_offset + servers.len());
                    self.add_node(&config, &spec, arrives_at);
                    spec
                } else {
                    // A host has no token and no cluster; the collector counts its site as one.
                    let site = site_of(populations, position, index);
                    let spec = AgentSpec::on_site(seed, population, index, site)
                        .map_err(ControlError::embedded)?;
                    self.register(&config, &spec, collector, self.agents.len());
                    self.add_host(&config, &spec, site, &api_key, arrives_at);
                    spec
                };
                self.agents.push(TrackedAgent {
                    cluster: spec.cluster.clone(),
                    arrives_at,
                    expected_generation: None,
                    modelled_ms,
                    crash_remnants: crash_remnants(&spec),
                });
            }

            cluster_offset += servers.len();
            clusters.push(servers);
        }
        Ok(clusters)
    }

    /// Registers the next agent with its collector and the observer.
    fn register(
        &mut self,
        config: &PopulationConfig,
        spec: &AgentSpec,
        collector: usize,
        cluster: usize,
    ) {
        let observer = self.simulation.observer_mut();
        let cluster_id = spec.cluster.clone();
        let node = spec.node.clone();
        let index =
            observer.collectors[collector].register(cluster_id, node, cluster, &config.limits);
        observer.collectors[collector].set_population(index, &config.population.name);
        if expects_rejection(&config.population, spec.index) {
            observer.collectors[collector].expect_rejection(index);
        }
        observer.add_agent(spec.node.clone(), AgentSlot { collector, index });
    }

    fn node_clock(&self, config: &PopulationConfig, spec: &AgentSpec) -> NodeClock {
        let (offset_ms, drift_ppm) = config.clock(&spec.lineage);
        NodeClock::skewed(self.simulation.settings().started_at, offset_ms, drift_ppm)
    }

    fn add_node(&mut self, config: &Arc<PopulationConfig>, spec: &AgentSpec, starts_at: Monotonic) {
        let starts = SeededBoots::new(config, spec);
        let up_at = starts_at.plus_ms(starts.boot_ms(0));
        let number = self.simulation.add(NodeSpec {
            facts: config.facts(spec),
            server: config.server(spec),
            address: config.address(spec),
            clock: self.node_clock(config, spec),
            starts_at,
            starts: Some(Arc::new(starts)),
        });
        self.plan_crash(number, config, spec, up_at);
    }

    /// Schedules the crash that `crash_share` gives an agent which is up at `up_at`.
    fn plan_crash(
        &mut self,
        number: usize,
        config: &PopulationConfig,
        spec: &AgentSpec,
        up_at: Monotonic,
    ) {
        if let Some(crash) = config.crash_time(spec) {
            let CrashRemnants { task, write } = crash_remnants(spec);
            // An agent that has not booted yet crashes as soon as it has.
            let at = monotonic(crash).max(up_at);
            let cut = PowerCut {
                task,
                write,
                lasts_ms: 0,
            };
            self.simulation.cut_power_at(number, at, cut);
        }
    }

    pub(super) fn number(&self) -> usize {
        self.number
    }

    pub(super) fn collectors_mut(&mut self) -> &mut [MetricsCollector] {
        &mut self.simulation.observer_mut().collectors
    }

    pub(super) fn is_traced(&self) -> bool {
        self.simulation.observer().is_traced()
    }

    pub(super) fn next_at(&self) -> Option<Monotonic> {
        self.simulation.next_at()
    }

    /// Processes all events up to `until`. Returns `false` if an agent is in a busy loop.
    pub(super) fn run_until(&mut self, until: Monotonic) -> bool {
        if let Err(looping) = self.simulation.run_until(until) {
            let node = self.simulation.observer().name(looping.member);
            self.looping = Some(format!("{node}: {looping}"));
        }
        self.looping.is_none()
    }

    /// Performs a timeline step and records its result.
    pub(super) fn step(&mut self, number: usize) {
        if self.timeline[number].became == StepStatus::LeftOut {
            return;
        }
        let action = &self.scenario.timeline[number].action;
        let observer = self.simulation.observer();
        observer.trace_step(self.simulation.now(), &self.timeline[number].what);
        let outcome = StepResult::combine(
            run_time(self.simulation.now()),
            &[self.perform(action, Some(number))],
        );
        self.notes.extend(
            outcome
                .why
                .first()
                .map(|reason| format!("timeline: {reason}")),
        );
        self.timeline[number].became = StepStatus::Done(outcome);
    }

    fn perform(&mut self, action: &Action, number: Option<usize>) -> StepResult {
        self.stepped_at = self.simulation.now();
        let mut interpreter = std::mem::take(&mut self.interpreter);
        let result = immediately(interpreter.perform(self.scenario, action, number, self));
        self.interpreter = interpreter;
        result
    }

    fn summarize_operations(&mut self) -> OperationSummary {
        let mut content = CheckResults::default();
        for collector in self.collectors_mut() {
            collector.content.finish(&mut content);
        }
        let at = run_time(self.simulation.now());
        let collectors = &self.simulation.observer().collectors;
        let view = AgentView {
            accepted: collectors
                .iter()
                .flat_map(MetricsCollector::accepted_operations)
                .collect(),
            active: collectors
                .iter()
                .flat_map(|collector| collector.active_operations(at))
                .cloned()
                .collect(),
            at,
            content,
        };
        let interpreter = std::mem::take(&mut self.interpreter);
        let summary = immediately(interpreter.settle(self.scenario, view, self, async |_| false));
        self.interpreter = interpreter;
        summary
    }

    /// Records this second's gauge values.
    pub(super) fn sample_gauges(&mut self) {
        let at = run_time(self.simulation.now());
        for collector in self.collectors_mut() {
            collector.read_gauges(at);
        }
    }

    /// Lets the requests in flight finish, and builds the partition's report.
    pub(super) fn end(mut self) -> FinishedPartition {
        self.wind_down();
        let end_time = self.simulation.now();
        let started_at = self.simulation.settings().started_at;
        let now = NodeClock::accurate(started_at).read(end_time);
        self.report_fault_free_periods();
        let OperationSummary {
            fleet: mut operations,
            finals,
            stalled,
            mut content,
            ..
        } = self.summarize_operations();
        content.discard(&violated_by_faults(self.scenario));
        self.notes.extend(content.notes());

        let control = self.simulation.control();
        let mut counters = self.counters_before_reset;
        add_response_counters(&mut counters, control.counters());
        counters.add(&injection_counters(control));
        counters.add(self.simulation.manager_counters());

        let injection_counts = self.simulation.settings().node_faults.injection_counts();
        let digest = self.simulation.digest();
        let ended_at = self.simulation.wall();
        let observer = self.simulation.into_observer();
        let followed = observer.trace.as_ref().and_then(Trace::node);
        let collectors = observer.collectors;
        let history =
            followed.and_then(|node| collectors.iter().find_map(|it| it.history_of_node(node)));
        let mut details = Details {
            // No failure is earlier, so it is the one that the report shows.
            affected_agent: history.map(|history| AffectedAgent {
                since: Micros::ZERO,
                history,
            }),
            ..Details::default()
        };
        for collector in &collectors {
            collector.attach_histories_to(&mut operations);
            details.add(collector.version_details());
            for reactions in collector.reactions(run_time(end_time), true) {
                reactions.add_to(&mut details.reactions);
            }
            details
                .sent
                .add(collector.sent_requests(run_time(end_time)));
        }
        let report = Report {
            at: run_time(end_time),
            finals,
        };
        let populations = populations(self.scenario, &self.ranges);
        let mut shard = report.build(collectors, now, populations);
        shard.fleet.struck = injection_counts;
        shard.referees.extend(content.reports());
        if let Some(looping) = &self.looping {
            add_violation(&mut shard.referees, WAIT_BOUNDS_INVARIANT, looping);
        }
        FinishedPartition {
            number: self.number,
            report: PartReport {
                shard,
                operations,
                portal: Some(counters),
                portal_cpu_us: None,
                timeline: self.timeline,
                notes: self.notes,
                unchecked_content: content.has_unchecked(),
                details: Details {
                    counts_at_repeats: self.interpreter.counts_at_repeats,
                    stalled_operations: stalled,
                    content_violations: content.by_kind,
                    ..details
                },
            },
            digest,
            ended_at,
        }
    }

    /// Waits up to the grace period for the requests in flight.
    fn wind_down(&mut self) {
        let deadline = self.simulation.now().plus_ms(ms(GRACE));
        loop {
            let now = self.simulation.now();
            let in_flight = self.simulation.observer().in_flight();
            if in_flight == 0 {
                return;
            }
            if now >= deadline {
                self.notes.push(no_response_note(in_flight));
                return self.simulation.observer_mut().abort_requests(now);
            }
            self.simulation
                .wind_down(now.plus_ms(STOP_POLL_INTERVAL_MS));
        }
    }

    /// The clusters that have an idle agent and no API. A simulated server is repaired only while
    /// its agent works, so the other servers may never get their quorum back.
    fn stuck_clusters(&self) -> HashSet<ClusterId> {
        let is_stuck = |(number, agent): &(usize, &TrackedAgent)| {
            let cluster = self.simulation.cluster(&agent.cluster);
            agent.expected_generation.is_some()
                && cluster.is_some_and(|it| it.lock().is_ok_and(|it| !it.is_up()))
                && self.simulation.durable(*number).idle.is_some()
        };
        let agents = self.agents.iter().enumerate().filter(is_stuck);
        agents.map(|(_, agent)| agent.cluster.clone()).collect()
    }

    /// Reports to the invariant checkers since when each agent has been free of faults and able to
    /// converge (invariant 10).
    fn report_fault_free_periods(&mut self) {
        let now = self.simulation.now();
        let last_node_fault = self.simulation.settings().node_faults.last_active(now);
        let now = NodeClock::accurate(self.simulation.settings().started_at).read(now);
        let stuck = self.stuck_clusters();
        for (number, agent) in self.agents.iter().enumerate() {
            let Some(expected_generation) = agent.expected_generation else {
                continue;
            };
            if stuck.contains(&agent.cluster)
                || is_stopped_by_failed_restore(&self.simulation.durable(number))
            {
                continue;
            }
            let last_fault = self.simulation.last_fault(number).unwrap_or_default();
            let period = ConvergenceTarget {
                since: last_fault
                    .max(last_node_fault)
                    .max(self.stepped_at)
                    .max(agent.arrives_at),
                wanted: expected_generation,
                modelled_ms: agent.modelled_ms,
            };
            let (collector, index) = self.simulation.observer_mut().collector(number);
            collector.referees.check_convergence(index, now, &period);
        }
    }
}

/// A restore that failed halfway leaves k3s stopped, and the document cannot be applied until an
/// operator intervenes.
fn is_stopped_by_failed_restore(durable: &Durable) -> bool {
    let last = durable
        .finished
        .iter()
        .rev()
        .find(|operation| operation.kind == OperationKind::ClusterRestore);
    last.is_some_and(|last| last.end.state == EventState::Failed)
}

/// The invariant that an agent in a busy loop violates.
const WAIT_BOUNDS_INVARIANT: u8 = results::invariant::Invariant::Pacing.number();

/// Adds a violation that the invariant's checker could not observe itself.
fn add_violation(reports: &mut [InvariantReport], number: u8, example: &str) {
    if let Some(report) = reports.iter_mut().find(|report| report.number == number) {
        report.judged += 1;
        report.breaches += 1;
        report.broken.insert(example.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use fleet_sim::invariants::InvariantCheckers;

    use super::*;

    #[test]
    fn busy_loop_violates_wait_bounds_invariant() {
        let mut reports = InvariantCheckers::new(Context::empty()).reports(&BTreeSet::new());
        add_violation(&mut reports, WAIT_BOUNDS_INVARIANT, "nodes-1: a loop");
        let violated = reports.iter().filter(|report| report.breaches > 0);
        let violated: Vec<_> = violated
            .map(|report| (report.name.as_str(), report.judged, report.broken.len()))
            .collect();
        assert_eq!(
            violated,
            [("sync intervals and backoffs stay within their bounds", 1, 1)]
        );
    }
}
