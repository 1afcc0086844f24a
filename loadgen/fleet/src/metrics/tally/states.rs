//! Agent states and the gauges that count them.

use record::Micros;
use record::agents::IdleWhy;
use record::series::Gauge;

use super::Tally;

impl Tally {
    /// A member is somewhere else from now on.
    pub fn moved(&mut self, member: usize, to: Gauge, at: Micros) {
        self.moments_pass(member, at);
        let standing = &mut self.standings[member];
        let exits = to == Gauge::Down && std::mem::take(&mut standing.exits);
        let goes_down = to == Gauge::Down && standing.state != Gauge::Down;
        let to = match to {
            Gauge::Healthy if standing.updating => Gauge::Updating,
            // Its program makes room for the new one.
            Gauge::Down if standing.updating && exits => Gauge::Updating,
            to => to,
        };
        let from = std::mem::replace(&mut standing.state, to);
        let is_exempt = standing.is_exempt();
        if is_exempt {
            self.end_gap(member, at, None);
            self.forgive_documents(member, at);
        } else if to != Gauge::Waiting {
            standing.waited_since.get_or_insert(at);
        }
        self.update_converged(member);
        if goes_down {
            self.fleet.crashes += u64::from(!exits);
            self.set_connected(member, false);
            self.set_operating(member, false);
        }
        match to {
            Gauge::Idle => self.set_enrolled(member, false),
            Gauge::Healthy | Gauge::Updating => self.set_enrolled(member, true),
            _ => {}
        }
        if to != Gauge::Idle {
            self.standings[member].idle = None;
        }
        if from == to {
            return;
        }
        self.event(member, at, || format!("is {to}"));
        self.gauges[from] -= 1;
        self.gauges[to] += 1;
        match to {
            _ if is_exempt => self.owes_no_syncs(member, at),
            // An enrolled agent that obeys an injected `Retry-After` misses nothing.
            Gauge::ToldToWait if self.intent.waits && self.standings[member].set_up => {
                self.owes_no_syncs(member, at);
            }
            Gauge::Healthy
            | Gauge::Updating
            | Gauge::BackingOff
            | Gauge::ToldToWait
            | Gauge::Idle => self.owes_syncs(member, at),
            // A node without power keeps missing its syncs.
            Gauge::Down => {}
            _ => self.owes_no_syncs(member, at),
        }
    }

    /// Takes this second's reading of every gauge; one that is not told reads 0.
    pub fn read_gauges(&mut self, at: Micros) {
        for (gauge, count) in self.gauges.counted() {
            self.recorder.gauge(gauge, at, count);
        }
        for (number, offenders) in self.fleet.unwanted.iter().enumerate() {
            let Some((state, is_wrong)) = offenders.of.state(at, self.window) else {
                continue;
            };
            let wrong = self.standings.iter_mut();
            for standing in wrong.filter(|standing| standing.is(state) == is_wrong) {
                let lasted = standing.offences.see(number, at);
                *lasted = *lasted + Micros::from_seconds(1);
            }
        }
    }

    pub(super) fn set_enrolled(&mut self, member: usize, enrolled: bool) {
        let before = std::mem::replace(&mut self.standings[member].enrolled, enrolled);
        count(&mut self.gauges[Gauge::Enrolled], before, enrolled);
    }

    pub(super) fn set_connected(&mut self, member: usize, connected: bool) {
        let before = std::mem::replace(&mut self.standings[member].connected, connected);
        count(&mut self.gauges[Gauge::Connected], before, connected);
    }

    pub(super) fn set_in_flight(&mut self, member: usize, in_flight: bool) {
        let before = std::mem::replace(&mut self.standings[member].in_flight, in_flight);
        count(&mut self.gauges[Gauge::InFlight], before, in_flight);
    }

    pub(super) fn set_operating(&mut self, member: usize, operating: bool) {
        let before = std::mem::replace(&mut self.standings[member].operating, operating);
        count(&mut self.gauges[Gauge::Operating], before, operating);
    }

    /// A member sends nothing any more.
    pub(super) fn idles(&mut self, member: usize, why: IdleWhy, at: Micros) {
        self.moved(member, Gauge::Idle, at);
        self.standings[member].idle = Some(why);
    }

    pub(super) fn updates(&mut self, member: usize, updating: bool, at: Micros) {
        self.standings[member].updating = updating;
        if matches!(
            self.standings[member].state,
            Gauge::Healthy | Gauge::Updating
        ) {
            self.moved(member, Gauge::Healthy, at);
        }
    }

    pub(super) fn update_converged(&mut self, member: usize) {
        let standing = &mut self.standings[member];
        let converged =
            standing.has_document && standing.documents.is_empty() && standing.state != Gauge::Idle;
        let before = std::mem::replace(&mut standing.converged, converged);
        count(&mut self.gauges[Gauge::Converged], before, converged);
    }
}

pub(super) fn count(gauge: &mut u64, before: bool, now: bool) {
    *gauge = *gauge + u64::from(now) - u64::from(before);
}
