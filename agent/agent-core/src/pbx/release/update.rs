//! Self-update: replaces the agent's own binary (UPD-1 to UPD-8, ANS-6).
//!
//! Each step is persisted before it starts and can be repeated.
//!
//! | Step | Action |
//! |---|---|
//! | fetch, check | The host downloads the new binary, verifies its hash, and checks that it runs and that it will [accept releases](trust) |
//! | keep | The host checks that the new binary can start on this node, and backs up the running one |
//! | arm | The rollback timer starts; from here on no operation begins |
//! | swap | The new binary replaces the running one, which then exits |
//! | trial | The new binary runs until its first successful sync |
//! | commit | The host marks the new binary as permanent and stops the timer |
//!
//! At startup, the running version shows how to resume. The new version is on trial. The old
//! version continues an update that was interrupted before the swap. After the swap, or if the host
//! reports a rollback, the timer has restored the old version, and the new one is banned for six
//! hours. The timer is rearmed before each swap, so that a trial always gets its full time.
//!
//! Releases are verified as for a document: a built-in key must have signed the manifest, and its
//! floor must not be below the highest one seen. Until the timer is armed, the newest instruction
//! replaces the update, whether it is a document or a [426 response](too_old).
//!
//! An update blocks the rest of the document only until its first failure, so that Secrets do not
//! depend on the artifact server. After three failed swaps the rollback timer cleans up. A version
//! that received a 426 is banned too; otherwise the document would reinstall it in a loop.

mod too_old;
pub(crate) mod trust;

use protocol::id::{AgentVersion, Arch, ReleaseVersion};
use protocol::mutant;
use protocol::pbx::release::Manifest;
use protocol::time::Timestamp;
use protocol::verified::SignedManifest;

use self::too_old::Demand;
use crate::backoff::Backoff;
use crate::journal::{Recorded, StepRecord, Work};
use crate::limits::{BANS_MAX, RESUMES_MAX, SWAPS_MAX};
use crate::log_event::LogEvent;
use crate::machine::{TaskFailure, Wake};
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::task::Program;
use crate::pbx::state::durable::{Ban, BanReason, SCHEMA, Update, UpdateStep};
use crate::pbx::state::duty::Duty;
use crate::pbx::state::shared::Shared;
use crate::seed::{Purpose, Seed, SeededRng};
use crate::time::Monotonic;

/// The sub-state machine for self-updates. Its persisted state is [`Update`].
#[derive(Debug)]
pub(crate) struct Updater {
    /// The binary that the document requires if it differs from the running one, or the reason why
    /// it is unavailable.
    target: Option<Box<Result<UpdateTarget, MissingBinary>>>,
    /// The release that the latest 426 response named.
    demand: Option<Box<Demand>>,
    retry: Option<Box<Retry>>,
    jitter: SeededRng,
    /// This process has requested its own exit.
    has_exited: bool,
    /// The host downloads the binary in the background.
    is_downloading: bool,
}

#[derive(Debug, Clone)]
struct UpdateTarget {
    release: ReleaseVersion,
    program: Program,
}

/// A release has no agent for this node's architecture.
#[derive(Debug, thiserror::Error)]
#[error("release {release} has no agent {version} for {arch}")]
struct MissingBinary {
    release: ReleaseVersion,
    version: AgentVersion,
    arch: Arch,
}

/// The retry state after a failed host task.
#[derive(Debug, Default)]
struct Retry {
    backoff: Backoff,
    at: Option<Monotonic>,
    /// The number of failed swaps.
    swaps: u32,
    /// Retries have stopped, and the rollback timer will end this process.
    is_left_to_timer: bool,
    message: String,
}

impl Updater {
    /// Resumes an update that was in progress (UPD-2, UPD-3, UPD-5).
    pub(crate) fn boot(seed: Seed, shared: &mut Shared) -> Self {
        if let Some(stored) = shared.journal.update.as_deref().cloned() {
            resume(shared, stored);
        }
        if !is_on_trial(shared) {
            upgrade_schema(shared);
        }
        let mut updater = Self {
            target: None,
            demand: None,
            retry: None,
            jitter: seed.child(Purpose::UpdateRetryJitter),
            has_exited: false,
            is_downloading: false,
        };
        if let Some(document) = shared.journal.document.clone() {
            updater.set_target(shared, &document.release, &document.manifest);
            // An update that a 426 began is newer than the stored document.
            if let Some(update) = &shared.journal.update
                && !update.too_old
            {
                updater.cancel_unless_target(shared);
            }
        }
        updater
    }

    /// Determines the binary that a newly accepted document requires. The document's manifest was
    /// already verified (SYNC-4, UPD-6).
    pub(crate) fn handle_document(
        &mut self,
        shared: &mut Shared,
        release: &ReleaseVersion,
        signed: &SignedManifest,
    ) {
        self.set_target(shared, release, signed);
        self.cancel_unless_target(shared);
    }

    fn set_target(&mut self, shared: &Shared, release: &ReleaseVersion, signed: &SignedManifest) {
        self.target = None;
        if let Ok(manifest) = shared.facts.release_keys.verify(signed, release)
            && manifest.agent.version != shared.facts.agent_version
        {
            let target = binary_of(shared, &manifest).map(|program| UpdateTarget {
                release: release.clone(),
                program,
            });
            self.target = Some(Box::new(target));
        }
    }

    fn cancel_unless_target(&mut self, shared: &mut Shared) {
        let is_target = match (self.target.as_deref(), shared.journal.update.as_deref()) {
            (Some(Ok(target)), Some(update)) => {
                target.release == update.release && target.program == update.program
            }
            _ => false,
        };
        if !is_target {
            self.cancel_if(shared, |_| true);
        }
    }

    /// Cancels an obsolete update, unless its timer may be running (UPD-8).
    fn cancel_if(&mut self, shared: &mut Shared, is_obsolete: impl FnOnce(&Update) -> bool) {
        if !is_past_arming(shared) && shared.journal.update.as_deref().is_some_and(is_obsolete) {
            shared.journal.change().update = None;
            shared.duties.retain(|duty| duty != Duty::Update);
            self.retry = None;
        }
    }

    /// The envelope of the update's release. That of a 426 is not stored, so it is missing after a
    /// restart.
    fn manifest<'a>(&'a self, shared: &'a Shared) -> Option<&'a SignedManifest> {
        let release = &shared.journal.update.as_deref()?.release;
        let demanded = self
            .demand
            .as_deref()
            .and_then(|it| it.manifest_of(release));
        let document = shared
            .journal
            .document
            .as_deref()
            .filter(|it| it.release == *release);
        demanded.or(document.map(|it| &*it.manifest))
    }

    /// Starts the required update, unless an update or operation is running or the version is
    /// banned.
    pub(crate) fn plan(&mut self, shared: &mut Shared) {
        if let Some(retry) = self.retry.as_deref_mut() {
            retry.at = retry.at.filter(|at| *at > shared.now.monotonic);
        }
        if shared.journal.update.is_some() || shared.journal.operation.is_some() {
            return;
        }
        if let Some(Ok(target)) = self.target.as_deref()
            && (ban_of(shared, &target.program.version).is_none()
                || mutant!("goes-back-to-a-bad-program"))
        {
            begin(
                shared,
                target.release.clone(),
                target.program.clone(),
                false,
            );
        }
    }

    /// Whether the rest of the document waits for the update (SYNC-2). It does not wait once the
    /// update has failed, or if it cannot start.
    pub(crate) fn comes_first(&self, shared: &Shared) -> bool {
        let is_in_progress = |update: &Update| update.step < UpdateStep::Trial;
        self.retry.is_none()
            && shared.journal.operation.is_none()
            && shared.journal.update.as_deref().is_some_and(is_in_progress)
    }

    /// Returns `true`, once, when the process must exit: the new binary is installed and that is
    /// persisted.
    pub(crate) fn should_exit(&mut self, shared: &Shared) -> bool {
        let is_swapped = |update: &Update| {
            update.step == UpdateStep::Trial && update.program.version != shared.facts.agent_version
        };
        let exits = !self.has_exited
            && shared.journal.is_settled()
            && shared.journal.update.as_deref().is_some_and(is_swapped);
        self.has_exited |= exits;
        exits
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.has_exited
    }

    /// Whether the next task only waits for a download, so that other tasks can go first.
    pub(crate) fn is_downloading(&self) -> bool {
        self.is_downloading
    }

    /// The update's error for the document's report, if the required version cannot be installed
    /// (UPD-3).
    pub(crate) fn error_message(&self, shared: &Shared) -> Option<String> {
        match self.target.as_deref()? {
            Err(error) => Some(error.to_string()),
            Ok(target) => {
                let version = &target.program.version;
                let banned = ban_of(shared, version).map(|ban| ban.reason.to_string());
                let failed = self.retry.as_deref().map(|retry| retry.message.clone());
                let error = banned.or(failed)?;
                Some(format!("agent_version {version}: {error}"))
            }
        }
    }

    /// When a failed task is retried.
    pub(crate) fn wake(&self, shared: &Shared) -> Option<Wake> {
        let retry = self.retry.as_deref()?;
        let at = retry.at.filter(|_| shared.journal.update.is_some())?;
        Some(retry.backoff.task_wake(at))
    }

    /// The next host task.
    pub(crate) fn task(&self, shared: &Shared) -> Option<Recorded<Task>> {
        let update = shared.journal.update.as_deref()?;
        let is_delayed = self
            .retry
            .as_deref()
            .is_some_and(|retry| retry.at.is_some() || retry.is_left_to_timer);
        // rule OPS-9: wait for a running operation. None starts once the timer is armed.
        let operation_runs = shared.journal.operation.is_some() && update.step < UpdateStep::Trial;
        if is_delayed || operation_runs || !shared.journal.is_settled() {
            return None;
        }
        let limits = &shared.facts.limits;
        let task = match update.step {
            UpdateStep::Fetch => Task::FetchProgram(Box::new(update.program.clone())),
            UpdateStep::Check if self.manifest(shared).is_none() => return None,
            UpdateStep::Check => Task::CheckProgram(update.program.version.clone()),
            // Require a recent response from the portal, or the trial could not succeed.
            UpdateStep::Keep if !shared.has_recent_response() => return None,
            // A newer instruction may be about to replace this update.
            UpdateStep::Keep if self.needed_manifest().is_some() => return None,
            UpdateStep::Keep => Task::KeepProgram,
            UpdateStep::Arm => Task::ArmRollback {
                version: update.program.version.clone(),
                after_ms: limits.rollback_ms,
            },
            UpdateStep::Swap => Task::SwapPrograms(update.program.sha256),
            UpdateStep::Trial => return None,
            UpdateStep::Commit => Task::CommitProgram,
        };
        shared.journal.recorded(record_of(update), task)
    }

    /// Handles a task's result by advancing to the next step or scheduling a retry. `is_late` is
    /// set if its deadline has passed.
    pub(crate) fn handle_result(
        &mut self,
        shared: &mut Shared,
        update: &Update,
        result: Result<TaskOutput, TaskFailure>,
        is_late: bool,
    ) {
        self.is_downloading = result == Ok(TaskOutput::Downloading);
        // The result of a replaced update says nothing about its successor.
        if self.is_downloading || shared.journal.update.as_deref() != Some(update) {
            return;
        }
        let step = update.step;
        let work = record_of(update).work;
        if let Ok(TaskOutput::ProgramKeys(trusted)) = &result {
            // A 426 has named another release meanwhile. If the update survives that, it is checked
            // again.
            let Some(signed) = self.manifest(shared) else {
                return;
            };
            // The version is not banned, so that another release can correct its keys or
            // signatures.
            if let Err(error) = trust::check_new(&shared.facts.release_keys, trusted, signed) {
                self.handle_task_failure(shared, step, work, error.to_string());
                return;
            }
        }
        match result {
            Ok(_) => {
                // These steps are repeated before each retry of arming or swapping, so they must
                // not reset the backoff.
                if !matches!(step, UpdateStep::Keep | UpdateStep::Arm) {
                    self.retry = None;
                    shared.duties.succeed(Duty::Update);
                }
                complete_step(shared, step);
            }
            // A check that is only slow may be due to a busy node, and is retried.
            Err(failure) if step == UpdateStep::Check && !is_late => {
                let message = failure.message;
                shared.log(LogEvent::TaskFailed { work, message });
                self.retry = None;
                give_up(shared, BanReason::DoesNotRun);
            }
            Err(failure) => self.handle_task_failure(shared, step, work, failure.message),
        }
    }

    fn handle_task_failure(
        &mut self,
        shared: &mut Shared,
        step: UpdateStep,
        work: Work,
        message: String,
    ) {
        let update = shared.journal.update.as_deref();
        let has_resumed = update.is_some_and(|update| update.resumes > 0);
        // The process survived this step, so its restarts were not caused by the update.
        if step <= UpdateStep::Keep
            && has_resumed
            && let Some(update) = &mut shared.journal.change().update
        {
            update.resumes = 0;
        }
        let retry = self.retry.get_or_insert_default();
        let wait_ms = retry.backoff.fail(&shared.facts.limits, &mut self.jitter);
        retry.at = Some(shared.now.monotonic.plus_ms(wait_ms));
        retry.message.clone_from(&message);
        shared.fail_duty(Duty::Update, &message);
        retry.swaps += u32::from(step == UpdateStep::Swap);
        if step == UpdateStep::Arm && retry.swaps == 0 {
            // The timer could not be started, so go back a step to unblock other work.
            set_step(shared, UpdateStep::Keep);
        } else if step == UpdateStep::Swap && retry.swaps < SWAPS_MAX {
            // Rearm the running timer, so that the trial gets its full time.
            set_step(shared, UpdateStep::Arm);
        } else if step == UpdateStep::Swap {
            // The timer will fire and clean up.
            retry.at = None;
            retry.is_left_to_timer = true;
        }
        shared.log(LogEvent::TaskFailed { work, message });
    }

    /// Handles a successful sync: commits a binary on trial (UPD-2), and dates and expires bans by
    /// the portal's time.
    pub(crate) fn handle_sync_success(&mut self, shared: &mut Shared) {
        self.end_stalled_demand(shared);

        let trial = shared
            .journal
            .update
            .as_deref()
            .filter(|it| it.step == UpdateStep::Trial);
        if let Some(update) = trial
            && is_on_trial(shared)
            && !mutant!("never-keeps-a-new-program")
        {
            match trust::check_own(
                &shared.facts.release_keys,
                &update.release,
                self.manifest(shared),
            ) {
                Ok(()) => set_step(shared, UpdateStep::Commit),
                Err(cause) => {
                    let work = record_of(update).work;
                    let message = format!("{cause}; the timer will restore the previous version");
                    shared.log(LogEvent::TaskFailed { work, message });
                }
            }
        }

        expire_bans(shared);
    }
}

/// Whether the running binary is a new one whose update is not committed.
pub(crate) fn is_on_trial(shared: &Shared) -> bool {
    let update = shared.journal.update.as_deref();
    update.is_some_and(|update| update.program.version == shared.facts.agent_version)
}

/// Whether the rollback timer may be running. No other work may start then, because it could be
/// interrupted or keep the host from stopping the timer.
pub(crate) fn is_past_arming(shared: &Shared) -> bool {
    let update = shared.journal.update.as_deref();
    update.is_some_and(|update| update.step >= UpdateStep::Arm)
}

/// The most recently rolled-back version (UPD-3).
pub(crate) fn rolled_back_from(shared: &Shared) -> Option<AgentVersion> {
    let last = shared
        .journal
        .bans
        .iter()
        .rev()
        .find(|ban| ban.reason == BanReason::RolledBack)?;
    Some(last.version.clone())
}

fn resume(shared: &mut Shared, mut stored: Update) {
    let runs_new = shared.facts.agent_version == stored.program.version;
    let host_rolled_back = shared.facts.rolled_back_from.as_ref() == Some(&stored.program.version);
    stored.attempt += 1;
    stored.resumes += 1;
    stored.step = match (stored.step, runs_new) {
        // The binary was installed by other means, and no timer is waiting for it.
        (step, true) if step < UpdateStep::Swap => {
            shared.journal.change().update = None;
            return;
        }
        (UpdateStep::Commit, true) => UpdateStep::Commit,
        (_, true) => UpdateStep::Trial,
        (UpdateStep::Trial | UpdateStep::Commit, false) => {
            give_up(shared, BanReason::RolledBack);
            return;
        }
        // At earlier steps, the host's rollback marker is from a previous attempt.
        (UpdateStep::Swap, false) if host_rolled_back => {
            give_up(shared, BanReason::RolledBack);
            return;
        }
        (_, false) if stored.resumes > RESUMES_MAX => {
            give_up(shared, BanReason::DoesNotRun);
            return;
        }
        (UpdateStep::Arm | UpdateStep::Swap, false) => UpdateStep::Keep,
        (step, false) => step,
    };
    shared.journal.change().update = Some(Box::new(stored));
}

fn begin(shared: &mut Shared, release: ReleaseVersion, program: Program, too_old: bool) {
    let version = program.version.clone();
    shared.log(LogEvent::UpdateBegun { wanted: version });
    shared.journal.change().update = Some(Box::new(Update {
        release,
        program,
        too_old,
        from: shared.facts.agent_version.clone(),
        step: UpdateStep::Fetch,
        attempt: 1,
        resumes: 0,
    }));
}

fn complete_step(shared: &mut Shared, step: UpdateStep) {
    match step {
        UpdateStep::Fetch => set_step(shared, UpdateStep::Check),
        UpdateStep::Check => set_step(shared, UpdateStep::Keep),
        // rule OPS-9: an operation was accepted meanwhile and runs first. The backup is repeated
        // afterwards.
        UpdateStep::Keep if shared.journal.operation.is_some() => {}
        UpdateStep::Keep => set_step(shared, UpdateStep::Arm),
        UpdateStep::Arm => set_step(shared, UpdateStep::Swap),
        UpdateStep::Swap => set_step(shared, UpdateStep::Trial),
        UpdateStep::Trial => {}
        UpdateStep::Commit => finish_commit(shared),
    }
}

/// Dates new bans and rejected releases by the portal's time, and removes the expired ones.
fn expire_bans(shared: &mut Shared) {
    let Some(time) = shared.portal_time() else {
        return;
    };
    let latest_ms = shared.facts.limits.ban_ms;
    let latest = time.unix_ms().saturating_add_unsigned(latest_ms);
    let latest = Timestamp::from_unix_ms(latest);
    let is_expired = |until: Option<Timestamp>| until.is_some_and(|until| until <= time);
    let needs_clamping = |until: Option<Timestamp>| until.is_none_or(|until| until > latest);

    let bans = shared.journal.bans.iter().map(|ban| ban.until);
    let rejected = shared
        .journal
        .tried
        .as_deref()
        .map(|rejected| rejected.until);
    let needs_change = bans
        .chain(rejected)
        .any(|until| is_expired(until) || needs_clamping(until));
    if !needs_change {
        return;
    }

    let durable = shared.journal.change();
    durable.bans.retain(|ban| !is_expired(ban.until));
    durable.tried.take_if(|rejected| is_expired(rejected.until));
    let bans = durable.bans.iter_mut().map(|ban| &mut ban.until);
    let rejected = durable
        .tried
        .as_deref_mut()
        .map(|rejected| &mut rejected.until);
    for until in bans.chain(rejected) {
        // A clock change must not extend a ban beyond six hours.
        if needs_clamping(*until) {
            *until = Some(latest);
        }
    }
}

fn set_step(shared: &mut Shared, step: UpdateStep) {
    if let Some(update) = &mut shared.journal.change().update {
        update.step = step;
        update.attempt = 1;
    }
}

fn finish_commit(shared: &mut Shared) {
    let Some(update) = shared.journal.change().update.take() else {
        return;
    };
    upgrade_schema(shared);
    if update.too_old {
        // Otherwise a document that names the old version would reinstall it, although the portal
        // rejects its protocol.
        ban(shared, update.from, BanReason::TooOld);
    }
    let version = update.program.version;
    shared.log(LogEvent::Updated { version });
}

/// Upgrades the state to this binary's schema. Until the update is committed, the previous binary
/// must be able to read it.
fn upgrade_schema(shared: &mut Shared) {
    if shared.journal.schema < SCHEMA {
        shared.journal.change().schema = SCHEMA;
    }
}

/// Abandons the update in progress and bans its version (UPD-3).
fn give_up(shared: &mut Shared, reason: BanReason) {
    if let Some(update) = shared.journal.change().update.take() {
        shared.log(LogEvent::UpdateFailed {
            version: update.program.version.clone(),
            reason: reason.clone(),
        });
        ban(shared, update.program.version, reason);
    }
}

fn ban(shared: &mut Shared, version: AgentVersion, reason: BanReason) {
    let bans = &mut shared.journal.change().bans;
    bans.retain(|ban| ban.version != version);
    bans.push(Ban {
        version,
        reason,
        until: None,
    });
    let surplus = bans.len().saturating_sub(BANS_MAX);
    bans.drain(..surplus);
}

fn ban_of<'a>(shared: &'a Shared, version: &AgentVersion) -> Option<&'a Ban> {
    shared
        .journal
        .bans
        .iter()
        .find(|ban| ban.version == *version)
}

/// Selects this node's binary from a release (UPD-1).
fn binary_of(shared: &Shared, manifest: &Manifest) -> Result<Program, MissingBinary> {
    let arch = shared.facts.arch;
    let version = &manifest.agent.version;
    let artifact = manifest
        .agent
        .artifacts
        .iter()
        .find(|artifact| artifact.arch == arch);
    let artifact = artifact.ok_or_else(|| MissingBinary {
        release: manifest.version.clone(),
        version: version.clone(),
        arch,
    })?;
    Ok(Program {
        version: version.clone(),
        url: artifact.url.clone(),
        sha256: artifact.sha256,
        size: artifact.size,
    })
}

fn record_of(update: &Update) -> StepRecord {
    StepRecord {
        work: Work::Update {
            version: update.program.version.clone(),
            step: update.step,
        },
        attempt: update.attempt,
    }
}
