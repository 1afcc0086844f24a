//! Chooses the incidents that the verdict names for a failed requirement.

use std::cmp::Reverse;

use crate::evaluation::diagnosis::related::{RelatedIncident, Source};
use crate::evaluation::measure::requirements::Requirement;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Failure<'a> {
    pub(crate) requirement: &'a Requirement<'a>,
    /// An incident that explains it.
    pub(crate) cause: Option<&'a RelatedIncident>,
    /// An incident at the same time that is not known to be a cause, but that the scenario's
    /// author had less reason to expect than `cause`.
    pub(crate) meanwhile: Option<&'a RelatedIncident>,
}

impl<'a> Failure<'a> {
    pub(super) fn new(requirement: &'a Requirement<'a>) -> Self {
        let incidents = requirement.incidents.iter();
        let explaining = incidents.clone().filter(|it| it.citation.is_some());
        // The scenario's own outage is often the largest incident, but its limits allow for that.
        let cause = explaining.min_by_key(|incident| incident.source == Source::Scenario);
        let meanwhile = incidents
            .filter(|incident| cause.is_none_or(|cause| incident.source > cause.source))
            .min_by_key(|incident| Reverse(incident.source));
        Self {
            requirement,
            cause,
            meanwhile,
        }
    }

    /// Whether something that the scenario did not plan has explained or accompanied it. The
    /// scenario's `on_failure` may then blame the agents wrongly.
    pub(crate) fn has_unplanned_incident(self) -> bool {
        let mut named = self.cause.into_iter().chain(self.meanwhile);
        named.any(|incident| incident.source != Source::Scenario)
    }
}
