//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

pub use crate::host::damage::DatastoreEvent;
pub use crate::host::outcome::TaskOutcome;
pub use crate::simulation::check_in::CheckInEvent;
pub use crate::simulation::observer::{ChosenFault, Watches};
