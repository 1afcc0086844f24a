//! Reduces a counterexample by running it again without some of its steps.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::compare::Effect;
use super::step::{NODES_PER_CLUSTER, Step};
use super::trial::{self, Context, Counterexample, Limits};
use super::values::plain;

const AT_ONCE: usize = 8;
/// Each attempt creates up to two clusters.
const ATTEMPTS_MAX: usize = 120;
/// The time after the deadline in which the steps of the confirmation may start.
const CONFIRMATION_TIME: Duration = Duration::from_secs(5);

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
        keeping(&|_, it| it.node == last.node),
        keeping(&|_, it| it.node / NODES_PER_CLUSTER == last.node / NODES_PER_CLUSTER),
        keeping(&|_, it| it.alteration.is_none()),
    ];
    if earlier.len() > AT_ONCE {
        all.extend(
            earlier
                .iter()
                .map(|step| keeping(&|_, it| it.action != step.action)),
        );
    }
    let mut chunk = earlier.len().div_ceil(2);
    while chunk > 0 {
        all.extend(
            (0..earlier.len().div_ceil(chunk))
                .map(|part| keeping(&|index, _| index / chunk != part)),
        );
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

/// Returns `original` if no simpler sequence shows a difference of the same topic before `deadline`.
pub(super) async fn shrink(
    context: &Context<'_>,
    original: Counterexample,
    deadline: Instant,
) -> Counterexample {
    let topic = original.difference.topic;
    let attempt = async |steps: &[Step], lag, deadline| {
        let limits = Limits {
            focus: Some(topic),
            is_replay: true,
            lag,
            deadline,
        };
        let found = trial::run(context, steps, limits).await.found;
        found.into_iter().find(|it| it.difference.topic == topic)
    };
    // Waiting in full for every attempt would take minutes, so only the result is confirmed in that way.
    let max_lag = context.session.max_lag;
    let lag = (context.longest_lag.get() * 2 + Duration::from_millis(200)).min(max_lag);
    let (mut best, mut tried) = (original.clone(), vec![original.steps.clone()]);
    while tried.len() < ATTEMPTS_MAX && Instant::now() + lag < deadline {
        let first = tried.len();
        for candidate in candidates(&best.steps) {
            if tried.len() < first + AT_ONCE
                && size(&candidate) < size(&best.steps)
                && !tried.contains(&candidate)
            {
                tried.push(candidate);
            }
        }
        if tried.len() == first {
            break;
        }
        let results = join_all(tried[first..].iter().map(|it| attempt(it, lag, deadline))).await;
        best = (results
            .into_iter()
            .flatten()
            .min_by_key(|it| size(&it.steps)))
        .unwrap_or(best);
    }
    if best.difference.effect == Effect::Late && best.steps != original.steps {
        return attempt(&best.steps, max_lag, deadline + CONFIRMATION_TIME)
            .await
            .unwrap_or(original);
    }
    best
}

#[cfg(test)]
mod tests {
    use super::super::step::Generator;
    use super::*;

    #[test]
    fn candidates_reach_the_steps_that_matter() {
        let mut steps = Generator::new(3).sequence(100);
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
