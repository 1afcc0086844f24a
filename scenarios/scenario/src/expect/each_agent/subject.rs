//! Ties the reaction to a step to that step's own operation or document.

use protocol::endpoint::Endpoint;
use protocol::id::Generation;
use protocol::pbx::sync::DocumentResult;

use super::EachAgent;
use crate::expect::each_agent::pattern::RequestPattern;
use crate::format::raw;

/// What a step gives to an agent, and the reaction is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    Operation,
    Document,
}

impl Subject {
    /// The subject of a reaction to a step with this action.
    pub(super) fn of(action: &raw::Action, reaction: &RequestPattern) -> Option<Self> {
        match action {
            raw::Action::Operation(queued) => {
                let kind = &queued.kind.valid()?.value;
                // A reaction that names another kind is expressly about another operation.
                let is_own = match &reaction.operation {
                    Some(pattern) => pattern.kind.as_ref().is_none_or(|it| it == kind),
                    None => reaction.endpoint == Some(Endpoint::Events),
                };
                is_own.then_some(Self::Operation)
            }
            raw::Action::SetDocument(_)
            | raw::Action::ChangeDocument(_)
            | raw::Action::SetSite(_) => reaction.document.map(|_| Self::Document),
            _ => None,
        }
    }
}

/// What a sync or a check-in reports about the agent's documents.
#[derive(Debug, Clone, Copy)]
pub struct DocumentStatus {
    /// The newest document that was set for the agent.
    pub newest: Option<Generation>,
    /// The document that `result` is about.
    pub seen: Option<Generation>,
    pub applied: Option<Generation>,
    pub result: DocumentResult,
}

/// The document that a step has set for one agent.
#[derive(Debug, Clone, Copy)]
pub struct StepDocument {
    generation: Option<Generation>,
    has_failed: bool,
}

impl StepDocument {
    pub fn new(generation: Option<Generation>) -> Self {
        Self {
            generation,
            has_failed: false,
        }
    }

    /// Reads a report, and returns the result that it shows for this document.
    pub fn read(&mut self, rule: &EachAgent, status: DocumentStatus) -> Option<DocumentResult> {
        // A fault can lower the generation of this document, so the number does not identify a
        // stale one.
        if status.result == DocumentResult::StaleDocument {
            return Some(status.result);
        }
        if status.seen < self.generation {
            return None;
        }

        if status.seen.min(status.newest) > self.generation {
            // A correct agent skips a document that is replaced at once. As for `convergence`, the
            // later one then counts.
            let is_superseded =
                rule.requires_reaction() && !self.has_failed && status.applied > self.generation;
            let is_applied = status.applied == self.generation || is_superseded;
            return is_applied.then_some(DocumentResult::Applied);
        }

        match status.result {
            DocumentResult::Applied if status.applied < self.generation => {
                return Some(DocumentResult::Pending);
            }
            DocumentResult::Applied => self.has_failed = false,
            DocumentResult::Pending | DocumentResult::StaleDocument => {}
            DocumentResult::ManifestRejected
            | DocumentResult::UnsealedSecret
            | DocumentResult::UnopenableSecret
            | DocumentResult::Failed => self.has_failed = true,
        }
        Some(status.result)
    }
}
