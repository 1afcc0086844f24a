//! The verdict as a person reads it: one short sentence, with everything else on lines of its own.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::plural::pluralize;
use crate::verdict::{Decision, Exit, Findings, Verdict};

/// The length of the last line, including the verdict itself.
const CHARS_MAX: usize = 160;
/// The most failures that are listed besides the worst one.
const FURTHER_MAX: usize = 3;
/// With its prefix `also: `, a further failure of this length fills a line of 100 columns.
const FURTHER_CHARS_MAX: usize = 94;
const CUT: &str = " …";

/// The short form of the result's `reason`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Conclusion {
    /// Follows the verdict in the last line.
    pub sentence: String,
    /// Further failures and qualifications, one for each line above it.
    pub remarks: Vec<String>,
}

impl Conclusion {
    /// Takes the first of the `wordings` that fits. If none does, it cuts the first one and repeats it whole as a remark.
    pub fn new(exit: Exit, wordings: &[String]) -> Self {
        Self::within(room(exit), wordings)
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
        let mut conclusion = Self::within(room(Exit::Held) - suffix.len(), &[summary.to_owned()]);
        conclusion.sentence += &suffix;
        conclusion.remarks.extend(
            qualifications
                .iter()
                .map(|it| format!("qualification: {it}")),
        );
        conclusion
    }

    /// For the worst of several failures, each with its wordings from the longest to the shortest.
    pub fn of_failures(exit: Exit, failures: &[Vec<String>], clauses: &[String]) -> Self {
        let mut conclusion = Self::new(exit, failures.first().map_or(&[], Vec::as_slice));
        let further = failures.get(1..).unwrap_or_default();
        let shown = further.iter().take(FURTHER_MAX);
        let fitting = shown.filter_map(|wordings| {
            wordings
                .iter()
                .find(|text| text.chars().count() <= FURTHER_CHARS_MAX)
                .or(wordings.last())
        });
        let mut remarks: Vec<_> = fitting.map(|it| format!("also: {it}")).collect();
        if let more @ 1.. = further.len().saturating_sub(FURTHER_MAX) {
            remarks.push(format!("also: {more} more"));
        }
        conclusion.remarks.extend(remarks);
        conclusion.remarks.extend_from_slice(clauses);
        conclusion
    }

    /// The messages that led to `exit`, each as its only wording.
    pub fn wordings(findings: &Findings, exit: Exit) -> Vec<Vec<String>> {
        findings
            .messages_for(exit)
            .iter()
            .map(|it| vec![it.clone()])
            .collect()
    }

    /// Adds a fact that is neither a failure nor a qualification. Only a PASS has room for it in its sentence.
    pub fn add_note(&mut self, exit: Exit, note: &str) {
        let longer = format!("{}; {note}", self.sentence);
        if exit == Exit::Held && longer.chars().count() <= room(exit) {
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

    fn within(room: usize, wordings: &[String]) -> Self {
        if let Some(sentence) = wordings.iter().find(|it| it.chars().count() <= room) {
            return Self {
                sentence: sentence.clone(),
                remarks: Vec::new(),
            };
        }
        let whole = wordings.first().map_or("", String::as_str);
        Self {
            sentence: without_middle(whole, room).unwrap_or_else(|| without_end(whole, room)),
            remarks: vec![format!("in full: {whole}")],
        }
    }
}

/// Keeps the first clause, which says what failed, and as many of the last as fit, because a message ends with its cause.
fn without_middle(text: &str, room: usize) -> Option<String> {
    let separators = text.match_indices([':', ';']).map(|(index, _)| index);
    let mut separators = separators.filter(|index| text[index + 1..].starts_with(' '));
    let first = separators.next().filter(|it| *it < room / 2)?;
    let mut shortest = None;
    for index in separators {
        let shorter = format!("{}{CUT}{}", &text[..=first], &text[index + 1..]);
        if shorter.chars().count() <= room {
            return Some(shorter);
        }
        shortest = Some(shorter);
    }
    // The start of the cause says more than the clauses before it.
    let start: String = shortest?.chars().take(room - CUT.chars().count()).collect();
    Some(format!("{}{CUT}", start.rsplit_once(' ')?.0))
}

fn without_end(text: &str, room: usize) -> String {
    let start: String = text.chars().take(room - CUT.chars().count()).collect();
    // Cut at the end of a clause if possible, because half a clause can mean something else than the whole.
    let clause_end = ["; ", ": "]
        .iter()
        .find_map(|it| start.rfind(it).filter(|end| *end >= room / 4));
    match clause_end {
        Some(end) => format!("{}{CUT}", &start[..end]),
        None => format!(
            "{}{CUT}",
            start.rsplit_once(' ').map_or("", |(words, _)| words)
        ),
    }
}

fn room(exit: Exit) -> usize {
    CHARS_MAX - exit.verdict().map_or(0, |it| it.capitals().len() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_line_keeps_the_cause() {
        let agent = "x".repeat(120);
        let text = format!("2 violations: {agent}: generation 3: addons is missing");
        assert_eq!(
            Conclusion::new(Exit::Broken, &[text]).sentence,
            "2 violations: … generation 3: addons is missing"
        );
    }

    #[test]
    fn long_cause_keeps_its_start() {
        let id = "x".repeat(150);
        let text = format!("2 violations: n-1: addons is missing ({id})");
        assert_eq!(
            Conclusion::new(Exit::Broken, &[text]).sentence,
            "2 violations: … addons is missing …"
        );
    }

    #[test]
    fn last_line_is_short_and_nothing_is_lost() {
        for piece in ["ü", "wörd ", "a clause; ", "name: "] {
            for count in 0..200 {
                let text = piece.repeat(count);
                let failure = Conclusion::of_failures(Exit::Overloaded, &[vec![text.clone()]], &[]);
                let pass = Conclusion::of_pass(&text, &["untested".to_owned()]);
                assert!(pass.sentence.ends_with(", with 1 qualification"));
                for lines in [
                    failure.lines(Verdict::Overloaded),
                    pass.lines(Verdict::Pass),
                ] {
                    assert!(lines.last().unwrap().chars().count() <= 160, "{lines:?}");
                    assert!(
                        lines[0].contains(&text) || lines[1].contains(&text),
                        "{lines:?}"
                    );
                }
            }
        }
    }
}
