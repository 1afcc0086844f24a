//! Coordinates a live run: one clock, the timeline, a sample each second, and the merged result.
//!
//! The agents run in shards. If a shard is lost, so are its metrics: the run ends, and its result is not evaluated.

mod capacity;
mod progress;
mod result;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_core::time::Monotonic;
use agent_drive::SystemClock;
use futures_util::future::join_all;
use protocol::time::Timestamp;
use record::exposition::Exposition;
use record::timeline::{Step, StepOutcome, StepStatus, Unavailable};
use record::{Decision, Micros, RunResult, Snapshot};
use scenario::{Action, Scenario};
use tokio::sync::watch;

use super::distributed::{Membership, unevaluated};
use super::options::{Interrupt, Options, Wanted};
use super::pair::Pair;
use super::shard::{Begin, End, Living, SharedInstant, Stop};
use crate::metrics::GRACE;
use crate::metrics::headroom::Headroom;
use crate::metrics::report::{ENDED_EVERY_MS, timeline, unanswered};
use crate::plan::forecast::longest;
use crate::timeline::agenda::{Agenda, Due};
use crate::timeline::interpreter::{StepResult, initial_actions};
use crate::usage;
use crate::worker::{Hand, Lost};

/// How long a shard may take for what it is asked where the run is to end at once.
const AT_ONCE_MS: u64 = 5_000;
/// How long the start lies ahead where processes must be told of it.
const START_AHEAD: Duration = Duration::from_millis(200);

/// A step that takes longer, usually because of a slow control adapter, is mentioned in the notes.
const SLOW_STEP: Micros = Micros::from_seconds(3);

/// A run under way.
pub(super) struct Coordinator {
    scenario: Arc<Scenario>,
    options: Options,
    clock: SystemClock,
    window: record::micros::Window,
    shards: Vec<Pair>,
    is_split: bool,
    /// Shards that are lost.
    lost: usize,
    notes: Vec<String>,
    /// The open files of the process that has most, when they were last counted.
    files: u64,
    headroom: Headroom,
    wanted: Wanted,
    /// Whether it is to end before its time.
    interrupted: watch::Receiver<Interrupt>,
    /// Since when arrivals are held.
    held_since: Option<Micros>,
    /// By when everybody has arrived if nobody is held any more.
    arrived_at: Micros,
    /// What happens when.
    timeline: Arc<[Step]>,
    unavailable: Unavailable,
    /// When the processor time was last looked at, and what it was.
    cpu: (Micros, u64),
    /// Updated every second while it has a subscriber.
    pub(super) metrics: watch::Sender<Exposition>,
    /// Present if this is one shard of a distributed run.
    pub(super) membership: Option<Membership>,
    /// Whether to stop once the run can no longer pass.
    pub(super) aborts_on_failure: bool,
    /// Whether this is a capacity search.
    is_searching: bool,
    /// Why the run is to stop before its duration.
    stopped: Option<String>,
}

impl Coordinator {
    pub(super) fn new(
        scenario: Arc<Scenario>,
        options: Options,
        unavailable: Unavailable,
        shards: Vec<Pair>,
        interrupted: watch::Receiver<Interrupt>,
    ) -> Self {
        Self {
            window: scenario.window(),
            clock: SystemClock::start(),
            is_split: shards
                .iter()
                .any(|pair| matches!(pair.agents, Hand::There(_))),
            shards,
            lost: 0,
            metrics: watch::Sender::default(),
            membership: None,
            aborts_on_failure: false,
            is_searching: false,
            stopped: None,
            notes: Vec::new(),
            files: 0,
            headroom: headroom(&scenario),
            wanted: Wanted::default(),
            interrupted,
            held_since: None,
            arrived_at: longest(&scenario).into(),
            timeline: timeline(&scenario, &unavailable).into(),
            unavailable,
            cpu: (Micros::ZERO, usage::process_cpu_us()),
            scenario,
            options,
        }
    }

    /// Sets the scenario's first document and sites, where the target can. Returns the first error.
    pub(super) async fn set_up(&mut self) -> Option<String> {
        let mut error = None;
        for action in initial_actions(&self.scenario) {
            if action
                .capability()
                .is_some_and(|it| !self.unavailable.contains_key(&it))
            {
                error = error.or(self.act(&action).await.why.pop_first());
            }
        }
        error
    }

    pub(super) async fn run(
        mut self,
        snapshot: &watch::Sender<Snapshot>,
        mut wants: watch::Receiver<Wanted>,
    ) -> (RunResult, Decision) {
        let started_at = self.begin().await;
        snapshot.send_modify(|snapshot| snapshot.timeline = Arc::clone(&self.timeline));

        let duration = self.scenario.duration;
        let mut interrupted = self.interrupted.clone();
        let scenario = Arc::clone(&self.scenario);
        let mut agenda = Agenda::of(&scenario);
        let mut second = 1;
        let mut due = VecDeque::new();
        while self.lost == 0 && self.stopped.is_none() {
            let next_step = agenda.next_at().unwrap_or(duration);
            let next = Duration::from_secs(second).min(next_step).min(duration);
            tokio::select! {
                biased;
                _ = interrupted.wait_for(|interrupt| *interrupt != Interrupt::No) => break,
                () = self.at(next) => {}
                Ok(()) = wants.changed() => {
                    let wanted = wants.borrow_and_update().clone();
                    self.want(wanted, snapshot).await;
                    continue;
                }
            }
            if next >= duration {
                break;
            }
            due.extend(agenda.by(next));
            if !due.is_empty() {
                self.go_through(&mut due, snapshot).await;
                // Seconds that passed during slow control calls cannot be sampled any more.
                second = second.max(Duration::from(self.now()).as_secs());
            }
            if next >= Duration::from_secs(second) {
                self.look(second, snapshot).await;
                second += 1;
                match self.membership.as_ref().and_then(Membership::peers) {
                    None => {
                        let seen = snapshot.borrow();
                        due.extend(agenda.once(&seen.gauges, &seen.account));
                    }
                    Some(peers) => {
                        due.extend(agenda.among(&peers.met));
                        self.stopped = peers.stop;
                    }
                }
                self.go_through(&mut due, snapshot).await;
            }
        }

        self.window = self.window_so_far(self.now());
        self.end().await;
        let mut result = self.result(started_at).await;
        let decision = match &result.shard {
            None => scenario.evaluate(&mut result),
            Some(_) => unevaluated(&result),
        };
        (result, decision)
    }

    /// Performs the due steps in order, up to one that must wait for another shard.
    async fn go_through(
        &mut self,
        due: &mut VecDeque<Due<'_>>,
        snapshot: &watch::Sender<Snapshot>,
    ) {
        while let Some((number, action)) = due.pop_front() {
            if self.timeline[number].became == StepStatus::LeftOut {
                continue;
            }
            if self
                .membership
                .as_ref()
                .is_some_and(|it| it.must_wait(number, action))
            {
                return due.push_front((number, action));
            }
            let began = self.now();
            let done = self.act(action).await;
            if done.at.since(began) > SLOW_STEP {
                self.notes.push(format!(
                    "this step took {}, and later steps waited for it: {}",
                    done.at.since(began),
                    action.text()
                ));
            }
            Arc::make_mut(&mut self.timeline)[number].became = StepStatus::Done(done);
            snapshot.send_modify(|snapshot| snapshot.timeline = Arc::clone(&self.timeline));
        }
    }

    /// All shards begin at one instant.
    async fn begin(&mut self) -> Timestamp {
        let ahead = match (&self.membership, self.is_split) {
            (Some(membership), _) => membership.time_to_start().unwrap_or_default(),
            (None, true) => START_AHEAD,
            (None, false) => Duration::ZERO,
        };
        let at = SharedInstant::after(ahead);
        self.clock = SystemClock::starting_at(at.instant());
        self.each(async |pair| pair.agents.ask(Begin { at }).await)
            .await;
        wall(self.clock)
    }

    /// Asks every shard at once. One that is lost is a shard no more.
    async fn each<T>(&mut self, ask: impl AsyncFn(&mut Pair) -> Result<T, Lost>) -> Vec<T> {
        let mut answers = Vec::new();
        let asked = self.shards.iter_mut().enumerate().map(|(number, pair)| {
            let (mut interrupted, clock) = (self.interrupted.clone(), self.clock);
            let too_late = async move {
                match interrupted.wait_for(|how| *how == Interrupt::AtOnce).await {
                    Ok(_) => {
                        let until = clock.now().monotonic.plus_ms(AT_ONCE_MS);
                        clock.sleep_until(until).await;
                    }
                    Err(_) => std::future::pending().await,
                }
            };
            let ask = ask(pair);
            async move {
                tokio::select! {
                    biased;
                    answer = ask => answer,
                    () = too_late => Err(Lost::somebody_of(number, "it did not respond immediately")),
                }
            }
        });
        let asked = join_all(asked).await;
        let mut asked = asked.into_iter();
        self.shards.retain(|_| match asked.next() {
            Some(Ok(answer)) => {
                answers.push(answer);
                true
            }
            Some(Err(lost)) => {
                self.notes.push(lost.to_string());
                self.lost += 1;
                false
            }
            None => true,
        });
        answers
    }

    /// What is judged where nothing is begun after `at`: what did not come to be due has no part in a rate.
    fn window_so_far(&self, at: Micros) -> record::micros::Window {
        record::micros::Window {
            until: at.max(self.window.from).min(self.window.until),
            ..self.window
        }
    }

    async fn at(&self, moment: Duration) {
        let ms = u64::try_from(moment.as_millis()).unwrap_or(u64::MAX);
        self.clock.sleep_until(Monotonic::from_ms(ms)).await;
    }

    fn now(&self) -> Micros {
        Micros::from_ms(self.clock.now().monotonic.as_ms())
    }

    /// Performs an action in every shard.
    async fn act(&mut self, action: &Action) -> StepOutcome {
        let (scenario, clock) = (Arc::clone(&self.scenario), self.clock);
        let results = self
            .each(async |pair| pair.perform(&scenario, action, clock).await)
            .await;
        let done = StepResult::combine(self.now(), &results);
        self.notes
            .extend(done.why.first().map(|why| format!("timeline: {why}")));
        done
    }

    /// Lets the calls under way end, for a while.
    async fn end(&mut self) {
        let mut interrupted = self.interrupted.clone();
        self.each(async |pair| pair.agents.ask(End).await).await;
        let grace_ms = u64::try_from(GRACE.as_millis()).unwrap_or(0);
        let given_up = self.clock.now().monotonic.plus_ms(grace_ms);
        loop {
            let ended = self.each(async |pair| pair.agents.ask(Living).await).await;
            let living: u64 = ended.iter().map(|(living, _)| living).sum();
            self.notes
                .extend(ended.into_iter().flat_map(|(_, panics)| panics));
            let now = self.clock.now().monotonic;
            if living == 0 {
                break;
            }
            if now >= given_up {
                self.notes.push(unanswered(living));
                break;
            }
            tokio::select! {
                biased;
                _ = interrupted.wait_for(|interrupt| *interrupt == Interrupt::AtOnce) => break,
                () = self.clock.sleep_until(now.plus_ms(ENDED_EVERY_MS)) => {}
            }
        }
        self.each(async |pair| pair.agents.ask(Stop).await).await;
    }
}

/// What there is of everything that limits a generator.
fn headroom(scenario: &Scenario) -> Headroom {
    let host = usage::host_info();
    let mut headroom = Headroom::default();
    headroom.cores.of = host.cpus.into();
    headroom.files.of = usage::files_limit();
    headroom.memory_bytes.of = host.memory_bytes;
    headroom.lateness.of = Some(scenario.generator.lateness_p99_at_most.into());
    headroom
}

fn wall(clock: SystemClock) -> Timestamp {
    Timestamp::from_unix_ms(clock.now().wall.unix_ms())
}
