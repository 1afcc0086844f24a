//! Agent states and the gauges that count them.

use results::Micros;
use results::population::IdleWhy;
use results::traffic::Gauge;

use super::MetricsCollector;

impl MetricsCollector {
    /// Moves an agent to the state `to`, and updates the gauges and sync statistics.
    pub(crate) fn set_state(&mut self, index: usize, to: Gauge, at: Micros) {
        self.advance_recoveries(index, at);
        let agent = &mut self.agents[index];
        let exits = to == Gauge::Down && std::mem::take(&mut agent.exits);
        let goes_down = to == Gauge::Down && agent.state != Gauge::Down;
        let to = match to {
            Gauge::Healthy if agent.updating => Gauge::Updating,
            // The old binary exits so that the new one can start.
            Gauge::Down if agent.updating && exits => Gauge::Updating,
            to => to,
        };
        let from = std::mem::replace(&mut agent.state, to);

        let is_exempt = agent.is_exempt();
        if is_exempt {
            self.end_gap(index, at, None);
            self.waive_documents(index, at);
        } else if to != Gauge::Waiting {
            agent.gap_started_at.get_or_insert(at);
        }
        self.update_converged(index);

        if goes_down {
            self.fleet.crashes += u64::from(!exits);
            self.set_connected(index, false);
            self.set_operating(index, false);
        }
        match to {
            Gauge::Idle => self.set_enrolled(index, false),
            Gauge::Healthy | Gauge::Updating => self.set_enrolled(index, true),
            _ => {}
        }
        if to != Gauge::Idle {
            self.agents[index].idle = None;
        }

        if from == to {
            return;
        }
        self.remember_state(index, to, at);
        self.watch_state(index, to, at);
        self.gauges[from] -= 1;
        self.gauges[to] += 1;

        match to {
            _ if is_exempt => self.stop_expecting_syncs(index, at),
            // An enrolled agent that obeys an injected `Retry-After` misses nothing.
            Gauge::ToldToWait if self.intent.waits && self.agents[index].set_up => {
                self.stop_expecting_syncs(index, at);
            }
            Gauge::Healthy
            | Gauge::Updating
            | Gauge::BackingOff
            | Gauge::ToldToWait
            | Gauge::Idle => self.start_expecting_syncs(index, at),
            // A node without power keeps missing its syncs.
            Gauge::Down => {}
            _ => self.stop_expecting_syncs(index, at),
        }
    }

    /// Records this second's value of every gauge. A gauge that is not recorded reads 0.
    pub(crate) fn read_gauges(&mut self, at: Micros) {
        for (gauge, count) in self.gauges.counted() {
            self.recorder.gauge(gauge, at, count);
        }
        self.read_cohort_gauges(at);
        for (number, condition) in self.fleet.unwanted.iter().enumerate() {
            let Some((state, violating_value)) = condition.of.state(at, self.window) else {
                continue;
            };
            let agents = self.agents.iter_mut();
            for agent in agents.filter(|agent| agent.matches_gauge(state) == violating_value) {
                agent.violations.record_second(number, at);
            }
        }
    }

    pub(super) fn set_enrolled(&mut self, index: usize, enrolled: bool) {
        let previous = std::mem::replace(&mut self.agents[index].enrolled, enrolled);
        adjust_gauge(&mut self.gauges[Gauge::Enrolled], previous, enrolled);
    }

    pub(super) fn set_connected(&mut self, index: usize, connected: bool) {
        let previous = std::mem::replace(&mut self.agents[index].connected, connected);
        adjust_gauge(&mut self.gauges[Gauge::Connected], previous, connected);
    }
    pub(crate) fn is_in_flight(&self, index: usize) -> bool {
        self.agents[index].in_flight
    }

    pub(super) fn set_in_flight(&mut self, index: usize, in_flight: bool) {
        let previous = std::mem::replace(&mut self.agents[index].in_flight, in_flight);
        adjust_gauge(&mut self.gauges[Gauge::InFlight], previous, in_flight);
        let started = self.agents[index].request_started;
        if previous {
            self.in_flight.end(started);
        }
        if in_flight {
            self.in_flight.start(started);
        }
    }

    pub(super) fn set_operating(&mut self, index: usize, operating: bool) {
        let previous = std::mem::replace(&mut self.agents[index].operating, operating);
        adjust_gauge(&mut self.gauges[Gauge::Operating], previous, operating);
    }

    /// Records that an agent has stopped sending requests.
    pub(super) fn set_idle(&mut self, index: usize, reason: IdleWhy, at: Micros) {
        self.set_state(index, Gauge::Idle, at);
        self.agents[index].idle = Some(reason);
    }

    pub(super) fn set_updating(&mut self, index: usize, updating: bool, at: Micros) {
        self.agents[index].updating = updating;
        if matches!(self.agents[index].state, Gauge::Healthy | Gauge::Updating) {
            self.set_state(index, Gauge::Healthy, at);
        }
    }

    pub(super) fn update_converged(&mut self, index: usize) {
        let agent = &mut self.agents[index];
        let converged = agent.has_document
            && agent.documents.is_empty()
            && !agent.reports_failure
            && agent.state != Gauge::Idle;
        let previous = std::mem::replace(&mut agent.converged, converged);
        adjust_gauge(&mut self.gauges[Gauge::Converged], previous, converged);
    }
}

pub(super) fn adjust_gauge(gauge: &mut u64, previous: bool, now: bool) {
    *gauge = *gauge + u64::from(now) - u64::from(previous);
}
