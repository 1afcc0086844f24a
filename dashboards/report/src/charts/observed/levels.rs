//! The lines that a `metric` expectation adds to its series' chart: the limit, and the reads that
//! were compared with it. The series itself has only means, which can hide those reads.

use results::run::{MetricLimit, MetricReads, MetricValue};
use results::{Micros, Window};

use crate::palette::Meaning;
use crate::plot::Line;

/// A horizontal line, or a dot if its period is an instant.
#[derive(Debug)]
pub(super) struct Level {
    name: String,
    pub(super) value: f64,
    period: Window,
    pub(super) meaning: Meaning,
}

impl Level {
    /// `names_series` if the chart has other series too.
    pub(super) fn all_of(reads: &MetricReads, names_series: bool) -> Vec<Self> {
        let only_match = match &reads.matches[..] {
            [only] => Some(only),
            _ => None,
        };
        let level = |name: &str, value, period, meaning| Self {
            name: match only_match.filter(|_| names_series) {
                Some(series) => format!("{name} of {series}"),
                None => name.to_owned(),
            },
            value,
            period,
            meaning,
        };
        let dot = |name, read: Option<MetricValue>| {
            let MetricValue { at, value } = read.filter(|_| only_match.is_some())?;
            let instant = Window {
                from: at,
                until: at + Micros(1),
            };
            Some(level(name, value, instant, Meaning::Neutral))
        };

        let mut levels = Vec::new();
        match reads.limit {
            MetricLimit::AtMost(limit) => {
                levels.push(level("upper limit", limit, reads.range, Meaning::Error));
                levels.extend(dot("highest read", reads.highest));
            }
            MetricLimit::AtLeast(limit) => {
                levels.push(level("lower limit", limit, reads.range, Meaning::Error));
                levels.extend(dot("lowest read", reads.lowest()));
            }
            MetricLimit::GrowsAtMost(share) => {
                if let Some(growth) = reads.growth().filter(|_| only_match.is_some()) {
                    let second = reads.quarter(MetricReads::BASELINE_QUARTER);
                    let last = reads.quarter(MetricReads::LAST_QUARTER);
                    let allowed = growth.allowed(share);
                    levels.extend([
                        level("earlier minimum", growth.before, second, Meaning::Neutral),
                        level("later minimum", growth.after, last, Meaning::Neutral),
                        level("limit for the later minimum", allowed, last, Meaning::Error),
                    ]);
                }
            }
        }

        // No axis can show an infinite read.
        levels.retain(|level| level.value.abs() <= f64::from(f32::MAX));
        levels
    }

    /// The line over a chart's `points`, in multiples of `unit`.
    pub(super) fn line(&self, points: &[Window], unit: f64) -> Line<'_> {
        let value = |point: &Window| {
            let overlaps = point.from < self.period.until && self.period.from < point.until;
            overlaps.then_some(self.value / unit)
        };
        Line {
            name: &self.name,
            values: points.iter().map(value).collect(),
        }
    }
}
