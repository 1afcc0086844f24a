//! The tasks that an agent asks its host to perform, and their outputs. [`task`](super::task) has
//! their parameters.
//!
//! To add a task:
//!
//! 1. Add it at the end of `Task`. Another position would change the digests of existing runs.
//! 2. Implement it in `agent-node::host::node::tasks` and in `fleet-sim::host`.
//!    `agent/pbx-agent/tests/node/contract.rs` compares the two.
//! 3. Put `crash_point!` between its effects. The `real-node` tier kills the agent at each point.
//! 4. Add a row to `agent/pbx-agent/tests/failures/every_task.rs`.

use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::id::{AddonName, AgentVersion, EntryName, KeyId, NodeName, ServerId, SnapshotName};
use protocol::pbx::enroll::{EnrollResponse, S3Access};
use protocol::pbx::operation::{DiagCollectResult, DrainOptions, ServerRejoinParams};
use protocol::seal::{Kubeconfig, Sealed, SealingPublicKey};
use protocol::sign::Signature;

use super::boot::{Booted, Health, Image, NodeFacts};
use super::k3s_status::K3sStatus;
use super::resolution::Undone;
use super::task::{
    Account, AccountName, Bucket, DeletionTarget, DropIns, KeySlot, Program, RestoreSource,
    Secrets, StopReason, Uid,
};
use crate::limits::Limits;
use crate::machine::{Deadline, KeyHandle, TaskFailure};
use crate::pbx::addon::object::{Object, ObjectId};
use crate::pbx::addon::observed::{AddonQuery, AppliedObject, ObservedAddons};
use crate::time::Monotonic;

/// A task for the host.
#[derive(Debug, Clone, PartialEq, Hash)]
pub enum Task {
    /// Generates and durably stores a signing and a sealing key pair. Returns [`TaskOutput::Keys`]
    /// (ENR-1).
    MakeKeys(KeySlot),
    /// Queries the provider's metadata service. Returns [`TaskOutput::ServerId`] (ENR-2).
    ReadServerId,
    /// Writes the enrollment response to `bootstrap.json`, with its secrets still sealed (ENR-5,
    /// FILE-7).
    StoreBootstrap(Arc<EnrollResponse>),
    /// Deletes the token from the configuration, preserving comments and other keys (ENR-5).
    DropToken,
    /// Writes k3s's configuration and its first-start manifests from `bootstrap.json` (ENR-6,
    /// FILE-9, FILE-11).
    WriteK3sConfig,
    /// Starts k3s as a server, unless it is already running (ENR-6). In an enrollment, it can
    /// return [`TaskOutput::Fenced`].
    ///
    /// In an enrollment, the host ends this task and [`Task::WaitApi`] after `FIRST_START_MS` in
    /// all, and leaves the start to systemd. It does not start a k3s that the operator or an
    /// operation has stopped since the first attempt (ENR-13).
    StartK3s,
    /// Stops k3s if the preconditions of the following step are met. Otherwise fails without
    /// stopping it.
    StopK3s(StopReason),
    /// Restarts k3s so that it reads its drop-ins (SYNC-5).
    RestartK3s,
    /// Waits until the Kubernetes API responds or the deadline passes.
    WaitApi,
    /// Writes the Secrets `kube-system/hcloud` and `kube-system/pbx-etcd-s3` (FILE-17). For a
    /// document, also does the leader's periodic upkeep: updates the bindings of the `edit` role,
    /// and paces and retries failing Helm jobs.
    WriteSecrets(Secrets),
    /// Writes the k3s drop-ins that differ (FILE-16). Returns [`TaskOutput::DropIns`].
    WriteDropIns(DropIns),
    /// Reads the add-ons' objects, releases and health without changing them. Returns
    /// [`TaskOutput::AddonsSeen`], [`TaskOutput::AddonsPartlySeen`] or
    /// [`TaskOutput::ApplicationsDeleting`].
    LookAtAddons(AddonQuery),
    /// Makes k3s stop managing any first-start manifests of these add-ons. Durably writes
    /// `pbx-<name>.yaml.skip` next to each, then waits until k3s has rescanned its manifests
    /// (FILE-11).
    LetGoOfManifests(Vec<AddonName>),
    /// Applies all objects of an add-on by forced server-side apply with strict field validation. A
    /// dry run of all objects comes first, so that a rejection changes nothing. Returns
    /// [`TaskOutput::AddonApplied`] (ADD-1, ADD-4).
    ApplyAddon {
        addon: AddonName,
        objects: Vec<Object>,
    },
    /// Applies a Platform that installs nothing, unless a check immediately before finds a
    /// `SaaSApplication`. Returns [`TaskOutput::Applications`] (ADD-15).
    EmptyPlatform(Box<Object>),
    /// Deletes an add-on's objects in the background, skipping those that are gone or have a
    /// different UID (ADD-5).
    DeleteAddon {
        addon: AddonName,
        objects: Vec<DeletionTarget>,
    },
    /// Makes k3s take an etcd snapshot. Returns [`TaskOutput::SnapshotSaved`] (OP-1).
    SaveSnapshot {
        /// The requested name, to which k3s appends the node and the time.
        name: SnapshotName,
    },
    /// Fails unless the snapshot is in the bucket. Returns [`TaskOutput::SnapshotConfirmed`]
    /// (OP-1).
    ConfirmSnapshot {
        /// The snapshot's actual name.
        name: SnapshotName,
        /// The bucket's credentials.
        s3: Bucket,
    },
    /// Fetches a snapshot to the node and resets the cluster to it. Destructive (OP-3).
    ResetRestore {
        snapshot: SnapshotName,
        source: RestoreSource,
    },
    /// Deletes the other Nodes whose kubelet has not reported since the restored API came up.
    /// Returns [`TaskOutput::NodesForgotten`] (OP-4).
    ForgetStaleNodes {
        /// How long they have to come back.
        grace_ms: u64,
    },
    /// Deletes all key pairs except `new` and those that the enrollment response or the secrets in
    /// `taken` are sealed to (OP-9).
    PromoteKeys {
        /// The keys that the portal knows.
        new: KeyHandle,
        /// The secrets of the last accepted document. If later documents were rejected, these are
        /// sealed to earlier keys.
        taken: Vec<Sealed>,
    },
    /// Downloads a new agent binary, verifies its size and hash, and stores it durably next to the
    /// running one (UPD-1). Returns [`TaskOutput::Downloading`] while the download goes on in the
    /// background.
    FetchProgram(Box<Program>),
    /// Runs the downloaded binary and checks that it reports this version. Returns
    /// [`TaskOutput::ProgramKeys`], or no output if the host does not model release keys (UPD-7).
    CheckProgram(AgentVersion),
    /// Durably backs up the running binary (UPD-1).
    KeepProgram,
    /// Durably marks a version as on trial, and starts the timer that restores the previous binary
    /// unless the version is committed. The timer restarts after a reboot, or if this task is
    /// repeated (UPD-1, UPD-5).
    ArmRollback {
        version: AgentVersion,
        /// The timer's delay.
        after_ms: u64,
    },
    /// Durably replaces the running binary with the downloaded one that has this hash, unless it is
    /// already installed (UPD-1).
    SwapPrograms(Sha256Hex),
    /// Durably marks the version on trial as committed, then stops the timer (UPD-2).
    CommitProgram,
    /// Creates a ServiceAccount with its role's permissions. An existing one is left unchanged
    /// (OP-7).
    EnsureAccount(Account),
    /// Requests a token for a ServiceAccount. Returns [`TaskOutput::TokenIssued`] (OP-7).
    RequestToken {
        account: AccountName,
        /// The requested lifetime. The API may grant a shorter or longer one.
        lifetime_seconds: u64,
        /// The agent's own key. The token leaves the host only sealed to it.
        seal_to: SealingPublicKey,
    },
    /// Builds a kubeconfig from a token and seals it to the requester. Returns
    /// [`TaskOutput::KubeconfigSealed`] (OP-7).
    SealKubeconfig {
        token: Sealed,
        /// The requester's key.
        recipient: SealingPublicKey,
    },
    /// Lists the access ServiceAccounts, including deleted ones that still have a binding. Returns
    /// [`TaskOutput::Accounts`] (OP-8).
    ListAccounts,
    /// Deletes these ServiceAccounts if they exist, which invalidates their tokens (OP-8).
    DeleteAccounts(Vec<AccountName>),
    /// Lists the bucket to test these credentials. Returns [`TaskOutput::BucketListed`] (OP-10).
    ListBucket(Box<S3Access>),
    /// Collects a diagnostic bundle, limited to the [`Section`](super::diagnostics::Section)
    /// allowlist. Returns [`TaskOutput::Collected`] (OP-11).
    CollectDiagnostics,
    /// Moves this server's datastore aside, and configures k3s to join another server at its next
    /// start. Destructive (OP-12).
    ///
    /// The join is configured first, so that a reboot in between cannot make k3s create a new
    /// cluster. The moved datastore is named after the operation's ID and kept as evidence for a
    /// probe.
    ClearDatastore(Box<ServerRejoinParams>),
    /// Reads the node's state before an upgrade. Its only side effect is the test of the EFI
    /// variables. Returns [`TaskOutput::Inspected`] (OP-5).
    InspectNode,
    /// Downloads an image into the state directory and verifies its size and hash (OP-5).
    FetchImage(Box<Image>),
    /// Pins the running entry as the default, installs a downloaded image as the second boot entry,
    /// and removes all other entries (OP-5).
    StageSlot {
        image: Box<Image>,
        /// The running entry, which stays the default.
        keep: EntryName,
    },
    /// Arms the rollback timer and boots an entry once. Destructive. The task never returns,
    /// because the node goes down (OP-5, OP-6).
    ///
    /// The current boot ID is persisted before the entry is set, as evidence for a probe.
    Reboot {
        entry: EntryName,
        /// The time after the boot at which the node rolls back unless the entry is committed.
        return_after_ms: u64,
    },
    /// Reads the node's health after a reboot. Returns [`TaskOutput::Health`] (OP-6).
    CheckHealth,
    /// If this entry is running, makes it the default and disarms the rollback timer. Returns
    /// [`TaskOutput::Booted`] with the entry that is actually running (OP-6).
    Commit { entry: EntryName },
    /// Marks a node as unschedulable. Returns [`TaskOutput::Cordoned`] with its pods (OP-12).
    Cordon(NodeName),
    /// Evicts the pods of a node that can be evicted. Returns [`TaskOutput::Evicted`], in which
    /// each remaining pod is followed by the reason in parentheses (OP-12).
    Drain {
        node: NodeName,
        options: DrainOptions,
        /// Replaces the grace period of each pod.
        grace_period_seconds: Option<u32>,
    },
    /// Undoes [`Task::Cordon`]. Fails if the node was cordoned by other means.
    Uncordon(NodeName),
    /// Watches a node and fails if it reports. Returns [`TaskOutput::Gone`] (OP-12).
    ConfirmGone {
        node: NodeName,
        /// How long the node must be unresponsive.
        silent_ms: u64,
    },
    /// Deletes a Node if it still has this UID (OP-12).
    DeleteNode {
        node: NodeName,
        /// The UID of the Node that was watched.
        uid: Uid,
    },
    /// A dry run of [`Task::Drain`]. Returns [`TaskOutput::Cordoned`] with the pods that it would
    /// evict, or [`TaskOutput::Evicted`] with the pods that would remain.
    PreviewDrain(NodeName, DrainOptions),
    /// Reads the state of k3s. Returns [`TaskOutput::K3sChecked`] (OP-13).
    CheckK3s,
    /// Restarts k3s without waiting for this server's turn. Returns [`TaskOutput::RestartDeferred`]
    /// if the other servers need its vote (OP-13).
    StartK3sAgain,
    /// Makes the changes of a restore or a rejoin final. Returns [`TaskOutput::Committed`] (OP-13).
    CommitDatastore,
    /// Carries out the [`Resolution`](super::resolution::Resolution) of a restore or a rejoin that
    /// has failed. Returns [`TaskOutput::Undone`], or no output if there is nothing to return to
    /// (OP-14).
    ///
    /// It stores the cause first. From then on, the operation's other tasks fail with that cause.
    UndoDatastore { cause: String },
    /// A [`Task::LookAtAddons`] whose output may omit everything except these HelmCharts and the
    /// query's Deployments. Also paces and retries the charts' failing Helm jobs (ADD-12).
    CheckCharts {
        charts: Vec<ObjectId>,
        query: AddonQuery,
    },
    /// Repeats [`Task::UndoDatastore`] for a server that has joined its cluster again, and keeps
    /// exiting with its previous settings too (OP-14).
    LeaveCluster,
}

impl Task {
    /// Whether the task fails if the Kubernetes API is down.
    pub fn needs_api(&self) -> bool {
        match self {
            Self::SaveSnapshot { .. }
            | Self::ForgetStaleNodes { .. }
            | Self::EnsureAccount(_)
            | Self::RequestToken { .. }
            | Self::ListAccounts
            | Self::DeleteAccounts(_)
            | Self::Cordon(_)
            | Self::Uncordon(_)
            | Self::Drain { .. }
            | Self::PreviewDrain(..)
            | Self::ConfirmGone { .. }
            | Self::DeleteNode { .. }
            | Self::SealKubeconfig { .. }
            | Self::WriteSecrets(_)
            | Self::LookAtAddons(_)
            | Self::CheckCharts { .. }
            | Self::ApplyAddon { .. }
            | Self::EmptyPlatform(_)
            | Self::DeleteAddon { .. }
            | Self::InspectNode => true,
            Self::MakeKeys(_)
            | Self::ReadServerId
            | Self::StoreBootstrap(_)
            | Self::DropToken
            | Self::WriteK3sConfig
            | Self::StartK3s
            | Self::StopK3s(_)
            | Self::RestartK3s
            | Self::WaitApi
            | Self::WriteDropIns(_)
            | Self::ConfirmSnapshot { .. }
            | Self::ResetRestore { .. }
            | Self::PromoteKeys { .. }
            | Self::ListBucket(_)
            | Self::CollectDiagnostics
            | Self::ClearDatastore(_)
            | Self::FetchImage(_)
            | Self::StageSlot { .. }
            | Self::Reboot { .. }
            | Self::CheckHealth
            | Self::Commit { .. }
            | Self::LetGoOfManifests(_)
            | Self::FetchProgram(_)
            | Self::CheckProgram(_)
            | Self::KeepProgram
            | Self::ArmRollback { .. }
            | Self::SwapPrograms(_)
            | Self::CheckK3s
            | Self::StartK3sAgain
            | Self::CommitDatastore
            | Self::UndoDatastore { .. }
            | Self::LeaveCluster
            | Self::CommitProgram => false,
        }
    }

    /// The deadline of the task if it is issued at `now`.
    pub(crate) fn deadline(&self, limits: &Limits, now: Monotonic) -> Deadline {
        let ms = match self {
            Self::MakeKeys(_)
            | Self::ReadServerId
            | Self::StoreBootstrap(_)
            | Self::DropToken
            | Self::WriteK3sConfig
            | Self::WriteSecrets(_)
            | Self::WriteDropIns(_)
            | Self::PromoteKeys { .. }
            | Self::KeepProgram
            | Self::ArmRollback { .. }
            | Self::SwapPrograms(_)
            | Self::CommitProgram
            | Self::EnsureAccount(_)
            | Self::RequestToken { .. }
            | Self::SealKubeconfig { .. }
            | Self::ListAccounts
            | Self::DeleteAccounts(_)
            | Self::ListBucket(_)
            | Self::CollectDiagnostics
            | Self::Cordon(_)
            | Self::Uncordon(_)
            | Self::DeleteNode { .. }
            | Self::InspectNode
            | Self::CheckHealth
            | Self::Commit { .. }
            | Self::LookAtAddons(_)
            | Self::CheckCharts { .. }
            | Self::LetGoOfManifests(_)
            | Self::ApplyAddon { .. }
            | Self::EmptyPlatform(_)
            | Self::CheckK3s
            | Self::DeleteAddon { .. } => limits.task_ms_max,
            Self::StartK3s
            | Self::StopK3s(_)
            | Self::RestartK3s
            | Self::FetchProgram(_)
            | Self::WaitApi
            | Self::SaveSnapshot { .. }
            | Self::ConfirmSnapshot { .. }
            | Self::ResetRestore { .. }
            | Self::ClearDatastore(_)
            | Self::FetchImage(_)
            | Self::StageSlot { .. }
            | Self::Reboot { .. }
            | Self::Drain { .. }
            | Self::StartK3sAgain
            | Self::CommitDatastore
            | Self::UndoDatastore { .. }
            | Self::LeaveCluster
            | Self::PreviewDrain(..) => limits.long_task_ms_max,
            Self::CheckProgram(_) => limits.program_check_ms_max,
            Self::ForgetStaleNodes { grace_ms: ms } | Self::ConfirmGone { silent_ms: ms, .. } => {
                limits.task_ms_max.saturating_add(*ms)
            }
        };
        Deadline(now.plus_ms(ms))
    }
}

/// The output of a successful task.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TaskOutput {
    /// The task has no output.
    Plain,
    /// From [`Task::MakeKeys`].
    Keys {
        handle: KeyHandle,
        /// With [`KeySlot::Next`]: the new key's proof.
        proof: Option<Signature>,
    },
    /// From [`Task::ReadServerId`].
    ServerId(ServerId),
    /// From [`Task::SaveSnapshot`].
    SnapshotSaved {
        /// The snapshot's actual name.
        name: SnapshotName,
    },
    /// From [`Task::ConfirmSnapshot`].
    SnapshotConfirmed {
        /// The size in bytes.
        size: u64,
        sha256: Sha256Hex,
        location: String,
    },
    /// From [`Task::ForgetStaleNodes`].
    NodesForgotten(Vec<NodeName>),
    /// From [`Task::WriteDropIns`].
    DropIns {
        /// Whether k3s is running and has not read all of them (SYNC-5).
        restart_pending: bool,
    },
    /// From [`Task::RestartK3s`] and [`Task::StartK3sAgain`]: k3s was not restarted, because the
    /// other servers need it or the operator has stopped it.
    RestartDeferred,
    /// From [`Task::RequestToken`].
    TokenIssued {
        /// The token, sealed to the agent's own key.
        token: Sealed,
        /// The granted lifetime.
        lifetime_seconds: u64,
    },
    /// From [`Task::SealKubeconfig`].
    KubeconfigSealed(Sealed<Kubeconfig>),
    /// From [`Task::ListAccounts`].
    Accounts(Vec<Account>),
    /// From [`Task::ListBucket`].
    BucketListed {
        /// The number of objects.
        objects: u64,
    },
    /// From [`Task::CollectDiagnostics`].
    Collected(DiagCollectResult),
    /// From [`Task::InspectNode`].
    Inspected {
        facts: Box<NodeFacts>,
        /// Why an image that empties `/etc` may start without a deadline.
        deadline_obstacle: Option<String>,
    },
    /// From [`Task::CheckHealth`].
    Health(Box<Health>),
    /// From [`Task::Commit`], and from [`Task::Reboot`] once a probe finds that the node has
    /// rebooted.
    Booted(Booted),
    /// From [`Task::Cordon`].
    Cordoned {
        /// The pods to evict, as `namespace/name`.
        pods: Vec<String>,
    },
    /// From [`Task::Drain`].
    Evicted {
        /// The pods that could not be evicted.
        left: Vec<String>,
    },
    /// From [`Task::ConfirmGone`].
    Gone {
        /// The UID of the unresponsive Node; `None` if the Node does not exist.
        uid: Option<Uid>,
    },
    /// From [`Task::LookAtAddons`].
    AddonsSeen(Box<ObservedAddons>),
    /// From [`Task::ApplyAddon`]: the API server's response for each object, in order.
    AddonApplied(Vec<AppliedObject>),
    /// From [`Task::EmptyPlatform`]: the `SaaSApplication` objects, as `namespace/name`. If there
    /// are any, nothing was applied.
    Applications(Vec<String>),
    /// From [`Task::CheckK3s`].
    K3sChecked(Box<K3sStatus>),
    /// From [`Task::UndoDatastore`].
    Undone(Box<Undone>),
    /// From [`Task::CommitDatastore`]: the parts of the cluster that do not work yet.
    Committed(Vec<String>),
    /// From [`Task::CheckProgram`]: the release keys that the binary trusts.
    ProgramKeys(Vec<KeyId>),
    /// From [`Task::FetchProgram`]: the download continues in the background. Repeat the task for
    /// its result.
    Downloading,
    /// From [`Task::StartK3s`]: k3s must stay down until the server rejoins (OP-15).
    Fenced,
    /// From [`Task::LookAtAddons`], if the Platform or its applications may be missing from the
    /// result (ADD-17).
    AddonsPartlySeen(Box<ObservedAddons>, PlatformLookupFailure),
    /// From [`Task::LookAtAddons`], if there are applications and all of them are being deleted
    /// (ADD-15).
    ApplicationsDeleting(Box<ObservedAddons>),
    /// From a task that [needs the API](Task::needs_api): it has failed, and the API is down now.
    /// The task can be repeated (FAIL-2).
    ApiDown(TaskFailure),
}

/// API discovery has failed, or a kind that it found cannot be listed.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PlatformLookupFailure {
    pub cause: String,
    /// False if the Platforms of all available API groups were listed.
    pub may_hide_platform: bool,
    /// The API groups with a version that does not respond.
    pub unavailable_groups: Vec<String>,
}

impl TaskOutput {
    /// The variant's name, for errors about an unexpected output.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::RestartDeferred => "restart deferred",
            Self::Keys { .. } => "keys",
            Self::ServerId(_) => "server ID",
            Self::SnapshotSaved { .. } => "snapshot saved",
            Self::SnapshotConfirmed { .. } => "snapshot confirmed",
            Self::NodesForgotten(_) => "nodes forgotten",
            Self::DropIns { .. } => "drop-ins",
            Self::TokenIssued { .. } => "token issued",
            Self::KubeconfigSealed(_) => "kubeconfig sealed",
            Self::Accounts(_) => "accounts",
            Self::BucketListed { .. } => "bucket listed",
            Self::Collected(_) => "collected",
            Self::Inspected { .. } => "inspected",
            Self::Health(_) => "health",
            Self::Booted(_) => "booted",
            Self::Cordoned { .. } => "cordoned",
            Self::Evicted { .. } => "evicted",
            Self::Gone { .. } => "gone",
            Self::AddonsSeen(_) => "add-ons seen",
            Self::AddonApplied(_) => "add-on applied",
            Self::Applications(_) => "applications",
            Self::K3sChecked(_) => "k3s checked",
            Self::Undone(_) => "undone",
            Self::Committed(_) => "committed",
            Self::ProgramKeys(_) => "program keys",
            Self::Downloading => "downloading",
            Self::Fenced => "fenced",
            Self::AddonsPartlySeen(..) => "add-ons partly seen",
            Self::ApplicationsDeleting(_) => "applications deleting",
            Self::ApiDown(_) => "API down",
        }
    }
}
