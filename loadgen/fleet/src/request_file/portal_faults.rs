//! Finds the faults that the embedded portal injected into a request.
//!
//! An agent has one request in flight at a time, so the sender and the time identify a request.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::outcome::Outcome;
use results::Micros;
use results::population::AgentName;
use serde::{Deserialize, Serialize};

use crate::request_file::row::Row;

/// The portal's rules have times in whole milliseconds.
const ROUNDING: Micros = Micros::from_ms(2);
/// How long the portal may take to open its port again.
const REOPENING: Micros = Micros::from_seconds(1);

/// The faults that the embedded portal has logged since it was last asked.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PortalFaults {
    /// In time order.
    pub requests: Vec<RequestFault>,
    /// Whether entries are missing from `requests`.
    pub has_overflowed: bool,
    /// The current and the recent rules, the oldest first.
    pub connections: Vec<ConnectionFault>,
}

/// The rules that applied to a request at a time. The request's last entry is the valid one.
#[derive(Debug, Serialize, Deserialize)]
pub struct RequestFault {
    pub sender: RequestSender,
    pub at: Micros,
    pub endpoint: Endpoint,
    pub rules: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RequestSender {
    /// The sender of a signed request. A portal that has lost its data knows no more than this.
    Agent(AgentId),
    /// The sender of an enrollment or a check-in.
    Node(AgentName),
}

/// A rule that acts before the portal knows the agent. It is named in each request that fails in
/// one of its ways while it is active.
#[derive(Debug, Serialize, Deserialize)]
pub struct ConnectionFault {
    pub rule: String,
    pub outcomes: Vec<Outcome>,
    pub from: Micros,
    pub until: Option<Micros>,
}

/// The logged faults whose requests may still get a row.
#[derive(Debug, Default)]
pub(crate) struct FaultIndex {
    by_sender: BTreeMap<RequestSender, Vec<RequestFault>>,
    connections: Vec<ConnectionFault>,
}

impl FaultIndex {
    pub(crate) fn add(&mut self, faults: PortalFaults) {
        self.connections = faults.connections;
        for fault in faults.requests {
            let sender = fault.sender.clone();
            self.by_sender.entry(sender).or_default().push(fault);
        }
    }

    /// Adds the portal's faults to a row, unless it already names some.
    pub(crate) fn annotate(&self, row: &mut Row) {
        if row.observed.faults.is_empty() {
            row.observed.faults = match self.request_fault(row) {
                Some(fault) => fault.rules.clone(),
                None => Vec::from_iter(self.connection_fault(row).map(|it| it.rule.clone())),
            };
        }
    }

    /// Call this after annotating the rows that ended by `time`. Of a sender's entries up to then,
    /// only the last can belong to a request without a row.
    pub(crate) fn prune(&mut self, time: Micros) {
        for faults in self.by_sender.values_mut() {
            let earlier = faults.partition_point(|fault| fault.at <= time);
            faults.drain(..earlier.saturating_sub(1));
        }
    }

    fn request_fault(&self, row: &Row) -> Option<&RequestFault> {
        if self.by_sender.is_empty() {
            return None;
        }
        let sender = match row.endpoint {
            Endpoint::Enroll | Endpoint::CheckIn => RequestSender::Node(AgentName {
                cluster: row.agent.cluster.to_string(),
                node: row.agent.node.to_string(),
            }),
            Endpoint::Sync | Endpoint::Events | Endpoint::Manifest | Endpoint::RotateKey => {
                RequestSender::Agent(row.agent.id.clone()?)
            }
        };
        let faults = self.by_sender.get(&sender)?;
        let before_end = &faults[..faults.partition_point(|fault| fault.at <= row.ended)];
        before_end
            .last()
            .filter(|fault| fault.at >= row.sent && fault.endpoint == row.endpoint)
    }

    fn connection_fault(&self, row: &Row) -> Option<&ConnectionFault> {
        self.connections.iter().rfind(|fault| {
            fault.outcomes.contains(&row.outcome)
                && fault.from <= row.ended + ROUNDING
                && fault
                    .until
                    .is_none_or(|until| row.sent <= until + REOPENING)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::row::tests::sync;
    use super::*;

    fn entry(agent: &str, at_ms: u64, rules: &[&str]) -> RequestFault {
        RequestFault {
            sender: RequestSender::Agent(agent.parse().unwrap()),
            at: Micros::from_ms(at_ms),
            endpoint: Endpoint::Sync,
            rules: rules.iter().map(ToString::to_string).collect(),
        }
    }

    fn faults_of(index: &FaultIndex, mut row: Row) -> String {
        index.annotate(&mut row);
        row.observed.faults.join(";")
    }

    #[test]
    fn request_gets_its_own_last_entry() {
        let mut index = FaultIndex::default();
        index.add(PortalFaults {
            requests: vec![
                entry("agt_1", 11, &["slow", "without-effect"]),
                entry("agt_1", 19, &["slow"]),
                entry("agt_2", 35, &["other-agent"]),
                entry("agt_1", 51, &["hang"]),
            ],
            ..PortalFaults::default()
        });
        assert_eq!(faults_of(&index, sync(0, 9)), "");
        assert_eq!(faults_of(&index, sync(10, 20)), "slow");
        assert_eq!(faults_of(&index, sync(30, 40)), "");

        index.prune(Micros::from_seconds(1));
        assert!(index.by_sender.values().all(|faults| faults.len() == 1));
        assert_eq!(faults_of(&index, sync(50, 30_050)), "hang");
    }

    #[test]
    fn connection_rule_is_named_only_for_its_failures_in_its_time() {
        let mut index = FaultIndex::default();
        index.add(PortalFaults {
            connections: vec![ConnectionFault {
                rule: "down".to_owned(),
                outcomes: vec![Outcome::ConnectRefused],
                from: Micros::from_seconds(1),
                until: Some(Micros::from_seconds(2)),
            }],
            ..PortalFaults::default()
        });
        let refused = |at_ms| Row {
            outcome: Outcome::ConnectRefused,
            ..sync(at_ms, at_ms)
        };
        assert_eq!(faults_of(&index, refused(1_500)), "down");
        assert_eq!(faults_of(&index, sync(1_500, 1_501)), "");
        assert_eq!(faults_of(&index, refused(500)), "");
        assert_eq!(faults_of(&index, refused(5_000)), "");
    }
}
