//! Names of the units of work that the journal records and log events refer to.
//!
//! They are defined below the engines, so that [`journal`](crate::journal) and [`note`](crate::note) need not import one.

use std::fmt;

use protocol::id::{AgentVersion, Generation, OperationId};
use protocol::pbx::operation::Step;
use serde::{Deserialize, Serialize};

/// A piece of work that has steps, at one of them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Work {
    /// The enrollment (ENR-1 to ENR-6).
    Enrollment {
        /// Its step.
        step: EnrollStep,
    },
    /// Putting a document into force; recorded as a whole, since each of its steps can be repeated (SYNC-2).
    Document {
        /// The document.
        generation: Generation,
        /// Its step.
        step: DocumentStep,
    },
    /// The agent's own update (UPD-1).
    Update {
        /// The version that it goes to.
        version: AgentVersion,
        /// Its step.
        step: UpdateStep,
    },
    /// An operation.
    Operation {
        /// Its ID.
        operation: OperationId,
        /// Its step.
        step: Step,
    },
}

impl Work {
    /// Whether its step stops or starts k3s, so that this node does not see its cluster for a while.
    pub fn moves_k3s(&self) -> bool {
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

    /// Whether its step destroys something, so that a crash inside it is looked at and never simply repeated (OPS-4).
    pub fn is_destructive(&self) -> bool {
        match self {
            Self::Enrollment { .. } | Self::Document { .. } | Self::Update { .. } => false,
            Self::Operation { step, .. } => step.is_destructive(),
        }
    }
}

impl fmt::Display for Work {
    /// `enrollment ask`, `document 18 write_secrets`, `operation op_1 save`.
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

/// A step of the enrollment, in its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EnrollStep {
    /// The keys are made and kept (ENR-1).
    MakeKeys,
    /// The server's number is asked for (ENR-2).
    ReadServerId,
    /// The portal is asked (ENR-3).
    Ask,
    /// Its answer is kept (ENR-5).
    StoreAnswer,
    /// The token is deleted from the configuration (ENR-5).
    DropToken,
    /// k3s's configuration is written (ENR-6).
    WriteK3s,
    /// k3s is started.
    StartK3s,
    /// Its API is waited for.
    WaitApi,
    /// The Secrets are written.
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

/// A step of the agent's own update, in its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateStep {
    /// The new program is fetched.
    Fetch,
    /// It is seen to run.
    Check,
    /// The running program is kept as the previous one.
    Keep,
    /// The rollback timer is started.
    Arm,
    /// The programs are swapped.
    Swap,
    /// The new program runs, until its first good sync.
    Trial,
    /// It stays, and the timer is stopped.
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

/// A step of putting a document into force, in its order (SYNC-2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DocumentStep {
    /// The host's configuration.
    WriteDropIns,
    /// k3s lets go of the first-start manifests of the document's add-ons; on every server, since each has its own.
    LetGoOfManifests,
    /// The restart of k3s that a drop-in needs, in the maintenance window.
    RestartK3s,
    /// The cluster's Secrets; the leader's alone.
    WriteSecrets,
    /// The add-ons, one after the other; the leader's alone.
    Addons,
}

impl DocumentStep {
    /// Whether it changes the cluster's configuration, which is the leader's alone (SYNC-6).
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
