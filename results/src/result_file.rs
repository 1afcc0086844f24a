//! `result.json`: its content, and how it is read, validated and merged across shards.
//!
//! `result` defines the file, and `details` the object of that name in it. `suite` lists the
//! results of a suite.
//!
//! These modules may use `base`, `recording`, `judging` and `diagnosis`.

mod consistency;
pub(crate) mod details;
pub(crate) mod result;
pub(crate) mod shard;
pub(crate) mod suite;
