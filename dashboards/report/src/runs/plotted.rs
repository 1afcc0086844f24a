//! The values of a run that a chart can show.

use std::collections::BTreeSet;

use results::{MeasuredValue, Quantity};

use super::axis::Group;
use super::run::Run;
use crate::compare::{Estimate, Statistic};
use crate::plot::Unit;

/// Further measured values are only in the table.
const MEASURED_CHARTS_MAX: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plotted<'a> {
    Statistic(Statistic),
    /// The measured value with this key.
    Measured(&'a str),
    /// Its limit.
    Limit(&'a str),
}

impl Plotted<'_> {
    pub(super) fn in_run(self, run: &Run) -> Option<Estimate> {
        match self {
            Self::Statistic(statistic) => run.estimate(statistic),
            Self::Measured(key) => {
                let measured = run.measured_as(key)?;
                let mut estimate = Estimate::exact(measured.value);
                if measured.is_lower_bound {
                    estimate.high = f64::INFINITY;
                }
                Some(estimate)
            }
            Self::Limit(key) => Some(Estimate::exact(run.measured_as(key)?.limit.limit())),
        }
    }

    /// The line about a run in the chart's tooltip.
    pub(super) fn describe(self, run: &Run) -> Option<String> {
        match self {
            Self::Statistic(statistic) => Some(describe(statistic, run.estimate(statistic)?)),
            Self::Measured(key) | Self::Limit(key) => {
                let measured = run.measured_as(key)?;
                Some(format!(
                    "{} {} ({})",
                    measured.name,
                    measured.shown(),
                    measured.limit
                ))
            }
        }
    }
}

/// The values that get a chart, those with the least margin first. Different scenarios share only
/// the values that all of them have.
pub(super) fn measured_values<'a>(group: &Group<'a>) -> Vec<&'a MeasuredValue> {
    let runs = || group.points.iter().map(|point| &point.row.run);
    let mut values: Vec<_> = runs().flat_map(Run::measured).collect();
    values.sort_by(|one, other| other.strain().total_cmp(&one.strain()));

    let runs_min = if group.scenario.is_some() {
        2
    } else {
        group.points.len()
    };
    let mut keys = BTreeSet::new();
    values.retain(|value| {
        let key = value.key();
        keys.insert(key.clone())
            && runs().filter_map(|run| run.measured_as(&key)).count() >= runs_min
    });
    values.truncate(MEASURED_CHARTS_MAX);
    values
}

pub(super) fn unit_and_title(measured: &MeasuredValue) -> (Unit, String) {
    let (unit, suffix) = match measured.value {
        Quantity::Micros(_) => (Unit::Micros, ""),
        Quantity::Share(_) => (Unit::Number, " (%)"),
        Quantity::PerSecond(_) => (Unit::Number, " (per second)"),
        Quantity::Bytes(_) => (Unit::Number, " (MiB)"),
        Quantity::Count(_) | Quantity::Ratio(_) | Quantity::Number(_) => (Unit::Number, ""),
    };
    (unit, format!("{}{suffix}", measured.name))
}

/// The factor from [`Quantity::number`] to the unit of the vertical axis.
pub(super) fn scale(quantity: Quantity) -> f64 {
    match quantity {
        Quantity::Micros(_) => 1e6,
        Quantity::Share(_) => 100.0,
        Quantity::Bytes(_) => 1.0 / f64::from(1 << 20),
        Quantity::Count(_) | Quantity::PerSecond(_) | Quantity::Ratio(_) | Quantity::Number(_) => {
            1.0
        }
    }
}

/// Such as `p50 46 ms (44 ms to 47 ms)`.
fn describe(statistic: Statistic, estimate: Estimate) -> String {
    let bound = |value: f64| match estimate.quantity {
        Quantity::Micros(_) => Unit::Micros.format(value * 1e6),
        _ => Quantity::Share(value.clamp(0.0, 1.0)).to_string(),
    };
    let interval = if estimate.high.is_finite() {
        format!("{} to {}", bound(estimate.low), bound(estimate.high))
    } else {
        format!("{} or more; too few samples", bound(estimate.low))
    };
    format!("{} {} ({interval})", statistic.name(), estimate.quantity)
}
