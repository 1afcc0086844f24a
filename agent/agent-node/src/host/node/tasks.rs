//! Passes each task to the part that performs it.

use std::fs;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_core::journal::{Recorded, Work};
use agent_core::machine::Evidence;
use agent_core::pbx::k3s::{Value, secrets};
use agent_core::pbx::task::{Secrets, StopReason};
use agent_core::pbx::{Task, TaskOutput};
use agent_drive::crash_point;
use protocol::pbx::enroll::BootstrapSecrets;
use protocol::seal::{Sealed, seal};
use tokio::time::sleep;

use super::{Node, NodeInner};
use crate::config;
use crate::host::credentials::SecretSource as _;
use crate::host::problems::HostDuty;
use crate::host::recovery::fence::FENCED;
use crate::host::support::secure_rng;
use crate::host::task::{LogSink, TaskError, file_error, operation, task_error, write_private};
use crate::host::{backups, drain};
use crate::server_id::Binding;

/// k3s rescans its manifests every 15 s, so after this long it has seen the last `.skip` file.
const MANIFEST_SCAN_SECONDS: u64 = 17;

impl Node<'_> {
    pub(super) async fn run_task(
        &self,
        task: &Recorded<Task>,
        log_line: LogSink<'_>,
    ) -> Result<TaskOutput, TaskError> {
        let NodeInner {
            state_dir,
            units,
            binaries,
            k3s,
            slots,
            cluster,
            problems,
            ..
        } = &*self.0;
        let is_enrolling = matches!(task.record().work, Work::Enrollment { .. });
        let attempt = task.record().attempt;

        if let Ok(operation) = operation(task)
            && !matches!(
                **task,
                Task::CheckK3s | Task::UndoDatastore { .. } | Task::LeaveCluster
            )
        {
            self.checkpoints().ensure_not_failed(operation)?;
        }

        match &**task {
            Task::CheckK3s => return self.verification().check_k3s(operation(task)?).await,
            Task::StartK3sAgain => return self.verification().start_k3s_again(log_line).await,
            Task::CommitDatastore => {
                self.restart_counter().clear().await;
                return self
                    .verification()
                    .commit_and_report(operation(task)?)
                    .await;
            }
            Task::LeaveCluster => return self.undo().run_again(operation(task)?, log_line).await,
            Task::UndoDatastore { cause } => {
                return self.undo().run(operation(task)?, cause, log_line).await;
            }

            Task::MakeKeys(slot) => return self.0.credentials.make_keys(*slot),
            Task::PromoteKeys {
                new,
                taken: document_values,
            } => {
                self.0.credentials.promote_keys(new, document_values)?;
            }
            Task::ReadServerId => {
                let id = self.read_server_id().await?;
                Binding {
                    enrolled: id,
                    last_seen: id,
                }
                .write(state_dir)?;
                return Ok(TaskOutput::ServerId(id));
            }
            Task::StoreBootstrap(response) => {
                self.0.credentials.store_bootstrap(response)?;
            }
            Task::DropToken => {
                self.drop_token()?;
                crash_point!("enroll.token.dropped");
            }

            Task::WriteK3sConfig => self.setup().configure_k3s().await?,
            Task::StartK3s => {
                if self.0.datastore.is_fenced() {
                    return match operation(task) {
                        Ok(_) => Err(task_error(FENCED)),
                        Err(_) => Ok(TaskOutput::Fenced),
                    };
                }
                if is_enrolling {
                    self.first_start().start(attempt).await?;
                } else {
                    self.service().start_k3s().await?;
                }
            }
            Task::RestartK3s => return self.restart_k3s().await,
            Task::WaitApi => {
                if is_enrolling {
                    self.first_start().wait_for_api(attempt).await?;
                } else {
                    self.service().wait_for_api(log_line).await;
                }
                self.checkpoints().record_running_config().await?;
                k3s.end_join(self.service().k3s_invocation().await?.as_deref())?;
                self.verification().watch_cluster().await;
            }
            Task::WriteSecrets(Secrets::Bootstrap) => {
                self.write_secrets(&self.0.credentials.bootstrap()?.secrets, true)
                    .await?;
            }
            Task::WriteSecrets(Secrets::Document(secrets)) => {
                self.write_secrets(secrets, is_enrolling).await?;
                // Outside an enrollment, this task also does the leader's maintenance.
                if !is_enrolling {
                    self.maintain_cluster().await;
                }
            }
            Task::WriteDropIns(drop_ins) => {
                k3s.write_drop_ins(drop_ins, self.service().k3s_invocation().await?.as_deref())?;
                let restart_pending =
                    k3s.needs_restart(self.service().k3s_invocation().await?.as_deref());
                return Ok(TaskOutput::DropIns { restart_pending });
            }
            Task::LetGoOfManifests(addons) => {
                let rescanned = &self.0.manifests_rescanned;
                if k3s.skip_manifests(addons)? {
                    rescanned.store(false, Ordering::Relaxed);
                }
                // Under an alternative root, there is no k3s to wait for.
                let needs_rescan = !addons.is_empty() && self.0.root.is_system_root();
                if needs_rescan && !rescanned.load(Ordering::Relaxed) {
                    sleep(Duration::from_secs(MANIFEST_SCAN_SECONDS)).await;
                    rescanned.store(true, Ordering::Relaxed);
                }
            }

            Task::FetchProgram(binary) => {
                let fetch = &self.0.background_fetch;
                return fetch.poll(&self.0.root, binary, &self.0.downloads).await;
            }
            Task::CheckProgram(version) => {
                return Ok(TaskOutput::ProgramKeys(binaries.check(version).await?));
            }
            Task::KeepProgram => {
                // This step is repeated after every wait, so it directly precedes the swap.
                if let Some(rehearsal) = self.0.rehearsal.get() {
                    Box::pin(rehearsal.run(&binaries.downloaded())).await?;
                }
                binaries.save_previous()?;
            }
            Task::ArmRollback { version, after_ms } => {
                binaries.arm(version, *after_ms, state_dir, units).await?;
            }
            Task::SwapPrograms(sha256) => binaries.swap(*sha256)?,
            Task::CommitProgram => binaries.commit(state_dir, units).await?,

            Task::LookAtAddons(query) => return Ok(cluster.inspect_addons(query).await?),
            Task::CheckCharts { charts, query } => {
                let (addons, supervision) = cluster.check_charts(charts, query).await?;
                let supervision = supervision.map_err(|error| TaskError(error.summary()));
                problems.record(HostDuty::HelmJobs, supervision);
                return Ok(TaskOutput::AddonsSeen(Box::new(addons)));
            }
            Task::ApplyAddon { objects, .. } => {
                let open = |sealed: &Sealed| self.0.credentials.open_sealed(sealed);
                return Ok(TaskOutput::AddonApplied(
                    cluster.apply_addon(objects, open).await?,
                ));
            }
            Task::EmptyPlatform(platform) => {
                return Ok(TaskOutput::Applications(
                    cluster.empty_platform(platform).await?,
                ));
            }
            Task::DeleteAddon { addon, objects } => cluster.delete_addon(addon, objects).await?,

            Task::EnsureAccount(account) => Box::pin(self.cleanup().issue(account)).await?,
            Task::RequestToken {
                account,
                lifetime_seconds,
                seal_to,
            } => {
                let token = cluster.request_token(account, *lifetime_seconds).await?;
                return Ok(TaskOutput::TokenIssued {
                    token: seal(seal_to, token.text.expose(), &mut secure_rng()?),
                    lifetime_seconds: token.lifetime_seconds,
                });
            }
            Task::SealKubeconfig { token, recipient } => {
                let token = self.0.credentials.open_sealed(token);
                let token = token.ok_or_else(|| task_error("the token cannot be decrypted"))?;
                let kubeconfig = cluster.build_kubeconfig(&token, &self.0.name).await?;
                let sealed = seal(recipient, kubeconfig.expose(), &mut secure_rng()?);
                return Ok(TaskOutput::KubeconfigSealed(sealed));
            }
            Task::ListAccounts => {
                let accounts = Box::pin(self.cleanup().list_accounts(operation(task).ok())).await?;
                return Ok(TaskOutput::Accounts(accounts));
            }
            Task::DeleteAccounts(names) => {
                Box::pin(self.cleanup().delete_accounts(operation(task).ok(), names)).await?;
            }

            Task::CollectDiagnostics => {
                return Ok(TaskOutput::Collected(
                    self.diagnostics().collect(&self.k3s_log().redactor()).await,
                ));
            }

            Task::Cordon(node) => return self.drain().cordon(task, node).await,
            Task::PreviewDrain(node, options) => {
                return self.drain().preview_drain(node, *options).await;
            }
            Task::Drain {
                node,
                options,
                grace_period_seconds,
            } => {
                let obstacles = self
                    .drain()
                    .evict(task, node, *options, *grace_period_seconds, log_line)
                    .await?;
                let remaining = drain::with_reasons(&obstacles);
                remaining.iter().for_each(|pod| log_line(pod));
                return Ok(TaskOutput::Evicted { left: remaining });
            }
            Task::Uncordon(node) => cluster.uncordon(node).await?,
            Task::ConfirmGone { node, silent_ms } => {
                let uid = cluster
                    .confirm_silent(node, Duration::from_millis(*silent_ms))
                    .await?;
                if uid.is_none() {
                    self.peers().confirm_no_etcd_member(node).await?;
                }
                return Ok(TaskOutput::Gone { uid });
            }
            Task::DeleteNode { node, uid } => {
                cluster.delete_node(node, uid).await?;
                cluster.wait_for_deletion(node, uid).await?;
                self.peers().confirm_no_etcd_member(node).await?;
            }
            Task::ForgetStaleNodes { grace_ms } => {
                let grace = Duration::from_millis(*grace_ms);
                let deleted = Box::pin(
                    self.cleanup()
                        .forget_stale_nodes(operation(task).ok(), grace),
                )
                .await?;
                return Ok(TaskOutput::NodesForgotten(deleted));
            }

            Task::StopK3s(StopReason::Restore {
                snapshot,
                source,
                token_hash,
            }) => {
                self.restore()
                    .stop_for_restore(
                        operation(task)?,
                        snapshot,
                        source,
                        token_hash.as_deref(),
                        log_line,
                    )
                    .await?;
            }
            Task::StopK3s(StopReason::Rejoin(params)) => {
                self.rejoin()
                    .stop_for_rejoin(operation(task)?, params, log_line)
                    .await?;
            }
            Task::SaveSnapshot { name } => {
                return self.backups().save_snapshot(name, log_line).await;
            }
            Task::ConfirmSnapshot { name, s3 } => {
                return self.backups().confirm_snapshot(name, s3).await;
            }
            Task::ResetRestore { snapshot, source } => {
                self.restore()
                    .reset(operation(task)?, snapshot, source, log_line)
                    .await?;
            }
            Task::ListBucket(access) => return self.buckets().list_bucket(access).await,
            Task::ClearDatastore(params) => {
                self.rejoin()
                    .clear_datastore(operation(task)?, params, log_line)
                    .await?;
            }

            Task::InspectNode => return self.upgrade().inspect().await,
            Task::FetchImage(image) => slots.fetch(image, &self.0.downloads).await?,
            Task::StageSlot { image, keep } => self.upgrade().stage(image, keep).await?,
            Task::Reboot {
                entry,
                return_after_ms,
            } => return self.upgrade().reboot(task, entry, *return_after_ms).await,
            Task::CheckHealth => return self.upgrade().health().await,
            Task::Commit { entry } => {
                return Ok(TaskOutput::Booted(slots.commit(entry, units).await?));
            }
        }
        Ok(TaskOutput::Plain)
    }

    pub(super) async fn restart_k3s(&self) -> Result<TaskOutput, TaskError> {
        // The operator may have restarted k3s since its state was last read.
        if self.last_findings().is_outdated {
            return Ok(TaskOutput::RestartDeferred);
        }
        self.service()
            .restart_k3s(|| self.checkpoints().stays_out())
            .await
    }

    /// Removes the enrollment token from the configuration file.
    fn drop_token(&self) -> Result<(), TaskError> {
        let path = self.0.root.path(config::PATH);
        // Resolve symlinks, or the token would remain in the link's target.
        let path = fs::canonicalize(&path).unwrap_or(path);
        let text = fs::read_to_string(&path).map_err(|error| file_error(&path, &error))?;
        let stripped = config::without_token(&text)?;
        if stripped != text {
            write_private(&path, stripped.as_bytes())?;
        }
        Ok(())
    }

    /// A failure is reported, but must not block the add-ons.
    async fn maintain_cluster(&self) {
        let result = Box::pin(self.cleanup().reconcile_editors()).await;
        self.0.problems.record(HostDuty::EditRole, result);

        let result = self.0.cluster.supervise_helm_jobs().await;
        let result = result.map_err(|error| TaskError(error.summary()));
        self.0.problems.record(HostDuty::HelmJobs, result);
    }

    async fn write_secrets(
        &self,
        source: &BootstrapSecrets,
        is_enrolling: bool,
    ) -> Result<(), TaskError> {
        let settings = self
            .backups()
            .upload_settings(&source.s3, is_enrolling)
            .await?;
        for mut secret in secrets(&self.0.cluster_id, source) {
            if secret.name == backups::SECRET {
                secret.keys.extend(
                    settings
                        .iter()
                        .map(|(key, text)| (*key, Value::Clear(text))),
                );
            }
            let open = |sealed: &Sealed| self.0.credentials.open_sealed(sealed);
            self.0.cluster.write_secret(&secret, open).await?;
            crash_point!("secrets.written");
        }
        Ok(())
    }

    /// Checks how far a destructive task got (OPS-4). Other tasks are simply repeated.
    pub(super) async fn evidence_of(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        let no_evidence = || Evidence::Unclear("this task leaves no evidence".to_owned());
        let Ok(operation) = operation(task) else {
            return no_evidence();
        };
        // An undo moves the evidence.
        if let Err(TaskError(cause)) = self.checkpoints().ensure_not_failed(operation) {
            return Evidence::Unclear(cause);
        }

        match &**task {
            Task::ResetRestore { .. } => {
                self.0
                    .datastore
                    .reset_evidence(operation, &self.0.units)
                    .await
            }
            Task::ClearDatastore(_) => self.0.datastore.join_evidence(operation),
            Task::Reboot { entry, .. } => self.0.slots.evidence(operation, entry),
            Task::CheckK3s
            | Task::StartK3sAgain
            | Task::CommitDatastore
            | Task::LeaveCluster
            | Task::UndoDatastore { .. }
            | Task::MakeKeys(..)
            | Task::PromoteKeys { .. }
            | Task::ReadServerId
            | Task::StoreBootstrap(..)
            | Task::DropToken
            | Task::WriteK3sConfig
            | Task::StartK3s
            | Task::RestartK3s
            | Task::WaitApi
            | Task::WriteSecrets(..)
            | Task::WriteDropIns(..)
            | Task::LetGoOfManifests(..)
            | Task::FetchProgram(..)
            | Task::CheckProgram(..)
            | Task::KeepProgram
            | Task::ArmRollback { .. }
            | Task::SwapPrograms(..)
            | Task::CommitProgram
            | Task::LookAtAddons(..)
            | Task::CheckCharts { .. }
            | Task::ApplyAddon { .. }
            | Task::EmptyPlatform(..)
            | Task::DeleteAddon { .. }
            | Task::EnsureAccount(..)
            | Task::RequestToken { .. }
            | Task::SealKubeconfig { .. }
            | Task::ListAccounts
            | Task::DeleteAccounts(..)
            | Task::CollectDiagnostics
            | Task::Cordon(..)
            | Task::PreviewDrain(..)
            | Task::Drain { .. }
            | Task::Uncordon(..)
            | Task::ConfirmGone { .. }
            | Task::DeleteNode { .. }
            | Task::ForgetStaleNodes { .. }
            | Task::StopK3s(..)
            | Task::SaveSnapshot { .. }
            | Task::ConfirmSnapshot { .. }
            | Task::ListBucket(..)
            | Task::InspectNode
            | Task::FetchImage(..)
            | Task::StageSlot { .. }
            | Task::CheckHealth
            | Task::Commit { .. } => no_evidence(),
        }
    }
}
