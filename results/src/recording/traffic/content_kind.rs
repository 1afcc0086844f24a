//! The kinds of wrong content in a portal's responses.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A way in which a portal's content can be wrong, from the worst to the least severe.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ContentKind {
    /// An agent received a secret of another cluster.
    ForeignSecret,
    /// A response had a secret in clear text.
    ClearSecret,
    /// A request of a revoked agent succeeded.
    IgnoredRevocation,
    /// An agent received an operation of another cluster.
    ForeignOperation,
    /// An operation reached the wrong node, or several.
    MisdeliveredOperation,
    /// An operation differed from the queued one, or from its first offer.
    ChangedOperation,
    /// An operation was offered again after its end.
    RepeatedOperation,
    /// An operation was offered before an earlier one had ended.
    OperationOrder,
    /// The servers of a cluster received different join tokens.
    DifferentJoinTokens,
    /// A document differed from the one that was set.
    WrongDocument,
    /// A document had the content of an earlier generation.
    OldDocument,
    /// A generation had different content over time, or for the servers of a cluster.
    InconsistentDocument,
    /// An agent received a lower generation than before.
    DecreasingGeneration,
    /// A changed document did not get a higher generation.
    ReusedGeneration,
    /// The portal no longer knew an operation.
    LostOperation,
    /// A queued operation was never offered.
    WithheldOperation,
    /// An acknowledged result or final state was missing or changed.
    LostResult,
    /// An acknowledged event was missing, changed or stored twice.
    LostEvent,
    /// An acknowledged report was missing or changed.
    LostReport,
}
