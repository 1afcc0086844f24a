//! The `outcome` key, which selects requests by one outcome, by a class of outcomes or by their
//! HTTP status.
//!
//! Metrics are recorded by [`Outcome`], which does not determine the status: `other_5xx` covers
//! both 502 and 504. An expectation about a status therefore has a cohort of its own, which
//! [relabels](Outcomes::relabel) each request.

use std::fmt;

use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::ByLabel;
use serde_json::{Value, json};
use toml::de::DeValue;

use crate::format::form::{FromToml, Node, Reader};
use crate::format::validation::{Suggestion, sanitize};

const STATUS_MIN: u16 = 200;
const STATUS_MAX: u16 = 599;

/// The keyword, the value and the description of each class.
const CLASSES: [(&str, Outcomes, &str); 5] = [
    (
        "success",
        Outcomes::Successes,
        "Any success: `ok`, or the 304 to a check-in",
    ),
    (
        "error",
        Outcomes::Errors,
        "Anything else, with or without a response, except `aborted`",
    ),
    (
        "3xx",
        Outcomes::StatusClass(3),
        "Any status from 300 to 399, including the 304 to a check-in",
    ),
    (
        "4xx",
        Outcomes::StatusClass(4),
        "Any status from 400 to 499, from the portal or from a proxy",
    ),
    (
        "5xx",
        Outcomes::StatusClass(5),
        "Any status from 500 to 599, from the portal or from a proxy",
    ),
];

/// Words that are too different from the keyword for the usual suggestion.
const SYNONYMS: [(&str, &str); 7] = [
    ("2xx", "success"),
    ("succeeded", "success"),
    ("fail", "error"),
    ("failed", "error"),
    ("failure", "error"),
    ("any_error", "error"),
    ("timeout", "timed_out_answer"),
];

/// A selection of requests by how they ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcomes {
    Successes,
    /// All failures, except the requests that the end of the run aborted.
    Errors,
    Only(Outcome),
    /// Responses with this HTTP status.
    Status(u16),
    /// Responses whose HTTP status starts with this digit.
    StatusClass(u16),
    All,
}

impl Outcomes {
    /// Whether it selects a request. Without a `status`, the outcome's usual one applies.
    pub fn matches(self, outcome: Outcome, status: Option<u16>) -> bool {
        let status = status.or(usual_status(outcome));
        match self {
            Self::Successes => outcome.is_success(),
            Self::Errors => !outcome.is_success() && outcome != Outcome::Aborted,
            Self::Only(only) => outcome == only,
            Self::Status(wanted) => status == Some(wanted),
            Self::StatusClass(digit) => match status {
                Some(status) => status / 100 == digit,
                None => outcome == Outcome::of_status(digit * 100),
            },
            Self::All => true,
        }
    }

    /// Whether the outcome of a request is not enough to select it.
    pub(crate) fn needs_status(self) -> bool {
        matches!(self, Self::Status(_) | Self::StatusClass(_))
    }

    /// The one outcome under which a cohort records the selected requests.
    pub(crate) fn label(self) -> Outcome {
        match self {
            Self::Successes | Self::All => Outcome::Ok,
            Self::Errors => Outcome::StatusOther,
            Self::Only(outcome) => outcome,
            Self::Status(status) => Outcome::of_status(status),
            Self::StatusClass(digit) => Outcome::of_status(digit * 100),
        }
    }

    /// The outcome under which a cohort records a request, so that the selected requests, and only
    /// those, have one label.
    pub fn relabel(self, outcome: Outcome, status: Option<u16>) -> Outcome {
        if self.matches(outcome, status) {
            self.label()
        } else if outcome == self.label() {
            // No status has this label.
            Outcome::BrokenAnswer
        } else {
            outcome
        }
    }

    /// Whether it selects the requests that an expectation's metrics have under this outcome.
    pub(crate) fn contains(self, recorded: Outcome) -> bool {
        if self.needs_status() {
            recorded == self.label()
        } else {
            self.matches(recorded, None)
        }
    }

    /// The number of selected requests in an expectation's metrics.
    pub(crate) fn count_in(self, counts: &ByLabel<Outcome, u64>) -> u64 {
        let selected = counts.iter().filter(|(outcome, _)| self.contains(*outcome));
        selected.map(|(_, count)| count).sum()
    }

    /// Whether it selects only successes.
    pub fn is_success(self) -> bool {
        self != Self::All && self.label().is_success()
    }

    /// Whether it selects the successes, so that a working fleet keeps adding to its count.
    pub fn includes_successes(self) -> bool {
        self == Self::All || self.is_success()
    }

    /// The outcomes that a selected request can have.
    pub(crate) fn candidates(self) -> Vec<Outcome> {
        Outcome::ALL
            .into_iter()
            .filter(|it| self.matches(*it, None) || self.contains(*it))
            .collect()
    }

    /// The description of a class or an outcome, for the reference.
    pub(crate) fn description_of(keyword: &str) -> Option<&'static str> {
        let class = CLASSES.iter().find(|(name, ..)| *name == keyword);
        class
            .map(|(_, _, description)| *description)
            .or_else(|| Outcome::from_label(keyword)?.description())
    }

    pub(crate) fn keywords() -> impl Iterator<Item = &'static str> {
        let classes = CLASSES.iter().map(|(name, ..)| *name);
        classes.chain(Outcome::ALL.iter().map(|it| it.label()))
    }

    pub(crate) fn from_keyword(text: &str) -> Option<Self> {
        let class = CLASSES.iter().find(|(name, ..)| *name == text);
        let status = text.parse().ok().filter(|_| text.len() == 3);
        class
            .map(|(_, class, _)| *class)
            .or_else(|| Outcome::from_label(text).map(Self::Only))
            .or(status
                .filter(|it| (STATUS_MIN..=STATUS_MAX).contains(it))
                .map(Self::Status))
    }
}

/// The status of a response with this outcome, unless a fault has changed it.
fn usual_status(outcome: Outcome) -> Option<u16> {
    match outcome {
        Outcome::Ok => Some(200),
        Outcome::NotModified => Some(304),
        Outcome::Problem(code) => Some(code.status()),
        _ => None,
    }
}

impl From<Outcome> for Outcomes {
    fn from(outcome: Outcome) -> Self {
        Self::Only(outcome)
    }
}

impl fmt::Display for Outcomes {
    /// As it is written in a scenario file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Successes => f.write_str("success"),
            Self::Errors => f.write_str("error"),
            Self::Only(outcome) => outcome.fmt(f),
            Self::Status(status) => status.fmt(f),
            Self::StatusClass(digit) => write!(f, "{digit}xx"),
            Self::All => f.write_str("all"),
        }
    }
}

impl FromToml for Outcomes {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let text = match node.value {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) => number.to_string(),
            _ => {
                let expected = "an outcome such as \"ok\", a class such as \"5xx\", or a status";
                reader.report_type_error(node, expected);
                return None;
            }
        };
        if let Some(outcomes) = Self::from_keyword(&text) {
            return Some(outcomes);
        }
        if text.parse::<i64>().is_ok() {
            let message = format!(
                "{} is not an HTTP status from {STATUS_MIN} to {STATUS_MAX}",
                sanitize(&text)
            );
            reader.report(node, message, None);
            return None;
        }
        let synonym = SYNONYMS.iter().find(|(word, _)| *word == text);
        let suggestion = match synonym {
            Some((_, keyword)) => Some(Suggestion::DidYouMean((*keyword).to_owned())),
            None => reader.suggest(&text, Self::keywords()),
        };
        let message = format!("unknown outcome `{}`", sanitize(&text));
        reader.report(node, message, suggestion);
        None
    }

    fn schema() -> Value {
        let keywords: Vec<_> = Self::keywords().collect();
        json!({ "anyOf": [
            { "enum": keywords },
            { "type": "integer", "minimum": STATUS_MIN, "maximum": STATUS_MAX },
            { "type": "string", "pattern": "^[2-5][0-9][0-9]$" },
        ] })
    }
}

/// The `outcome` of a count or a rate, which may also be `"all"`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OutcomesOrAll(pub(crate) Outcomes);

impl FromToml for OutcomesOrAll {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "all" => Some(Self(Outcomes::All)),
            _ => Outcomes::read(node, reader).map(Self),
        }
    }

    fn schema() -> Value {
        let mut schema = Outcomes::schema();
        if let Some(forms) = schema["anyOf"].as_array_mut() {
            forms.push(json!({ "const": "all" }));
        }
        schema
    }
}

/// The `outcome` of a step's condition. Conditions read the request counters, which know a status
/// only by its error code.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CountedOutcomes(Outcomes);

impl From<CountedOutcomes> for Outcomes {
    fn from(counted: CountedOutcomes) -> Self {
        counted.0
    }
}

impl FromToml for CountedOutcomes {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let outcomes = Outcomes::read(node, reader)?;
        if Outcome::ALL.iter().any(|it| outcomes.matches(*it, None)) {
            return Some(Self(outcomes));
        }
        let message = format!(
            "a condition knows a status only by its error code, and no code has the status {outcomes}"
        );
        let label = Suggestion::Write(format!("\"{}\"", outcomes.label()));
        reader.report(node, message, Some(label));
        None
    }

    fn schema() -> Value {
        Outcomes::schema()
    }
}

#[cfg(test)]
mod tests {
    use protocol::problem::ProblemCode;

    use super::*;

    #[test]
    fn relabelled_metrics_contain_exactly_the_selected_requests() {
        let requests = [
            (Outcome::Ok, None),
            (Outcome::NotModified, None),
            (Outcome::BrokenAnswer, Some(200)),
            (Outcome::Status4xx, Some(401)),
            (Outcome::Status4xx, Some(403)),
            (Outcome::Status5xx, Some(502)),
            (Outcome::Status5xx, Some(503)),
            (Outcome::Problem(ProblemCode::Revoked), Some(401)),
            (Outcome::Problem(ProblemCode::Internal), None),
            (Outcome::Problem(ProblemCode::Internal), Some(500)),
            (Outcome::Reset, None),
            (Outcome::Aborted, None),
        ];
        let rows = [
            ("success", 2),
            ("error", 9),
            ("200", 2),
            ("304", 1),
            ("401", 2),
            ("426", 0),
            ("502", 1),
            ("503", 2),
            ("4xx", 3),
            ("5xx", 4),
            ("internal", 2),
        ];
        for (keyword, expected) in rows {
            let selection = Outcomes::from_keyword(keyword).unwrap();
            assert_eq!(selection.to_string(), keyword);
            let mut counts = ByLabel::<Outcome, u64>::default();
            for (outcome, status) in requests {
                counts[selection.relabel(outcome, status)] += 1;
            }
            assert_eq!(selection.count_in(&counts), expected, "{keyword}");
        }
    }
}
