//! The operation kinds that this version implements, with their steps, parameters and results.
//!
//! To add an operation:
//!
//! 1. Add it to `Kind`, `Params` and `OperationResult`, and follow the compiler's errors.
//!    `Kind::description` states its steps, its secret fields, and whether it needs the API or
//!    consent.
//! 2. Add a sample to `kinds` in `protocol/tests/wire/messages.rs`.
//! 3. Generate it in `fleet-sim::simulation::schedule` and `fleet-conformance::model::values`.
//! 4. Add an arm to `handle_output` and to `result` in `agent-core::pbx::operations::steps`.
//! 5. Use only existing `Step` names, because released portals reject others. Use only existing
//!    `StepData` variants, so that an agent that is rolled back can still read its state.
//! 6. Give each destructive step a probe, which tells after a crash whether the step has happened.

use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::id::NodeName;
use crate::json::{self, JsonError, RawJson};
use crate::pbx::enroll::S3Access;
use crate::pbx::operation::{
    AccessIssueParams, AccessIssueResult, AccessRevokeParams, AccessRevokeResult,
    AgentRotateKeyResult, ClusterRestoreParams, ClusterRestoreResult, ClusterUpgradeParams,
    ClusterUpgradeResult, DiagCollectResult, DrainOptions, EvictionOptions, NoParams,
    NodeDrainResult, NodeForgetResult, NodeParams, OperationKind, OperationOffer, ParamsError,
    S3VerifyResult, ServerRejoinParams, ServerRejoinResult, SnapshotSaveParams, SnapshotSaveResult,
    Step,
};
use crate::seal::{Sealed, SecretPaths, find_unsealed_secret};

crate::string_enum! {
    /// An implemented kind. Messages carry an [`OperationKind`], which can hold any name.
    pub enum Kind ("operation kind") {
        SnapshotSave = "snapshot.save",
        ClusterRestore = "cluster.restore",
        ClusterUpgrade = "cluster.upgrade",
        AccessIssue = "access.issue",
        AccessRevoke = "access.revoke",
        AgentRotateKey = "agent.rotate_key",
        S3Verify = "s3.verify",
        DiagCollect = "diag.collect",
        ServerRejoin = "server.rejoin",
        NodeDrain = "node.drain",
        NodeForget = "node.forget",
    }
}

/// The properties of one kind. There is no default, so that a new kind must state each of them.
struct Description {
    steps: &'static [Step],
    /// Must name the same fields as [`Params::sealed_values`].
    secrets: SecretPaths,
    runs_without_api: bool,
    needs_consent: bool,
}

impl Kind {
    /// `None` if this version does not implement the kind.
    pub fn of(kind: &OperationKind) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|it| it.as_str() == kind.as_str())
    }

    /// The steps, in order.
    pub fn steps(&self) -> &'static [Step] {
        self.description().steps
    }

    /// Whether the kind is accepted while the Kubernetes API is down (OPS-6).
    pub fn runs_without_api(&self) -> bool {
        self.description().runs_without_api
    }

    /// Whether the kind runs only with the user's consent (OP-11).
    pub fn needs_consent(&self) -> bool {
        self.description().needs_consent
    }

    /// The paths of the secret fields in this kind's parameters.
    pub fn secrets(&self) -> &'static [&'static [&'static str]] {
        self.description().secrets
    }

    fn description(self) -> Description {
        use Step::{
            ClearDatastore, Collect, Commit, Confirm, ConfirmGone, ConfirmS3, Cordon, DeleteNode,
            DeleteSa, EnsureSa, Evict, FetchImage, ForgetStaleNodes, Generate, HealthGate,
            ListBucket, PreSnapshot, Preflight, Reboot, Register, Report, ResetRestore, Save, Seal,
            StageSlot, StartK3s, StopK3s, Token, WaitApi,
        };

        match self {
            Self::SnapshotSave => Description {
                steps: &[Save, ConfirmS3, Report],
                secrets: &[],
                runs_without_api: false,
                needs_consent: false,
            },
            Self::ClusterRestore => Description {
                steps: &[StopK3s, ResetRestore, StartK3s, WaitApi, ForgetStaleNodes],
                secrets: &[],
                runs_without_api: true,
                needs_consent: false,
            },
            Self::ClusterUpgrade => Description {
                steps: &[
                    Preflight,
                    PreSnapshot,
                    FetchImage,
                    StageSlot,
                    Reboot,
                    HealthGate,
                    Commit,
                ],
                secrets: &[],
                runs_without_api: false,
                needs_consent: false,
            },
            Self::AccessIssue => Description {
                steps: &[EnsureSa, Token, Seal],
                secrets: &[],
                runs_without_api: false,
                needs_consent: false,
            },
            Self::AccessRevoke => Description {
                steps: &[DeleteSa],
                secrets: &[],
                runs_without_api: false,
                needs_consent: false,
            },
            Self::AgentRotateKey => Description {
                steps: &[Generate, Register, Confirm],
                secrets: &[],
                runs_without_api: false,
                needs_consent: false,
            },
            Self::S3Verify => Description {
                steps: &[ListBucket],
                secrets: &[&["access_key"], &["secret_key"]],
                runs_without_api: false,
                needs_consent: false,
            },
            Self::DiagCollect => Description {
                steps: &[Collect],
                secrets: &[],
                runs_without_api: true,
                needs_consent: true,
            },
            Self::ServerRejoin => Description {
                steps: &[StopK3s, ClearDatastore, StartK3s, WaitApi],
                secrets: &[&["token"]],
                runs_without_api: true,
                needs_consent: false,
            },
            Self::NodeDrain => Description {
                steps: &[Cordon, Evict, Report],
                secrets: &[],
                runs_without_api: false,
                needs_consent: false,
            },
            Self::NodeForget => Description {
                steps: &[ConfirmGone, DeleteNode],
                secrets: &[],
                runs_without_api: false,
                needs_consent: false,
            },
        }
    }
}

impl OperationKind {
    /// The steps in execution order. An unknown kind has none.
    pub fn steps(&self) -> &'static [Step] {
        Kind::of(self).map_or(&[], |it| it.steps())
    }

    /// Whether the kind is accepted while the Kubernetes API is down (OPS-6).
    pub fn runs_without_api(&self) -> bool {
        Kind::of(self).is_some_and(|it| it.runs_without_api())
    }

    /// The paths of the secret fields in this kind's parameters.
    pub fn secrets(&self) -> &'static [&'static [&'static str]] {
        Kind::of(self).map_or(&[], |it| it.secrets())
    }
}

impl OperationOffer {
    /// The names of the parameters that this kind does not have, and that an agent ignores
    /// (WIRE-5). A null counts as absent.
    ///
    /// # Errors
    /// As [`OperationOffer::params`].
    pub fn ignored_params(&self) -> Result<Vec<String>, ParamsError> {
        let object = |raw: &RawJson| -> serde_json::Map<String, Value> {
            serde_json::from_str(raw.get()).unwrap_or_default()
        };
        let known = object(&Params::of(self)?.to_raw());
        Ok(object(&self.params)
            .into_iter()
            .filter(|(name, value)| !value.is_null() && !known.contains_key(name))
            .map(|(name, _)| name)
            .collect())
    }
}

/// The parsed parameters of an operation, by kind.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Params {
    SnapshotSave(SnapshotSaveParams),
    ClusterRestore(ClusterRestoreParams),
    ClusterUpgrade(ClusterUpgradeParams),
    AccessIssue(AccessIssueParams),
    AccessRevoke(AccessRevokeParams),
    AgentRotateKey(NoParams),
    S3Verify(S3Access),
    DiagCollect(NoParams),
    ServerRejoin(ServerRejoinParams),
    NodeDrain(DrainParams),
    NodeForget(NodeParams),
}

/// The parameters of `node.drain`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct DrainParams {
    pub node: NodeName,
    #[serde(flatten)]
    pub options: DrainOptions,
    #[serde(flatten)]
    pub eviction: EvictionOptions,
}

impl DrainParams {
    /// Parses each part separately, because `flatten` would lose the paths in errors.
    fn parse(bytes: &[u8]) -> Result<Self, JsonError> {
        Ok(Self {
            options: json::parse(bytes)?,
            eviction: json::parse(bytes)?,
            node: json::parse::<NodeParams>(bytes)?.node,
        })
    }
}

impl Params {
    /// Parses the parameters according to the kind. A plaintext secret takes precedence over any
    /// other error (OPS-10).
    pub fn of(offer: &OperationOffer) -> Result<Self, ParamsError> {
        let (text, translation) = offer.params.translation();
        let bytes = text.get().as_bytes();
        let kind = Kind::of(&offer.kind).ok_or_else(|| ParamsError::Unsupported {
            kind: crate::id::truncate_for_error(offer.kind.as_str()).to_owned(),
        })?;
        let params = match kind {
            Kind::SnapshotSave => json::parse(bytes).map(Self::SnapshotSave),
            Kind::ClusterRestore => json::parse(bytes).map(Self::ClusterRestore),
            Kind::ClusterUpgrade => json::parse(bytes).map(Self::ClusterUpgrade),
            Kind::AccessIssue => json::parse(bytes).map(Self::AccessIssue),
            Kind::AccessRevoke => json::parse(bytes).map(Self::AccessRevoke),
            Kind::AgentRotateKey => json::parse(bytes).map(Self::AgentRotateKey),
            Kind::S3Verify => json::parse(bytes).map(Self::S3Verify),
            Kind::DiagCollect => json::parse(bytes).map(Self::DiagCollect),
            Kind::ServerRejoin => json::parse(bytes).map(Self::ServerRejoin),
            Kind::NodeDrain => DrainParams::parse(bytes).map(Self::NodeDrain),
            Kind::NodeForget => json::parse(bytes).map(Self::NodeForget),
        };
        translation.and(params).map_err(|error| {
            let params: Value = serde_json::from_str(text.get()).unwrap_or_default();
            match find_unsealed_secret(&params, kind.secrets()) {
                Some(field) => ParamsError::UnsealedSecret { field },
                None => ParamsError::Shape { why: error },
            }
        })
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::SnapshotSave(_) => Kind::SnapshotSave,
            Self::ClusterRestore(_) => Kind::ClusterRestore,
            Self::ClusterUpgrade(_) => Kind::ClusterUpgrade,
            Self::AccessIssue(_) => Kind::AccessIssue,
            Self::AccessRevoke(_) => Kind::AccessRevoke,
            Self::AgentRotateKey(_) => Kind::AgentRotateKey,
            Self::S3Verify(_) => Kind::S3Verify,
            Self::DiagCollect(_) => Kind::DiagCollect,
            Self::ServerRejoin(_) => Kind::ServerRejoin,
            Self::NodeDrain(_) => Kind::NodeDrain,
            Self::NodeForget(_) => Kind::NodeForget,
        }
    }

    /// Lists every secret with its field name, so that the caller can check that all of them
    /// decrypt.
    pub fn sealed_values(&self) -> Vec<(String, &Sealed)> {
        match self {
            Self::S3Verify(s3) => {
                vec![
                    ("access_key".to_owned(), &s3.access_key),
                    ("secret_key".to_owned(), &s3.secret_key),
                ]
            }
            Self::ServerRejoin(rejoin) => vec![("token".to_owned(), &rejoin.token)],
            Self::SnapshotSave(_)
            | Self::ClusterRestore(_)
            | Self::ClusterUpgrade(_)
            | Self::AccessIssue(_)
            | Self::AccessRevoke(_)
            | Self::AgentRotateKey(_)
            | Self::DiagCollect(_)
            | Self::NodeDrain(_)
            | Self::NodeForget(_) => Vec::new(),
        }
    }

    /// Serializes the parameters for an offer.
    pub fn to_raw(&self) -> RawJson {
        match self {
            Self::SnapshotSave(params) => RawJson::of(params),
            Self::ClusterRestore(params) => RawJson::of(params),
            Self::ClusterUpgrade(params) => RawJson::of(params),
            Self::AccessIssue(params) => RawJson::of(params),
            Self::AccessRevoke(params) => RawJson::of(params),
            Self::AgentRotateKey(params) | Self::DiagCollect(params) => RawJson::of(params),
            Self::S3Verify(params) => RawJson::of(params),
            Self::ServerRejoin(params) => RawJson::of(params),
            Self::NodeDrain(params) => RawJson::of(params),
            Self::NodeForget(params) => RawJson::of(params),
        }
    }
}

/// The result of a successful operation, by kind.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum OperationResult {
    SnapshotSave(SnapshotSaveResult),
    ClusterRestore(ClusterRestoreResult),
    ClusterUpgrade(ClusterUpgradeResult),
    AccessIssue(AccessIssueResult),
    AccessRevoke(AccessRevokeResult),
    AgentRotateKey(AgentRotateKeyResult),
    S3Verify(S3VerifyResult),
    DiagCollect(DiagCollectResult),
    ServerRejoin(ServerRejoinResult),
    NodeDrain(NodeDrainResult),
    NodeForget(NodeForgetResult),
}

impl OperationResult {
    /// Parses an event's result according to the kind. Returns `None` for an unknown kind.
    pub fn read(kind: &OperationKind, raw: &RawValue) -> Result<Option<Self>, JsonError> {
        let Some(kind) = Kind::of(kind) else {
            return Ok(None);
        };
        let bytes = raw.get().as_bytes();
        let result = match kind {
            Kind::SnapshotSave => Self::SnapshotSave(json::parse(bytes)?),
            Kind::ClusterRestore => Self::ClusterRestore(json::parse(bytes)?),
            Kind::ClusterUpgrade => Self::ClusterUpgrade(json::parse(bytes)?),
            Kind::AccessIssue => Self::AccessIssue(json::parse(bytes)?),
            Kind::AccessRevoke => Self::AccessRevoke(json::parse(bytes)?),
            Kind::AgentRotateKey => Self::AgentRotateKey(json::parse(bytes)?),
            Kind::S3Verify => Self::S3Verify(json::parse(bytes)?),
            Kind::DiagCollect => Self::DiagCollect(json::parse(bytes)?),
            Kind::ServerRejoin => Self::ServerRejoin(json::parse(bytes)?),
            Kind::NodeDrain => Self::NodeDrain(json::parse(bytes)?),
            Kind::NodeForget => Self::NodeForget(json::parse(bytes)?),
        };
        Ok(Some(result))
    }

    /// Serializes the result for an event.
    pub fn to_raw(&self) -> RawJson {
        match self {
            Self::SnapshotSave(result) => RawJson::of(result),
            Self::ClusterRestore(result) => RawJson::of(result),
            Self::ClusterUpgrade(result) => RawJson::of(result),
            Self::AccessIssue(result) => RawJson::of(result),
            Self::AccessRevoke(result) => RawJson::of(result),
            Self::AgentRotateKey(result) => RawJson::of(result),
            Self::S3Verify(result) => RawJson::of(result),
            Self::DiagCollect(result) => RawJson::of(result),
            Self::ServerRejoin(result) => RawJson::of(result),
            Self::NodeDrain(result) => RawJson::of(result),
            Self::NodeForget(result) => RawJson::of(result),
        }
    }
}
