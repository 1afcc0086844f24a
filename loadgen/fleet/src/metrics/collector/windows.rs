//! Support for a capacity search, which pauses agents and measures one window after another.

use results::population::{Recovery, Syncs};
use results::traffic::Gauge;
use results::{Micros, Window};

use super::MetricsCollector;
use super::agent::SyncCoverage;

impl MetricsCollector {
    /// Discards the statistics of the previous measurement window. With `after_outage`, recovery is
    /// measured from its start.
    pub(crate) fn restart_window(&mut self, window: Window, after_outage: bool) {
        self.window = window;
        self.recorder.restart_window(window);
        self.cohorts
            .iter_mut()
            .for_each(|it| it.restart_window(window));
        self.fleet.syncs = Syncs::default();
        self.fleet.recoveries = if after_outage {
            vec![Recovery::after(window.from)]
        } else {
            Vec::new()
        };
        for agent in self.agents.iter_mut() {
            // The first entry is that of the measurement window.
            agent.syncs[0] = SyncCoverage::default();
            agent.recoveries_passed = 0;
            agent.pending_recoveries.clear();
        }
    }

    /// Moves the end of the measurement window.
    pub(crate) fn end_window(&mut self, until: Micros) {
        self.window.until = until;
        self.recorder.end_window(until);
        self.cohorts.iter_mut().for_each(|it| it.end_window(until));
    }

    /// The number of requests that started before the end of the window and are still in flight.
    pub(crate) fn unfinished_requests(&self) -> usize {
        self.agents
            .iter()
            .filter(|it| it.in_flight && it.request_started < self.window.until)
            .count()
    }

    /// Takes an agent out of all fleet statistics until it boots again.
    pub(crate) fn pause(&mut self, index: usize, at: Micros) {
        self.set_state(index, Gauge::Waiting, at);
        self.end_gap(index, at, None);
        self.set_enrolled(index, false);
        self.set_connected(index, false);
        // Its last request must not be reported as the state in which it ended.
        self.list_pending_error(index);
        self.agents[index].last_call = None;
    }
}
