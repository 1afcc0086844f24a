//! Decides which differences are regressions.

use record::{Decision, Exit, Micros, Quantity};

use super::steps::Steps;
use super::{Comparison, Difference, TOO_FEW_SAMPLES};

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
        let regressions: Vec<_> = comparison
            .rows
            .iter()
            .filter(|it| self.is_regression(it) && !is_due_to_steps(it))
            .map(|it| format!("{} {}", it.endpoint, it.statistic))
            .collect();
        let has_samples = |statistic: &Statistic| {
            comparison
                .rows
                .iter()
                .any(|it| it.statistic == statistic.name() && it.assessment != TOO_FEW_SAMPLES)
        };

        let (exit, reason) = if let Some(reason) = comparison.incomparable.first() {
            (
                Exit::NothingToJudge,
                format!("the runs are not comparable: {reason}"),
            )
        } else if !regressions.is_empty() {
            let mut clauses = vec![format!("regression in {}", regressions.join(", "))];
            clauses.extend(steps.describe());
            (Exit::NotHeld, clauses.join("; "))
        } else if let Some(difference) = steps.describe() {
            match steps {
                Steps::Unfinished(_) => (Exit::NotHeld, format!("regression: {difference}")),
                Steps::Completed | Steps::Failed(_) => (
                    Exit::NothingToJudge,
                    format!("the runs are not comparable: {difference}"),
                ),
            }
        } else if has_samples(&Statistic::P50) && self.fail_on.iter().all(has_samples) {
            (Exit::Held, self.describe_pass(baselines))
        } else {
            (
                Exit::NothingToJudge,
                "too few successful requests; run longer".to_owned(),
            )
        };
        Decision { exit, reason }
    }

    fn is_regression(&self, row: &Difference) -> bool {
        let is_chosen =
            self.fail_on.is_empty() || self.fail_on.iter().any(|it| it.name() == row.statistic);
        let is_small = match (row.baseline, row.candidate) {
            (Quantity::Micros(before), Quantity::Micros(after)) => {
                after.since(before) < self.min_change
            }
            _ => false,
        };
        is_chosen && !is_small && row.is_regression(self.percent, self.error_points)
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
