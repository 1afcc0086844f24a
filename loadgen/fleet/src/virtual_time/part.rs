//! A part of a fleet in virtual time: whole clusters, and the portal that serves them.

mod backend;

use std::sync::Arc;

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
use protocol::id::Generation;
use protocol::pbx::operation::{EventState, OperationKind};
use record::PortalCounters;
use record::result::{Generator, IndexRange, InvariantReport};
use record::timeline::{Step, StepStatus, Unavailable};
use scenario::{Action, Scenario};

use self::backend::immediately;
use super::eyes::Eyes;
use super::{Options, PartEnded, monotonic, ms};
use crate::content::{Collected, violated_by_faults};
use crate::metrics::GRACE;
use crate::metrics::report::{ENDED_EVERY_MS, PartReported, timeline, unanswered};
use crate::metrics::sum::Report;
use crate::metrics::tally::{Tally, moment};
use crate::plan::population::{
    CrashLeaves, Kind, Lineage, Member, Purpose, crash_leaves, is_meant_to_be_rejected, split,
};
use crate::plan::roster::{Servers, populations};
use crate::plan::secrets::canaries;
use crate::target::embedded::{MakeTokens, PortalRefused, PortalSetup, add_counted, struck};
use crate::timeline::interpreter::{AgentView, Interpreter, Settled, StepResult, initial_actions};
use crate::timeline::selection::Selection;

/// A part of a fleet.
pub(super) struct Part<'a> {
    number: usize,
    scenario: &'a Scenario,
    simulation: Simulation<Eyes>,
    /// Who is in it, by population.
    ranges: Vec<IndexRange>,
    /// Its clusters, by population.
    clusters: Vec<Vec<Servers>>,
    interpreter: Interpreter,
    /// Its members, as the simulation numbers them.
    members: Vec<Awaited>,
    /// When the time line did something last.
    stepped_at: Monotonic,
    /// What its portal had counted when it was reset.
    earlier: PortalCounters,
    timeline: Vec<Step>,
    notes: Vec<String>,
    /// An agent that ran in a loop, which ends the run.
    looping: Option<String>,
}

/// What is expected of a member.
struct Awaited {
    arrives_at: Monotonic,
    /// The document that the portal wants it to have.
    wanted: Option<Generation>,
    /// See [`ConvergenceTarget::modelled_ms`].
    modelled_ms: u64,
    /// What a cut of its power leaves.
    leaves: CrashLeaves,
}

/// The starts of a member's agent, as in a live run.
#[derive(Debug)]
struct OwnStarts {
    kind: Arc<Kind>,
    lineage: Lineage,
}

impl BootRandomness for OwnStarts {
    fn seed(&self, start: u32) -> Seed {
        Seed(self.lineage.derive(Purpose::Boot(start)).number())
    }

    fn boot_ms(&self, start: u32) -> u64 {
        ms(self.kind.boot_time(&self.lineage, start))
    }
}

impl<'a> Part<'a> {
    /// Part `number` of so many, with all its members and their first document.
    pub(super) fn new(
        scenario: &'a Scenario,
        options: &Options,
        number: usize,
        of: usize,
    ) -> Result<Self, PortalRefused> {
        let setup = PortalSetup::of(&scenario.portal, scenario.seed, number);
        let mut portal = setup.settings();
        portal.faults = setup.profile.rules(setup.chance);
        portal.seal = boxes::seal;
        let portal = Portal::new(portal);
        let settings = Settings {
            wire: options.wire,
            // One seed for all parts: whom a rule strikes does not depend on how a fleet is split.
            node_faults: NodeFaults::new(scenario.seed),
            ..Settings::new(setup.seed)
        };
        let release_keys = Arc::new(release_keys(&portal));
        let context = Context {
            release_keys: Arc::clone(&release_keys),
            canaries: canaries(scenario).into(),
        };
        let eyes = Eyes::new(options.trace.clone());
        let ranges = split(&scenario.populations, number as u64, of as u64);
        let mut part = Self {
            number,
            scenario,
            simulation: Simulation::with_observer(eyes, settings, portal),
            clusters: Vec::new(),
            interpreter: Interpreter::default(),
            ranges: ranges.clone(),
            members: Vec::new(),
            stepped_at: Monotonic::default(),
            earlier: PortalCounters::default(),
            timeline: timeline(scenario, &Unavailable::new()),
            notes: Vec::new(),
            looping: None,
        };
        part.clusters = part.join(&context)?;
        part.interpreter = Interpreter::new(Selection::new(ranges, part.clusters.clone()), number);
        for action in initial_actions(scenario) {
            part.perform(&action);
        }
        Ok(part)
    }

    /// Brings in all members; their clusters, by population.
    fn join(&mut self, context: &Context) -> Result<Vec<Vec<Servers>>, PortalRefused> {
        let (mut clusters, mut before) = (Vec::new(), 0);
        for (population, agents) in self.scenario.populations.iter().zip(self.ranges.clone()) {
            let faults = &self.simulation.settings().node_faults;
            let kind = Arc::new(Kind::new(
                self.scenario,
                population,
                &context.release_keys,
                faults,
            ));
            let scope = self.scenario.metrics_scope(population);
            let tallies = &mut self.simulation.observer_mut().tallies;
            let tally = tallies
                .iter()
                .position(|it| it.scope.as_deref() == scope)
                .unwrap_or_else(|| {
                    tallies.push(Tally::for_scenario(self.scenario, scope, context.clone()));
                    tallies.len() - 1
                });
            let tokens = match agents.count {
                0 => Vec::new(),
                _ => MakeTokens::of(population, agents).at(self.simulation.control())?,
            };
            let slowest_start = population.node.boot_time.at(1.0).mul_f64(population.tempo);
            let modelled_ms = kind.costs.longest_ms(&kind.limits) + ms(slowest_start);
            let mut servers = Vec::new();
            for (index, token) in (agents.first..).zip(tokens) {
                let member = Member::new(self.scenario.seed, population, index, token);
                Servers::count(&mut servers, &member);
                let cluster = before + servers.len();
                let arrives_at = monotonic(population.start_of(index));
                self.admit(&kind, &member, tally, cluster, arrives_at);
                self.members.push(Awaited {
                    arrives_at,
                    wanted: None,
                    modelled_ms,
                    leaves: crash_leaves(&member),
                });
            }
            before += servers.len();
            clusters.push(servers);
        }
        Ok(clusters)
    }

    fn admit(
        &mut self,
        kind: &Arc<Kind>,
        member: &Member,
        tally: usize,
        cluster: usize,
        starts_at: Monotonic,
    ) {
        let eyes = self.simulation.observer_mut();
        let (of, node) = (member.cluster.clone(), member.node.clone());
        let seat = eyes.tallies[tally].admit(of, node, cluster, &kind.limits);
        if is_meant_to_be_rejected(&kind.population, member.index) {
            eyes.tallies[tally].expect_rejection(seat);
        }
        eyes.admitted(member.node.clone(), (tally, seat));
        let (offset_ms, drift_ppm) = kind.clock(&member.lineage);
        let started_at = self.simulation.settings().started_at;
        let starts = OwnStarts {
            kind: Arc::clone(kind),
            lineage: member.lineage.clone(),
        };
        let up_at = starts_at.plus_ms(starts.boot_ms(0));
        let number = self.simulation.add(NodeSpec {
            facts: kind.facts(member),
            server: kind.server(member),
            address: kind.address(member),
            clock: NodeClock::skewed(started_at, offset_ms, drift_ppm),
            starts_at,
            starts: Some(Arc::new(starts)),
        });
        if let Some(crash) = kind.crash_moment(member) {
            let CrashLeaves { task, write } = crash_leaves(member);
            // One that is not up yet crashes as soon as it is.
            let at = monotonic(crash).max(up_at);
            let lasts_ms = 0;
            let cut = PowerCut {
                task,
                write,
                lasts_ms,
            };
            self.simulation.cut_power_at(number, at, cut);
        }
    }

    pub(super) fn number(&self) -> usize {
        self.number
    }

    pub(super) fn tallies_mut(&mut self) -> &mut [Tally] {
        &mut self.simulation.observer_mut().tallies
    }

    pub(super) fn is_traced(&self) -> bool {
        self.simulation.observer().is_traced()
    }

    pub(super) fn next_at(&self) -> Option<Monotonic> {
        self.simulation.next_at()
    }

    /// Lets everything happen that happens by a moment, unless an agent runs in a loop.
    pub(super) fn run_until(&mut self, moment: Monotonic) -> bool {
        if let Err(looping) = self.simulation.run_until(moment) {
            let node = self.simulation.observer().name(looping.member);
            self.looping = Some(format!("{node}: {looping}"));
        }
        self.looping.is_none()
    }

    /// Performs a timeline step and records its result.
    pub(super) fn step(&mut self, number: usize, action: &Action) {
        let done = StepResult::combine(moment(self.simulation.now()), &[self.perform(action)]);
        self.notes
            .extend(done.why.first().map(|why| format!("timeline: {why}")));
        self.timeline[number].became = StepStatus::Done(done);
    }

    fn perform(&mut self, action: &Action) -> StepResult {
        self.stepped_at = self.simulation.now();
        let mut interpreter = std::mem::take(&mut self.interpreter);
        let result = immediately(interpreter.perform(self.scenario, action, self));
        self.interpreter = interpreter;
        result
    }

    fn settle_operations(&mut self) -> Settled {
        let mut content = Collected::default();
        for tally in self.tallies_mut() {
            tally.content.finish(&mut content);
        }
        let (at, tallies) = (
            moment(self.simulation.now()),
            &self.simulation.observer().tallies,
        );
        let view = AgentView {
            taken: tallies.iter().flat_map(Tally::taken).collect(),
            active: tallies
                .iter()
                .flat_map(|tally| tally.active_operations(at))
                .cloned()
                .collect(),
            at,
            content,
        };
        immediately(std::mem::take(&mut self.interpreter).settle(self.scenario, view, self))
    }

    /// Takes this second's reading of the gauges.
    pub(super) fn look(&mut self) {
        let at = moment(self.simulation.now());
        for tally in self.tallies_mut() {
            tally.read_gauges(at);
        }
    }

    /// The run is over, or was ended: calls under way may end, and then it reports.
    pub(super) fn end(mut self) -> PartEnded {
        self.wind_down();
        let ended = self.simulation.now();
        let started_at = self.simulation.settings().started_at;
        let now = NodeClock::accurate(started_at).read(ended);
        self.tell_of_peace();
        let Settled {
            fleet: operations,
            finals,
            mut content,
            ..
        } = self.settle_operations();
        content.discard(&violated_by_faults(self.scenario));
        self.notes.extend(content.notes());

        let control = self.simulation.control();
        let mut counters = self.earlier;
        add_counted(&mut counters, control.counters());
        counters.add(&struck(control));

        let struck = self.simulation.settings().node_faults.injection_counts();
        let (digest, ended_at) = (self.simulation.digest(), self.simulation.wall());
        let tallies = self.simulation.into_observer().tallies;
        let report = Report {
            at: moment(ended),
            finals,
        };
        let populations = populations(self.scenario, &self.ranges);
        let mut shard = report.of(tallies, now, populations, Generator::default());
        shard.fleet.struck = struck;
        shard.referees.extend(content.reports());
        if let Some(looping) = &self.looping {
            breaks(&mut shard.referees, WAITS_KEEP_THEIR_BOUNDS, looping);
        }
        PartEnded {
            number: self.number,
            reported: PartReported {
                shard,
                operations,
                portal: Some(counters),
                portal_cpu_us: None,
                timeline: self.timeline,
                notes: self.notes,
            },
            digest,
            ended_at,
        }
    }

    /// Lets calls that are under way end, for a while.
    fn wind_down(&mut self) {
        let given_up = self.simulation.now().plus_ms(ms(GRACE));
        loop {
            let (now, waiting) = (self.simulation.now(), self.simulation.observer().waiting());
            if waiting == 0 {
                return;
            }
            if now >= given_up {
                self.notes.push(unanswered(waiting));
                return self.simulation.observer_mut().cut_off(now);
            }
            self.simulation.wind_down(now.plus_ms(ENDED_EVERY_MS));
        }
    }

    /// Tells the referees since when nothing has stood in each agent's way to its document (referee 10).
    fn tell_of_peace(&mut self) {
        let now = self.simulation.now();
        let of_nodes = self.simulation.settings().node_faults.last_active(now);
        let now = NodeClock::accurate(self.simulation.settings().started_at).read(now);
        for (number, member) in self.members.iter().enumerate() {
            let Some(wanted) = member.wanted else {
                continue;
            };
            if is_stopped_by_a_restore(&self.simulation.durable(number)) {
                continue;
            }
            let trouble = self.simulation.last_fault(number).unwrap_or_default();
            let peace = ConvergenceTarget {
                since: (trouble.max(of_nodes))
                    .max(self.stepped_at)
                    .max(member.arrives_at),
                wanted,
                modelled_ms: member.modelled_ms,
            };
            let (tally, seat) = self.simulation.observer_mut().tally(number);
            tally.referees.check_convergence(seat, now, &peace);
        }
    }
}

/// A restore that failed half way leaves k3s stopped, and the document waits for a person.
fn is_stopped_by_a_restore(durable: &Durable) -> bool {
    let mut ended = durable.finished.iter().rev();
    let last = ended.find(|ended| ended.kind == OperationKind::ClusterRestore);
    last.is_some_and(|last| last.end.state == EventState::Failed)
}

/// The referee whose rule an agent breaks that runs in a loop.
const WAITS_KEEP_THEIR_BOUNDS: u8 = 6;

/// A rule is broken that a referee watches over, and the referee could not see it.
fn breaks(referees: &mut [InvariantReport], number: u8, what: &str) {
    if let Some(referee) = referees.iter_mut().find(|referee| referee.number == number) {
        referee.judged += 1;
        referee.breaches += 1;
        referee.broken.insert(what.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use fleet_sim::invariants::InvariantCheckers;

    use super::*;

    #[test]
    fn an_agent_in_a_loop_breaks_the_rule_of_waits() {
        let mut referees = InvariantCheckers::new(Context::empty()).reports(&BTreeSet::new());
        breaks(&mut referees, WAITS_KEEP_THEIR_BOUNDS, "nodes-1: a loop");
        let broken = referees.iter().filter(|referee| referee.breaches > 0);
        let broken: Vec<_> = broken
            .map(|referee| (referee.name.as_str(), referee.judged, referee.broken.len()))
            .collect();
        assert_eq!(
            broken,
            [("sync intervals and backoffs stay within their bounds", 1, 1)]
        );
    }
}
