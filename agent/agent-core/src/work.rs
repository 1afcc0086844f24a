//! Names of the units of work that the journal records and log events refer to.
//!
//! They are defined below the engines, so that [`journal`](crate::journal) and
//! [`log_event`](crate::log_event) need not import one.

use std::fmt;

use protocol::id::{AgentVersion, Generation, OperationId};
use protocol::pbx::operation::Step;
use serde::{Deserialize, Serialize};

/// A unit of work and its current step.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Work {
    /// The enrollment (ENR-1 to ENR-6).
    Enrollment { step: EnrollStep },
    /// Applying a document. Only the document is recorded, because each step can be repeated
    /// (SYNC-2).
    Document {
        generation: Generation,
        step: DocumentStep,
    },
    /// A self-update (UPD-1).
    Update {
        /// The target version.
        version: AgentVersion,
        step: UpdateStep,
    },
    /// An operation.
    Operation { operation: OperationId, step: Step },
}

impl Work {
    /// Whether the step stops or starts k3s, which interrupts this node's view of the cluster.
    pub(crate) fn interrupts_k3s(&self) -> bool {
        match self {
            Self::Enrollment { step } => *step == EnrollStep::StartK3s,
            Self::Document { step, .. } => *step == DocumentStep::RestartK3s,
            Self::Update { .. } => false,
            Self::Operation { step, .. } => matches!(
                step,
                Step::StopK3s
                    | Step::ResetRestore
                    | Step::ClearDatastore
                    | Step::StartK3s
                    | Step::Reboot
            ),
        }
    }

    /// Whether the step is destructive. After a crash such a step is probed, never simply repeated
    /// (OPS-4).
    pub fn is_destructive(&self) -> bool {
        match self {
            Self::Enrollment { .. } | Self::Document { .. } | Self::Update { .. } => false,
            Self::Operation { step, .. } => step.is_destructive(),
        }
    }
}

impl fmt::Display for Work {
    /// Formats as `enrollment ask`, `document 18 write_secrets` or `operation op_1 save`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enrollment { step } => write!(formatter, "enrollment {step}"),
            Self::Document { generation, step } => {
                write!(formatter, "document {generation} {step}")
            }
            Self::Update { version, step } => write!(formatter, "update {version} {step}"),
            Self::Operation { operation, step } => {
                write!(formatter, "operation {operation} {step}")
            }
        }
    }
}

/// The steps of an enrollment, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EnrollStep {
    /// Generate and store the keys (ENR-1).
    MakeKeys,
    /// Query the provider's server ID (ENR-2).
    ReadServerId,
    /// Send the enrollment request (ENR-3).
    Ask,
    /// Store the response (ENR-5).
    StoreAnswer,
    /// Delete the token from the configuration (ENR-5).
    DropToken,
    /// Write k3s's configuration (ENR-6).
    WriteK3s,
    /// Start k3s.
    StartK3s,
    /// Wait for the Kubernetes API.
    WaitApi,
    /// Write the Secrets.
    WriteSecrets,
}

impl fmt::Display for EnrollStep {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::MakeKeys => "make_keys",
            Self::ReadServerId => "read_server_id",
            Self::Ask => "ask",
            Self::StoreAnswer => "store_answer",
            Self::DropToken => "drop_token",
            Self::WriteK3s => "write_k3s",
            Self::StartK3s => "start_k3s",
            Self::WaitApi => "wait_api",
            Self::WriteSecrets => "write_secrets",
        })
    }
}

/// The steps of a self-update, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateStep {
    /// Download the new binary.
    Fetch,
    /// Check that it runs.
    Check,
    /// Back up the running binary.
    Keep,
    /// Start the rollback timer.
    Arm,
    /// Swap the binaries.
    Swap,
    /// Run the new binary until its first successful sync.
    Trial,
    /// Make the new binary permanent and stop the timer.
    Commit,
}

impl fmt::Display for UpdateStep {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Fetch => "fetch",
            Self::Check => "check",
            Self::Keep => "keep",
            Self::Arm => "arm",
            Self::Swap => "swap",
            Self::Trial => "trial",
            Self::Commit => "commit",
        })
    }
}

/// The steps of applying a document, in order (SYNC-2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DocumentStep {
    /// Write the host's configuration.
    WriteDropIns,
    /// Make k3s stop managing the first-start manifests of the document's add-ons. This runs on
    /// every server, since each has its own copies.
    LetGoOfManifests,
    /// Restart k3s in the maintenance window if a drop-in requires it.
    RestartK3s,
    /// Write the cluster's Secrets. Leader only.
    WriteSecrets,
    /// Reconcile the add-ons one by one. Leader only.
    Addons,
}

impl DocumentStep {
    /// Whether the step changes the cluster's configuration, which only the leader may do (SYNC-6).
    pub fn changes_cluster(self) -> bool {
        match self {
            Self::WriteDropIns | Self::LetGoOfManifests | Self::RestartK3s => false,
            Self::WriteSecrets | Self::Addons => true,
        }
    }
}

impl fmt::Display for DocumentStep {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::WriteDropIns => "write_drop_ins",
            Self::LetGoOfManifests => "let_go_of_manifests",
            Self::RestartK3s => "restart_k3s",
            Self::WriteSecrets => "write_secrets",
            Self::Addons => "addons",
        })
    }
}
