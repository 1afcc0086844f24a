//! The first steps of both a live run and a portal check: validating the options and reaching an
//! external target.

pub mod dialect;
pub mod external;
pub mod host_addresses;
pub mod options;
mod writes;
