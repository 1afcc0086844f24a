//! Compares what the expectations measured. One run gives a single value without a sampling error,
//! so these rows are for the reader, and only each run's own limit judges them.

use results::{MeasuredValue, RunResult};
use serde::Serialize;

#[derive(Debug, Serialize)]
pub struct MeasuredChange {
    /// The median of the baselines.
    pub baseline: MeasuredValue,
    pub candidate: MeasuredValue,
    /// In percent. `None` after a baseline of zero, or if a value is only a lower bound.
    pub change: Option<f64>,
}

/// A row for each value of the candidate that a baseline has too.
pub(super) fn changes(baselines: &[&RunResult], candidate: &RunResult) -> Vec<MeasuredChange> {
    let row = |candidate: &MeasuredValue| {
        let key = candidate.key();
        let all = baselines.iter().flat_map(|result| values(result));
        let mut earlier: Vec<_> = all.filter(|it| it.key() == key).collect();
        earlier.sort_by(|one, other| one.value.number().total_cmp(&other.value.number()));
        let baseline = earlier[earlier.len().checked_sub(1)? / 2];

        let before = baseline.value.number();
        let after = candidate.value.number();
        let change = if before == after {
            0.0
        } else {
            100.0 * (after - before) / before.abs()
        };
        let is_known = change.is_finite() && !baseline.is_lower_bound && !candidate.is_lower_bound;
        Some(MeasuredChange {
            baseline: baseline.clone(),
            candidate: candidate.clone(),
            change: is_known.then_some(change),
        })
    };
    values(candidate).filter_map(row).collect()
}

fn values(result: &RunResult) -> impl Iterator<Item = &MeasuredValue> {
    result.expectations.iter().flat_map(|it| &it.measured)
}
