//! The portal or Manager that a fleet runs against.

pub(crate) mod address;
pub(crate) mod control;
pub mod embedded;
pub(crate) mod external;
pub(crate) mod tap;
