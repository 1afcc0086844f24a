//! The released parameters and results of operations. They treat a later kind as unknown.

use serde_json::value::RawValue;

use crate::internal::{self, DrainParams, released_enum};
use crate::json::{JsonError, RawJson};
use crate::pbx::enroll::S3Access;
use crate::pbx::operation::{
    AccessIssueParams, AccessIssueResult, AccessRevokeParams, AccessRevokeResult,
    AgentRotateKeyResult, ClusterRestoreParams, ClusterRestoreResult, ClusterUpgradeParams,
    ClusterUpgradeResult, DiagCollectResult, NoParams, NodeDrainResult, NodeForgetResult,
    NodeParams, OperationKind, OperationOffer, ParamsError, S3VerifyResult, ServerRejoinParams,
    ServerRejoinResult, SnapshotSaveParams, SnapshotSaveResult,
};
use crate::seal::Sealed;

released_enum! {
    /// The parsed parameters of an operation, by kind.
    #[derive(Debug, Clone, PartialEq, Eq, Hash)]
    pub enum Params: internal::Params {
        SnapshotSave(value: SnapshotSaveParams),
        ClusterRestore(value: ClusterRestoreParams),
        ClusterUpgrade(value: ClusterUpgradeParams),
        AccessIssue(value: AccessIssueParams),
        AccessRevoke(value: AccessRevokeParams),
        AgentRotateKey(value: NoParams),
        S3Verify(value: S3Access),
        DiagCollect(value: NoParams),
        ServerRejoin(value: ServerRejoinParams),
        NodeForget(value: NodeParams),
    }
    changed {
        NodeDrain(NodeParams),
    }
    into {
        Params::NodeDrain(NodeParams { node }) => {
            Self::NodeDrain(DrainParams { node, options: Default::default(), eviction: Default::default() })
        }
    }
    from {
        internal::Params::NodeDrain(DrainParams { node, .. }) => Self::NodeDrain(NodeParams { node }),
    }
}

released_enum! {
    /// The result of a successful operation, by kind.
    #[derive(Debug, Clone, PartialEq, Eq, Hash)]
    pub enum OperationResult: internal::OperationResult {
        SnapshotSave(value: SnapshotSaveResult),
        ClusterRestore(value: ClusterRestoreResult),
        ClusterUpgrade(value: ClusterUpgradeResult),
        AccessIssue(value: AccessIssueResult),
        AccessRevoke(value: AccessRevokeResult),
        AgentRotateKey(value: AgentRotateKeyResult),
        S3Verify(value: S3VerifyResult),
        DiagCollect(value: DiagCollectResult),
        ServerRejoin(value: ServerRejoinResult),
        NodeDrain(value: NodeDrainResult),
        NodeForget(value: NodeForgetResult),
    }
}

impl OperationOffer {
    /// Parses the parameters according to the kind. A plaintext secret takes precedence over any
    /// other error (OPS-10).
    pub fn params(&self) -> Result<Params, ParamsError> {
        internal::Params::of(self)?
            .try_into()
            .map_err(|_| ParamsError::Unsupported {
                kind: self.kind.to_string(),
            })
    }
}

impl Params {
    pub fn kind(&self) -> OperationKind {
        internal::Params::from(self.clone()).kind().as_str().into()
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
            _ => Vec::new(),
        }
    }

    /// Serializes the parameters for an offer.
    pub fn to_raw(&self) -> RawJson {
        match self {
            Self::NodeDrain(params) => RawJson::of(params),
            other => internal::Params::from(other.clone()).to_raw(),
        }
    }
}

impl OperationResult {
    /// Parses an event's result according to the kind. Returns `None` for an unknown kind.
    pub fn read(kind: &OperationKind, raw: &RawValue) -> Result<Option<Self>, JsonError> {
        Ok(internal::OperationResult::read(kind, raw)?.and_then(|it| it.try_into().ok()))
    }

    /// Serializes the result for an event.
    pub fn to_raw(&self) -> RawJson {
        internal::OperationResult::from(self.clone()).to_raw()
    }
}
