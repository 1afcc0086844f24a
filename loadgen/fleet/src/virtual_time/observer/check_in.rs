//! Passes the events of check-in hosts to their collectors and to the trace.

use agent_core::checkin::Agent;
use agent_core::machine::Action;
use agent_core::time::Now;
use agent_drive::log_event;
use fleet_sim::simulation::CheckInEvent;
use tracing::error_span;

use super::{Entry, PartitionObserver};
use crate::metrics::collector::run_time;

impl PartitionObserver {
    pub(super) fn record_check_in(&mut self, agent: usize, now: Now, event: CheckInEvent<'_>) {
        self.trace_check_in(agent, now, event);
        let at = run_time(now.monotonic);
        let (collector, index) = self.collector(agent);
        match event {
            CheckInEvent::Boot(_) => collector.process_started(index, at),
            CheckInEvent::Input(input) => collector.check_in_input(index, input),
            CheckInEvent::Action(action) => collector.check_in_action(index, action, at),
        }
        self.trace_state(agent, now.monotonic);
    }

    /// The only place where the events of a host's state machine reach the trace and the log.
    fn trace_check_in(&self, agent: usize, now: Now, event: CheckInEvent<'_>) {
        let at = now.monotonic;
        match event {
            CheckInEvent::Boot(state) => {
                self.trace_event(agent, at, || Entry::boot::<Agent>(state));
            }
            CheckInEvent::Input(input) => self.trace_event(agent, at, || Entry::input(input)),
            CheckInEvent::Action(action) => self.trace_event(agent, at, || Entry::action(action)),
        }
        if let CheckInEvent::Action(Action::Note(event)) = event {
            let node = self.name(agent);
            let at_ms = at.as_ms();
            error_span!(target: "agent_drive", "agent", %node, at_ms).in_scope(|| log_event(event));
        }
    }
}
