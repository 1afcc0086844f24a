//! The cases that the comparison with the model decides. Each covers one kind of difference.

use results::run::Capability;

use crate::Basis::{Project, Public};
use crate::Case;

/// Declares each topic with its case and the capabilities that it needs.
macro_rules! topics {
    ($($topic:ident, $id:literal, $basis:ident, $rule:literal, $summary:literal, [$($needs:ident),*];)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Topic { $($topic),* }

        pub(crate) const CASES: &[Case] = &[$(topics!(@case $topic, $id, $basis, $rule, $summary)),*];

        impl Topic {
            pub(super) const ALL: &[Self] = &[$(Self::$topic),*];

            pub(super) fn of(case_id: &str) -> Option<Self> {
                match case_id {
                    $($id => Some(Self::$topic),)*
                    _ => None,
                }
            }

            pub(super) fn needs(self) -> &'static [Capability] {
                match self { $(Self::$topic => &[$(Capability::$needs),*],)* }
            }
        }
    };
    (@case $topic:ident, $id:literal, $basis:ident, $rule:literal, $summary:literal) => {
        Case { id: $id, basis: $basis, rule: $rule, summary: $summary, check: |portal| super::check(portal, Topic::$topic) }
    };
}

topics! {
    Sealed, "model-sealed", Public, "SEAL-1", "every secret is sealed to the agent's key", [];
    Serial, "model-serial", Public, "OPS-1", "a cluster runs one operation at a time", [Operation];
    Consent, "model-consent", Public, "OP-11", "an operation has no consent but the one given for it", [Operation];
    Enrollment, "model-enrollment", Project, "ENR-10", "a token enrolls one agent, with its own cluster's secrets", [];
    Reports, "model-reports", Project, "WIRE-6", "a report is accepted, and unchanged if shown", [];
    Documents, "model-documents", Project, "SYNC-7", "an agent gets its cluster's latest document, as it was set", [Document];
    Operations, "model-operations", Project, "OPS-9", "operations are offered as queued, in order, until they end", [Operation];
    Events, "model-events", Project, "OPS-8", "only the target's contiguous events are acknowledged", [Operation];
    Storage, "model-storage", Project, "OPS-8", "acknowledged events and results are stored once, unchanged", [Operation];
    Rotation, "model-rotation", Project, "OP-9", "keys are valid from their rotation until the next ones are used", [];
    Revocation, "model-revocation", Project, "SIGN-6", "a revoked agent and its token get the documented errors", [Revoke];
    Releases, "model-releases", Project, "UPD-4", "a manifest has the content that was published", [Release, ReleaseKey];
    Requests, "model-requests", Project, "SIGN-6", "every endpoint rejects invalid requests, and only those", [];
}

impl Topic {
    pub(super) fn case_id(self) -> &'static str {
        CASES[self as usize].id
    }
}
