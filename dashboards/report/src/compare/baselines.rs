//! Compares a candidate with one or more baselines. Their range shows how much the machine varies
//! between runs.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use results::{Decision, Quantity, RunResult};

use super::outliers::{Outlier, remove_outliers};
use super::run::ComparedRun;
use super::selection::{Baseline, select};
use super::significance::{Measured, assess};
use super::steps::Steps;
use super::{
    Comparison, Difference, Limits, Statistic, WHOLE_RUN, enrollment_percentile,
    enrolls_in_warm_up, measure_endpoint,
};

/// A [`Comparison`] with the median of the baselines.
#[derive(Debug)]
#[non_exhaustive]
pub struct BaselineComparison {
    pub comparison: Comparison,
    /// For each row, the lowest and the highest value of a baseline that is not an outlier.
    pub ranges: Vec<[Quantity; 2]>,
    /// For each row, whether the baseline's and the candidate's value are approximate.
    pub approximate: Vec<[bool; 2]>,
    /// The number of baselines that were used.
    pub baselines: usize,
    pub(super) steps: Steps,
}

impl BaselineComparison {
    /// Compares the default statistics and those in `also`.
    pub fn of_runs(
        baselines: &[ComparedRun<'_>],
        candidate: ComparedRun<'_>,
        also: &[Statistic],
    ) -> Self {
        let (mut comparison, used) = select(baselines, candidate);
        let mut ranges = Vec::new();
        let mut approximate = Vec::new();
        let mut outliers = BTreeMap::<usize, Vec<String>>::new();
        let runs = || {
            let baselines = used.iter().map(|baseline| baseline.run.result);
            baselines.chain([candidate.result])
        };

        let mut add_row = |endpoint, statistic, of: &dyn Fn(&RunResult) -> Option<Measured>| {
            let Some(candidate) = of(candidate.result) else {
                return;
            };
            let measured: BTreeMap<usize, Measured> = used
                .iter()
                .filter_map(|baseline| Some((baseline.number, of(baseline.run.result)?)))
                .collect();
            let mut estimates = measured
                .iter()
                .map(|(number, it)| (*number, it.estimate))
                .collect();
            for outlier in remove_outliers(&mut estimates) {
                let Outlier {
                    baseline,
                    value,
                    median,
                } = outlier;
                let row = format!("{endpoint} {statistic} ({value}, median {median})");
                outliers.entry(baseline).or_default().push(row);
            }
            let remaining = estimates.iter().map(|(number, _)| &measured[number]);
            let Some([lowest, median, highest]) = spread(remaining.collect()) else {
                return;
            };
            let assessment = if median.estimate.is_throughput() {
                assess(highest, lowest, &candidate)
            } else {
                assess(lowest, highest, &candidate)
            };
            let [baseline, candidate] = [median.estimate, candidate.estimate];
            let row = Difference::new(endpoint, statistic, &baseline, &candidate, assessment);
            comparison.rows.push(row);
            ranges.push([lowest.estimate.quantity, highest.estimate.quantity]);
            approximate.push([baseline.is_approximate, candidate.is_approximate]);
        };

        if runs().any(enrolls_in_warm_up) {
            for (name, quantile) in WHOLE_RUN {
                add_row(Endpoint::Enroll, name, &|it| {
                    enrollment_percentile(it, quantile)
                });
            }
        }
        let requests = |endpoint: &Endpoint| {
            let counts = runs().map(|it| it.figures.endpoints[*endpoint].ended);
            counts.fold(0, u64::saturating_add)
        };
        for &endpoint in Endpoint::ALL.iter().filter(|it| requests(it) > 0) {
            for statistic in Statistic::ALL {
                if statistic != Statistic::P1 || also.contains(&statistic) {
                    add_row(endpoint, statistic.name(), &|it| {
                        measure_endpoint(it, endpoint, statistic)
                    });
                }
            }
        }

        let results: Vec<_> = used.iter().map(|baseline| baseline.run.result).collect();
        comparison.measured = super::measured::changes(&results, candidate.result);
        comparison.main_endpoint = Endpoint::ALL.iter().copied().max_by_key(requests);

        let describe_outlier = |baseline: &Baseline<'_>| {
            let rows = outliers.get(&baseline.number)?.join(", ");
            Some(baseline.warning(&format!("is an outlier, and is left out of {rows}")))
        };
        comparison
            .warnings
            .extend(used.iter().filter_map(describe_outlier));
        let steps = Steps::compare(&used, candidate);
        comparison.warnings.extend(steps.describe());

        Self {
            comparison,
            ranges,
            approximate,
            baselines: used.len(),
            steps,
        }
    }

    pub fn decide(&self, limits: &Limits) -> Decision {
        limits.decide(&self.comparison, self.baselines, self.steps)
    }
}

/// The lowest value, the median and the highest value.
fn spread(mut values: Vec<&Measured>) -> Option<[&Measured; 3]> {
    values.sort_by(|one, other| one.estimate.value.total_cmp(&other.estimate.value));
    let lowest = *values.first()?;
    let highest = *values.last()?;
    Some([lowest, values[(values.len() - 1) / 2], highest])
}
