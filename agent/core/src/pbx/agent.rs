//! The top-level state machine. It routes inputs to the sub-state machines and schedules their
//! actions. It also handles shared concerns: sending nothing after a revocation (FAIL-6), retrying
//! failed writes (FAIL-7), and reporting problems.
//!
//! Each kind of effect has one slot: a write, an observation, a request, a decryption check and a
//! host task. [`Agent::poll_action`] polls the sub-state machines in the order of SYNC-2 to fill a
//! free slot. Actions are never queued, so they cannot become stale and always reflect the latest
//! input.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use protocol::endpoint::{Authentication, Endpoint};
use protocol::id::ReleaseVersion;
use protocol::json::RawJson;
use protocol::mutant;
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::operation::Step;
use protocol::problem::ProblemCode;
use protocol::time::Timestamp;

use super::converge::Converger;
use super::deliver::EventSender;
use super::document::DocumentIntake;
use super::durable::{AcceptedDocument, Days, Durable, IdleReason};
use super::enroll::{EnrollStatus, Enroller};
use super::events;
use super::facts::{BootFacts, Observation};
use super::leadership::{LeaderElection, Leadership};
use super::lease::{LeaseCall, LeaseReply};
use super::operate::OperationRunner;
use super::pacing::{Disposition, Pacer, RequestHistory, code_or_status};
use super::shared::{Conditions, Shared};
use super::sync::{ReportContents, SyncScheduler};
use super::task::{DocumentStep, Task, TaskOutput};
use super::update::{self, Updater};
use crate::backoff::Backoff;
use crate::journal::{Journal, Recorded, Resume, Work};
use crate::log_event::LogEvent;
use crate::machine::{
    Action, Call, Deadline, Evidence, Input, KeyHandle, Machine, StoreFailure, TaskFailure, Ticket,
    Unopenable, Unreachable, Wake, WakeReason,
};
use crate::seed::{Purpose, Seed, SeededRng};
use crate::time::{Monotonic, Now};

/// The agent of the portal protocol.
#[derive(Debug)]
pub struct Agent {
    shared: Shared,
    pacer: Pacer,
    election: LeaderElection,
    update: Updater,
    /// Present until the enrollment is complete, during which it has exclusive use of all slots.
    enroll: Option<Box<Enroller>>,
    sync: SyncScheduler,
    document: DocumentIntake,
    converge: Converger,
    operate: OperationRunner,
    deliver: EventSender,
    slots: Slots,
    store_retry: StoreRetry,
    next_ticket: u32,
    /// A sync has succeeded, and no other request has been sent since.
    has_synced: bool,
}

/// The actions in flight, one per slot.
#[derive(Debug, Default)]
struct Slots {
    observe: Option<Ticket>,
    call: Option<Box<PendingCall>>,
    open: Option<(Ticket, SecretSource)>,
    host: Option<Box<RunningTask>>,
    /// When the last request ended. Requests that became due earlier had to wait until then.
    last_call_ended_at: Monotonic,
}

/// The request in flight.
#[derive(Debug)]
struct PendingCall {
    ticket: Ticket,
    request: Request,
    /// The keys that signed it.
    key: Option<KeyHandle>,
}

/// The source of the secrets in a decryption check.
#[derive(Debug)]
enum SecretSource {
    Enrollment,
    Document(RawJson),
}

/// The host task in flight.
#[derive(Debug)]
struct RunningTask {
    ticket: Ticket,
    owner: TaskOwner,
    work: Work,
    deadline: Deadline,
    is_overdue: bool,
}

impl RunningTask {
    /// Whether k3s is being restarted for a document (SYNC-5).
    fn restarts_k3s(&self) -> bool {
        matches!(
            &self.owner,
            TaskOwner::Document(_, DocumentStep::RestartK3s)
        )
    }
}

/// The sub-state machine that issued a host task.
#[derive(Debug)]
enum TaskOwner {
    Enrollment,
    Document(Arc<AcceptedDocument>, DocumentStep),
    Update,
    Operation,
}

/// The retry state after a failed write (FAIL-7).
#[derive(Debug)]
struct StoreRetry {
    backoff: Backoff,
    at: Option<Monotonic>,
    message: Option<String>,
    jitter: SeededRng,
}

impl Machine for Agent {
    type Durable = Durable;
    type Facts = BootFacts;
    type Observation = Observation;
    type Request = Request;
    type Reply = Reply;
    type Task = Task;
    type Work = Work;
    type Done = TaskOutput;
    type LeaseCall = LeaseCall;
    type LeaseReply = LeaseReply;

    fn boot(durable: Arc<Durable>, facts: BootFacts, seed: Seed, now: Now) -> Self {
        let mut shared = Shared {
            facts,
            journal: Journal::boot(durable),
            log_events: VecDeque::new(),
            conditions: None,
            k3s_restarted_at: None,
            now,
            previous_input_at: now.monotonic,
            clock_offset_ms: 0,
            last_response_at: None,
            update_comes_first: false,
            update_error: None,
            leadership: Leadership::Unknown,
            last_portal_time: None,
        };
        if mutant!("forgets-what-it-was-doing") {
            shared.journal.change().operation = None;
        }
        shared.log(LogEvent::Booted {
            enrolled: shared.journal.identity.is_some(),
            operation: shared
                .journal
                .operation
                .as_deref()
                .map(|running| running.offer.id.clone()),
            // A revoked agent is not idle yet, because it checks once more.
            idle: (shared.journal.idle.clone())
                .filter(|reason| !matches!(reason, IdleReason::Revoked { .. })),
        });
        let rechecks_revocation = matches!(shared.journal.idle, Some(IdleReason::Revoked { .. }));
        let start = if shared.journal.idle.is_some() && !rechecks_revocation {
            EnrollStatus::Idle
        } else {
            Enroller::boot(seed, &mut shared)
        };
        let update = Updater::boot(seed, &mut shared);
        // rule SYNC-10: after a self-update, the first sync is sent immediately.
        let first_sync_waits = matches!(start, EnrollStatus::Complete)
            && !update::is_on_trial(&shared)
            && !mutant!("syncs-at-once-after-a-start");
        let mut pacer = Pacer::boot(seed, &shared, first_sync_waits);
        let enroll = match start {
            EnrollStatus::Complete => None,
            EnrollStatus::InProgress(enroll) => Some(Box::new(enroll)),
            EnrollStatus::Idle => {
                pacer.close();
                None
            }
        };
        let operate = OperationRunner::boot(&mut shared);
        Self {
            pacer,
            election: LeaderElection::boot(seed, &shared),
            update,
            enroll,
            sync: SyncScheduler::boot(seed, &shared),
            document: DocumentIntake::boot(&shared),
            converge: Converger::boot(seed, &shared),
            operate,
            deliver: EventSender::default(),
            slots: Slots::default(),
            store_retry: StoreRetry {
                backoff: Backoff::default(),
                at: None,
                message: None,
                jitter: seed.child(Purpose::StoreRetryJitter),
            },
            next_ticket: seed.child(Purpose::Tickets).draw() as u32,
            has_synced: false,
            shared,
        }
    }

    fn handle(&mut self, input: Input<Self>, now: Now) {
        self.shared.previous_input_at = self.shared.now.monotonic;
        self.shared.now = now;
        self.update_leadership();
        match input {
            Input::Tick => {}
            Input::Observed(ticket, observation) => self.handle_observation(ticket, observation),
            Input::Reply(ticket, reply) => self.handle_reply(ticket, reply),
            Input::Stored(ticket, result) => self.handle_store_result(ticket, result),
            Input::Opened(ticket, result) => self.handle_open_result(ticket, result),
            Input::Progress(ticket, lines) => {
                if self
                    .slots
                    .host
                    .as_ref()
                    .is_some_and(|running_task| running_task.ticket == ticket)
                {
                    self.operate.append_log(lines);
                }
            }
            Input::Performed(ticket, result) => self.handle_task_result(ticket, result),
            Input::Probed(ticket, evidence) => self.handle_probe_result(ticket, evidence),
            Input::Leased(ticket, reply) => self.election.handle_reply(&self.shared, ticket, reply),
        }
        self.update_leadership();
        self.log_overdue_task();
        if let Some(enroll) = self.enroll.as_deref_mut() {
            enroll.expire_retry(&self.shared);
        }
        if self.is_operational() {
            self.plan_update();
        }
        if !self.pacer.is_closed() {
            self.converge.plan(&mut self.shared, &mut self.document);
            self.fail_on_rejected_manifest();
        }
    }

    fn poll_action(&mut self) -> Option<Action<Self>> {
        if let Some(event) = self.shared.next_log_event() {
            return Some(Action::Note(event));
        }
        if let Some(action) = self.write() {
            return Some(action);
        }
        if let Some(action) = self.next_action() {
            return Some(action);
        }
        self.shared.next_log_event().map(Action::Note)
    }

    fn poll_wake(&self) -> Option<Wake> {
        if self.update.has_exited() {
            return None;
        }
        let running_task = self
            .slots
            .host
            .as_deref()
            .filter(|running_task| !running_task.is_overdue);
        let deadline = running_task.map(|running_task| Wake {
            at: running_task.deadline.0,
            why: WakeReason::TaskDeadline,
        });
        Wake::first_of([
            deadline,
            self.store_retry.wake(),
            self.election.wake().filter(|_| self.is_operational()),
            self.next_task_wake(),
            self.next_call_wake(),
        ])
    }
}

/// Scheduling.
impl Agent {
    /// Returns the highest-priority action whose slot is free.
    fn next_action(&mut self) -> Option<Action<Self>> {
        if self.pacer.is_closed() {
            // rule FAIL-6: nothing is sent, and the node is left unchanged.
            return None;
        }
        if self.enroll.is_some() {
            return self.next_enroll_action();
        }
        if self.pacer.is_rechecking_revocation() {
            return self.begin_sync();
        }
        if self.update.has_exited() {
            return None;
        }
        if self.update.should_exit(&self.shared) {
            return Some(Action::Exit);
        }
        if let Some(action) = self.start_lease_call() {
            return Some(action);
        }
        if let Some(action) = self.start_update_task() {
            return Some(action);
        }
        if !update::is_past_arming(&self.shared) {
            if let Some(action) = self.start_decryption_check() {
                return Some(action);
            }
            if let Some(action) = self.start_document_task() {
                return Some(action);
            }
            if let Some(action) = self.start_operation_task() {
                return Some(action);
            }
        }
        self.begin_call()
    }

    /// Starts a sync when it is due, and other requests between syncs. Other requests get a turn
    /// after every successful sync, even if the next is already due. Otherwise a portal that is
    /// slower than the sync interval would never receive an operation's result.
    fn begin_call(&mut self) -> Option<Action<Self>> {
        let others_first = self.has_synced || self.update.wants_manifest().is_some();
        if others_first && let Some(call) = self.begin_other_call() {
            return Some(call);
        }
        if let Some(sync) = self.begin_sync() {
            return Some(sync);
        }
        if others_first {
            return None;
        }
        self.begin_other_call()
    }

    /// Persists the state if it has changed and no write is in flight.
    fn write(&mut self) -> Option<Action<Self>> {
        let now = self.shared.now.monotonic;
        if self.store_retry.at.is_some_and(|at| at > now) {
            return None;
        }
        let ticket = Ticket(self.next_ticket);
        let durable = self.shared.journal.write(ticket)?;
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.store_retry.at = None;
        Some(Action::Store(ticket, durable))
    }

    fn next_enroll_action(&mut self) -> Option<Action<Self>> {
        let enroll = self.enroll.as_deref()?;
        if self.slots.open.is_none()
            && let Some(values) = enroll.secrets_to_check(&self.shared)
        {
            let ticket = self.ticket();
            self.slots.open = Some((ticket, SecretSource::Enrollment));
            return Some(Action::Open(ticket, values));
        }
        if self.slots.host.is_none()
            && let Some(task) = enroll.task(&self.shared)
        {
            return Some(self.perform(TaskOwner::Enrollment, task, Resume::Run));
        }
        if !self.may_call() {
            return None;
        }
        if enroll.wants_observation(&self.shared) {
            return Some(self.observe());
        }
        if enroll.wants_call(&self.shared) {
            if !enroll.is_ready_to_call(&mut self.shared) {
                return self.write();
            }
            let request = enroll.request(&self.shared)?;
            return Some(self.call(request, self.due_since()));
        }
        None
    }

    /// Whether the agent is enrolled and operating normally.
    fn is_operational(&self) -> bool {
        !self.pacer.is_closed()
            && !self.pacer.is_rechecking_revocation()
            && self.enroll.is_none()
            && !self.update.has_exited()
    }

    fn update_leadership(&mut self) {
        let shared = &mut self.shared;
        let current = self.election.leadership(shared);
        let previous = mem::replace(&mut shared.leadership, current);
        let leads = current == Leadership::Leader;
        if leads != (previous == Leadership::Leader) {
            shared.log(LogEvent::Leadership { leads });
        }
    }

    fn plan_update(&mut self) {
        let shared = &mut self.shared;
        self.update.plan(shared);
        shared.update_comes_first = self.update.comes_first(shared);
        shared.update_error = self
            .update
            .error_message(shared)
            .map(String::into_boxed_str);
    }

    /// The self-update runs before the rest of the document (SYNC-2).
    fn start_update_task(&mut self) -> Option<Action<Self>> {
        if self.slots.host.is_some() {
            return None;
        }
        let task = self.update.task(&self.shared)?;
        Some(self.perform(TaskOwner::Update, task, Resume::Run))
    }

    fn start_lease_call(&mut self) -> Option<Action<Self>> {
        let (call, deadline) = self.election.call(&self.shared, Ticket(self.next_ticket))?;
        Some(Action::Lease(self.ticket(), call, deadline))
    }

    fn start_decryption_check(&mut self) -> Option<Action<Self>> {
        if self.slots.open.is_some() {
            return None;
        }
        let (raw, values) = self.document.secrets_to_check()?;
        let ticket = self.ticket();
        self.slots.open = Some((ticket, SecretSource::Document(raw)));
        Some(Action::Open(ticket, values))
    }

    fn start_document_task(&mut self) -> Option<Action<Self>> {
        if self.slots.host.is_some() {
            return None;
        }
        let (accepted, step, task) = self.converge.task(&self.shared)?;
        let lease_deadline = if step.changes_cluster() {
            self.election.lease_deadline(&self.shared)
        } else {
            None
        };
        let mut deadline = self.deadline(&task);
        deadline = lease_deadline.map_or(deadline, |lease_deadline| deadline.min(lease_deadline));
        let owner = TaskOwner::Document(accepted, step);
        Some(self.perform_by(deadline, owner, task, Resume::Run))
    }

    /// Operations run after the document's tasks (SYNC-2), and never during a decryption check: a
    /// key rotation step could delete the keys that the secrets are sealed to.
    fn start_operation_task(&mut self) -> Option<Action<Self>> {
        if self.slots.host.is_some() || self.slots.open.is_some() {
            return None;
        }
        let (task, resume) = self.operate.task(&self.shared)?;
        Some(self.perform(TaskOwner::Operation, task, resume))
    }

    /// Starts the next sync if it is due, by observing the node or by resending the same report.
    fn begin_sync(&mut self) -> Option<Action<Self>> {
        let due = self.sync.wake().at;
        if !self.may_call() || due > self.shared.now.monotonic {
            return None;
        }
        let free_at = self.pacer.opened_at().max(self.slots.last_call_ended_at);
        let intended = free_at.max(due);
        match self.sync.pending_report(intended) {
            Some(report) => Some(self.call(Request::Sync(report), intended)),
            None => Some(self.observe()),
        }
    }

    /// Starts a request other than a sync.
    fn begin_other_call(&mut self) -> Option<Action<Self>> {
        if !self.may_call() {
            return None;
        }
        let release = self.update.wants_manifest();
        let release = release.or_else(|| self.document.wants_manifest());
        let manifest = release.cloned().map(Request::Manifest);
        let request = manifest
            .or_else(|| self.operate.request(&self.shared))
            .inspect(|request| {
                if let Request::Manifest(release) = request {
                    self.document.track_manifest_request(release);
                }
            })
            .or_else(|| self.deliver.request(&self.shared))?;
        self.has_synced = false;
        Some(self.call(request, self.due_since()))
    }

    /// When a request that is sent now became due: when the gate opened, if that was after the
    /// previous input, and otherwise at the current input.
    fn due_since(&self) -> Monotonic {
        let opened_at = Some(self.pacer.opened_at())
            .filter(|opened_at| *opened_at > self.shared.previous_input_at);
        opened_at.unwrap_or(self.shared.now.monotonic)
    }

    /// Whether a request may be sent now. An observation counts as the start of a request.
    fn may_call(&self) -> bool {
        self.slots.call.is_none()
            && self.slots.observe.is_none()
            && self.pacer.opens_at(self.shared.now.monotonic).is_none()
    }

    /// The time of the next request, if none is in flight.
    fn next_call_wake(&self) -> Option<Wake> {
        if self.pacer.is_closed() || self.slots.call.is_some() || self.slots.observe.is_some() {
            return None;
        }
        let gate = self.pacer.opens_at(self.shared.now.monotonic);
        if let Some(enroll) = self.enroll.as_deref() {
            return gate.filter(|_| {
                enroll.wants_observation(&self.shared) || enroll.wants_call(&self.shared)
            });
        }
        let sync = self.sync.wake();
        let others_pending = !self.pacer.is_rechecking_revocation()
            && (self.update.wants_manifest().is_some()
                || self.document.wants_manifest().is_some()
                || self.operate.request(&self.shared).is_some()
                || self.deliver.wants_call(&self.shared));
        match gate {
            Some(gate) if others_pending || gate.at > sync.at => Some(gate),
            _ => Some(sync),
        }
    }

    /// The time of the next scheduled host task.
    fn next_task_wake(&self) -> Option<Wake> {
        if self.pacer.is_closed()
            || self.pacer.is_rechecking_revocation()
            || self.slots.host.is_some()
        {
            return None;
        }
        match self.enroll.as_deref() {
            Some(enroll) => enroll.wake(),
            None => Wake::first_of([
                self.update.wake(&self.shared),
                self.converge.wake(&self.shared),
                self.operate.wake(&self.shared),
            ]),
        }
    }
}

/// Actions.
impl Agent {
    fn ticket(&mut self) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);
        ticket
    }

    fn observe(&mut self) -> Action<Self> {
        let ticket = self.ticket();
        self.slots.observe = Some(ticket);
        Action::Observe(ticket)
    }

    fn call(&mut self, request: Request, intended: Monotonic) -> Action<Self> {
        let stamp = match request.endpoint().authentication() {
            Authentication::Signature => {
                let mut history = self.take_history(&request);
                let stamp = self.pacer.stamp(&self.shared, &mut history);
                self.restore_history(&request, history);
                stamp
            }
            _ => None,
        };
        let ticket = self.ticket();
        let key = stamp.as_ref().map(|stamp| stamp.key);
        self.slots.call = Some(Box::new(PendingCall {
            ticket,
            request: request.clone(),
            key,
        }));
        Action::Call(
            ticket,
            Call {
                request,
                stamp,
                intended,
            },
        )
    }

    fn deadline(&self, task: &Task) -> Deadline {
        task.deadline(&self.shared.facts.limits, self.shared.now.monotonic)
    }

    fn perform(&mut self, owner: TaskOwner, task: Recorded<Task>, resume: Resume) -> Action<Self> {
        self.perform_by(self.deadline(&task), owner, task, resume)
    }

    fn perform_by(
        &mut self,
        deadline: Deadline,
        owner: TaskOwner,
        task: Recorded<Task>,
        resume: Resume,
    ) -> Action<Self> {
        let ticket = self.ticket();
        let work = task.record().work.clone();
        self.slots.host = Some(Box::new(RunningTask {
            ticket,
            owner,
            work,
            deadline,
            is_overdue: false,
        }));
        match resume {
            Resume::Run => Action::Perform(ticket, task, deadline),
            Resume::Probe => Action::Probe(ticket, task),
        }
    }
}

/// Inputs.
impl Agent {
    fn handle_observation(&mut self, ticket: Ticket, mut observation: Observation) {
        if self
            .slots
            .observe
            .take_if(|pending| *pending == ticket)
            .is_none()
        {
            return;
        }
        self.shared.conditions = Some(Conditions::of(&observation, &self.shared.journal));
        if observation.api_is_up() {
            self.shared.k3s_restarted_at = None;
            self.election.handle_api_up(&self.shared);
        }
        if let Some(enroll) = self.enroll.as_deref_mut() {
            enroll.set_booted_image(observation.boot.image_sha256);
            return;
        }
        self.converge.begin_cycle(&self.shared);
        let identity = self.shared.journal.identity.as_ref();
        let contents = ReportContents {
            leader: self.shared.may_change_cluster(),
            rolled_back_from: update::rolled_back_from(&self.shared),
            document: self.document.report(&self.shared),
            addons: self.converge.addon_reports(),
            operation: self.shared.journal.operation_report(),
            problems: self.problems(mem::take(&mut observation.problems)),
            keys_created_at: identity.map_or(Timestamp::MIN, |identity| identity.active.created_at),
        };
        self.sync.build_report(&self.shared, observation, contents);
    }

    /// Fails an operation that needs a manifest which the portal has permanently rejected (ANS-2).
    fn fail_on_rejected_manifest(&mut self) {
        if let Some(release) = self.operate.wants_manifest(&self.shared)
            && let Some(code) = self.document.abandoned_code(&release)
        {
            let operate = &mut self.operate;
            operate.handle_manifest_rejection(&mut self.shared, &release, code);
        }
    }

    /// Adds the agent's own problems to the node's (FAIL-7, OPS-9).
    fn problems(&self, mut problems: Vec<String>) -> Vec<String> {
        if let Some(message) = &self.store_retry.message {
            problems.push(format!("state_unwritable: {message}"));
        }
        if let Some(operation) = self.operate.changed() {
            problems.push(format!("operation_changed: {operation}"));
        }
        if let Some(running_task) = self
            .slots
            .host
            .as_deref()
            .filter(|running_task| running_task.is_overdue)
        {
            problems.push(format!("task_overdue: {}", running_task.work));
        }
        problems
    }

    /// Classifies a response with the pacer, and passes the result to the sub-state machine that
    /// sent the request.
    fn handle_reply(&mut self, ticket: Ticket, reply: Result<Reply, Unreachable>) {
        let Some(pending) = self.slots.call.take_if(|pending| pending.ticket == ticket) else {
            return;
        };
        self.slots.last_call_ended_at = self.shared.now.monotonic;
        let is_from_portal = match &reply {
            Ok(Reply::Done(_)) => true,
            Ok(Reply::Refused(error_response)) => error_response.code.is_some(),
            Ok(Reply::Broken { .. }) | Err(_) => false,
        };
        if is_from_portal {
            self.shared.last_response_at = Some(self.shared.now.monotonic);
        }
        let mut history = self.take_history(&pending.request);
        let disposition = self.pacer.classify(
            &mut self.shared,
            pending.request.endpoint(),
            &mut history,
            reply,
        );
        self.restore_history(&pending.request, history);
        if let (Disposition::Success(_), Some(key)) = (&disposition, pending.key) {
            let by_sync = matches!(pending.request, Request::Sync(_));
            self.operate.key_accepted(&mut self.shared, key, by_sync);
        }
        match pending.request {
            Request::Enroll(_) => self.handle_enroll_reply(disposition),
            Request::Sync(_) => self.handle_sync_reply(disposition),
            Request::Manifest(release) => self.handle_manifest_reply(&release, disposition),
            Request::RotateKey(_) => self.handle_rotate_key_reply(disposition),
            Request::Events { .. } => self.handle_events_reply(disposition),
        }
    }

    fn handle_enroll_reply(&mut self, disposition: Disposition) {
        let Some(enroll) = self.enroll.as_deref_mut() else {
            return;
        };
        let is_abandoned = match disposition {
            Disposition::Success(ResponseBody::Enroll(response)) => {
                enroll.handle_response(&mut self.shared, response);
                false
            }
            Disposition::BadRequest(bad_request) => {
                enroll.handle_bad_request(&mut self.shared, bad_request)
            }
            Disposition::RetryLater(error_response) => {
                enroll.handle_failure(&mut self.shared, error_response.as_ref())
            }
            Disposition::Success(_) | Disposition::Resend | Disposition::Revoked => false,
        };
        if is_abandoned {
            self.pacer.close();
        }
    }

    fn handle_sync_reply(&mut self, disposition: Disposition) {
        let shared = &mut self.shared;
        match disposition {
            Disposition::Success(ResponseBody::Sync(response)) => {
                self.has_synced = true;
                shared.last_portal_time = Some((response.portal_time, shared.now.monotonic));
                self.sync.handle_success(shared);
                self.document
                    .handle_offer(shared, &mut self.converge, response.desired.as_ref());
                self.update.handle_sync_success(shared);
                let running_task = self.slots.host.as_deref();
                let restarts_k3s = running_task.is_some_and(RunningTask::restarts_k3s);
                // An operation must not overlap a self-update or a k3s restart. The portal offers
                // it again with the next sync.
                if !update::is_past_arming(shared) && !restarts_k3s {
                    self.operate
                        .handle_offer(shared, response.operation.as_ref());
                }
                self.count_running_days(response.portal_time);
            }
            Disposition::Resend => self.sync.resend(shared),
            Disposition::BadRequest(bad_request) => {
                self.sync.handle_bad_request(shared, bad_request)
            }
            Disposition::RetryLater(error_response) => {
                self.sync.handle_failure(shared);
                if let Some(error_response) =
                    error_response.filter(|error_response| error_response.status == 426)
                {
                    let release = error_response.release.as_ref();
                    if let Some(release) = release {
                        self.document.handle_named_release(release);
                    }
                    let release = release.filter(|it| self.document.abandoned_code(it).is_none());
                    self.update.handle_too_old(shared, release);
                }
            }
            Disposition::Success(_) | Disposition::Revoked => self.sync.handle_failure(shared),
        }
    }

    fn handle_manifest_reply(&mut self, release: &ReleaseVersion, disposition: Disposition) {
        let shared = &mut self.shared;
        match disposition {
            Disposition::Success(ResponseBody::Manifest(signed)) => {
                self.update.handle_manifest(shared, release, &signed);
                self.operate.handle_manifest(shared, release, &signed);
                self.document.handle_manifest(shared, release, signed);
            }
            Disposition::BadRequest(bad_request) => {
                let code = bad_request.is_final().then(|| bad_request.code.clone());
                self.update.handle_manifest_failure(shared, release, code);
                self.document
                    .handle_manifest_bad_request(shared, release, bad_request);
            }
            Disposition::RetryLater(error_response) => {
                let not_found = error_response
                    .as_ref()
                    .filter(|error_response| error_response.status == 404);
                let code_text = not_found.map(code_or_status);
                self.update
                    .handle_manifest_failure(shared, release, code_text);
                if let Some(code) = error_response
                    .as_ref()
                    .and_then(|error_response| error_response.code)
                    && code == ProblemCode::NotFound
                {
                    let operate = &mut self.operate;
                    operate.handle_manifest_rejection(shared, release, code.as_str());
                }
                self.document
                    .handle_manifest_failure(shared, release, error_response.as_ref());
            }
            Disposition::Success(_) | Disposition::Resend | Disposition::Revoked => {}
        }
    }

    fn handle_rotate_key_reply(&mut self, disposition: Disposition) {
        let shared = &mut self.shared;
        match disposition {
            Disposition::Success(ResponseBody::RotateKey(response)) => {
                self.operate
                    .handle_registration(shared, response.active_key_id);
            }
            Disposition::BadRequest(bad_request) => self
                .operate
                .handle_registration_bad_request(shared, bad_request),
            Disposition::Success(_)
            | Disposition::Resend
            | Disposition::RetryLater(_)
            | Disposition::Revoked => {}
        }
    }

    fn handle_events_reply(&mut self, disposition: Disposition) {
        let shared = &mut self.shared;
        match disposition {
            Disposition::Success(ResponseBody::Events(response)) => {
                if !self.deliver.handle_ack(shared, response) {
                    // rule ANS-10: such a response must not cause a tight loop.
                    let reason = "the response acknowledges none of the events";
                    self.pacer
                        .back_off_after_unusable_response(shared, Endpoint::Events, reason);
                }
            }
            Disposition::BadRequest(bad_request) => {
                self.deliver.handle_bad_request(shared, bad_request)
            }
            Disposition::RetryLater(error_response) => {
                self.deliver.handle_failure(shared, error_response.as_ref())
            }
            Disposition::Success(_) | Disposition::Resend | Disposition::Revoked => {}
        }
    }

    /// The attempt history of a request, which the sending sub-state machine stores.
    fn history_of(&mut self, request: &Request) -> Option<&mut RequestHistory> {
        match request {
            Request::Enroll(_) => self.enroll.as_deref_mut().map(|enroll| &mut enroll.history),
            Request::Sync(_) => Some(&mut self.sync.history),
            Request::Manifest(_) => Some(&mut self.document.history),
            Request::RotateKey(_) => Some(self.operate.history()),
            Request::Events { .. } => Some(&mut self.deliver.history),
        }
    }

    fn take_history(&mut self, request: &Request) -> RequestHistory {
        self.history_of(request).map(mem::take).unwrap_or_default()
    }

    fn restore_history(&mut self, request: &Request, history: RequestHistory) {
        if let Some(slot) = self.history_of(request) {
            *slot = history;
        }
    }

    fn handle_store_result(&mut self, ticket: Ticket, result: Result<(), StoreFailure>) {
        match self.shared.journal.written(ticket, result) {
            None => {}
            Some(Ok(())) if self.store_retry.succeed() => self.shared.log(LogEvent::StoreRecovered),
            Some(Ok(())) => {}
            Some(Err(failure)) => {
                let event = self.store_retry.fail(&self.shared, failure);
                self.shared.log(event);
            }
        }
    }

    fn handle_open_result(&mut self, ticket: Ticket, result: Result<(), Unopenable>) {
        let Some((_, source)) = self.slots.open.take_if(|(source, _)| *source == ticket) else {
            return;
        };
        let shared = &mut self.shared;
        match (source, self.enroll.as_deref_mut()) {
            (SecretSource::Enrollment, Some(enroll)) => {
                if result.is_err() {
                    // An unusable response counts as a malformed one (ANS-9).
                    let reason = "a secret in the response cannot be decrypted";
                    self.pacer
                        .back_off_after_unusable_response(shared, Endpoint::Enroll, reason);
                }
                enroll.handle_open_result(shared, result);
            }
            (SecretSource::Enrollment, None) => {}
            (SecretSource::Document(raw), _) => {
                let converge = &mut self.converge;
                let previous = shared.journal.document.clone();
                self.document
                    .handle_open_result(shared, converge, &raw, result);
                let accepted = shared.journal.document.clone();
                let is_new = |accepted: &Arc<AcceptedDocument>| {
                    !previous.is_some_and(|previous| Arc::ptr_eq(&previous, accepted))
                };
                if let Some(accepted) = accepted.filter(is_new) {
                    self.update
                        .handle_document(shared, &accepted.release, &accepted.manifest);
                }
            }
        }
    }

    fn handle_task_result(&mut self, ticket: Ticket, result: Result<TaskOutput, TaskFailure>) {
        let Some(running_task) = self
            .slots
            .host
            .take_if(|running_task| running_task.ticket == ticket)
        else {
            return;
        };
        let shared = &mut self.shared;
        if running_task.work.interrupts_k3s() {
            self.election.restart_expiry_wait(shared.now.monotonic);
        }
        match running_task.owner {
            TaskOwner::Enrollment => {
                if let Some(enroll) = self.enroll.as_deref_mut() {
                    enroll.handle_result(shared, result);
                }
                if shared.journal.enrollment.is_none() {
                    // rule SYNC-10: after an enrollment, the first sync is sent immediately.
                    self.enroll = None;
                    self.sync.due_now(shared);
                }
            }
            TaskOwner::Document(accepted, step) => {
                let document = &mut self.document;
                self.converge
                    .handle_result(shared, document, &accepted, step, result);
            }
            TaskOwner::Operation => {
                if let Work::Operation {
                    step: Step::WaitApi,
                    ..
                } = running_task.work
                {
                    self.converge.handle_api_recovery(shared);
                }
                self.operate.handle_result(shared, result);
            }
            TaskOwner::Update => self.update.handle_result(shared, result),
        }
    }

    fn handle_probe_result(&mut self, ticket: Ticket, evidence: Evidence<TaskOutput>) {
        if self
            .slots
            .host
            .take_if(|running_task| running_task.ticket == ticket)
            .is_some()
        {
            self.operate.handle_probe_result(&mut self.shared, evidence);
        }
    }

    /// Logs a task that is past its deadline. The task is never cancelled.
    fn log_overdue_task(&mut self) {
        let now = self.shared.now.monotonic;
        let overdue = self
            .slots
            .host
            .as_deref_mut()
            .filter(|running_task| !running_task.is_overdue && running_task.deadline.0 <= now);
        if let Some(running_task) = overdue {
            running_task.is_overdue = true;
            let work = running_task.work.clone();
            self.shared.log(LogEvent::TaskOverdue { work });
        }
    }

    /// Counts the days on which the agent has run, by the portal's time, and forgets operations
    /// that ended more than 30 such days ago (OPS-7). The node's clock is not used, and a jump of
    /// the portal's clock counts as at most one day.
    fn count_running_days(&mut self, portal_time: Timestamp) {
        let today = portal_time.unix_seconds().div_euclid(86_400);
        let Days {
            seen: days_seen,
            last,
        } = self.shared.journal.days;
        if today == last {
            return;
        }
        let durable = self.shared.journal.change();
        durable.days.last = today;
        if today > last {
            durable.days.seen = days_seen.saturating_add(1);
            events::forget_old(durable);
        }
    }
}

impl StoreRetry {
    fn wake(&self) -> Option<Wake> {
        let failures = self.backoff.failures();
        self.at.map(|at| Wake {
            at,
            why: WakeReason::StoreRetry { failures },
        })
    }

    fn fail(&mut self, shared: &Shared, failure: StoreFailure) -> LogEvent {
        let wait_ms = self.backoff.fail(&shared.facts.limits, &mut self.jitter);
        self.at = Some(shared.now.monotonic.plus_ms(wait_ms));
        self.message = Some(failure.message.clone());
        LogEvent::StoreFailed {
            message: failure.message,
            failures: self.backoff.failures(),
            wait_ms,
        }
    }

    /// Resets the backoff and returns whether the previous write had failed.
    fn succeed(&mut self) -> bool {
        self.backoff.succeed();
        self.at = None;
        self.message.take().is_some()
    }
}

/// Accessors.
impl Agent {
    /// The state that is known to be on disk.
    pub fn on_disk(&self) -> &Durable {
        self.shared.journal.on_disk()
    }

    /// Whether the agent has stopped sending requests for the rest of this process.
    pub fn is_idle(&self) -> bool {
        self.pacer.is_closed()
    }

    /// The portal's time minus the node's uncorrected clock, in milliseconds (ANS-5).
    pub fn clock_offset_ms(&self) -> i64 {
        self.shared.clock_offset_ms
    }
}

#[cfg(test)]
mod tests {
    use std::mem::size_of;

    use protocol::id::{AgentId, Arch};
    use protocol::pbx::sync::{
        ApiState, BootReport, K3sReport, SyncReport, SyncResponse, UnitState,
    };
    use protocol::verified::ReleaseKeys;

    use super::super::durable::{Identity, KeyPairs};
    use super::super::facts::Config;
    use super::*;
    use crate::limits::Limits;
    use crate::time::Wall;

    const NOW: Now = Now {
        monotonic: Monotonic::from_ms(0),
        wall: Wall::from_unix_ms(1_795_996_800_000),
    };

    fn agent() -> Agent {
        let handle = KeyHandle {
            signing: protocol::sign::SigningPublicKey([1; 32]),
            sealing: protocol::seal::SealingPublicKey([1; 32]),
        };
        let durable = Durable {
            identity: Some(Identity {
                agent_id: AgentId::new("agt_01J9ZK3V5M8Q2R7T4W6Y0XBCDE").unwrap(),
                active: KeyPairs {
                    handle,
                    created_at: NOW.wall.corrected(0),
                },
                other: None,
            }),
            days: Days {
                seen: 1,
                last: 20_787,
            },
            ..Durable::default()
        };
        let facts = BootFacts {
            config: Config {
                cluster_id: "clu_01J9ZK3V5M8Q2R7T4W6Y0XBCDE".parse().unwrap(),
                node_name: "fsn1-server-000001".parse().unwrap(),
                token: None,
            },
            agent_version: "1.4.0".parse().unwrap(),
            rolled_back_from: None,
            arch: Arch::Amd64,
            limits: Arc::new(Limits::REAL),
            release_keys: Arc::new(ReleaseKeys::none()),
        };
        Agent::boot(Arc::new(durable), facts, Seed(1), NOW)
    }

    fn observation() -> Observation {
        Observation {
            boot: BootReport {
                image_sha256: protocol::hash::Sha256Hex::of(b"image"),
                entry: "pbx-2026.11.1-amd64.efi".parse().unwrap(),
            },
            k3s: K3sReport {
                version: Some("v1.34.1+k3s1".into()),
                unit: UnitState::Active,
                api: ApiState::Up,
            },
            restart_pending: false,
            problems: Vec::new(),
        }
    }

    /// Advances to the next sync and returns its report.
    fn sync(agent: &mut Agent) -> (Ticket, Arc<SyncReport>, Now) {
        while agent.poll_action().is_some() {}
        let wake = agent.poll_wake().expect("a sync is due");
        let now = Now {
            monotonic: wake.at,
            ..NOW
        };
        agent.handle(Input::Tick, now);
        loop {
            match agent.poll_action().expect("a sync is due") {
                Action::Observe(ticket) => {
                    agent.handle(Input::Observed(ticket, observation()), now)
                }
                Action::Call(
                    ticket,
                    Call {
                        request: Request::Sync(report),
                        ..
                    },
                ) => return (ticket, report, now),
                _ => {}
            }
        }
    }

    fn respond(agent: &mut Agent, ticket: Ticket, now: Now) {
        let response = SyncResponse {
            portal_time: now.wall.corrected(0),
            desired: None,
            operation: None,
        };
        let reply = Reply::Done(ResponseBody::Sync(Arc::new(response)));
        agent.handle(Input::Reply(ticket, Ok(reply)), now);
        while agent.poll_action().is_some() {}
    }

    #[test]
    fn report_is_freed_between_syncs() {
        let mut agent = agent();
        for cycle in 1..=3 {
            let (ticket, report, now) = sync(&mut agent);
            assert_eq!(report.sequence, cycle);
            respond(&mut agent, ticket, now);
            assert_eq!(Arc::strong_count(&report), 1);
        }
        assert_eq!(agent.shared.log_events.capacity(), 0);
    }

    /// The size of an `Arc`'s reference counts.
    const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

    fn text(text: &str) -> usize {
        ARC_HEADER_BYTES + text.len().next_multiple_of(size_of::<usize>())
    }

    #[test]
    fn agent_uses_at_most_2_kib_excluding_document_and_manifest() {
        let mut agent = agent();
        let (_, report, _) = sync(&mut agent);
        assert!(
            agent.shared.journal.is_settled(),
            "the in-memory and on-disk states share one allocation"
        );
        let config = &agent.shared.facts.config;
        let identity = agent.shared.journal.identity.as_ref().unwrap();
        let bytes = size_of::<Agent>()
            + ARC_HEADER_BYTES
            + size_of::<Durable>()
            + ARC_HEADER_BYTES
            + size_of::<AcceptedDocument>()
            + ARC_HEADER_BYTES
            + size_of::<SyncReport>()
            + size_of::<PendingCall>()
            + "1234567".len().next_multiple_of(size_of::<usize>())
            + text(identity.agent_id.as_str())
            + text(config.cluster_id.as_str())
            + text(config.node_name.as_str())
            + text(report.boot.entry.as_str())
            + report.k3s.version.as_ref().unwrap().capacity();
        assert!(bytes <= 2_048, "{bytes} bytes");
    }
}
