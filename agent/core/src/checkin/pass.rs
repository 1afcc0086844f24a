//! A run of the agent: check in, bring everything into force, check in again, leave (CHK-1, CHK-5).
//!
//! One thing is done after the other, and the record comes first whenever it has changed. A host is kept as it was wanted last also
//! while its Manager is away.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::mem;
use std::sync::Arc;

use protocol::checkin::snapshot::ListedVolume;
use protocol::checkin::{
    CheckIn, CheckInErrorResponse, Group, LastApply, MailStatus, REPORT_BYTES_MAX, RawSnapshot,
    Reply, Report, Seconds, Service, ServiceReport, UnitState, VolumeId, VolumeResult,
};
use protocol::hash::Sha256Hex;

use super::apply::{self, Apply};
use super::durable::{Durable, Left, LeftVolume, Retry, Work};
use super::facts::{BootFacts, Observation};
use super::mailboxes::{Collect, collect};
use super::note::{Ending, Note};
use super::services::{MANAGED, Managed};
use super::task::{Done, Task};
use super::volumes::{Directory, place};
use crate::journal::{Journal, Recorded, StepRecord};
use crate::machine::{
    Action, Call, Deadline, Input, Machine, TaskFailure, Ticket, Unreachable, Wake,
};
use crate::seed::{Purpose, Seed};
use crate::time::{Monotonic, Now};

/// Check-ins of a run that may bring a snapshot; one more tells how the last of them went (CHK-5).
const PASSES_MAX: u32 = 5;
/// After so long a run begins nothing more, in milliseconds; the next one goes on.
const RUN_MS_MAX: u64 = 5 * 60 * 1_000;
/// What a Manager keeps of a volume's message, in characters.
const MESSAGE_CHARS_MAX: usize = 2_000;

/// A run of the agent.
#[derive(Debug)]
pub struct Agent {
    facts: BootFacts,
    journal: Journal<Durable>,
    now: Now,
    begun: Monotonic,
    notes: VecDeque<Note>,
    stage: Stage,
    /// What is under way.
    waits_for: Option<Ticket>,
    next_ticket: u32,
    /// A record that could not be written is tried again with the next change.
    store_fails: Option<String>,
    check_ins: u32,
    /// A snapshot came in this run.
    is_new: bool,
    /// There is something that the Manager does not know yet.
    has_news: bool,
    /// Volumes whose results it is being told.
    told: Vec<VolumeId>,
    has_worked: bool,
    /// Services that ran when the host was looked at.
    running: BTreeSet<Service>,
    ending: Ending,
}

#[derive(Debug)]
enum Stage {
    Looks,
    Asks(Box<Observation>),
    Works(Box<Job>, VecDeque<Job>),
    Leaves,
    Gone,
}

/// Something to bring into force.
#[derive(Debug)]
enum Job {
    Service(&'static Managed),
    Apply(Apply),
    /// There is nothing to do for it any more.
    Disable(&'static Managed),
    Volumes(Vec<ListedVolume>),
    Volume(ListedVolume, Directory),
    Mailboxes(Vec<String>),
    Collect(Collect),
}

impl Machine for Agent {
    type Durable = Durable;
    type Facts = BootFacts;
    type Observation = Observation;
    type Request = CheckIn;
    type Reply = Reply;
    type Task = Task;
    type Work = Work;
    type Done = Done;
    type LeaseCall = Infallible;
    type LeaseReply = Infallible;

    fn boot(durable: Arc<Durable>, facts: BootFacts, seed: Seed, now: Now) -> Self {
        let mut agent = Self {
            facts,
            journal: Journal::boot(durable),
            now,
            begun: now.monotonic,
            notes: VecDeque::new(),
            stage: Stage::Looks,
            waits_for: None,
            next_ticket: seed.child(Purpose::Tickets).draw() as u32,
            store_fails: None,
            check_ins: 0,
            is_new: false,
            has_news: false,
            told: Vec::new(),
            has_worked: false,
            running: BTreeSet::new(),
            ending: Ending::Finished,
        };
        agent.take_back();
        agent
    }

    fn handle(&mut self, input: Input<Self>, now: Now) {
        self.now = now;
        let (ticket, given) = match input {
            Input::Stored(ticket, result) => {
                (ticket, Given::Stored(result.map_err(|it| it.message)))
            }
            Input::Observed(ticket, seen) => (ticket, Given::Seen(seen)),
            Input::Reply(ticket, reply) => (ticket, Given::Reply(reply)),
            Input::Performed(ticket, done) => (ticket, Given::Done(done)),
            Input::Tick
            | Input::Opened(..)
            | Input::Progress(..)
            | Input::Probed(..)
            | Input::Leased(..) => return,
        };
        if self.waits_for != Some(ticket) {
            return;
        }
        self.waits_for = None;
        match given {
            Given::Stored(result) => {
                self.journal.written(
                    ticket,
                    result
                        .clone()
                        .map_err(|message| crate::machine::StoreFailure { message }),
                );
                if let Err(message) = result {
                    self.note(Note::StoreFailed {
                        message: message.clone(),
                    });
                    self.store_fails = Some(message);
                }
            }
            Given::Seen(seen) => {
                let runs =
                    |state: &UnitState| !matches!(state, UnitState::Inactive | UnitState::Failed);
                let states = seen.states.iter().filter(|(_, state)| runs(state));
                self.running = states.map(|(service, _)| *service).collect();
                self.stage = Stage::Asks(Box::new(seen));
            }
            Given::Reply(reply) => self.replied(reply),
            Given::Done(done) => self.performed(done),
        }
    }

    fn poll_action(&mut self) -> Option<Action<Self>> {
        loop {
            if let Some(note) = self.notes.pop_front() {
                return Some(Action::Note(crate::note::Note::CheckIn(note)));
            }
            if self.waits_for.is_some() {
                return None;
            }
            if self.store_fails.is_none()
                && let Some(durable) = self.journal.write(Ticket(self.next_ticket))
            {
                return Some(Action::Store(self.ticket(), durable));
            }
            match &self.stage {
                Stage::Looks => return Some(Action::Observe(self.ticket())),
                Stage::Asks(seen) => {
                    let request = self.check_in(seen);
                    self.told = request.report.volumes.keys().copied().collect();
                    self.check_ins += 1;
                    let call = Call {
                        request,
                        stamp: None,
                        intended: self.now.monotonic,
                    };
                    return Some(Action::Call(self.ticket(), call));
                }
                Stage::Works(..) => {
                    if let Some(task) = self.work() {
                        let deadline = Deadline(self.now.monotonic.plus_ms(task.ms_max()));
                        return Some(Action::Perform(self.ticket(), task, deadline));
                    }
                }
                Stage::Leaves => {
                    self.stage = Stage::Gone;
                    let ending = mem::replace(&mut self.ending, Ending::Finished);
                    self.note(Note::Leaves(ending));
                }
                Stage::Gone => {
                    // Nothing is waited for any more that could end this one.
                    self.waits_for = Some(Ticket(self.next_ticket));
                    return Some(Action::Exit);
                }
            }
        }
    }

    /// Whatever it waits for has a limit of its own.
    fn poll_wake(&self) -> Option<Wake> {
        None
    }
}

/// An answer to what was under way.
enum Given {
    Stored(Result<(), String>),
    Seen(Observation),
    Reply(Result<Reply, Unreachable>),
    Done(Result<Done, TaskFailure>),
}

impl Agent {
    fn ticket(&mut self) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.waits_for = Some(ticket);
        ticket
    }

    fn note(&mut self, note: Note) {
        self.notes.push_back(note);
    }

    fn change(&mut self) -> &mut Durable {
        self.store_fails = None;
        self.journal.change()
    }

    fn time(&self) -> Seconds {
        Seconds(u64::try_from(self.now.wall.unix_ms() / 1_000).unwrap_or(0))
    }

    /// What a run before has left half done comes first (SVC-6).
    fn take_back(&mut self) {
        let mut jobs = VecDeque::new();
        for (service, places) in self.journal.underway.clone() {
            self.note(Note::TakesBack { service });
            let managed = Managed::of(service);
            let is_on = !managed.is_switched || self.journal.enabled.contains(&service);
            let apply = Apply::taken_back(managed, places, is_on);
            jobs.push_back(Job::Apply(apply));
        }
        self.go_on(jobs);
    }

    fn check_in(&self, seen: &Observation) -> CheckIn {
        let report = report(&self.facts, &self.journal, seen, self.time());
        // rule CHK-11: without its snapshot a tag would keep the next one away.
        let known = self.journal.snapshot.as_ref();
        CheckIn {
            tag: known.and(self.journal.seen.clone()),
            report: Arc::new(report),
        }
    }

    fn replied(&mut self, reply: Result<Reply, Unreachable>) {
        let is_last = self.check_ins > PASSES_MAX;
        let mut is_other = false;
        match reply {
            Ok(Reply::NotModified) => self.is_told(),
            Ok(Reply::Snapshot { tag, snapshot }) => {
                match against(&snapshot, &self.facts, self.journal.snapshot.as_deref()) {
                    Some(why) => {
                        self.ending = Ending::Refused(CheckInErrorResponse {
                            status: 200,
                            code: None,
                            message: Some(why),
                        });
                    }
                    None => {
                        self.is_told();
                        if !is_last {
                            is_other = self.journal.snapshot.as_deref() != Some(&snapshot);
                            self.take(tag, snapshot, is_other);
                        }
                    }
                }
            }
            Ok(Reply::Refused(refusal)) => self.ending = Ending::Refused(refusal),
            Err(unreachable) => self.ending = Ending::Unreachable(unreachable.why.into_owned()),
        }
        let is_done = is_last || self.has_worked && !is_other;
        match self.journal.snapshot.clone() {
            Some(snapshot) if !is_done => self.plan(&snapshot),
            _ => self.stage = Stage::Leaves,
        }
    }

    /// The Manager knows what it was told.
    fn is_told(&mut self) {
        self.has_news = false;
        for volume in mem::take(&mut self.told) {
            self.change().undelivered.remove(&volume);
        }
    }

    fn take(
        &mut self,
        tag: Option<protocol::checkin::EntityTag>,
        snapshot: RawSnapshot,
        is_other: bool,
    ) {
        if is_other {
            self.is_new = true;
            self.note(Note::NewSnapshot { tag: tag.clone() });
            let status = snapshot.mail_status().ok().flatten();
            if let Some(status) = status.filter(|status| *status != MailStatus::Holder) {
                self.note(Note::NoMail { status });
            }
            self.change().snapshot = Some(Arc::new(snapshot));
        }
        if self.journal.seen != tag {
            self.change().seen = tag;
        }
    }

    /// Everything that the snapshot is about, whether it seems to have changed or not (CHK-7).
    fn plan(&mut self, snapshot: &RawSnapshot) {
        let enabled: BTreeSet<_> = self.facts.services().collect();
        // Where a way back is not through, the next run goes on with it, and until then nobody touches what it needs.
        let is_open = |it: &&Managed| self.journal.on_disk().underway.contains_key(&it.service);
        let (looked_after, others): (Vec<_>, Vec<_>) = (MANAGED.iter())
            .filter(|it| !is_open(it))
            .partition(|it| enabled.contains(&it.service));
        let mut jobs: VecDeque<Job> = looked_after.into_iter().map(Job::Service).collect();
        // rule MAIL-3: a group that was taken out of the settings.
        let left = others
            .into_iter()
            .filter(|it| self.journal.enabled.contains(&it.service));
        jobs.extend(left.map(Job::Disable));
        let volumes = snapshot.volumes();
        let listed: BTreeSet<VolumeId> = volumes.iter().map(|volume| volume.id).collect();
        if self.journal.volumes.keys().any(|id| !listed.contains(id)) {
            self.change().volumes.retain(|id, _| listed.contains(id));
        }
        let now = self.time();
        let waits = |volume: &ListedVolume| {
            let left = self.journal.volumes.get(&volume.id);
            let retry = left.and_then(|left| left.retry);
            retry.is_some_and(|retry| retry.holds_back(about(volume), now))
        };
        let volumes: Vec<_> = volumes.into_iter().filter(|it| !waits(it)).collect();
        if !volumes.is_empty() {
            jobs.push_back(Job::Volumes(volumes));
        }
        // An old snapshot does not know of new accounts.
        let has_mail = self.facts.groups.contains(&Group::Mail) && self.ending == Ending::Finished;
        if let (true, Ok(Some(mail))) = (has_mail, snapshot.mail()) {
            jobs.push_back(Job::Mailboxes(mail.mailbox_ids));
        }
        self.go_on(jobs);
    }

    fn go_on(&mut self, mut jobs: VecDeque<Job>) {
        let since = self.now.monotonic.since(self.begun).as_millis();
        let is_over = since > u128::from(RUN_MS_MAX);
        match jobs.pop_front() {
            Some(job) if !is_over => self.stage = Stage::Works(Box::new(job), jobs),
            _ => self.has_ended(!is_over),
        }
    }

    /// Everything was tried.
    fn has_ended(&mut self, is_whole: bool) {
        // What was taken back comes before the first check-in.
        if self.check_ins == 0 {
            self.stage = Stage::Looks;
            return;
        }
        self.has_worked = true;
        if is_whole && self.is_in_force() && self.journal.applied != self.journal.seen {
            let seen = self.journal.seen.clone();
            self.change().applied = seen;
        }
        let tells = (self.is_new || self.has_news) && self.ending == Ending::Finished;
        self.is_new = false;
        self.stage = if tells { Stage::Looks } else { Stage::Leaves };
    }

    fn is_in_force(&self) -> bool {
        let services = self.facts.services();
        let mut services = services.filter_map(|service| self.journal.services.get(&service));
        let mut volumes = self.journal.volumes.values();
        services.all(|left| left.last == LastApply::Success)
            && volumes.all(|left| left.result.applied)
    }

    /// The next task of what is under way. None if that has come to its end without one.
    fn work(&mut self) -> Option<Recorded<Task, Work>> {
        let Stage::Works(job, jobs) = mem::replace(&mut self.stage, Stage::Leaves) else {
            return None;
        };
        let (work, task) = match &*job {
            Job::Service(managed) => {
                self.begin(managed, jobs);
                return None;
            }
            Job::Apply(apply) => (apply.work(), apply.task()),
            Job::Volumes(_) => (Work::Anytime, Task::ReadMounts),
            Job::Volume(_, directory) => (Work::Anytime, Task::MakeDirectory(directory.clone())),
            Job::Disable(managed) => (Work::Anytime, Task::Disable(managed.service)),
            Job::Mailboxes(_) => (Work::Anytime, Task::ReadMailboxes),
            Job::Collect(collect) => (Work::Anytime, Task::CollectMailboxes(collect.clone())),
        };
        match self.journal.recorded(StepRecord { work, attempt: 1 }, task) {
            Some(task) => {
                self.stage = Stage::Works(job, jobs);
                Some(task)
            }
            None => {
                if let Job::Apply(apply) = *job
                    && !apply.is_clearing()
                {
                    let why = self.store_fails.clone().unwrap_or_default();
                    let service = apply.service();
                    let ending = apply.without_record(&why);
                    self.ends(service, ending);
                }
                self.go_on(jobs);
                None
            }
        }
    }

    fn begin(&mut self, managed: &'static Managed, jobs: VecDeque<Job>) {
        let snapshot = self.journal.snapshot.clone();
        let service = managed.service;
        let (runs, is_enabled) = (
            self.running.contains(&service),
            self.journal.enabled.contains(&service),
        );
        let looks = snapshot.as_ref();
        match looks.map(|snapshot| (managed.looks)(snapshot, &self.facts)) {
            Some(Ok(Some(look))) => {
                let is_on = !managed.is_switched || runs && is_enabled;
                let apply = Apply::begin(managed, look, is_on);
                self.stage = Stage::Works(Box::new(Job::Apply(apply)), jobs);
            }
            // rule MAIL-3: the claim is lost. A host that never held it keeps its own mail services.
            Some(Ok(None)) if managed.is_switched && is_enabled => {
                self.stage = Stage::Works(Box::new(Job::Disable(managed)), jobs);
            }
            other => {
                if let (true, Some(why)) = (self.is_new, managed.idle(snapshot.as_deref())) {
                    self.note(Note::Idle { service, why });
                }
                // Nothing to do is done.
                let why = other.and_then(Result::err).map(|why| why.to_string());
                self.ends(service, apply::Ending::without_files(why));
                self.go_on(jobs);
            }
        }
    }

    fn performed(&mut self, done: Result<Done, TaskFailure>) {
        let Stage::Works(job, mut jobs) = mem::replace(&mut self.stage, Stage::Leaves) else {
            return;
        };
        let done = done.map_err(|failure| failure.message);
        match *job {
            Job::Service(_) => self.go_on(jobs),
            Job::Apply(mut apply) => {
                let snapshot = self.journal.snapshot.clone();
                let (service, is_clearing) = (apply.service(), apply.is_clearing());
                match apply.done(done, snapshot.as_deref(), &self.facts) {
                    apply::Now::Through { .. } if is_clearing => self.go_on(jobs),
                    apply::Now::OnItsWay => {
                        self.stage = Stage::Works(Box::new(Job::Apply(apply)), jobs);
                    }
                    apply::Now::Enables => {
                        let has_replaced = self.journal.underway.contains_key(&service);
                        if !has_replaced && self.is_held_back(&apply) {
                            self.go_on(jobs);
                            return;
                        }
                        if !self.journal.enabled.contains(&service) {
                            self.change().enabled.insert(service);
                        }
                        self.stage = Stage::Works(Box::new(Job::Apply(apply)), jobs);
                    }
                    apply::Now::Replaces(places) => {
                        if self.is_held_back(&apply) {
                            self.go_on(jobs);
                            return;
                        }
                        let left = self.journal.services.get(&service);
                        let retry = left.and_then(|left| left.retry);
                        let unsure = Left {
                            last: LastApply::Unknown,
                            detail: None,
                            retry,
                        };
                        let durable = self.change();
                        durable.underway.insert(service, places);
                        durable.services.insert(service, unsure);
                        self.stage = Stage::Works(Box::new(Job::Apply(apply)), jobs);
                    }
                    apply::Now::Through { ending, clears } => {
                        self.ends(service, ending);
                        if clears {
                            jobs.push_front(Job::Apply(apply));
                        }
                        self.go_on(jobs);
                    }
                }
            }
            Job::Volumes(volumes) => {
                for volume in volumes.into_iter().rev() {
                    let directory = match (&volume.volume, &done) {
                        (Err(why), _) => Err(why.to_string()),
                        (Ok(volume), Ok(Done::Mounts(mounts))) => {
                            place(mounts, volume).map_err(|why| why.to_string())
                        }
                        (Ok(_), Ok(_)) => Err("cannot read the mount table".to_owned()),
                        (Ok(_), Err(why)) => Err(why.clone()),
                    };
                    match directory {
                        Ok(directory) => {
                            let left = self.journal.volumes.get(&volume.id);
                            let directory = Directory {
                                is_in_use: left.is_none_or(|left| left.of == about(&volume)),
                                ..directory
                            };
                            jobs.push_front(Job::Volume(volume, directory));
                        }
                        Err(why) => self.has_made(&volume, Err(why)),
                    }
                }
                self.go_on(jobs);
            }
            Job::Volume(volume, _) => {
                self.has_made(&volume, done.map(drop));
                self.go_on(jobs);
            }
            Job::Disable(managed) => {
                let service = managed.service;
                if done.is_ok() && self.journal.enabled.contains(&service) {
                    self.change().enabled.remove(&service);
                    self.note(Note::Ended { service });
                }
                self.ends(service, apply::Ending::without_files(done.err()));
                self.go_on(jobs);
            }
            Job::Mailboxes(accounts) => {
                match done {
                    Ok(Done::Mailboxes(found)) => {
                        let retention = self.facts.mail.retention;
                        let collect = collect(found, &accounts, retention);
                        jobs.extend(collect.map(Job::Collect));
                    }
                    Ok(_) => {}
                    Err(why) => self.note(Note::Mailboxes { why }),
                }
                self.go_on(jobs);
            }
            Job::Collect(collect) => {
                match done {
                    Ok(_) => (collect.remove.into_iter())
                        .for_each(|name| self.note(Note::MailboxRemoved { name })),
                    Err(why) => self.note(Note::Mailboxes { why }),
                }
                self.go_on(jobs);
            }
        }
    }

    /// rule CHK-6
    fn is_held_back(&self, apply: &Apply) -> bool {
        let left = self.journal.services.get(&apply.service());
        let retry = left.and_then(|left| left.retry);
        retry.is_some_and(|retry| retry.holds_back(apply.of(), self.time()))
    }

    /// Records how a service is left, if that is news.
    fn ends(&mut self, service: Service, ending: apply::Ending) {
        let before = self.journal.services.get(&service).cloned();
        let was_tried = self.journal.underway.contains_key(&service);
        let mut retry = before.as_ref().and_then(|left| left.retry);
        let is_waited_for = retry.is_some_and(|retry| retry.holds_back(ending.of, self.time()));
        if !ending.has_failed {
            retry = None;
        } else if was_tried || !is_waited_for {
            retry = Some(Retry::after(retry, ending.of, self.time()));
        }
        let left = Left {
            last: ending.last,
            detail: ending.detail,
            retry,
        };
        let tells = before.as_ref().is_none_or(|before| {
            (before.last, &before.detail) != (left.last, &left.detail) || was_tried
        });
        if tells {
            self.has_news = true;
            if let Some(why) = &left.detail {
                self.note(Note::NotApplied {
                    service,
                    last: left.last,
                    why: why.clone(),
                });
            }
        }
        if tells || self.is_new {
            for why in ending.overflow {
                self.note(Note::NotApplied {
                    service,
                    last: left.last,
                    why,
                });
            }
        }
        if !ending.replaced.is_empty() {
            self.note(Note::Applied {
                service,
                files: ending.replaced,
            });
        }
        if before.as_ref() != Some(&left) {
            self.change().services.insert(service, left);
        }
        if was_tried && !ending.is_half_done {
            self.change().underway.remove(&service);
        }
    }

    /// Records what came of a volume, and what the Manager is to be told of it (VOL-3).
    fn has_made(&mut self, volume: &ListedVolume, made: Result<(), String>) {
        let made = made.map_err(|why| why.chars().take(MESSAGE_CHARS_MAX).collect::<String>());
        let before = self.journal.volumes.get(&volume.id).cloned();
        let of = about(volume);
        let retry = made.is_err().then(|| {
            let before = before.as_ref().and_then(|left| left.retry);
            Retry::after(before, of, self.time())
        });
        if let Err(why) = &made {
            self.note(Note::NoVolume {
                volume: volume.id,
                why: why.clone(),
            });
        }
        let result = VolumeResult {
            applied: made.is_ok(),
            message: made.err(),
        };
        let is_same = before
            .as_ref()
            .is_some_and(|before| before.result == result);
        if !is_same || self.is_new || !result.applied {
            self.has_news = true;
            self.change().undelivered.insert(volume.id, result.clone());
        }
        let left = LeftVolume { result, of, retry };
        if before.as_ref() != Some(&left) {
            self.change().volumes.insert(volume.id, left);
        }
    }
}

/// Why a snapshot is not what a host should have, if it is not: it would lose everything that it serves.
pub fn against(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    before: Option<&RawSnapshot>,
) -> Option<String> {
    let own = facts.site;
    let had_site = || before.is_some_and(|before| !matches!(before.site(), Ok(None)));
    // Only the ID is read, so that an invalid entry cannot disable this check.
    let site = super::field::Field::part(snapshot, "site");
    let id: Option<protocol::checkin::SiteId> = if site.is_null() {
        None
    } else {
        Some(site.get("id").parse().ok()?)
    };
    match id {
        Some(id) if id != own => Some(format!(
            "the snapshot is for site {id}, but this host serves site {own}"
        )),
        None if had_site() || !facts.is_with_manager => Some(format!(
            "unknown site {own}; create it in the Manager, or correct SITE_ID"
        )),
        _ => None,
    }
}

/// What a host says of itself: of the results of volumes as many as the Manager reads.
pub fn report(facts: &BootFacts, durable: &Durable, seen: &Observation, now: Seconds) -> Report {
    let services = facts.services().map(|service| {
        let left = durable.services.get(&service);
        let report = ServiceReport {
            state: seen.states.get(&service).copied(),
            last_apply: left.map_or(LastApply::Unknown, |left| left.last),
            detail: left.and_then(|left| left.detail.clone()),
        };
        (service, report)
    });
    let mut report = Report {
        site_id: facts.site,
        hostname: seen.hostname.clone(),
        current_time: now,
        ipv4_address: seen.address,
        services: services.collect(),
        enabled_services: facts.groups.clone(),
        missing_binaries: seen.missing.clone(),
        volumes: durable.undelivered.clone(),
    };
    while let Some(half) = report.volumes.keys().nth(report.volumes.len() / 2).copied()
        && report.to_json().len() > REPORT_BYTES_MAX
    {
        report.volumes.split_off(&half);
    }
    report
}

/// What a volume is wanted like.
fn about(volume: &ListedVolume) -> Sha256Hex {
    let text = match &volume.volume {
        Ok(volume) => serde_json::to_vec(volume).expect("a volume is made of what JSON has"),
        Err(why) => why.to_string().into_bytes(),
    };
    Sha256Hex::of(&text)
}
