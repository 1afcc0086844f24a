//! Stops and restarts of agents and nodes: crashes, power cuts, reboots and the rollback of a
//! self-update.

use agent_core::time::Monotonic;

use super::events::EventKind;
use super::{Observer, Simulation};
use crate::disk::InFlight;
use crate::host::{CrashScope, Interruption, ms};

/// A power cut at a node.
#[derive(Debug, Clone, Copy)]
pub struct PowerCut {
    /// The effect on the running task.
    pub task: Interruption,
    /// The effect on the write in flight.
    pub write: InFlight,
    /// The duration in milliseconds.
    pub lasts_ms: u64,
}

impl<O: Observer> Simulation<O> {
    /// Schedules a power cut. If two cuts overlap, power returns at the later end.
    pub fn cut_power_at(&mut self, agent: usize, at: Monotonic, cut: PowerCut) {
        self.schedule_at(agent, at, EventKind::PowerCut(Box::new(cut)));
    }

    /// Crashes an agent or its node and boots it again. Does nothing if the agent is not running.
    pub fn crash(&mut self, agent: usize) {
        let node = &mut self.nodes[agent];
        if node.machine.is_none() {
            return;
        }
        node.crash(node.now_at(self.clock.now()), None);
        self.schedule_power_on(agent, 0);
    }

    /// Crashes during a call or write. The running task, if any, has no effects.
    pub(super) fn crash_outside_task(&mut self, agent: usize, interruption: Interruption) {
        let without_effects = Interruption {
            effects: 0,
            ..interruption
        };
        self.crash_as(agent, without_effects);
    }

    pub(super) fn crash_as(&mut self, agent: usize, interruption: Interruption) {
        let node = &mut self.nodes[agent];
        node.crash_as(node.now_at(self.clock.now()), interruption);
        self.schedule_power_on(agent, 0);
    }

    /// Boots a node again after a task rebooted it.
    pub(super) fn reboot(&mut self, agent: usize) {
        self.nodes[agent].on_reboot();
        self.schedule_power_on(agent, 0);
    }

    /// Restores power after `after_ms` and boots the node.
    pub(super) fn schedule_power_on(&mut self, agent: usize, after_ms: u64) {
        let boot_ms = self.nodes[agent].boot_ms(self.settings.boot_ms);
        self.report_agent_gone(agent);
        self.schedule_after(agent, after_ms.saturating_add(boot_ms), EventKind::PowerOn);
    }

    /// Restarts an agent's process, as systemd does.
    pub(super) fn restart_agent(&mut self, agent: usize) {
        self.report_agent_gone(agent);
        let restart_ms = self.nodes[agent].host.restart_ms();
        self.schedule_after(agent, restart_ms, EventKind::AgentStart);
    }

    fn report_agent_gone(&mut self, agent: usize) {
        self.observer.gone(agent, self.clock.now());
        self.immediate_inputs.clear();
    }

    pub(super) fn cut_power(&mut self, agent: usize, cut: PowerCut) {
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        if now < node.starts_at {
            return;
        }
        let until = node.without_power_until.max(now.plus_ms(cut.lasts_ms));
        node.without_power_until = until;
        let power_on_time = node.now_at(until);
        node.next_crash_effects = Some((cut.task, cut.write));
        node.last_fault = node.last_fault.max(Some(power_on_time.monotonic));
        // This also cancels a boot in progress.
        node.crash(power_on_time, None);
        self.schedule_power_on(agent, ms(until.since(now)));
    }

    pub(super) fn fire_binary_rollback(&mut self, agent: usize) {
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        if node.host.rolls_back_at().is_none_or(|at| at > now) {
            return;
        }
        // The agent is stopped before the rollback, so its current task takes effect earlier or not
        // at all.
        if node.host.is_on_trial() && node.machine.is_some() {
            node.crash(node.now_at(now), Some(CrashScope::Program));
            self.restart_agent(agent);
        }
        self.nodes[agent].host.roll_back();
    }

    /// Schedules the rollback timer's event, if the timer is armed.
    pub(super) fn schedule_binary_rollback(&mut self, agent: usize) {
        if let Some(at) = self.nodes[agent].host.rolls_back_at() {
            self.schedule_at(agent, at, EventKind::BinaryRollback);
        }
    }
}
