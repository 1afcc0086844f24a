//! Runs operations one at a time, step by step (OPS-1 to OPS-6, OPS-9, OPS-10).
//!
//! [`admit`] decides which offers are started, and [`OperationRunner`] runs their steps. Each step
//! is persisted before it starts, and the [`journal`](crate::journal)'s resume table decides how to
//! continue it after a restart. The steps are defined in [`steps`], and their events in [`events`]
//! (OPS-7, OPS-8).

mod replacement;

use std::sync::Arc;

use protocol::id::{KeyId, OperationId, ReleaseVersion};
use protocol::limits::LOG_TAIL_LINES_MAX;
use protocol::mutant;
use protocol::pbx::call::{Reply, Request};
use protocol::pbx::operation::{OperationOffer, Params, ParamsError, Reason, Step};
use protocol::time::Timestamp;
use protocol::verified::SignedManifest;

use self::replacement::Replacement;
use super::events::{self, OperationOutcome};
use super::rotate::{self, KeyAcceptance};
use super::steps::common::{Progress, StepAction, StepFailure};
use super::steps::{self, upgrade};
use crate::journal::{AfterProbe, Recorded, Resume, StepRecord, Work, after_probe, resume_action};
use crate::limits::RESUMES_MAX;
use crate::log_event::LogEvent;
use crate::machine::{Evidence, KeyHandle, LogLine, TaskFailure, Unreachable, Wake, WakeReason};
use crate::pbx::host::boot::Image;
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::portal::pacing::{BadRequest, RequestHistory};
use crate::pbx::release::manifest;
use crate::pbx::state::durable::{FinishedOperation, RunningOperation, StepData};
use crate::pbx::state::duty::Duty;
use crate::pbx::state::shared::Shared;
use crate::time::Monotonic;

/// How often a step is repeated after it has lost the Kubernetes API. The step itself may be what
/// ends k3s.
const INTERRUPTIONS_MAX: u32 = 3;

/// The sub-state machine that runs operations. Its persisted state is [`RunningOperation`].
#[derive(Debug, Default)]
pub(crate) struct OperationRunner {
    /// Allocated on demand and freed with the operation, because most agents have no operation most
    /// of the time.
    step_state: Option<Box<StepState>>,
    /// An operation that was offered again with different content (OPS-9).
    changed: Option<Box<OperationId>>,
}

/// The in-memory state of the current step.
#[derive(Debug, Default)]
struct StepState {
    /// The step was interrupted, so the node must be probed before it may run (OPS-4).
    probe_first: bool,
    /// The last log lines of the running task.
    log: Vec<LogLine>,
    history: RequestHistory,
    wait: Wait,
    /// How often the step has lost the Kubernetes API.
    interruptions: u32,
    replacement: Replacement,
    /// The message for the event of the step's success.
    warning: Option<String>,
    /// The message for the operation's success. It passes from step to step.
    remark: Option<String>,
    /// Recorded only during an upgrade.
    portal_failures: upgrade::contact::Failures,
}

/// The condition that the step's next task waits for.
#[derive(Debug, Clone, Copy, Default)]
enum Wait {
    #[default]
    Nothing,
    /// The time of the next poll (OP-6).
    Poll(Monotonic),
    /// The step was resumed at startup, and waits until this time at most for the API, which may
    /// still be starting (OPS-2).
    Api(Monotonic),
}

/// The decision about an offer that the agent has not started before.
enum Admission {
    Start {
        first: Step,
        data: StepData,
    },
    /// Nothing is recorded, so the portal offers it again with the next sync.
    Postpone,
}

/// Decides when an offer starts, or returns the outcome to report instead of starting it (OPS-5,
/// OPS-6, OPS-10).
fn admit(offer: &OperationOffer, shared: &Shared) -> Result<Admission, OperationOutcome> {
    let params = Params::of(offer).map_err(|error| {
        let message = error.to_string();
        match error {
            ParamsError::Unsupported { .. } => OperationOutcome::unsupported(message),
            ParamsError::UnsealedSecret { .. } => {
                OperationOutcome::refused(message, Reason::UnsealedSecret)
            }
            ParamsError::Shape { .. } => OperationOutcome::failed(message, None),
        }
    })?;
    let data = steps::begin(offer, &params, &shared.facts, shared.time())?;
    let first = offer.kind.steps().first();
    let first = *first.expect("every supported operation kind has steps");

    if shared.api_is_up() || shared.is_k3s_starting() || offer.kind.runs_without_api() {
        Ok(Admission::Start { first, data })
    } else if shared.is_k3s_booting() {
        Ok(Admission::Postpone)
    } else {
        let message = "the Kubernetes API is down".to_owned();
        Err(OperationOutcome::refused(message, Reason::ApiDown))
    }
}

impl OperationRunner {
    /// Handles the operation in a sync response, if there is one. Returns its outcome if it has
    /// already ended (OPS-7). While `awaits_first_start`, one that needs the API is left for the
    /// portal to offer again (ENR-13).
    pub(crate) fn handle_offer(
        &mut self,
        shared: &mut Shared,
        maybe_offer: Option<&OperationOffer>,
        awaits_first_start: bool,
    ) -> Option<FinishedOperation> {
        let is_after_loss = shared.journal.is_after_loss;
        if is_after_loss {
            shared.journal.change().is_after_loss = false;
        }

        let Some(offer) = maybe_offer else {
            self.changed = None;
            return None;
        };
        if offer.target != shared.facts.config.node_name {
            // rule OPS-10
            let operation = offer.id.clone();
            let target = offer.target.clone();
            shared.log(LogEvent::OperationForAnother { operation, target });
            return None;
        }

        let blocks_offer = |running: &&RunningOperation| {
            running.offer.id == offer.id || !mutant!("begins-a-second-operation")
        };
        if let Some(running) = shared.journal.operation.as_deref().filter(blocks_offer) {
            // rule OPS-9: the recorded operation runs to its end, and any other waits.
            if running.offer.id == offer.id {
                let is_same = running.offer == *offer;
                self.handle_repeated_offer(shared, offer, is_same);
            }
            return None;
        }

        let mut finished = shared.journal.finished.iter();
        let finished = finished.find(|finished| finished.id == offer.id).cloned();
        if let Some(finished) = finished.filter(|_| !mutant!("runs-again-what-has-ended")) {
            // rule OPS-7
            self.handle_repeated_offer(
                shared,
                offer,
                finished.content == events::offer_hash(offer),
            );
            return Some(finished);
        }

        self.changed = None;
        if is_after_loss {
            // rule FILE-13: the operation may have been started, and its progress is unknown.
            let message = "the node lost its operation state".to_owned();
            events::end_unstarted(
                shared,
                offer,
                OperationOutcome::failed(message, Some(Reason::StateLost)),
            );
            return None;
        }
        if awaits_first_start && !offer.kind.runs_without_api() {
            return None;
        }

        match admit(offer, shared) {
            Ok(Admission::Start { first, data }) => self.begin(shared, offer, first, data),
            Ok(Admission::Postpone) => {}
            Err(outcome) => events::end_unstarted(shared, offer, outcome),
        }
        None
    }

    /// Handles a repeated offer of a known operation. Different content is only reported (OPS-9).
    fn handle_repeated_offer(
        &mut self,
        shared: &mut Shared,
        offer: &OperationOffer,
        is_same: bool,
    ) {
        if is_same {
            self.changed = None;
        } else if self.changed() != Some(&offer.id) {
            self.changed = Some(Box::new(offer.id.clone()));
            let operation = offer.id.clone();
            shared.log(LogEvent::OperationChanged { operation });
        }
    }

    fn begin(&mut self, shared: &mut Shared, offer: &OperationOffer, first: Step, data: StepData) {
        shared.journal.change().operation = Some(Box::new(RunningOperation {
            offer: offer.clone(),
            step: first,
            attempt: 1,
            resumes: 0,
            next_sequence: 1,
            data,
        }));
        shared.duties.retain(|duty| duty != Duty::Operation);
        let operation = offer.id.clone();
        let kind = offer.kind.clone();
        shared.log(LogEvent::OperationAccepted { operation, kind });
        self.begin_step(shared, first);
    }

    fn step_state(&mut self) -> &mut StepState {
        self.step_state.get_or_insert_default()
    }

    fn wait(&self) -> Wait {
        self.step_state
            .as_ref()
            .map_or(Wait::Nothing, |step_state| step_state.wait)
    }

    fn must_probe(&self) -> bool {
        self.step_state.as_ref().is_some_and(|it| it.probe_first)
    }

    /// The attempt history of the step's request.
    pub(crate) fn history(&mut self) -> &mut RequestHistory {
        &mut self.step_state().history
    }

    /// The operation that was offered again with different content.
    pub(crate) fn changed(&self) -> Option<&OperationId> {
        self.changed.as_deref()
    }
}

/// Running the steps.
impl OperationRunner {
    /// Resumes a running operation at its current step (OPS-2), or fails it after too many
    /// restarts.
    pub(crate) fn boot(shared: &mut Shared) -> Self {
        let mut runner = Self::default();
        let Some(running) = shared.journal.operation.as_deref() else {
            return runner;
        };
        if let Err(error) = Params::of(&running.offer) {
            runner.fail(
                shared,
                error.to_string(),
                Some(Reason::StateLost),
                Vec::new(),
            );
            return runner;
        }
        if running.resumes >= RESUMES_MAX {
            let message = format!("the agent restarted {RESUMES_MAX} times during the operation");
            let reason = Some(Reason::ResumeLimit);
            // An undo may take as many restarts again.
            if running.resumes < 2 * RESUMES_MAX {
                runner.fail_after_undo(shared, message, reason, Vec::new());
            } else {
                runner.fail(shared, message, reason, Vec::new());
            }
        } else {
            let wait_ms = shared.facts.limits.long_task_ms_max;
            runner.step_state().wait = Wait::Api(shared.now.monotonic.plus_ms(wait_ms));
            runner.step_state().probe_first = resume_action(&work_of(running)) == Resume::Probe;
        }
        if let Some(running) = &mut shared.journal.change().operation {
            running.resumes += 1;
            running.attempt += 1;
        }
        runner
    }

    /// The step's host task, and whether to run or probe it. Returns `None` until all state is on
    /// disk.
    pub(crate) fn task(&self, shared: &Shared) -> Option<(Recorded<Task>, Resume)> {
        let StepAction::Task(task) = self.next_action(shared)? else {
            return None;
        };
        if self.must_wait(shared, &task) {
            return None;
        }
        let running = shared.journal.operation.as_deref()?;
        let record = StepRecord {
            work: work_of(running),
            attempt: running.attempt,
        };
        let resume = if self.must_probe() {
            Resume::Probe
        } else {
            Resume::Run
        };
        Some((shared.journal.recorded(record, task)?, resume))
    }

    /// Whether the step's task must wait. After a power cut k3s starts later than the agent, and
    /// after a restart its API is up later than the restart task ends. If the API is not up in
    /// time, the task runs anyway and fails with the host's error.
    fn must_wait(&self, shared: &Shared, task: &Task) -> bool {
        let now = shared.now.monotonic;
        // The health gate needs the hash of the booted image, which the first observation brings.
        if *task == Task::CheckHealth && shared.conditions.is_none() {
            return true;
        }
        if matches!(task, Task::Reboot { .. }) && !self.must_probe() {
            return !upgrade::contact::may_reboot(shared);
        }
        let is_starting = match self.wait() {
            Wait::Poll(at) if now < at => return true,
            Wait::Nothing | Wait::Poll(_) => shared.is_k3s_starting(),
            Wait::Api(until) => now < until,
        };
        is_starting && task.needs_api() && !shared.api_is_up()
    }

    /// Makes a step that has lost the API wait as it does after a restart of k3s. Returns false if
    /// the step has waited enough (FAIL-2). The verification of a datastore has its own rules.
    pub(crate) fn wait_for_api(&mut self, shared: &mut Shared) -> bool {
        if self.is_testing_k3s(shared) || self.step_state().interruptions >= INTERRUPTIONS_MAX {
            return false;
        }
        let state = self.step_state();
        state.interruptions += 1;
        state.wait = Wait::Nothing;
        shared.k3s_restarted_at.get_or_insert(shared.now.monotonic);
        shared.is_k3s_starting()
    }

    /// The time of the step's next poll.
    pub(crate) fn wake(&self, shared: &Shared) -> Option<Wake> {
        let Wait::Poll(at) = self.wait() else {
            return None;
        };
        let is_pending = at > shared.now.monotonic && shared.journal.operation.is_some();
        is_pending.then_some(Wake {
            at,
            why: WakeReason::LooksAgain,
        })
    }

    /// The step's request to the portal, if it has one.
    pub(crate) fn request(&self, shared: &Shared) -> Option<Request> {
        match self.next_action(shared)? {
            StepAction::Call(request) => Some(request),
            StepAction::Task(_) | StepAction::Wait | StepAction::Nothing => None,
        }
    }

    fn next_action(&self, shared: &Shared) -> Option<StepAction> {
        let running = shared.journal.operation.as_deref()?;
        if let Some(task) = self.replacement_task(shared) {
            return Some(StepAction::Task(task));
        }
        let is_on_disk = shared.journal.is_settled() && !self.is_testing_k3s(shared);
        is_on_disk.then(|| steps::next_action(&shared.journal, running, &shared.facts.limits))
    }

    /// Appends to the running task's log, keeping the last 200 lines (OPS-3).
    pub(crate) fn append_log(&mut self, lines: Vec<LogLine>) {
        let log = &mut self.step_state().log;
        log.extend(lines);
        let surplus = log.len().saturating_sub(LOG_TAIL_LINES_MAX);
        log.drain(..surplus);
    }

    /// Handles the probe of an interrupted step with the second half of the resume table (OPS-4).
    pub(crate) fn handle_probe_result(
        &mut self,
        shared: &mut Shared,
        evidence: Evidence<TaskOutput>,
    ) {
        self.step_state().probe_first = false;
        match after_probe(evidence) {
            AfterProbe::Run => {}
            AfterProbe::GoOn(output) => self.handle_result(shared, Ok(output)),
            AfterProbe::FailForGood(findings) => {
                let message =
                    format!("this step was interrupted and its outcome is unclear: {findings}");
                self.fail_after_undo(shared, message, Some(Reason::Unclear), Vec::new());
            }
        }
    }

    /// Handles a task's result by continuing or ending the operation (FAIL-3).
    pub(crate) fn handle_result(
        &mut self,
        shared: &mut Shared,
        mut result: Result<TaskOutput, TaskFailure>,
    ) {
        match &result {
            Ok(_) => shared.duties.succeed(Duty::Operation),
            Err(failure) => shared.fail_duty(Duty::Operation, &failure.message),
        }
        if let Err(TaskFailure { message, log_tail }) = &mut result {
            if let Some(running) = shared.journal.operation.as_deref() {
                let work = work_of(running);
                let message = message.clone();
                shared.log(LogEvent::TaskFailed { work, message });
            }
            // Prefer the host's log, which survives a crash, to the lines buffered here.
            if !log_tail.is_empty() {
                self.step_state().log = std::mem::take(log_tail);
            }
        }
        let time = shared.time();
        let progress = match result {
            result if self.is_testing_k3s(shared) => self.record_replacement_result(shared, result),
            Ok(output) => self.record_output(shared, output, time),
            Err(failure) => {
                let limits = Arc::clone(&shared.facts.limits);
                steps::handle_failure(&mut shared.journal, failure.message, &limits)
            }
        };
        match progress {
            Ok(Progress::Complete) => self.complete_step(shared),
            Ok(Progress::Continue) => {}
            Ok(Progress::ContinueAfter(ms)) => {
                self.step_state().wait = Wait::Poll(shared.now.monotonic.plus_ms(ms));
            }
            Err(StepFailure { message, reason }) => {
                let log = std::mem::take(&mut self.step_state().log);
                self.fail_after_undo(shared, message, reason, log);
            }
        }
    }

    fn record_output(
        &mut self,
        shared: &mut Shared,
        output: TaskOutput,
        time: Timestamp,
    ) -> Result<Progress, StepFailure> {
        let is_wrong_image = shared
            .conditions
            .is_some_and(|conditions| conditions.is_wrong_image);
        if matches!(output, TaskOutput::Health(_)) && is_wrong_image {
            let message = "the booted image does not match image_sha256 of the release; \
                           the node will return to the previous image";
            return Err(message.to_owned().into());
        }
        self.step_state().warning = upgrade::warning(&output);
        let sync_problem = self.step_state().portal_failures.sync_problem(shared);
        steps::handle_output(
            shared.journal.change(),
            output,
            sync_problem,
            time,
            &shared.facts,
        )
    }

    /// Starts a step and records its event. No task is issued until both are on disk. A step with
    /// nothing to do completes immediately.
    fn begin_step(&mut self, shared: &mut Shared, step: Step) {
        let time = shared.time();
        if let Some(remark) = self.step_state.take().and_then(|it| it.remark) {
            self.step_state().remark = Some(remark);
        }
        events::step_started(shared.journal.change(), time, step);
        let running = shared.journal.operation.as_deref();
        let limits = &shared.facts.limits;
        if let Some(running) = running
            && steps::next_action(&shared.journal, running, limits) == StepAction::Nothing
        {
            self.complete_step(shared);
        }
    }

    /// Records the step's success, then starts the next step or ends the operation.
    fn complete_step(&mut self, shared: &mut Shared) {
        let time = shared.time();
        let durable = shared.journal.change();
        let Some(running) = durable.operation.as_deref() else {
            return;
        };
        let operation = running.offer.id.clone();
        let step = running.step;
        let mut remaining = running
            .offer
            .kind
            .steps()
            .iter()
            .skip_while(|known| **known != step);
        let next = remaining
            .nth(if mutant!("skips-a-step") { 2 } else { 1 })
            .copied();
        events::step_succeeded(durable, time, step, self.step_state().warning.as_deref());
        shared.log(LogEvent::StepEnded {
            operation,
            step,
            succeeded: true,
        });
        match next {
            Some(next) => {
                if let Some(running) = &mut shared.journal.change().operation {
                    running.step = next;
                    running.attempt = 1;
                }
                self.begin_step(shared, next);
            }
            None => self.succeed(shared),
        }
    }

    fn succeed(&mut self, shared: &mut Shared) {
        let Some(running) = shared.journal.operation.as_deref() else {
            return;
        };
        let result = steps::result(running, &shared.facts);
        let remark = steps::remark(running).or(self.step_state().remark.take());
        if let StepData::AgentRotateKey { new: Some(new), .. } = &running.data {
            let key = new.handle.signing.key_id();
            shared.log(LogEvent::KeysRotated { key });
        }
        self.step_state = None;
        events::end_running(shared, OperationOutcome::succeeded(result, remark));
    }

    /// Fails the step and the operation, reporting the step's name and the tail of its log (OPS-3).
    fn fail(
        &mut self,
        shared: &mut Shared,
        message: String,
        reason: Option<Reason>,
        log: Vec<LogLine>,
    ) {
        let time = shared.time();
        let durable = shared.journal.change();
        let Some(running) = durable.operation.as_deref() else {
            return;
        };
        let operation = running.offer.id.clone();
        let step = running.step;
        events::step_failed(durable, time, step, &message, reason.clone(), log);
        shared.log(LogEvent::StepEnded {
            operation,
            step,
            succeeded: false,
        });
        self.step_state = None;
        events::end_running(shared, OperationOutcome::failed(message, reason));
    }
}

fn work_of(running: &RunningOperation) -> Work {
    Work::Operation {
        operation: running.offer.id.clone(),
        step: running.step,
    }
}

/// Portal responses for an upgrade (OP-5).
impl OperationRunner {
    /// Tracks the contact with the portal, and ends an upgrade that has waited too long to reboot
    /// (OP-6).
    pub(crate) fn track_contact(
        &mut self,
        shared: &mut Shared,
        reply: &Result<Reply, Unreachable>,
        is_host_idle: bool,
    ) {
        let step = shared.journal.operation.as_deref().map(|it| it.step);
        if !matches!(step, Some(Step::Reboot | Step::HealthGate)) {
            return;
        }
        let waits_to_reboot = step == Some(Step::Reboot) && is_host_idle && !self.must_probe();
        let failures = &mut self.step_state().portal_failures;
        failures.record(reply);
        if let Some(message) = failures.reason_to_give_up().filter(|_| waits_to_reboot) {
            self.fail(shared, message, None, Vec::new());
        }
    }

    /// The release whose manifest the step needs.
    pub(crate) fn needed_manifest(&self, shared: &Shared) -> Option<ReleaseVersion> {
        upgrade::needed_manifest(shared.journal.operation.as_deref()?)
    }

    /// Verifies a manifest before it is used. If that fails, the operation fails (SYNC-4, UPD-4,
    /// UPD-6).
    pub(crate) fn handle_manifest(
        &mut self,
        shared: &mut Shared,
        release: &ReleaseVersion,
        signed: &SignedManifest,
    ) {
        if self.needed_manifest(shared).as_ref() != Some(release) {
            return;
        }
        match verified_image(shared, release, signed) {
            Ok((image, floor)) => {
                let durable = shared.journal.change();
                durable.floor = durable.floor.max(floor);
                let running = durable.operation.as_deref_mut();
                if let Some(StepData::ClusterUpgrade(data)) = running.map(|it| &mut it.data) {
                    data.image = Some(image);
                }
            }
            Err(StepFailure { message, reason }) => self.fail(shared, message, reason, Vec::new()),
        }
    }

    /// Fails the operation because the portal lacks the manifest or has permanently rejected the
    /// request.
    pub(crate) fn handle_manifest_rejection(
        &mut self,
        shared: &mut Shared,
        release: &ReleaseVersion,
        code: &str,
    ) {
        if self.needed_manifest(shared).as_ref() == Some(release) {
            let message =
                format!("the request for the manifest of release {release} returned {code}");
            let StepFailure { message, reason } = upgrade::rejected(message);
            self.fail(shared, message, reason, Vec::new());
        }
    }
}

/// Verifies a manifest, and returns its image for this node and its rollback floor.
fn verified_image(
    shared: &Shared,
    release: &ReleaseVersion,
    signed: &SignedManifest,
) -> Result<(Image, u64), StepFailure> {
    let manifest = manifest::verify(shared, release, signed)
        .map_err(|error| upgrade::rejected(error.to_string()))?;
    let image = upgrade::image_of(&manifest, shared.facts.arch)?;
    Ok((image, manifest.floor))
}

/// Portal responses for a key rotation (OP-9).
impl OperationRunner {
    /// Handles a successful key registration.
    pub(crate) fn handle_registration(&mut self, shared: &mut Shared, active_key_id: KeyId) {
        let Some(new) = rotate::registering(&shared.journal) else {
            return;
        };
        if new.handle.signing.key_id() == active_key_id {
            self.complete_step(shared);
        } else {
            let message = format!("the portal registered key {active_key_id}, not the new one");
            self.fail(shared, message, None, Vec::new());
        }
    }

    /// Handles a 400 response to the registration. The third fails the operation, and both sets of
    /// keys are kept (ANS-2).
    pub(crate) fn handle_registration_bad_request(
        &mut self,
        shared: &mut Shared,
        bad_request: BadRequest,
    ) {
        if bad_request.is_final() && rotate::registering(&shared.journal).is_some() {
            let message = format!("the portal rejected the new keys: {}", bad_request.code);
            self.fail(shared, message, None, Vec::new());
        }
    }

    /// Handles the success of a signed request, which proves that the portal knows the key.
    pub(crate) fn key_accepted(&mut self, shared: &mut Shared, accepted: KeyHandle, by_sync: bool) {
        match rotate::key_accepted(&mut shared.journal, accepted, by_sync) {
            KeyAcceptance::Nothing => {}
            KeyAcceptance::Registered => self.complete_step(shared),
            KeyAcceptance::OldKeysOnly => {
                let message = "the portal registered the new keys but accepts only the old ones";
                self.fail(shared, message.to_owned(), None, Vec::new());
            }
        }
    }
}
