//! The messages of the portal protocol, version 1.
//!
//! | Module | Contents |
//! |---|---|
//! | [`enroll`] | Exchanges a token and public keys for an identity and the node's configuration |
//! | [`sync`] | The status report and the desired state, which is parsed in a second stage |
//! | [`operation`] | Operations that a portal can request, their steps and their events |
//! | [`release`] | Release manifests |
//! | [`rotate`] | Key rotation |
//! | [`call`] | Enums of all requests and responses, and response parsing |
//! | [`cache`] | Faster parsing and serialization of repeated sync messages |
//!
//! Unknown fields are ignored (WIRE-5), but must pass the syntax step. A nullable field may be
//! absent on input and is written as null. All other fields are required.

pub mod cache;
pub mod call;
pub mod enroll;
pub mod operation;
pub mod release;
pub mod rotate;
pub mod sync;

use serde::{Deserialize, Serialize};

/// A supported protocol version. A version that is too low is detected before the shape step by
/// [`crate::json::Json::protocol_below`]. A version that is too high is a shape error (SIGN-6).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u32")]
pub struct ProtocolVersion(u32);

crate::string_enum::schema!(
    ProtocolVersion,
    schemars::json_schema!({
        "description": "The version of the protocol.", "type": "integer",
        "minimum": ProtocolVersion::LOWEST.0, "maximum": ProtocolVersion::CURRENT.0,
    })
);

impl ProtocolVersion {
    /// The lowest supported version.
    pub(crate) const LOWEST: Self = Self(1);
    /// The version that this crate sends.
    pub const CURRENT: Self = Self(1);

    pub const fn number(self) -> u32 {
        self.0
    }
}

impl Default for ProtocolVersion {
    fn default() -> Self {
        Self::CURRENT
    }
}

/// A protocol version outside the supported range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("protocol {0} is not supported; use {current}", current = ProtocolVersion::CURRENT.0)]
pub struct UnsupportedProtocol(pub u64);

impl TryFrom<u64> for ProtocolVersion {
    type Error = UnsupportedProtocol;

    fn try_from(number: u64) -> Result<Self, UnsupportedProtocol> {
        match u32::try_from(number) {
            Ok(version) if (Self::LOWEST.0..=Self::CURRENT.0).contains(&version) => {
                Ok(Self(version))
            }
            _ => Err(UnsupportedProtocol(number)),
        }
    }
}

impl From<ProtocolVersion> for u32 {
    fn from(version: ProtocolVersion) -> Self {
        version.0
    }
}
