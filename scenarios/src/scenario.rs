//! The validated scenario.

mod adaptation;
pub(crate) mod added_faults;
pub(crate) mod changes;
pub(crate) mod client;
pub(crate) mod load;
pub(crate) mod ramp;
mod real_pace;
mod secret_labels;
pub(crate) mod short_duration;
pub(crate) mod tempo;
pub(crate) mod validated;
pub(crate) mod written_times;

pub use self::validated::{GeneratorLimits, Overrides, schema};
#[expect(clippy::disallowed_types, reason = "released path")]
pub use crate::deprecated::scenario::Scenario;
pub use crate::form::syntax::BYTES_MAX;
