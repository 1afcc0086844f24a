//! Performs one sequence on the portal and on a new model, in clusters of its own.

mod adapter_steps;
mod agent_steps;
mod event_steps;
mod goals;
mod node_steps;
mod portal_steps;
mod read_steps;
mod requests;
mod sync_step;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use portal_core::control::TokenLine;
use protocol::pbx::release::Manifest;
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::Instant;

pub(super) use self::goals::cover_goals;
use super::compare::{Difference, Effect};
use super::oracle::Oracle;
use super::step::{Action, CLUSTERS, Step};
use super::topic::Topic;
use super::values::Values;
use super::world::World;
use crate::exchanges::ExchangeLog;
use crate::session::delivery::Channel;
use crate::{Check, Finding, Session};

/// An overloaded portal gets this many reads to show a write, however long they take.
const POLLS_MIN: u32 = 6;
/// The shortest examples of a difference are kept, because not each may repeat alone.
const EXAMPLES_MAX: usize = 3;
/// A new connection may reach another instance.
const STEPS_PER_CONNECTION: usize = 25;

/// The state that all sequences share.
pub(super) struct Context<'a> {
    pub(super) session: &'a Session,
    /// The releases that the adapter has published.
    pub(super) releases: Vec<Manifest>,
    /// The examples of each distinct difference, shortest first.
    pub(super) found: RefCell<BTreeMap<(Topic, String), Vec<Counterexample>>>,
    /// The outcome of each restart. A running sequence has a read lock, so a restart waits until
    /// each has ended or asks for one.
    pub(super) restarts: RwLock<Vec<Check>>,
    pub(super) covered: Cell<usize>,
    /// With `--tokens`, those of each unused cluster.
    pub(super) token_groups: Option<RefCell<Vec<Vec<TokenLine>>>>,
    pub(super) trials: Cell<u32>,
    pub(super) steps: Cell<usize>,
    pub(super) longest_lag: Cell<Duration>,
    /// The kind and ID of each cluster, agent and operation that the portal has created.
    pub(super) ids: RefCell<BTreeSet<(&'static str, String)>>,
    /// Whether the adapter shows reports, once that is known.
    pub(super) has_reports: Cell<Option<bool>>,
    /// Whether the adapter has shown an operation.
    pub(super) has_operations: Cell<bool>,
}

#[derive(Clone, Copy)]
pub(super) struct Limits<'a> {
    /// Looks only for this difference, and ends the sequence at it.
    pub(super) focus: Option<&'a Difference>,
    /// Whether a write gets all of `--max-lag` to appear, instead of twice the longest lag so far.
    pub(super) allows_full_lag: bool,
    pub(super) deadline: Option<Instant>,
}

impl Limits<'_> {
    pub(super) fn is_over(&self, session: &Session) -> bool {
        session.ensure_running().is_err() || self.deadline.is_some_and(|it| Instant::now() >= it)
    }
}

/// A difference, with the steps that led to it.
#[derive(Clone)]
pub(super) struct Counterexample {
    pub(super) difference: Difference,
    pub(super) steps: Vec<Step>,
    pub(super) descriptions: Vec<String>,
    pub(super) log: ExchangeLog,
}

#[derive(Default)]
pub(super) struct Results {
    /// The difference that [`Limits::focus`] asks for.
    pub(super) found: Option<Counterexample>,
    pub(super) comparisons: BTreeMap<Topic, u32>,
    /// Why topics could not be checked in full.
    pub(super) untested: Vec<(Topic, String)>,
    /// Why steps were left out that no topic depends on alone.
    pub(super) omissions: Vec<String>,
    /// Set if the sequence ended early.
    pub(super) incomplete: Option<Stop>,
}

/// Why a step ended early. Only a skipped step lets its sequence go on.
#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    #[error("the step does not apply in this state")]
    Skipped,
    /// The portal's clusters may now differ from the model's, for this reason.
    #[error("{0}")]
    Diverged(String),
    /// The portal did not respond, or the search is over.
    #[error("{0}")]
    Untested(String),
}

type Flow<T = ()> = Result<T, Stop>;

/// Whether a step was performed.
fn was_performed(flow: Flow) -> Flow<bool> {
    match flow {
        Err(Stop::Skipped) => Ok(false),
        other => other.map(|()| true),
    }
}

struct Trial<'a> {
    context: &'a Context<'a>,
    session: &'a Session,
    limits: Limits<'a>,
    running: Option<RwLockReadGuard<'a, Vec<Check>>>,
    releases: Vec<Manifest>,
    /// Part of the names of its clusters.
    name: String,
    channel: Channel<'a>,
    oracle: Oracle,
    world: World,
    token_groups: [Vec<TokenLine>; CLUSTERS],
    steps: Vec<Step>,
    descriptions: Vec<String>,
    /// Counts sets of values, which must all differ.
    serial: u64,
    results: Results,
}

/// Performs the steps as given.
pub(super) async fn run(context: &Context<'_>, steps: &[Step], limits: Limits<'_>) -> Results {
    let log = ExchangeLog::default();
    let mut trial = Trial::new(context, &log, limits);
    trial.running = Some(context.restarts.read().await);
    for step in steps {
        if let Err(stop) = was_performed(trial.perform(*step).await) {
            trial.results.incomplete = Some(stop);
            break;
        }
    }
    trial.results
}

impl<'a> Trial<'a> {
    fn new(context: &'a Context<'a>, log: &'a ExchangeLog, limits: Limits<'a>) -> Self {
        context.trials.update(|it| it + 1);
        let session = context.session;
        Self {
            context,
            session,
            limits,
            running: None,
            releases: context.releases.clone(),
            name: format!("{}-m{}", session.run_id, context.trials.get()),
            channel: session.channel(log),
            oracle: Oracle::new(&context.releases, session.now(), &session.dialect),
            world: World::default(),
            token_groups: Default::default(),
            steps: Vec::new(),
            descriptions: Vec::new(),
            serial: 0,
            results: Results::default(),
        }
    }

    /// Goes on in new clusters.
    fn start_over(&mut self) {
        self.channel.log.clear();
        *self = Self {
            running: self.running.take(),
            results: std::mem::take(&mut self.results),
            ..Self::new(self.context, self.channel.log, self.limits)
        };
    }

    fn ensure_running(&mut self) -> Flow {
        self.or_end(Topic::Requests, self.session.ensure_running())?;
        if self.limits.is_over(self.session) {
            Err(Stop::Untested("the search reached --time-limit".to_owned()))
        } else {
            Ok(())
        }
    }

    async fn perform(&mut self, step: Step) -> Flow {
        self.ensure_running()?;
        if !super::supports(self.session, step.action) {
            let reason = format!(
                "the adapter or the options do not allow the step {}",
                super::Steps(vec![step])
            );
            let topics = Topic::ALL.iter().map(|topic| (*topic, reason.clone()));
            self.results.untested.extend(topics);
            return Err(Stop::Skipped);
        }
        if self.steps.len().is_multiple_of(STEPS_PER_CONNECTION) {
            self.channel.connection.close();
        }
        let node = self.node(step.node).await?;
        self.steps.push(step);
        self.context.steps.update(|it| it + 1);
        Box::pin(self.act(node, step)).await
    }

    async fn act(&mut self, node: usize, step: Step) -> Flow {
        let action = step.action;
        let values = &mut self.values(step.value);
        let alteration = step.alteration;
        match action {
            Action::ReuseToken => self.reuse_token(node, values).await,
            Action::Enroll => self.enroll(node, values, alteration).await,
            Action::Join | Action::Sync | Action::Lead | Action::Reboot => {
                self.sync(node, action, values, alteration).await
            }
            Action::NewKey | Action::RetiredKey => self.use_key(node, action, values).await,
            Action::Manifest => self.fetch_manifest(node, action, values, alteration).await,
            Action::Rotate | Action::RotateAgain => {
                self.rotate(node, action, values, alteration).await
            }
            Action::Progress => self.report_progress(node, values, alteration).await,
            Action::Gap => self.leave_gap(node, values).await,
            Action::Resend | Action::Contradict => self.resend(node, action, values).await,
            Action::Finish => self.finish(node, "succeeded", values).await,
            Action::Fail => self.finish(node, "failed", values).await,
            Action::Refuse => self.finish(node, "refused", values).await,
            Action::Unsupported => self.finish(node, "unsupported", values).await,
            Action::Misdirect => self.misdirect(node, values).await,
            Action::Replay => self.replay(node, values).await,
            Action::Document
            | Action::Edit
            | Action::EditAddon
            | Action::Revert
            | Action::Keep
            | Action::Copy => self.set_document(node, action, step.value).await,
            Action::Queue | Action::QueueForLeader | Action::QueueAgain => {
                self.queue(node, action, step.value).await
            }
            Action::Revoke => self.revoke(node).await,
            Action::Replace => self.replace(node, values).await,
            Action::Publish => self.publish(node, values).await,
            Action::Republish => self.republish(node).await,
            Action::Expire => self.expire(values).await,
            Action::Delete => self.delete_neighbour().await,
            Action::Restart => self.restart(node).await,
            Action::Inspect => self.inspect(node).await,
            Action::Audit => self.audit().await,
        }
    }

    fn values(&mut self, value: u32) -> Values {
        self.serial += 1;
        Values::new(value, format!("{} {}", self.name, self.serial))
    }

    /// The topic of an unexpected status, for a request whose valid form belongs to `topic`.
    fn topic(&self, node: usize, is_altered: bool, topic: Topic) -> Topic {
        match (self.world.nodes[node].is_revoked, is_altered) {
            (true, _) => Topic::Revocation,
            (false, true) => Topic::Requests,
            (false, false) => topic,
        }
    }

    fn describe(&mut self, description: String) {
        self.descriptions.push(description.trim_end().to_owned());
    }

    /// Describes an action of a node, such as `enrolls again`.
    fn describe_node(&mut self, node: usize, action: &str) {
        self.describe(format!("{} {action}", self.world.label(node)));
    }

    fn count(&mut self, topic: Topic) {
        *self.results.comparisons.entry(topic).or_default() += 1;
    }

    /// Returns false if the portal has used this ID before.
    fn claim(&self, kind: &'static str, id: &str) -> bool {
        self.context.ids.borrow_mut().insert((kind, id.to_owned()))
    }

    fn record(&mut self, differences: impl IntoIterator<Item = Difference>) -> Flow {
        let mut flow = Ok(());
        for difference in differences {
            // The model has handed out an operation that the portal withheld.
            let is_blocked =
                difference.effect == Effect::Late && difference.topic == Topic::Operations;
            let is_sought = self
                .limits
                .focus
                .is_some_and(|it| it.key() == difference.key());
            if difference.effect == Effect::Diverged || is_blocked || is_sought {
                flow = Err(Stop::Diverged(format!(
                    "sequences ended at a difference in {}",
                    difference.topic.case_id()
                )));
            }
            if is_sought {
                self.results.found = Some(self.example(difference));
            } else if self.limits.focus.is_none() {
                let mut found = self.context.found.borrow_mut();
                let examples = found.entry(difference.key()).or_default();
                let position = examples.partition_point(|it| it.steps.len() <= self.steps.len());
                if position < EXAMPLES_MAX {
                    examples.insert(position, self.example(difference));
                    examples.truncate(EXAMPLES_MAX);
                }
            }
        }
        flow
    }

    fn example(&self, difference: Difference) -> Counterexample {
        Counterexample {
            difference,
            steps: self.steps.clone(),
            descriptions: self.descriptions.clone(),
            log: self.channel.log.clone(),
        }
    }

    /// Ends the step with the failure of a request or call.
    fn end(&mut self, topic: Topic, finding: Finding) -> Stop {
        match finding {
            Finding::Failed { expected, received } => {
                let mut difference = topic.differs(Effect::Diverged, expected, received);
                if self.channel.has_server_error {
                    // The error's text may differ each time.
                    let altered = self
                        .steps
                        .last()
                        .and_then(|it| Some((it.action, it.alteration?)));
                    difference = difference.of_kind(format!("server error {altered:?}"));
                    difference.is_server_error = true;
                }
                self.record([difference]).err().unwrap_or(Stop::Skipped)
            }
            Finding::Untested { reason, .. } => Stop::Untested(reason),
        }
    }

    fn or_end<T>(&mut self, topic: Topic, check: Check<T>) -> Flow<T> {
        check.map_err(|finding| self.end(topic, finding))
    }

    /// Leaves `topic` untested after a failed call that changed no state.
    fn skip(&mut self, topic: Topic, reason: String) -> Stop {
        self.results.untested.push((topic, reason));
        Stop::Skipped
    }

    /// Leaves out a step that the adapter may reject.
    fn omit(&mut self, reason: String) -> Stop {
        self.results.omissions.push(reason);
        Stop::Skipped
    }

    /// Whether it is worth waiting in full for this difference to go away.
    fn is_awaited(&self, difference: &Difference) -> bool {
        self.limits.allows_full_lag
            && match self.limits.focus {
                Some(focus) if focus.key() == difference.key() => true,
                _ => !self.context.found.borrow().contains_key(&difference.key()),
            }
    }

    /// Repeats a read until it has no difference that a lagging replica explains.
    async fn allowing_lag(
        &mut self,
        mut read: impl AsyncFnMut(&mut Self) -> Flow<Vec<Difference>>,
    ) -> Flow {
        let started = Instant::now();
        let mut delay = Duration::from_millis(50);
        let mut polls = 0;
        loop {
            let waited = started.elapsed();
            let differences = read(self).await?.into_iter();
            let (late, firm): (Vec<_>, Vec<_>) =
                differences.partition(|it| it.effect == Effect::Late);
            self.record(firm)?;
            if late.is_empty() {
                if polls > 0 {
                    self.context.longest_lag.update(|it| it.max(waited));
                }
                return Ok(());
            }
            polls += 1;
            let is_overdue = if late.iter().any(|it| self.is_awaited(it)) {
                waited >= self.session.max_lag && polls >= POLLS_MIN
            } else {
                waited >= (self.context.longest_lag.get() * 2).min(self.session.max_lag)
            };
            if is_overdue {
                return self.record(late.into_iter().map(|difference| Difference {
                    received: match waited.as_secs() {
                        0 => difference.received,
                        seconds => format!("{}, even after {seconds} s", difference.received),
                    },
                    ..difference
                }));
            }
            self.session.pause(delay).await;
            self.or_end(Topic::Requests, self.session.ensure_running())?;
            delay = (delay * 2).min(Duration::from_secs(1));
        }
    }
}
