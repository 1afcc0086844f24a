//! The latest exchanges of a case, as HAR entries without secrets.

use agent_drive::transport::{RawResponse, TimeoutMode};
use fleet::evidence::{Capture, Redactor};
use fleet::process::exchange::Exchange;
use fleet::process::node::Node;
use fleet::targets::address::TargetAddress;
use http::HeaderMap;
use protocol::dialect::Dialect;
use results::traffic::RecordedExchange;

use crate::exchanges::ExchangeLog;

pub(super) struct Evidence {
    log: ExchangeLog,
    sender: String,
    address: TargetAddress,
    dialect: Dialect,
}

impl Evidence {
    pub(super) fn new(node: &Node, ca_pem: Option<String>) -> Self {
        Self {
            log: ExchangeLog::default(),
            sender: node.spec.name.to_string(),
            address: TargetAddress {
                url: node.url().to_owned(),
                // The captured paths are complete, as a Manager's are.
                is_manager: true,
                ca_pem,
                release_keys: Vec::new(),
                api_key: None,
            },
            dialect: node.dialect.clone(),
        }
    }

    pub(super) fn push(&mut self, exchange: &Exchange) {
        let entry = &exchange.entry;
        let messages = &exchange.messages;
        let request = agent_drive::transport::Exchange {
            method: entry.method.clone(),
            path: &entry.target,
            headers: messages.headers.clone(),
            body: messages.body.clone(),
            timeout_mode: TimeoutMode::Whole,
        };
        let response = messages
            .response
            .as_ref()
            .filter(|_| !exchange.is_lost())
            .map(|encoded| {
                let mut headers = HeaderMap::new();
                encoded.append_headers(&mut headers);
                RawResponse {
                    status: encoded.status,
                    headers,
                    body: encoded.body.clone().into(),
                }
            });
        let capture = Capture::of_request(&request, entry.at).finish(
            exchange.ended.saturating_sub(exchange.began).into(),
            response.ok_or_else(|| format!("ended `{}`", exchange.outcome)),
        );
        self.log.push(self.sender.clone(), capture);
    }

    /// Returns the exchanges since the last call if there is a `problem`, with which the last one
    /// is marked.
    pub(super) fn take(&mut self, problem: Option<String>) -> Vec<RecordedExchange> {
        let log = std::mem::take(&mut self.log);
        if let Some(problem) = problem
            && let Ok(transport) = self.address.transport()
        {
            return log.redacted(&Redactor::new(&transport, &self.dialect), problem);
        }
        Vec::new()
    }
}
