//! A baseline or a candidate.

use std::collections::BTreeSet;

use results::RunResult;
use results::run::StepStatus;

static NO_STEPS: BTreeSet<usize> = BTreeSet::new();

/// How a baseline's scenario relates to the candidate's. The caller finds that out, because this
/// crate cannot parse a scenario.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LoadComparison {
    /// The parts of the load that differ. None do if the scenarios are equivalent.
    Differences(Vec<&'static str>),
    /// Why the scenarios could not be compared.
    Unknown(String),
}

/// A result, with what the caller knows about it.
#[derive(Debug, Clone, Copy)]
pub struct ComparedRun<'a> {
    pub(super) result: &'a RunResult,
    /// The name by which warnings refer to it.
    pub(super) file: Option<&'a str>,
    /// Without it, a baseline must have the same scenario text as the candidate.
    pub(super) load: Option<&'a LoadComparison>,
}

impl<'a> ComparedRun<'a> {
    pub fn new(result: &'a RunResult, file: &'a str) -> Self {
        Self {
            file: Some(file),
            ..Self::unnamed(result)
        }
    }

    /// Says how this baseline's scenario relates to the candidate's.
    #[must_use]
    pub fn with_load(self, load: &'a LoadComparison) -> Self {
        Self {
            load: Some(load),
            ..self
        }
    }

    pub(crate) fn unnamed(result: &'a RunResult) -> Self {
        Self {
            result,
            file: None,
            load: None,
        }
    }

    /// The steps that were due, and had not finished when the run reached its planned end.
    pub(super) fn unfinished_steps(self) -> &'a BTreeSet<usize> {
        if self.result.interrupted || self.result.stopped.is_some() {
            &NO_STEPS
        } else {
            &self.result.details.cancelled_steps
        }
    }

    /// The unfinished steps, and those with a failed control call to an external target. The run
    /// skipped the expectations about both.
    pub(crate) fn incomplete_steps(self) -> BTreeSet<usize> {
        let is_external = self.result.run.portal.is_some();
        let mut steps = self.unfinished_steps().clone();
        for (number, step) in self.result.timeline.iter().enumerate() {
            if is_external
                && let StepStatus::Done(outcome) = &step.became
                && outcome.refused > 0
            {
                steps.insert(number);
            }
        }
        steps
    }
}
