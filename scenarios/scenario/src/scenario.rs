//! The validated scenario, and the changes that options and the dashboard make to it.
//!
//! - `validated`: the type, its parser, and the checks across its sections.
//! - `ramp`, `tempo`, `real_pace`, `short_duration` and `written_times`: the options that change
//!   its times.
//! - `parameters`: the values of its parameters, for the result.
//! - `added_faults` and `changes`: the steps that the user adds by hand.
//! - `adaptation` and `client`: its adaptation to agent processes, and each population's HTTP
//!   client.
//! - `load` and `secret_labels`: the copy that a result stores, and the comparison of two such
//!   copies.
//!
//! This directory may use the others that define a scenario, but neither `evaluation` nor `search`.

mod adaptation;
pub(crate) mod added_faults;
pub(crate) mod changes;
pub(crate) mod client;
pub(crate) mod load;
mod parameters;
pub(crate) mod ramp;
mod real_pace;
pub(crate) mod run_spec;
pub(crate) mod search_scope;
pub(crate) mod secret_labels;
pub(crate) mod short_duration;
pub(crate) mod tempo;
pub(crate) mod validated;
pub(crate) mod written_times;

pub use self::validated::schema;
