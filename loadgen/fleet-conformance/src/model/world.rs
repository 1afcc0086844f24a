//! The nodes, clusters and operations of one sequence, with the IDs that the portal and the model
//! gave them.

use std::collections::BTreeMap;

use protocol::id::{AgentId, ClusterId, EnrollmentToken, OperationId};
use protocol::pbx::operation::OperationKind;
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::Instant;

use crate::message::{Keys, Request};
use crate::session;

/// A value that differs between the portal and the model.
#[derive(Clone)]
pub(super) struct Both<T> {
    pub(super) portal: T,
    pub(super) model: T,
}

impl<T> Both<T> {
    pub(super) fn same(value: T) -> Self
    where
        T: Clone,
    {
        Self {
            portal: value.clone(),
            model: value,
        }
    }

    pub(super) fn map<U>(&self, convert: impl Fn(&T) -> U) -> Both<U> {
        Both {
            portal: convert(&self.portal),
            model: convert(&self.model),
        }
    }
}

pub(super) struct Node {
    /// Its position in steps.
    pub(super) slot: usize,
    pub(super) cluster: usize,
    /// The portal's token, and the keys of the enrollment.
    pub(super) origin: session::Node,
    pub(super) model_token: EnrollmentToken,
    pub(super) agent: Option<Both<AgentId>>,
    pub(super) join_tokens: Option<u64>,
    pub(super) keys: Keys,
    /// Registered, but not yet used.
    pub(super) next_keys: Option<Keys>,
    /// Registered, and replaced by later ones before their first use.
    pub(super) abandoned_keys: Vec<Keys>,
    /// The last ones were current most recently.
    pub(super) retired_keys: Vec<Keys>,
    /// The accepted reports.
    pub(super) reports: Vec<Value>,
    pub(super) report_sequence: u64,
    pub(super) is_revoked: bool,
    pub(super) generation: u64,
    /// False after the portal accepted a report that the model rejects.
    pub(super) is_report_known: bool,
    /// Accepted requests, with their signatures.
    pub(super) accepted: Vec<SignedRequest>,
}

#[derive(Clone)]
pub(super) struct SignedRequest {
    pub(super) signed_at: Instant,
    pub(super) request: Both<Request>,
}

pub(super) struct Document {
    /// The generation that the portal gave it.
    pub(super) generation: u64,
    pub(super) body: Value,
}

pub(super) struct Cluster {
    /// The model cannot delete a cluster, so it has another ID for one that was created again.
    pub(super) id: Both<ClusterId>,
    pub(super) label: char,
    /// Each document that was set, oldest first.
    pub(super) documents: Vec<Document>,
    pub(super) leader: Option<usize>,
    /// The protocol leaves open what happens to a queue that waits for a revoked node.
    pub(super) is_queue_undefined: bool,
    pub(super) is_deleted: bool,
}

pub(super) struct Operation {
    pub(super) id: Both<OperationId>,
    pub(super) cluster: usize,
    pub(super) target: Option<usize>,
    pub(super) body: Value,
    pub(super) is_offered: bool,
    /// The acknowledged events.
    pub(super) events: Vec<Value>,
}

impl Operation {
    pub(super) fn has_steps(&self) -> bool {
        OperationKind::deserialize(&self.body["kind"]).is_ok_and(|it| !it.steps().is_empty())
    }

    pub(super) fn is_finished(&self) -> bool {
        self.events.last().is_some_and(|it| it["step"].is_null())
    }
}

/// Nodes, clusters and operations refer to each other by their index.
#[derive(Default)]
pub(super) struct World {
    /// The current node in each slot.
    pub(super) slots: BTreeMap<usize, usize>,
    pub(super) nodes: Vec<Node>,
    pub(super) clusters: Vec<Cluster>,
    pub(super) operations: Vec<Operation>,
    /// The release that the last enrollment named.
    pub(super) release: String,
}

impl World {
    pub(super) fn in_slot(&self, slot: usize) -> Option<&Node> {
        self.nodes.get(*self.slots.get(&slot)?)
    }

    pub(super) fn operations_of(
        &self,
        cluster: usize,
    ) -> impl Iterator<Item = (usize, &Operation)> {
        self.operations
            .iter()
            .enumerate()
            .filter(move |(_, it)| it.cluster == cluster)
    }

    /// The cluster's unfinished operations, oldest first.
    pub(super) fn queue(&self, cluster: usize) -> impl Iterator<Item = (usize, &Operation)> {
        self.operations_of(cluster)
            .filter(|(_, it)| !it.is_finished())
    }

    /// Whether an operation has a target other than `node` and the servers that it replaced or that
    /// replaced it.
    pub(super) fn is_for_other(&self, operation: &Operation, node: usize) -> bool {
        let slot = |node: usize| self.nodes[node].slot;
        operation.target.is_some_and(|it| slot(it) != slot(node))
    }

    /// The current keys of an enrolled agent other than `node`.
    pub(super) fn other_keys(&self, node: usize) -> Option<Keys> {
        let mut others = self.nodes.iter().enumerate();
        let (_, other) =
            others.find(|(index, it)| *index != node && it.agent.is_some() && !it.is_revoked)?;
        Some(other.keys)
    }

    pub(super) fn label(&self, node: usize) -> String {
        let slot = self.nodes[node].slot;
        let is_former = self.slots.get(&slot) != Some(&node);
        format!(
            "{}{}",
            if is_former { "the former " } else { "" },
            super::step::node_label(slot)
        )
    }

    /// Such as `operation 2 (s3.verify)`.
    pub(super) fn operation_label(&self, operation: usize) -> String {
        let kind = self.operations[operation].body["kind"].as_str();
        format!("operation {} ({})", operation + 1, kind.unwrap_or_default())
    }
}
