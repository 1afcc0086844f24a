//! The validated scenario.

pub use crate::deprecated::scenario::Scenario;
pub use crate::form::syntax::BYTES_MAX;
pub use crate::internal::scenario::{GeneratorLimits, Overrides, schema};
