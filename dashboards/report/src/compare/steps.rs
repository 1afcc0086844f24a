//! Compares how much of their timeline the runs completed.

use std::collections::BTreeSet;

use results::pluralize;

use super::run::ComparedRun;
use super::selection::Baseline;

/// The candidate's outcome for the steps that every baseline completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Steps {
    Completed,
    /// This many had not finished when the candidate ended, which is a regression.
    Unfinished(u64),
    /// A control call failed in this many. The candidate had less load than the baselines, so it
    /// can fail, but cannot pass.
    Failed(u64),
}

impl Steps {
    pub(super) fn compare(baselines: &[Baseline<'_>], candidate: ComparedRun<'_>) -> Self {
        let in_baselines: BTreeSet<usize> = baselines
            .iter()
            .flat_map(|baseline| baseline.run.incomplete_steps())
            .collect();
        let count_new = |steps: &BTreeSet<usize>| steps.difference(&in_baselines).count() as u64;
        let unfinished = count_new(candidate.unfinished_steps());
        let incomplete = count_new(&candidate.incomplete_steps());
        if unfinished > 0 {
            Self::Unfinished(unfinished)
        } else if incomplete > 0 {
            Self::Failed(incomplete)
        } else {
            Self::Completed
        }
    }

    pub(super) fn describe(self) -> Option<String> {
        match self {
            Self::Completed => None,
            Self::Unfinished(count) => Some(format!(
                "{} finished in the baseline, but not in the candidate",
                pluralize(count, "timeline step")
            )),
            Self::Failed(count) => Some(format!(
                "{} had a failed control call in the candidate, but not in the baseline",
                pluralize(count, "timeline step")
            )),
        }
    }
}
