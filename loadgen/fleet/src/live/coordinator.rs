//! Coordinates a live run: one clock, the timeline, a sample each second, and the merged result.
//!
//! The agents run in shards. If a shard is lost, so are its metrics: the run ends, and its result is not evaluated.

use std::sync::Arc;
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_core::time::Monotonic;
use agent_drive::SystemClock;
use futures_util::future::join_all;
use protocol::time::Timestamp;
use record::agents::AgentsShown;
use record::exposition::Exposition;
use record::result::{Generator, PopulationPart, Protocol, RunInfo};
use record::snapshot::{Arrivals, GeneratorNow, LastSync, LastSyncs};
use record::timeline::{Became, Done, Step, Unavailable};
use record::{Decision, Fleet, Micros, Recorded, RunResult, Snapshot};
use scenario::{Action, Evidence, Scenario};
use tokio::sync::watch;

use super::options::{Interrupt, Options, Wanted};
use super::pair::Pair;
use super::shard::{
    Begin, End, Hold, Living, Look, Scrape, Seen, SharedInstant, Show, Stop, Weigh,
};
use crate::metrics::GRACE;
use crate::metrics::headroom::Headroom;
use crate::metrics::report::{ENDED_EVERY_MS, Merged, run_info, timeline, unanswered};
use crate::plan::forecast::longest;
use crate::timeline::agenda::{Agenda, Due};
use crate::timeline::interpreter::{StepResult, initial_actions};
use crate::usage::{self, Part, Process};
use crate::worker::{Hand, Lost};

/// How long a shard may take for what it is asked where the run is to end at once.
const AT_ONCE_MS: u64 = 5_000;
/// How often what is expected is judged on the way: it costs a copy of every histogram.
const JUDGED_EVERY_SECONDS: u64 = 5;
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
        while self.lost == 0 {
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
            let due = agenda.by(next);
            if !due.is_empty() {
                self.go_through(due, snapshot).await;
                // Seconds that passed during slow control calls cannot be sampled any more.
                second = second.max(Duration::from(self.now()).as_secs());
            }
            if next >= Duration::from_secs(second) {
                self.look(second, snapshot).await;
                second += 1;
                let met = {
                    let seen = snapshot.borrow();
                    agenda.once(&seen.gauges, &seen.account)
                };
                self.go_through(met, snapshot).await;
            }
        }

        self.window = self.window_so_far(self.now());
        self.end().await;
        let was_interrupted = *self.interrupted.borrow() != Interrupt::No;
        self.report(started_at, was_interrupted).await
    }

    /// Does steps of the time line, one after the other.
    async fn go_through(&mut self, due: Vec<Due<'_>>, snapshot: &watch::Sender<Snapshot>) {
        for (number, action) in due {
            if self.timeline[number].became == Became::LeftOut {
                continue;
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
            Arc::make_mut(&mut self.timeline)[number].became = Became::Done(done);
            snapshot.send_modify(|snapshot| snapshot.timeline = Arc::clone(&self.timeline));
        }
    }

    /// All shards begin at one instant.
    async fn begin(&mut self) -> Timestamp {
        let ahead = match self.is_split {
            true => START_AHEAD,
            false => Duration::ZERO,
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
    async fn act(&mut self, action: &Action) -> Done {
        let (scenario, clock) = (Arc::clone(&self.scenario), self.clock);
        let results = self
            .each(async |pair| pair.perform(&scenario, action, clock).await)
            .await;
        let done = StepResult::combine(self.now(), &results);
        self.notes
            .extend(done.why.first().map(|why| format!("timeline: {why}")));
        done
    }

    /// Marks the last operation step as failed, so that operations whose state is unknown neither pass nor fail.
    fn note_failed_lookups(&mut self, errors: &[String]) {
        let steps = self
            .scenario
            .timeline
            .iter()
            .zip(Arc::make_mut(&mut self.timeline));
        let last = steps
            .rev()
            .find_map(|(entry, step)| match (&entry.action, &mut step.became) {
                (Action::Operation(_), Became::Done(done)) => Some(done),
                _ => None,
            });
        if let (Some(done), Some(error)) = (last, errors.first()) {
            done.refused = (done.refused + errors.len() as u64).min(done.meant.max(1));
            done.why.insert(error.clone());
        }
    }

    /// Whether agents still arrive.
    fn arrivals(&self, now: Micros) -> Arrivals {
        match self.held_since {
            Some(_) => Arrivals::Held,
            None if now < self.arrived_at => Arrivals::GoOn,
            None => Arrivals::Over,
        }
    }

    /// Looks at the run, once a second.
    async fn look(&mut self, second: u64, snapshot: &watch::Sender<Snapshot>) {
        let at = self.now();
        let mut seen = Seen::default();
        for part in self
            .each(async |pair| pair.agents.ask(Look { at }).await)
            .await
        {
            seen.add(&part);
        }
        if self.metrics.receiver_count() > 0 {
            let mut total = Exposition::default();
            for part in self.each(async |pair| pair.agents.ask(Scrape).await).await {
                total.add(&part);
            }
            self.metrics.send_replace(total);
        }
        let is_judged = second.is_multiple_of(JUDGED_EVERY_SECONDS);
        let generator = self.generator_now(is_judged).await;
        let (judged_at, (judgements, last_sync)) = match is_judged {
            true => (Some(at), self.judged_so_far(at).await),
            false => {
                let before = snapshot.borrow();
                let judged = (before.judgements.clone(), before.last_sync);
                (before.judged_at, judged)
            }
        };
        let agents_shown = self.agents_shown(at).await;
        snapshot.send_replace(Snapshot {
            at,
            duration: Micros::from(self.scenario.duration),
            agents: self.scenario.agents(),
            gauges: seen.gauges,
            account: seen.account,
            last_second: seen.recent.rates(),
            lateness: seen.recent.lateness(),
            judged_at,
            last_sync,
            generator: Some(generator),
            judgements,
            timeline: Arc::clone(&self.timeline),
            arrivals: self.arrivals(at),
            agents_shown,
            end: None,
        });
    }

    /// Does what whoever looks on wants, and shows it at once.
    async fn want(&mut self, wanted: Wanted, snapshot: &watch::Sender<Snapshot>) {
        let at = self.now();
        // Where everybody has arrived there is nobody to hold.
        let are_held = wanted.held && self.arrivals(at) != Arrivals::Over;
        if are_held != self.held_since.is_some() {
            let hold = Hold { are_held, at };
            self.each(async |pair| pair.agents.ask(hold).await).await;
            self.note_held(at);
            self.held_since = are_held.then_some(at);
        }
        self.wanted = wanted;
        let agents_shown = self.agents_shown(at).await;
        snapshot.send_modify(|snapshot| {
            snapshot.arrivals = self.arrivals(at);
            snapshot.agents_shown = agents_shown;
        });
    }

    /// A run whose arrivals were held says so.
    fn note_held(&mut self, until: Micros) {
        if let Some(since) = self.held_since.take() {
            let held = until.since(since);
            self.arrived_at = self.arrived_at + held;
            self.notes.push(format!(
                "agent starts were paused manually at {since} for {held}"
            ));
        }
    }

    /// The single agents that are wanted, one shard after the other: where the first has shown all that there is room for,
    /// the next shows none.
    async fn agents_shown(&mut self, at: Micros) -> Option<AgentsShown> {
        let mut asked = self.wanted.agents.clone()?;
        let mut shown = AgentsShown {
            filter: asked.filter.clone(),
            ..AgentsShown::default()
        };
        for pair in &mut self.shards {
            let show = Show {
                asked: asked.clone(),
                at,
            };
            // One that is lost is told of by the next look.
            if let Ok(next) = pair.agents.ask(show).await {
                asked = asked.beyond(&next);
                shown.add(next);
            }
        }
        Some(shown)
    }

    /// What all processes take, the processor time since they were last asked.
    async fn generator_now(&mut self, count_files: bool) -> GeneratorNow {
        let theirs = self
            .each(async |pair| pair.processes(count_files).await)
            .await;
        let mut all: Vec<Process> = theirs.into_iter().flatten().collect();
        all.push(usage::process(count_files));
        if count_files {
            self.files = all.iter().filter_map(|of| of.files).max().unwrap_or(0);
        }
        let cpu_us = all.iter().map(|of| of.cpu_us).sum();
        // What was asked before may have taken its time.
        let at = self.now();
        let (since, before) = std::mem::replace(&mut self.cpu, (at, cpu_us));
        let taken = cpu_us.saturating_sub(before);
        let now = GeneratorNow {
            processes: all.len() as u64,
            // Where one look came late, the next has hardly any time to divide by.
            cpu_share: (taken as f64 / at.since(since).0.max(1) as f64).min(self.headroom.cores.of),
            rss_bytes: all.iter().map(|of| of.rss_bytes).sum(),
            files: self.files,
            files_limit: usage::files_limit(),
        };
        self.headroom.cores.see(now.cpu_share);
        self.headroom.files.see(now.files);
        self.headroom.memory_bytes.see(now.rss_bytes);
        now
    }

    /// What is expected and how long ago agents synced, as it stands.
    async fn judged_so_far(&mut self, at: Micros) -> (Vec<record::Judgement>, Option<LastSync>) {
        let weighed = self
            .each(async |pair| pair.agents.ask(Weigh { at }).await)
            .await;
        let mut recorded = Recorded::default();
        let (mut fleet, mut last_syncs) = (Fleet::default(), LastSyncs::default());
        for part in weighed.iter().flatten() {
            recorded.add(&part.recorded);
            fleet.add(&part.fleet);
            last_syncs.add(&part.last_syncs);
        }
        let window = self.window_so_far(at);
        let evidence = Evidence {
            window,
            agents: self.scenario.agents(),
            updatable: (self.scenario.populations.iter())
                .filter(|population| population.protocol == Protocol::Pbx)
                .map(|population| population.count)
                .sum(),
            account: &recorded.account,
            samples: &recorded.samples,
            excerpts: &recorded.excerpts,
            series: &recorded.series,
            fleet: &fleet,
        };
        let expected = self.scenario.expect.iter();
        let skips = self.scenario.skips(&self.unavailable);
        let judgements = expected
            .map(|expected| {
                let mut judgement = expected.judge_so_far(&evidence);
                if let Some(skip) = skips.expectation(expected, true) {
                    skip.apply(&mut judgement);
                }
                judgement
            })
            .collect();
        (judgements, last_syncs.sum())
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

    async fn report(mut self, started_at: Timestamp, interrupted: bool) -> (RunResult, Decision) {
        let (ended, ended_at) = (self.now(), wall(self.clock));
        self.note_held(ended);
        let clock = self.clock;
        // Nobody owes anything for the time in which calls under way might end.
        let until = ended.min(self.window.until);
        let scenario = Arc::clone(&self.scenario);
        let reports = self
            .each(async |pair| pair.report(&scenario, until, clock).await)
            .await;
        let (parts, errors): (Vec<_>, Vec<_>) = reports.into_iter().unzip();
        self.note_failed_lookups(&errors.concat());
        let mut result = RunResult::new(self.run_info(started_at, ended_at), self.nobody());
        result.interrupted = interrupted;
        result.timeline = self.timeline.to_vec();
        result.unavailable.clone_from(&self.unavailable);
        if self.is_split {
            result.generator = Generator {
                processes: 1,
                cpu_us: usage::cpu_us(Part::Agents),
                rss_bytes_peak: usage::rss_bytes_peak(),
                files_peak: usage::open_files(),
            };
        }
        let portal_us = parts.iter().filter_map(|part| part.portal_cpu_us);
        if let Some(cpu_us) = portal_us.reduce(|sum, cpu_us| sum + cpu_us) {
            let seconds = cpu_us as f64 / 1e6;
            self.notes.push(format!(
                "the embedded portal used {seconds:.1} s of CPU time"
            ));
        }
        if cfg!(debug_assertions) {
            let told = "this is a debug build; --release uses less CPU time";
            self.notes.push(told.to_owned());
        }
        join_all(self.shards.drain(..).map(Pair::end)).await;
        let mut merged = Merged::into(result);
        parts.into_iter().for_each(|part| merged.add(part));
        let mut result = merged.whole();
        if let Some(late) = result.samples.lateness.quantile(0.99) {
            self.headroom.lateness.see(Some(late));
        }
        self.notes.push(self.headroom.to_string());
        result.notes.extend(self.notes);
        let decision = self.scenario.judge(&mut result);
        (result, decision)
    }

    fn run_info(&self, started_at: Timestamp, ended_at: Timestamp) -> RunInfo {
        let portal = self.options.portal.as_ref();
        RunInfo {
            portal: portal.map(|portal| portal.url.clone()),
            versions: self.options.versions.clone(),
            commit: self.options.commit.clone(),
            ..run_info(&self.scenario, self.window, started_at, ended_at)
        }
    }

    /// The populations before anybody of them is in the result.
    fn nobody(&self) -> Vec<PopulationPart> {
        let populations = self.scenario.populations.iter();
        populations
            .map(|population| PopulationPart {
                name: population.name.clone(),
                protocol: population.protocol,
                count: population.count,
                ranges: Vec::new(),
            })
            .collect()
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
