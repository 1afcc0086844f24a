//! Defines what a search must cover, as goals, and divides them among sequences.
//!
//! The plan depends only on the seed and on the actions that the adapter supports.
//!
//! Each action is tried in each state that allows it. The states combine a pending rotation or none
//! with seven states of the queue. Further states are a revoked, replaced, rotated or outdated
//! node, a leader with an operation, and four stages of a new cluster. Each ordered pair of actions
//! has only the steps between them that the second action needs. After a restart, all operations
//! and reports are read before any agent syncs or sends events, and an earlier request is replayed.
//!
//! Each action is also tried while two other servers run operations and rotate keys: one in the
//! acting node's cluster, and one with that node's name in another cluster. A goal does not count
//! as reached if a difference or an adapter's error interrupted it.

use std::collections::BTreeSet;

use agent_core::seed::{Seed, SeededRng};

use super::alteration::{ALTERATIONS_MAX, of_signature};
use super::state::{Fact, sibling, states};
use super::step::{Action, NEIGHBOUR, Step};
use super::values::{KINDS, LARGE, RELEASES, TEXTS, VARIANTS, WITH_CONSENT, plain, with_variant};

/// The sequences that share the short goals. Each long history has another one.
const SEQUENCES: usize = 64;
/// The sequences whose goals each begin in new clusters.
const NEW_CLUSTER_SEQUENCES: usize = 16;
/// The slot that pairs revoke and replace, so that the cluster's other nodes can go on. Nodes join
/// in the later ones.
pub(super) const SPARE: usize = 2;
/// Stands for the slot of a node that has not enrolled when the goal begins.
pub(super) const UNENROLLED: usize = usize::MAX;
/// More than the usual limits of 3, 5 and 10.
const REPETITIONS: usize = 12;
const ENDINGS: [Action; 4] = [
    Action::Finish,
    Action::Fail,
    Action::Refuse,
    Action::Unsupported,
];

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Item {
    /// Performs steps until all these facts are true of the node in a slot.
    Reach(usize, Vec<Fact>),
    /// Reaches the step's precondition, and performs it.
    Do(Step),
}

/// One unit of coverage: a situation, and the steps that would show a difference after it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Goal {
    pub(super) items: Vec<Item>,
    /// For the values of the steps that reach its facts.
    pub(super) seed: u64,
    pub(super) needs_new_clusters: bool,
}

impl Goal {
    fn actions(&self) -> impl Iterator<Item = Action> {
        self.items.iter().flat_map(|item| match item {
            Item::Reach(_, facts) => facts.iter().map(|it| it.needs()).collect(),
            Item::Do(step) => vec![step.action],
        })
    }

    fn count(&self, action: Action) -> usize {
        self.actions().filter(|it| *it == action).count()
    }
}

struct Planner<'a> {
    rng: SeededRng,
    available: &'a BTreeSet<Action>,
    /// The goal that is being written.
    items: Vec<Item>,
    goals: Vec<Goal>,
}

/// The goals of each sequence.
pub(super) fn plan(seed: u64, available: &BTreeSet<Action>) -> Vec<Vec<Goal>> {
    let mut planner = Planner {
        rng: Seed(seed).stream(),
        available,
        items: Vec::new(),
        goals: Vec::new(),
    };
    // The reads follow every goal.
    let actions = available
        .iter()
        .copied()
        .filter(|it| !matches!(it, Action::Inspect | Action::Audit));
    let actions = planner.shuffled(actions.collect());
    for &action in &actions {
        planner.in_each_state(action);
        planner.beside_others(action);
        planner.repeated(action);
    }
    planner.pairs(&actions);
    planner.alterations();
    planner.texts();
    planner.kinds();
    planner.fields();
    let mut sequences = planner.deal(SEQUENCES);
    for &action in &actions {
        planner.in_new_clusters(action);
    }
    for goal in &mut planner.goals {
        goal.needs_new_clusters = true;
    }
    sequences.extend(planner.deal(NEW_CLUSTER_SEQUENCES));
    planner.histories();
    sequences.extend(planner.goals.drain(..).map(|it| vec![it]));
    for sequence in &mut sequences {
        planner.closing();
        sequence.append(&mut planner.goals);
    }
    planner.basics();
    sequences[0].splice(..0, planner.goals);
    sequences
}

/// The shortest sequence in which each ordered pair of `items` is adjacent once: a de Bruijn
/// sequence.
fn all_pairs<T: Copy>(items: &[T]) -> Vec<T> {
    let mut sequence = Vec::new();
    for (index, &first) in items.iter().enumerate() {
        sequence.push(first);
        sequence.extend(items[index + 1..].iter().flat_map(|it| [first, *it]));
    }
    sequence.extend(items.first());
    sequence
}

pub(super) fn random_step(rng: &mut SeededRng, action: Action, node: usize) -> Step {
    let value = rng.between(0, 999_999) as u32;
    // Otherwise a portal that fails on one text would end most long histories early.
    let value = if rng.between(0, 3) == 0 {
        value
    } else {
        plain(value)
    };
    Step {
        action,
        node,
        value,
        alteration: None,
    }
}

impl Planner<'_> {
    fn below(&mut self, count: usize) -> usize {
        self.rng.between(0, count as u64 - 1) as usize
    }

    fn shuffled<T>(&mut self, mut items: Vec<T>) -> Vec<T> {
        for index in 1..items.len() {
            items.swap(index, self.below(index + 1));
        }
        items
    }

    /// Divides the goals among `count` sequences.
    fn deal(&mut self, count: usize) -> Vec<Vec<Goal>> {
        let goals = std::mem::take(&mut self.goals);
        let mut goals = self.shuffled(goals);
        // A restart waits for all sequences, so each gets its share of them, after its other goals.
        // So do lasting revocations.
        let can_replace = self.available.contains(&Action::Replace);
        goals.sort_by_key(|goal| {
            (
                !can_replace && goal.count(Action::Revoke) > 0,
                goal.count(Action::Restart),
            )
        });
        let mut sequences = vec![Vec::new(); count];
        for (index, goal) in goals.into_iter().enumerate() {
            sequences[index % count].push(goal);
        }
        sequences
    }

    fn reach(&mut self, slot: usize, facts: &[Fact]) {
        self.items.push(Item::Reach(slot, facts.to_vec()));
    }

    /// Like [`Self::reach`], without the facts that the adapter does not support.
    fn prefer(&mut self, slot: usize, facts: &[Fact]) {
        let facts = facts
            .iter()
            .copied()
            .filter(|it| self.available.contains(&it.needs()));
        self.items.push(Item::Reach(slot, facts.collect()));
    }

    fn step(&mut self, action: Action, slot: usize, change: impl FnOnce(&mut Step)) {
        let mut step = random_step(&mut self.rng, action, slot);
        change(&mut step);
        self.items.push(Item::Do(step));
    }

    fn variant(&mut self, action: Action, slot: usize, variant: u32) {
        self.step(action, slot, |it| {
            it.value = with_variant(it.value, variant);
        });
    }

    /// Adds those of the actions that the adapter supports.
    fn steps(&mut self, slot: usize, actions: &[Action]) {
        for action in actions {
            if self.available.contains(action) {
                self.step(*action, slot, |_| {});
            }
        }
    }

    /// Ends a goal. The portal's records are read first, because a sync could repair them.
    fn observe(&mut self, slot: usize) {
        self.steps(slot, &[Action::Inspect, Action::Sync]);
        let has = |action| {
            self.items
                .iter()
                .any(|it| matches!(it, Item::Do(step) if step.action == action))
        };
        let has_restart = has(Action::Restart);
        let has_deletion = has(Action::Delete);
        if has_restart {
            self.steps(
                slot,
                &[Action::ReuseToken, Action::Enroll, Action::Misdirect],
            );
            self.steps(sibling(slot), &[Action::Sync]);
        }
        if has_deletion {
            self.steps(
                NEIGHBOUR,
                &[Action::Sync, Action::Document, Action::Progress],
            );
        }
        match self.below(12) {
            0..3 => self.steps(usize::from(slot == 0), &[Action::Sync]),
            3 => self.steps(NEIGHBOUR, &[Action::Sync, Action::Document]),
            4 => self.steps(NEIGHBOUR, &[Action::Progress]),
            5 => self.steps(NEIGHBOUR, &[Action::Finish, Action::Queue]),
            _ => {}
        }
        self.end_goal();
    }

    fn end_goal(&mut self) {
        let goal = Goal {
            items: std::mem::take(&mut self.items),
            needs_new_clusters: false,
            seed: self.rng.between(0, u32::MAX.into()),
        };
        if goal.actions().all(|it| self.available.contains(&it)) {
            self.goals.push(goal);
        }
    }

    /// Begins a goal at one of the first two nodes.
    fn begin(&mut self) -> usize {
        let slot = usize::from(self.below(4) == 0);
        self.prefer(slot, &[Fact::Active, Fact::HasDocument]);
        slot
    }

    fn in_each_state(&mut self, action: Action) {
        for mut state in states() {
            if state.iter().all(|it| action.is_possible_with(*it)) {
                let slot = self.begin();
                // The steps towards a fact must not undo the facts before it.
                match action.precondition() {
                    Some(fact @ (Fact::Open | Fact::Unstarted | Fact::Revoked)) => state.push(fact),
                    Some(fact) => state.insert(0, fact),
                    None => {}
                }
                self.reach(slot, &state);
                self.steps(slot, &[action]);
                if state.contains(&Fact::Rotating) && action != Action::NewKey {
                    self.steps(slot, &[Action::Inspect, Action::Sync, Action::NewKey]);
                }
                if state.contains(&Fact::Assigned) {
                    self.steps(sibling(slot), &[Action::Lead]);
                }
                if action == Action::Revoke
                    || state.contains(&Fact::Elsewhere)
                    || state.contains(&Fact::Unassigned)
                {
                    self.steps(sibling(slot), &[Action::Sync]);
                }
                self.observe(slot);
            }
        }
        if action == Action::Delete {
            for state in states() {
                self.reach(NEIGHBOUR, &[Fact::HasNeighbour]);
                self.reach(NEIGHBOUR, &state);
                self.steps(NEIGHBOUR + SPARE, &[Action::Inspect]);
                self.steps(0, &[action]);
                self.observe(0);
            }
        }
    }

    /// The states that no cluster returns to: before its first enrollment, sync, document,
    /// operation and rotation.
    fn in_new_clusters(&mut self, action: Action) {
        for facts in [
            &[][..],
            &[Fact::Active],
            &[Fact::Outdated, Fact::Waiting],
            &[Fact::Rotating, Fact::Running],
        ] {
            // This leaves the second node with an unused token.
            self.steps(1, &[Action::Inspect]);
            self.reach(0, facts);
            self.steps(Self::actor(action, 0), &[action]);
            self.steps(0, &[Action::Inspect]);
            let first_uses = self.shuffled(vec![
                Action::Document,
                Action::Finish,
                Action::NewKey,
                Action::Sync,
            ]);
            self.steps(0, &first_uses);
            self.end_goal();
        }
    }

    /// Each field of a document changes alone, after the node has received it.
    fn fields(&mut self) {
        for variant in 0..VARIANTS {
            let slot = self.begin();
            for action in [Action::Edit, Action::EditAddon, Action::Edit] {
                self.steps(slot, &[Action::Sync]);
                self.variant(action, slot, variant);
            }
            self.observe(slot);
        }
    }

    fn actor(action: Action, slot: usize) -> usize {
        match action {
            Action::Revoke | Action::Replace => SPARE,
            _ => slot,
        }
    }

    /// The action must not affect another node of the cluster, or the node of the same name in
    /// another cluster.
    fn beside_others(&mut self, action: Action) {
        self.reach(0, &[Fact::Active, Fact::Idle]);
        for other in [1, NEIGHBOUR] {
            self.prefer(
                other,
                &[
                    Fact::Active,
                    Fact::HasDocument,
                    Fact::HasSynced,
                    Fact::Running,
                    Fact::Rotating,
                ],
            );
            self.steps(other, &[Action::Queue]);
        }
        self.steps(0, &[action]);
        for other in [1, NEIGHBOUR] {
            self.steps(
                other,
                &[
                    Action::Inspect,
                    Action::Sync,
                    Action::NewKey,
                    Action::Finish,
                    Action::Sync,
                ],
            );
        }
        self.observe(0);
    }

    fn repeated(&mut self, action: Action) {
        if matches!(
            action,
            Action::Join
                | Action::Revoke
                | Action::Replace
                | Action::Expire
                | Action::Delete
                | Action::Restart
        ) {
            return;
        }
        let slot = self.begin();
        self.prefer(slot, &[Fact::Running]);
        self.steps(slot, &[action; REPETITIONS]);
        self.steps(slot, &[Action::Queue]);
        self.observe(slot);
    }

    /// Each goal has three actions, and thus two pairs.
    fn pairs(&mut self, actions: &[Action]) {
        let sequence = all_pairs(actions);
        for start in (0..sequence.len().saturating_sub(1)).step_by(2) {
            let actions = &sequence[start..sequence.len().min(start + 3)];
            let slot = self.begin();
            for &action in actions.iter().rev() {
                if Self::actor(action, slot) == SPARE {
                    self.reach(SPARE, &[Fact::Active]);
                }
                self.reach(Self::actor(action, slot), action.precondition().as_slice());
            }
            for &action in actions {
                self.steps(Self::actor(action, slot), &[action]);
            }
            self.observe(slot);
        }
    }

    fn alterations(&mut self) {
        const AT_ONCE: usize = 4;
        let all = ALTERATIONS_MAX;
        let signature = of_signature().len();
        for (action, slot, facts, count) in [
            (Action::Enroll, 0, &[Fact::Active][..], all),
            (Action::Sync, 0, &[Fact::Active], all),
            (Action::Rotate, 0, &[Fact::Active], all),
            (Action::Progress, 0, &[Fact::Running], all),
            (Action::Manifest, 0, &[Fact::Active], all / 2),
            (Action::Sync, SPARE, &[Fact::Revoked], signature),
            (Action::Rotate, SPARE, &[Fact::Revoked], signature),
        ] {
            for first in (0..count).step_by(AT_ONCE) {
                self.reach(1, &[Fact::Active]);
                self.reach(slot, facts);
                for number in first..first + AT_ONCE {
                    self.step(action, slot, |it| it.alteration = Some(number as u32));
                }
                self.observe(slot);
            }
        }

        // A rejected enrollment must leave the token usable.
        for number in 0..all as u32 {
            self.reach(NEIGHBOUR, &[Fact::Active]);
            self.step(Action::Enroll, UNENROLLED, |it| {
                it.alteration = Some(number);
            });
            self.steps(UNENROLLED, &[Action::Enroll]);
            self.end_goal();
        }

        // Rejected requests must not lock an agent out.
        for (action, count) in [(Action::Sync, signature), (Action::Enroll, 6)] {
            for number in 0..count as u32 {
                let slot = if action == Action::Sync {
                    self.begin()
                } else {
                    UNENROLLED
                };
                for _ in 0..REPETITIONS {
                    self.step(action, slot, |it| it.alteration = Some(number));
                }
                self.observe(slot);
            }
        }
    }

    /// Each awkward text in each message.
    fn texts(&mut self) {
        for text in 0..TEXTS {
            for actions in [
                &[Action::Document][..],
                &[Action::Sync],
                &[Action::Queue, Action::Progress, Action::Fail],
                &[Action::Queue, Action::Finish],
            ] {
                let slot = self.begin();
                self.reach(slot, &[Fact::Idle]);
                for &action in actions {
                    self.step(action, slot, |it| it.value = plain(it.value) + text);
                }
                self.observe(slot);
            }
        }
    }

    /// Each kind of operation with each final state. One of the same kind waits behind it, and
    /// another follows.
    fn kinds(&mut self) {
        for kind in 0..KINDS {
            for ending in ENDINGS {
                let slot = self.begin();
                let next = if kind == WITH_CONSENT { kind + 1 } else { kind };
                self.reach(slot, &[Fact::Idle]);
                self.variant(Action::Queue, slot, kind);
                self.variant(Action::Queue, slot, next);
                self.steps(slot, &[ending, Action::Inspect]);
                self.variant(Action::Queue, slot, next);
                self.steps(slot, &[Action::Finish]);
                self.observe(slot);
            }
        }
    }

    /// Histories that exceed the usual sizes of a page, a cache or a counter.
    fn histories(&mut self) {
        for kinds in all_pairs(&(0..KINDS).collect::<Vec<_>>()).chunks(110) {
            for &kind in kinds {
                let slot = self.below(2);
                self.variant(Action::Queue, slot, kind);
            }
            self.reach(0, &[Fact::Idle]);
        }
        self.end_history();

        self.variant(Action::Document, 0, LARGE);
        self.steps(1, &[Action::Sync]);
        for round in 0..270 {
            let action = if round % 8 == 0 {
                Action::Document
            } else {
                Action::Edit
            };
            self.steps(0, &[action]);
            if round < REPETITIONS || round % 32 == 0 {
                self.steps(0, &[Action::Sync]);
            }
        }
        self.end_history();

        for (variant, count) in [(0, 60), (LARGE, 10)] {
            (0..count).for_each(|_| self.variant(Action::Progress, 0, variant));
            self.steps(0, &[Action::Inspect, Action::Resend, Action::Sync]);
        }
        self.end_history();

        for fact in [Fact::Idle, Fact::Offered, Fact::Running, Fact::Elsewhere] {
            self.prefer(0, &[fact]);
            let syncs = if fact == Fact::Offered { 110 } else { 55 };
            self.steps(0, &[Action::Sync].repeat(syncs));
            self.variant(Action::Replay, 0, LARGE);
        }
        self.end_history();

        self.prefer(0, &[Fact::HasDocument, Fact::Running]);
        self.steps(
            0,
            &[
                Action::Rotate,
                Action::NewKey,
                Action::Sync,
                Action::RetiredKey,
            ]
            .repeat(REPETITIONS),
        );
        self.end_history();

        for actions in [
            &[Action::Sync, Action::Queue, Action::QueueForLeader][..],
            &[Action::Finish, Action::Lead, Action::Finish],
            &[Action::Enroll, Action::Sync],
        ] {
            self.steps(0, &[Action::Document]);
            (0..REPETITIONS).for_each(|slot| self.steps(slot, actions));
        }
        self.end_history();

        for action in [Action::Publish, Action::Manifest] {
            (0..RELEASES + 2).for_each(|number| self.variant(action, 0, number));
        }
        self.end_history();

        for _ in 0..6 {
            self.steps(0, &[Action::Lead, Action::Finish]);
            self.reach(0, &[Fact::Idle]);
            self.variant(Action::Replace, 0, 0);
        }
        self.end_history();
    }

    fn end_history(&mut self) {
        for item in &mut self.items {
            if let Item::Do(step) = item {
                step.value = plain(step.value);
            }
        }
        self.steps(0, &[Action::Inspect, Action::Sync, Action::Restart]);
        self.end_goal();
    }

    /// The start of the first sequence, so that even the smallest sample compares every topic and
    /// text.
    fn basics(&mut self) {
        for kind in [WITH_CONSENT, WITH_CONSENT + 1, 0, 1, 2] {
            self.variant(Action::Queue, 0, kind);
        }
        for ending in ENDINGS {
            self.steps(
                0,
                &[
                    Action::Sync,
                    Action::Sync,
                    Action::Sync,
                    Action::Sync,
                    ending,
                ],
            );
        }
        self.observe(0);

        self.reach(NEIGHBOUR + SPARE, &[Fact::Active]);
        self.reach(SPARE, &[Fact::Revoked]);
        self.steps(NEIGHBOUR + SPARE, &[Action::Sync]);
        self.steps(
            SPARE,
            &[
                Action::Sync,
                Action::Manifest,
                Action::Rotate,
                Action::Enroll,
            ]
            .repeat(3),
        );
        self.end_goal();

        for actions in [&[Action::Document, Action::Sync][..], &[Action::Progress]] {
            for text in 2..TEXTS {
                for &action in actions {
                    self.step(action, 0, |it| it.value = text);
                }
            }
            self.observe(0);
        }

        for number in 0..10 {
            self.steps(0, &[Action::Enroll, Action::Manifest, Action::Rotate]);
            self.step(Action::Sync, 0, |it| it.alteration = Some(number));
        }
        self.observe(0);
    }

    /// After any history, the cluster must still get a document and run its operations.
    fn closing(&mut self) {
        self.reach(0, &[Fact::Active]);
        self.steps(
            0,
            &[
                Action::RetiredKey,
                Action::Resend,
                Action::Document,
                Action::Queue,
            ],
        );
        self.reach(0, &[Fact::Idle]);
        self.end_goal();
    }
}

#[cfg(test)]
mod tests {
    use super::super::step::ACTIONS;
    use super::*;

    #[test]
    fn plan_depends_only_on_seed_and_has_every_pair() {
        let all = ACTIONS.iter().map(|it| it.0).collect();
        let sequences = plan(1, &all);
        assert!(sequences == plan(1, &all) && sequences != plan(2, &all));
        let adjacent = sequences
            .iter()
            .flatten()
            .flat_map(|it| it.items.windows(2));
        let pairs: BTreeSet<_> = adjacent
            .filter_map(|items| match items {
                [Item::Do(first), Item::Do(second)] => Some((first.action, second.action)),
                _ => None,
            })
            .collect();
        for first in all.range(..Action::Inspect) {
            for second in all.range(..Action::Inspect) {
                assert!(pairs.contains(&(*first, *second)), "{first:?} {second:?}");
            }
        }
    }
}
