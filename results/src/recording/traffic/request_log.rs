//! A bounded log of failed and slow requests.

use std::cmp::Reverse;

use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, NodeName};
use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;
use protocol::outcome::Outcome;

const PER_KIND: usize = 20;
const FAILED_MAX: usize = 200;

/// Requests that carried an ID. Injected failures are left out.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RequestLog {
    /// The first 20 failures of each endpoint, outcome and status, and at most 200.
    pub failed: Vec<LoggedRequest>,
    /// The 20 slowest successes, slowest first.
    pub slowest: Vec<LoggedRequest>,
}

/// One request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LoggedRequest {
    #[serde(flatten)]
    pub trace: RequestTrace,
    /// Null before the enrollment.
    pub agent_id: Option<AgentId>,
    pub node: NodeName,
    #[serde(default)]
    pub cluster: Option<ClusterId>,
    pub endpoint: Endpoint,
    pub outcome: Outcome,
    pub duration_us: Micros,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RequestTrace {
    /// When it was sent, by the generator's clock.
    pub at: Timestamp,
    /// Also the trace ID in `traceparent`.
    pub request_id: String,
    /// The ID in the response, if it is another one.
    pub portal_request_id: Option<String>,
    pub status: Option<u16>,
}

impl RequestLog {
    pub fn record(&mut self, request: LoggedRequest) {
        if request.outcome.is_success() {
            insert_sorted(&mut self.slowest, request, |it| Reverse(it.duration_us));
            self.slowest.truncate(PER_KIND);
            return;
        }
        let kind = |it: &LoggedRequest| (it.endpoint, it.outcome, it.trace.status);
        let new = kind(&request);
        let mut count = 0;
        insert_sorted(&mut self.failed, request, |it| it.trace.at);
        self.failed.retain(|logged| {
            if kind(logged) != new {
                return true;
            }
            count += 1;
            count <= PER_KIND
        });
        self.failed.truncate(FAILED_MAX);
    }

    pub fn add(&mut self, other: Self) {
        for request in other.failed.into_iter().chain(other.slowest) {
            self.record(request);
        }
    }
}

/// The ID breaks ties, so that the order of merging does not matter.
fn insert_sorted<K: Ord>(
    list: &mut Vec<LoggedRequest>,
    new: LoggedRequest,
    key: fn(&LoggedRequest) -> K,
) {
    let at = list
        .partition_point(|it| (key(it), &it.trace.request_id) < (key(&new), &new.trace.request_id));
    list.insert(at, new);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_first_failures_of_each_kind_and_slowest_successes() {
        let mut logs = [RequestLog::default(), RequestLog::default()];
        for number in 0..1_000_u16 {
            let trace = RequestTrace {
                at: Timestamp::from_unix_ms(number.into()),
                request_id: number.to_string(),
                portal_request_id: None,
                status: None,
            };
            let outcome = match number {
                0..500 => Outcome::Reset,
                999 => Outcome::Tls,
                _ => Outcome::Ok,
            };
            logs[usize::from(number % 2)].record(LoggedRequest {
                trace,
                agent_id: None,
                node: "n".parse().unwrap(),
                cluster: None,
                endpoint: Endpoint::Sync,
                outcome,
                duration_us: Micros(number.into()),
            });
        }
        let [mut log, other] = logs;
        log.add(other);
        let numbers =
            |list: &[LoggedRequest]| list.iter().map(|it| it.duration_us.0).collect::<Vec<_>>();
        assert_eq!(
            numbers(&log.failed),
            (0..20).chain([999]).collect::<Vec<_>>()
        );
        assert_eq!(numbers(&log.slowest), (979..999).rev().collect::<Vec<_>>());
    }
}
