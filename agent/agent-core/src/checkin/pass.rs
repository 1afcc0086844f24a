//! One run of the agent: check in, apply everything, check in again, exit (CHK-1, CHK-5).
//!
//! Actions run one at a time, and changed state is always persisted first. If the Manager is
//! unreachable, the last stored snapshot is still applied.
//!
//! The mail services come last, because their probes wait for a database. The Manager's jobs wait
//! for volumes, so a new volume result gets a check-in of its own before them.

mod results;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::mem;
use std::sync::Arc;

use protocol::checkin::snapshot::{ListedVolume, MailStatus, RawSnapshot};
use protocol::checkin::{
    CheckIn, CheckInErrorResponse, Group, LastApply, Reply, Seconds, Service, VolumeId,
};
use protocol::hash::Sha256Hex;
use protocol::pbx::sync::UnitState;

use super::apply::{self, Apply, Findings};
use super::durable::{Durable, Work};
use super::duties::{Duty, DutyResults};
use super::facts::{BootFacts, Observation};
use super::host_task::{Task, TaskOutput};
use super::log_event::{LogEvent, RunOutcome};
use super::mailboxes::CollectionPlan;
use super::managed::{MANAGED, ManagedService};
use super::reporting::report;
use super::site::rejection_reason;
use super::task::Load;
use super::volumes::Directory;
use crate::journal::{Journal, Recorded, StepRecord};
use crate::machine::{
    Action, Call, Deadline, Input, Machine, StoreFailure, TaskFailure, Ticket, Unreachable, Wake,
};
use crate::seed::{Purpose, Seed};
use crate::time::{Monotonic, Now};

/// The maximum number of check-ins per run that may deliver a snapshot. One more reports the result
/// of the last (CHK-5).
const PASSES_MAX: u32 = 5;
/// After this many milliseconds a run starts no more jobs, and leaves them to the next run.
const RUN_MS_MAX: u64 = 5 * 60 * 1_000;

/// The state machine of one run.
#[derive(Debug)]
pub struct Agent {
    facts: BootFacts,
    journal: Journal<Durable>,
    now: Now,
    started_at: Monotonic,
    log_events: VecDeque<LogEvent>,
    stage: Stage,
    /// The ticket of the action in flight.
    pending_ticket: Option<Ticket>,
    next_ticket: u32,
    /// The error of the last write, which is retried after the next state change.
    store_error: Option<String>,
    check_ins: u32,
    /// Whether a changed snapshot arrived in this run.
    has_new_snapshot: bool,
    /// Whether there are results that the Manager has not received yet.
    has_unreported: bool,
    /// The volumes whose results are in the current check-in.
    reported_volumes: Vec<VolumeId>,
    /// Whether a volume's result has changed since the last check-in.
    has_unreported_volumes: bool,
    /// The rest of the pass, during a check-in within it.
    paused_jobs: Option<VecDeque<Job>>,
    has_applied: bool,
    /// The services that were running at the last observation.
    running: BTreeSet<Service>,
    /// The services that were down at the last observation, and that no apply has started or found
    /// suspended since.
    stopped: BTreeSet<Service>,
    /// The services with a failed attempt in this run. A further pass does not repeat it.
    failed_in_this_run: BTreeSet<Service>,
    findings: BTreeMap<Service, Findings>,
    /// Whether Postfix was applied a second time, because postsrsd did not survive its restart.
    has_repeated_postfix: bool,
    unknown_mailboxes: BTreeSet<String>,
    duty_results: DutyResults,
    outcome: RunOutcome,
}

#[derive(Debug)]
enum Stage {
    Observing,
    CheckingIn(Box<Observation>),
    Applying(Box<Job>, VecDeque<Job>),
    Exiting,
    Exited,
}

/// A unit of work in a run.
#[derive(Debug)]
enum Job {
    Service(&'static ManagedService),
    Apply(Box<Apply>),
    /// Starts a service with the files that it has, if it is still down.
    Start(Service),
    /// Stops a service that is no longer needed.
    Disable(&'static ManagedService),
    Volumes(Vec<ListedVolume>),
    Volume(ListedVolume, Directory),
    /// Checks in before the end of the pass, if a volume's result has changed.
    ReportVolumes,
    Mailboxes(BTreeSet<String>),
    Collect(CollectionPlan),
}

impl Machine for Agent {
    type Durable = Durable;
    type Facts = BootFacts;
    type Observation = Observation;
    type Request = CheckIn;
    type Reply = Reply;
    type Task = Task;
    type Work = Work;
    type Done = TaskOutput;
    type LeaseCall = Infallible;
    type LeaseReply = Infallible;

    fn boot(durable: Arc<Durable>, facts: BootFacts, seed: Seed, now: Now) -> Self {
        let mut agent = Self {
            facts,
            journal: Journal::boot(durable),
            now,
            started_at: now.monotonic,
            log_events: VecDeque::new(),
            stage: Stage::Observing,
            pending_ticket: None,
            next_ticket: seed.child(Purpose::Tickets).draw() as u32,
            store_error: None,
            check_ins: 0,
            has_new_snapshot: false,
            has_unreported: false,
            reported_volumes: Vec::new(),
            has_unreported_volumes: false,
            paused_jobs: None,
            has_applied: false,
            running: BTreeSet::new(),
            stopped: BTreeSet::new(),
            failed_in_this_run: BTreeSet::new(),
            findings: BTreeMap::new(),
            has_repeated_postfix: false,
            unknown_mailboxes: BTreeSet::new(),
            duty_results: DutyResults::from([(Duty::StoreState, Ok(()))]),
            outcome: RunOutcome::Finished,
        };
        agent.schedule_rollbacks();
        agent
    }

    fn handle(&mut self, input: Input<Self>, now: Now) {
        self.now = now;
        let (ticket, completion) = match input {
            Input::Stored(ticket, result) => (ticket, Completion::Stored(result)),
            Input::Observed(ticket, observation) => (ticket, Completion::Observed(observation)),
            Input::Reply(ticket, reply) => (ticket, Completion::Reply(reply)),
            Input::Performed(ticket, result) => (ticket, Completion::Performed(result)),
            Input::Tick
            | Input::Opened(..)
            | Input::Progress(..)
            | Input::Probed(..)
            | Input::Leased(..) => return,
        };

        if self.pending_ticket != Some(ticket) {
            return;
        }
        self.pending_ticket = None;

        match completion {
            Completion::Stored(result) => {
                let duty_result = result.clone().map_err(|failure| failure.message);
                self.duty_results.insert(Duty::StoreState, duty_result);
                self.journal.written(ticket, result.clone());
                if let Err(StoreFailure { message }) = result {
                    self.log(LogEvent::StoreFailed {
                        message: message.clone(),
                    });
                    self.store_error = Some(message);
                }
            }
            Completion::Observed(observation) => self.handle_observation(observation),
            Completion::Reply(reply) => self.handle_reply(reply),
            Completion::Performed(result) => self.handle_task_result(result),
        }
    }

    fn poll_action(&mut self) -> Option<Action<Self>> {
        loop {
            if let Some(event) = self.log_events.pop_front() {
                return Some(Action::Note(crate::log_event::LogEvent::CheckIn(event)));
            }
            if self.pending_ticket.is_some() {
                return None;
            }
            if self.store_error.is_none()
                && let Some(durable) = self.journal.write(Ticket(self.next_ticket))
            {
                return Some(Action::Store(self.ticket(), durable));
            }

            match &self.stage {
                Stage::Observing => return Some(Action::Observe(self.ticket())),
                Stage::CheckingIn(observation) => {
                    let request = self.check_in(observation);
                    self.reported_volumes = request.report.volumes.keys().copied().collect();
                    self.check_ins += 1;
                    let call = Call {
                        request,
                        stamp: None,
                        intended: self.now.monotonic,
                    };
                    return Some(Action::Call(self.ticket(), call));
                }
                Stage::Applying(..) => {
                    if let Some(task) = self.next_task() {
                        let deadline = Deadline(self.now.monotonic.plus_ms(task.ms_max()));
                        return Some(Action::Perform(self.ticket(), task, deadline));
                    }
                }
                Stage::Exiting => {
                    self.stage = Stage::Exited;
                    let outcome = mem::replace(&mut self.outcome, RunOutcome::Finished);
                    self.log(LogEvent::Leaves(outcome));
                }
                Stage::Exited => {
                    // Wait for a ticket that is never issued, so that no further action follows.
                    self.pending_ticket = Some(Ticket(self.next_ticket));
                    return Some(Action::Exit);
                }
            }
        }
    }

    /// No timer is needed, because every action has its own timeout.
    fn poll_wake(&self) -> Option<Wake> {
        None
    }
}

/// The result of the action in flight.
enum Completion {
    Stored(Result<(), StoreFailure>),
    Observed(Observation),
    Reply(Result<Reply, Unreachable>),
    Performed(Result<TaskOutput, TaskFailure>),
}

impl Agent {
    pub fn findings(&self) -> &BTreeMap<Service, Findings> {
        &self.findings
    }

    /// The mailboxes that are never removed, because this host has seen no account for them.
    pub fn unknown_mailboxes(&self) -> &BTreeSet<String> {
        &self.unknown_mailboxes
    }

    pub fn duty_results(&self) -> &DutyResults {
        &self.duty_results
    }

    fn ticket(&mut self) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.pending_ticket = Some(ticket);
        ticket
    }

    fn log(&mut self, event: LogEvent) {
        self.log_events.push_back(event);
    }

    fn change(&mut self) -> &mut Durable {
        self.store_error = None;
        self.journal.change()
    }

    fn time(&self) -> Seconds {
        Seconds(u64::try_from(self.now.wall.unix_ms() / 1_000).unwrap_or(0))
    }

    /// Schedules the rollback of applies that an earlier run left unfinished, before all other work
    /// (SVC-6).
    fn schedule_rollbacks(&mut self) {
        let mut jobs = VecDeque::new();
        for (service, replacements) in self.journal.underway.clone() {
            self.log(LogEvent::TakesBack { service });
            let managed = ManagedService::of(service);
            let is_claimed = self.journal.enabled.contains(&service);
            let status = self.journal.services.get(&service);
            let last = status.map_or(LastApply::Unknown, |status| status.last);
            let apply = Apply::resume_rollback(managed, replacements, is_claimed, last);
            jobs.push_back(Job::Apply(Box::new(apply)));
        }
        self.start_next_job(jobs);
    }

    fn check_in(&self, observation: &Observation) -> CheckIn {
        let report = report(&self.facts, &self.journal, observation, self.time());
        // rule CHK-11: sending a tag without having its snapshot would stop the Manager from
        // resending it.
        let stored_snapshot = self.journal.snapshot.as_ref();
        CheckIn {
            tag: stored_snapshot.and(self.journal.seen.clone()),
            report: Arc::new(report),
        }
    }

    fn handle_observation(&mut self, observation: Observation) {
        let is_running =
            |state: &UnitState| !matches!(state, UnitState::Inactive | UnitState::Failed);
        let states = observation
            .states
            .iter()
            .filter(|(_, state)| is_running(state));
        self.running = states.map(|(service, _)| *service).collect();
        self.stopped = observation
            .states
            .keys()
            .copied()
            .filter(|it| !self.running.contains(it))
            .collect();
        self.stage = Stage::CheckingIn(Box::new(observation));
    }

    fn handle_reply(&mut self, reply: Result<Reply, Unreachable>) {
        let is_last = self.check_ins > PASSES_MAX;
        let mut is_changed = false;
        match reply {
            Ok(Reply::NotModified) => self.mark_delivered(),
            Ok(Reply::Snapshot { tag, snapshot }) => {
                match rejection_reason(&snapshot, &self.facts, self.journal.snapshot.as_deref()) {
                    Some(reason) => {
                        self.outcome = RunOutcome::Refused(CheckInErrorResponse {
                            status: 200,
                            code: None,
                            message: Some(reason),
                        });
                    }
                    None => {
                        self.mark_delivered();
                        if !is_last {
                            is_changed = self.journal.snapshot.as_deref() != Some(&snapshot);
                            self.store_snapshot(tag, snapshot, is_changed);
                        }
                    }
                }
            }
            Ok(Reply::Refused(rejection)) => self.outcome = RunOutcome::Refused(rejection),
            Err(unreachable) => {
                self.outcome = RunOutcome::Unreachable(unreachable.why.into_owned());
            }
        }
        if let Some(jobs) = self.paused_jobs.take().filter(|_| !is_changed) {
            return self.start_next_job(jobs);
        }
        let is_done = is_last || self.has_applied && !is_changed;
        match self.journal.snapshot.clone() {
            Some(snapshot) if !is_done => self.plan(&snapshot),
            _ => self.stage = Stage::Exiting,
        }
    }

    /// Marks the results in the last check-in as delivered.
    fn mark_delivered(&mut self) {
        self.has_unreported = false;
        self.has_unreported_volumes = false;
        for volume in mem::take(&mut self.reported_volumes) {
            self.change().undelivered.remove(&volume);
        }
    }

    fn store_snapshot(
        &mut self,
        tag: Option<protocol::checkin::EntityTag>,
        snapshot: RawSnapshot,
        is_changed: bool,
    ) {
        if is_changed {
            self.has_new_snapshot = true;
            self.log(LogEvent::NewSnapshot { tag: tag.clone() });
            let status = snapshot.mail_status().ok().flatten();
            if let Some(status) = status.filter(|status| *status != MailStatus::Holder) {
                self.log(LogEvent::NoMail { status });
            }
            self.change().snapshot = Some(Arc::new(snapshot));
        }
        if self.journal.seen != tag {
            self.change().seen = tag;
        }
    }

    /// Schedules jobs for everything in the snapshot, whether or not it appears to have changed
    /// (CHK-7).
    fn plan(&mut self, snapshot: &RawSnapshot) {
        let enabled: BTreeSet<_> = self.facts.services().collect();
        // Skip services with an unfinished rollback. The next run continues it, and needs the
        // backup files intact.
        let is_rolling_back =
            |it: &&ManagedService| self.journal.on_disk().underway.contains_key(&it.service);
        let (active, others): (Vec<_>, Vec<_>) = MANAGED
            .iter()
            .filter(|it| !is_rolling_back(it))
            .partition(|it| enabled.contains(&it.service));
        let (mail_services, active): (Vec<_>, Vec<_>) = active
            .into_iter()
            .partition(|it| it.service.group() == Group::Mail);
        let mut jobs: VecDeque<Job> = active.into_iter().map(Job::Service).collect();

        // rule MAIL-3: disable the services of a group that was removed from the settings.
        let to_disable = others
            .into_iter()
            .filter(|it| self.journal.enabled.contains(&it.service));
        let to_disable: Vec<_> = to_disable.map(Job::Disable).collect();
        for &service in Service::ALL {
            if enabled.contains(&service) || !self.journal.enabled.contains(&service) {
                self.duty_results.insert(Duty::Stop(service), Ok(()));
            }
        }

        let volumes = snapshot.volumes();
        let listed: BTreeSet<VolumeId> = volumes.iter().map(|volume| volume.id).collect();
        if self.journal.volumes.keys().any(|id| !listed.contains(id)) {
            self.change().volumes.retain(|id, _| listed.contains(id));
        }
        let now = self.time();
        let is_delayed = |volume: &ListedVolume| {
            let status = self.journal.volumes.get(&volume.id);
            let retry = status.and_then(|status| status.retry);
            retry.is_some_and(|retry| retry.is_delayed(volume_hash(volume), now))
        };
        let volumes: Vec<_> = volumes.into_iter().filter(|it| !is_delayed(it)).collect();
        if !volumes.is_empty() {
            jobs.push_back(Job::Volumes(volumes));
        }

        if !mail_services.is_empty() && !matches!(snapshot.mail(), Ok(None)) {
            jobs.push_back(Job::ReportVolumes);
        }
        jobs.extend(mail_services.into_iter().map(Job::Service));
        jobs.extend(to_disable);

        let has_mail = self.facts.groups.contains(&Group::Mail);
        match snapshot.mail().ok().flatten().filter(|_| has_mail) {
            Some(mail) if self.outcome == RunOutcome::Finished => {
                jobs.push_back(Job::Mailboxes(mail.mailbox_ids.into_iter().collect()));
            }
            // Without a successful check-in, the snapshot may lack new accounts.
            Some(_) => {}
            None => self.record_collection(Ok(Vec::new())),
        }

        self.start_next_job(jobs);
    }

    fn start_next_job(&mut self, mut jobs: VecDeque<Job>) {
        let elapsed_ms = self.now.monotonic.since(self.started_at).as_millis();
        let timed_out = elapsed_ms > u128::from(RUN_MS_MAX);
        match jobs.pop_front() {
            Some(job) if !timed_out => self.stage = Stage::Applying(Box::new(job), jobs),
            _ => self.finish_pass(!timed_out),
        }
    }

    /// Ends a pass. `is_complete` is false if the time limit cut it short.
    fn finish_pass(&mut self, is_complete: bool) {
        // Rollbacks run before the first check-in.
        if self.check_ins == 0 {
            self.stage = Stage::Observing;
            return;
        }
        self.has_applied = true;
        if is_complete && self.is_fully_applied() && self.journal.applied != self.journal.seen {
            let latest_tag = self.journal.seen.clone();
            self.change().applied = latest_tag;
        }
        let should_report =
            (self.has_new_snapshot || self.has_unreported) && self.outcome == RunOutcome::Finished;
        self.has_new_snapshot = false;
        self.stage = if should_report {
            Stage::Observing
        } else {
            Stage::Exiting
        };
    }

    fn is_fully_applied(&self) -> bool {
        let services = self.facts.services();
        let mut services = services.filter_map(|service| self.journal.services.get(&service));
        let mut volumes = self.journal.volumes.values();
        services.all(|status| status.last == LastApply::Success)
            && volumes.all(|status| status.result.applied)
    }

    /// The next task of the current job; `None` if the job ended without one.
    fn next_task(&mut self) -> Option<Recorded<Task, Work>> {
        let Stage::Applying(job, jobs) = mem::replace(&mut self.stage, Stage::Exiting) else {
            return None;
        };

        let (work, task) = match &*job {
            Job::Service(managed) => {
                self.begin_service(managed, jobs);
                return None;
            }
            Job::Apply(apply) => (apply.work(), apply.task()),
            Job::Start(service) if self.needs_start(*service) => {
                (Work::Anytime, Task::Load(*service, Load::Command))
            }
            // The check-in after this one must still be allowed to deliver a snapshot.
            Job::ReportVolumes
                if self.has_unreported_volumes
                    && self.outcome == RunOutcome::Finished
                    && self.check_ins + 1 < PASSES_MAX =>
            {
                self.paused_jobs = Some(jobs);
                self.stage = Stage::Observing;
                return None;
            }
            Job::Start(_) | Job::ReportVolumes => {
                self.start_next_job(jobs);
                return None;
            }
            Job::Volumes(_) => (Work::Anytime, Task::ReadMounts),
            Job::Volume(_, directory) => (Work::Anytime, Task::MakeDirectory(directory.clone())),
            Job::Disable(managed) => (Work::Anytime, Task::Disable(managed.service)),
            Job::Mailboxes(_) => (Work::Anytime, Task::ReadMailboxes),
            Job::Collect(plan) => (Work::Anytime, Task::CollectMailboxes(plan.clone())),
        };

        match self.journal.recorded(StepRecord { work, attempt: 1 }, task) {
            Some(task) => {
                self.stage = Stage::Applying(job, jobs);
                Some(task)
            }
            None => {
                if let Job::Apply(apply) = *job
                    && !apply.is_clearing()
                {
                    let error = self.store_error.clone().unwrap_or_default();
                    let service = apply.service();
                    let outcome = apply.abort_unrecorded(&error);
                    self.record_service_outcome(service, outcome);
                }
                self.start_next_job(jobs);
                None
            }
        }
    }

    fn begin_service(&mut self, managed: &'static ManagedService, mut jobs: VecDeque<Job>) {
        let snapshot = self.journal.snapshot.clone();
        let service = managed.service;
        let is_running = self.running.contains(&service);
        let is_enabled = self.journal.enabled.contains(&service);
        let current_snapshot = snapshot.as_ref();
        let request =
            current_snapshot.map(|snapshot| managed.inspect_request(snapshot, &self.facts));

        // An apply enables a mail service itself.
        let may_need_start = match &request {
            Some(Ok(Some(_))) => !managed.is_switched,
            Some(Err(_)) => !managed.is_switched || is_enabled,
            _ => false,
        };
        if may_need_start {
            jobs.push_front(Job::Start(service));
        }

        match request {
            Some(Ok(Some(request))) => {
                let installed = self.journal.installed.get(&service).cloned();
                let apply = Apply::begin(managed, request, is_running, is_enabled)
                    .with_installed(installed.unwrap_or_default());
                let apply = Box::new(apply.with_failed_content(self.failed_content(service)));
                self.stage = Stage::Applying(Box::new(Job::Apply(apply)), jobs);
            }
            // rule MAIL-3: the claim is lost. A host that never held it keeps its own mail
            // services.
            Some(Ok(None)) if managed.is_switched && is_enabled => {
                self.stage = Stage::Applying(Box::new(Job::Disable(managed)), jobs);
            }
            other => {
                if self.has_new_snapshot
                    && let Some(reason) = managed.idle(snapshot.as_deref())
                {
                    self.log(LogEvent::Idle {
                        service,
                        why: reason,
                    });
                }
                // Having nothing to do counts as success.
                let error = other.and_then(Result::err).map(|error| error.to_string());
                self.record_service_outcome(service, apply::ApplyOutcome::without_files(error));
                self.start_next_job(jobs);
            }
        }
    }
}

/// The hash of a volume's specification.
fn volume_hash(volume: &ListedVolume) -> Sha256Hex {
    let text = match &volume.volume {
        Ok(volume) => serde_json::to_vec(volume).expect("a volume always serializes to JSON"),
        Err(error) => error.to_string().into_bytes(),
    };
    Sha256Hex::of(&text)
}
