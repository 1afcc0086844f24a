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
