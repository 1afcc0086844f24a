//! The titles that a scenario gives its expectations. Brief views show them in place of the
//! formulas.

use crate::judging::evaluation::Evaluation;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Title {
    /// The start of the evaluation's text. Declarations and JUnit reports use it.
    pub name: String,
    /// The words to show instead.
    pub shown_as: Option<String>,
}

/// One entry for each expectation of a scenario, in the order of their evaluations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Titles(Vec<Option<Title>>);

impl Titles {
    pub fn new(titles: Vec<Option<Title>>) -> Self {
        Self(titles)
    }

    /// The words to show for the evaluation at `index`. A stored result could have been edited, so
    /// its text must agree.
    pub fn of(&self, index: usize, evaluation: &Evaluation) -> Option<&str> {
        let title = self.0.get(index)?.as_ref()?;
        let shown = title.shown_as.as_ref().unwrap_or(&title.name);
        evaluation.text.starts_with(&title.name).then_some(shown)
    }
}

impl FromIterator<Option<String>> for Titles {
    fn from_iter<I: IntoIterator<Item = Option<String>>>(names: I) -> Self {
        let title = |name| Title {
            name,
            shown_as: None,
        };
        Self(names.into_iter().map(|it| it.map(title)).collect())
    }
}
