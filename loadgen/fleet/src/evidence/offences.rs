//! Links violations to the exchanges that caused them.

use std::collections::BTreeMap;
use std::sync::Arc;

use results::GROUPS_PER_TOPIC;
use results::population::AgentName;
use results::traffic::ContentKind;
use serde::{Deserialize, Serialize};

use super::store::StoredCapture;

/// Identifies an exchange of an agent, also in another process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(super) agent: AgentName,
    /// `None` if no single exchange is at fault.
    pub(super) number: Option<u64>,
    /// A phrase with the request's ID, if it has one.
    pub(super) request_id: Option<String>,
    /// Keeps the capture after the store has dropped it.
    #[serde(skip)]
    pub(super) capture: Option<Arc<StoredCapture>>,
}

impl Source {
    /// Stands for the agent's last exchanges.
    pub(crate) fn of_agent(agent: AgentName) -> Self {
        Self {
            agent,
            number: None,
            request_id: None,
            capture: None,
        }
    }

    /// A copy that does not keep the capture in memory.
    pub(crate) fn detached(&self) -> Box<Self> {
        Box::new(Self {
            capture: None,
            ..self.clone()
        })
    }

    /// Appends the request's ID to a message.
    pub(crate) fn cite(&self, message: String) -> String {
        match &self.request_id {
            Some(id) => format!("{message} ({id})"),
            None => message,
        }
    }
}

/// For each check and kind, the violations whose messages sort first. The same order chooses the
/// example in a verdict.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Offences(pub(super) Vec<OffenceGroup>);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct OffenceGroup {
    pub(super) check: String,
    /// Only the content invariants have several kinds.
    pub(super) kind: Option<ContentKind>,
    pub(super) by_message: BTreeMap<String, Source>,
}

impl Offences {
    pub(crate) fn record(
        &mut self,
        check: &str,
        kind: Option<ContentKind>,
        message: &str,
        source: &Source,
    ) {
        let is_own = |it: &OffenceGroup| it.check == check && it.kind == kind;
        let index = self.0.iter().position(is_own).unwrap_or_else(|| {
            self.0.push(OffenceGroup {
                check: check.to_owned(),
                kind,
                by_message: BTreeMap::new(),
            });
            self.0.len() - 1
        });
        let offences = &mut self.0[index].by_message;
        offences
            .entry(message.to_owned())
            .or_insert_with(|| source.clone());
        if offences.len() > GROUPS_PER_TOPIC {
            offences.pop_last();
        }
    }

    pub fn add(&mut self, other: &Self) {
        for group in &other.0 {
            for (message, source) in &group.by_message {
                self.record(&group.check, group.kind, message, source);
            }
        }
    }

    /// The captures that the offences keep in memory.
    pub fn captures(&self) -> impl Iterator<Item = Arc<StoredCapture>> {
        let sources = self.0.iter().flat_map(|it| it.by_message.values());
        sources.filter_map(|it| it.capture.clone())
    }
}
