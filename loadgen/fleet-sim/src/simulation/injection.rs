//! Fault injection: sets planned crashes, freezes, API pauses and clocks, and draws the random
//! fault for each injection site.

use std::sync::Arc;

use agent_core::time::Monotonic;
use protocol::pbx::operation::Step;

use super::crash_plan::CrashPlan;
use super::random_faults::FaultTable;
use super::{
    CrashPoint, Observer, PlannedCrash, RandomFault, RandomFaults, Simulation, Site, crash_plan,
};
use crate::clock::NodeClock;
use crate::host::Interruption;
use crate::host::binaries::ProgramKeys;

/// Freeze durations: below the renewal deadline, above it, and above the Lease duration.
const FROZEN_MS: [u64; 4] = [3_000, 60_000, 120_000, 300_000];
/// The durations of an API pause.
const PAUSED_MS: [u64; 3] = [5_000, 60_000, 180_000];

impl<O: Observer> Simulation<O> {
    /// Starts recording an agent's crash opportunities, and schedules these crashes at them.
    pub fn plan(&mut self, agent: usize, planned: impl IntoIterator<Item = PlannedCrash>) {
        self.nodes[agent].crash_plan = Some(Box::new(CrashPlan::new(planned)));
    }

    /// Records a crash opportunity if the agent has a plan, and returns the crash planned for it.
    pub(super) fn record_opportunity(
        &mut self,
        agent: usize,
        site: Site,
        step: Option<Step>,
    ) -> Option<Interruption> {
        let node = &mut self.nodes[agent];
        node.crash_plan.as_mut()?.record(site, step)
    }

    /// The current step of an agent's operation, according to its stored state.
    pub(super) fn step_of(&self, agent: usize) -> Option<Step> {
        crash_plan::step_of(&self.nodes[agent].disk.read())
    }

    /// Makes an agent crash at one specific point.
    pub fn crash_at(&mut self, agent: usize, point: CrashPoint) {
        self.nodes[agent].crash_point = Some(Box::new(point));
    }

    /// Whether the crash set by [`Simulation::crash_at`] has yet to occur.
    pub fn has_pending_crash(&self, agent: usize) -> bool {
        self.nodes[agent].crash_point.is_some()
    }

    /// Freezes an agent until `until`. Its clocks and its node keep running.
    pub fn freeze(&mut self, agent: usize, until: Monotonic) {
        self.nodes[agent].freeze(until);
    }

    /// Pauses the API of an agent's cluster until `until`. This counts as a fault for every agent
    /// in the cluster.
    pub fn pause_api(&mut self, agent: usize, until: Monotonic) {
        self.nodes[agent].host.pause_api(until);
        self.mark_cluster_faulted(agent, until);
    }

    fn mark_cluster_faulted(&mut self, agent: usize, until: Monotonic) {
        let cluster = self.nodes[agent].cluster().clone();
        for node in &mut self.nodes {
            if *node.cluster() == cluster {
                node.last_fault = node.last_fault.max(Some(until));
            }
        }
    }

    /// Replaces the random faults from now on.
    pub fn set_random_faults(&mut self, faults: RandomFaults) {
        self.fault_table = FaultTable::new(&faults);
        self.settings.random_faults = faults;
    }

    /// Replaces an agent's clock.
    pub fn set_clock(&mut self, agent: usize, clock: NodeClock) {
        self.nodes[agent].clock = clock;
    }

    /// Gives an agent's binaries release keys of their own (UPD-7).
    pub fn set_program_keys(&mut self, agent: usize, keys: Arc<ProgramKeys>) {
        self.nodes[agent].host.set_program_keys(keys);
    }

    /// Draws the fault, if any, for this injection site.
    pub(super) fn draw_fault(&mut self, agent: usize, site: Site) -> Option<RandomFault> {
        let node = &mut self.nodes[agent];
        let now = self.clock.now();
        let random_fault = self.fault_table.draw(site, now, &mut node.fault_rng);
        let fault = node.take_crash_at(site).or(random_fault)?;
        node.record_fault(fault, now);
        match fault {
            RandomFault::Frozen(_) => {
                let until = now.plus_ms(node.fault_rng.pick(FROZEN_MS));
                node.freeze(until);
            }
            RandomFault::ApiPaused => {
                let until = now.plus_ms(node.fault_rng.pick(PAUSED_MS));
                self.pause_api(agent, until);
            }
            _ => {}
        }
        Some(fault)
    }
}
