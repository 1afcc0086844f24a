//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

pub use crate::calibration::measure_resources;
pub use crate::capacity::PlanError;
pub use crate::distributed::merge::MergeError;
pub use crate::observer::{ObserveError, ObserveOptions, Observer, UrlProblem};
#[cfg(feature = "portal")]
pub use crate::processes::prepare as prepare_with_build;
pub use crate::user_requests::{FaultControl, FixedFaults};
