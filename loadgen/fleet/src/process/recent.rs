//! The latest exchanges of an agent process, as evidence for a failed run.

use std::collections::VecDeque;

use agent_drive::secrets::mask_command;
use results::population::{AgentName, ProcessEvidence};

use super::Event;
use super::exchange::Exchange;
use super::monitor::Checks;
use super::node::Node;

const EXCHANGES_MAX: usize = 12;
const LOG_LINES_MAX: usize = 200;

#[derive(Default)]
pub(crate) struct RecentExchanges {
    exchanges: VecDeque<Box<Exchange>>,
    /// After a violation, the exchanges that led to it are kept.
    has_violated_invariant: bool,
    /// The latest exchange, if it came after a violation.
    later: Option<Box<Exchange>>,
}

impl RecentExchanges {
    pub(crate) fn push(&mut self, event: Event, checks: &Checks) {
        match event {
            Event::Exchange(exchange) if self.has_violated_invariant => self.later = Some(exchange),
            Event::Exchange(exchange) => {
                if self.exchanges.len() == EXCHANGES_MAX {
                    self.exchanges.pop_front();
                }
                self.exchanges.push_back(exchange);
            }
            Event::Started | Event::Exited(_) | Event::Printed => {}
        }
        self.has_violated_invariant |= checks.0.iter().any(|(_, violation)| violation.is_some());
    }

    /// The latest exchange, if the agent still waits for its response.
    pub(crate) fn awaited(&self) -> Option<&Exchange> {
        let latest = self.later.as_ref().or(self.exchanges.back())?;
        latest.is_awaited().then_some(latest)
    }

    pub(crate) fn evidence(
        &self,
        agent: AgentName,
        command: Option<&str>,
        node: &Node,
    ) -> ProcessEvidence {
        let redactor = node.redactor();
        let sender = agent.to_string();
        let record =
            |exchange: &Exchange| Some(redactor.as_ref()?.record(&exchange.as_evidence(), &sender));
        ProcessEvidence {
            command: command.map(mask_command),
            exchanges: self.exchanges.iter().filter_map(|it| record(it)).collect(),
            log: node.output.pipe.last_lines(LOG_LINES_MAX),
            has_violated_invariant: self.has_violated_invariant,
            agent,
        }
    }
}
