//! A simulated server. This module holds its state, `tasks` dispatches its tasks, and each task
//! family has a submodule.
//!
//! [`SimHost::begin_task`] returns a task's duration, and [`SimHost::finish_task`] performs it.
//! [`SimHost::interrupt_task`] simulates a crash in between by performing only some of the task's
//! durable effects ([`Interruption`]). [`SimHost::probe_task`] reports the evidence that is left
//! (OPS-4).

mod access;
pub(crate) mod binaries;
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
mod tasks;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::journal::{StepRecord, Work};
use agent_core::machine::{FieldPath, KeyHandle, LeaseFailure, Unopenable};
use agent_core::pbx::addon::observed::Fingerprint;
use agent_core::pbx::facts::Observation;
use agent_core::pbx::lease::{LeaseCall, LeaseReply};
use agent_core::pbx::task::DropIns;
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
use scenario::fault::K3s as K3sFault;
use sha2::{Digest as _, Sha256};

pub use self::binaries::Defects;
use self::binaries::{Binaries, ProgramKeys};
pub use self::costs::{Costs, TaskOverrides};
pub use self::damage::DatastoreEvent;
pub use self::effects::{CrashScope, Interruption};
pub use self::outcome::TaskOutcome;
use scenario::timeline::Defect;

use self::checkpoint::Checkpoint;
use self::injection::InjectedTaskFault;
use self::log::Logs;
use self::slots::Slots;
use crate::addons;
use crate::cluster::{Data, SimCluster};
use crate::faults::NodeFaults;
use crate::sealing::SealingKey;
use crate::signing::NodeKey;
use crate::trace::operation_of;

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
    /// Whether the datastore is that of an etcd cluster of its own. The model still shares the
    /// cluster's objects.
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

    /// The number of durable effects of the last finished task. A crash can occur between any two.
    pub(crate) fn last_effects(&self) -> u32 {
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

/// Converts to milliseconds, and saturates.
pub(crate) fn ms(duration: Duration) -> u64 {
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
    operation_of(&record.work)
}

#[cfg(test)]
mod tests;
