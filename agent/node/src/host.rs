//! The node itself: does the engine's tasks, and says how things are. What a task means stands at its type, [`Task`].
//!
//! Nothing is decided here, and nothing tried twice. Each task may be done again after a crash at any point of it, so each of
//! its effects is looked for before it is had.
//!
//! - [`systemd`]: units, over D-Bus.
//! - [`programs`]: the agent's own programs, and the timer that puts the one before back.
//! - `k3s`: the files that k3s reads.
//! - `service`: configuring and restarting k3s; `join`: settings that a joining server must share.
//! - `backups`: the Secret that configures k3s's uploads; `monitor`: snapshots, disk space and certificates.
//! - `drain`: the tasks of `node.drain`.
//! - `retention`: which old snapshots and datastores are deleted.
//! - `operations`: what changes a whole cluster or what a node boots, out of the next three and the API.
//! - `datastore`: the cluster's state on the node, its snapshots, restores of it.
//! - `bucket`: where snapshots are kept besides.
//! - [`slots`]: the images that can be booted, and the way back; `efi`: the firmware's variables.
//! - `cluster`: the Kubernetes API of the node's own k3s.
//! - `boot`: what was booted.
//! - `diagnose`: what is collected when a fault is looked for.
//! - [`download`]: what is fetched that is not the portal's.
//! - `log`: the logs of operations.

mod backups;
mod boot;
mod bucket;
mod cluster;
mod datastore;
mod diagnose;
pub mod download;
mod drain;
mod efi;
mod join;
mod k3s;
mod log;
mod monitor;
mod operations;
pub mod programs;
mod retention;
mod service;
pub mod slots;
pub mod systemd;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::journal::Recorded;
use agent_core::machine::{
    Evidence, FieldPath, KeyHandle, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::pbx::Agent;
use agent_core::pbx::diagnostics::without_secret;
use agent_core::pbx::durable::Durable;
use agent_core::pbx::facts::Observation;
use agent_core::pbx::k3s::{Value, secrets};
use agent_core::pbx::lease::{LeaseCall, LeaseReply};
use agent_core::pbx::task::{KeySlot, Secrets, Task, TaskOutput};
use agent_core::port::{self, Clock as _};
use agent_drive::files::{Durability, Root, replace};
use agent_drive::http_portal::Signer;
use agent_drive::{NodeClock, crash_point};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, ClusterId, NodeName, ServerId};
use protocol::pbx::enroll::{BootstrapSecrets, EnrollResponse};
use protocol::pbx::operation::DrainOptions;
use protocol::pbx::sync::{ApiState, BootReport, K3sReport, UnitState};
use protocol::seal::{Sealed, seal};
use protocol::sign::{Signature, rotation_proof_bytes};
use rand::rngs::{StdRng, SysError, SysRng};
use rand::{SeedableRng as _, TryRng as _};
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use self::cluster::Cluster;
use self::datastore::{Datastore, Tell};
use self::download::{DownloadRefused, Downloads, causes};
use self::k3s::K3sFiles;
use self::log::OperationLog;
use self::programs::Programs;
use self::slots::Slots;
use self::systemd::{UnitRefused, Units};
use crate::config::{self, Config};
use crate::records::Records;
use crate::server_id::Binding;
use crate::state::{Found, StateFolder};

const BOOTSTRAP: &str = "bootstrap.json";

/// Where the provider says the server's number (ENR-2).
const METADATA: &str = "http://169.254.169.254/hetzner/v1/metadata/instance-id";

/// k3s goes through its manifests every 15 s; after so long it has since the last `.skip`, in seconds.
const MANIFESTS_PASS_SECONDS: u64 = 17;
const RESTART_WAITS: &str = "the k3s restart is waiting";

/// A node under an agent. A copy is another handle to the same.
#[derive(Clone)]
pub struct Node<'a>(Arc<Parts<'a>>);

struct Parts<'a> {
    root: Root,
    folder: &'a StateFolder,
    records: Mutex<Records<'a>>,
    cluster_id: ClusterId,
    name: NodeName,
    metadata_url: String,
    boot: BootReport,
    agent_version: AgentVersion,
    /// What was wrong from the start on.
    problems: Vec<String>,
    /// Problems that come and go, with their causes.
    current_problems: Mutex<BTreeMap<&'static str, String>>,
    units: Units,
    downloads: Downloads,
    programs: Programs,
    k3s: K3sFiles,
    datastore: Datastore,
    slots: Slots,
    cluster: Cluster,
    /// k3s has gone through its manifests since the last `.skip`.
    manifests_passed: AtomicBool,
    private_ca: Option<backups::PrivateCa>,
    monitor: monitor::Monitor,
}

/// Why a node cannot be taken over.
#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    /// systemd does not answer.
    #[error(transparent)]
    Units(#[from] UnitRefused),
    /// Nothing can be fetched.
    #[error(transparent)]
    Downloads(#[from] DownloadRefused),
}

/// A task that was not done, in words.
struct Undone(String);

impl<E: std::error::Error> From<E> for Undone {
    fn from(error: E) -> Self {
        Self(causes(&error))
    }
}

fn undone(why: &str) -> Undone {
    Undone(why.to_owned())
}

impl<'a> Node<'a> {
    /// Takes a node over, for the agent of this version. `problems` are those that its records had.
    ///
    /// # Errors
    /// When systemd does not answer, or nothing can be fetched.
    pub async fn open(
        root: &Root,
        folder: &'a StateFolder,
        records: Records<'a>,
        problems: Vec<String>,
        config: &Config,
        agent_version: AgentVersion,
        downloads: Downloads,
    ) -> Result<Self, NotReady> {
        let (boot, unknown) = boot::report(root);
        Ok(Self(Arc::new(Parts {
            root: root.clone(),
            folder,
            records: Mutex::new(records),
            cluster_id: config.agent.cluster_id.clone(),
            name: config.agent.node_name.clone(),
            metadata_url: (config.metadata_url.clone()).unwrap_or_else(|| METADATA.to_owned()),
            slots: Slots::of(root, boot.entry.clone()),
            boot,
            agent_version,
            problems: problems.into_iter().chain(unknown).collect(),
            current_problems: Mutex::default(),
            units: Units::of(root).await?,
            downloads,
            programs: Programs::of(root),
            k3s: K3sFiles::of(root),
            datastore: Datastore::of(root),
            cluster: Cluster::of(root),
            manifests_passed: AtomicBool::new(false),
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
    /// When the metadata service gives no ID.
    pub async fn verify_server(&self) -> Result<Binding, String> {
        let id = self.read_server_id().await.map_err(|Undone(cause)| cause);
        self.set_problem("cannot verify the server ID", id.clone().err());
        let (last_seen, stored) = (id?, Binding::read(&self.0.root));
        let binding = Binding {
            enrolled: stored.map_or(last_seen, |it| it.enrolled),
            last_seen,
        };
        if stored != Some(binding)
            && let Err(error) = binding.write(self.0.folder)
        {
            tracing::warn!("cannot store the server ID: {error}");
        }
        Ok(binding)
    }

    async fn read_server_id(&self) -> Result<ServerId, Undone> {
        let url = &self.0.metadata_url;
        let text = self.0.downloads.word(url).await?;
        text.parse().map(ServerId).map_err(|_| {
            Undone(protocol::text::printable(&format!(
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

    /// The run of k3s that is under way.
    async fn k3s_run(&self) -> Result<Option<String>, UnitRefused> {
        self.0.units.run_of(k3s::UNIT).await
    }

    async fn done(&self, task: &Recorded<Task>, tell: Tell<'_>) -> Result<TaskOutput, Undone> {
        let Parts {
            folder,
            units,
            programs,
            k3s,
            slots,
            cluster,
            ..
        } = &*self.0;
        match &**task {
            Task::MakeKeys(slot) => return self.make_keys(*slot),
            Task::PromoteKeys { new, taken } => {
                // One that is gone needs no keys.
                let answer = self.bootstrap().ok();
                let answer = answer.iter().flat_map(EnrollResponse::sealed_values);
                let kept: Vec<&Sealed> = answer.map(|(_, sealed)| sealed).chain(taken).collect();
                let mut records = self.records();
                if !records.holds(new) {
                    let key = new.signing.key_id();
                    return Err(Undone(format!("there is no key {key} on this node")));
                }
                records.forget_keys_before(new, &kept)?;
                crash_point!("keys.promoted");
            }
            Task::ReadServerId => {
                let id = self.read_server_id().await?;
                Binding {
                    enrolled: id,
                    last_seen: id,
                }
                .write(folder)?;
                return Ok(TaskOutput::ServerId(id));
            }
            Task::StoreBootstrap(answer) => {
                let (mut file, _) = folder.record(BOOTSTRAP)?;
                file.write(&serde_json::value::to_raw_value(&**answer)?)?;
                crash_point!("enroll.answer.kept");
            }
            Task::DropToken => {
                let path = self.0.root.path(config::PATH);
                // Behind a link the token would stay where the link leads.
                let path = fs::canonicalize(&path).unwrap_or(path);
                let text = fs::read_to_string(&path).map_err(|error| in_file(&path, &error))?;
                let without = config::without_token(&text)?;
                if without != text {
                    replace(&path, 0o600, without.as_bytes(), Durability::PowerLoss)
                        .map_err(|error| in_file(&path, &error))?;
                }
                crash_point!("enroll.token.dropped");
            }
            Task::WriteK3sConfig => self.configure_k3s().await?,
            Task::StartK3s => {
                if !k3s.are_written() {
                    return Err(undone("k3s is not configured yet"));
                }
                units.enable(k3s::UNIT).await?;
                crash_point!("k3s.enabled");
                units.start(k3s::UNIT).await?;
                crash_point!("k3s.started");
            }
            Task::RestartK3s => return self.restart_k3s().await,
            Task::WaitApi => {
                self.wait_for_api(tell).await;
                k3s.end_join(self.k3s_run().await?.as_deref())?;
            }
            Task::WriteSecrets(Secrets::Bootstrap) => {
                self.write_secrets(&self.bootstrap()?.secrets, true).await?;
            }
            Task::WriteSecrets(Secrets::Document(secrets)) => {
                self.write_secrets(secrets, false).await?;
                // Failed upkeep is reported, but must not hold up the add-ons.
                let failure = cluster.reconcile_editors().await.err();
                self.set_problem(
                    "cannot update the edit role",
                    failure.map(|it| it.summary()),
                );
                let failure = cluster.supervise_helm_jobs().await.err();
                self.set_problem("cannot retry Helm jobs", failure.map(|it| it.summary()));
            }
            Task::WriteDropIns(wanted) => {
                k3s.write_drop_ins(wanted, self.k3s_run().await?.as_deref())?;
                let restart_pending = k3s.are_unread_by(self.k3s_run().await?.as_deref());
                return Ok(TaskOutput::DropIns { restart_pending });
            }
            Task::LetGoOfManifests(addons) => {
                let passed = &self.0.manifests_passed;
                if k3s.let_go(addons)? {
                    passed.store(false, Ordering::Relaxed);
                }
                // Beneath another root no k3s runs that could go through them.
                let is_read = !addons.is_empty() && self.0.root.is_system_root();
                if is_read && !passed.load(Ordering::Relaxed) {
                    wait(Duration::from_secs(MANIFESTS_PASS_SECONDS)).await;
                    passed.store(true, Ordering::Relaxed);
                }
            }
            Task::FetchProgram(program) => programs.fetch(program, &self.0.downloads).await?,
            Task::CheckProgram(version) => programs.check(version).await?,
            Task::KeepProgram => programs.keep()?,
            Task::ArmRollback { version, after_ms } => {
                programs.arm(version, *after_ms, folder, units).await?;
            }
            Task::SwapPrograms(sha256) => programs.swap(*sha256)?,
            Task::CommitProgram => programs.commit(folder, units).await?,
            Task::LookAtAddons(look) => {
                let seen = cluster.look_at_addons(look).await?;
                return Ok(TaskOutput::AddonsSeen(Box::new(seen)));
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
                for doomed in objects {
                    cluster.delete_object(doomed).await?;
                }
            }
            Task::EnsureAccount(account) => cluster.ensure_account(account).await?,
            Task::RequestToken {
                account,
                lifetime_seconds,
                seal_to,
            } => {
                let token = cluster.token_of(account, *lifetime_seconds).await?;
                return Ok(TaskOutput::TokenIssued {
                    token: seal(seal_to, token.text.expose(), &mut chance()?),
                    lifetime_seconds: token.lifetime_seconds,
                });
            }
            Task::SealKubeconfig { token, recipient } => {
                let token = self.records().open_sealed(token);
                let token = token.ok_or_else(|| undone("the token cannot be decrypted"))?;
                let kubeconfig = cluster.kubeconfig_of(&token, &self.0.name).await?;
                let sealed = seal(recipient, kubeconfig.expose(), &mut chance()?);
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
                return Ok(TaskOutput::Collected(diagnose::collect(&self.0).await));
            }
            Task::Cordon(node) => return self.cordon(task, node).await,
            Task::Evict(node) => {
                let left = self
                    .drain(task, node, DrainOptions::default(), tell)
                    .await?;
                return Ok(TaskOutput::Evicted {
                    left: left.into_keys().collect(),
                });
            }
            Task::Drain(node, options) if options.uncordon => {
                return self.preview_drain(node, *options).await;
            }
            Task::Drain(node, options) => {
                let left = drain::with_reasons(&self.drain(task, node, *options, tell).await?);
                left.iter().for_each(|pod| tell(pod));
                return Ok(TaskOutput::Evicted { left });
            }
            Task::Uncordon(node) => cluster.uncordon(node).await?,
            Task::ConfirmGone { node, silent_ms } => {
                let uid = cluster
                    .silent(node, Duration::from_millis(*silent_ms))
                    .await?;
                return Ok(TaskOutput::Gone { uid });
            }
            Task::DeleteNode { node, uid } => cluster.forget(node, uid).await?,
            Task::ForgetStaleNodes { grace_ms } => {
                let grace = Duration::from_millis(*grace_ms);
                let forgotten = cluster.forget_silent(&self.0.name, grace).await?;
                return Ok(TaskOutput::NodesForgotten(forgotten));
            }
            Task::StopK3s(what_for) => self.stop_k3s(what_for, tell).await?,
            Task::SaveSnapshot { name } => return self.save_snapshot(name, tell).await,
            Task::ConfirmSnapshot { name, s3 } => return self.confirm_snapshot(name, s3).await,
            Task::ResetRestore { snapshot, source } => {
                self.reset(task, snapshot, source, tell).await?;
            }
            Task::ListBucket(access) => return self.list_bucket(access).await,
            Task::ClearDatastore(params) => self.clear_datastore(task, params, tell).await?,
            Task::InspectNode => return self.inspect().await,
            Task::FetchImage(image) => slots.fetch(image, &self.0.downloads).await?,
            Task::StageSlot { image, keep } => self.stage(image, keep).await?,
            Task::Reboot {
                entry,
                return_after_ms,
            } => return self.reboot(task, entry, *return_after_ms).await,
            Task::CheckHealth => return self.health().await,
            Task::Commit { entry } => {
                return Ok(TaskOutput::Booted(slots.keep(entry, units).await?));
            }
        }
        Ok(TaskOutput::Plain)
    }

    fn make_keys(&self, slot: KeySlot) -> Result<TaskOutput, Undone> {
        let mut records = self.records();
        match slot {
            KeySlot::First => {
                let handle = match records.first_keys() {
                    Some(handle) => handle,
                    None => records.add_keys(drawn()?, drawn()?)?,
                };
                crash_point!("keys.made");
                Ok(TaskOutput::Keys {
                    handle,
                    proof: None,
                })
            }
            KeySlot::Next { old } => {
                let Some(kept) = records.keys_of(&old) else {
                    let key = old.key_id();
                    return Err(Undone(format!("there is no key {key} on this node")));
                };
                // Others that wait there are of a rotation that came to nothing.
                records.forget_keys_after(&kept)?;
                let handle = records.add_keys(drawn()?, drawn()?)?;
                crash_point!("keys.made");
                let proof = records.sign(&handle, &rotation_proof_bytes(&old, &handle.signing));
                Ok(TaskOutput::Keys { handle, proof })
            }
        }
    }

    /// The answer to the enrollment, as it was kept.
    fn bootstrap(&self) -> Result<EnrollResponse, Undone> {
        match self.0.folder.record(BOOTSTRAP)?.1 {
            Found::Whole(record) | Found::Previous { record, .. } => read(&record),
            Found::Nothing => Err(undone("there is no bootstrap.json")),
            Found::Lost { lost, .. } => Err(Undone(format!("bootstrap.json: {lost}"))),
        }
    }

    async fn write_secrets(&self, of: &BootstrapSecrets, is_enrolling: bool) -> Result<(), Undone> {
        let settings = self.upload_settings(&of.s3, is_enrolling).await?;
        for mut secret in secrets(&self.0.cluster_id, of) {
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

fn read(record: &RawValue) -> Result<EnrollResponse, Undone> {
    serde_json::from_str(record.get()).map_err(|why| Undone(format!("bootstrap.json: {why}")))
}

fn in_file(path: &Path, error: &io::Error) -> Undone {
    Undone(format!("{}: {error}", path.display()))
}

/// Bytes that nobody can guess.
///
/// # Errors
/// When the system has none.
pub fn drawn<const N: usize>() -> Result<[u8; N], SysError> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes)?;
    Ok(bytes)
}

/// For sealing: unguessable, and never at its end.
fn chance() -> Result<StdRng, SysError> {
    Ok(StdRng::from_seed(drawn()?))
}

#[expect(
    clippy::disallowed_methods,
    reason = "what is waited for tells nobody: k3s's own pace, and an API that comes up"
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

/// The hash of a file of any size.
fn hash_of(file: &Path) -> io::Result<Sha256Hex> {
    let mut open = File::open(file)?;
    let (mut hash, mut piece) = (Sha256::new(), vec![0; 64 * 1024]);
    loop {
        match open.read(&mut piece)? {
            0 => return Ok(Sha256Hex::from_bytes(hash.finalize().into())),
            read => hash.update(&piece[..read]),
        }
    }
}

impl port::Host<Agent> for Node<'_> {
    async fn observe(&self) -> Observation {
        let Parts {
            units,
            k3s,
            cluster,
            folder,
            ..
        } = &*self.0;
        let mut problems = self.0.problems.clone();
        if let Err(error) = slots::remove_failed_image(&self.0.root) {
            problems.push(format!("cannot clean up after an upgrade: {error}"));
        }
        let unit = units.state(k3s::UNIT).await;
        let run = self.k3s_run().await.unwrap_or_default();
        let unit = unit.unwrap_or_else(|refused| {
            problems.push(refused.to_string());
            UnitState::Inactive
        });
        let restart_pending = k3s.are_unread_by(run.as_deref());
        let version = cluster.version().await;
        match (unit, &version) {
            (UnitState::Active, Err(error)) => problems.push(error.summary()),
            // Read again: the drop-ins may have changed, and the turn been taken, during the request.
            (UnitState::Active, Ok(_)) if !k3s.are_unread_by(run.as_deref()) => {
                cluster.end_restart_turn(&self.0.name).await;
            }
            _ => {}
        }
        let version = version.ok();
        if !restart_pending {
            self.set_problem(RESTART_WAITS, None);
        }
        self.monitor(restart_pending).await;
        if version.is_some() {
            cluster.watch_new_helm_jobs().await;
        }
        problems.extend(
            self.current_problems()
                .iter()
                .map(|(problem, cause)| format!("{problem}: {cause}")),
        );
        if !folder.keep_reserve() {
            let path = folder.path().display();
            problems.push(format!(
                "{path}: no space to save the state; free some disk space"
            ));
        }
        Observation {
            boot: self.0.boot.clone(),
            k3s: K3sReport {
                unit,
                api: match version {
                    Some(_) => ApiState::Up,
                    None => ApiState::Down,
                },
                version,
            },
            // k3s may have been restarted during the requests.
            restart_pending: k3s.are_unread_by(run.as_deref())
                && self.k3s_run().await.unwrap_or_default() == run,
            problems,
        }
    }

    async fn open(&self, values: Vec<(FieldPath, Sealed)>) -> Result<(), Unopenable> {
        let records = self.records();
        let opens = |(_, sealed): &(FieldPath, Sealed)| records.opens(sealed);
        match values.into_iter().find(|value| !opens(value)) {
            Some((field, _)) => Err(Unopenable { field }),
            None => Ok(()),
        }
    }

    async fn perform(
        &self,
        task: &Recorded<Task>,
        lines: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<TaskOutput, TaskFailure> {
        let mut log = OperationLog::of(self.0.folder.path(), task.record(), lines);
        log.tell("begins");
        // What k3s says may hold a token.
        let mut tell = |line: &str| log.tell(&without_secret(LogLine::new(line)));
        let done = self.done(task, &mut tell).await;
        // D-Bus, k3s and the network may stop before the agent does. The task then resumes after the reboot.
        if done.is_err() && systemd::is_shutting_down(&self.0.root).await {
            log.tell("interrupted by a shutdown");
            return std::future::pending().await;
        }
        log.tell(match &done {
            Ok(_) => "done",
            Err(Undone(why)) => why,
        });
        done.map_err(|Undone(message)| TaskFailure {
            message,
            log_tail: log.tail(),
        })
    }

    async fn probe(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        self.evidence_of(task).await
    }

    async fn lease(&self, call: LeaseCall) -> Result<LeaseReply, LeaseFailure> {
        let answered = self.0.cluster.lease(&self.0.name, &call).await;
        answered.map_err(|refused| LeaseFailure {
            why: refused.to_string().into(),
        })
    }
}

impl port::Store<Agent> for Node<'_> {
    async fn store(&mut self, durable: Arc<Durable>) -> Result<(), StoreFailure> {
        crash_point!("store.begins");
        let stored = self.records().store(&durable);
        crash_point!("store.done");
        stored.map_err(|unusable| StoreFailure {
            message: unusable.to_string(),
        })
    }
}

impl Signer for Node<'_> {
    fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        self.records().sign(key, bytes)
    }
}
