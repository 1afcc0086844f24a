//! What the reads of `--observe` showed about the series of one `metric` expectation.
//!
//! The time range and the limit are known before the run. So a few running totals are exact for
//! every read, however long the run is, whereas the stored series has only means.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::observed::Repeated;
use crate::base::micros::{Micros, Window};

/// Stands for an infinite value, which JSON cannot store.
pub const INFINITE_VALUE: f64 = 1e300;

/// The limit of a `metric` expectation. For a counter, it applies to the increase per second.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MetricLimit {
    AtMost(f64),
    AtLeast(f64),
    /// The growth from the second quarter's minimum to that of the last quarter; 0.2 is 20 %.
    GrowsAtMost(f64),
}

/// The reads of one URL in the time range of one `metric` expectation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MetricReads {
    /// The index of the expectation.
    pub expectation: usize,
    pub limit: MetricLimit,
    /// The planned time range, also if the run ended earlier.
    pub range: Window,
    /// The metric's name on the page. It is empty if no series matched.
    pub name: String,
    /// The first few series that matched, with their redacted labels. The values are those of the
    /// first. While there is none, each successful read counts as a counter that is still zero.
    pub matches: Vec<String>,
    /// Whether the series is a counter, whose values are its increase per second.
    pub is_rate: bool,
    /// Whether the counter both fell and jumped, as if it came from several processes.
    pub is_erratic: bool,
    pub quarters: [QuarterReads; 4],
    pub highest: Option<MetricValue>,
    /// The values beyond `at_most` or `at_least`.
    pub violations: Option<Repeated>,
    /// The last read that had the series.
    pub last_read_at: Option<Micros>,
    /// The longest time without the series, up to that read.
    pub longest_gap: Option<Window>,
    /// The first read that came from another process than an earlier read in the range.
    pub restart_at: Option<Micros>,
    /// The first read that keeps the series from passing, although it shows no violation.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub doubt: Option<Doubt>,
    /// Whether a limit on a counter still needs a read at the end of the range.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub awaits_last_read: bool,
}

/// Why a read keeps a series from passing, with the time of that read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Doubt {
    /// The page had the series more than once.
    RepeatedAt(Micros),
    InfiniteAt(Micros),
    /// A counter rose beyond the limit, but perhaps outside the range.
    RiseNearEdgeAt(Micros),
    /// A counter was no lower after a restart. It rose beyond the limit if it began again at zero.
    RiseAcrossRestartAt(Micros),
}

/// The reads in a quarter of a time range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuarterReads {
    /// The reads that had the series.
    pub reads: u64,
    /// The values from those reads. A rate needs two reads or more.
    pub values: u64,
    pub lowest: Option<MetricValue>,
}

/// A value, and the time of its read.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MetricValue {
    pub at: Micros,
    /// An infinite value is stored as 1e300 or -1e300.
    pub value: f64,
}

/// The minima that a limit on growth compares.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Growth {
    pub before: f64,
    pub after: f64,
}

impl MetricLimit {
    pub fn value(self) -> f64 {
        match self {
            Self::AtMost(value) | Self::AtLeast(value) | Self::GrowsAtMost(value) => value,
        }
    }
}

impl MetricReads {
    /// The index of the quarter from which growth is measured. The first is left to the target's
    /// own warm-up.
    pub const BASELINE_QUARTER: usize = 1;
    pub const LAST_QUARTER: usize = 3;

    pub fn new(expectation: usize, limit: MetricLimit, range: Window) -> Self {
        Self {
            expectation,
            limit,
            range,
            name: String::new(),
            matches: Vec::new(),
            is_rate: false,
            is_erratic: false,
            quarters: Default::default(),
            highest: None,
            violations: None,
            last_read_at: None,
            longest_gap: None,
            restart_at: None,
            doubt: None,
            awaits_last_read: false,
        }
    }

    /// The period of the quarter with this index.
    pub fn quarter(&self, index: usize) -> Window {
        let length = self.range.length().0;
        let edge = |index: usize| self.range.from + Micros(length.saturating_mul(index as u64) / 4);
        Window {
            from: edge(index),
            until: edge(index + 1),
        }
    }

    /// Counts a read that had the series, unless it is outside the range. Reads must come in the
    /// order of their times.
    pub fn record(&mut self, at: Micros, value: Option<f64>) {
        let Some(index) = (0..4).find(|index| self.quarter(*index).contains(at)) else {
            return;
        };
        self.longest_gap = Some(self.longest_gap_until(at));
        self.last_read_at = Some(at);
        let quarter = &mut self.quarters[index];
        quarter.reads += 1;

        let Some(value) = value else { return };
        let value = value.clamp(-INFINITE_VALUE, INFINITE_VALUE);
        quarter.values += 1;
        if quarter.lowest.is_none_or(|lowest| value < lowest.value) {
            quarter.lowest = Some(MetricValue { at, value });
        }
        if self.highest.is_none_or(|highest| value > highest.value) {
            self.highest = Some(MetricValue { at, value });
        }

        let is_violation = match self.limit {
            MetricLimit::AtMost(limit) => value > limit,
            MetricLimit::AtLeast(limit) => value < limit,
            MetricLimit::GrowsAtMost(_) => false,
        };
        if is_violation {
            Repeated::record(&mut self.violations, at);
        }
    }

    /// The longest time without the series, including that from the last read until `end`.
    pub fn longest_gap_until(&self, end: Micros) -> Window {
        let latest = Window {
            from: self.last_read_at.unwrap_or(self.range.from),
            until: end,
        };
        let longer = self.longest_gap.filter(|it| it.length() >= latest.length());
        longer.unwrap_or(latest)
    }

    /// The number of values in the range.
    pub fn values(&self) -> u64 {
        let counts = self.quarters.iter().map(|quarter| quarter.values);
        counts.fold(0, u64::saturating_add)
    }

    pub fn lowest(&self) -> Option<MetricValue> {
        let minima = self.quarters.iter().filter_map(|quarter| quarter.lowest);
        minima.min_by(|a, b| a.value.total_cmp(&b.value))
    }

    /// `None` unless both quarters have a value.
    pub fn growth(&self) -> Option<Growth> {
        Some(Growth {
            before: self.quarters[Self::BASELINE_QUARTER].lowest?.value,
            after: self.quarters[Self::LAST_QUARTER].lowest?.value,
        })
    }
}

impl Growth {
    /// The increase as a share of the earlier minimum's magnitude. `None` for a change from zero.
    pub fn share(self) -> Option<f64> {
        if self.after == self.before {
            return Some(0.0);
        }
        Some((self.after - self.before) / self.before.abs()).filter(|share| share.is_finite())
    }

    /// The highest later minimum that is a growth of at most `share`.
    pub fn allowed(self, share: f64) -> f64 {
        self.before + share * self.before.abs()
    }
}
