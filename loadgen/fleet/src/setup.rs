//! The first steps of both a live run and a portal check: validating the options and reaching an
//! external target.

pub(crate) mod dialect;
pub mod external;
pub(crate) mod host_addresses;
pub mod options;
pub mod step_commands;
mod writes;
