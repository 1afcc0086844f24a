//! The titles that a scenario gives its expectations. Brief views show them in place of the formulas.

use crate::evaluation::Evaluation;

/// One entry for each expectation of a scenario, in the order of their evaluations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Titles(Vec<Option<String>>);

impl Titles {
    /// The title of the evaluation at `index`. A stored result could have been edited, so its text must agree.
    pub fn of(&self, index: usize, evaluation: &Evaluation) -> Option<&str> {
        let title = self.0.get(index)?.as_deref()?;
        evaluation.text.starts_with(title).then_some(title)
    }
}

impl FromIterator<Option<String>> for Titles {
    fn from_iter<I: IntoIterator<Item = Option<String>>>(titles: I) -> Self {
        Self(titles.into_iter().collect())
    }
}
