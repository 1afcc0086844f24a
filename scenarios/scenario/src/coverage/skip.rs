//! The parts of a scenario that a run skips because its external target lacks a capability.

mod needs;
pub(crate) mod overruns;
pub(crate) mod processes;
mod rollbacks;
pub(crate) mod selection;
