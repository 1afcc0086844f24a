//! The parts of a scenario that a run skips because its external target lacks a capability.

pub use crate::deprecated::scenario::Skips;
pub use crate::internal::skip::Skip;
