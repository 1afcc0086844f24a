//! Reduces a counterexample by running it again without some of its steps, and confirms the result alone.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::step::{Action, NODES_PER_CLUSTER, Step};
use super::trial::{self, Context, Counterexample, Limits};
use super::values::plain;

const AT_ONCE: usize = 6;
/// Each attempt creates up to two clusters.
const ATTEMPTS_MAX: usize = 120;
/// Each of these rounds restarts the portal.
const RESTARTING_ROUNDS_MAX: usize = 8;
/// A defect may depend on chance, so a short sequence gets several attempts.
const CONFIRMATIONS: usize = 8;
const CONFIRMATION_STEPS: usize = 100;

/// Simpler sequences, the most promising first. All keep the last step, which shows the difference.
fn candidates(steps: &[Step]) -> Vec<Vec<Step>> {
    let Some((last, earlier)) = steps.split_last() else {
        return Vec::new();
    };
    let keeping = |is_kept: &dyn Fn(usize, &Step) -> bool| {
        let kept = earlier
            .iter()
            .enumerate()
            .filter(|(index, it)| is_kept(*index, it));
        kept.map(|it| *it.1).chain([*last]).collect::<Vec<_>>()
    };
    let mut all = vec![
        keeping(&|_, _| false),
        keeping(&|index, _| index + 3 >= earlier.len()),
        keeping(&|index, _| index + 8 >= earlier.len()),
        keeping(&|index, _| index + 24 >= earlier.len()),
        keeping(&|_, it| {
            !matches!(
                it.action,
                Action::Restart | Action::Expire | Action::Inspect | Action::Sync
            )
        }),
        keeping(&|_, it| it.node == last.node),
        keeping(&|_, it| it.node / NODES_PER_CLUSTER == last.node / NODES_PER_CLUSTER),
        keeping(&|_, it| it.alteration.is_none()),
    ];
    let mut chunk = earlier.len().div_ceil(2);
    while chunk > 0 {
        all.extend(
            (0..earlier.len().div_ceil(chunk))
                .map(|part| keeping(&|index, _| index / chunk != part)),
        );
        if chunk == earlier.len().div_ceil(2) && earlier.len() > AT_ONCE {
            let actions: BTreeSet<_> = earlier.iter().map(|it| it.action).collect();
            all.extend(
                actions
                    .iter()
                    .map(|action| keeping(&|_, it| it.action != *action)),
            );
        }
        chunk = if chunk == 1 { 0 } else { chunk.div_ceil(2) };
    }
    for index in 0..steps.len() {
        let step = steps[index];
        for simpler in [
            Step {
                value: plain(step.value),
                ..step
            },
            Step {
                alteration: None,
                ..step
            },
        ] {
            all.push([&steps[..index], &[simpler], &steps[index + 1..]].concat());
        }
    }
    all
}

fn size(steps: &[Step]) -> (usize, usize) {
    let extras =
        |it: &Step| usize::from(it.alteration.is_some()) + usize::from(it.value != plain(it.value));
    (steps.len(), steps.iter().map(extras).sum())
}

/// The simplest sequence that shows the same difference, among attempts with about `budget` steps in total.
pub(super) async fn shrink(
    context: &Context<'_>,
    original: &Counterexample,
    budget: usize,
    limits: Limits<'_>,
) -> Counterexample {
    // Waiting in full for every attempt would take minutes, so only the confirmation does.
    let limits = Limits {
        focus: Some(&original.difference),
        is_patient: false,
        ..limits
    };
    let (mut best, mut tried, mut restarts) = (original.clone(), Vec::<Vec<Step>>::new(), 0);
    // The steps that all successful attempts of the last round kept.
    let mut common: Option<Vec<Step>> = None;
    while tried.len() < ATTEMPTS_MAX
        && tried.concat().len() < budget
        && restarts < RESTARTING_ROUNDS_MAX
        && !limits.is_over(context.session)
    {
        let first = tried.len();
        for candidate in common.take().into_iter().chain(candidates(&best.steps)) {
            // A part of a failed attempt is unlikely to succeed.
            let is_tried = |it: &Vec<Step>| is_part(&candidate, it) && !is_part(&best.steps, it);
            if tried.len() < first + AT_ONCE
                && size(&candidate) < size(&best.steps)
                && !tried.contains(&candidate)
                && !(best.steps.len() > AT_ONCE && tried[..first].iter().any(is_tried))
            {
                tried.push(candidate);
            }
        }
        if tried.len() == first {
            break;
        }
        restarts += usize::from(
            tried[first..]
                .iter()
                .flatten()
                .any(|it| it.action == Action::Restart),
        );
        let results = join_all(
            tried[first..]
                .iter()
                .map(|it| trial::run(context, it, limits)),
        )
        .await;
        let found: Vec<_> = results.into_iter().filter_map(|it| it.found).collect();
        let is_kept = |step: &Step| found.iter().all(|it| it.steps.contains(step));
        common = Some(best.steps.iter().copied().filter(is_kept).collect());
        best = found
            .into_iter()
            .min_by_key(|it| size(&it.steps))
            .unwrap_or(best);
    }
    best
}

fn is_part(part: &[Step], whole: &[Step]) -> bool {
    let mut whole = whole.iter();
    part.iter().all(|step| whole.any(|it| it == step))
}

/// Repeats an example as its command would. Nothing else may run meanwhile. Also returns whether the first attempt showed it.
pub(super) async fn confirm(
    context: &Context<'_>,
    example: &Counterexample,
    limits: Limits<'_>,
) -> Option<(Counterexample, bool)> {
    let limits = Limits {
        focus: Some(&example.difference),
        ..limits
    };
    let attempts = match example.difference.is_server_error
        || example.steps.iter().any(|it| it.action == Action::Restart)
    {
        true => 1,
        false => (CONFIRMATION_STEPS / example.steps.len().max(1)).clamp(1, CONFIRMATIONS),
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
    fn candidates_reach_the_steps_that_matter() {
        let mut steps = Vec::from_iter((0..100).map(|value| Step {
            action: Action::Queue,
            node: 0,
            value,
            alteration: None,
        }));
        let needed = [steps[10], steps[41], steps[steps.len() - 1]];
        let fails = |steps: &Vec<Step>| needed.iter().all(|it| steps.contains(it));
        while let Some(simpler) = candidates(&steps)
            .into_iter()
            .find(|it| size(it) < size(&steps) && fails(it))
        {
            steps = simpler;
        }
        assert_eq!(steps, needed);
    }
}
