//! An expectation that must hold after each repetition of a step.

use results::{Evaluation, Quantity, Verdict};

use super::expectation::{Expectation, Expected};

impl Expectation {
    /// One plain expectation for each repetition, or else a copy of this one.
    pub(crate) fn repetitions(&self) -> Vec<Self> {
        let plain = Self {
            each: Vec::new(),
            ..self.clone()
        };
        match self.expected {
            Expected::Recovery { share, within, .. } if !self.each.is_empty() => self
                .each
                .iter()
                .map(|&after| Self {
                    expected: Expected::Recovery {
                        after,
                        share,
                        within,
                    },
                    ..plain.clone()
                })
                .collect(),
            _ => vec![plain],
        }
    }

    /// The evaluation of the worst repetition. `None` without `each`.
    pub(super) fn worst_repetition(
        &self,
        evaluate: impl Fn(&Self) -> Evaluation,
    ) -> Option<Evaluation> {
        let (_, mut evaluation) = self.find_worst_repetition(evaluate)?;
        evaluation.text += &self.repetition_suffix();
        Some(evaluation)
    }

    /// The worst repetition with its own evaluation. `None` without `each`.
    pub fn find_worst_repetition(
        &self,
        evaluate: impl Fn(&Self) -> Evaluation,
    ) -> Option<(Self, Evaluation)> {
        self.each.first()?;
        let rank = |evaluation: &Evaluation| match evaluation.verdict {
            Verdict::Fail => 0,
            Verdict::Pass => 2,
            _ => 1,
        };
        let share = |evaluation: &Evaluation| match evaluation.figure {
            Some(Quantity::Share(share)) => share,
            _ => 1.0,
        };
        let evaluated = self.repetitions().into_iter().map(|repetition| {
            let evaluation = evaluate(&repetition);
            (repetition, evaluation)
        });
        evaluated.min_by(|(_, a), (_, b)| rank(a).cmp(&rank(b)).then(share(a).total_cmp(&share(b))))
    }

    /// The texts by which a declarations file may name the expectation after a run. Those of a
    /// repeated one describe its `worst` repetition.
    pub fn names_after_run(&self, worst: Option<&Self>) -> Vec<String> {
        let Some(worst) = worst else {
            return self.names();
        };
        let suffix = self.repetition_suffix();
        let names = worst.names().into_iter().map(|name| name + &suffix);
        names.chain(self.title.clone()).collect()
    }

    pub(super) fn repetition_suffix(&self) -> String {
        match self.each.len() {
            0 => String::new(),
            count => format!(" (the worst of {count} repetitions)"),
        }
    }
}
