//! An expectation that must hold after each repetition of a step.

use record::evaluation::Quantity;
use record::{Evaluation, Verdict};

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
        self.each.first()?;
        let rank = |it: &Evaluation| match it.verdict {
            Verdict::Fail => 0,
            Verdict::Pass => 2,
            _ => 1,
        };
        let share = |it: &Evaluation| match it.figure {
            Some(Quantity::Share(share)) => share,
            _ => 1.0,
        };
        let evaluations = self.repetitions().into_iter().map(|it| evaluate(&it));
        let mut worst =
            evaluations.min_by(|a, b| rank(a).cmp(&rank(b)).then(share(a).total_cmp(&share(b))))?;
        worst.text += &self.repetition_suffix();
        Some(worst)
    }

    /// The texts by which a declarations file may name this evaluation of the expectation.
    pub(crate) fn names_of(&self, evaluation: &Evaluation) -> Vec<String> {
        let suffix = self.repetition_suffix();
        let evaluated = self
            .repetitions()
            .into_iter()
            .find(|it| it.text() + &suffix == evaluation.text);
        let names = evaluated.iter().flat_map(Self::names);
        names
            .map(|name| name + &suffix)
            .chain(self.title.clone())
            .collect()
    }

    fn repetition_suffix(&self) -> String {
        match self.each.len() {
            0 => String::new(),
            count => format!(" (the worst of {count} repetitions)"),
        }
    }
}
