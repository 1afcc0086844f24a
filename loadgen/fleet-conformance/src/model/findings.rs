//! Turns the differences of a search into findings: shrunk, confirmed alone, and in the order in
//! which to fix them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use tokio::time::Instant;

use super::progress::Progress;
use super::shrink::{confirm, shrink};
use super::step::{Step, Steps};
use super::topic::Topic;
use super::trial::{Context, Counterexample, Limits};
use crate::outcome::ModelFailure;
use crate::{Reproduction, failed};

/// A topic's later differences are listed without being shrunk.
const SHRUNK_PER_TOPIC: usize = 3;
/// The steps for shrinking all differences, and one.
const BUDGET: usize = 8_000;
const BUDGET_EACH: usize = 4_000;

/// What happened when a difference's steps ran alone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Repeats {
    Yes,
    Sometimes,
    NotTried,
    No,
}

#[derive(Clone)]
pub(super) struct Found {
    pub(super) example: Counterexample,
    pub(super) repeats: Repeats,
}

impl Found {
    pub(super) fn is_confirmed(&self) -> bool {
        self.repeats <= Repeats::Sometimes
    }

    /// Whether no real agent can meet it. Only shrinking shows which earlier steps matter.
    fn needs_invalid_request(&self) -> bool {
        let relevant = if self.is_confirmed() { usize::MAX } else { 1 };
        self.example
            .steps
            .iter()
            .rev()
            .take(relevant)
            .any(Step::is_invalid)
    }

    pub(super) fn into_report(self) -> ModelFailure {
        let note = match self.repeats {
            Repeats::Yes => None,
            Repeats::Sometimes => Some("these steps show it only in some attempts"),
            Repeats::NotTried => Some("not shrunk, so the command repeats the search"),
            Repeats::No => Some(
                "its steps did not show it alone; it depends on other clusters, load or chance",
            ),
        };
        let steps = self.is_confirmed().then_some(Steps(self.example.steps));
        let difference = self.example.difference;
        ModelFailure {
            finding: failed(difference.expected, difference.received),
            log: self.example.log,
            reproduction: Reproduction {
                descriptions: self.example.descriptions,
                steps,
                note,
            },
        }
    }
}

/// The distinct differences of these topics, first those that a real agent can meet.
pub(super) async fn collect(
    context: &Context<'_>,
    topics: &BTreeSet<Topic>,
    limits: Limits<'_>,
    progress: &Progress,
) -> Vec<Found> {
    let options = &context.session.model.options;
    let mut all: Vec<_> = context.found.borrow().values().cloned().collect();
    all.retain(|it| topics.contains(&it[0].difference.topic));
    all.sort_by_key(|examples| {
        (
            examples[0].steps.last().is_some_and(Step::is_invalid),
            examples[0].steps.len(),
        )
    });
    let mut counts = BTreeMap::<_, usize>::new();
    let (chosen, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|examples| {
        let count = counts.entry(examples[0].difference.topic).or_default();
        *count += 1;
        *count <= SHRUNK_PER_TOPIC && options.steps.is_none() && context.token_groups.is_none()
    });
    let first = |examples: &[Counterexample], repeats| Found {
        example: examples[0].clone(),
        repeats,
    };
    let repeats = if options.steps.is_some() {
        Repeats::Yes
    } else {
        Repeats::NotTried
    };
    let mut found: Vec<_> = others.iter().map(|it| first(it, repeats)).collect();

    let renewed = || Limits {
        deadline: options.time_limit.map(|it| Instant::now() + it),
        ..limits
    };
    let budget = (BUDGET / chosen.len().max(1)).min(BUDGET_EACH);
    let shrunk = join_all(
        chosen
            .iter()
            .map(|it| shrink(context, &it[0], budget, renewed(), progress)),
    )
    .await;
    let limits = renewed();
    'differences: for (examples, shrunk) in chosen.iter().zip(&shrunk) {
        progress.start_confirmation();
        for example in
            std::iter::once(shrunk).chain(examples.iter().filter(|it| it.steps != shrunk.steps))
        {
            if let Some((example, is_reliable)) = confirm(context, example, limits).await {
                let repeats = if is_reliable {
                    Repeats::Yes
                } else {
                    Repeats::Sometimes
                };
                found.push(Found { example, repeats });
                continue 'differences;
            }
        }
        let repeats = if limits.is_over(context.session) {
            Repeats::NotTried
        } else {
            Repeats::No
        };
        found.push(first(examples, repeats));
    }
    found.sort_by_key(|found| {
        (
            found.repeats == Repeats::No,
            found.needs_invalid_request(),
            found.repeats,
            found.example.steps.len(),
        )
    });
    found
}
