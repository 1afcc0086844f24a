//! The HTTP clients of a live run, and what they negotiated with the target.

use std::collections::BTreeMap;

use protocol::client::{HttpClient, HttpVersion};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::text::pluralize;

/// What each client did in the whole run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Clients(pub BTreeMap<HttpClient, ClientCounts>);

/// The requests of the agents that use one client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct ClientCounts {
    /// The requests that got a connection to the target, by its protocol.
    pub requests: BTreeMap<HttpVersion, u64>,
    /// The responses that the client decompressed.
    pub gzip_responses: u64,
    /// The requests that the client sent again, because the server reported over HTTP/2 that it had
    /// not processed them.
    pub resent_requests: u64,
}

impl Clients {
    pub fn add(&mut self, other: &Self) {
        for (client, theirs) in &other.0 {
            let ours = self.0.entry(*client).or_default();
            for (version, count) in &theirs.requests {
                *ours.requests.entry(*version).or_default() += count;
            }
            ours.gzip_responses += theirs.gzip_responses;
            ours.resent_requests += theirs.resent_requests;
        }
    }

    /// One line for each client, such as `client: go over HTTP/2; 40 responses in gzip`.
    pub fn lines(&self) -> Vec<String> {
        self.0
            .iter()
            .map(|(client, counts)| format!("client: {client}{}", counts.describe()))
            .collect()
    }
}

impl ClientCounts {
    fn describe(&self) -> String {
        let versions: Vec<_> = self
            .requests
            .iter()
            .map(|(version, count)| match self.requests.len() {
                1 => version.to_string(),
                _ => format!("{version} ({})", pluralize(*count, "request")),
            })
            .collect();
        let mut text = if versions.is_empty() {
            ", which made no connection".to_owned()
        } else {
            format!(" over {}", versions.join(" and "))
        };
        if self.gzip_responses > 0 {
            let responses = pluralize(self.gzip_responses, "response");
            text.push_str(&format!("; {responses} in gzip"));
        }
        if self.resent_requests > 0 {
            let requests = pluralize(self.resent_requests, "unprocessed request");
            text.push_str(&format!("; {requests} sent again"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn clients(value: serde_json::Value) -> Clients {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn lines_name_each_client_and_protocol_of_all_shards() {
        let mut sum = clients(json!({"default": {}}));
        assert_eq!(sum.lines(), ["client: default, which made no connection"]);
        sum.add(&clients(json!({
            "default": {"requests": {"HTTP/1.1": 5}},
            "go": {"requests": {"HTTP/2": 3}, "gzip_responses": 2},
        })));
        assert_eq!(
            sum.lines(),
            [
                "client: default over HTTP/1.1",
                "client: go over HTTP/2; 2 responses in gzip"
            ]
        );
        sum.add(&clients(json!({
            "go": {"requests": {"HTTP/1.1": 1, "HTTP/2": 4}, "resent_requests": 1},
        })));
        assert_eq!(
            sum.lines()[1],
            "client: go over HTTP/1.1 (1 request) and HTTP/2 (7 requests); 2 responses in gzip; 1 unprocessed request sent again"
        );
    }
}
