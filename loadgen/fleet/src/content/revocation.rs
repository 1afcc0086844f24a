//! Invariant 20: the portal accepts no request of an agent that it has revoked.

use protocol::outcome::Class;
use results::Micros;
use results::traffic::{ContentKind, Sample};

use super::Checker;
use results::invariant::Invariant;

/// How long a revocation may take to reach all of a portal's instances.
pub const REVOCATION_SECONDS: u64 = 2;

impl Checker {
    pub(crate) fn revoked(&mut self, agent: usize, at: Micros) {
        self.revoked_at.entry(agent).or_insert(at);
    }

    pub(crate) fn is_revoked(&self, agent: usize) -> bool {
        self.revoked_at.contains_key(&agent)
    }

    pub(crate) fn request_ended(&mut self, agent: usize, call: &Sample) {
        let Some(&revoked_at) = self.revoked_at.get(&agent) else {
            return;
        };
        let elapsed = call.started.since(revoked_at);
        let is_accepted = call.outcome.is_success();
        let violation = if is_accepted && elapsed > Micros::from_seconds(REVOCATION_SECONDS) {
            Some(format!(
                "{}: the portal accepted its {} request {elapsed} after the revocation",
                self.agents[agent].name, call.endpoint
            ))
        } else if !is_accepted && call.outcome.class() == Class::Answered {
            None
        } else {
            // Neither an early acceptance nor a request without a response shows whether the
            // revocation works.
            return;
        };
        let violation = violation.map(|text| (ContentKind::IgnoredRevocation, text));
        self.findings.check(Invariant::Revocation, violation);
    }
}
