//! The decisions of searches that try a scenario many times. The caller runs the scenario.
//!
//! - `capacity`: the largest fleet that passes.
//! - `shrink`: the smallest scenario that still fails.
//! - `finding`: the failed checks of a run, by which a search recognizes the same failure.

pub mod capacity;
pub mod finding;
pub mod shrink;
