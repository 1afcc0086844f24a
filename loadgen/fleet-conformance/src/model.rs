//! Compares a portal with `portal-core`, on sequences of agent and adapter actions that cover a
//! [`plan`].
//!
//! One search decides all `model-…` cases: each difference has a [`Topic`]. The model decides every
//! status, offer and content. Where the protocol leaves the outcome open, the steps avoid the
//! situation or [`compare`] allows the alternatives.
//!
//! Sequences run side by side, with up to 8 requests in flight. Each has its own clusters and node
//! names, and goes on in new ones after a difference. A restart waits for all of them. A case with
//! fewer than 10 comparisons is `untested`.

mod alteration;
mod compare;
mod findings;
mod oracle;
mod plan;
mod progress;
mod shrink;
mod state;
pub(crate) mod step;
mod topic;
mod trial;
mod values;
mod world;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use fleet::targets::external::calls::Feature;
use futures_util::future::join_all;
use portal_core::control::TokenLine;
use protocol::pbx::release::Manifest;
use results::run::Capability;
use serde::Serialize;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep};

use self::findings::{Found, Repeats};
use self::progress::Progress;
pub(crate) use self::step::Steps;
use self::step::{ACTIONS, Action};
pub(super) use self::topic::CASES;
use self::topic::Topic;
use self::trial::{Context, Limits, Results};
use super::{Case, Check, Session, untested};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A topic with fewer comparisons is untested.
const COMPARISONS_MIN: u32 = 10;
/// The share of `--tokens` that the listed cases leave over.
const TOKENS_MAX: usize = 24;

/// The options of the comparison.
#[derive(Clone)]
pub struct ModelOptions {
    pub seed: u64,
    /// Performs only this many sequences of the plan.
    pub sequences: Option<u16>,
    pub time_limit: Option<Duration>,
    pub may_restart: bool,
    /// Replaces the plan.
    pub steps: Option<Steps>,
    pub print_progress: fn(&str),
}

/// How much of its plan a search has covered.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Coverage {
    pub covered: usize,
    pub goals: usize,
    pub steps: usize,
    /// The subjects that the plan lacks, because the adapter or the options exclude them.
    pub unavailable: Vec<&'static str>,
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { covered, goals, .. } = self;
        write!(
            f,
            "the model covered {} % ({covered} of {goals} goals)",
            covered * 100 / goals.max(&1)
        )
    }
}

/// The options and, after the search, its outcomes.
pub(super) struct ModelState {
    options: ModelOptions,
    /// Empty if the cases are not known in advance.
    selected: BTreeSet<Topic>,
    outcomes: BTreeMap<Topic, Check<Vec<Found>>>,
    pub(super) coverage: Option<Coverage>,
}

impl Default for ModelState {
    fn default() -> Self {
        let options = ModelOptions {
            seed: 1,
            sequences: None,
            time_limit: None,
            // A program that calls `Session::run` has no way to decline.
            may_restart: false,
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
            selected: cases.iter().filter_map(|it| Topic::of(it.id)).collect(),
            outcomes: BTreeMap::new(),
            coverage: None,
        }
    }

    pub(super) fn decides(case: &Case) -> bool {
        Topic::of(case.id).is_some()
    }
}

/// Runs the search if this is the first of its cases, and leaves the evidence of a failure in the
/// session.
fn check(portal: &mut Session, topic: Topic) -> Check {
    is_testable(portal, topic)?;
    if !portal.model.outcomes.contains_key(&topic) {
        portal.ensure_running()?;
        if !portal.model.selected.contains(&topic) {
            portal.model.selected.extend(Topic::ALL);
        }
        search(portal);
    }
    let outcome = portal.model.outcomes.get(&topic).cloned();
    let found = outcome.iter().flatten().flatten().cloned();
    portal.differences = found.map(Found::into_report).collect();
    match portal.differences.first() {
        Some(first) => Err(first.finding.clone()),
        None => outcome.transpose().map(drop),
    }
}

/// Whether the adapter and the options allow an action.
fn supports(portal: &Session, action: Action) -> bool {
    let Ok(adapter) = portal.adapter() else {
        return false;
    };
    // Clusters from `--tokens` may have real nodes, and have no spare tokens.
    let owns_clusters = portal.tokens.is_none();
    let is_allowed = match action {
        Action::Document | Action::Copy => adapter.has(Capability::Document),
        Action::Queue => adapter.has(Capability::Operation),
        Action::QueueForLeader => owns_clusters && adapter.has(Capability::Operation),
        Action::Revoke => adapter.has(Capability::Revoke),
        Action::Join | Action::Replace => owns_clusters,
        Action::Publish | Action::Republish => adapter.has(Capability::Release),
        Action::Expire => owns_clusters && adapter.declares(Feature::Expiry) == Some(true),
        Action::Delete => owns_clusters && adapter.declares(Feature::CleanUp) == Some(true),
        Action::Restart => portal.model.options.may_restart && adapter.has(Capability::Restart),
        _ => true,
    };
    is_allowed
        && action
            .precondition()
            .is_none_or(|it| supports(portal, it.needs()))
}

fn is_testable(portal: &Session, topic: Topic) -> Check {
    portal.adapter()?;
    topic.needs().iter().try_for_each(|it| portal.needs(*it))
}

fn search(portal: &mut Session) {
    super::signatures::prepare_late_replay(portal);
    let token_groups = take_token_groups(portal);
    let (releases, published) = publish_releases(portal);
    let options = portal.model.options.clone();
    let context = Context {
        session: portal,
        releases,
        found: RefCell::default(),
        restarts: RwLock::default(),
        covered: Cell::new(0),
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
        allows_full_lag: true,
        deadline: options.time_limit.map(|it| Instant::now() + it),
    };
    let print = options.print_progress;
    let (results, coverage) = if let Some(Steps(steps)) = &options.steps {
        print(&format!("model: replaying {} steps", steps.len()));
        (
            vec![portal.block_on(trial::run(&context, steps, limits))],
            None,
        )
    } else {
        let (results, coverage) = cover_plan(&context, limits);
        (results, Some(coverage))
    };

    let omissions: Vec<_> = results.iter().flat_map(|it| &it.omissions).collect();
    if let Some(first) = omissions.first() {
        let first = portal.redact(first);
        print(&format!(
            "model: {} steps were simplified or left out; the first because {first}",
            omissions.len()
        ));
    }

    let mut selected = portal.model.selected.clone();
    selected.retain(|it| is_testable(portal, *it).is_ok());
    let differing: BTreeSet<_> = context
        .found
        .borrow()
        .keys()
        .map(|(topic, _)| *topic)
        .collect();
    for topic in differing.difference(&selected) {
        print(&format!(
            "model: there is also a difference that --case {} shows",
            topic.case_id()
        ));
    }

    let progress = Progress::default();
    let found = portal.block_on(with_progress(
        findings::collect(&context, &selected, limits, &progress),
        || progress.to_string(),
        print,
    ));

    let outcome = |topic: Topic| {
        let own = failures(topic, &found)?;
        if own.is_empty() {
            if topic == Topic::Releases {
                published.clone()?;
            }
            is_covered(topic, &results, &context)?;
        }
        Ok(own)
    };
    let outcomes = selected.iter().map(|it| (*it, outcome(*it))).collect();

    portal.trials = context.trials.get();
    portal.model.outcomes = outcomes;
    portal.model.coverage = coverage;
    // Steps have published older releases since.
    _ = publish_releases(portal);
}

fn cover_plan(context: &Context<'_>, limits: Limits<'_>) -> (Vec<Results>, Coverage) {
    let portal = context.session;
    let started = Instant::now();
    let options = &portal.model.options;
    let available: BTreeSet<_> = ACTIONS
        .iter()
        .map(|(action, _)| *action)
        .filter(|it| supports(portal, *it))
        .collect();
    let mut sequences = plan::plan(options.seed, &available);
    let goals = sequences.iter().map(Vec::len).sum();
    sequences.truncate(options.sequences.map_or(usize::MAX, usize::from));
    if let Some(groups) = &context.token_groups {
        sequences.truncate(groups.borrow().len().div_ceil(2));
    }

    let warning = if available.contains(&Action::Restart) {
        "; they restart the portal, unless you pass --no-restart"
    } else {
        ""
    };
    let print = options.print_progress;
    print(&format!(
        "model: comparing {} sequences with seed {}{warning}",
        sequences.len(),
        options.seed
    ));

    let progress = || {
        let covered = context.covered.get();
        let steps = context.steps.get();
        let differences = context.found.borrow().len();
        format!("model: {covered} of {goals} goals, {steps} steps, {differences} differences")
    };
    let trials = join_all(
        sequences
            .iter()
            .map(|it| trial::cover_goals(context, it, limits)),
    );
    let results = portal.block_on(with_progress(trials, progress, print));
    print(&format!(
        "{} in {} s",
        progress(),
        started.elapsed().as_secs()
    ));

    let optional = [
        (Action::Expire, "token expiry"),
        (Action::Restart, "restarts"),
        (Action::Delete, "cluster deletion"),
    ];
    let unavailable = optional
        .iter()
        .filter(|(action, _)| !available.contains(action));
    let coverage = Coverage {
        covered: context.covered.get(),
        goals,
        steps: context.steps.get(),
        unavailable: unavailable.map(|(_, subject)| *subject).collect(),
    };
    (results, coverage)
}

/// A topic's differences. It is untested if none repeats alone, and an outage or a confirmed defect
/// can explain them.
fn failures(topic: Topic, found: &[Found]) -> Check<Vec<Found>> {
    let own: Vec<_> = found
        .iter()
        .filter(|it| it.example.difference.topic == topic)
        .cloned()
        .collect();
    let confirmed = found.iter().find(|it| it.is_confirmed());
    let is_explained = |it: &Found| {
        it.repeats == Repeats::No && (it.example.difference.is_server_error || confirmed.is_some())
    };
    let Some(first) = own.first().filter(|_| own.iter().all(is_explained)) else {
        return Ok(own);
    };
    let remedy = confirmed.map_or("check the portal's logs and load".to_owned(), |it| {
        format!("fix {} first", it.example.difference.topic.case_id())
    });
    Err(untested(format!(
        "a difference did not repeat alone; {remedy}. Received: {}",
        first.example.difference.received
    )))
}

/// Whether the search shows enough for a topic without differences to pass.
fn is_covered(topic: Topic, results: &[Results], context: &Context<'_>) -> Check {
    if let Some((_, reason)) = results
        .iter()
        .flat_map(|it| &it.untested)
        .find(|(other, _)| *other == topic)
    {
        return Err(untested(reason));
    }
    if let Some(reason) = results.iter().find_map(|it| it.incomplete.as_ref()) {
        return Err(untested(format!("incomplete: {reason}")));
    }
    let (minimum, remedy) = match (&context.session.model.options.steps, &context.token_groups) {
        (Some(_), _) => (1, "--steps has no step for it"),
        (None, Some(_)) => (
            COMPARISONS_MIN,
            "provide more tokens, or omit --tokens so that --control creates them",
        ),
        (None, None) => (COMPARISONS_MIN, "raise or omit --sequences"),
    };
    let count: u32 = results
        .iter()
        .filter_map(|it| it.comparisons.get(&topic))
        .sum();
    if count >= minimum {
        return Ok(());
    }
    let cause = results
        .iter()
        .find_map(|it| it.omissions.first())
        .map_or(remedy, String::as_str);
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
            () = sleep(PROGRESS_INTERVAL) => print(&progress()),
        }
    }
}

/// The published releases, and why the sample release is not among them. A portal may reject the
/// old release.
fn publish_releases(portal: &Session) -> (Vec<Manifest>, Check) {
    let mut releases = Vec::new();
    let mut outcome = Ok(());
    if portal.needs(Capability::Release).is_ok() {
        // The sample release comes last, because a portal may take the last one for its latest.
        for release in [
            values::old_release(&portal.run_id, 1),
            portal_core::first_release(),
        ] {
            outcome = portal
                .control(async |it| it.publish(&release).await)
                .map(drop);
            if outcome.is_ok() {
                releases.push(release);
            }
        }
    }
    (releases, outcome)
}

/// Takes whole clusters from the end of `--tokens`, so that no other case uses them.
fn take_token_groups(portal: &mut Session) -> Option<Vec<Vec<TokenLine>>> {
    let used = portal.used_tokens;
    let tokens = portal.tokens.as_mut()?;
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
