//! Expectations: the pass criteria of a scenario.

pub use crate::deprecated::expect::{Expectation, Expected};
pub use crate::deprecated::in_expect::*;
pub use crate::internal::expect::{Evidence, Headcount, Limit, PeakLimit, Time, TimeRange};
