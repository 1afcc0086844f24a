//! The fleet and the portal with which a run starts, and the values that select a part of the
//! fleet.
//!
//! - `population`: the groups of agents, and their start times.
//! - `node`: the timing and failure model of a simulated node.
//! - `portal`: the embedded portal's profile, document and sites.
//! - `share` and `version`: a fraction of the fleet, and a range of agent versions.
//!
//! Changes during the run belong in `timeline`. This directory uses only `format`, and `fault` for
//! the portal's profile.

pub(crate) mod node;
pub(crate) mod population;
pub(crate) mod portal;
pub(crate) mod recorded_header;
pub(crate) mod share;
pub(crate) mod version;
