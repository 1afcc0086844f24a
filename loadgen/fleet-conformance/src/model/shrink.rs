//! Reduces a counterexample by running it again without some of its steps, and confirms the result
//! alone.

use std::collections::{BTreeSet, VecDeque};

use futures_util::future::join_all;

use super::progress::Progress;
use super::step::{Action, NODES_PER_CLUSTER, Step};
use super::trial::{self, Context, Counterexample, Limits};
use super::values::plain;

const AT_ONCE: usize = 3;
/// Attempts that restart the portal share the restart.
const AT_ONCE_WITH_RESTART: usize = 12;
/// Each attempt creates up to two clusters.
const ATTEMPTS_MAX: usize = 150;
/// Each of these rounds restarts the portal.
const RESTARTING_ROUNDS_MAX: usize = 10;
/// A defect may depend on chance, so a short sequence gets several attempts.
const CONFIRMATIONS: usize = 8;
const CONFIRMATION_STEPS: usize = 100;

/// Steps, each with its replacement or none. It still applies after other edits have shortened the
/// sequence.
type Edit = Vec<(Step, Option<Step>)>;
type Pass = fn(&[Step], Step) -> Vec<Edit>;

/// From coarse to fine. Each gets the steps before the last one, which shows the difference, and
/// that one.
const PASSES: [Pass; 8] = [
    |earlier, _| Vec::from([0, 4, 16].map(|kept| removal(earlier.iter().rev().skip(kept)))),
    by_subject,
    |earlier, _| in_parts(earlier, 4),
    |earlier, _| {
        let actions: BTreeSet<_> = earlier.iter().map(|it| it.action).collect();
        actions
            .iter()
            .map(|action| removal(earlier.iter().filter(|it| it.action == *action)))
            .collect::<Vec<_>>()
    },
    |earlier, _| in_parts(earlier, 8),
    |earlier, _| in_parts(earlier, usize::MAX),
    |earlier, last| {
        let simpler = |step: Step| {
            [
                Step {
                    value: plain(step.value),
                    ..step
                },
                Step {
                    alteration: None,
                    ..step
                },
            ]
            .map(|new| vec![(step, Some(new))])
        };
        earlier
            .iter()
            .copied()
            .chain([last])
            .flat_map(simpler)
            .collect()
    },
    |earlier, _| in_parts(earlier, usize::MAX),
];

fn removal<'a>(steps: impl IntoIterator<Item = &'a Step>) -> Edit {
    steps.into_iter().map(|it| (*it, None)).collect()
}

fn in_parts(steps: &[Step], parts: usize) -> Vec<Edit> {
    steps
        .chunks(steps.len().div_ceil(parts).max(1))
        .map(removal)
        .collect()
}

fn by_subject(earlier: &[Step], last: Step) -> Vec<Edit> {
    let without =
        |is_removed: &dyn Fn(&Step) -> bool| removal(earlier.iter().filter(|it| is_removed(it)));
    let subjects = [
        Action::Restart..=Action::Restart,
        Action::Inspect..=Action::Audit,
        Action::Revoke..=Action::Delete,
        Action::Enroll..=Action::Manifest,
        Action::Rotate..=Action::RetiredKey,
        Action::Document..=Action::Copy,
        Action::Progress..=Action::Replay,
        Action::Queue..=Action::QueueAgain,
    ];
    let mut edits = Vec::from(subjects.map(|subject| without(&|it| subject.contains(&it.action))));
    edits.extend([
        without(&Step::is_invalid),
        without(&|it| it.node / NODES_PER_CLUSTER != last.node / NODES_PER_CLUSTER),
        without(&|it| it.node != last.node),
    ]);
    edits
}

fn edited(steps: &[Step], edit: &Edit) -> Vec<Step> {
    let replacement = |step: &Step| {
        edit.iter()
            .find(|(old, _)| old == step)
            .map_or(Some(*step), |(_, new)| *new)
    };
    steps.iter().filter_map(replacement).collect()
}

/// The simplest sequence that shows the same difference, among attempts with about `budget` steps
/// in total.
pub(super) async fn shrink(
    context: &Context<'_>,
    original: &Counterexample,
    budget: usize,
    limits: Limits<'_>,
    progress: &Progress,
) -> Counterexample {
    progress.start_shrinking(original.steps.len());
    // Waiting in full for every attempt would take minutes, so only the confirmation does.
    let limits = Limits {
        focus: Some(&original.difference),
        allows_full_lag: false,
        ..limits
    };

    let mut best = original.clone();
    let mut tried: Vec<Vec<Step>> = Vec::new();
    let mut restarts = 0;
    for pass in PASSES {
        let Some((last, earlier)) = best.steps.split_last() else {
            break;
        };
        let mut edits = VecDeque::from(pass(earlier, *last));
        while !edits.is_empty() {
            if tried.len() >= ATTEMPTS_MAX
                || tried.concat().len() >= budget
                || restarts >= RESTARTING_ROUNDS_MAX
                || limits.is_over(context.session)
            {
                return best;
            }

            let has_restart = best.steps.iter().any(|it| it.action == Action::Restart);
            let at_once = if has_restart {
                AT_ONCE_WITH_RESTART
            } else {
                AT_ONCE
            };
            let mut round = Vec::new();
            while round.len() < at_once
                && let Some(edit) = edits.pop_front()
            {
                let steps = edited(&best.steps, &edit);
                if steps != best.steps && !tried.contains(&steps) {
                    tried.push(steps.clone());
                    round.push(async move {
                        let results = trial::run(context, &steps, limits).await;
                        progress.end_attempt();
                        Some((results.found?, edit))
                    });
                }
            }
            restarts += usize::from(has_restart && !round.is_empty());

            let (found, successful): (Vec<_>, Vec<Edit>) =
                join_all(round).await.into_iter().flatten().unzip();
            if let Some(shortest) = found.into_iter().min_by_key(|it| it.steps.len()) {
                progress.remove_steps(best.steps.len().saturating_sub(shortest.steps.len()));
                best = shortest;
            }
            if successful.len() > 1 {
                edits.push_front(successful.concat());
                edits.extend(successful);
            }
        }
    }
    best
}

/// Repeats an example as its command would. Nothing else may run meanwhile. Also returns whether
/// the first attempt showed it.
pub(super) async fn confirm(
    context: &Context<'_>,
    example: &Counterexample,
    limits: Limits<'_>,
) -> Option<(Counterexample, bool)> {
    let limits = Limits {
        focus: Some(&example.difference),
        ..limits
    };
    let attempts = if example.difference.is_server_error
        || example.steps.iter().any(|it| it.action == Action::Restart)
    {
        1
    } else {
        (CONFIRMATION_STEPS / example.steps.len().max(1)).clamp(1, CONFIRMATIONS)
    };
    for attempt in 0..attempts {
        context.session.reset_retries();
        if let Some(found) = trial::run(context, &example.steps, limits).await.found {
            return Some((found, attempt == 0));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_reach_the_steps_that_matter() {
        let mut steps: Vec<_> = (0..100)
            .map(|value| Step {
                action: Action::Queue,
                node: 0,
                value,
                alteration: None,
            })
            .collect();
        let needed = [steps[10], steps[41], steps[steps.len() - 1]];
        for pass in PASSES {
            for edit in pass(&steps[..steps.len() - 1], needed[2]) {
                let simpler = edited(&steps, &edit);
                if needed.iter().all(|it| simpler.contains(it)) {
                    steps = simpler;
                }
            }
        }
        assert_eq!(steps, needed);
    }
}
