//! Invariant 22: an external portal offers a cluster's operations in the order in which they were
//! queued, and offers the next one after any final state.
//!
//! Both checks rely only on what agents saw, so that errors, outages and a slow portal or generator
//! cannot cause a violation.

use std::collections::BTreeMap;

use protocol::id::{ClusterId, NodeName, OperationId};
use results::Micros;
use results::population::OperationEnd;
use serde::{Deserialize, Serialize};

use super::{Findings, Recipient};
use crate::content::operations::Receipt;
use crate::evidence::offences::Source;
use results::invariant::Invariant;
use results::traffic::ContentKind;

/// How long a replica may lag behind a write.
pub(crate) const REPLICA_LAG: Micros = Micros::from_seconds(15);

/// An agent's latest run of successful syncs that offered no operation. Times are those at which a
/// request started.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct IdleSyncs {
    since: Option<Micros>,
    until: Micros,
    /// Since when these syncs have reported the node as the leader.
    leads_since: Option<Micros>,
    reports_leader: bool,
}

impl IdleSyncs {
    pub(super) fn record_report(&mut self, is_leader: bool) {
        self.reports_leader = is_leader;
    }

    pub(super) fn record_response(&mut self, started: Micros, is_idle: bool) {
        self.until = started;
        self.since = is_idle.then_some(self.since.unwrap_or(started));
        self.leads_since =
            (is_idle && self.reports_leader).then_some(self.leads_since.unwrap_or(started));
    }
}

/// An operation that the run queued.
pub(crate) struct Queued<'a> {
    pub(crate) id: &'a OperationId,
    pub(crate) kind: &'a str,
    pub(crate) cluster: &'a ClusterId,
    pub(crate) target: Option<&'a NodeName>,
    /// When the control call had returned.
    pub(crate) at: Micros,
    /// Its state at the portal, if the portal knows it.
    pub(crate) end: Option<OperationEnd>,
}

#[derive(Default)]
struct Cluster {
    servers: Vec<(Recipient, IdleSyncs)>,
    count: u64,
    /// Of the operations so far, the one that ended last.
    last_to_end: Option<EndedOperation>,
    /// The previous operation and its state.
    previous: Option<(String, Option<OperationEnd>)>,
    is_blocked: bool,
}

struct EndedOperation {
    name: String,
    /// When its agent first reported the end.
    at: Micros,
}

/// Follows the queues of all clusters. Operations must be passed in the order in which they were
/// queued.
#[derive(Default)]
pub(crate) struct Queues(BTreeMap<ClusterId, Cluster>);

impl Queues {
    /// Checks only the clusters of these agents.
    pub(super) fn new(agents: Vec<(Recipient, IdleSyncs)>) -> Self {
        let mut queues = Self::default();
        for (agent, syncs) in agents {
            let cluster = queues.0.entry(agent.cluster.clone()).or_default();
            cluster.servers.push((agent, syncs));
        }
        queues
    }

    /// Whether the portal cannot have offered an operation that was queued `at` this time, because
    /// no sync has succeeded since.
    pub(crate) fn has_had_no_sync(&self, cluster: &ClusterId, at: Micros) -> bool {
        self.0
            .get(cluster)
            .is_some_and(|it| it.servers.iter().all(|(_, syncs)| syncs.until <= at))
    }

    pub(super) fn check(
        &mut self,
        operation: &Queued<'_>,
        receipts: &[Receipt],
        findings: &mut Findings,
    ) {
        let Some(cluster) = self.0.get_mut(operation.cluster) else {
            return;
        };

        cluster.count += 1;
        let name = format!(
            "operation {} (`{}`, number {} in the queue)",
            operation.id, operation.kind, cluster.count
        );
        let receipts = || {
            receipts
                .iter()
                .filter(|it| it.agent.cluster == *operation.cluster)
        };

        let is_open = operation.end == Some(OperationEnd::Unfinished);
        let offers = receipts().filter_map(|it| Some((it.offered_at?, it)));
        if let Some((offered_at, receipt)) = offers.min_by_key(|(at, _)| *at) {
            let earlier = cluster.last_to_end.as_ref().filter(|it| it.at > offered_at);
            let violation = earlier.map(|EndedOperation { name: earlier, .. }| {
                format!(
                    "{}: wrong order: {name} was offered before {earlier} had ended",
                    receipt.agent
                )
            });
            findings.check_at(
                Invariant::OperationQueue,
                violation.map(|text| (ContentKind::OperationOrder, text)),
                receipt.offer_source.as_deref(),
            );
        } else if is_open
            && receipts().next().is_none()
            && !cluster.is_blocked
            && let Some((agent, idle)) = cluster.idle_time(operation)
            && idle > REPLICA_LAG
        {
            let previous = match &cluster.previous {
                Some((previous, Some(end))) => {
                    format!("; it follows {previous}, whose state is `{end}`")
                }
                _ => String::new(),
            };
            let violation = format!(
                "{agent}: {name} was queued, but never offered, although syncs succeeded for {idle}{previous}"
            );
            findings.check_at(
                Invariant::OperationQueue,
                Some((ContentKind::WithheldOperation, violation)),
                Some(&Source::of_agent(agent.name())),
            );
            cluster.is_blocked = true;
        }

        // A portal may also cancel or forget an operation, at a time that agents cannot see.
        let reported = receipts().filter_map(|it| it.ended_at).min();
        let ended_at = reported.or(is_open.then_some(Micros(u64::MAX)));
        if ended_at > cluster.last_to_end.as_ref().map(|it| it.at) {
            cluster.last_to_end = ended_at.map(|at| EndedOperation {
                name: name.clone(),
                at,
            });
        }
        cluster.previous = Some((name, operation.end));
    }
}

impl Cluster {
    /// The server that should have received the operation, and for how long no server of the
    /// cluster was offered any.
    fn idle_time(&self, operation: &Queued<'_>) -> Option<(&Recipient, Micros)> {
        let mut from = operation.at;
        let mut until = Micros(u64::MAX);
        for (_, syncs) in &self.servers {
            from = from.max(syncs.since?);
            until = until.min(syncs.until);
        }
        // A portal may hold an operation without a target until a server leads.
        let (agent, eligible_since) =
            self.servers
                .iter()
                .find_map(|(agent, syncs)| match operation.target {
                    Some(target) => (*target == agent.node).then_some((agent, from)),
                    None => Some((agent, syncs.leads_since?)),
                })?;
        Some((agent, until.since(from.max(eligible_since))))
    }
}

#[cfg(test)]
mod tests {
    use OperationEnd::{Failed, Succeeded, Unfinished};

    use super::*;

    /// Each operation has its state, and the seconds at which it was offered and ended.
    type Row = (OperationEnd, Option<u64>, Option<u64>);

    fn violations(operations: &[Row], idle_seconds: [u64; 2], is_leader: bool) -> String {
        let agent = Recipient {
            cluster: "c".parse().unwrap(),
            node: "n".parse().unwrap(),
        };
        let mut syncs = IdleSyncs::default();
        syncs.record_report(is_leader);
        for second in idle_seconds {
            syncs.record_response(Micros::from_seconds(second), true);
        }
        let mut queues = Queues::new(vec![(agent.clone(), syncs)]);
        let mut findings = Findings::default();
        for (number, (end, offered, ended)) in (1..).zip(operations) {
            let id: OperationId = format!("op_{number}").parse().unwrap();
            let receipt = offered.map(|offered| Receipt {
                offered_at: Some(Micros::from_seconds(offered)),
                ended_at: ended.map(Micros::from_seconds),
                ..Receipt::new(&agent, &id)
            });
            let operation = Queued {
                id: &id,
                kind: "k",
                cluster: &agent.cluster,
                target: None,
                at: Micros::ZERO,
                end: Some(*end),
            };
            queues.check(&operation, receipt.as_slice(), &mut findings);
        }
        findings.reports().flat_map(|it| it.broken).collect()
    }

    // Invariant 22.
    #[test]
    fn operation_waits_for_all_earlier_ones() {
        let second = (Succeeded, Some(3), Some(4));
        for (first, is_wrong) in [
            ((Failed, Some(1), Some(2)), false),
            ((Failed, None, None), false),
            ((Succeeded, Some(5), Some(6)), true),
            ((Succeeded, Some(1), Some(6)), true),
            ((Unfinished, None, None), true),
        ] {
            let text = violations(&[first, second], [7, 8], true);
            assert_eq!(
                text.contains("wrong order: operation op_2"),
                is_wrong,
                "{first:?}"
            );
        }
    }

    // Invariant 22.
    #[test]
    fn queue_is_blocked_only_if_idle_syncs_outlast_the_lag() {
        let operations = [(Failed, Some(1), Some(2)), (Unfinished, None, None)];
        assert_eq!(violations(&operations, [3, 18], true), "");
        assert_eq!(violations(&operations, [3, 19], false), "");
        let text = violations(&operations, [3, 19], true);
        assert!(
            text.contains("never offered") && text.ends_with("`failed`"),
            "{text}"
        );
    }
}
