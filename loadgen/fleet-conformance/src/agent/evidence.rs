//! The latest exchanges of a case, as HAR entries without secrets.

use fleet::evidence::Redactor;
use fleet::process::exchange::Exchange;
use fleet::process::node::Node;
use results::traffic::RecordedExchange;

use crate::exchanges::ExchangeLog;

pub(super) struct Evidence {
    log: ExchangeLog,
    sender: String,
    redactor: Option<Redactor>,
}

impl Evidence {
    pub(super) fn new(node: &Node) -> Self {
        Self {
            log: ExchangeLog::default(),
            sender: node.spec.name.to_string(),
            redactor: node.redactor(),
        }
    }

    pub(super) fn push(&mut self, exchange: &Exchange) {
        self.log.push(self.sender.clone(), exchange.as_evidence());
    }

    /// Returns the exchanges since the last call if there is a `problem`, with which the last one
    /// is marked.
    pub(super) fn take(&mut self, problem: Option<String>) -> Vec<RecordedExchange> {
        let log = std::mem::take(&mut self.log);
        match (problem, &self.redactor) {
            (Some(problem), Some(redactor)) => log.redacted(redactor, problem),
            _ => Vec::new(),
        }
    }
}
