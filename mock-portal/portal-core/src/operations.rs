//! A cluster's operation queue. One operation at a time is offered to its target until its final
//! event arrives (OPS-1, OPS-8, OPS-9, OPS-10).
//!
//! The portal does not model the effect of an operation on a node. It stores only the kind, the
//! parameters and the received events.

use std::fmt;

use protocol::id::{AgentId, ClusterId, NodeName, OperationId, ReleaseVersion};
use protocol::json::RawJson;
use protocol::mutant;
use protocol::pbx::operation::{
    Consent, EventState, EventsResponse, NoParams, OperationEvent, OperationEvents, OperationKind,
    OperationOffer, Params, ParamsError,
};
use protocol::problem::ProblemCode;
use protocol::seal::{OVERHEAD_BYTES, Sealed, SealingPublicKey};
use protocol::time::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::clock::PortalInstant;
use crate::control::{OperationStatus, OperationView};
use crate::identities::Agent;
use crate::response::Rejection;
use crate::seals::Sealer;
use crate::secret::ClearOrSealed;
use crate::state::{Change, Cluster, ShardState, Transaction};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Operation {
    pub(crate) cluster: ClusterId,
    pub(crate) kind: OperationKind,
    pub(crate) target: Option<NodeName>,
    pub(crate) params: ClearParams,
    pub(crate) consent: Option<Consent>,
    pub(crate) made_at: Timestamp,
    /// The agent that the operation was delivered to. Only that agent's events are accepted.
    pub(crate) handed_to: Option<AgentId>,
    pub(crate) handed_out_at: Option<Timestamp>,
    pub(crate) events: Vec<OperationEvent>,
    pub(crate) not_stored: DiscardedEvents,
    pub(crate) ended_at: Option<Timestamp>,
}

/// Counts of events that were received but not stored (OPS-8).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardedEvents {
    /// Duplicates that equal the stored event with the same sequence number.
    pub repeats: u64,
    /// Duplicates that differ from the stored event with the same sequence number.
    pub different_repeats: u64,
    /// Those of the different duplicates that contradict the stored event.
    #[serde(default)]
    pub conflicting_repeats: u64,
    /// Events that arrived while earlier ones were missing.
    pub beyond_a_gap: u64,
}

/// Operation parameters as supplied, with plaintext secrets. The `Debug` output is redacted.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClearParams(RawJson);

impl ClearParams {
    pub(crate) fn new(raw: RawJson) -> Self {
        Self(raw)
    }

    /// Empty parameters: `{}`.
    pub(crate) fn none() -> Self {
        Self(Params::AgentRotateKey(NoParams {}).to_raw())
    }

    /// The parameters as supplied. Use this only for kinds without secrets.
    pub(crate) fn raw(&self) -> RawJson {
        self.0.clone()
    }

    /// Validates the sealed form of the parameters against `kind`. Returns the unknown fields,
    /// which agents ignore (WIRE-5).
    pub(crate) fn check(&self, kind: &OperationKind) -> Result<Vec<String>, ParamsError> {
        let dummy = Sealed::from_bytes([0; OVERHEAD_BYTES]);
        let offer = OperationOffer {
            id: OperationId::new("op_checked").expect("the operation ID is valid"),
            kind: kind.clone(),
            target: NodeName::new("checked").expect("the node name is valid"),
            params: self.seal(kind, &mut |_| dummy.clone()),
            consent: None,
        };
        offer.ignored_params()
    }

    /// The target release, if `kind` is a cluster upgrade.
    pub(crate) fn release(&self, kind: &OperationKind) -> Option<ReleaseVersion> {
        let params: Value = serde_json::from_str(self.0.get()).ok()?;
        let release = params
            .get("release")
            .filter(|_| *kind == OperationKind::ClusterUpgrade);
        release?.as_str()?.parse().ok()
    }

    /// Replaces each of the kind's secret parameters that is a string with a sealed box.
    pub(crate) fn seal(
        &self,
        kind: &OperationKind,
        seal: &mut impl FnMut(&ClearOrSealed) -> Sealed,
    ) -> RawJson {
        let mut params: Value = serde_json::from_str(self.0.get()).unwrap_or_default();
        for path in kind.secrets() {
            let secret = path
                .iter()
                .try_fold(&mut params, |value, name| value.get_mut(*name));
            if let Some(secret) = secret
                && let Value::String(clear) = secret
            {
                let sealed = seal(&ClearOrSealed::from(clear.as_str()));
                *secret = serde_json::to_value(sealed).expect("a sealed box always serializes");
            }
        }
        RawJson::of(&params)
    }
}

impl PartialEq for ClearParams {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

impl fmt::Debug for ClearParams {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ClearParams(redacted)")
    }
}

/// The operation to offer in an agent's sync response: the cluster's first unfinished one, if it
/// targets this agent (OPS-9). An operation without a target is assigned one here (OPS-10).
pub(crate) fn next_offer(
    tx: &mut Transaction<'_>,
    sealer: &mut Sealer,
    agent_id: &AgentId,
    recipient: &SealingPublicKey,
    now: PortalInstant,
) -> Option<OperationOffer> {
    let agent = tx.agent(agent_id)?;
    let cluster = tx.state().clusters.get(&agent.cluster)?;
    let targets_agent = |id: &&OperationId| {
        let operation = tx.state().operations.get(*id);
        operation.is_some_and(|operation| operation.target.as_ref() == Some(&agent.node_name))
    };
    let id = if mutant!("hands-out-two-at-once") {
        cluster.queue.iter().find(targets_agent)
    } else {
        cluster.queue.front()
    };
    let id = id?.clone();

    let target = match &tx.state().operations.get(&id)?.target {
        Some(target) => target.clone(),
        None => {
            let chosen = choose_target(tx.state(), cluster)?;
            if chosen != agent.node_name {
                return None;
            }
            tx.apply(Change::OperationTargeted {
                operation: id.clone(),
                target: chosen.clone(),
            });
            chosen
        }
    };

    let agent = tx.agent(agent_id)?;
    let cluster = tx.state().clusters.get(&agent.cluster)?;
    let is_target = agent_of_node(tx.state(), cluster, &target) == Some(agent_id);
    if !is_target && !mutant!("hands-one-out-to-all") {
        return None;
    }

    if tx.state().operations.get(&id)?.handed_to.as_ref() != Some(agent_id) {
        tx.apply(Change::OperationHandedOut {
            operation: id.clone(),
            agent: agent_id.clone(),
            at: now.time,
        });
    }

    let operation = tx.state().operations.get(&id)?;
    let params = sealer.params(agent_id, recipient, &id, operation);
    Some(OperationOffer {
        id,
        kind: operation.kind.clone(),
        target,
        params,
        consent: operation.consent.clone(),
    })
}

/// Chooses the target of an untargeted operation (OPS-10). Revoked agents are excluded. In order of
/// preference:
///
/// 1. The node whose last report says that it is the leader, or of several the one that reported
///    last.
/// 2. The most recent former leader.
/// 3. The node that enrolled first.
fn choose_target(state: &ShardState, cluster: &Cluster) -> Option<NodeName> {
    let agents = || {
        cluster
            .agents
            .iter()
            .filter_map(|id| state.agents.get(id))
            .filter(|agent| !agent.is_revoked())
    };
    let report_order = |agent: &&Agent| agent.last_report.as_ref().map(|received| received.order);
    let leader = agents()
        .filter(|agent| agent.is_leader())
        .max_by_key(report_order);
    let former_leader = || {
        agents()
            .filter(|agent| agent.last_led.is_some())
            .max_by_key(|agent| agent.last_led)
    };
    let chosen = leader.or_else(former_leader).or_else(|| agents().next());
    chosen.map(|agent| agent.node_name.clone())
}

/// The node's most recently enrolled, unrevoked agent. A new token means that the server was
/// replaced.
fn agent_of_node<'a>(
    state: &ShardState,
    cluster: &'a Cluster,
    node: &NodeName,
) -> Option<&'a AgentId> {
    cluster.agents.iter().rev().find(|id| {
        state
            .agents
            .get(*id)
            .is_some_and(|agent| !agent.is_revoked() && agent.node_name == *node)
    })
}

/// Handles a parsed `POST /operations/{id}/events` (OPS-8).
pub(crate) fn accept_events(
    tx: &mut Transaction<'_>,
    agent_id: &AgentId,
    id: &OperationId,
    events: &OperationEvents,
    now: PortalInstant,
) -> Result<EventsResponse, Box<Rejection>> {
    let operation = tx
        .state()
        .operations
        .get(id)
        .filter(|operation| operation.handed_to.as_ref() == Some(agent_id));
    let Some(operation) = operation else {
        let expected = "an operation assigned to this agent";
        return Err(Rejection::new(
            ProblemCode::NotFound,
            "SIGN-6",
            expected,
            format!("operation {id}"),
        ));
    };
    let (mut stored, discarded) = classify_events(operation, events.events());
    let accepted_sequence = (operation.events.len() + stored.len()) as u64;
    stored.retain(|event| !event.is_final() || !mutant!("loses-a-result"));
    if !stored.is_empty() || discarded != DiscardedEvents::default() {
        tx.apply(Change::EventsTaken {
            operation: id.clone(),
            at: now.time,
            stored,
            not_stored: discarded,
        });
    }
    Ok(EventsResponse { accepted_sequence })
}

/// Separates the events that continue the stored sequence from duplicates and events after a gap.
/// Stored events are numbered from 1 without gaps, so their count is the acknowledged sequence
/// number.
fn classify_events(
    operation: &Operation,
    events: &[OperationEvent],
) -> (Vec<OperationEvent>, DiscardedEvents) {
    let mut stored: Vec<OperationEvent> = Vec::new();
    let mut discarded = DiscardedEvents::default();
    for event in events {
        let stored_count = (operation.events.len() + stored.len()) as u64;
        if event.sequence > stored_count + 1 {
            discarded.beyond_a_gap += 1;
        } else if event.sequence == stored_count + 1 || mutant!("stores-what-came-before") {
            stored.push(event.clone());
        } else {
            let index = (event.sequence - 1) as usize;
            let first = operation
                .events
                .get(index)
                .or_else(|| stored.get(index - operation.events.len()));
            if first == Some(event) {
                discarded.repeats += 1;
            } else {
                discarded.different_repeats += 1;
                let is_conflict = first.is_none_or(|first| contradicts(first, event));
                discarded.conflicting_repeats += u64::from(is_conflict);
            }
        }
    }
    (stored, discarded)
}

/// An agent that resends a final event may change its time, message and log, and omit its details
/// (OPS-8). A step event that differs shows that the step has run again.
fn contradicts(first: &OperationEvent, repeat: &OperationEvent) -> bool {
    fn differ<T: PartialEq>(first: Option<&T>, repeat: Option<&T>) -> bool {
        first
            .zip(repeat)
            .is_some_and(|(first, repeat)| first != repeat)
    }

    !first.is_final()
        || first.step != repeat.step
        || first.state != repeat.state
        || differ(first.reason.as_ref(), repeat.reason.as_ref())
        || differ(first.result.as_ref(), repeat.result.as_ref())
}

impl Operation {
    /// The first operation-level final event, which ended the operation.
    pub(crate) fn final_event(&self) -> Option<&OperationEvent> {
        self.events.iter().find(|event| event.is_final())
    }

    pub(crate) fn status(&self) -> OperationStatus {
        match self.final_event().map(|event| event.state) {
            Some(EventState::Succeeded) => OperationStatus::Succeeded,
            Some(EventState::Unsupported) => OperationStatus::Unsupported,
            Some(EventState::Refused) => OperationStatus::Refused,
            Some(EventState::Failed | EventState::Started) => OperationStatus::Failed,
            None if !self.events.is_empty() => OperationStatus::Running,
            None if self.handed_to.is_some() => OperationStatus::HandedOut,
            None => OperationStatus::Queued,
        }
    }

    /// The operation's representation in the control API.
    pub(crate) fn view(&self, id: &OperationId) -> OperationView {
        let last = self.final_event();
        OperationView {
            id: id.clone(),
            cluster_id: self.cluster.clone(),
            kind: self.kind.clone(),
            target: self.target.clone(),
            agent: self.handed_to.clone(),
            state: self.status(),
            step: self.events.iter().rev().find_map(|event| event.step),
            reason: last.and_then(|event| event.reason.clone()),
            result: last.and_then(|event| event.result.clone()),
            accepted_sequence: self.events.len() as u64,
            events: self.events.clone(),
            repeats: self.not_stored.repeats,
            different_repeats: self.not_stored.different_repeats,
            conflicting_repeats: self.not_stored.conflicting_repeats,
            beyond_a_gap: self.not_stored.beyond_a_gap,
            made_at: self.made_at,
            handed_out_at: self.handed_out_at,
            ended_at: self.ended_at,
        }
    }
}
