//! Applies the accepted document to the node and the cluster (SYNC-2, SYNC-3, SYNC-5, SYNC-6).
//!
//! The plan ([`next_step`]) is recomputed from the node's observed state, so a crash, a new
//! document and a failed task are handled alike. [`document`](super::document) decides whether a
//! document is accepted, [`addon`](crate::pbx::addon) reconciles add-ons after the Secrets, and
//! [`update`](crate::pbx::release::update) performs the self-update, which comes first.

use std::ops::Range;
use std::sync::Arc;

use protocol::mutant;
use protocol::pbx::sync::{AddonReport, DesiredState, DocumentResult, IngressMode};
use protocol::time::Timestamp;

use super::document::DocumentIntake;
use super::window::Window;
use crate::backoff::Backoff;
use crate::journal::{Recorded, StepRecord, Work};
use crate::log_event::LogEvent;
use crate::machine::{TaskFailure, Wake, WakeReason};
use crate::pbx::addon::AddonReconciler;
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::task::{DocumentStep, DropIns, Secrets};
use crate::pbx::host::{cron, k3s};
use crate::pbx::state::durable::{AcceptedDocument, EnrollStep};
use crate::pbx::state::duty::Duty;
use crate::pbx::state::shared::{Conditions, Leadership, Shared};
use crate::seed::{Purpose, Seed, SeededRng};
use crate::time::Monotonic;

/// The sub-state machine that applies the accepted document. Its persisted state is
/// [`Durable::in_force`](crate::pbx::state::durable::Durable::in_force).
#[derive(Debug)]
pub(crate) struct Converger {
    /// Set if the stored manifest does not verify with this binary's release keys, for example
    /// after a self-update. Blocks convergence (SYNC-4, UPD-4).
    manifest_error: Option<Box<str>>,
    /// `None` while there is nothing to apply.
    progress: Option<ApplyProgress>,
    /// The parsed document, cached only from the first task until the document is applied, because
    /// it is as large as the rest of the agent.
    desired: Option<Arc<DesiredState>>,
    /// `None` until there are add-ons, and while another agent is the leader and tracks their state
    /// (SYNC-6).
    addons: Option<Box<AddonReconciler>>,
    /// Whether the cluster was scanned for add-ons since this agent became the leader. The local
    /// records lack add-ons that another agent applied, or whose records were lost (ADD-5).
    has_scanned_cluster: bool,
    /// Whether `progress` only checks add-ons that wait for Helm, which does not count as a
    /// reapply.
    is_checking_addons: bool,
    /// Whether the latest task is that check. A full round follows it after a change or a failure.
    is_chart_task: bool,
    /// Whether the report contains the current status of the applied document.
    status_reported: bool,
    pending_restart: Option<Box<PendingRestart>>,
    /// When the cluster's configuration is next reapplied (SYNC-3).
    reapply_at: Monotonic,
    retry: Backoff,
    retry_at: Option<Monotonic>,
    retry_jitter: SeededRng,
}

/// A host task, with the document and the step that it belongs to.
pub(crate) struct DocumentTask {
    pub(crate) accepted: Arc<AcceptedDocument>,
    pub(crate) step: DocumentStep,
    pub(crate) task: Recorded<Task>,
}

/// The progress of applying a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ApplyProgress {
    /// The last completed step.
    last_step: Option<DocumentStep>,
}

/// A k3s restart that a drop-in needs, waiting for the maintenance window (SYNC-5).
#[derive(Debug)]
struct PendingRestart {
    window: Window,
    /// A cached period in which the window is closed, up to its next opening. Whole fleets wait for
    /// days, and calendar arithmetic is expensive.
    closed: Range<Timestamp>,
    /// The restart had to wait for another server. It is tried again in the next cycle.
    is_deferred: bool,
}

impl PendingRestart {
    fn is_open(&self, time: Timestamp) -> bool {
        !self.closed.contains(&time) && self.window.is_open(time)
    }

    fn update_closed_period(&mut self, time: Timestamp) {
        if !self.closed.contains(&time) && !self.window.is_open(time) {
            let opens = self.window.opens_after(time);
            self.closed = time..opens.unwrap_or(Timestamp::MAX);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextStep {
    Run(DocumentStep),
    /// Wait until the Kubernetes API is up (FAIL-2).
    WaitForApi,
    /// Wait until the leader is known.
    WaitForLease,
    /// Wait for the self-update.
    WaitForUpdate,
    /// Wait for the remaining steps of the enrollment (ENR-13).
    WaitForEnrollment,
    Finished,
}

/// Selects the next step (SYNC-2, SYNC-6). The order is the self-update, the host's configuration,
/// the k3s restart if it is allowed now, and then the cluster's configuration, which only the
/// leader applies.
///
/// During an enrollment, only the drop-ins are written, because they may repair k3s. They wait for
/// the first configuration, which would overwrite them. The first-start manifests stay with k3s
/// until it has started.
fn next_step(
    progress: Option<ApplyProgress>,
    may_restart: bool,
    conditions: Conditions,
    leadership: Leadership,
    update_comes_first: bool,
    enrollment: Option<EnrollStep>,
) -> NextStep {
    let Some(ApplyProgress { last_step }) = progress else {
        return if may_restart {
            NextStep::Run(DocumentStep::RestartK3s)
        } else {
            NextStep::Finished
        };
    };
    match last_step {
        None if update_comes_first => NextStep::WaitForUpdate,
        None if enrollment.is_some_and(|step| step <= EnrollStep::WriteK3s) => {
            NextStep::WaitForEnrollment
        }
        None => NextStep::Run(DocumentStep::WriteDropIns),
        Some(_) if enrollment.is_some() && !conditions.api_is_up => NextStep::WaitForApi,
        Some(_) if enrollment.is_some() => NextStep::WaitForEnrollment,
        Some(DocumentStep::WriteDropIns) => NextStep::Run(DocumentStep::LetGoOfManifests),
        Some(_) if may_restart => NextStep::Run(DocumentStep::RestartK3s),
        Some(DocumentStep::Addons) => NextStep::Finished,
        Some(_) if !conditions.api_is_up => NextStep::WaitForApi,
        Some(last_step) => match (leadership, last_step) {
            (Leadership::Unknown, _) => NextStep::WaitForLease,
            (Leadership::Follower, _) => NextStep::Finished,
            (Leadership::Leader, DocumentStep::WriteSecrets) => NextStep::Run(DocumentStep::Addons),
            (Leadership::Leader, _) => NextStep::Run(DocumentStep::WriteSecrets),
        },
    }
}

impl Converger {
    pub(crate) fn boot(seed: Seed, shared: &Shared) -> Self {
        let accepted = shared.journal.document.as_deref();
        let keys = &shared.facts.release_keys;
        let verified = accepted.map(|accepted| keys.verify(&accepted.manifest, &accepted.release));
        let manifest_error = verified.and_then(Result::err);
        Self {
            manifest_error: manifest_error.map(|error| error.to_string().into()),
            progress: if shared.journal.in_force {
                None
            } else {
                Some(ApplyProgress { last_step: None })
            },
            desired: None,
            addons: None,
            has_scanned_cluster: false,
            is_checking_addons: false,
            is_chart_task: false,
            status_reported: false,
            pending_restart: None,
            reapply_at: shared.now.monotonic,
            retry: Backoff::default(),
            retry_at: None,
            retry_jitter: seed.child(Purpose::TaskRetryJitter),
        }
    }

    /// Starts over, because a new document was accepted.
    pub(crate) fn begin(&mut self) {
        self.manifest_error = None;
        self.is_checking_addons = false;
        self.retry_at = None;
        self.progress = Some(ApplyProgress { last_step: None });
        self.desired = None;
        self.pending_restart = None;
        if let Some(addons) = &mut self.addons {
            addons.reset();
        }
    }

    /// Starts a cycle after the node was observed. An agent that cannot change the cluster, for
    /// example during a k3s restart or a restore, discards its add-on state and reapplies
    /// everything as soon as it can. An add-on that waits for Helm is checked in every cycle. While
    /// one waits for anything else, the cluster's configuration is applied in every cycle (ADD-12).
    pub(crate) fn begin_cycle(&mut self, shared: &Shared) {
        if let Some(pending_restart) = &mut self.pending_restart {
            pending_restart.is_deferred = false;
        }
        let may_change = shared.may_change_cluster();
        if !may_change {
            self.addons = None;
            self.has_scanned_cluster = false;
        }
        let addons_pending = self
            .addons
            .as_deref()
            .is_some_and(AddonReconciler::needs_reapply);
        if !may_change || addons_pending {
            self.reapply_at = shared.now.monotonic;
        }
        if self.progress.is_none()
            && self.reapply_at > shared.now.monotonic
            && self
                .addons
                .as_deref_mut()
                .is_some_and(AddonReconciler::begin_check)
        {
            self.is_checking_addons = true;
            self.progress = Some(ApplyProgress {
                last_step: Some(DocumentStep::WriteSecrets),
            });
        }
    }

    pub(crate) fn is_applying(&self) -> bool {
        self.progress.is_some()
    }

    /// The add-on states for a report.
    pub(crate) fn addon_reports(&self) -> Arc<[AddonReport]> {
        self.addons
            .as_deref()
            .map_or_else(Arc::default, AddonReconciler::reports)
    }

    /// Whether this binary trusts the document's manifest and may therefore apply it.
    pub(crate) fn is_manifest_trusted(&self) -> bool {
        self.manifest_error.is_none()
    }

    /// Reports the accepted document's status again, after a report about a different document.
    pub(crate) fn restore_status(&mut self, shared: &mut Shared, document: &mut DocumentIntake) {
        if self.progress.is_none() {
            self.status_reported = false;
        } else if let Some(accepted) = shared.journal.document.clone() {
            document.set_accepted_status(shared, &accepted, DocumentResult::Pending, None);
        }
    }

    /// Reports the applied document's status again, because a part of it has failed since.
    pub(crate) fn refresh_status(&mut self) {
        self.status_reported = false;
    }

    /// The time of the next retry, restart or reapply.
    pub(crate) fn wake(&self, shared: &Shared) -> Option<Wake> {
        let conditions = shared.conditions.filter(|_| self.is_manifest_trusted())?;
        let waits_for_retry = matches!(self.next_step(shared, conditions), NextStep::Run(_));
        let retry_at = self.retry_at.filter(|_| waits_for_retry);
        let retry = retry_at.map(|at| self.retry.task_wake(at));
        let reapplies = self.progress.is_none()
            && shared.journal.document.is_some()
            && shared.may_change_cluster();
        let reapply = reapplies.then_some(Wake {
            at: self.reapply_at,
            why: WakeReason::Reapply,
        });
        Wake::first_of([retry, self.wake_at_window(shared), reapply])
    }

    /// When the window opens for a pending k3s restart. The window is checked again then, with the
    /// latest portal time.
    fn wake_at_window(&self, shared: &Shared) -> Option<Wake> {
        let pending_restart = self.pending_restart.as_deref()?;
        let time = shared.portal_time()?;
        if !pending_restart.closed.contains(&time) {
            return None;
        }
        let opens = pending_restart.closed.end;
        let wait_ms = opens.unix_ms().saturating_sub(time.unix_ms());
        Some(Wake {
            at: shared.now.monotonic.plus_ms(wait_ms.max(0).unsigned_abs()),
            why: WakeReason::WindowOpens,
        })
    }

    /// When the window opens, if a k3s restart is waiting for that. While the portal is
    /// unreachable, this goes by the node's corrected clock.
    pub(crate) fn restart_waits_until(&self, shared: &Shared) -> Option<Timestamp> {
        let pending_restart = self.pending_restart.as_deref()?;
        let time = shared.portal_time().unwrap_or_else(|| shared.time());
        if pending_restart.is_open(time) {
            return None;
        }
        pending_restart.window.opens_after(time)
    }

    fn next_step(&self, shared: &Shared, conditions: Conditions) -> NextStep {
        let may_restart = self.may_restart(shared);
        next_step(
            self.progress,
            may_restart,
            conditions,
            shared.leadership,
            shared.update_comes_first,
            shared.journal.enrollment.as_deref().map(|it| it.step),
        )
    }

    /// Whether k3s may be restarted now: the portal's time must be known and inside the window, and
    /// no operation may be running (SYNC-5).
    fn may_restart(&self, shared: &Shared) -> bool {
        let (Some(pending_restart), Some(time)) =
            (self.pending_restart.as_deref(), shared.portal_time())
        else {
            return false;
        };
        let is_idle = shared.journal.operation.is_none();
        is_idle
            && !pending_restart.is_deferred
            && (pending_restart.is_open(time) || mutant!("restarts-k3s-at-any-time"))
    }

    /// Updates the plan from the observed state. The cluster's configuration is reapplied every 10
    /// minutes even without a change (SYNC-3), and steps that waited for the API continue once it
    /// is up.
    pub(crate) fn plan(&mut self, shared: &mut Shared, document: &mut DocumentIntake) {
        self.retry_at = self.retry_at.filter(|at| *at > shared.now.monotonic);
        if self.progress.is_none()
            && !self.status_reported
            && self.is_manifest_trusted()
            && let Some(accepted) = shared.journal.document.clone()
        {
            self.report_status(shared, document, &accepted);
        }

        let Some(conditions) = shared.conditions else {
            return;
        };
        if let Some(error) = &self.manifest_error
            && let Some(accepted) = shared.journal.document.clone()
        {
            let message = Some(error.to_string());
            document.set_accepted_status(
                shared,
                &accepted,
                DocumentResult::ManifestRejected,
                message,
            );
            return;
        }

        let is_due = self.reapply_at <= shared.now.monotonic && shared.may_change_cluster();
        // Without a leader, no server applies the cluster's configuration, so the document is
        // pending again (FAIL-8).
        let lacks_leader =
            shared.leadership == Leadership::Unknown && shared.duties.is_failing(Duty::Lease);
        if self.progress.is_none() && (is_due || lacks_leader) && shared.journal.document.is_some()
        {
            self.progress = Some(ApplyProgress {
                last_step: Some(DocumentStep::LetGoOfManifests),
            });
        }

        let Some(accepted) = &shared.journal.document else {
            return;
        };
        self.track_pending_restart(shared, conditions, accepted);
        while let NextStep::Run(step) = self.next_step(shared, conditions)
            && self.can_skip(step, shared, accepted)
        {
            self.progress = Some(ApplyProgress {
                last_step: Some(step),
            });
        }

        let Some(progress) = self.progress else {
            return;
        };
        let accepted = Arc::clone(accepted);
        let message = match self.next_step(shared, conditions) {
            NextStep::Run(_) => return,
            NextStep::Finished => return self.finish(shared, document, &accepted, progress),
            NextStep::WaitForApi => "the Kubernetes API is down; Secrets and add-ons wait for it",
            NextStep::WaitForLease => "Secrets and add-ons are waiting for leader election",
            NextStep::WaitForUpdate => "waiting for the agent's update",
            NextStep::WaitForEnrollment => "waiting for the remaining steps of the enrollment",
        };
        let message = Some(message.to_owned());
        document.set_accepted_status(shared, &accepted, DocumentResult::Pending, message);
    }

    /// Caches the parsed window while a restart is pending. An invalid window never opens.
    fn track_pending_restart(
        &mut self,
        shared: &Shared,
        conditions: Conditions,
        accepted: &AcceptedDocument,
    ) {
        if !conditions.restart_pending {
            self.pending_restart = None;
            return;
        }
        if self.pending_restart.is_none()
            && let Some(desired) = self.desired_state(accepted)
        {
            let window = Window::read(&desired.maintenance_window);
            self.pending_restart = Some(Box::new(PendingRestart {
                window: window.unwrap_or_else(|_| Window::never()),
                closed: Timestamp::MIN..Timestamp::MIN,
                is_deferred: false,
            }));
            if self.progress.is_none() {
                self.desired = None;
            }
        }
        if let (Some(pending_restart), Some(time)) =
            (self.pending_restart.as_deref_mut(), shared.portal_time())
        {
            pending_restart.update_closed_period(time);
        }
    }

    /// Whether a step can be skipped because neither the document nor the records contain any
    /// add-on.
    fn can_skip(
        &mut self,
        step: DocumentStep,
        shared: &Shared,
        accepted: &AcceptedDocument,
    ) -> bool {
        let has_scanned_cluster = self.has_scanned_cluster;
        let mut has_none = || {
            self.desired_state(accepted)
                .is_some_and(|desired| desired.addons.is_empty())
        };
        match step {
            DocumentStep::WriteDropIns | DocumentStep::RestartK3s | DocumentStep::WriteSecrets => {
                false
            }
            DocumentStep::LetGoOfManifests => has_none(),
            DocumentStep::Addons => {
                let has_none =
                    has_scanned_cluster && shared.journal.addons.is_empty() && has_none();
                if has_none {
                    self.addons = None;
                }
                has_none
            }
        }
    }

    /// Schedules a full reapply after an operation has waited for the API. The cluster's data may
    /// have changed, for example in a restore.
    pub(crate) fn handle_api_recovery(&mut self, shared: &Shared) {
        if let Some(addons) = &mut self.addons {
            addons.invalidate();
        }
        self.has_scanned_cluster = false;
        self.reapply_at = shared.now.monotonic;
    }

    fn desired_state(&mut self, accepted: &AcceptedDocument) -> Option<&DesiredState> {
        parse_cached(&mut self.desired, accepted)
    }

    /// The next host task, if the document is on disk and no wait is in progress.
    pub(crate) fn task(&mut self, shared: &Shared) -> Option<DocumentTask> {
        if self.retry_at.is_some() || !self.is_manifest_trusted() {
            return None;
        }
        let NextStep::Run(step) = self.next_step(shared, shared.conditions?) else {
            return None;
        };
        let accepted = shared.journal.on_disk().document.clone()?;
        if !is_latest(shared, &accepted) {
            return None;
        }

        let task = match step {
            DocumentStep::WriteDropIns => {
                Task::WriteDropIns(DropIns::from(&self.desired_state(&accepted)?.host))
            }
            DocumentStep::LetGoOfManifests => {
                let addons = self.desired_state(&accepted)?.addons.iter();
                Task::LetGoOfManifests(addons.map(|addon| addon.name.clone()).collect())
            }
            DocumentStep::RestartK3s => Task::RestartK3s,
            DocumentStep::WriteSecrets => {
                let secrets = self.desired_state(&accepted)?.secrets.clone();
                Task::WriteSecrets(Secrets::Document(Box::new(secrets)))
            }
            // Object names must be on disk before the objects are applied.
            DocumentStep::Addons if !shared.journal.is_settled() => return None,
            DocumentStep::Addons => self.addons.get_or_insert_default().task(shared),
        };
        self.is_chart_task = matches!(task, Task::CheckCharts { .. });

        let work = Work::Document {
            generation: accepted.generation,
            step,
        };
        let record = StepRecord {
            work,
            attempt: self.retry.failures() + 1,
        };
        Some(DocumentTask {
            accepted,
            step,
            task: shared.journal.recorded(record, task)?,
        })
    }

    /// Handles a task's result by advancing to the next step or scheduling a retry.
    pub(crate) fn handle_result(
        &mut self,
        shared: &mut Shared,
        document: &mut DocumentIntake,
        accepted: &Arc<AcceptedDocument>,
        step: DocumentStep,
        result: Result<TaskOutput, TaskFailure>,
    ) {
        if !is_latest(shared, accepted) {
            return;
        }

        if let Err(failure) = &result {
            let generation = accepted.generation;
            let message = failure.message.clone();
            let work = Work::Document { generation, step };
            shared.log(LogEvent::TaskFailed { work, message });
        }
        if let (Ok(TaskOutput::DropIns { restart_pending }), Some(conditions)) =
            (&result, &mut shared.conditions)
        {
            conditions.restart_pending = *restart_pending;
        }
        if result == Ok(TaskOutput::RestartDeferred) {
            if let Some(pending_restart) = &mut self.pending_restart {
                pending_restart.is_deferred = true;
            }
            return;
        }

        let duty = if self.is_chart_task {
            Duty::Charts
        } else {
            Duty::of_step(step)
        };
        let is_complete = match step {
            DocumentStep::WriteDropIns
            | DocumentStep::LetGoOfManifests
            | DocumentStep::RestartK3s
            | DocumentStep::WriteSecrets => result.map(|_| true),
            DocumentStep::Addons => {
                match (&mut self.addons, parse_cached(&mut self.desired, accepted)) {
                    (Some(addons), Some(desired)) => {
                        addons.handle_result(shared, accepted, desired, result)
                    }
                    // Another agent may have been the leader meanwhile, so the round's results were
                    // discarded.
                    (None, _) => Ok(false),
                    (_, None) => Ok(true),
                }
            }
        };

        match is_complete {
            Ok(is_complete) => {
                if is_complete || self.is_chart_task {
                    shared.duties.succeed(duty);
                }
                self.retry.succeed();
                self.retry_at = None;
                self.has_scanned_cluster |= is_complete && step == DocumentStep::Addons;

                match step {
                    DocumentStep::RestartK3s => {
                        record_restart(shared);
                        self.status_reported = false;
                    }
                    DocumentStep::WriteDropIns
                    | DocumentStep::LetGoOfManifests
                    | DocumentStep::WriteSecrets
                    | DocumentStep::Addons => {
                        if is_complete && let Some(progress) = &mut self.progress {
                            progress.last_step = Some(step);
                        }
                    }
                }
                self.plan(shared, document);
            }
            Err(failure) => {
                let wait_ms = self
                    .retry
                    .fail(&shared.facts.limits, &mut self.retry_jitter);
                self.retry_at = Some(shared.now.monotonic.plus_ms(wait_ms));
                shared.fail_duty(duty, &failure.message);
                let message = Some(failure.message);
                document.set_accepted_status(shared, accepted, DocumentResult::Failed, message);
            }
        }
    }

    /// Marks the document as applied, as far as this agent can apply it.
    fn finish(
        &mut self,
        shared: &mut Shared,
        document: &mut DocumentIntake,
        accepted: &AcceptedDocument,
        last_progress: ApplyProgress,
    ) {
        self.progress = None;
        // An agent that skipped the cluster steps runs them as soon as it becomes the leader.
        let wait_ms = match last_progress.last_step {
            Some(DocumentStep::Addons) => shared.facts.limits.reapply_interval_ms,
            None
            | Some(
                DocumentStep::WriteDropIns
                | DocumentStep::LetGoOfManifests
                | DocumentStep::RestartK3s
                | DocumentStep::WriteSecrets,
            ) => 0,
        };
        let due = shared.now.monotonic.plus_ms(wait_ms);
        self.reapply_at = if std::mem::take(&mut self.is_checking_addons) {
            self.reapply_at.min(due)
        } else {
            due
        };
        if !shared.journal.in_force {
            let durable = shared.journal.change();
            durable.in_force = true;
            durable.applied_generation = accepted.generation;
        }
        self.report_status(shared, document, accepted);
    }

    /// Sets the reported status of the applied document: success, or the list of parts that failed
    /// independently.
    fn report_status(
        &mut self,
        shared: &mut Shared,
        document: &mut DocumentIntake,
        accepted: &AcceptedDocument,
    ) {
        self.status_reported = true;
        let failed = self.desired_state(accepted).and_then(failed_parts);
        let update = shared.update_error.as_deref().map(str::to_owned);
        let failed = match (update, failed) {
            (Some(update), Some(others)) => Some(format!("{update}; {others}")),
            (update, others) => update.or(others),
        };
        self.desired = None;
        let result = match failed {
            None => DocumentResult::Applied,
            Some(_) => DocumentResult::Failed,
        };
        document.set_accepted_status(shared, accepted, result, failed);
    }
}

/// Whether no other document has been accepted since this one.
fn is_latest(shared: &Shared, accepted: &Arc<AcceptedDocument>) -> bool {
    let latest = shared.journal.document.as_ref();
    latest.is_some_and(|latest| Arc::ptr_eq(latest, accepted))
}

/// Parses the accepted document and caches the result. It was validated against KEY-2 before it was
/// accepted.
fn parse_cached<'a>(
    desired: &'a mut Option<Arc<DesiredState>>,
    accepted: &AcceptedDocument,
) -> Option<&'a DesiredState> {
    if desired.is_none() {
        *desired = accepted.desired().map(Arc::new);
    }
    desired.as_deref()
}

/// Describes the invalid parts of a document, which fail without blocking the rest (FILE-16,
/// WIRE-5).
fn failed_parts(desired: &DesiredState) -> Option<String> {
    let mode = &desired.host.ingress_mode;
    let mode = matches!(mode, IngressMode::Unknown(_))
        .then(|| format!("host.ingress_mode {mode} is unknown; its drop-in stays as it is"));
    let window = Window::read(&desired.maintenance_window).err();
    let window = window.map(|error| format!("{error}; k3s is not restarted"));
    let schedule = cron::validate(&desired.host.snapshot_schedule).err();
    let schedule = schedule.map(|error| {
        format!("host.snapshot_schedule is invalid: {error}; the previous schedule stays")
    });
    let endpoint = k3s::s3_endpoint(&desired.secrets.s3.endpoint).err();
    let endpoint = endpoint.map(|error| format!("secrets.s3.endpoint is invalid: {error}"));
    let failed: Vec<String> = [mode, window, schedule, endpoint]
        .into_iter()
        .flatten()
        .collect();
    (!failed.is_empty()).then(|| failed.join("; "))
}

/// Records that k3s has read its drop-ins. The next observation shows whether its API is up again.
fn record_restart(shared: &mut Shared) {
    if let Some(conditions) = &mut shared.conditions {
        conditions.restart_pending = false;
        conditions.api_is_up = false;
    }
    shared.k3s_restarted_at = Some(shared.now.monotonic);
    shared.log(LogEvent::K3sRestarted);
}
