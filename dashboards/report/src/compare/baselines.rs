//! Compares a candidate with one or more baselines. Their range shows how much the machine varies between runs.

use record::{Decision, Endpoint, Quantity, RunResult};

use super::{
    Comparison, Estimate, Limits, Statistic, WHOLE_RUN, difference, enrollment_percentile,
    enrolls_in_warm_up, estimate, setup_differences, unreliability,
};
use crate::tables::is_virtual;

/// A [`Comparison`] with the median of the baselines.
#[derive(Debug)]
#[non_exhaustive]
pub struct BaselineComparison {
    pub comparison: Comparison,
    /// For each row, the lowest and the highest value of a baseline.
    pub ranges: Vec<[Quantity; 2]>,
    /// The number of baselines that were used.
    pub baselines: usize,
}

impl BaselineComparison {
    /// Compares the default statistics and those in `also`.
    pub fn new(baselines: &[&RunResult], candidate: &RunResult, also: &[Statistic]) -> Self {
        let (comparison, used) = select(baselines, candidate);
        let mut this = Self {
            comparison,
            ranges: Vec::new(),
            baselines: used.len(),
        };
        let runs = || used.iter().copied().chain([candidate]);
        let mut add_row = |endpoint, statistic, of: &dyn Fn(&RunResult) -> Option<Estimate>| {
            let estimates = used.iter().filter_map(|it| of(it)).collect();
            if let Some(((baseline, range), candidate)) = combine(estimates).zip(of(candidate)) {
                this.comparison
                    .rows
                    .push(difference(endpoint, statistic, &baseline, &candidate));
                this.ranges.push(range);
            }
        };
        if runs().any(enrolls_in_warm_up) {
            for (name, quantile) in WHOLE_RUN {
                add_row(Endpoint::Enroll, name, &|it| {
                    enrollment_percentile(it, quantile)
                });
            }
        }
        let has_requests =
            |endpoint: &&Endpoint| runs().any(|it| it.figures.endpoints[**endpoint].ended > 0);
        for &endpoint in Endpoint::ALL.iter().filter(has_requests) {
            for statistic in Statistic::ALL {
                if statistic != Statistic::P1 || also.contains(&statistic) {
                    add_row(endpoint, statistic.name(), &|it| {
                        estimate(it, endpoint, statistic)
                    });
                }
            }
        }
        this
    }

    pub fn decide(&self, limits: &Limits) -> Decision {
        limits.decide(&self.comparison, self.baselines)
    }
}

/// The baselines to use, and a comparison without rows. Unsuitable baselines are left out as long as one remains, so that an
/// overloaded run or an edited scenario does not block a job until it has left the history.
fn select<'a>(
    baselines: &[&'a RunResult],
    candidate: &RunResult,
) -> (Comparison, Vec<&'a RunResult>) {
    let mut comparison = Comparison {
        incomparable: Vec::new(),
        warnings: Vec::new(),
        rows: Vec::new(),
    };
    let mut used: Vec<&RunResult> = Vec::new();
    let mut omissions = Vec::new();
    for (number, &baseline) in (1..).zip(baselines) {
        let mut setup = setup_differences(baseline, candidate);
        // In virtual time, different runs have the same start.
        let is_same = |other: &RunResult| {
            baseline.run == other.run && (!is_virtual(other) || baseline == other)
        };
        // A candidate among its baselines would always be within their range.
        if baselines.len() > 1 && is_same(candidate) {
            setup
                .incomparable
                .push("the baseline is the candidate's own run".to_owned());
        }
        if used.iter().any(|it| is_same(it)) {
            setup.incomparable.push("it repeats another one".to_owned());
        }
        match setup.incomparable.first() {
            Some(reason) => omissions.push(format!("baseline {number} is left out: {reason}")),
            None => used.push(baseline),
        }
        add_new(&mut comparison.incomparable, setup.incomparable);
        add_new(&mut comparison.warnings, setup.warnings);
    }
    if used.is_empty() {
        used = baselines.to_vec();
    } else {
        comparison.incomparable.clear();
        comparison.warnings.extend(omissions);
    }
    comparison
        .incomparable
        .extend(unreliability("candidate", candidate));
    (comparison, used)
}

fn add_new(messages: &mut Vec<String>, mut more: Vec<String>) {
    more.retain(|it| !messages.contains(it));
    messages.append(&mut more);
}

/// The median, with its interval widened to the range of all values, and that range.
fn combine(mut estimates: Vec<Estimate>) -> Option<(Estimate, [Quantity; 2])> {
    estimates.sort_by(|one, other| one.value.total_cmp(&other.value));
    let lowest = estimates.first()?;
    let highest = estimates.last()?;
    let median = &estimates[(estimates.len() - 1) / 2];
    let combined = Estimate {
        low: median.low.min(lowest.value),
        high: median.high.max(highest.value),
        ..*median
    };
    Some((combined, [lowest.quantity, highest.quantity]))
}
