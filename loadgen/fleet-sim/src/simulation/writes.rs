//! Durable writes of an agent's state, which can fail or be interrupted by a crash.

use std::sync::Arc;

use agent_core::machine::Ticket;
use agent_core::pbx::durable::Durable;

use super::events::EventKind;
use super::{CrashTiming, Observer, RandomFault, Simulation, Site, crash_plan};

/// The error message of a full disk.
const DISK_FULL: &str = "No space left on device (os error 28)";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteResult {
    Durable,
    Failed(&'static str),
    CrashAfter,
}

impl<O: Observer> Simulation<O> {
    pub(super) fn store(&mut self, agent: usize, ticket: Ticket, durable: Arc<Durable>) {
        let fault = self.draw_fault(agent, Site::Store);
        if let Some(interruption) =
            self.record_opportunity(agent, Site::Store, crash_plan::step_of(&durable))
        {
            if interruption.effects > 0 {
                let disk = &mut self.nodes[agent].disk;
                disk.begin(durable);
                disk.finish();
            }
            return self.crash_outside_task(agent, interruption);
        }
        if let Some(RandomFault::Crash(_, CrashTiming::Before)) = fault {
            return self.crash(agent);
        }
        let write_ms = self.settings.write_ms;
        let now = self.clock.now();
        let node = &mut self.nodes[agent];
        let writable = node.host.check_writable(now);
        node.disk.begin(durable);
        let result = match fault {
            Some(RandomFault::StoreFails) => WriteResult::Failed(DISK_FULL),
            None if let Err(message) = writable => WriteResult::Failed(message),
            Some(RandomFault::Crash(_, CrashTiming::After)) => WriteResult::CrashAfter,
            _ => WriteResult::Durable,
        };
        if let Some(RandomFault::Crash(_, CrashTiming::Inside)) = fault {
            let crash_ms = node.fault_rng.below(write_ms);
            self.schedule_after(agent, crash_ms, EventKind::Crash);
        }
        self.schedule_after(agent, write_ms, EventKind::Stored(ticket, Box::new(result)));
    }
}
