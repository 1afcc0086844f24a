//! The scenarios that are embedded in the binary, in the form that
//! [`Scenario::parse`](crate::scenario::validated::Scenario::parse) accepts.
//!
//! Where a scenario has gained keys that those types cannot express, this module has its last
//! version without them. `failed-restores` and `damaged-servers` never had one. The `load-test`
//! crate runs the current version of every scenario.

pub(crate) mod current;

pub use self::current::{SHIPPED, find, shipped};

/// A scenario that is embedded in the binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shipped {
    /// The name for `loadgen run NAME`.
    pub name: &'static str,
    /// The TOML source.
    pub text: &'static str,
}
