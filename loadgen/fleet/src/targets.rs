//! The portal or Manager that a fleet runs against.

pub mod address;
pub mod control;
pub mod embedded;
pub mod external;
pub(crate) mod tap;
