//! The histories of the agents that failed expectations name, as values for the HTML template.

use results::Micros;
use results::RunResult;
use results::population::{AgentHistory, HistoryEvent};
use serde_json::{Value, json};

/// One entry for each expectation that has histories, or else one for an affected agent.
pub(crate) fn by_expectation(result: &RunResult) -> Vec<Value> {
    let event =
        |it: &HistoryEvent| json!({"time": it.time(), "kind": it.kind, "text": it.to_string()});
    let history = |agent: &AgentHistory| {
        let events: Vec<_> = agent.events.iter().map(event).collect();
        json!({"title": agent.title(), "events": events})
    };
    let failed = result
        .expectations
        .iter()
        .filter(|it| !it.histories().is_empty());
    let example = result.details.affected_agent.iter().map(|it| {
        let title = if it.since == Micros::ZERO {
            "The agent of --history"
        } else {
            "The agent whose request failed first"
        };
        json!({"expectation": title, "agents": [history(&it.history)]})
    });
    failed
        .map(|expectation| {
            let agents: Vec<_> = expectation.histories().iter().map(history).collect();
            json!({"expectation": expectation.text, "agents": agents})
        })
        .chain(example)
        .collect()
}
