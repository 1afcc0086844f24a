//! Decides which differences are regressions.

use results::{Decision, Exit, Micros, Quantity};

use super::steps::Steps;
use super::{Comparison, Difference, WHOLE_RUN};
use crate::compare::significance::Assessment;

/// A statistic of an endpoint that can be a regression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Statistic {
    /// Other programs only ever add time, so the fastest requests vary least on a shared machine.
    P1,
    P50,
    P95,
    P99,
    Throughput,
    Errors,
}

impl Statistic {
    pub const ALL: [Self; 6] = [
        Self::P1,
        Self::P50,
        Self::P95,
        Self::P99,
        Self::Throughput,
        Self::Errors,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::P1 => "p1",
            Self::P50 => "p50",
            Self::P95 => "p95",
            Self::P99 => "p99",
            Self::Throughput => "throughput",
            Self::Errors => "errors",
        }
    }

    /// `None` unless it is a percentile of the response times.
    pub(super) fn quantile(self) -> Option<f64> {
        match self {
            Self::P1 => Some(0.01),
            Self::P50 => Some(0.5),
            Self::P95 => Some(0.95),
            Self::P99 => Some(0.99),
            Self::Throughput | Self::Errors => None,
        }
    }
}

/// How much worse a statistic may get.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Limits {
    pub percent: f64,
    pub error_points: f64,
    /// The smallest rise of a response time that matters.
    pub min_change: Micros,
    /// The statistics that decide the verdict; all if it is empty.
    pub fail_on: Vec<Statistic>,
}

impl Limits {
    pub fn new(percent: f64, error_points: f64) -> Self {
        Self {
            percent,
            error_points,
            min_change: Micros::ZERO,
            fail_on: Vec::new(),
        }
    }

    pub(super) fn decide(
        &self,
        comparison: &Comparison,
        baselines: usize,
        steps: Steps,
    ) -> Decision {
        // Agents send fewer requests without the work of a step.
        let is_due_to_steps = |row: &Difference| {
            steps != Steps::Completed && row.statistic == Statistic::Throughput.name()
        };
        let beyond_limits = |assessment| {
            let rows = comparison.rows.iter().filter(|row| {
                row.assessment == assessment && self.is_exceeded_by(row) && !is_due_to_steps(row)
            });
            rows.collect::<Vec<_>>()
        };
        let regressions = beyond_limits(Assessment::Worse).into_iter();
        let regressions: Vec<_> = regressions.map(Difference::name).collect();
        let has_samples = |statistic: &Statistic| {
            comparison.rows.iter().any(|row| {
                Some(row.endpoint) == comparison.main_endpoint
                    && row.statistic == statistic.name()
                    && row.assessment != Assessment::TooFewSamples
            })
        };

        let (exit, reason) = if let Some(reason) = comparison.incomparable.first() {
            (
                Exit::NoData,
                format!("the runs are not comparable: {reason}"),
            )
        } else if !regressions.is_empty() {
            let mut clauses = vec![format!("regression in {}", regressions.join(", "))];
            clauses.extend(steps.describe());
            (Exit::Failed, clauses.join("; "))
        } else if let Some(difference) = steps.describe() {
            match steps {
                Steps::Unfinished(_) => (Exit::Failed, format!("regression: {difference}")),
                Steps::Completed | Steps::Failed(_) => (
                    Exit::NoData,
                    format!("the runs are not comparable: {difference}"),
                ),
            }
        } else if let Some(row) = beyond_limits(Assessment::ProbablyWorse).first() {
            let reason = format!(
                "{} went from {} to {}, in too few requests to rule out chance; run longer",
                row.name(),
                row.baseline,
                row.candidate
            );
            (Exit::NoData, reason)
        } else if has_samples(&Statistic::P50) && self.fail_on.iter().all(has_samples) {
            (Exit::Passed, self.describe_pass(baselines))
        } else {
            (
                Exit::NoData,
                "too few successful requests; run longer".to_owned(),
            )
        };
        Decision { exit, reason }
    }

    /// The rows that neither show a regression nor rule one out: they have too few samples, or a
    /// change beyond the limits that may be noise.
    pub fn unjudged<'a>(&self, comparison: &'a Comparison) -> Vec<&'a Difference> {
        let is_unjudged = |row: &&Difference| match row.assessment {
            Assessment::Better | Assessment::Worse => false,
            Assessment::TooFewSamples | Assessment::ProbablyWorse => self.applies_to(row),
            Assessment::WithinNoise => self.is_exceeded_by(row),
        };
        comparison.rows.iter().filter(is_unjudged).collect()
    }

    fn applies_to(&self, row: &Difference) -> bool {
        let includes_warm_up = WHOLE_RUN.iter().any(|(name, _)| *name == row.statistic);
        let is_chosen =
            self.fail_on.is_empty() || self.fail_on.iter().any(|it| it.name() == row.statistic);
        is_chosen && !includes_warm_up
    }

    /// Whether the change is beyond the limits, be it noise or not.
    fn is_exceeded_by(&self, row: &Difference) -> bool {
        let is_beyond = match (row.baseline, row.candidate) {
            (Quantity::Micros(before), Quantity::Micros(after)) => {
                row.change > self.percent && after.since(before) >= self.min_change
            }
            (Quantity::PerSecond(_), _) => -row.change > self.percent,
            _ => row.change > self.error_points,
        };
        is_beyond && self.applies_to(row)
    }

    fn describe_pass(&self, baselines: usize) -> String {
        let mut parts = vec![format!("no regression beyond {} %", self.percent)];
        if self.min_change > Micros::ZERO {
            parts.push(format!("and {}", self.min_change));
        }
        if !self.fail_on.is_empty() {
            let names: Vec<_> = self.fail_on.iter().map(|it| it.name()).collect();
            parts.push(format!("in {}", names.join(", ")));
        }
        if baselines > 1 {
            parts.push(format!("outside the range of {baselines} baselines"));
        }
        parts.join(" ")
    }
}
