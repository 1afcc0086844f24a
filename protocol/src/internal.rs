//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

mod facade;
mod operation;
mod report;

pub use self::facade::Unrepresentable;
pub use self::operation::{DrainParams, Kind, OperationResult, Params};
pub use self::report::{Daemon, Report};
pub use crate::dialect::headers::{HeaderField, HeaderTemplate, HeaderValues, SignatureExtras};
pub use crate::released_enum;

/// The `mailStatus` of a claim holder from which the Manager withholds the `mail` section, because it is remote and uses no TLS.
pub const INSECURE_TRANSPORT: &str = "insecure_transport";
