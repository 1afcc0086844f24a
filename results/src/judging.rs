//! Whether a run passed: its statistics, the results of its expectations and invariants, and the
//! verdict.
//!
//! The `scenario` crate evaluates each expectation into an `evaluation`. `verdict` decides the
//! run's verdict and exit code, and `conclusion` words them for a reader.
//!
//! These modules may use `base` and `recording`.

pub mod capacity;
pub(crate) mod caption;
pub(crate) mod conclusion;
pub(crate) mod content_violations;
pub(crate) mod declarations;
pub(crate) mod evaluation;
pub(crate) mod failed_checks;
pub mod invariant;
pub(crate) mod measured_value;
pub(crate) mod statistics;
pub(crate) mod titles;
pub(crate) mod verdict;
