//! Support for a capacity search, which pauses agents and measures one window after another.

use record::Micros;
use record::fleet::{Recovery, Syncs};
use record::micros::Window;
use record::series::Gauge;

use super::Tally;
use super::agent::OwnSyncs;

impl Tally {
    /// Discards the statistics of the previous measurement window. With `after_outage`, recovery is measured from its start.
    pub(crate) fn restart_window(&mut self, window: Window, after_outage: bool) {
        self.window = window;
        self.recorder.restart_window(window);
        self.fleet.syncs = Syncs::default();
        self.fleet.recoveries = Vec::from_iter(after_outage.then(|| Recovery::after(window.from)));
        for standing in &mut self.standings {
            standing.syncs[0] = OwnSyncs::default();
            standing.moments_passed = 0;
            standing.away_since.clear();
        }
    }

    /// Moves the end of the measurement window.
    pub(crate) fn end_window(&mut self, until: Micros) {
        self.window.until = until;
        self.recorder.end_window(until);
    }

    /// The number of requests that started before the end of the window and are still in flight.
    pub(crate) fn unfinished_requests(&self) -> usize {
        let agents = self.standings.iter();
        agents
            .filter(|it| it.in_flight && it.request_started < self.window.until)
            .count()
    }

    /// Takes an agent out of all fleet statistics until it boots again.
    pub(crate) fn pause(&mut self, member: usize, at: Micros) {
        self.moved(member, Gauge::Waiting, at);
        self.end_gap(member, at, None);
        self.set_enrolled(member, false);
        self.set_connected(member, false);
        // Its last request must not be reported as the state in which it ended.
        self.list_error(member, None, None, None);
        self.standings[member].last_call = None;
    }
}
