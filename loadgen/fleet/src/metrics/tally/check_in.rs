//! Events of agents that check in with a Manager.

use agent_core::checkin;
use agent_core::checkin::log_event::RunOutcome;
use protocol::checkin::EntityTag;
use record::Micros;
use record::series::Gauge;

use super::Tally;

impl Tally {
    /// A run begins. A host that its Manager has never seen counts as enrolling.
    pub(super) fn runs(&mut self, member: usize, at: Micros) {
        if matches!(self.standings[member].state, Gauge::Waiting | Gauge::Down) {
            let to = match self.standings[member].set_up {
                true => Gauge::Healthy,
                false => Gauge::Enrolling,
            };
            self.moved(member, to, at);
        }
    }

    /// A run has ended: the Manager knows how the host is, or it does not.
    pub(super) fn ran(&mut self, member: usize, ending: &RunOutcome, at: Micros) {
        if *ending != RunOutcome::Finished {
            self.moved(member, Gauge::BackingOff, at);
            return;
        }
        let standing = &mut self.standings[member];
        standing.set_up = true;
        standing.enrolled_at.get_or_insert(at);
        self.moved(member, Gauge::Healthy, at);
        self.synced(member, at);
    }

    /// A snapshot is fully applied. What a proxy makes of its tag ends as the tag does.
    pub(super) fn has_applied(&mut self, member: usize, tag: Option<&EntityTag>) {
        let standing = &mut self.standings[member];
        if let Some((newest, generation)) = &standing.site
            && tag.is_some_and(|tag| tag.as_str().ends_with(&newest.as_str()[1..]))
        {
            standing.reporting = *generation;
        }
    }

    pub(super) fn noted_on_host(
        &mut self,
        member: usize,
        note: &checkin::log_event::LogEvent,
        at: Micros,
    ) {
        self.event(member, at, || note.to_string());
        if let checkin::log_event::LogEvent::Leaves(ending) = note {
            self.ran(member, ending, at);
        }
    }
}
