//! Events of agents that check in with a Manager.

use agent_core::checkin;
use agent_core::checkin::log_event::RunOutcome;
use agent_core::log_event::LogEvent;
use agent_core::machine::{Action, Input};
use protocol::checkin::snapshot::RawSnapshot;
use protocol::checkin::{CheckInErrorResponse, EntityTag, LastApply, Reply, SiteId};
use protocol::outcome::Outcome;
use results::Micros;
use results::traffic::{ErrorKind, Gauge, Occurrences};

use super::{MetricsCollector, Origin};
use crate::metrics::sites::SiteCounts;

impl MetricsCollector {
    /// Records the start of a check-in run or an agent process. A host that has never synced counts
    /// as enrolling.
    pub(crate) fn process_started(&mut self, index: usize, at: Micros) {
        if matches!(self.agents[index].state, Gauge::Waiting | Gauge::Down) {
            self.set_state(index, self.agents[index].working_state(), at);
        }
    }

    /// Records an input of a check-in agent.
    pub(crate) fn check_in_input(&mut self, index: usize, input: &Input<checkin::Agent>) {
        if let Input::Reply(_, reply) = input {
            self.list_manager_error(index, reply);
            if let Ok(reply) = reply {
                self.record_key_status(index, reply);
            }
            if let Ok(Reply::Snapshot { snapshot, .. }) = reply {
                self.record_site_status(index, snapshot);
            }
        }
    }

    fn record_key_status(&mut self, index: usize, reply: &Reply) {
        let agent = &mut self.agents[index];
        let status = match (agent.interference.origin, reply) {
            (Origin::Fault, _) => return,
            (Origin::Target, Reply::Refused(error)) => error.status,
            // A fault alters only a success.
            (Origin::Target | Origin::Altered, _) => 200,
        };
        if self.is_external {
            let counts = agent.key_status.get_or_insert_default();
            **counts = counts.after_response(status, agent.request_ended);
        }
    }

    fn record_site_status(&mut self, index: usize, snapshot: &RawSnapshot) {
        let agent = &mut self.agents[index];
        let has_site = !matches!(snapshot.site(), Ok(None));
        agent.site_is_unknown = !has_site;
        // A Manager sends an nginx section even for an unknown site. Another server's JSON has
        // neither.
        if has_site || (agent.interference.origin == Origin::Target && snapshot.nginx().is_ok()) {
            agent.site_status = agent
                .site_status
                .after_snapshot(has_site, agent.request_ended);
        }
    }

    /// The counts for the one host at `index`, which checks in for `site`.
    pub(crate) fn site_counts(&self, index: usize, site: SiteId) -> SiteCounts {
        let agent = &self.agents[index];
        if agent.request_ended == Micros::ZERO {
            SiteCounts::default()
        } else {
            let mut counts = SiteCounts::of_host(site, agent.site_status);
            counts.keys = agent.key_status.as_deref().copied().unwrap_or_default();
            counts
        }
    }

    /// Records an action of a check-in agent.
    pub(crate) fn check_in_action(
        &mut self,
        index: usize,
        action: &Action<checkin::Agent>,
        at: Micros,
    ) {
        match action {
            Action::Call(_, call) => {
                let tag = call.request.tag.as_ref().map(EntityTag::as_str);
                self.watch_check_in(index, tag, call.request.report.services.values());
            }
            Action::Store(_, durable) => {
                self.snapshot_applied(index, durable.applied.as_ref());
                if let Some(tag) = &durable.applied {
                    self.applied_tags.insert(index, tag.clone());
                }
            }
            Action::Note(LogEvent::CheckIn(event)) => self.handle_check_in_event(index, event, at),
            _ => {}
        }
    }

    /// Records the end of a check-in run. A finished run counts as a sync.
    pub(super) fn check_in_ended(&mut self, index: usize, ending: &RunOutcome, at: Micros) {
        if let RunOutcome::Refused(rejection) = ending {
            self.list_rejected_snapshot(index, rejection);
        }
        if *ending != RunOutcome::Finished {
            self.set_state(index, Gauge::BackingOff, at);
            return;
        }
        let agent = &mut self.agents[index];
        agent.set_up = true;
        agent.enrolled_at.get_or_insert(at);
        self.set_state(index, Gauge::Healthy, at);
        // A host stores nothing if a step sets the site that it already has.
        let applied = self.applied_tags.get(&index).cloned();
        self.snapshot_applied(index, applied.as_ref());
        self.record_sync(index, at);
    }

    /// Lists a valid response whose snapshot the host rejected among the errors. A Manager responds
    /// to an unknown site with HTTP 200 and an empty snapshot.
    fn list_rejected_snapshot(&mut self, index: usize, rejection: &CheckInErrorResponse) {
        let (Some((endpoint, outcome @ Outcome::Ok)), Some(message)) =
            (self.agents[index].last_call, &rejection.message)
        else {
            return;
        };
        let code = if self.agents[index].site_is_unknown {
            "unknown_site"
        } else {
            "other_site"
        };
        let kind = ErrorKind {
            injected: self.agents[index]
                .interference
                .caused(Outcome::BrokenAnswer),
            endpoint,
            outcome,
            status: Some(rejection.status),
            code: Some(code.to_owned()),
        };
        self.fleet
            .responses
            .error(kind, &Occurrences::one(Some(message)));
    }

    /// Records that a snapshot is fully applied. Only the end of the tag is compared, because a
    /// proxy may change its prefix.
    pub(super) fn snapshot_applied(&mut self, index: usize, tag: Option<&EntityTag>) {
        let agent = &mut self.agents[index];
        if let Some((newest, generation)) = &agent.site
            && tag.is_some_and(|tag| tag.as_str().ends_with(&newest.as_str()[1..]))
        {
            agent.reported_generation = *generation;
        }
    }

    pub(super) fn handle_check_in_event(
        &mut self,
        index: usize,
        event: &checkin::log_event::LogEvent,
        at: Micros,
    ) {
        self.remember_check_in(index, event, at);
        if let checkin::log_event::LogEvent::NotApplied {
            last: LastApply::Failure,
            ..
        } = event
        {
            self.effects.on_failed_service(index);
        }
        if let checkin::log_event::LogEvent::Leaves(ending) = event {
            self.check_in_ended(index, ending, at);
        }
    }
}
