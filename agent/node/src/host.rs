//! Performs the engine's tasks on a real node and observes the node's state. [`Task`] documents
//! each task.
//!
//! This module makes no decisions and never retries. A task can be repeated after a crash at any
//! point, so it checks whether each effect has already happened.
//!
//! - [`systemd`]: controls units over D-Bus.
//! - [`binaries`]: the agent's binaries and the rollback timer.
//! - `k3s`: the files that k3s reads.
//! - `service`: configuring, starting and restarting k3s; `k3s_log`: its output.
//! - `restore`, `join`: restores and joins; `compatibility`: their checks of settings and tokens.
//! - `checkpoint`, `verification`, `undo`: the state before them, the test of k3s afterwards, and the return.
//! - `etcd`: a client for etcd; `peers`: the cluster's other servers; `leave`: the removal of this server's member.
//! - `supervisor`: k3s's own endpoints; `encryption`: its keys; `snapshot`: a snapshot's content.
//! - `backups`: the Secret that configures k3s's uploads; `monitor`: snapshots, disk space and
//!   certificates.
//! - `drain`: the tasks of `node.drain`.
//! - `retention`: pruning of old snapshots and datastores.
//! - `operations`: snapshots and upgrades, built on the next three modules and
//!   the Kubernetes API.
//! - `datastore`: the node's etcd data, its snapshots and restores.
//! - `bucket`: the S3 bucket that stores snapshots.
//! - [`slots`]: bootable images and their rollback; `efi`: firmware variables.
//! - `cluster`: the Kubernetes API of the node's k3s.
//! - `enrollment`: notices corrected settings.
//! - `boot`: identifies the booted image.
//! - `diagnose`: collects diagnostics.
//! - [`download`]: downloads from servers other than the portal.
//! - `log`: the logs of operations.

mod backups;
pub mod binaries;
mod boot;
mod bucket;
mod checkpoint;
mod cluster;
mod compatibility;
mod datastore;
mod diagnose;
pub mod download;
mod drain;
mod efi;
mod encryption;
mod enrollment;
mod etcd;
mod join;
mod k3s;
mod k3s_log;
mod leave;
mod log;
mod monitor;
mod operations;
mod peers;
mod restore;
mod retention;
mod service;
pub mod slots;
mod snapshot;
mod supervisor;
pub mod systemd;
mod undo;
mod verification;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::internal::pbx::{Agent, Task, TaskOutput};
use agent_core::internal::{TaskRunner, probe_released};
use agent_core::journal::Recorded;
use agent_core::machine::{
    Evidence, FieldPath, KeyHandle, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::pbx;
use agent_core::pbx::durable::Durable;
use agent_core::pbx::facts::Observation;
use agent_core::pbx::k3s::{Value, secrets};
use agent_core::pbx::lease::{LeaseCall, LeaseReply};
use agent_core::pbx::task::{KeySlot, Secrets, StopReason};
use agent_core::port::{self, Clock as _};
use agent_drive::files::{Durability, Root, replace};
use agent_drive::http_portal::Signer;
use agent_drive::{NodeClock, crash_point};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, ClusterId, NodeName, ServerId};
use protocol::pbx::enroll::{BootstrapSecrets, EnrollResponse};
use protocol::pbx::operation::DrainOptions;
use protocol::pbx::sync::{ApiState, K3sReport, UnitState};
use protocol::seal::{Sealed, seal};
use protocol::sign::{Signature, rotation_proof_bytes};
use rand::rngs::{StdRng, SysError, SysRng};
use rand::{SeedableRng as _, TryRng as _};
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use self::binaries::AgentBinaries;
use self::cluster::Cluster;
use self::datastore::{Datastore, LogSink};
use self::download::{DownloadError, Downloads, error_chain};
use self::k3s::K3sFiles;
use self::log::OperationLog;
use self::operations::operation;
use self::slots::Slots;
use self::systemd::{UnitError, Units};
use crate::config::{self, Config};
use crate::records::Records;
use crate::server_id::Binding;
use crate::state::{LoadedRecord, StateDir};

pub(crate) use self::k3s::RUNNING_CONFIG;
pub use crate::deprecated::in_host::*;

const BOOTSTRAP: &str = "bootstrap.json";

/// The provider's metadata endpoint for the server ID (ENR-2).
const METADATA: &str = "http://169.254.169.254/hetzner/v1/metadata/instance-id";

/// k3s rescans its manifests every 15 s, so after this long it has seen the last `.skip` file.
const MANIFEST_SCAN_SECONDS: u64 = 17;
const RESTART_DEFERRED: &str = "the k3s restart is waiting";

/// The node that an agent manages. Clones share the same state.
#[derive(Clone)]
pub struct Node<'a>(Arc<NodeInner<'a>>);

struct NodeInner<'a> {
    root: Root,
    state_dir: &'a StateDir,
    records: Mutex<Records<'a>>,
    cluster_id: ClusterId,
    name: NodeName,
    metadata_url: String,
    /// If set, the metadata service is never queried.
    server_id: Option<ServerId>,
    agent_version: AgentVersion,
    /// Problems found at startup.
    problems: Vec<String>,
    /// Transient problems, with their causes.
    current_problems: Mutex<BTreeMap<&'static str, String>>,
    units: Units,
    downloads: Downloads,
    binaries: AgentBinaries,
    k3s: K3sFiles,
    datastore: Datastore,
    slots: Slots,
    cluster: Cluster,
    /// Whether k3s has rescanned its manifests since the last `.skip` file was written.
    manifests_rescanned: AtomicBool,
    private_ca: Option<backups::PrivateCa>,
    monitor: monitor::Monitor,
}

/// An error from [`Node::open`].
#[derive(Debug, thiserror::Error)]
pub enum NodeOpenError {
    /// systemd is unreachable.
    #[error(transparent)]
    Units(#[from] UnitError),
    /// The HTTP client cannot be created.
    #[error(transparent)]
    Downloads(#[from] DownloadError),
}

/// The error message of a failed task.
#[derive(Debug)]
struct TaskError(String);

impl<E: std::error::Error> From<E> for TaskError {
    fn from(error: E) -> Self {
        Self(error_chain(&error))
    }
}

fn task_error(reason: &str) -> TaskError {
    TaskError(reason.to_owned())
}

impl<'a> Node<'a> {
    /// Connects to the node's systemd and identifies the booted image. `problems` are those found
    /// while loading `records`.
    ///
    /// # Errors
    /// Fails if systemd is unreachable.
    pub async fn open(
        root: &Root,
        state_dir: &'a StateDir,
        records: Records<'a>,
        problems: Vec<String>,
        config: &Config,
        agent_version: AgentVersion,
        downloads: Downloads,
    ) -> Result<Self, NodeOpenError> {
        let config = config::NodeConfig {
            base: config.clone(),
            server_id: None,
        };
        Self::open_configured(
            root,
            state_dir,
            records,
            problems,
            &config,
            agent_version,
            downloads,
        )
        .await
    }

    /// Like [`Node::open`], with every key of the configuration file.
    #[doc(hidden)]
    pub async fn open_configured(
        root: &Root,
        state_dir: &'a StateDir,
        records: Records<'a>,
        problems: Vec<String>,
        config: &config::NodeConfig,
        agent_version: AgentVersion,
        downloads: Downloads,
    ) -> Result<Self, NodeOpenError> {
        let (server_id, config) = (config.server_id, &config.base);
        let (units, binaries) = (Units::of(root).await?, AgentBinaries::of(root));
        let abandoned = binaries.disarm_if_abandoned(state_dir, &units).await.err();
        let abandoned = abandoned.map(|error| format!("cannot end an abandoned update: {error}"));
        Ok(Self(Arc::new(NodeInner {
            root: root.clone(),
            state_dir,
            records: Mutex::new(records),
            cluster_id: config.agent.cluster_id.clone(),
            name: config.agent.node_name.clone(),
            metadata_url: (config.metadata_url.clone()).unwrap_or_else(|| METADATA.to_owned()),
            server_id,
            slots: Slots::of(root),
            agent_version,
            problems: problems.into_iter().chain(abandoned).collect(),
            current_problems: Mutex::default(),
            units,
            downloads,
            binaries,
            k3s: K3sFiles::of(root),
            datastore: Datastore::of(root),
            cluster: Cluster::of(root),
            manifests_rescanned: AtomicBool::new(false),
            private_ca: backups::PrivateCa::of(root, config),
            monitor: monitor::Monitor::default(),
        })))
    }

    fn records(&self) -> MutexGuard<'_, Records<'a>> {
        let records = &self.0.records;
        records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the provider's server ID and compares it with the stored one.
    ///
    /// # Errors
    /// Fails if the metadata service returns no ID.
    pub async fn verify_server(&self) -> Result<Binding, String> {
        let id = self
            .read_server_id()
            .await
            .map_err(|TaskError(cause)| cause);
        self.set_problem("cannot verify the server ID", id.clone().err());
        let (last_seen, stored) = (id?, Binding::read(&self.0.root));
        let binding = Binding {
            enrolled: stored.map_or(last_seen, |it| it.enrolled),
            last_seen,
        };
        if stored != Some(binding)
            && let Err(error) = binding.write(self.0.state_dir)
        {
            tracing::warn!("cannot store the server ID: {error}");
        }
        Ok(binding)
    }

    async fn read_server_id(&self) -> Result<ServerId, TaskError> {
        if let Some(id) = self.0.server_id {
            return Ok(id);
        }
        let url = &self.0.metadata_url;
        let text = self.0.downloads.fetch_metadata(url).await?;
        text.parse().map(ServerId).map_err(|_| {
            TaskError(protocol::text::printable(&format!(
                "{url} returned {text:.40}; expected a numeric server ID"
            )))
        })
    }

    fn current_problems(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        self.0
            .current_problems
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a problem to the reports, or removes it if there is no cause.
    fn set_problem(&self, problem: &'static str, cause: Option<String>) {
        match cause {
            Some(cause) => self.current_problems().insert(problem, cause),
            None => self.current_problems().remove(problem),
        };
    }

    /// The invocation ID of the running k3s.
    async fn k3s_invocation(&self) -> Result<Option<String>, UnitError> {
        self.0.units.invocation_id(k3s::UNIT).await
    }

    async fn run_task(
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
            ..
        } = &*self.0;
        if let Ok(operation) = operation(task)
            && !matches!(
                **task,
                Task::CheckK3s | Task::UndoDatastore { .. } | Task::LeaveCluster
            )
        {
            self.ensure_not_failed(operation)?;
        }
        match &**task {
            Task::CheckK3s => return self.check_k3s(operation(task)?).await,
            Task::StartK3sAgain => self.start_k3s_again().await?,
            Task::CommitDatastore => return self.commit_and_report().await,
            Task::LeaveCluster => return self.undo_again(operation(task)?, log_line).await,
            Task::UndoDatastore { cause } => {
                return self.undo(operation(task)?, cause, log_line).await;
            }
            Task::MakeKeys(slot) => return self.make_keys(*slot),
            Task::PromoteKeys {
                new,
                taken: document_values,
            } => {
                // If `bootstrap.json` is gone, no keys need to be retained for it.
                let response = self.bootstrap().ok();
                let response = response.iter().flat_map(EnrollResponse::sealed_values);
                let still_needed: Vec<&Sealed> = response
                    .map(|(_, sealed)| sealed)
                    .chain(document_values)
                    .collect();
                let mut records = self.records();
                if !records.holds(new) {
                    let key = new.signing.key_id();
                    return Err(TaskError(format!("there is no key {key} on this node")));
                }
                records.forget_keys_before(new, &still_needed)?;
                crash_point!("keys.promoted");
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
                let (mut file, _) = state_dir.record(BOOTSTRAP)?;
                file.write(&serde_json::value::to_raw_value(&**response)?)?;
                crash_point!("enroll.answer.kept");
            }
            Task::DropToken => {
                let path = self.0.root.path(config::PATH);
                // Resolve symlinks, or the token would remain in the link's target.
                let path = fs::canonicalize(&path).unwrap_or(path);
                let text = fs::read_to_string(&path).map_err(|error| file_error(&path, &error))?;
                let stripped = config::without_token(&text)?;
                if stripped != text {
                    replace(&path, 0o600, stripped.as_bytes(), Durability::PowerLoss)
                        .map_err(|error| file_error(&path, &error))?;
                }
                crash_point!("enroll.token.dropped");
            }
            Task::WriteK3sConfig => self.configure_k3s().await?,
            Task::StartK3s => self.start_k3s().await?,
            Task::RestartK3s => return self.restart_k3s().await,
            Task::WaitApi => {
                self.wait_for_api(log_line).await;
                self.note_running_config().await?;
                k3s.end_join(self.k3s_invocation().await?.as_deref())?;
                // A released engine does not verify a restore or a rejoin any further.
                if operation(task).is_ok() {
                    self.commit_datastore()?;
                }
                self.watch_cluster().await;
            }
            Task::WriteSecrets(Secrets::Bootstrap) => {
                self.write_secrets(&self.bootstrap()?.secrets, true).await?;
            }
            Task::WriteSecrets(Secrets::Document(secrets)) => {
                self.write_secrets(secrets, false).await?;
                // A maintenance failure is reported, but must not block the add-ons.
                let failure = cluster.reconcile_editors().await.err();
                self.set_problem(
                    "cannot update the edit role",
                    failure.map(|it| it.summary()),
                );
                let failure = cluster.supervise_helm_jobs().await.err();
                self.set_problem("cannot retry Helm jobs", failure.map(|it| it.summary()));
            }
            Task::WriteDropIns(drop_ins) => {
                k3s.write_drop_ins(drop_ins, self.k3s_invocation().await?.as_deref())?;
                let restart_pending = k3s.needs_restart(self.k3s_invocation().await?.as_deref());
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
                    wait(Duration::from_secs(MANIFEST_SCAN_SECONDS)).await;
                    rescanned.store(true, Ordering::Relaxed);
                }
            }
            Task::FetchProgram(binary) => binaries.fetch(binary, &self.0.downloads).await?,
            Task::CheckProgram(version) => {
                return Ok(TaskOutput::ProgramKeys(binaries.check(version).await?));
            }
            Task::KeepProgram => binaries.save_previous()?,
            Task::ArmRollback { version, after_ms } => {
                binaries.arm(version, *after_ms, state_dir, units).await?;
            }
            Task::SwapPrograms(sha256) => binaries.swap(*sha256)?,
            Task::CommitProgram => binaries.commit(state_dir, units).await?,
            Task::LookAtAddons(query) => {
                let addons = cluster.inspect_addons(query).await?;
                return Ok(TaskOutput::AddonsSeen(Box::new(addons)));
            }
            Task::CheckCharts { charts, query } => {
                let (addons, supervision) = cluster.check_charts(charts, query).await?;
                let failure = supervision.err().map(|it| it.summary());
                self.set_problem("cannot retry Helm jobs", failure);
                return Ok(TaskOutput::AddonsSeen(Box::new(addons)));
            }
            Task::ApplyAddon { objects, .. } => {
                let open = |sealed: &Sealed| self.records().open_sealed(sealed);
                return Ok(TaskOutput::AddonApplied(
                    cluster.apply_addon(objects, open).await?,
                ));
            }
            Task::EmptyPlatform(platform) => {
                return Ok(TaskOutput::Applications(
                    cluster.empty_platform(platform).await?,
                ));
            }
            Task::DeleteAddon { objects, .. } => {
                for object in objects {
                    cluster.delete_object(object).await?;
                }
            }
            Task::EnsureAccount(account) => cluster.ensure_account(account).await?,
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
                let token = self.records().open_sealed(token);
                let token = token.ok_or_else(|| task_error("the token cannot be decrypted"))?;
                let kubeconfig = cluster.build_kubeconfig(&token, &self.0.name).await?;
                let sealed = seal(recipient, kubeconfig.expose(), &mut secure_rng()?);
                return Ok(TaskOutput::KubeconfigSealed(sealed));
            }
            Task::ListAccounts => {
                return Ok(TaskOutput::Accounts(cluster.accounts_and_orphans().await?));
            }
            Task::DeleteAccounts(accounts) => {
                for account in accounts {
                    cluster.delete_account(account).await?;
                }
            }
            Task::CollectDiagnostics => {
                return Ok(TaskOutput::Collected(
                    diagnose::collect(&self.0, &self.redactor()).await,
                ));
            }
            Task::Cordon(node) => return self.cordon(task, node).await,
            Task::Evict(node) => {
                let remaining = self
                    .drain(task, node, DrainOptions::default(), None, log_line)
                    .await?;
                return Ok(TaskOutput::Evicted {
                    left: remaining.into_keys().collect(),
                });
            }
            Task::PreviewDrain(node, options) => {
                return self.preview_drain(node, *options).await;
            }
            Task::Drain {
                node,
                options,
                grace_period_seconds,
            } => {
                let remaining = drain::with_reasons(
                    &self
                        .drain(task, node, *options, *grace_period_seconds, log_line)
                        .await?,
                );
                remaining.iter().for_each(|pod| log_line(pod));
                return Ok(TaskOutput::Evicted { left: remaining });
            }
            Task::Uncordon(node) => cluster.uncordon(node).await?,
            Task::ConfirmGone { node, silent_ms } => {
                let uid = cluster
                    .confirm_silent(node, Duration::from_millis(*silent_ms))
                    .await?;
                if uid.is_none() {
                    self.confirm_no_etcd_member(node).await?;
                }
                return Ok(TaskOutput::Gone { uid });
            }
            Task::DeleteNode { node, uid } => {
                cluster.delete_node(node, uid).await?;
                cluster.wait_for_deletion(node, uid).await?;
                self.confirm_no_etcd_member(node).await?;
            }
            Task::ForgetStaleNodes { grace_ms } => {
                let grace = Duration::from_millis(*grace_ms);
                let deleted = cluster.delete_silent_nodes(&self.0.name, grace).await?;
                return Ok(TaskOutput::NodesForgotten(deleted));
            }
            Task::StopK3s(StopReason::Restore {
                snapshot,
                source,
                token_hash,
            }) => {
                self.stop_for_restore(
                    operation(task)?,
                    snapshot,
                    source,
                    token_hash.as_deref(),
                    log_line,
                )
                .await?;
            }
            Task::StopK3s(StopReason::Rejoin(params)) => {
                self.stop_for_rejoin(operation(task)?, params, log_line)
                    .await?;
            }
            Task::SaveSnapshot { name } => return self.save_snapshot(name, log_line).await,
            Task::ConfirmSnapshot { name, s3 } => return self.confirm_snapshot(name, s3).await,
            Task::ResetRestore { snapshot, source } => {
                self.reset(operation(task)?, snapshot, source, log_line)
                    .await?;
            }
            Task::ListBucket(access) => return self.list_bucket(access).await,
            Task::ClearDatastore(params) => {
                self.clear_datastore(operation(task)?, params, log_line)
                    .await?;
            }
            Task::InspectNode => return self.inspect().await,
            Task::FetchImage(image) => slots.fetch(image, &self.0.downloads).await?,
            Task::StageSlot { image, keep } => self.stage(image, keep).await?,
            Task::Reboot {
                entry,
                return_after_ms,
            } => return self.reboot(task, entry, *return_after_ms).await,
            Task::CheckHealth => return self.health().await,
            Task::Commit { entry } => {
                return Ok(TaskOutput::Booted(slots.commit(entry, units).await?));
            }
        }
        Ok(TaskOutput::Plain)
    }

    fn make_keys(&self, slot: KeySlot) -> Result<TaskOutput, TaskError> {
        let mut records = self.records();
        match slot {
            KeySlot::First => {
                let handle = match records.first_keys() {
                    Some(handle) => handle,
                    None => records.add_keys(random_bytes()?, random_bytes()?)?,
                };
                crash_point!("keys.made");
                Ok(TaskOutput::Keys {
                    handle,
                    proof: None,
                })
            }
            KeySlot::Next { old } => {
                let Some(current) = records.keys_of(&old) else {
                    let key = old.key_id();
                    return Err(TaskError(format!("there is no key {key} on this node")));
                };
                // Any newer keys are left over from an abandoned rotation.
                records.forget_keys_after(&current)?;
                let handle = records.add_keys(random_bytes()?, random_bytes()?)?;
                crash_point!("keys.made");
                let proof = records.sign(&handle, &rotation_proof_bytes(&old, &handle.signing));
                Ok(TaskOutput::Keys { handle, proof })
            }
        }
    }

    /// The stored enrollment response.
    fn bootstrap(&self) -> Result<EnrollResponse, TaskError> {
        match self.0.state_dir.record(BOOTSTRAP)?.1 {
            LoadedRecord::Whole(record) | LoadedRecord::Previous { record, .. } => {
                parse_bootstrap(&record)
            }
            LoadedRecord::Nothing => Err(task_error("there is no bootstrap.json")),
            LoadedRecord::Lost { lost: reason, .. } => {
                Err(TaskError(format!("bootstrap.json: {reason}")))
            }
        }
    }

    async fn write_secrets(
        &self,
        source: &BootstrapSecrets,
        is_enrolling: bool,
    ) -> Result<(), TaskError> {
        let settings = self.upload_settings(&source.s3, is_enrolling).await?;
        for mut secret in secrets(&self.0.cluster_id, source) {
            if secret.name == backups::SECRET {
                secret.keys.extend(
                    settings
                        .iter()
                        .map(|(key, text)| (*key, Value::Clear(text))),
                );
            }
            let open = |sealed: &Sealed| self.records().open_sealed(sealed);
            self.0.cluster.write_secret(&secret, open).await?;
            crash_point!("secrets.written");
        }
        Ok(())
    }
}

fn parse_bootstrap(record: &RawValue) -> Result<EnrollResponse, TaskError> {
    serde_json::from_str(record.get())
        .map_err(|reason| TaskError(format!("bootstrap.json: {reason}")))
}

fn file_error(path: &Path, error: &io::Error) -> TaskError {
    TaskError(format!("{}: {error}", path.display()))
}

/// Random bytes from the operating system's secure generator.
pub fn random_bytes<const N: usize>() -> Result<[u8; N], SysError> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes)?;
    Ok(bytes)
}

/// A cryptographically secure generator for sealing. Once seeded, it cannot fail.
fn secure_rng() -> Result<StdRng, SysError> {
    Ok(StdRng::from_seed(random_bytes()?))
}

#[expect(
    clippy::disallowed_methods,
    reason = "neither k3s's manifest scan nor API startup sends a notification"
)]
async fn wait(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// The node's wall clock.
fn now() -> jiff::Timestamp {
    jiff::Timestamp::from_millisecond(NodeClock::start().now().wall.unix_ms()).unwrap_or_default()
}

/// Whether a file of any size contains `text`.
fn file_contains(file: &Path, text: &str) -> io::Result<bool> {
    let (mut file, mut window) = (File::open(file)?, Vec::new());
    while file.by_ref().take(64 * 1024).read_to_end(&mut window)? > 0 {
        if memchr::memmem::find(&window, text.as_bytes()).is_some() {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(text.len()));
    }
    Ok(false)
}

/// Hashes a file in bounded memory.
fn hash_file(file: &Path) -> io::Result<Sha256Hex> {
    let mut reader = File::open(file)?;
    let (mut hash, mut buffer) = (Sha256::new(), vec![0; 64 * 1024]);
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(Sha256Hex::from_bytes(hash.finalize().into())),
            count => hash.update(&buffer[..count]),
        }
    }
}

#[doc(hidden)]
impl TaskRunner<Agent> for Node<'_> {
    async fn perform_task(
        &self,
        task: &Recorded<Task>,
        lines: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<TaskOutput, TaskFailure> {
        let mut log = OperationLog::of(self.0.state_dir.path(), task.record(), lines);
        // These would push the cause of a failure out of the log's tail.
        let is_poll = **task == Task::CheckK3s;
        if !is_poll {
            log.write("begins");
        }
        // Built on demand, because most tasks log nothing.
        let mut redactor = None;
        let mut log_line = |line: &str| {
            let redactor = redactor.get_or_insert_with(|| self.redactor());
            log.write(&k3s_log::printable(line, redactor));
        };
        let result = self.run_task(task, &mut log_line).await;
        // D-Bus, k3s and the network may stop before the agent does. The task then resumes after the reboot.
        if result.is_err() && systemd::is_shutting_down(&self.0.root).await {
            log.write("interrupted by a shutdown");
            return std::future::pending().await;
        }
        // Only the messages of tasks that logged can quote k3s.
        let result = result.map_err(|TaskError(message)| match &redactor {
            Some(redactor) => TaskError(redactor.redact(&message)),
            None => TaskError(message),
        });
        match &result {
            Ok(_) if is_poll => {}
            Ok(_) => log.write("done"),
            Err(TaskError(reason)) => log.write(reason),
        }
        result.map_err(|TaskError(message)| TaskFailure {
            message,
            log_tail: log.tail(),
        })
    }

    async fn probe_task(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        match self.evidence_of(task).await {
            Evidence::Unclear(findings) => Evidence::Unclear(self.redactor().redact(&findings)),
            evidence => evidence,
        }
    }
}

#[expect(clippy::disallowed_types, reason = "the port has the released tasks")]
impl port::Host<pbx::Agent> for Node<'_> {
    async fn observe(&self) -> Observation {
        let NodeInner {
            units,
            k3s,
            cluster,
            state_dir,
            ..
        } = &*self.0;
        let mut problems = self.0.problems.clone();
        problems.extend(self.0.private_ca.as_ref().and_then(|ca| ca.problem()));
        if let Err(error) = slots::remove_failed_image(&self.0.root) {
            problems.push(format!("cannot clean up after an upgrade: {error}"));
        }
        match Box::pin(self.clean_up_after_operations()).await {
            Ok(problem) => problems.extend(problem),
            Err(TaskError(cause)) => problems.push(format!(
                "cannot clean up after a restore or rejoin: {cause}"
            )),
        }
        if let Err(error) = slots::save_etc(&self.0.root) {
            problems.push(format!("cannot save /etc for the next image: {error}"));
        }
        let unit = units.state(k3s::UNIT).await;
        let invocation = self.k3s_invocation().await.unwrap_or_default();
        let unit = unit.unwrap_or_else(|error| {
            problems.push(error.to_string());
            UnitState::Inactive
        });
        let restart_pending = k3s.needs_restart(invocation.as_deref());
        let version = cluster.version().await;
        match (unit, &version) {
            (UnitState::Active, Err(error)) => problems.push(error.summary()),
            // Check again: during the request, the drop-ins may have changed and the restart Lease
            // may have been taken.
            (UnitState::Active, Ok(_)) if !k3s.needs_restart(invocation.as_deref()) => {
                cluster.end_restart_turn(&self.0.name).await;
            }
            (UnitState::Activating | UnitState::Failed, _) => {
                let reason = self.recent_k3s_exit_reason().await;
                problems.extend(reason.map(|reason| format!("k3s fails to start: {reason}")));
            }
            _ => {}
        }
        let version = version.ok();
        if version.is_some()
            && let Err(TaskError(cause)) = self.note_running_config().await
        {
            problems.push(format!("cannot note the configuration of k3s: {cause}"));
        }
        if !restart_pending {
            self.set_problem(RESTART_DEFERRED, None);
        }
        self.monitor(restart_pending).await;
        if version.is_some() {
            cluster.watch_new_helm_jobs().await;
            self.watch_cluster().await;
        }
        problems.extend(
            self.current_problems()
                .iter()
                .map(|(problem, cause)| format!("{problem}: {cause}")),
        );
        if !state_dir.reserve_space() {
            let path = state_dir.path().display();
            problems.push(format!(
                "{path}: no space to save the state; free some disk space"
            ));
        }
        // Only observations identify the image, so that the health gate has its hash to compare.
        problems.extend(self.0.slots.identify().err());
        Observation {
            boot: self.0.slots.report(),
            k3s: K3sReport {
                unit,
                api: match version {
                    Some(_) => ApiState::Up,
                    None => ApiState::Down,
                },
                version,
            },
            // k3s may have been restarted during the requests.
            restart_pending: k3s.needs_restart(invocation.as_deref())
                && self.k3s_invocation().await.unwrap_or_default() == invocation,
            problems,
        }
    }

    async fn open(&self, values: Vec<(FieldPath, Sealed)>) -> Result<(), Unopenable> {
        let records = self.records();
        let can_decrypt = |(_, sealed): &(FieldPath, Sealed)| records.can_decrypt(sealed);
        match values.into_iter().find(|value| !can_decrypt(value)) {
            Some((field, _)) => Err(Unopenable { field }),
            None => Ok(()),
        }
    }

    async fn perform(
        &self,
        task: &Recorded<pbx::task::Task>,
        lines: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<pbx::task::TaskOutput, TaskFailure> {
        let task = crate::deprecated::task::successor(task, &self.0.root)?;
        Ok(self.perform_task(&task, lines).await?.try_into()?)
    }

    async fn probe(&self, task: &Recorded<pbx::task::Task>) -> Evidence<pbx::task::TaskOutput> {
        probe_released(self, task).await
    }

    async fn lease(&self, call: LeaseCall) -> Result<LeaseReply, LeaseFailure> {
        let reply = self.0.cluster.lease(&self.0.name, &call).await;
        reply.map_err(|error| LeaseFailure {
            why: error.to_string().into(),
        })
    }
}

impl port::Store<pbx::Agent> for Node<'_> {
    async fn store(&mut self, durable: Arc<Durable>) -> Result<(), StoreFailure> {
        crash_point!("store.begins");
        let stored = self.records().store(&durable);
        crash_point!("store.done");
        stored.map_err(|error| StoreFailure {
            message: error.to_string(),
        })
    }
}

impl Signer for Node<'_> {
    fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        self.records().sign(key, bytes)
    }
}

#[cfg(test)]
mod tests;
