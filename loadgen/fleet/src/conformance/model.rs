//! Compares a portal with `portal-core`, on seeded random sequences of agent and adapter actions.
//!
//! One search decides all `model-…` cases: each difference has a [`Topic`], and the first one of each topic is shrunk. The model
//! decides every status, offer and content. Where the protocol leaves the outcome open, the steps avoid the situation or
//! [`compare`] allows the alternatives.

mod alteration;
mod compare;
mod oracle;
mod shrink;
mod step;
mod topic;
mod trial;
mod values;
mod world;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use portal_core::control::TokenLine;
use protocol::pbx::release::Manifest;
use record::timeline::Capability;
use tokio::time::Instant;

use self::step::Generator;
pub use self::step::Steps;
use self::topic::Topic;
pub(super) use self::topic::{ALIASES, CASES};
use self::trial::{Context, Counterexample, Limits, Results};
use super::session::delivery::pause;
use super::{Case, Check, Reproduction, Session, failed, untested};

/// The default number of random sequences.
pub const SEQUENCES: u16 = 32;
const STEPS_PER_SEQUENCE: usize = 120;
/// No step starts after this. One that has started may wait for a replica.
const SEARCH_TIME: Duration = Duration::from_secs(50);
/// Leaves time to confirm a shrunk sequence while the request of `replay-late` is still valid.
const SHRINK_UNTIL: Duration = Duration::from_secs(75);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A topic with fewer comparisons is untested.
const COMPARISONS_MIN: u32 = 10;
/// The share of `--tokens` that the listed cases leave over.
const TOKENS_MAX: usize = 24;

/// The options of the comparison.
#[derive(Clone)]
pub struct ModelOptions {
    pub seed: u64,
    pub sequences: u16,
    /// Replaces the random sequences.
    pub steps: Option<Steps>,
    pub print_progress: fn(&str),
}

/// The options and, after the search, its outcomes.
pub(super) struct ModelState {
    options: ModelOptions,
    /// Empty if the cases are not known in advance.
    selected: BTreeSet<Topic>,
    outcomes: Option<BTreeMap<Topic, Check<Option<Counterexample>>>>,
}

impl Default for ModelState {
    fn default() -> Self {
        let options = ModelOptions {
            seed: 1,
            sequences: SEQUENCES,
            steps: None,
            print_progress: |_| {},
        };
        Self::new(options, &[])
    }
}

impl ModelState {
    pub(super) fn new(options: ModelOptions, cases: &[&Case]) -> Self {
        Self {
            options,
            selected: cases.iter().flat_map(|it| Topic::failing(it.id)).collect(),
            outcomes: None,
        }
    }
}

/// Runs the search if this is the first of its cases, and leaves the evidence of a failure in the session.
fn check(portal: &mut Session, topic: Topic, case_id: &str) -> Check {
    is_testable(portal, topic)?;
    if !(portal.model.outcomes.as_ref()).is_some_and(|it| it.contains_key(&topic)) {
        if !portal.model.selected.contains(&topic) {
            portal.model.selected.extend(Topic::ALL);
        }
        portal.model.outcomes = Some(search(portal));
    }
    let outcome = |topic| portal.model.outcomes.as_ref()?.get(&topic).cloned();
    let Some(example) = Topic::failing(case_id).find_map(|it| outcome(it)?.ok()?) else {
        return outcome(topic).transpose().map(drop);
    };
    portal.log = example.log;
    portal.reproduction = Some(Reproduction {
        descriptions: example.descriptions,
        steps: Steps(example.steps),
    });
    Err(failed(
        example.difference.expected,
        example.difference.received,
    ))
}

fn is_testable(portal: &Session, topic: Topic) -> Check {
    portal.adapter()?;
    topic.needs().iter().try_for_each(|it| portal.needs(*it))
}

fn search(portal: &mut Session) -> BTreeMap<Topic, Check<Option<Counterexample>>> {
    super::signatures::prepare_late_replay(portal);
    let started = Instant::now();
    let token_groups = take_token_groups(portal);
    let (releases, unpublished) = publish_releases(portal);
    let ModelOptions {
        seed,
        sequences,
        steps,
        print_progress,
    } = portal.model.options.clone();
    let is_replay = steps.is_some();
    let mut generator = Generator::new(seed);
    let count = token_groups
        .as_ref()
        .map_or(usize::MAX, |it| it.len().div_ceil(2))
        .min(sequences.into());
    let sequences = match steps {
        Some(steps) => vec![steps.0],
        None => (0..count)
            .map(|_| generator.sequence(STEPS_PER_SEQUENCE))
            .collect(),
    };
    let selected = portal.model.selected.iter().copied();
    let context = Context {
        session: portal,
        releases,
        selected: selected
            .filter(|it| is_testable(portal, *it).is_ok())
            .collect(),
        failed: RefCell::default(),
        token_groups: token_groups.map(RefCell::new),
        trials: Cell::new(portal.trials),
        steps: Cell::new(0),
        longest_lag: Cell::default(),
        ids: RefCell::default(),
        has_reports: Cell::new(None),
        has_operations: Cell::new(false),
    };
    let limits = Limits {
        focus: None,
        is_replay,
        lag: portal.max_lag,
        deadline: started + SEARCH_TIME,
    };
    let planned: usize = sequences.iter().map(Vec::len).sum();
    print_progress(&match is_replay {
        true => format!("model: replaying {planned} steps"),
        false => format!(
            "model: comparing {count} random sequences with seed {seed}; this takes up to two minutes"
        ),
    });

    let trials = join_all(sequences.iter().map(|it| trial::run(&context, it, limits)));
    let progress = || format!("model: {} of {planned} steps", context.steps.get());
    let mut results = portal.block_on(with_progress(trials, progress, print_progress));
    print_progress(&format!(
        "{} in {} s",
        progress(),
        started.elapsed().as_secs()
    ));
    let omissions: Vec<_> = results.iter().flat_map(|it| &it.omissions).collect();
    if let Some(first) = omissions.first() {
        let first = portal.redact(first);
        print_progress(&format!(
            "model: {} steps were simplified or left out; the first because {first}",
            omissions.len()
        ));
    }

    let endings: BTreeSet<_> = results.iter().filter_map(|it| it.ended_at).collect();
    for topic in endings.difference(&context.selected) {
        print_progress(&format!(
            "model: sequences ended early at a difference that --case {} shows",
            topic.case_id()
        ));
    }

    let found = results.iter_mut().flat_map(|it| it.found.drain(..));
    let mut found: Vec<_> = found
        .filter(|it| context.selected.contains(&it.difference.topic))
        .collect();
    if !is_replay && !found.is_empty() {
        let topics: Vec<_> = found
            .iter()
            .map(|it| it.difference.topic.case_id())
            .collect();
        let progress = || format!("model: shrinking the steps of {}", topics.join(", "));
        print_progress(&progress());
        let shrunk = found
            .into_iter()
            .map(|it| shrink::shrink(&context, it, started + SHRINK_UNTIL));
        found = portal.block_on(with_progress(join_all(shrunk), progress, print_progress));
    }
    let minimum = if is_replay { 1 } else { COMPARISONS_MIN };
    let outcome = |topic: &Topic| {
        let example = found.iter().find(|it| it.difference.topic == *topic);
        let outcome = match (example, &unpublished) {
            (Some(example), _) => Ok(Some(example.clone())),
            (None, Err(finding)) if *topic == Topic::Releases => Err(finding.clone()),
            (None, _) => is_covered(*topic, &results, minimum, &context).map(|()| None),
        };
        (*topic, outcome)
    };
    let outcomes = context.selected.iter().map(outcome).collect();
    let trials = context.trials.get();
    portal.trials = trials;
    outcomes
}

/// Whether the search shows enough for a topic without differences to pass.
fn is_covered(topic: Topic, results: &[Results], minimum: u32, context: &Context<'_>) -> Check {
    let untested_topics = || results.iter().flat_map(|it| &it.untested);
    if let Some((_, reason)) = untested_topics().find(|it| it.0 == topic) {
        return Err(untested(reason));
    }
    let count: u32 = results
        .iter()
        .filter_map(|it| it.comparisons.get(&topic))
        .sum();
    if count >= minimum {
        return Ok(());
    }
    let failure = (results.iter().find_map(|it| it.ended_at))
        .map(|it| format!("sequences ended at a difference in {}", it.case_id()));
    let cause = (untested_topics().map(|it| it.1.clone()).next())
        .or(failure)
        .or_else(|| results.iter().find_map(|it| it.omissions.first().cloned()))
        .unwrap_or_else(|| {
            let cause = match (&context.session.model.options.steps, &context.token_groups) {
                (Some(_), _) => "--steps has no step for it",
                (None, Some(_)) => {
                    "provide more tokens, or omit --tokens so that --control creates them"
                }
                (None, None) => {
                    "raise --sequences, or if the portal is slow, select this case alone"
                }
            };
            cause.to_owned()
        });
    Err(untested(format!(
        "only {count} of at least {minimum} comparisons: {cause}"
    )))
}

async fn with_progress<T>(
    work: impl Future<Output = T>,
    progress: impl Fn() -> String,
    print: fn(&str),
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            result = &mut work => return result,
            () = pause(PROGRESS_INTERVAL) => print(&progress()),
        }
    }
}

/// The published releases, and why the sample release is not among them. A portal may reject the old release.
fn publish_releases(portal: &Session) -> (Vec<Manifest>, Check) {
    let (mut releases, mut outcome) = (Vec::new(), Ok(()));
    if portal.needs(Capability::Release).is_ok() {
        // The sample release comes last, because a portal may take the last one for its latest.
        for release in [values::old_release(), portal_core::first_release()] {
            outcome = portal
                .control(async |it| it.publish(&release).await)
                .map(drop);
            releases.extend(outcome.is_ok().then_some(release));
        }
    }
    (releases, outcome)
}

/// Takes whole clusters from the end of `--tokens`, so that no other case uses them.
fn take_token_groups(portal: &mut Session) -> Option<Vec<Vec<TokenLine>>> {
    let (used, tokens) = (portal.used_tokens, portal.tokens.as_mut()?);
    let mut groups: Vec<Vec<TokenLine>> = Vec::new();
    while groups.iter().map(Vec::len).sum::<usize>() < TOKENS_MAX {
        let Some(cluster) = tokens.last().map(|it| it.cluster_id.clone()) else {
            break;
        };
        if tokens.iter().take(used).any(|it| it.cluster_id == cluster) {
            break;
        }
        groups.push(
            tokens
                .extract_if(.., |it| it.cluster_id == cluster)
                .collect(),
        );
    }
    Some(groups)
}
