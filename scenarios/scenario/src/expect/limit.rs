//! The limits that an expectation sets on a measured value.

use results::{Bound, Quantity};

use crate::expect::time_range::TimeRange;
use crate::setup::share::Share;

/// The limit on the number of requests in the busiest second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum PeakLimit {
    /// A multiple of the mean rate in a baseline period.
    Times(f64, TimeRange),
    /// A share of the fleet size.
    OfFleet(Share),
}

/// A limit on a number.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Limit<T> {
    AtLeast(T),
    AtMost(T),
    Exactly(T),
}

/// A count, or all of a total that is known only at the end of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Headcount {
    All,
    Count(u64),
}

impl<T> Limit<T> {
    /// Converts the limit's value.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Limit<U> {
        match self {
            Limit::AtLeast(limit) => Limit::AtLeast(convert(limit)),
            Limit::AtMost(limit) => Limit::AtMost(convert(limit)),
            Limit::Exactly(limit) => Limit::Exactly(convert(limit)),
        }
    }
}

impl Limit<Quantity> {
    pub(super) fn bound(self) -> Bound {
        match self {
            Limit::AtLeast(limit) => Bound::AtLeast(limit),
            Limit::AtMost(limit) => Bound::AtMost(limit),
            Limit::Exactly(limit) => Bound::Exactly(limit),
        }
    }
}

impl Headcount {
    /// Resolves the count, given the total.
    pub const fn of(self, total: u64) -> u64 {
        match self {
            Headcount::All => total,
            Headcount::Count(count) => count,
        }
    }
}
