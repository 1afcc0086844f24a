//! Requests, their errors, and protocol violations in their responses.

use agent_core::machine::Unreachable;
use protocol::endpoint::Endpoint;
use protocol::id::EnrollmentToken;
use protocol::pbx::call::Reply;
use protocol::problem::ProblemCode;
use record::offenders::ViolationRule;
use record::responses::{ErrorKind, Occurrences, Violation};
use record::{Micros, Outcome, Sample};

use super::{Interference, Tally};
use crate::metrics::GRACE;
use crate::plan::secrets::redact;

impl Tally {
    /// A call of it that was due is started.
    pub fn started(&mut self, member: usize, endpoint: Endpoint, at: Micros) {
        self.list_error(member, None, None, None);
        self.standings[member].interference = Interference::default();
        self.standings[member].request_started = at;
        self.recorder.started(endpoint, at);
        self.set_in_flight(member, true);
    }

    /// That call has ended.
    pub fn ended(&mut self, member: usize, call: &Sample) {
        // Who has waited for as long as the run does has waited in vain: nothing that is slow or silent at the end hides by it.
        let in_vain = call.outcome == Outcome::Aborted
            && call.ended.since(self.window.until) >= Micros::from(GRACE);
        let outcome = match in_vain {
            true => Outcome::TimedOutAnswer,
            false => call.outcome,
        };
        let standing = &mut self.standings[member];
        // Moving the start by the injected delay keeps it out of the target's latency.
        let delay = standing.interference.delay;
        let call = &Sample {
            outcome,
            intended: call.intended + delay,
            started: call.started + delay,
            ..*call
        };
        let is_injected = standing.interference.caused(outcome);
        match is_injected {
            true => self.recorder.ended_injected(call),
            false => self.recorder.ended(call),
        }
        standing.unlisted_error = !outcome.is_success() && outcome != Outcome::Aborted;
        standing.rejection_expected |=
            (is_injected || !self.is_external) && self.intent.stops(outcome);
        standing.last_call = Some((call.endpoint, call.outcome));
        standing.missed_manifest |= standing.last_call == Some(NO_MANIFEST);
        let weigh = |unwanted: &ViolationRule| {
            let took = unwanted.check_request(call, self.window)?;
            Some((call.ended, took))
        };
        standing.offences.weigh(&self.fleet.unwanted, weigh);
        self.export_request(call, is_injected);
        self.event(member, call.ended, || {
            format!(
                "{}: {}, {} after it was due",
                call.endpoint,
                call.outcome,
                call.ended.since(call.intended)
            )
        });
        self.set_in_flight(member, false);
    }

    /// Records how faults have affected the request in flight.
    pub(crate) fn interfere(&mut self, member: usize, interference: Interference) {
        self.standings[member].interference = interference;
    }

    /// Records that a fault may have changed a sealed secret on its way to the agent.
    pub(crate) fn secrets_altered(&mut self, member: usize) {
        self.standings[member].secrets_altered = true;
    }

    /// Records a protocol violation of an external portal.
    pub(crate) fn violation(&mut self, member: usize, violation: Violation, example: &str) {
        let example = self.redacted(member, example);
        self.fleet
            .responses
            .violation(violation, &Occurrences::one(Some(&example)));
    }

    /// Only the agent can open a sealed secret, so this violation is detected after faults were applied.
    pub(super) fn unopenable(&mut self, member: usize, example: &str) {
        if self.is_external && !self.standings[member].secrets_altered {
            self.violation(member, Violation::UnopenableSecret, example);
        }
    }

    pub(super) fn list_portal_error(&mut self, member: usize, reply: &Result<Reply, Unreachable>) {
        match reply {
            Ok(Reply::Done(_)) => {}
            Ok(Reply::Refused(error)) => self.list_error(
                member,
                Some(error.status),
                error.raw_code.as_deref(),
                error.detail.as_deref(),
            ),
            Ok(Reply::Broken { status, why }) => {
                self.list_error(member, Some(*status), None, Some(&why.to_string()));
            }
            Err(error) => self.list_error(member, None, None, Some(&error.why)),
        }
    }

    pub(super) fn list_manager_error(
        &mut self,
        member: usize,
        reply: &Result<protocol::checkin::Reply, Unreachable>,
    ) {
        match reply {
            Ok(protocol::checkin::Reply::Refused(error)) => self.list_error(
                member,
                Some(error.status),
                error.code.as_deref(),
                error.message.as_deref(),
            ),
            Ok(_) => {}
            Err(error) => self.list_error(member, None, None, Some(&error.why)),
        }
    }

    /// Lists the agent's latest request among the errors, once, if it failed. The details are missing if the engine stopped
    /// before it got the response.
    pub(super) fn list_error(
        &mut self,
        member: usize,
        status: Option<u16>,
        code: Option<&str>,
        example: Option<&str>,
    ) {
        let standing = &mut self.standings[member];
        let (true, Some((endpoint, outcome))) = (
            std::mem::take(&mut standing.unlisted_error),
            standing.last_call,
        ) else {
            return;
        };
        let injected = standing.interference.caused(outcome);
        let [code, example] = [code, example].map(|text| Some(self.redacted(member, text?)));
        self.fleet.responses.error(
            ErrorKind {
                injected,
                endpoint,
                outcome,
                status,
                code,
            },
            &Occurrences::one(example.as_deref()),
        );
    }

    fn redacted(&self, member: usize, text: &str) -> String {
        let token = self.standings[member]
            .token
            .as_ref()
            .map(EnrollmentToken::expose);
        redact(text, self.secrets.iter().map(String::as_str).chain(token))
    }
}

/// An agent asks for the manifest of a release that is not there.
const NO_MANIFEST: (Endpoint, Outcome) =
    (Endpoint::Manifest, Outcome::Problem(ProblemCode::NotFound));
