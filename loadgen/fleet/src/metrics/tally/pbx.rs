//! Events of the pbx-agent engine.

use agent_core::log_event::LogEvent;
use agent_core::machine::{Action, Input, Wake, WakeReason};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::{Durable, IdleReason};
use agent_core::time::{Monotonic, Now};
use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::sync::{DocumentResult, OperationState};
use record::Micros;
use record::agents::IdleWhy;
use record::fleet::OperationEnd;
use record::series::Gauge;

use super::{TakenOperation, Tally, moment};

impl Tally {
    /// Its machine starts from this record.
    pub fn boot(&mut self, member: usize, now: Now, durable: &Durable) {
        self.booted(member, durable, moment(now.monotonic));
        self.seats[member].boot(now, durable, &mut self.referees);
    }

    /// Its machine is about to be told this.
    pub fn input(&mut self, member: usize, now: Now, input: &Input<Agent>) {
        if let Input::Reply(_, Ok(Reply::Done(answer))) = input {
            self.answered(member, answer, moment(now.monotonic));
        }
        if let Input::Reply(_, reply) = input {
            self.list_portal_error(member, reply);
        }
        self.seats[member].input(now, input, &mut self.referees);
    }

    /// Its machine wants this done.
    pub fn action(&mut self, member: usize, now: Now, action: &Action<Agent>) {
        match action {
            Action::Call(_, call) => self.calls(member, &call.request, now.monotonic),
            Action::Note(note) => self.noted(member, note, moment(now.monotonic)),
            Action::Exit => self.standings[member].exits = true,
            _ => {}
        }
        self.seats[member].action(now, action, &mut self.referees);
    }

    /// Its machine waits for this.
    pub fn wake(&mut self, member: usize, now: Now, wake: Option<Wake>) {
        self.waits(member, wake);
        self.seats[member].wake(now, wake, &mut self.referees);
    }

    pub(super) fn booted(&mut self, member: usize, durable: &Durable, at: Micros) {
        if let Some(identity) = &durable.identity {
            self.holds(member, &identity.agent_id, at);
        }
        let is_set_up = durable.identity.is_some() && durable.enrollment.is_none();
        let standing = &mut self.standings[member];
        if is_set_up && !standing.set_up {
            standing.waited_since = Some(at);
        }
        standing.set_up = is_set_up;
        standing.updating = durable.update.is_some();
        let to = match (&durable.idle, standing.set_up) {
            (Some(_), _) => Gauge::Idle,
            (None, true) => Gauge::Healthy,
            (None, false) => Gauge::Enrolling,
        };
        self.moved(member, to, at);
        self.standings[member].idle = durable.idle.as_ref().map(why);
    }

    pub(super) fn calls(&mut self, member: usize, request: &Request, now: Monotonic) {
        self.content.request(member, request);
        let standing = &mut self.standings[member];
        if standing
            .must_wait_until
            .take()
            .is_some_and(|until| now < until)
        {
            self.fleet.early_retries += 1;
        }
        standing.token = match request {
            Request::Enroll(request) => Some(request.token.clone()),
            _ => None,
        };
        if let Request::Sync(report) = request {
            if report.document.result == DocumentResult::Applied {
                standing.reporting = report.document.applied_generation;
            }
            standing.document_says = match report.document.result {
                DocumentResult::Applied | DocumentResult::Pending => None,
                _ => Some(Box::new(report.document.clone())),
            };
        }
    }

    pub(super) fn answered(&mut self, member: usize, answer: &ResponseBody, at: Micros) {
        let standing = &mut self.standings[member];
        if matches!(standing.state, Gauge::BackingOff | Gauge::ToldToWait) {
            let to = match standing.set_up {
                true => Gauge::Healthy,
                false => Gauge::Enrolling,
            };
            self.moved(member, to, at);
        }
        match answer {
            ResponseBody::Enroll(answer) => self.identified(member, &answer.agent_id, at),
            ResponseBody::Sync(_) => self.synced(member, at),
            ResponseBody::Events(_) | ResponseBody::Manifest(_) | ResponseBody::RotateKey(_) => {}
        }
    }

    /// A member holds this identity from now on; the one that it held before.
    pub(super) fn holds(
        &mut self,
        member: usize,
        identity: &AgentId,
        at: Micros,
    ) -> Option<AgentId> {
        let standing = &mut self.standings[member];
        standing.enrolled_at.get_or_insert(at);
        let before = standing.identity.replace(identity.clone());
        self.set_enrolled(member, true);
        before
    }

    pub(super) fn identified(&mut self, member: usize, identity: &AgentId, at: Micros) {
        let before = self.holds(member, identity, at);
        if before.is_some_and(|before| before != *identity) {
            let standing = &mut self.standings[member];
            standing.identities_before += 1;
            if standing.identities_before == 1 {
                let doubled = &mut self.fleet.doubled;
                doubled.record_at(at, Micros::ZERO, || standing.name());
            }
        }
    }

    pub(super) fn noted(&mut self, member: usize, note: &LogEvent, at: Micros) {
        self.event(member, at, || note.to_string());
        self.export_event(note);
        match note {
            LogEvent::UpdateBegun { wanted } => {
                self.fleet.update_attempts += 1;
                self.fleet.updated.entry(wanted.to_string()).or_default();
                self.fleet
                    .not_updated
                    .entry(wanted.to_string())
                    .or_default();
                self.updates(member, true, at);
            }
            LogEvent::Updated { version } => {
                let before = self.standings[member].updated.replace(version.clone());
                let left = before.and_then(|it| self.fleet.updated.get_mut(it.as_str()));
                if let Some(agents) = left {
                    *agents -= 1;
                }
                *self.fleet.updated.entry(version.to_string()).or_default() += 1;
                self.updates(member, false, at);
            }
            LogEvent::UpdateFailed { .. } => self.updates(member, false, at),
            LogEvent::Enrolled { .. } => {
                let standing = &mut self.standings[member];
                (standing.set_up, standing.waited_since) = (true, Some(at));
                self.moved(member, Gauge::Healthy, at);
            }
            LogEvent::BootstrapUnopenable { field } => self.unopenable(member, &field.to_string()),
            LogEvent::Document {
                result: DocumentResult::UnopenableSecret,
                message: Some(message),
                ..
            } => self.unopenable(member, message),
            LogEvent::RevocationLifted => self.moved(member, Gauge::Healthy, at),
            LogEvent::BackedOff {
                endpoint, status, ..
            } => {
                self.moved(member, Gauge::BackingOff, at);
                // It cannot use what it was given.
                if let (Endpoint::Enroll, Some(200)) = (endpoint, status) {
                    self.set_enrolled(member, false);
                }
            }
            LogEvent::PortalWait { .. } => self.moved(member, Gauge::ToldToWait, at),
            LogEvent::Revoked { .. } => self.idles(member, IdleWhy::Revoked, at),
            LogEvent::EnrollmentGivenUp { reason } => self.idles(member, why(reason), at),
            LogEvent::NoToken => self.idles(member, IdleWhy::NoToken, at),
            LogEvent::OperationAccepted { operation, kind } => {
                let taken = TakenOperation {
                    kind: kind.clone(),
                    end: OperationEnd::Unfinished,
                    since: at,
                    by: member,
                };
                self.operations.insert(operation.clone(), taken);
                self.set_operating(member, true);
            }
            LogEvent::OperationEnded {
                operation,
                kind,
                state,
                message,
                ..
            } => {
                self.complaints.operation(kind, *state, message.as_deref());
                let ended = TakenOperation {
                    kind: kind.clone(),
                    end: OperationEnd::from(*state),
                    since: at,
                    by: member,
                };
                self.operations.insert(operation.clone(), ended);
                self.set_operating(member, *state == OperationState::Running);
            }
            _ => {}
        }
    }

    pub(super) fn waits(&mut self, member: usize, wake: Option<Wake>) {
        self.standings[member].must_wait_until = match wake {
            Some(Wake {
                at,
                why: WakeReason::Backoff { .. } | WakeReason::PortalsWord { .. },
            }) => Some(at),
            _ => None,
        };
    }
}

pub(super) fn why(reason: &IdleReason) -> IdleWhy {
    match reason {
        IdleReason::Revoked { .. } => IdleWhy::Revoked,
        IdleReason::TokenRefused { .. } => IdleWhy::TokenRefused,
        IdleReason::EnrollmentRefused { .. } => IdleWhy::EnrollmentRefused,
        IdleReason::ImageMismatch => IdleWhy::ImageMismatch,
        IdleReason::IdentityLost => IdleWhy::IdentityLost,
    }
}
