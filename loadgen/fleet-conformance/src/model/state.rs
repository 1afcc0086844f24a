//! The states of the model, as facts about a node and its cluster, and the steps that lead to them.

use super::step::{Action, NEIGHBOUR, NODES_PER_CLUSTER};
use super::world::{Operation, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fact {
    /// Enrolled, and not revoked.
    Active,
    Revoked,
    /// The node has the name of a revoked one.
    Replaced,
    HasSynced,
    /// No rotation is pending.
    OneKey,
    Rotating,
    HasRetiredKey,
    /// A rotation is pending or complete.
    HasRotated,
    HasDocument,
    HasTwoDocuments,
    /// The node has not received the current document.
    Outdated,
    /// The second cluster has a document, which its node has received.
    HasNeighbour,
    HasOperation,
    HasEvents,
    /// The cluster has no unfinished operation. The following facts describe its first one.
    Idle,
    /// For this node, and not yet offered.
    Waiting,
    /// Without a target.
    Unassigned,
    /// Queued without a target, and offered to this node.
    Assigned,
    /// Offered to this node, and without events.
    Offered,
    /// This node has sent events.
    Running,
    /// Another node has sent events.
    Elsewhere,
    /// Two more wait behind it, for different nodes.
    Backlog,
    /// Of a kind that has steps.
    Open,
    /// Without events.
    Unstarted,
}

/// The states of an enrolled node in which every action is tried.
pub(super) fn states() -> Vec<Vec<Fact>> {
    use Fact::{
        Active, Assigned, Backlog, Elsewhere, HasRetiredKey, Idle, Offered, OneKey, Outdated,
        Replaced, Revoked, Rotating, Running, Unassigned, Waiting,
    };
    let mut states = vec![
        vec![Active, HasRetiredKey, OneKey],
        vec![Active, Outdated],
        vec![Active, Assigned],
        vec![Replaced, Active],
        vec![Idle, Revoked],
        vec![Running, Revoked],
    ];
    for queue in [
        Idle, Waiting, Unassigned, Offered, Running, Elsewhere, Backlog,
    ] {
        states.extend([OneKey, Rotating].map(|keys| vec![Active, keys, queue]));
    }
    states
}

impl Action {
    /// Without this, the step is skipped.
    pub(super) fn precondition(self) -> Option<Fact> {
        Some(match self {
            Self::Reboot | Self::Replay => Fact::HasSynced,
            Self::RotateAgain => Fact::HasRotated,
            Self::NewKey => Fact::Rotating,
            Self::RetiredKey => Fact::HasRetiredKey,
            Self::Progress | Self::Gap | Self::Finish | Self::Fail => Fact::Open,
            Self::Refuse | Self::Unsupported => Fact::Unstarted,
            Self::Resend | Self::Contradict => Fact::HasEvents,
            Self::Edit | Self::EditAddon | Self::Keep => Fact::HasDocument,
            Self::Revert => Fact::HasTwoDocuments,
            Self::Copy | Self::Delete => Fact::HasNeighbour,
            Self::QueueAgain => Fact::HasOperation,
            Self::Replace => Fact::Revoked,
            _ => return None,
        })
    }

    pub(super) fn is_possible_with(self, fact: Fact) -> bool {
        let queues = matches!(self, Self::Queue | Self::QueueForLeader | Self::QueueAgain);
        match (self.precondition(), fact) {
            (Some(Fact::Open | Fact::Unstarted), Fact::Idle | Fact::Waiting | Fact::Unassigned)
            | (Some(Fact::Unstarted), Fact::Running | Fact::Elsewhere)
            | (Some(Fact::Rotating), Fact::OneKey)
            | (Some(Fact::Revoked), Fact::Active) => false,
            (_, Fact::Revoked) => !queues,
            _ => true,
        }
    }
}

/// Another node of the same cluster.
pub(super) fn sibling(slot: usize) -> usize {
    let position = slot % NODES_PER_CLUSTER;
    slot - position + usize::from(position == 0)
}

impl Fact {
    /// The action that the adapter must support for this fact.
    pub(super) fn needs(self) -> Action {
        match self {
            Self::Active
            | Self::HasSynced
            | Self::OneKey
            | Self::Rotating
            | Self::HasRetiredKey
            | Self::HasRotated
            | Self::Idle => Action::Sync,
            Self::Revoked => Action::Revoke,
            Self::Replaced => Action::Replace,
            Self::HasDocument | Self::HasTwoDocuments | Self::Outdated | Self::HasNeighbour => {
                Action::Document
            }
            Self::Unassigned | Self::Assigned => Action::QueueForLeader,
            _ => Action::Queue,
        }
    }

    /// The next action towards this fact about the node in `slot`, and the slot that performs it.
    /// `None` if the fact is true.
    pub(super) fn next_action(self, world: &World, slot: usize) -> Option<(Action, usize)> {
        let (action, slot) = self.missing(world, slot)?;
        if world.in_slot(slot).is_some_and(|it| it.is_revoked) {
            Some((Action::Replace, slot))
        } else {
            Some((action, slot))
        }
    }

    fn missing(self, world: &World, slot: usize) -> Option<(Action, usize)> {
        let unless = |is_true: bool, action| (!is_true).then_some((action, slot));
        let Some(node) = world.in_slot(slot) else {
            return Some((Action::Enroll, slot));
        };
        let documents = &world.clusters[node.cluster].documents;
        let is_outdated = documents
            .last()
            .is_some_and(|it| it.generation > node.generation);
        let mut operations = world
            .operations_of(node.cluster)
            .map(|(_, operation)| operation);
        let queue: Vec<_> = world
            .queue(node.cluster)
            .map(|(_, operation)| operation)
            .collect();
        let is_own = |it: &Operation| it.target == world.slots.get(&slot).copied();
        // Ends the operations before the first suitable one.
        let first = |is_suitable: &dyn Fn(&Operation) -> bool, action| match queue.first() {
            Some(it) => unless(it.has_steps() && is_suitable(it), Action::Finish),
            None => Some((action, slot)),
        };
        let after = |fact: Self, action| fact.missing(world, slot).or(Some((action, slot)));

        match self {
            Self::Active => unless(node.agent.is_some() && !node.is_revoked, Action::Enroll),
            Self::Revoked => unless(node.is_revoked, Action::Revoke),
            Self::Replaced if world.nodes.iter().filter(|it| it.slot == slot).count() > 1 => None,
            Self::Replaced => after(Self::Idle, Action::Revoke),
            Self::HasSynced => unless(!node.reports.is_empty(), Action::Sync),
            Self::OneKey => unless(node.next_keys.is_none(), Action::NewKey),
            Self::HasRetiredKey | Self::HasRotated if !node.retired_keys.is_empty() => None,
            Self::HasRetiredKey => after(Self::Rotating, Action::NewKey),
            Self::Rotating | Self::HasRotated => unless(node.next_keys.is_some(), Action::Rotate),
            Self::HasDocument => unless(!documents.is_empty(), Action::Document),
            Self::HasTwoDocuments => unless(
                documents
                    .windows(2)
                    .any(|pair| pair[0].body != pair[1].body),
                Action::Document,
            ),
            Self::Outdated => unless(is_outdated, Action::Document),
            Self::HasNeighbour if slot != NEIGHBOUR => self.missing(world, NEIGHBOUR),
            Self::HasNeighbour => Self::HasDocument
                .missing(world, slot)
                .or(unless(!is_outdated, Action::Sync)),
            Self::HasOperation => unless(operations.next().is_some(), Action::Queue),
            Self::HasEvents if operations.any(|it| !it.events.is_empty()) => None,
            Self::HasEvents => after(Self::Open, Action::Progress),
            Self::Idle => unless(queue.is_empty(), Action::Finish),
            Self::Waiting => first(&|it| is_own(it) && !it.is_offered, Action::Queue),
            Self::Unassigned => first(&|it| it.target.is_none(), Action::QueueForLeader),
            Self::Assigned => first(
                &|it| it.body["target"].is_null() && (is_own(it) || !it.is_offered),
                Action::QueueForLeader,
            )
            .or_else(|| unless(queue[0].is_offered, Action::Lead)),
            Self::Offered => first(&|it| is_own(it) && it.events.is_empty(), Action::Queue)
                .or_else(|| unless(queue[0].is_offered, Action::Sync)),
            Self::Running => first(&is_own, Action::Queue)
                .or_else(|| unless(!queue[0].events.is_empty(), Action::Progress)),
            Self::Elsewhere => Self::Running.missing(world, sibling(slot)),
            Self::Backlog if queue.len() > 1 && queue[1..].iter().all(|it| is_own(it)) => {
                Some((Action::Queue, sibling(slot)))
            }
            Self::Backlog => unless(queue.iter().skip(1).any(|it| is_own(it)), Action::Queue),
            Self::Open => first(&|_| true, Action::Queue),
            Self::Unstarted => first(&|it| it.events.is_empty(), Action::Queue),
        }
    }
}
