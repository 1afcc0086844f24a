//! Chooses the steps that cover a sequence's goals, from the state of its model.

use agent_core::seed::{Seed, SeededRng};

use super::{Context, Flow, Limits, Results, Stop, Trial, was_performed};
use crate::exchanges::ExchangeLog;
use crate::model::plan::{Goal, Item, SPARE, UNENROLLED, random_step};
use crate::model::state::Fact;
use crate::model::step::{Action, NODES_PER_CLUSTER, Step, Steps};
use crate::model::supports;
use crate::model::values::plain;

/// How often a sequence starts over after a failure, each time in new clusters.
const FAILURES_MAX: usize = 12;
/// The steps to reach a state, in addition to those that end earlier operations.
const DETOUR_MAX: usize = 24;
/// The most new nodes that one short goal needs.
const NEW_NODES_MAX: usize = 6;

/// A goal that fails is tried once more in new clusters, so that one difference does not hide the
/// others.
pub(in crate::model) async fn cover_goals(
    context: &Context<'_>,
    goals: &[Goal],
    limits: Limits<'_>,
) -> Results {
    let log = ExchangeLog::default();
    let mut trial = Trial::new(context, &log, limits);
    trial.running = Some(context.restarts.read().await);
    trial.results.incomplete = trial.cover_all(goals).await.err();
    trial.results
}

impl Trial<'_> {
    async fn cover_all(&mut self, goals: &[Goal]) -> Flow {
        let mut failures = 0;
        let can_create_tokens = self.context.token_groups.is_none();
        for goal in goals {
            let is_blocked = self
                .world
                .clusters
                .iter()
                .any(|it| it.is_queue_undefined && !it.is_deleted);
            if can_create_tokens
                && (goal.needs_new_clusters
                    || is_blocked
                    || self.unused_slots().count() < NEW_NODES_MAX)
            {
                self.review().await?;
                self.start_over();
            }

            for is_retry in [false, true] {
                let may_start_over = can_create_tokens && failures < FAILURES_MAX;
                match self.cover(goal).await {
                    Ok(is_covered) => {
                        self.context
                            .covered
                            .update(|it| it + usize::from(is_covered));
                        break;
                    }
                    Err(Stop::Skipped) if is_retry || !may_start_over => break,
                    Err(stop @ Stop::Untested(_)) if is_retry => return Err(stop),
                    Err(stop) if !may_start_over => return Err(stop),
                    Err(_) => {
                        failures += 1;
                        self.start_over();
                    }
                }
            }
        }

        self.review().await
    }

    /// Returns false if a step was left out.
    async fn cover(&mut self, goal: &Goal) -> Flow<bool> {
        let mut rng = Seed(goal.seed).stream();
        let mut is_covered = true;
        let unenrolled = self.unused_slots().next();
        for item in &goal.items {
            let mut step = match item {
                Item::Reach(slot, facts) => {
                    self.reach(*slot, facts, &mut rng).await?;
                    continue;
                }
                Item::Do(step) => *step,
            };
            if step.action == Action::Join {
                step.node = self.unused_slots().next().ok_or(Stop::Skipped)?;
            } else if step.node == UNENROLLED {
                step.node = unenrolled.ok_or(Stop::Skipped)?;
            }
            self.reach(step.node, step.action.precondition().as_slice(), &mut rng)
                .await?;
            // Some alterations do not exist for every token.
            if !was_performed(self.perform(step).await)? && step.alteration.is_none() {
                is_covered = false;
                self.omit(format!("the step {} was not possible", Steps(vec![step])));
            }
        }
        Ok(is_covered)
    }

    async fn reach(&mut self, slot: usize, facts: &[Fact], rng: &mut SeededRng) -> Flow {
        let unfinished = self.world.operations.iter().filter(|it| !it.is_finished());
        for _ in 0..DETOUR_MAX + unfinished.count() {
            let Some((action, slot)) = facts
                .iter()
                .find_map(|it| it.next_action(&self.world, slot))
            else {
                return Ok(());
            };
            if !supports(self.session, action) {
                break;
            }
            let mut step = random_step(rng, action, slot);
            step.value = plain(step.value);
            was_performed(self.perform(step).await)?;
        }
        Err(self.omit(format!("no steps led to the state {facts:?}")))
    }

    pub(super) fn unused_slots(&self) -> impl Iterator<Item = usize> {
        (SPARE + 1..NODES_PER_CLUSTER).filter(|it| !self.world.slots.contains_key(it))
    }

    /// Compares all records and nodes before their clusters are left.
    async fn review(&mut self) -> Flow {
        let slots: Vec<_> = self.world.slots.keys().copied().collect();
        let audit = slots.first().map(|it| (Action::Audit, *it));
        let requests = slots
            .iter()
            .flat_map(|slot| [(Action::Sync, *slot), (Action::Enroll, *slot)]);
        for (action, node) in audit.into_iter().chain(requests) {
            let step = Step {
                action,
                node,
                value: 0,
                alteration: None,
            };
            match self.perform(step).await {
                Err(stop @ Stop::Untested(_)) => return Err(stop),
                Err(Stop::Diverged(_)) => break,
                _ => {}
            }
        }
        Ok(())
    }
}
