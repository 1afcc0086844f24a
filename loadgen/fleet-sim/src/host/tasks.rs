//! The course of a task: its duration, its dispatch to a task family, and its interruption.

use std::sync::Arc;

use agent_core::journal::{StepRecord, Work};
use agent_core::machine::{Evidence, LogLine, TaskFailure};
use agent_core::pbx::diagnostics::{self, Section};
use agent_core::pbx::task::{KeySlot, Secrets};
use agent_core::pbx::{FIRST_START_MS, Task, TaskOutput};
use agent_core::time::Monotonic;

use super::effects::{CrashScope, EffectCounter, Interruption, TaskError};
use super::injection::InjectedTaskFault;
use super::{K3s, NO_BOOTSTRAP, Reset, SimHost, TOKEN_MARK, operation, outcome};
use crate::cluster::ApiDown;

impl SimHost {
    /// Starts a task and returns its duration in milliseconds. Call [`Self::finish_task`] after
    /// that time.
    pub fn begin_task(&mut self, record: &StepRecord, task: &Task, now: Monotonic) -> u64 {
        self.advance(now);
        self.fault = self.choose_task_fault(record, task, now);
        let cost = self.modelled_cost_ms(record, task, now);
        let overridden = self.cost_override(record, task).unwrap_or(cost);
        // An override cannot shorten a wait for an external event.
        let is_wait = matches!(
            task,
            Task::WaitApi | Task::ForgetStaleNodes { .. } | Task::ConfirmGone { .. }
        );
        let cost = if is_wait {
            overridden.max(cost)
        } else {
            overridden
        };
        let cost = match (task, &record.work) {
            (Task::WaitApi, Work::Enrollment { .. }) => cost.min(FIRST_START_MS),
            _ => cost,
        };
        let will_run = !matches!(
            self.fault,
            Some(InjectedTaskFault::Fails(_) | InjectedTaskFault::Crash(0))
        );
        if will_run && matches!(task, Task::RestartK3s) && matches!(self.k3s, K3s::Up { .. }) {
            if !self.cluster().take_restart_turn(&self.server.node, now) {
                return self.server.costs.api_call_ms;
            }
            self.k3s = K3s::RESTARTING;
            self.cluster().withdraw(&self.server.node);
        }
        self.log_step(record, "begins");
        cost
    }

    /// A task's duration in milliseconds without a scenario's override.
    fn modelled_cost_ms(&self, record: &StepRecord, task: &Task, now: Monotonic) -> u64 {
        let costs = &self.server.costs;
        match task {
            Task::MakeKeys(_) | Task::PromoteKeys { .. } => costs.keys_ms,
            Task::FetchProgram(_) => costs.fetch_program_ms,
            Task::CheckProgram(_)
            | Task::KeepProgram
            | Task::ArmRollback { .. }
            | Task::SwapPrograms(_)
            | Task::CommitProgram => costs.file_ms,
            Task::ReadServerId => costs.metadata_ms,
            Task::StoreBootstrap(_)
            | Task::DropToken
            | Task::WriteK3sConfig
            | Task::WriteDropIns(_)
            | Task::SealKubeconfig { .. } => costs.file_ms,
            Task::StartK3s => costs.k3s_start_ms,
            Task::StopK3s(_) => costs.k3s_stop_ms,
            Task::RestartK3s | Task::StartK3sAgain => costs.k3s_stop_ms + costs.k3s_start_ms,
            Task::CheckK3s => 4 * costs.api_call_ms,
            Task::CommitDatastore => costs.file_ms,
            Task::UndoDatastore { .. } | Task::LeaveCluster => match self.checkpoint_of(record) {
                Some(_) => costs.k3s_stop_ms + costs.k3s_start_ms,
                None => costs.file_ms,
            },
            Task::WaitApi => match self.k3s {
                K3s::Up { api_at } => api_at
                    .as_ms()
                    .saturating_sub(now.as_ms())
                    .max(costs.api_call_ms),
                K3s::Joining | K3s::Replaced | K3s::Exited { .. } | K3s::Stopped => {
                    costs.api_call_ms
                }
            },
            Task::WriteSecrets(_) | Task::EmptyPlatform(_) => 2 * costs.api_call_ms,
            Task::LookAtAddons(_) => 5 * costs.api_call_ms,
            Task::CheckCharts { .. } => 3 * costs.api_call_ms,
            Task::LetGoOfManifests(addons) => {
                let mut unskipped = addons
                    .iter()
                    .filter(|it| !self.skipped_manifests.contains(*it));
                let needs_scan = unskipped.any(|addon| self.has_first_manifest(addon));
                costs.file_ms + u64::from(needs_scan) * costs.addons.manifests_pass_ms
            }
            // Each object takes a dry run and a real request.
            Task::ApplyAddon { objects, .. } => 2 * objects.len() as u64 * costs.api_call_ms,
            Task::DeleteAddon { objects, .. } => objects.len() as u64 * costs.api_call_ms,
            Task::SaveSnapshot { .. } => costs.snapshot_ms,
            Task::ConfirmSnapshot { .. } => costs.bucket_ms,
            Task::ResetRestore { .. } => costs.reset_ms,
            // Without other Nodes, there is none to wait for.
            Task::ForgetStaleNodes { .. } if self.cluster().nodes().eq([&self.server.node]) => {
                costs.api_call_ms
            }
            Task::ForgetStaleNodes { grace_ms: ms } | Task::ConfirmGone { silent_ms: ms, .. } => {
                ms.saturating_add(costs.api_call_ms)
            }
            Task::EnsureAccount(_) => 2 * costs.api_call_ms,
            Task::RequestToken { .. }
            | Task::ListAccounts
            | Task::DeleteAccounts(_)
            | Task::Cordon(_)
            | Task::Uncordon(_)
            | Task::DeleteNode { .. } => costs.api_call_ms,
            Task::ListBucket(_) => costs.bucket_ms,
            Task::CollectDiagnostics => costs.collect_ms,
            Task::ClearDatastore(_) => costs.k3s_stop_ms + costs.file_ms,
            Task::Drain { .. } | Task::PreviewDrain(..) => costs.evict_ms,
            Task::InspectNode | Task::CheckHealth => 2 * costs.api_call_ms,
            Task::FetchImage(_) => costs.fetch_ms,
            Task::StageSlot { .. } => costs.stage_ms,
            Task::Reboot { .. } | Task::Commit { .. } => costs.file_ms,
        }
    }

    /// Appends a line to the log of the task's operation, if it has one.
    fn log_step(&mut self, record: &StepRecord, message: &str) {
        if let Work::Operation { operation, step } = &record.work {
            let line = format!("{step}, attempt {}: {message}", record.attempt);
            self.logs.write(operation, LogLine::new(line));
        }
    }

    /// Applies a task's effects and returns its outcome. A task that the node's state does not
    /// allow fails with a realistic message.
    pub fn finish_task(
        &mut self,
        record: &StepRecord,
        task: &Task,
        now: Monotonic,
    ) -> outcome::TaskOutcome {
        let fault = self.fault.take();
        if let Some(InjectedTaskFault::Crash(effects)) = fault {
            let interruption = Interruption {
                effects,
                fall: CrashScope::Power,
            };
            self.interrupt_task(record, task, interruption, now);
            return outcome::TaskOutcome::WentDown;
        }
        let mut effects = EffectCounter::all();
        self.advance(now);
        let result = match fault {
            Some(InjectedTaskFault::Fails(message)) => Err(TaskError::Failed(message)),
            Some(InjectedTaskFault::Repeats) => self
                .execute(record, task, now, &mut effects)
                .and_then(|_| self.execute(record, task, now, &mut effects)),
            Some(InjectedTaskFault::Crash(_)) | None => {
                self.execute(record, task, now, &mut effects)
            }
        };
        self.last_effects = effects.applied;
        outcome::TaskOutcome::Told(match result {
            Ok(output) => {
                self.log_step(record, "done");
                Ok(output)
            }
            Err(TaskError::Crashed) => unreachable!("no task has this many effects"),
            Err(TaskError::Rebooted) => return outcome::TaskOutcome::WentDown,
            Err(TaskError::Failed(message)) => {
                self.log_step(record, &message);
                let log_tail = match operation(record) {
                    Some(operation) => self.logs.tail(operation),
                    None => vec![LogLine::new(message.clone())],
                };
                Err(TaskFailure { message, log_tail })
            }
        })
    }

    /// Simulates a crash during a task, and the recovery. Files keep the effects applied so far.
    /// After a power cut, k3s restarts if it is enabled. Returns the number of durable effects
    /// applied.
    pub fn interrupt_task(
        &mut self,
        record: &StepRecord,
        task: &Task,
        interruption: Interruption,
        now: Monotonic,
    ) -> u32 {
        self.fault = None;
        self.advance(now);
        let mut effects = EffectCounter::up_to(interruption.effects);
        // The agent is gone, so the result is discarded.
        if self.execute(record, task, now, &mut effects) != Err(TaskError::Rebooted) {
            self.crash(interruption.fall, now);
        }
        effects.applied
    }

    /// Reports the evidence left by an interrupted task, without changing anything (OPS-4).
    pub fn probe_task(&self, record: &StepRecord, task: &Task) -> Evidence<TaskOutput> {
        let no_evidence = Evidence::Unclear("this task leaves no evidence".to_owned());
        let Some(operation) = operation(record) else {
            return no_evidence;
        };
        if let Some(cause) = self.failure_of(record) {
            return Evidence::Unclear(cause);
        }
        match task {
            Task::ResetRestore { .. } => match self.resets.get(operation) {
                None => Evidence::NotStarted,
                Some(Reset::Complete) => Evidence::Completed(TaskOutput::Plain),
                Some(Reset::Begun) => {
                    Evidence::Unclear("the reset unit ran but left no result".to_owned())
                }
            },
            Task::Reboot { entry, .. } => self.slots.reboot_evidence(operation, entry),
            Task::ClearDatastore(_) if self.set_aside.contains(operation) => {
                Evidence::Completed(TaskOutput::Plain)
            }
            Task::ClearDatastore(_) if self.has_datastore => Evidence::NotStarted,
            Task::ClearDatastore(_) => Evidence::Unclear(
                "there is no datastore, and none that was set aside for this operation".to_owned(),
            ),
            _ => no_evidence,
        }
    }

    /// Performs a task up to the crash, if there is one. Each durable effect is counted just before
    /// it is applied.
    fn execute(
        &mut self,
        record: &StepRecord,
        task: &Task,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let belongs_to_undo = matches!(
            task,
            Task::CheckK3s | Task::UndoDatastore { .. } | Task::LeaveCluster
        );
        if !belongs_to_undo && let Some(cause) = self.failure_of(record) {
            return Err(cause.into());
        }

        match task {
            Task::CheckK3s => Ok(self.check_k3s(record, now)),
            Task::StartK3sAgain => self.start_k3s_again(now, effects),
            Task::CommitDatastore => self.commit_datastore(effects),
            Task::UndoDatastore { cause } => self.undo(record, cause, now, effects),
            Task::LeaveCluster => self.undo_again(record, now, effects),
            Task::MakeKeys(KeySlot::First) => self.make_first_keys(effects),
            Task::MakeKeys(KeySlot::Next { old }) => self.make_next_keys(old, effects),
            Task::PromoteKeys { new, taken } => self.promote_keys(new, taken, effects),
            Task::FetchProgram(program) => {
                let defects = &self.server.quirks.programs;
                self.programs.fetch(program, defects, effects)
            }
            Task::CheckProgram(version) => {
                self.programs.check(version, &self.server.quirks.programs)
            }
            Task::KeepProgram => self.programs.back_up(effects),
            Task::ArmRollback { version, after_ms } => {
                self.programs.arm(version, *after_ms, now, effects)
            }
            Task::SwapPrograms(sha256) => self.programs.swap(*sha256, effects),
            Task::CommitProgram => self.programs.commit(effects),
            Task::ReadServerId => Ok(TaskOutput::ServerId(self.server.id)),
            Task::StoreBootstrap(response) => self.store_bootstrap(response, effects),
            Task::DropToken => self.drop_token(effects),
            Task::WriteK3sConfig => self.configure_k3s(effects),
            Task::StartK3s if matches!(record.work, Work::Enrollment { .. }) => {
                self.start_for_enrollment(now, effects)
            }
            Task::StartK3s => self.enable_k3s(now, effects),
            Task::StopK3s(purpose) => self.stop_for(purpose, record, now, effects),
            Task::RestartK3s => self.restart_k3s(now, effects),
            Task::WaitApi if self.cluster().is_served_by(&self.server.node) => {
                Ok(TaskOutput::Plain)
            }
            Task::WaitApi => Err(ApiDown.into()),
            Task::WriteSecrets(Secrets::Bootstrap) => {
                let bootstrap = self.bootstrap.as_ref().ok_or(NO_BOOTSTRAP)?;
                self.write_secrets(&Arc::clone(&bootstrap.secrets), effects)
            }
            Task::WriteSecrets(Secrets::Document(secrets)) => self.write_secrets(secrets, effects),
            Task::WriteDropIns(drop_ins) => self.write_drop_ins(drop_ins, effects),
            Task::LetGoOfManifests(addons) => self.skip_manifests(addons, effects),
            Task::LookAtAddons(query) | Task::CheckCharts { query, .. } => {
                self.read_addons(query, now)
            }
            Task::ApplyAddon { objects, .. } => self.apply_addon(objects, now, effects),
            Task::EmptyPlatform(platform) => self.empty_platform(platform, now, effects),
            Task::DeleteAddon { objects, .. } => self.delete_addon(objects, now, effects),
            Task::SaveSnapshot { name } => self.save_snapshot(name, now, effects),
            Task::ConfirmSnapshot { name, s3 } => self.confirm_snapshot(name, s3),
            Task::ResetRestore { snapshot, source } => {
                self.restore(snapshot, source, record, now, effects)
            }
            Task::ForgetStaleNodes { .. } => self.forget_stale_nodes(effects),
            Task::EnsureAccount(account) => self.ensure_account(account, effects),
            Task::RequestToken {
                account,
                lifetime_seconds,
                seal_to,
            } => self.request_token(account, *lifetime_seconds, seal_to, now, effects),
            Task::SealKubeconfig { token, recipient } => self.seal_kubeconfig(token, recipient),
            Task::ListAccounts => Ok(TaskOutput::Accounts(self.cluster().accounts()?)),
            Task::DeleteAccounts(names) => self.delete_accounts(names, effects),
            Task::ListBucket(s3) => self.list_bucket(s3),
            Task::CollectDiagnostics => Ok(TaskOutput::Collected(diagnostics::bundle(
                Section::ALL.map(|section| (section, self.section(section))),
            ))),
            Task::ClearDatastore(params) => self.clear_datastore(params, record, now, effects),
            Task::Cordon(node) => self.cordon(node, effects),
            Task::Uncordon(node) => self.uncordon(node, effects),
            Task::PreviewDrain(node, _) => self.preview_drain(node),
            Task::Drain { node, .. } => self.drain(node, effects),
            Task::ConfirmGone { node, silent_ms } => self.confirm_gone(node, *silent_ms, now),
            Task::InspectNode => self.inspect(now),
            Task::FetchImage(image) => self.fetch_image(image, effects),
            Task::StageSlot { image, keep } => self.stage_image(image, keep, effects),
            Task::Reboot {
                entry,
                return_after_ms,
            } => self.reboot(entry, *return_after_ms, record, now, effects),
            Task::CheckHealth => self.check_health(now),
            Task::Commit { entry } => self.commit_image(entry, effects),
            Task::DeleteNode { node, uid } => self.delete_node(node, uid, effects),
        }
    }

    /// The lines of a diagnostic bundle section. The k3s log contains a token, as real ones
    /// sometimes do, which must be redacted.
    fn section(&self, section: Section) -> Vec<LogLine> {
        let lines = match section {
            Section::Versions => vec![
                format!("k3s {}", self.slots.k3s_version()),
                format!("image {}", self.slots.booted().entry),
            ],
            Section::Units => vec![format!("k3s.service {:?}", self.k3s)],
            Section::K3sLog => vec![
                format!(
                    "level=info msg=\"Starting k3s {}\"",
                    self.slots.k3s_version()
                ),
                format!("level=info msg=\"server token is {TOKEN_MARK}\""),
            ],
            Section::AgentLog => vec![format!("{} waits for the next sync", self.server.node)],
        };
        lines.into_iter().map(LogLine::new).collect()
    }
}
