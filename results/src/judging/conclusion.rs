//! The verdict as a person reads it: one short sentence, with everything else on lines of its own.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::text::pluralize;
use crate::judging::verdict::{Decision, Exit, Verdict};

/// The preferred length of the last line, including the verdict itself.
const CHARS_MAX: usize = 160;
/// The most failures that are listed besides the worst one.
const FURTHER_MAX: usize = 3;
/// With its prefix `also: `, a further failure of this length fills a line of 100 columns.
const FURTHER_CHARS_MAX: usize = 94;

/// The short form of the result's `reason`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Conclusion {
    /// Follows the verdict in the last line.
    pub sentence: String,
    /// Further failures and qualifications, one for each line above it.
    pub remarks: Vec<String>,
    /// Whether the run passed with qualifications. Results up to version 0.7.0 lack this field.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_qualified: bool,
}

/// The ways to state one failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wording {
    /// From the most informative to the shortest. The first that fits is shown.
    Alternatives(Vec<String>),
    /// A text that is always shown whole. If it is too long for the last line, it gets a line of
    /// its own, and `brief` takes its place.
    Whole { text: String, brief: Option<String> },
}

impl Wording {
    pub fn plain(text: String) -> Self {
        Self::Whole { text, brief: None }
    }

    fn fitting(&self, room: usize) -> &str {
        match self {
            Self::Alternatives(alternatives) => fitting(room, alternatives),
            Self::Whole { text, .. } => text,
        }
    }
}

impl Conclusion {
    /// The start of a remark that qualifies a PASS. A stored result has only that text.
    pub const QUALIFICATION: &str = "qualification: ";

    /// Takes the first of the `wordings` that fits, or else the shortest.
    pub fn new(exit: Exit, wordings: &[String]) -> Self {
        Self {
            sentence: fitting(room(exit), wordings).to_owned(),
            ..Self::default()
        }
    }

    /// Whether the last line has room for this sentence.
    pub fn fits(exit: Exit, sentence: &str) -> bool {
        sentence.chars().count() <= room(exit)
    }

    /// For a decision whose parts are unknown.
    pub fn of(decision: &Decision) -> Self {
        Self::new(decision.exit, std::slice::from_ref(&decision.reason))
    }

    /// A PASS, which says whether it has `qualifications`.
    pub fn of_pass(summary: &str, qualifications: &[String]) -> Self {
        let suffix = match qualifications.len() {
            0 => String::new(),
            count => format!(", with {}", pluralize(count as u64, "qualification")),
        };
        Self {
            sentence: format!("{summary}{suffix}"),
            remarks: qualifications
                .iter()
                .map(|it| format!("{}{it}", Self::QUALIFICATION))
                .collect(),
            is_qualified: !qualifications.is_empty(),
        }
    }

    /// For the worst of several failures, which comes first.
    pub fn of_failures(exit: Exit, failures: &[Wording], clauses: &[String]) -> Self {
        let mut conclusion = match failures.first() {
            Some(Wording::Whole {
                text,
                brief: Some(brief),
            }) if !Self::fits(exit, text) => Self {
                sentence: brief.clone(),
                remarks: vec![format!("in full: {text}")],
                is_qualified: false,
            },
            worst => Self {
                sentence: worst.map_or("", |it| it.fitting(room(exit))).to_owned(),
                ..Self::default()
            },
        };

        let further = failures.get(1..).unwrap_or_default();
        for wording in further.iter().take(FURTHER_MAX) {
            let text = wording.fitting(FURTHER_CHARS_MAX);
            conclusion.remarks.push(format!("also: {text}"));
        }
        if let more @ 1.. = further.len().saturating_sub(FURTHER_MAX) {
            conclusion.remarks.push(format!("also: {more} more"));
        }
        conclusion.remarks.extend_from_slice(clauses);
        conclusion
    }

    /// Adds a fact that is neither a failure nor a qualification. Only a PASS has room for it in
    /// its sentence.
    pub fn add_note(&mut self, exit: Exit, note: &str) {
        let longer = format!("{}; {note}", self.sentence);
        if exit == Exit::Passed && Self::fits(exit, &longer) {
            self.sentence = longer;
        } else {
            self.remarks.insert(0, format!("note: {note}"));
        }
    }

    /// The remarks, and then the verdict.
    pub fn lines(&self, verdict: Verdict) -> Vec<String> {
        let mut lines = self.remarks.clone();
        lines.push(format!("{} {}", verdict.capitals(), self.sentence));
        lines
    }
}

/// The first wording that fits, or else the shortest. A sentence is never cut, because half of it
/// can mean something else.
fn fitting(room: usize, wordings: &[String]) -> &str {
    let first = wordings.iter().find(|it| it.chars().count() <= room);
    let shortest = || wordings.iter().min_by_key(|it| it.chars().count());
    first.or_else(shortest).map_or("", String::as_str)
}

fn room(exit: Exit) -> usize {
    CHARS_MAX - exit.verdict().map_or(0, |it| it.capitals().len() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_the_first_wording_that_fits_and_never_cuts_one() {
        let sentence = |lengths: &[usize]| {
            let wordings: Vec<_> = lengths.iter().map(|it| "ü".repeat(*it)).collect();
            let conclusion = Conclusion::new(Exit::Broken, &wordings);
            conclusion.sentence.chars().count()
        };
        assert_eq!(sentence(&[156, 155, 20]), 155);
        assert_eq!(sentence(&[400, 200, 300]), 200);
    }

    #[test]
    fn only_a_long_sentence_is_shortened_and_nothing_is_lost() {
        let lines = |whole: &str| {
            let wording = Wording::Whole {
                text: whole.to_owned(),
                brief: Some("short".to_owned()),
            };
            Conclusion::of_failures(Exit::Broken, &[wording], &[]).lines(Verdict::Fail)
        };
        assert_eq!(lines("whole"), ["FAIL whole"]);
        let long = "x".repeat(200);
        assert_eq!(lines(&long), [&format!("in full: {long}"), "FAIL short"]);
    }
}
