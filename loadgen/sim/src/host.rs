//! A simulated server. This module holds its state and dispatches tasks; each task family has a submodule.
//!
//! [`SimHost::begin`] returns a task's duration, and [`SimHost::finish`] performs it. [`SimHost::interrupt`] simulates a crash in
//! between by performing only some of the task's durable effects ([`Leftover`]). [`SimHost::probe`] reports the evidence that is
//! left (OPS-4).

mod access;
mod costs;
mod datastore;
mod effects;
mod identity;
mod log;
mod mishaps;
mod nodes;
mod objects;
mod programs;
mod service;
mod slots;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::journal::{StepRecord, Work};
use agent_core::machine::{
    Evidence, FieldPath, KeyHandle, LeaseFailure, LogLine, TaskFailure, Unopenable,
};
use agent_core::pbx::addon::observed::Fingerprint;
use agent_core::pbx::diagnostics::{self, Section};
use agent_core::pbx::facts::Observation;
use agent_core::pbx::lease::{LeaseCall, LeaseReply};
use agent_core::pbx::task::{DropIns, KeySlot, Secrets, Task, TaskOutput};
use agent_core::time::Monotonic;
use litemap::LiteMap;
use protocol::id::{
    AddonName, AgentVersion, ClusterId, EntryName, NodeName, OperationId, ServerId, SnapshotName,
};
use protocol::pbx::enroll::{BootstrapSecrets, EnrollResponse, FirstManifest};
use protocol::pbx::operation::Step;
use protocol::pbx::sync::{BootReport, K3sReport, UnitState};
use protocol::seal::{Sealed, SealingSecretKey, Secret};
use protocol::sign::Signature;
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use sha2::{Digest as _, Sha256};

pub use self::costs::{Costs, Said};
pub use self::effects::{Fall, Leftover};
pub use self::programs::{Defect, Defects};

use self::effects::{Effects, Undone};
use self::log::Logs;
use self::mishaps::Mishap;
use self::programs::Programs;
use self::slots::{Reboot, Slots};
use crate::addons::{self};
use crate::cluster::{ApiDown, Data, SimCluster};
use crate::faults::NodeFaults;
use crate::signing::NodeKey;

/// What is fixed about a server.
#[derive(Debug, Clone)]
pub struct Server {
    /// Its name.
    pub node: NodeName,
    /// The name of its cluster.
    pub cluster: ClusterId,
    /// What goes wrong at it.
    pub faults: NodeFaults,
    /// Its number at the provider.
    pub id: ServerId,
    /// What was booted.
    pub boot: BootReport,
    /// The version of its k3s.
    pub k3s_version: String,
    /// How long things take on it.
    pub costs: Arc<Costs>,
    /// What its keys are made from.
    pub key_seed: u64,
    /// The agent program that it came with.
    pub agent_version: AgentVersion,
    /// What is wrong with it.
    pub quirks: Arc<Quirks>,
}

/// What is wrong with a server, or with images and programs on it. By default nothing is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quirks {
    /// Boot entries on which no Deployment ever becomes available.
    pub sick: Vec<EntryName>,
    /// It forgets the EFI variables that are written.
    pub forgets_variables: bool,
    /// Agent programs that are not as they should be.
    pub programs: Defects,
}

/// How a task ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// The agent hears what it came to.
    Told(Result<TaskOutput, TaskFailure>),
    /// The node went down with the agent on it, and comes back.
    WentDown,
}

/// A simulated server.
#[derive(Debug)]
pub struct SimHost {
    server: Server,
    cluster: Arc<Mutex<SimCluster>>,
    keys: Vec<Keys>,
    keys_made: u64,
    /// What was opened last: it is written again and again (SYNC-3), and opening is dearer than all else that a node does.
    opened: Vec<(Sealed, Arc<Secret>)>,
    bootstrap: Option<Bootstrap>,
    token_dropped: bool,
    k3s_configured: bool,
    /// k3s's drop-ins, each by its name (FILE-16).
    drop_ins: LiteMap<&'static str, String>,
    restart_pending: bool,
    /// The add-ons whose first-start manifest k3s has let go of (FILE-11).
    let_go: BTreeSet<AddonName>,
    /// k3s was started, and has not applied its first-start manifests since.
    owes_manifests: bool,
    k3s: K3s,
    /// systemd starts k3s at boot.
    k3s_enabled: bool,
    /// Whether k3s has a datastore here.
    has_datastore: bool,
    /// The server that a k3s without a datastore joins; it founds a cluster otherwise.
    joins: Option<String>,
    /// Datastores that were set aside, by the operation.
    set_aside: BTreeSet<OperationId>,
    local: BTreeMap<SnapshotName, Data>,
    resets: BTreeMap<OperationId, Reset>,
    logs: Logs,
    slots: Slots,
    programs: Programs,
    last_effects: u32,
    /// What goes wrong with the task under way.
    mishap: Option<Mishap>,
    drawn: u64,
}

/// Of `bootstrap.json` what a node looks at again (FILE-11): a thousand of them are a load generator's, each with its own.
#[derive(Debug)]
struct Bootstrap {
    token: Sealed,
    agent_token: Sealed,
    secrets: Arc<BootstrapSecrets>,
    drop_ins: Option<Box<DropIns>>,
    /// The first-start manifests that are an add-on's.
    manifests: Box<[(AddonName, Fingerprint)]>,
}

impl From<&EnrollResponse> for Bootstrap {
    fn from(answer: &EnrollResponse) -> Self {
        let manifests = answer.manifests.iter();
        Self {
            token: answer.k3s.token.clone(),
            agent_token: answer.k3s.agent_token.clone(),
            secrets: Arc::new(answer.secrets.clone()),
            drop_ins: answer.host.as_ref().map(|host| Box::new(host.into())),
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
        let (token, agent_token) = (&self.token, &self.agent_token);
        [
            token,
            agent_token,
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
    sealing: SealingSecretKey,
    /// The portal knows later ones. These open what the node keeps, and nothing that comes (SEAL-3).
    is_retired: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum K3s {
    Stopped,
    /// The unit is starting: the server that it is to join does not answer.
    Joining,
    /// The unit is active or will be in a moment; the API answers from then on.
    Up {
        api_at: Monotonic,
    },
}

impl K3s {
    /// Stopping, to be started right away.
    const RESTARTING: Self = Self::Up {
        api_at: Monotonic::from_ms(u64::MAX),
    };
}

/// What a node shows of a cluster reset: the unit that ran it, and its result file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reset {
    Begun,
    Complete,
}

impl SimHost {
    /// A server that was just installed: no keys, no k3s that runs.
    pub fn new(server: Server, cluster: Arc<Mutex<SimCluster>>) -> Self {
        let programs = Programs::new(&server.agent_version);
        Self {
            slots: Slots::new(&server.boot, &server.k3s_version),
            server,
            cluster,
            keys: Vec::new(),
            keys_made: 0,
            opened: Vec::new(),
            bootstrap: None,
            token_dropped: false,
            k3s_configured: false,
            drop_ins: LiteMap::new(),
            restart_pending: false,
            let_go: BTreeSet::new(),
            owes_manifests: false,
            k3s: K3s::Stopped,
            k3s_enabled: false,
            has_datastore: false,
            joins: None,
            set_aside: BTreeSet::new(),
            local: BTreeMap::new(),
            resets: BTreeMap::new(),
            logs: Logs::default(),
            programs,
            last_effects: 0,
            mishap: None,
            drawn: 0,
        }
    }

    /// What the node shows now.
    pub fn observe(&mut self, now: Monotonic) -> Observation {
        let api = self.pass_time(now);
        Observation {
            boot: self.slots.report(),
            k3s: K3sReport {
                version: (self.k3s_configured).then(|| self.slots.k3s_version().to_owned()),
                unit: match self.k3s {
                    K3s::Stopped => UnitState::Inactive,
                    K3s::Joining => UnitState::Activating,
                    K3s::Up { .. } => UnitState::Active,
                },
                api,
            },
            restart_pending: self.restart_pending,
            problems: Vec::new(),
        }
    }

    /// Whether all of these open with a key that the portal may know; the first that does not is named (SEAL-3).
    ///
    /// # Errors
    /// With the field of the first that does not open.
    pub fn open(&mut self, values: &[(FieldPath, Sealed)]) -> Result<(), Unopenable> {
        let mut opened = Vec::with_capacity(values.len());
        for (field, sealed) in values {
            let Some(secret) = self.open_by(sealed, |keys| !keys.is_retired) else {
                return Err(Unopenable {
                    field: field.clone(),
                });
            };
            opened.push((sealed.clone(), secret));
        }
        self.opened = opened;
        Ok(())
    }

    /// Signs with a key that a task made; none if there is no such key on the node.
    pub fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        let keys = self.keys.iter().find(|keys| keys.handle == *key)?;
        Some(keys.signing.sign(bytes))
    }

    /// Whether a key that a task made is on the node.
    pub fn holds(&self, key: &KeyHandle) -> bool {
        self.keys.iter().any(|keys| keys.handle == *key)
    }

    /// Whether the token is gone from the configuration.
    pub fn token_dropped(&self) -> bool {
        self.token_dropped
    }

    /// What the API says about the Lease (SYNC-6).
    ///
    /// # Errors
    /// While the API is down.
    pub fn lease(&mut self, call: &LeaseCall, now: Monotonic) -> Result<LeaseReply, LeaseFailure> {
        self.pass_time(now);
        let mut cluster = self.cluster();
        let reply = match call {
            LeaseCall::Read => cluster
                .lease(&self.server.node)
                .map(|(lease, servers)| LeaseReply::Read { lease, servers }),
            LeaseCall::Write {
                holder,
                renewed_at,
                over,
                ..
            } => cluster
                .write_lease(&self.server.node, holder, *renewed_at, over.as_ref())
                .map(|written| match written {
                    Some((lease, servers)) => LeaseReply::Written { lease, servers },
                    None => LeaseReply::Conflict,
                }),
        };
        reply.map_err(|down| LeaseFailure {
            why: down.to_string().into(),
        })
    }

    /// How long its agent is away that has ended by itself, in milliseconds.
    pub fn restart_ms(&self) -> u64 {
        self.server.costs.restart_ms
    }

    /// What a question about the Lease costs in milliseconds.
    pub fn lease_cost_ms(&self) -> u64 {
        self.server.costs.api_call_ms
    }

    /// The API of its cluster answers nobody until then.
    pub fn pause_api(&self, until: Monotonic) {
        self.cluster().pause(until);
    }

    /// The agent program that is started next, or runs.
    pub fn agent_version(&self) -> &AgentVersion {
        self.programs.version()
    }

    /// The version that the rollback timer has put back, as the node has noted it (UPD-3).
    pub fn rolled_back_from(&self) -> Option<AgentVersion> {
        self.programs.rolled_back_from()
    }

    /// What is wrong with the program that is started next, or runs.
    pub fn defect(&self) -> Option<Defect> {
        let hash = self.programs.hash()?;
        self.server.quirks.programs.get(&hash).copied()
    }

    /// When the rollback timer fires, if it is armed (UPD-1).
    pub fn rolls_back_at(&self) -> Option<Monotonic> {
        self.programs.fires_at()
    }

    /// Whether a program is on trial or was put back: the agent is stopped when the rollback timer fires.
    pub fn is_on_trial(&self) -> bool {
        self.programs.is_on_trial()
    }

    /// The rollback timer fires: whether the previous program was put back, and the agent is to be started again (UPD-2).
    pub fn roll_back(&mut self) -> bool {
        self.programs.fire()
    }

    /// A task begins: what it costs in milliseconds. [`Self::finish`] is due when they are over.
    pub fn begin(&mut self, record: &StepRecord, task: &Task, now: Monotonic) -> u64 {
        self.pass_time(now);
        self.mishap = self.mishap_at(record, task, now);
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
            Task::RestartK3s => costs.k3s_stop_ms + costs.k3s_start_ms,
            Task::WaitApi => match self.k3s {
                K3s::Up { api_at } => api_at
                    .as_ms()
                    .saturating_sub(now.as_ms())
                    .max(costs.api_call_ms),
                K3s::Joining | K3s::Stopped => costs.api_call_ms,
            },
            Task::WriteSecrets(_) | Task::EmptyPlatform(_) => 2 * costs.api_call_ms,
            Task::LookAtAddons(_) => 5 * costs.api_call_ms,
            Task::LetGoOfManifests(addons) => {
                let mut held = addons.iter().filter(|it| !self.let_go.contains(*it));
                let is_one_new = held.any(|addon| self.has_first_manifest(addon));
                costs.file_ms + u64::from(is_one_new) * costs.addons.manifests_pass_ms
            }
            // Each for trial, and each in earnest.
            Task::ApplyAddon { objects, .. } => 2 * objects.len() as u64 * costs.api_call_ms,
            Task::DeleteAddon { objects, .. } => objects.len() as u64 * costs.api_call_ms,
            Task::SaveSnapshot { .. } => costs.snapshot_ms,
            Task::ConfirmSnapshot { .. } => costs.bucket_ms,
            Task::ResetRestore { .. } => costs.reset_ms,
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
            Task::Evict(_) | Task::Drain(..) => costs.evict_ms,
            Task::InspectNode | Task::CheckHealth => 2 * costs.api_call_ms,
            Task::FetchImage(_) => costs.fetch_ms,
            Task::StageSlot { .. } => costs.stage_ms,
            Task::Reboot { .. } | Task::Commit { .. } => costs.file_ms,
        };
        let cost = self
            .said_cost(record, task)
            .unwrap_or(cost)
            .max(match task {
                // What others wait for does not come sooner.
                Task::WaitApi | Task::ForgetStaleNodes { .. } | Task::ConfirmGone { .. } => cost,
                _ => 0,
            });
        let is_begun = !matches!(self.mishap, Some(Mishap::Fails(_) | Mishap::Crash(0)));
        if let (Task::RestartK3s, K3s::Up { .. }, true) = (task, self.k3s, is_begun) {
            if !self.cluster().take_restart_turn(&self.server.node, now) {
                return self.server.costs.api_call_ms;
            }
            self.k3s = K3s::RESTARTING;
            self.cluster().withdraw(&self.server.node);
        }
        self.tell(record, "begins");
        cost
    }

    /// A line in the log of the operation that a task is a step of.
    fn tell(&mut self, record: &StepRecord, what: &str) {
        if let Work::Operation { operation, step } = &record.work {
            let line = format!("{step}, attempt {}: {what}", record.attempt);
            self.logs.write(operation, LogLine::new(line));
        }
    }

    /// A task ends: its effect, and what it came to.
    ///
    /// # Errors
    /// What a node would say when the task cannot be done in its state.
    pub fn finish(&mut self, record: &StepRecord, task: &Task, now: Monotonic) -> Ended {
        let mishap = self.mishap.take();
        if let Some(Mishap::Crash(effects)) = mishap {
            let fall = Fall::Power;
            self.interrupt(record, task, Leftover { effects, fall }, now);
            return Ended::WentDown;
        }
        let mut effects = Effects::all();
        self.pass_time(now);
        let ended = match mishap {
            Some(Mishap::Fails(why)) => Err(Undone::Failed(why)),
            Some(Mishap::Repeats) => self
                .effect(record, task, now, &mut effects)
                .and_then(|_| self.effect(record, task, now, &mut effects)),
            Some(Mishap::Crash(_)) | None => self.effect(record, task, now, &mut effects),
        };
        self.last_effects = effects.done;
        Ended::Told(match ended {
            Ok(done) => {
                self.tell(record, "done");
                Ok(done)
            }
            Err(Undone::Crashed) => unreachable!("no task has this many effects"),
            Err(Undone::WentDown) => return Ended::WentDown,
            Err(Undone::Failed(message)) => {
                self.tell(record, &message);
                let log_tail = match operation(record) {
                    Some(operation) => self.logs.tail(operation),
                    None => vec![LogLine::new(message.clone())],
                };
                Err(TaskFailure { message, log_tail })
            }
        })
    }

    /// How many durable effects the task had that ended last: between any two of them a crash can come.
    pub fn last_effects(&self) -> u32 {
        self.last_effects
    }

    /// When the node reboots by itself, if nothing happens until then (OP-6).
    pub fn goes_back_at(&self) -> Option<Monotonic> {
        self.slots.goes_back_at()
    }

    /// The boot entries of the node, the one that is the default, and the one that runs.
    pub fn entries(&self) -> (Vec<EntryName>, EntryName, EntryName) {
        let all = self.slots.entries().cloned().collect();
        (all, self.slots.default().clone(), self.slots.booted().entry)
    }

    /// A crash inside a task, and the coming back after it: files are as they were written, and after a power cut k3s is
    /// started again if it is enabled. Tells how many durable effects were done.
    pub fn interrupt(
        &mut self,
        record: &StepRecord,
        task: &Task,
        leftover: Leftover,
        now: Monotonic,
    ) -> u32 {
        self.mishap = None;
        self.pass_time(now);
        let mut effects = Effects::up_to(leftover.effects);
        // Nobody is there to hear what it came to.
        if self.effect(record, task, now, &mut effects) != Err(Undone::WentDown) {
            self.fall(leftover.fall, now);
        }
        effects.done
    }

    /// A crash between two tasks, and the coming back after it.
    pub fn fall(&mut self, fall: Fall, now: Monotonic) {
        match fall {
            // A restart that systemd was told of goes on.
            Fall::Program if self.k3s == K3s::RESTARTING => self.start_k3s(now),
            Fall::Program => {}
            Fall::Power => {
                self.stop_k3s();
                self.slots.boot(now);
                self.programs.boot(now);
                if self.k3s_enabled {
                    self.start_k3s(now);
                }
            }
        }
    }

    /// What the node shows of a task that was found started; changes nothing (OPS-4).
    pub fn probe(&self, record: &StepRecord, task: &Task) -> Evidence<TaskOutput> {
        let no_evidence = Evidence::Unclear("this task leaves no evidence".to_owned());
        let Some(operation) = operation(record) else {
            return no_evidence;
        };
        match task {
            Task::ResetRestore { .. } => match self.resets.get(operation) {
                None => Evidence::NotStarted,
                Some(Reset::Complete) => Evidence::Completed(TaskOutput::Plain),
                Some(Reset::Begun) => Evidence::Unclear(
                    "the reset unit ran but left no result".to_owned(),
                ),
            },
            Task::Reboot { entry, .. } => match self.slots.reboot(operation, entry) {
                Reboot::NotIssued => Evidence::NotStarted,
                Reboot::Booted(booted) => Evidence::Completed(TaskOutput::Booted(booted)),
                Reboot::Unclear => Evidence::Unclear(
                    "a reboot was about to be issued in this boot, and no entry is set for one boot"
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

    /// Does a task, up to the crash if there is one: each durable effect is counted right before it.
    fn effect(
        &mut self,
        record: &StepRecord,
        task: &Task,
        now: Monotonic,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        match task {
            Task::MakeKeys(KeySlot::First) => self.make_first_keys(effects),
            Task::MakeKeys(KeySlot::Next { old }) => self.make_next_keys(old, effects),
            Task::PromoteKeys { new, taken } => self.promote_keys(new, taken, effects),
            Task::FetchProgram(program) => {
                (self.programs).fetch(program, &self.server.quirks.programs, effects)?;
                Ok(TaskOutput::Plain)
            }
            Task::CheckProgram(version) => {
                self.programs.check(version, &self.server.quirks.programs)?;
                Ok(TaskOutput::Plain)
            }
            Task::KeepProgram => {
                self.programs.keep(effects)?;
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
            Task::StoreBootstrap(answer) => self.store_bootstrap(answer, effects),
            Task::DropToken => self.drop_token(effects),
            Task::WriteK3sConfig => self.configure_k3s(effects),
            Task::StartK3s => self.enable_k3s(now, effects),
            Task::StopK3s(what_for) => self.stop_for(what_for, effects),
            Task::RestartK3s => self.restart_k3s(now, effects),
            Task::WaitApi => match self.cluster().is_served_by(&self.server.node) {
                true => Ok(TaskOutput::Plain),
                false => Err(ApiDown.into()),
            },
            Task::WriteSecrets(Secrets::Bootstrap) => {
                let bootstrap = self.bootstrap.as_ref().ok_or(NO_BOOTSTRAP)?;
                self.write_secrets(&Arc::clone(&bootstrap.secrets), effects)
            }
            Task::WriteSecrets(Secrets::Document(secrets)) => self.write_secrets(secrets, effects),
            Task::WriteDropIns(wanted) => self.write_drop_ins(wanted, effects),
            Task::LetGoOfManifests(addons) => self.skip_manifests(addons, effects),
            Task::LookAtAddons(look) => self.read_addons(look, now),
            Task::ApplyAddon { objects, .. } => self.apply_addon(objects, now, effects),
            Task::EmptyPlatform(platform) => self.empty_platform(platform, now, effects),
            Task::DeleteAddon { objects, .. } => self.delete_addon(objects, now, effects),
            Task::SaveSnapshot { name } => self.save_snapshot(name, now, effects),
            Task::ConfirmSnapshot { name, s3 } => self.confirm_snapshot(name, s3),
            Task::ResetRestore { snapshot, source } => {
                self.restore(snapshot, source, record, effects)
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
            Task::ClearDatastore(params) => self.clear_datastore(params, record, effects),
            Task::Cordon(node) => self.cordon(node, effects),
            Task::Uncordon(node) => self.uncordon(node, effects),
            Task::Drain(node, options) if options.uncordon => self.preview_drain(node),
            Task::Evict(node) | Task::Drain(node, _) => self.drain(node, effects),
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

    /// What a section of a diagnostic bundle has here. k3s says a token now and then; it must not get into a bundle.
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

    /// A number from 0 to 1, below 1, that was never drawn before.
    fn draw(&mut self) -> f64 {
        // 53 bits are what a double holds exactly.
        (self.chance().next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// A stream of draws that was never used before.
    fn chance(&mut self) -> ChaCha20Rng {
        self.drawn += 1;
        let mut hash = Sha256::new();
        hash.update(b"host chance");
        hash.update(self.server.key_seed.to_le_bytes());
        hash.update(self.drawn.to_le_bytes());
        ChaCha20Rng::from_seed(hash.finalize().into())
    }

    fn cluster(&self) -> MutexGuard<'_, SimCluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

const NO_CONFIG: &str = "k3s.service failed: there is no config.yaml";
/// What every token of a simulated cluster begins with, to be looked for where none may be.
pub const TOKEN_MARK: &str = "canary-account-token";

/// The Deployments that k3s brings.
const KUBE_SYSTEM: [&str; 3] = ["coredns", "local-path-provisioner", "metrics-server"];

const NO_BOOTSTRAP: &str = "there is no bootstrap.json";

/// The add-on that a first-start manifest is of.
fn addon_of(manifest: &FirstManifest) -> Option<AddonName> {
    let name = manifest.name.as_str().strip_prefix("pbx-")?;
    AddonName::new(name.strip_suffix(".yaml")?).ok()
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The step of an operation that a task is.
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
