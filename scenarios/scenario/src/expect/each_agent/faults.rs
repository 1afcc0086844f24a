//! The agents and the requests that a fault reaches.
//!
//! The portal that injects a fault may run in another process. The agent's side therefore derives
//! the affected requests from the rule and from their outcomes, which gives the same result with
//! every kind of portal.

use protocol::id::AgentVersion;

use super::EndedRequest;
use crate::fault::FaultSite;
use crate::fault::rule::FaultRule;

impl FaultRule {
    /// Whether [`Self::has_affected`] can tell which requests it affects.
    pub(super) fn has_known_requests(&self) -> bool {
        let when = &self.when;
        let selects_all = self.times.is_none()
            && when.probability.is_none()
            && [when.from, when.to, when.every] == [None; 3];
        self.fault.fails_requests() || (self.fault.site() == FaultSite::Request && selects_all)
    }

    /// Whether it affected a request that a selected agent sent while it was active. `version` is
    /// the agent's.
    pub fn has_affected(&self, request: &EndedRequest, version: Option<&AgentVersion>) -> bool {
        let has_version = match (&self.when.agent_version, version) {
            (None, _) => true,
            (Some(range), Some(version)) => range.contains(version),
            (Some(_), None) => false,
        };
        let has_outcome = !self.fault.fails_requests()
            || self.fault.effects().outcomes.contains(&request.outcome);
        self.affects(Some(request.endpoint)) && has_version && has_outcome
    }
}
