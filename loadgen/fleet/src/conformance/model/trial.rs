//! Performs one sequence on the portal and on a new model, in clusters of its own.

mod adapter_steps;
mod agent_steps;
mod event_steps;
mod requests;
mod sync_step;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use portal_core::control::TokenLine;
use protocol::pbx::release::Manifest;
use tokio::time::Instant;

use super::compare::{Difference, Effect};
use super::oracle::Oracle;
use super::step::{Action, CLUSTERS, Step};
use super::topic::Topic;
use super::values::Values;
use super::world::World;
use crate::conformance::exchanges::ExchangeLog;
use crate::conformance::session::MAX_LAG;
use crate::conformance::session::delivery::{Channel, pause};
use crate::conformance::{Finding, Session};

/// With fewer responses while it waits for a write to appear, the portal is overloaded.
const POLLS_MIN: u32 = 6;
/// A new connection may reach another instance.
const STEPS_PER_CONNECTION: usize = 25;

/// The state that all sequences share.
pub(super) struct Context<'a> {
    pub(super) session: &'a Session,
    /// The releases that the adapter has published.
    pub(super) releases: Vec<Manifest>,
    pub(super) selected: BTreeSet<Topic>,
    pub(super) failed: RefCell<BTreeSet<Topic>>,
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
pub(super) struct Limits {
    /// Ends the sequence at the first difference of this topic.
    pub(super) focus: Option<Topic>,
    /// Performs every step as given.
    pub(super) is_replay: bool,
    /// How long a write may take to appear.
    pub(super) lag: Duration,
    pub(super) deadline: Instant,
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
    pub(super) found: Vec<Counterexample>,
    pub(super) comparisons: BTreeMap<Topic, u32>,
    /// Why topics could not be checked in full.
    pub(super) untested: Vec<(Topic, String)>,
    /// Why steps were left out that no topic depends on alone.
    pub(super) omissions: Vec<String>,
    /// The topic of the difference that ended the sequence.
    pub(super) ended_at: Option<Topic>,
}

/// Why a step ended early.
enum Stop {
    /// The step does not apply in this state.
    Skipped,
    /// The sequence cannot go on.
    Ended,
}

type Flow<T = ()> = Result<T, Stop>;

struct Trial<'a> {
    context: &'a Context<'a>,
    session: &'a Session,
    limits: Limits,
    /// Part of the names of its clusters.
    name: String,
    channel: Channel<'a>,
    oracle: Oracle,
    world: World,
    token_groups: [Vec<TokenLine>; CLUSTERS],
    steps: Vec<Step>,
    descriptions: Vec<String>,
    /// Counts reports and sets of values, which must all differ.
    serial: u64,
    results: Results,
}

pub(super) async fn run(context: &Context<'_>, steps: &[Step], limits: Limits) -> Results {
    context.trials.update(|it| it + 1);
    let (session, log) = (context.session, ExchangeLog::default());
    let mut trial = Trial {
        context,
        session,
        limits,
        name: format!("{}-m{}", session.run_id, context.trials.get()),
        channel: session.channel(&log),
        oracle: Oracle::new(&context.releases, session.now()),
        world: World::default(),
        token_groups: Default::default(),
        steps: Vec::new(),
        descriptions: Vec::new(),
        serial: 0,
        results: Results::default(),
    };
    for (index, step) in steps.iter().enumerate() {
        if index % STEPS_PER_CONNECTION == 0 {
            trial.channel.connection.close();
        }
        if trial.is_over() || matches!(trial.perform(*step).await, Err(Stop::Ended)) {
            break;
        }
    }
    trial.results
}

impl Trial<'_> {
    fn is_over(&self) -> bool {
        let is_decided = match self.limits.focus {
            Some(topic) => self
                .results
                .found
                .iter()
                .any(|it| it.difference.topic == topic),
            None => self
                .context
                .selected
                .is_subset(&self.context.failed.borrow()),
        };
        is_decided || Instant::now() >= self.limits.deadline
    }

    /// Whether more differences of this topic would add nothing.
    fn is_settled(&self, topic: Topic) -> bool {
        self.limits.focus != Some(topic) && self.context.failed.borrow().contains(&topic)
    }

    async fn perform(&mut self, mut step: Step) -> Flow {
        let node = self.node(step.node).await?;
        // An alteration whose topic is of no interest could only end the sequence early.
        let topic = self.topic(node, true, Topic::Requests);
        let is_wanted = self.context.selected.contains(&topic) && !self.is_settled(topic);
        if !is_wanted && !self.limits.is_replay {
            step.alteration = None;
        }
        self.steps.push(step);
        self.context.steps.update(|it| it + 1);
        let (values, alteration) = (&mut self.values(step.value), step.alteration);
        match step.action {
            Action::Enroll => self.enroll(node, values, alteration).await,
            Action::Sync => self.sync(node, values, alteration).await,
            Action::Manifest => self.fetch_manifest(node, values, alteration).await,
            Action::Rotate => self.rotate(node, values, alteration).await,
            Action::Progress => self.report_progress(node, values, alteration).await,
            Action::Finish => self.finish(node, values).await,
            Action::Misdirect => self.misdirect(node, values).await,
            Action::Replay => self.replay(node, values).await,
            Action::Document => self.set_document(node, step.value).await,
            Action::Queue => self.queue(node, step.value).await,
            Action::Revoke => self.revoke(node).await,
            Action::Inspect => self.inspect(node, values).await,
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
            if difference.effect == Effect::Diverged || is_blocked {
                flow = Err(Stop::Ended);
                self.results.ended_at = Some(difference.topic);
            }
            if !self.is_settled(difference.topic) {
                if self.limits.focus.is_none() {
                    self.context.failed.borrow_mut().insert(difference.topic);
                }
                self.results.found.push(Counterexample {
                    difference,
                    steps: self.steps.clone(),
                    descriptions: self.descriptions.clone(),
                    log: self.channel.log.clone(),
                });
            }
        }
        flow
    }

    /// Ends the sequence with the failure of a shared step.
    fn end(&mut self, topic: Topic, finding: Finding) -> Stop {
        match finding {
            Finding::Failed { expected, received } => {
                _ = self.record([topic.differs(Effect::Diverged, expected, received)]);
            }
            Finding::Untested { reason } => self.results.untested.push((topic, reason)),
        }
        Stop::Ended
    }

    /// Repeats a read until it has no difference that a lagging replica explains.
    async fn allowing_lag(
        &mut self,
        mut read: impl AsyncFnMut(&mut Self) -> Flow<Vec<Difference>>,
    ) -> Flow {
        let (started, mut delay, mut polls) = (Instant::now(), Duration::from_millis(50), 0);
        loop {
            let waited = started.elapsed();
            let differences = read(self).await?.into_iter();
            let (late, firm): (Vec<_>, Vec<_>) =
                differences.partition(|it| it.effect == Effect::Late && !self.is_settled(it.topic));
            self.record(firm)?;
            let Some(first) = late.first() else {
                self.context.longest_lag.update(|it| it.max(waited));
                return Ok(());
            };
            polls += 1;
            if waited >= self.limits.lag.max(MAX_LAG) && polls < POLLS_MIN {
                let reason = format!(
                    "the portal was too slow to show whether it has {} within {} s",
                    first.expected,
                    waited.as_secs()
                );
                return Err(self.end(first.topic, Finding::Untested { reason }));
            }
            if waited >= self.limits.lag {
                return self.record(late.into_iter().map(|it| Difference {
                    received: format!("{}, even after {} s", it.received, waited.as_secs()),
                    ..it
                }));
            }
            pause(delay).await;
            delay = (delay * 2).min(Duration::from_secs(1));
        }
    }
}
