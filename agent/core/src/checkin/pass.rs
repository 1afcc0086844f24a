//! One run of the agent: check in, apply everything, check in again, exit (CHK-1, CHK-5).
//!
//! Actions run one at a time, and changed state is always persisted first. If the Manager is
//! unreachable, the last stored snapshot is still applied.
//!
//! The mail services come last, because their probes wait for a database. The Manager's jobs wait
//! for volumes, so a new volume result gets a check-in of its own before them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::mem;
use std::sync::Arc;

use protocol::checkin::snapshot::ListedVolume;
use protocol::checkin::{
    CheckIn, CheckInErrorResponse, Group, LastApply, MailStatus, REPORT_BYTES_MAX, RawSnapshot,
    Reply, Report, Seconds, Service, ServiceReport, UnitState, VolumeId, VolumeResult,
};
use protocol::hash::Sha256Hex;

use super::apply::{self, Apply, FailedContent, Findings, NextAttempt};
use super::backoff::{self, Backoff};
use super::durable::{Durable, REQUESTED, Retry, ServiceStatus, VolumeStatus, Work};
use super::duties::{Duty, DutyResults};
use super::facts::{BootFacts, Observation};
use super::host_task::{Task, TaskOutput};
use super::log_event::{LogEvent, RunOutcome};
use super::mailboxes::{CollectionPlan, collect};
use super::managed::{MANAGED, ManagedService};
use super::task::Load;
use super::volumes::{Directory, resolve_directory};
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
/// The number of characters of a volume's message that the Manager stores.
const MESSAGE_CHARS_MAX: usize = 2_000;
/// The space in a report that is reserved for the status of postsrsd.
const POSTSRSD_BYTES_MAX: usize = 80;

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
    has_volume_news: bool,
    /// The rest of the pass, during a check-in within it.
    paused_jobs: Option<VecDeque<Job>>,
    has_applied: bool,
    /// The services that were running at the last observation.
    running: BTreeSet<Service>,
    /// The services that were down at the last observation, and that no apply has started or found suspended since.
    stopped: BTreeSet<Service>,
    /// The services with a failed attempt in this run. A further pass does not repeat it.
    failed_in_this_run: BTreeSet<Service>,
    findings: BTreeMap<Service, Findings>,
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
    Mailboxes(Vec<String>),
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
            has_volume_news: false,
            paused_jobs: None,
            has_applied: false,
            running: BTreeSet::new(),
            stopped: BTreeSet::new(),
            failed_in_this_run: BTreeSet::new(),
            findings: BTreeMap::new(),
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
            Completion::Observed(observation) => {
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
        self.has_volume_news = false;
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
                jobs.push_back(Job::Mailboxes(mail.mailbox_ids));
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
                if self.has_volume_news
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
                let apply = Apply::begin(managed, request, is_running, is_enabled);
                let apply = Box::new(apply.with_failed_content(self.failed_content(service)));
                self.stage = Stage::Applying(Box::new(Job::Apply(apply)), jobs);
            }
            // rule MAIL-3: the claim is lost. A host that never held it keeps its own mail services.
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

    fn handle_task_result(&mut self, result: Result<TaskOutput, TaskFailure>) {
        let Stage::Applying(job, mut jobs) = mem::replace(&mut self.stage, Stage::Exiting) else {
            return;
        };
        match *job {
            Job::Service(_) | Job::ReportVolumes => self.start_next_job(jobs),
            Job::Start(service) => {
                let problem = match result {
                    Ok(TaskOutput::Suspended(suspension)) => Some(suspension.to_string()),
                    Ok(_) => None,
                    Err(error) => Some(format!("not running: {error}")),
                };
                match problem {
                    None => {
                        self.has_unreported = true;
                        self.log(LogEvent::Idle {
                            service,
                            why: "started, because it was not running".to_owned(),
                        });
                    }
                    // The error of the apply is the more likely cause, and has a retry schedule.
                    Some(problem) if self.has_failed(service) => {
                        let findings = self.findings.entry(service).or_default();
                        findings.problems_while_waiting.get_or_insert(problem);
                    }
                    Some(_) => self.record_service_outcome(
                        service,
                        apply::ApplyOutcome {
                            has_failed: false,
                            ..apply::ApplyOutcome::without_files(problem)
                        },
                    ),
                }
                self.start_next_job(jobs);
            }
            Job::Apply(mut apply) => {
                let snapshot = self.journal.snapshot.clone();
                let service = apply.service();
                let is_clearing = apply.is_clearing();
                match apply.advance(result, snapshot.as_deref(), &self.facts) {
                    apply::Progress::Finished { .. } if is_clearing => self.start_next_job(jobs),
                    apply::Progress::Running => {
                        self.stage = Stage::Applying(Box::new(Job::Apply(apply)), jobs);
                    }
                    apply::Progress::WillEnable => {
                        if apply.is_enabling_delayed() {
                            self.findings.insert(service, apply.findings());
                            self.start_next_job(jobs);
                            return;
                        }
                        if !self.journal.enabled.contains(&service) {
                            self.change().enabled.insert(service);
                        }
                        self.stage = Stage::Applying(Box::new(Job::Apply(apply)), jobs);
                    }
                    apply::Progress::WillReplace(replacements) => {
                        let status = self.journal.services.get(&service);
                        let retry = status.and_then(|status| status.retry);
                        let unknown_status = ServiceStatus {
                            last: LastApply::Unknown,
                            detail: None,
                            retry,
                        };
                        let durable = self.change();
                        durable.underway.insert(service, replacements);
                        durable.services.insert(service, unknown_status);
                        self.stage = Stage::Applying(Box::new(Job::Apply(apply)), jobs);
                    }
                    apply::Progress::Finished {
                        outcome,
                        needs_cleanup,
                    } => {
                        self.record_service_outcome(service, outcome);
                        if needs_cleanup {
                            jobs.push_front(Job::Apply(apply));
                        }
                        self.start_next_job(jobs);
                    }
                }
            }
            Job::Volumes(volumes) => {
                for volume in volumes.into_iter().rev() {
                    let directory = match (&volume.volume, &result) {
                        (Err(error), _) => Err(error.to_string()),
                        (Ok(volume), Ok(TaskOutput::Mounts(mounts))) => {
                            resolve_directory(mounts, volume).map_err(|error| error.to_string())
                        }
                        (Ok(_), Ok(_)) => Err("cannot read the mount table".to_owned()),
                        (Ok(_), Err(failure)) => Err(failure.message.clone()),
                    };
                    match directory {
                        Ok(directory) => {
                            let status = self.journal.volumes.get(&volume.id);
                            let directory = Directory {
                                is_in_use: status
                                    .is_none_or(|status| status.of == volume_hash(&volume)),
                                ..directory
                            };
                            jobs.push_front(Job::Volume(volume, directory));
                        }
                        Err(error) => self.record_volume_result(&volume, Some(error)),
                    }
                }
                self.start_next_job(jobs);
            }
            Job::Volume(volume, _) => {
                let error = result.err().map(|failure| failure.message);
                self.record_volume_result(&volume, error);
                self.start_next_job(jobs);
            }
            Job::Disable(managed) => {
                let service = managed.service;
                let result = result.map_err(|failure| failure.message);
                if result.is_ok() && self.journal.enabled.contains(&service) {
                    self.change().enabled.remove(&service);
                    self.log(LogEvent::Ended { service });
                }
                // Neither the report nor the status lists such a service.
                if !self.facts.groups.contains(&service.group()) {
                    self.duty_results
                        .insert(Duty::Stop(service), result.clone().map(drop));
                }
                self.record_service_outcome(
                    service,
                    apply::ApplyOutcome::without_files(result.err()),
                );
                self.start_next_job(jobs);
            }
            Job::Mailboxes(accounts) => {
                match result {
                    Ok(TaskOutput::Mailboxes(scan)) => {
                        let retention = self.facts.mail.retention;
                        match collect(scan, &accounts, retention) {
                            Some(plan) => jobs.push_back(Job::Collect(plan)),
                            None => self.record_collection(Ok(Vec::new())),
                        }
                    }
                    Ok(_) => {}
                    Err(error) => self.record_collection(Err(error)),
                }
                self.start_next_job(jobs);
            }
            Job::Collect(plan) => {
                self.record_collection(result.map(|_| plan.remove));
                self.start_next_job(jobs);
            }
        }
    }

    /// Logs the removed mailboxes, or the error.
    fn record_collection(&mut self, result: Result<Vec<String>, TaskFailure>) {
        let result = result.map_err(|failure| failure.message);
        self.duty_results
            .insert(Duty::CollectMailboxes, result.clone().map(drop));
        match result {
            Ok(removed) => {
                for name in removed {
                    self.log(LogEvent::MailboxRemoved { name });
                }
            }
            Err(error) => self.log(LogEvent::Mailboxes { why: error }),
        }
    }

    fn has_failed(&self, service: Service) -> bool {
        self.journal
            .services
            .get(&service)
            .is_some_and(|it| it.retry.is_some())
    }

    /// The content of the service's last attempt, if that failed (CHK-6).
    fn failed_content(&self, service: Service) -> Option<FailedContent> {
        let retry = self.journal.services.get(&service)?.retry?;
        let is_delayed = backoff::next_attempt(retry, self.time()).is_some();
        let attempt = if is_delayed || self.failed_in_this_run.contains(&service) {
            NextAttempt::Delayed
        } else if retry.at == REQUESTED {
            NextAttempt::Requested
        } else {
            NextAttempt::Due
        };
        Some(FailedContent {
            hash: retry.of,
            attempt,
        })
    }

    /// A service is not started with files that may be incomplete, or that the agent never wrote (SVC-4).
    fn needs_start(&self, service: Service) -> bool {
        let has_own_files = !self.has_failed(service)
            || self
                .findings
                .get(&service)
                .is_some_and(|it| it.has_own_files)
            || self.journal.applied.is_some()
            || self.journal.enabled.contains(&service);
        self.stopped.contains(&service)
            && has_own_files
            && !self.journal.underway.contains_key(&service)
    }

    /// Schedules the next attempt after a failure, and announces it in the outcome's detail.
    fn schedule_retry(&mut self, service: Service, outcome: &mut apply::ApplyOutcome) -> Retry {
        let now = self.time();
        let previous = self.journal.services.get(&service).and_then(|it| it.retry);
        let Some(backoff) = outcome.backoff else {
            // Every run repeats this step. Counting those failures would delay the change that follows it.
            let same = previous.filter(|it| it.of == outcome.content_hash);
            return same
                .unwrap_or_else(|| Backoff::Harmless.after(None, outcome.content_hash, now));
        };
        let retry = backoff.after(previous, outcome.content_hash, now);
        let announcement = backoff::announcement(retry, now);
        outcome.detail = Some(apply::with_suffix(outcome.detail.as_deref(), &announcement));
        self.failed_in_this_run.insert(service);
        retry
    }

    /// Persists and logs a service's outcome, if it has changed.
    fn record_service_outcome(&mut self, service: Service, mut outcome: apply::ApplyOutcome) {
        let awaits_start = outcome.findings.awaits_start;
        self.findings
            .insert(service, mem::take(&mut outcome.findings));
        // The stored result has the reason, and the time of the next attempt.
        if outcome.is_waiting && !awaits_start {
            return;
        }
        let previous = self.journal.services.get(&service).cloned();
        let was_attempted = self.journal.underway.contains_key(&service);
        let retry = if awaits_start {
            let note = "a change that failed earlier is tried again when the daemon runs";
            outcome.detail = Some(apply::with_suffix(outcome.detail.as_deref(), note));
            previous.as_ref().and_then(|status| status.retry)
        } else {
            outcome
                .has_failed
                .then(|| self.schedule_retry(service, &mut outcome))
        };
        let status = ServiceStatus {
            last: outcome.last,
            detail: outcome.detail,
            retry,
        };
        let should_report = previous.as_ref().is_none_or(|previous| {
            (previous.last, &previous.detail) != (status.last, &status.detail) || was_attempted
        });
        if should_report {
            self.has_unreported = true;
            if let Some(error) = &status.detail {
                self.log(LogEvent::NotApplied {
                    service,
                    last: status.last,
                    why: error.clone(),
                });
            }
        }
        if should_report || self.has_new_snapshot {
            for error in outcome.overflow {
                self.log(LogEvent::NotApplied {
                    service,
                    last: status.last,
                    why: error,
                });
            }
        }
        if outcome.is_suspended || !outcome.replaced.is_empty() {
            self.stopped.remove(&service);
        }
        if !outcome.replaced.is_empty() {
            self.log(LogEvent::Applied {
                service,
                files: outcome.replaced,
            });
        }
        if previous.as_ref() != Some(&status) {
            self.change().services.insert(service, status);
        }
        if was_attempted && !outcome.rollback_incomplete {
            self.change().underway.remove(&service);
        }
    }

    /// Persists a volume's result and queues it for the Manager (VOL-3).
    fn record_volume_result(&mut self, volume: &ListedVolume, error: Option<String>) {
        let error: Option<String> =
            error.map(|error| error.chars().take(MESSAGE_CHARS_MAX).collect());
        let previous = self.journal.volumes.get(&volume.id).cloned();
        let spec_hash = volume_hash(volume);
        let retry = error.is_some().then(|| {
            let previous = previous.as_ref().and_then(|status| status.retry);
            Retry::after(previous, spec_hash, self.time())
        });
        if let Some(error) = &error {
            self.log(LogEvent::NoVolume {
                volume: volume.id,
                why: error.clone(),
            });
        }
        let result = VolumeResult {
            applied: error.is_none(),
            message: error,
        };
        let is_unchanged = previous
            .as_ref()
            .is_some_and(|previous| previous.result == result);
        self.has_volume_news |= !is_unchanged;
        if !is_unchanged || self.has_new_snapshot || !result.applied {
            self.has_unreported = true;
            self.change().undelivered.insert(volume.id, result.clone());
        }
        let status = VolumeStatus {
            result,
            of: spec_hash,
            retry,
        };
        if previous.as_ref() != Some(&status) {
            self.change().volumes.insert(volume.id, status);
        }
    }
}

/// The start of the [`rejection_reason`] for a site that the Manager does not know.
pub const UNKNOWN_SITE: &str = "unknown site";

/// Returns the reason to reject a snapshot that is not for this host's site. Applying it would
/// remove everything that the host serves.
pub fn rejection_reason(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    previous: Option<&RawSnapshot>,
) -> Option<String> {
    let own_site = facts.site;
    let had_site = || previous.is_some_and(|previous| !matches!(previous.site(), Ok(None)));
    // Only the ID is read, so that an invalid entry cannot disable this check.
    let site = super::field::Field::section(snapshot, "site");
    let id: Option<protocol::checkin::SiteId> = if site.is_null() {
        None
    } else {
        Some(site.get("id").parse().ok()?)
    };
    match id {
        Some(id) if id != own_site => Some(format!(
            "the snapshot is for site {id}, but this host serves site {own_site}"
        )),
        None if had_site() || !facts.is_with_manager => Some(format!(
            "{UNKNOWN_SITE} {own_site}; create it in the Manager, or correct SITE_ID"
        )),
        _ => None,
    }
}

/// Builds the host's report, with as many volume results as fit into the Manager's size limit.
pub fn report(
    facts: &BootFacts,
    durable: &Durable,
    observation: &Observation,
    now: Seconds,
) -> Report {
    let services = facts.services().map(|service| {
        let status = durable.services.get(&service);
        let report = ServiceReport {
            state: observation.states.get(&service).copied(),
            last_apply: status.map_or(LastApply::Unknown, |status| status.last),
            detail: status.and_then(|status| status.detail.clone()),
        };
        (service, report)
    });
    let mut report = Report {
        site_id: facts.site,
        hostname: observation.hostname.clone(),
        current_time: now,
        ipv4_address: observation.address,
        services: services.collect(),
        enabled_services: facts.groups.clone(),
        missing_binaries: observation.missing.clone(),
        volumes: durable.undelivered.clone(),
    };
    while let Some(half) = report.volumes.keys().nth(report.volumes.len() / 2).copied()
        && !fits_into_request(&report)
    {
        report.volumes.split_off(&half);
    }
    report
}

pub(super) fn fits_into_request(report: &Report) -> bool {
    report.to_json().len() + POSTSRSD_BYTES_MAX <= REPORT_BYTES_MAX
}

/// The hash of a volume's specification.
fn volume_hash(volume: &ListedVolume) -> Sha256Hex {
    let text = match &volume.volume {
        Ok(volume) => serde_json::to_vec(volume).expect("a volume always serializes to JSON"),
        Err(error) => error.to_string().into_bytes(),
    };
    Sha256Hex::of(&text)
}
