//! The requests that are a trigger or a reaction.
//!
//! A request is matched in two stages, so that no message has to be stored: its content when it is
//! sent, and the rest when it ends.

use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::outcome::{Class, Outcome};
use protocol::pbx::operation::{EventState, OperationEvent, OperationKind, Reason, Step};
use protocol::pbx::sync::{ApiState, DocumentResult};
use protocol::problem::ProblemCode;
use results::Micros;
use results::population::Protocol;

use crate::expect::outcomes::Outcomes;
use crate::setup::population::protocol_of;
use crate::setup::version::VersionRange;

/// Conditions on a request. All that are set must hold.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RequestPattern {
    pub endpoint: Option<Endpoint>,
    pub outcome: Option<Outcomes>,
    pub agent_version: Option<VersionRange>,
    pub document: Option<DocumentResult>,
    pub api: Option<ApiState>,
    pub problem: Option<ProblemPattern>,
    pub operation: Option<OperationPattern>,
    /// The agent sends the same request for at least this many times in a row.
    pub attempt: Option<u64>,
}

/// A condition on the problems in a report.
#[derive(Debug, Clone, PartialEq)]
pub enum ProblemPattern {
    Any,
    Containing(String),
}

/// A condition on the events of an operation.
#[derive(Debug, Clone, PartialEq)]
pub struct OperationPattern {
    pub kind: Option<OperationKind>,
    /// `None` selects the operation's result.
    pub step: Option<Step>,
    pub state: Option<EventState>,
    pub reason: Option<Reason>,
}

/// The content of a request, as far as a pattern can refer to it.
#[derive(Debug, Default)]
pub struct RequestContent<'a> {
    /// The version that the agent has reported last, in this request or before it.
    pub agent_version: Option<&'a AgentVersion>,
    /// `Applied` only if that is the newest document which the agent is meant to have.
    pub document: Option<DocumentResult>,
    pub api: Option<ApiState>,
    pub problems: Vec<&'a str>,
    pub operation_kind: Option<&'a OperationKind>,
    pub events: &'a [OperationEvent],
    /// How often in a row the agent has sent this request to its endpoint.
    pub attempt: u64,
}

/// A request that has ended.
#[derive(Debug, Clone, Copy)]
pub struct EndedRequest {
    pub endpoint: Endpoint,
    pub outcome: Outcome,
    /// The status of an error response.
    pub status: Option<u16>,
    pub started: Micros,
    pub ended: Micros,
}

impl RequestPattern {
    pub(super) fn matches_content(&self, content: &RequestContent<'_>) -> bool {
        let has_version = |range: &VersionRange| {
            content
                .agent_version
                .is_some_and(|version| range.contains(version))
        };
        let has_problem = |pattern: &ProblemPattern| match pattern {
            ProblemPattern::Any => !content.problems.is_empty(),
            ProblemPattern::Containing(text) => content.problems.iter().any(|it| it.contains(text)),
        };
        self.agent_version.as_ref().is_none_or(has_version)
            && self.document.is_none_or(|it| content.document == Some(it))
            && self.api.is_none_or(|it| content.api == Some(it))
            && self.problem.as_ref().is_none_or(has_problem)
            && self.operation.as_ref().is_none_or(|it| it.matches(content))
            && self.attempt.is_none_or(|it| content.attempt >= it)
    }

    /// The time of the request if it matches: its end if the pattern has an outcome, and otherwise
    /// its start.
    pub(super) fn time_of(&self, request: &EndedRequest, has_content: bool) -> Option<Micros> {
        // A request that never connected has reported nothing.
        let may_have_arrived =
            request.outcome.class() == Class::Answered || request.outcome.may_be_lost_response();
        let is_match = self.endpoint.is_none_or(|it| it == request.endpoint)
            && (has_content || !self.is_about_content())
            && (may_have_arrived || !self.is_about_report());
        match self.outcome {
            _ if !is_match => None,
            None => Some(request.started),
            Some(outcomes) => outcomes
                .matches(request.outcome, request.status)
                .then_some(request.ended),
        }
    }

    pub(super) fn is_about_report(&self) -> bool {
        self.agent_version.is_some()
            || self.document.is_some()
            || self.api.is_some()
            || self.problem.is_some()
            || self.operation.is_some()
    }

    /// Whether every matching request reports what `other` asks for.
    pub(super) fn implies_report(&self, other: &Self) -> bool {
        let version = self.agent_version.as_ref();
        let has_version = |wanted| version.is_some_and(|it| is_subrange(it, wanted));
        let has_problem = |wanted: &ProblemPattern| match (&self.problem, wanted) {
            (None, _) | (Some(ProblemPattern::Any), ProblemPattern::Containing(_)) => false,
            (Some(_), ProblemPattern::Any) => true,
            (Some(ProblemPattern::Containing(text)), ProblemPattern::Containing(part)) => {
                text.contains(part)
            }
        };
        let has_event = |wanted| self.operation.as_ref().is_some_and(|it| it.implies(wanted));
        other.agent_version.as_ref().is_none_or(has_version)
            && (other.document.is_none() || other.document == self.document)
            && (other.api.is_none() || other.api == self.api)
            && other.problem.as_ref().is_none_or(has_problem)
            && other.operation.as_ref().is_none_or(has_event)
    }

    /// Whether it asks for the response that a revoked agent gets.
    pub(super) fn names_revocation(&self) -> bool {
        let code = ProblemCode::Revoked;
        self.outcome == Some(Outcomes::Only(Outcome::Problem(code)))
            || self.outcome == Some(Outcomes::Status(code.status()))
    }

    pub(super) fn is_about_content(&self) -> bool {
        self.is_about_report() || self.attempt.is_some()
    }

    /// The only protocol whose requests can match, if there is one.
    pub(super) fn protocol(&self) -> Option<Protocol> {
        let needs_pbx = self.agent_version.is_some()
            || self.api.is_some()
            || self.operation.is_some()
            || self.attempt.is_some()
            || self.document.is_some_and(|it| !is_check_in_result(it));
        self.endpoint
            .map(protocol_of)
            .or(needs_pbx.then_some(Protocol::Pbx))
    }
}

/// Whether a check-in can report this result.
pub(super) fn is_check_in_result(result: DocumentResult) -> bool {
    matches!(
        result,
        DocumentResult::Applied | DocumentResult::Pending | DocumentResult::Failed
    )
}

fn is_subrange(inner: &VersionRange, outer: &VersionRange) -> bool {
    match (inner, outer) {
        (VersionRange::Exactly(version), _) => outer.contains(version),
        (VersionRange::Between { .. }, VersionRange::Exactly(_)) => false,
        (
            VersionRange::Between { at_least, below },
            VersionRange::Between {
                at_least: outer_at_least,
                below: outer_below,
            },
        ) => {
            let is_inside = |bound: &Option<AgentVersion>, outer_bound: &Option<AgentVersion>| {
                outer_bound.is_none()
                    || bound == outer_bound
                    || bound.as_ref().is_some_and(|it| outer.contains(it))
            };
            is_inside(at_least, outer_at_least) && is_inside(below, outer_below)
        }
    }
}

impl OperationPattern {
    fn implies(&self, other: &Self) -> bool {
        self.step == other.step
            && (other.kind.is_none() || other.kind == self.kind)
            && (other.state.is_none() || other.state == self.state)
            && (other.reason.is_none() || other.reason == self.reason)
    }

    fn matches(&self, content: &RequestContent<'_>) -> bool {
        let is_wanted = |event: &OperationEvent| {
            event.step == self.step
                && self.state.is_none_or(|it| it == event.state)
                && (self.reason.is_none() || self.reason == event.reason)
        };
        (self.kind.is_none() || self.kind.as_ref() == content.operation_kind)
            && content.events.iter().any(is_wanted)
    }
}
