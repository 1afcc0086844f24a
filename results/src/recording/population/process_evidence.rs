//! What a ticket about an agent process needs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::AgentName;
use crate::recording::traffic::RecordedExchange;

/// The files beside a result that have [`ProcessEvidence::exchanges`] and [`ProcessEvidence::log`].
pub const AGENT_REQUESTS_FILE: &str = "failed-agent.har";
pub const AGENT_LOG_FILE: &str = "failed-agent.log";

/// The end of an agent process's run, without secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProcessEvidence {
    pub agent: AgentName,
    /// The value of `--command`. Null if the user started the agent.
    pub command: Option<String>,
    /// The requests up to the first violated invariant, or else its last ones.
    pub exchanges: Vec<RecordedExchange>,
    /// The last lines that it printed.
    pub log: Vec<String>,
    pub has_violated_invariant: bool,
}
