//! A simulated server. This module holds its state and dispatches tasks; each task family has a
//! submodule.
//!
//! [`SimHost::begin`] returns a task's duration, and [`SimHost::finish`] performs it.
//! [`SimHost::interrupt`] simulates a crash in between by performing only some of the task's
//! durable effects ([`Interruption`]). [`SimHost::probe`] reports the evidence that is left
//! (OPS-4).

mod access;
mod binaries;
mod checkpoint;
mod costs;
pub(crate) mod damage;
mod datastore;
mod effects;
mod fence;
mod identity;
mod injection;
mod log;
mod nodes;
mod objects;
pub(crate) mod outcome;
mod service;
mod slots;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::internal::pbx::{FIRST_START_MS, Task, TaskOutput};
use agent_core::journal::{StepRecord, Work};
use agent_core::machine::{
    Evidence, FieldPath, KeyHandle, LeaseFailure, LogLine, TaskFailure, Unopenable,
};
use agent_core::pbx::addon::observed::Fingerprint;
use agent_core::pbx::diagnostics::{self, Section};
use agent_core::pbx::facts::Observation;
use agent_core::pbx::lease::{LeaseCall, LeaseReply};
use agent_core::pbx::task::{DropIns, KeySlot, Secrets};
use agent_core::time::Monotonic;
use litemap::LiteMap;
use protocol::id::{
    AddonName, AgentVersion, ClusterId, EntryName, NodeName, OperationId, ServerId, SnapshotName,
};
use protocol::pbx::enroll::{BootstrapSecrets, EnrollResponse, FirstManifest};
use protocol::pbx::operation::Step;
use protocol::pbx::sync::{BootReport, K3sReport, UnitState};
use protocol::seal::Sealed;
use protocol::sign::Signature;
use protocol::verified::ReleaseKeys;
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use scenario::internal::K3sFault;
use sha2::{Digest as _, Sha256};

#[doc(hidden)]
pub use self::binaries::ProgramKeys;
pub use self::binaries::{Defect, Defects};
pub use self::costs::{Costs, TaskOverrides};
pub use self::effects::{CrashScope, Interruption};

use self::binaries::Binaries;
use self::checkpoint::Checkpoint;
use self::effects::{EffectCounter, TaskError};
use self::injection::InjectedTaskFault;
use self::log::Logs;
use self::slots::{RebootEvidence, Slots};
use crate::addons::{self};
use crate::cluster::{ApiDown, Data, SimCluster};
use crate::faults::NodeFaults;
use crate::sealing::SealingKey;
use crate::signing::NodeKey;

pub use crate::deprecated::in_host::*;
#[expect(clippy::disallowed_types, reason = "released path")]
pub use crate::deprecated::tasks::TaskOutcome;

/// The fixed properties of a server.
#[derive(Debug, Clone)]
pub struct Server {
    pub node: NodeName,
    pub cluster: ClusterId,
    /// The fault rules that apply to the server.
    pub faults: NodeFaults,
    /// The server's ID at the cloud provider.
    pub id: ServerId,
    /// The image that the server first boots.
    pub boot: BootReport,
    pub k3s_version: String,
    /// The durations of tasks.
    pub costs: Arc<Costs>,
    /// The seed of the server's keys.
    pub key_seed: u64,
    /// The version of the preinstalled agent.
    pub agent_version: AgentVersion,
    /// Built-in defects.
    pub quirks: Arc<Quirks>,
}

/// Defects of a server, or of the images and binaries on it. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quirks {
    /// Boot entries on which no Deployment ever becomes available.
    pub sick: Vec<EntryName>,
    /// Whether EFI variables fail to persist.
    pub forgets_variables: bool,
    /// Defective agent binaries.
    pub programs: Defects,
}

/// A simulated server.
#[derive(Debug)]
pub struct SimHost {
    server: Server,
    cluster: Arc<Mutex<SimCluster>>,
    keys: Vec<Keys>,
    keys_generated: u64,
    /// A cache of the last decrypted secrets. They are rewritten periodically (SYNC-3), and
    /// decryption is a node's most expensive work.
    decrypted: Vec<identity::Decrypted>,
    bootstrap: Option<Bootstrap>,
    token_dropped: bool,
    k3s_configured: bool,
    /// k3s's drop-ins by name (FILE-16).
    drop_ins: LiteMap<&'static str, String>,
    restart_pending: bool,
    /// The add-ons whose first-start manifest k3s no longer applies (FILE-11).
    skipped_manifests: BTreeSet<AddonName>,
    /// Whether k3s has yet to apply its first-start manifests since it was started.
    manifests_pending: bool,
    k3s: K3s,
    /// Whether systemd starts k3s at boot.
    k3s_enabled: bool,
    /// Counts the starts of k3s.
    invocation: u32,
    k3s_fault: Option<DatastoreFault>,
    /// The state before the latest restore or rejoin, unless that was committed.
    checkpoint: Option<Box<Checkpoint>>,
    damage: Option<Box<damage::Damage>>,
    /// Whether the datastore is that of an etcd cluster of its own. The model still shares the cluster's objects.
    is_separate: bool,
    /// Whether k3s has a datastore here.
    has_datastore: bool,
    /// The server that k3s joins if it has no datastore. Without one, k3s creates a new cluster.
    join_url: Option<String>,
    /// The operations that have moved a datastore aside.
    set_aside: BTreeSet<OperationId>,
    local_snapshots: BTreeMap<SnapshotName, Data>,
    resets: BTreeMap<OperationId, Reset>,
    logs: Logs,
    slots: Slots,
    programs: Binaries,
    last_effects: u32,
    /// The fault injected into the running task.
    fault: Option<InjectedTaskFault>,
    rng_count: u64,
}

/// The parts of `bootstrap.json` that a node reads again (FILE-11). The rest is dropped, since a
/// load generator holds thousands.
#[derive(Debug)]
struct Bootstrap {
    token: Sealed,
    agent_token: Sealed,
    secrets: Arc<BootstrapSecrets>,
    drop_ins: Option<Box<DropIns>>,
    /// Whether the server joins an existing cluster.
    joins: bool,
    /// The first-start manifests that belong to add-ons.
    manifests: Box<[(AddonName, Fingerprint)]>,
}

impl From<&EnrollResponse> for Bootstrap {
    fn from(response: &EnrollResponse) -> Self {
        let manifests = response.manifests.iter();
        Self {
            token: response.k3s.token.clone(),
            agent_token: response.k3s.agent_token.clone(),
            secrets: Arc::new(response.secrets.clone()),
            drop_ins: response.host.as_ref().map(|host| Box::new(host.into())),
            joins: response
                .k3s
                .config
                .get("server")
                .is_some_and(|server| server != ""),
            manifests: manifests
                .filter_map(|it| Some((addon_of(it)?, addons::fingerprint_of(&it.content))))
                .collect(),
        }
    }
}

impl Bootstrap {
    fn sealed(&self) -> [&Sealed; 5] {
        let BootstrapSecrets {
            hcloud_token, s3, ..
        } = &*self.secrets;
        [
            &self.token,
            &self.agent_token,
            hcloud_token,
            &s3.access_key,
            &s3.secret_key,
        ]
    }
}

#[derive(Debug)]
struct Keys {
    handle: KeyHandle,
    signing: NodeKey,
    sealing: SealingKey,
    /// The portal has newer keys. These decrypt only values already stored on the node, not new
    /// ones (SEAL-3).
    is_retired: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum K3s {
    Stopped,
    /// The unit is starting, but the server to join does not respond.
    Joining,
    /// k3s runs with the datastore of a cluster that a restore has replaced.
    Replaced,
    /// k3s has exited, and systemd will start it again.
    Exited {
        restart_at: Monotonic,
    },
    /// The unit is active or about to be. The API responds from `api_at`.
    Up {
        api_at: Monotonic,
    },
}

impl K3s {
    /// Stopping as part of a restart.
    const RESTARTING: Self = Self::Up {
        api_at: Monotonic::from_ms(u64::MAX),
    };
}

/// A fault that k3s has with its current datastore.
#[derive(Debug, Clone, Copy)]
struct DatastoreFault {
    kind: K3sFault,
    /// The invocation of k3s that first used the datastore.
    first_invocation: u32,
}

/// The evidence of a cluster reset: the unit that ran it, and its result file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reset {
    Begun,
    Complete,
}

impl SimHost {
    /// Creates a freshly installed server, with no keys and k3s stopped.
    pub fn new(server: Server, cluster: Arc<Mutex<SimCluster>>) -> Self {
        let programs = Binaries::new(&server.agent_version);
        Self {
            slots: Slots::new(&server.boot, &server.k3s_version),
            server,
            cluster,
            keys: Vec::new(),
            keys_generated: 0,
            decrypted: Vec::new(),
            bootstrap: None,
            token_dropped: false,
            k3s_configured: false,
            drop_ins: LiteMap::new(),
            restart_pending: false,
            skipped_manifests: BTreeSet::new(),
            manifests_pending: false,
            k3s: K3s::Stopped,
            k3s_enabled: false,
            invocation: 0,
            k3s_fault: None,
            checkpoint: None,
            damage: None,
            is_separate: false,
            has_datastore: false,
            join_url: None,
            set_aside: BTreeSet::new(),
            local_snapshots: BTreeMap::new(),
            resets: BTreeMap::new(),
            logs: Logs::default(),
            programs,
            last_effects: 0,
            fault: None,
            rng_count: 0,
        }
    }

    /// The node's current state.
    pub fn observe(&mut self, now: Monotonic) -> Observation {
        let api = self.advance(now);
        self.check_fence();
        self.clean_up_after_restore(now);
        Observation {
            boot: self.slots.report(),
            k3s: K3sReport {
                version: self
                    .k3s_configured
                    .then(|| self.slots.k3s_version().to_owned()),
                unit: match self.k3s {
                    K3s::Stopped => UnitState::Inactive,
                    K3s::Joining | K3s::Replaced | K3s::Exited { .. } => UnitState::Activating,
                    K3s::Up { .. } => UnitState::Active,
                },
                api,
            },
            restart_pending: self.restart_pending,
            problems: Vec::new(),
        }
    }

    /// Checks that all values decrypt with a key that is not retired (SEAL-3).
    ///
    /// # Errors
    /// Names the first field that does not decrypt.
    pub fn open(&mut self, values: &[(FieldPath, Sealed)]) -> Result<(), Unopenable> {
        let secrets = self.open_new(values.iter().map(|(_, sealed)| sealed));
        match values.iter().zip(secrets).find(|(_, it)| it.is_none()) {
            Some(((field, _), _)) => Err(Unopenable {
                field: field.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Signs `bytes`. Returns `None` if the node does not have the key.
    pub fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        let keys = self.keys.iter().find(|keys| keys.handle == *key)?;
        Some(keys.signing.sign(bytes))
    }

    /// Whether the node has this key.
    pub fn holds(&self, key: &KeyHandle) -> bool {
        self.keys.iter().any(|keys| keys.handle == *key)
    }

    /// Whether the enrollment token was removed from the configuration.
    pub fn token_dropped(&self) -> bool {
        self.token_dropped
    }

    /// Reads or writes the leader's Lease (SYNC-6). Fails while the API is down.
    pub fn lease(&mut self, call: &LeaseCall, now: Monotonic) -> Result<LeaseReply, LeaseFailure> {
        self.advance(now);
        let mut cluster = self.cluster();
        let reply = match call {
            LeaseCall::Read => cluster
                .lease(&self.server.node)
                .map(|(lease, servers)| LeaseReply::Read { lease, servers }),
            LeaseCall::Write {
                holder,
                renewed_at,
                over: expected_version,
                ..
            } => cluster
                .write_lease(
                    &self.server.node,
                    holder,
                    *renewed_at,
                    expected_version.as_ref(),
                )
                .map(|written| match written {
                    Some((lease, servers)) => LeaseReply::Written { lease, servers },
                    None => LeaseReply::Conflict,
                }),
        };
        reply.map_err(|error| LeaseFailure {
            why: error.to_string().into(),
        })
    }

    /// The delay in milliseconds before systemd restarts an agent that exited.
    pub fn restart_ms(&self) -> u64 {
        self.server.costs.restart_ms
    }

    /// The duration of a Lease request in milliseconds.
    pub fn lease_cost_ms(&self) -> u64 {
        self.server.costs.api_call_ms
    }

    /// Stops the cluster's API from responding until `until`.
    pub fn pause_api(&self, until: Monotonic) {
        self.cluster().pause(until);
    }

    /// The version of the installed agent binary.
    pub fn agent_version(&self) -> &AgentVersion {
        self.programs.version()
    }

    /// The version that the rollback timer reverted, as recorded on the node (UPD-3).
    pub fn rolled_back_from(&self) -> Option<AgentVersion> {
        self.programs.rolled_back_from()
    }

    /// The defect of the installed agent binary, if any.
    pub fn defect(&self) -> Option<Defect> {
        let hash = self.programs.hash()?;
        self.server.quirks.programs.get(&hash).copied()
    }

    /// Gives agent binaries release keys of their own (UPD-7).
    #[doc(hidden)]
    pub fn set_program_keys(&mut self, keys: Arc<ProgramKeys>) {
        self.programs.keys = Some(keys);
    }

    /// The release keys of the installed agent binary, if it has its own.
    pub(crate) fn release_keys(&self) -> Option<&Arc<ReleaseKeys>> {
        self.programs.keys_of(self.programs.hash())
    }

    /// When the rollback timer fires, if it is armed (UPD-1).
    pub fn rolls_back_at(&self) -> Option<Monotonic> {
        self.programs.fires_at()
    }

    /// Whether an update is uncommitted (pending or rolled back). If so, the rollback timer stops
    /// the agent when it fires.
    pub fn is_on_trial(&self) -> bool {
        self.programs.is_on_trial()
    }

    /// Fires the rollback timer. Returns whether the previous binary was restored, so that the
    /// agent must restart (UPD-2).
    pub fn roll_back(&mut self) -> bool {
        self.programs.fire()
    }

    /// Starts a task and returns its duration in milliseconds. Call [`Self::finish`] after that
    /// time.
    #[doc(hidden)]
    pub fn begin_task(&mut self, record: &StepRecord, task: &Task, now: Monotonic) -> u64 {
        self.advance(now);
        self.fault = self.choose_task_fault(record, task, now);
        let costs = &self.server.costs;
        let cost = match task {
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
            Task::Evict(_) | Task::Drain { .. } | Task::PreviewDrain(..) => costs.evict_ms,
            Task::InspectNode | Task::CheckHealth => 2 * costs.api_call_ms,
            Task::FetchImage(_) => costs.fetch_ms,
            Task::StageSlot { .. } => costs.stage_ms,
            Task::Reboot { .. } | Task::Commit { .. } => costs.file_ms,
        };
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

    /// Appends a line to the log of the task's operation, if it has one.
    fn log_step(&mut self, record: &StepRecord, message: &str) {
        if let Work::Operation { operation, step } = &record.work {
            let line = format!("{step}, attempt {}: {message}", record.attempt);
            self.logs.write(operation, LogLine::new(line));
        }
    }

    /// Applies a task's effects and returns its outcome. A task that the node's state does not
    /// allow fails with a realistic message.
    #[doc(hidden)]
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

    /// The number of durable effects of the last finished task. A crash can occur between any two.
    pub fn last_effects(&self) -> u32 {
        self.last_effects
    }

    /// When the node will reboot into the previous image, unless the upgrade is committed first
    /// (OP-6).
    pub fn image_rollback_at(&self) -> Option<Monotonic> {
        self.slots.rollback_at()
    }

    /// All boot entries, the default entry and the running entry.
    pub fn entries(&self) -> (Vec<EntryName>, EntryName, EntryName) {
        let all = self.slots.entries().cloned().collect();
        (all, self.slots.default().clone(), self.slots.booted().entry)
    }

    /// Simulates a crash during a task, and the recovery. Files keep the effects applied so far.
    /// After a power cut, k3s restarts if it is enabled. Returns the number of durable effects
    /// applied.
    #[doc(hidden)]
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

    /// Simulates a crash between two tasks, and the recovery.
    pub fn crash(&mut self, scope: CrashScope, now: Monotonic) {
        match scope {
            // systemd completes a restart that was already requested.
            CrashScope::Program if self.k3s == K3s::RESTARTING => self.start_k3s(now),
            CrashScope::Program => {}
            CrashScope::Power => {
                self.stop_k3s();
                self.slots.boot(now);
                self.programs.boot(now);
                if self.k3s_enabled {
                    self.start_k3s(now);
                }
            }
        }
    }

    /// Reports the evidence left by an interrupted task, without changing anything (OPS-4).
    #[doc(hidden)]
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
            Task::Reboot { entry, .. } => match self.slots.reboot_evidence(operation, entry) {
                RebootEvidence::NotIssued => Evidence::NotStarted,
                RebootEvidence::Booted(booted) => Evidence::Completed(TaskOutput::Booted(booted)),
                RebootEvidence::Unclear => Evidence::Unclear(
                    "a reboot was about to be issued in this boot, \
                     and no entry is set for one boot"
                        .to_owned(),
                ),
            },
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
                self.programs
                    .fetch(program, &self.server.quirks.programs, effects)?;
                Ok(TaskOutput::Plain)
            }
            Task::CheckProgram(version) => {
                self.programs.check(version, &self.server.quirks.programs)
            }
            Task::KeepProgram => {
                self.programs.back_up(effects)?;
                Ok(TaskOutput::Plain)
            }
            Task::ArmRollback { version, after_ms } => {
                self.programs.arm(version, *after_ms, now, effects)?;
                Ok(TaskOutput::Plain)
            }
            Task::SwapPrograms(sha256) => {
                self.programs.swap(*sha256, effects)?;
                Ok(TaskOutput::Plain)
            }
            Task::CommitProgram => {
                self.programs.commit(effects)?;
                Ok(TaskOutput::Plain)
            }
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
            Task::WaitApi => {
                if self.cluster().is_served_by(&self.server.node) {
                    Ok(TaskOutput::Plain)
                } else {
                    Err(ApiDown.into())
                }
            }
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
            Task::Evict(node) | Task::Drain { node, .. } => self.drain(node, effects),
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

    /// A random number in `[0, 1)`.
    fn random_fraction(&mut self) -> f64 {
        // An `f64` holds 53 bits exactly.
        (self.fork_rng().next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// A new, independent random stream.
    fn fork_rng(&mut self) -> ChaCha20Rng {
        self.rng_count += 1;
        let mut hash = Sha256::new();
        hash.update(b"host chance");
        hash.update(self.server.key_seed.to_le_bytes());
        hash.update(self.rng_count.to_le_bytes());
        ChaCha20Rng::from_seed(hash.finalize().into())
    }

    fn cluster(&self) -> MutexGuard<'_, SimCluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

const NO_CONFIG: &str = "k3s.service failed: there is no config.yaml";
/// The prefix of every simulated cluster token, so that leak checks can search for it.
pub const TOKEN_MARK: &str = "canary-account-token";

/// The Deployments that k3s installs.
const KUBE_SYSTEM: [&str; 3] = ["coredns", "local-path-provisioner", "metrics-server"];

const NO_BOOTSTRAP: &str = "there is no bootstrap.json";

/// The add-on that a first-start manifest belongs to.
fn addon_of(manifest: &FirstManifest) -> Option<AddonName> {
    let name = manifest.name.as_str().strip_prefix("pbx-")?;
    AddonName::new(name.strip_suffix(".yaml")?).ok()
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The operation step that a task belongs to, if any.
fn step(record: &StepRecord) -> Option<Step> {
    match &record.work {
        Work::Operation { step, .. } => Some(*step),
        Work::Enrollment { .. } | Work::Document { .. } | Work::Update { .. } => None,
    }
}

fn operation(record: &StepRecord) -> Option<&OperationId> {
    match &record.work {
        Work::Operation { operation, .. } => Some(operation),
        Work::Enrollment { .. } | Work::Document { .. } | Work::Update { .. } => None,
    }
}

#[cfg(test)]
mod tests;
