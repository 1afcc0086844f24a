//! The result of evaluating one expectation: the limit, the measured value and the verdict.
//!
//! The `scenario` crate performs the evaluation. This module defines the types that the result file
//! stores.

use std::fmt;

use bytesize::ByteSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::measured_value::MeasuredValue;
use crate::base::micros::Micros;
use crate::base::text::format_rounded;
use crate::judging::caption::Caption;
use crate::judging::verdict::Verdict;
use crate::recording::population::agents::AgentName;
use crate::recording::population::history::AgentHistory;
use crate::recording::population::worst::WorstAgents;

pub(crate) use crate::base::text::grouped;

/// An evaluated expectation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Judgement")]
pub struct Evaluation {
    /// A description of the expectation.
    pub text: String,
    /// `pass`, `fail`, `no_data` or `skipped`; `so_far` during a run if the result can still
    /// change.
    pub verdict: Verdict,
    /// The measured value; null without data. A value with the verdict `no_data` is within the
    /// random variation of a small fleet.
    // The "figure" is the measurement that is compared with `bound`.
    pub figure: Option<Quantity>,
    /// The total, if the value is a part of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<u64>,
    /// The limit.
    pub bound: Bound,
    /// The evaluated time window, or why the expectation was skipped.
    // The "place" is a time in the run, such as `25 s to 120 s`, and not a source location.
    #[serde(rename = "where")]
    pub place: String,
    /// Details of the violation, if known.
    // An expectation "broke" when it was violated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broke: Option<ViolationDetails>,
    /// Absent without data, during a run, and in results up to version 0.8.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<MeasuredValue>,
}

/// When an expectation was violated, and by which agents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Broke")]
pub struct ViolationDetails {
    /// The time of the first violation; null if it is known only at the end of the window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    at: Option<Micros>,
    /// Agents that violated it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    by: Option<Violators>,
    /// The cause, if the scenario and the result show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    /// The duty that was violated, from the expectation's `on_failure`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    duty: Option<String>,
    /// The histories of up to three of the agents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    histories: Vec<AgentHistory>,
}

/// Agents that violated an expectation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Breakers")]
struct Violators {
    /// All agents in the order in which they failed, or some of them, the worst first.
    agents: Vec<AgentName>,
    /// The number of further agents.
    more: u64,
    /// Whether the agents are only examples, because the fleet as a whole violated the expectation.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    examples: bool,
}

/// A value with its unit.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "unit", content = "value")]
pub enum Quantity {
    /// A duration, in microseconds.
    Micros(Micros),
    /// A count.
    Count(u64),
    /// A fraction from 0 to 1.
    Share(f64),
    /// Events per second.
    PerSecond(f64),
    /// A ratio.
    Ratio(f64),
    /// A size.
    Bytes(f64),
    /// A value of the target's own metrics, whose unit is unknown.
    Number(f64),
}

/// The limit that a value is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// An upper limit.
    AtMost(Quantity),
    /// A lower limit.
    AtLeast(Quantity),
    /// An exact value.
    Exactly(Quantity),
}

impl Bound {
    pub const fn limit(&self) -> Quantity {
        match self {
            Bound::AtMost(limit) | Bound::AtLeast(limit) | Bound::Exactly(limit) => *limit,
        }
    }

    /// The verdict for a measured value, or `NoData` without one.
    pub fn verdict(&self, value: Option<Quantity>) -> Verdict {
        match value {
            None => Verdict::NoData,
            Some(value) if self.holds(value) => Verdict::Pass,
            Some(_) => Verdict::Fail,
        }
    }

    /// Whether `value` satisfies the bound. NaN and values in another unit never do.
    pub fn holds(&self, value: Quantity) -> bool {
        use std::cmp::Ordering::{Equal, Greater, Less};
        match (self, value.compare(self.limit())) {
            (Bound::AtMost(_), Some(Less | Equal)) => true,
            (Bound::AtLeast(_), Some(Greater | Equal)) => true,
            (Bound::Exactly(_), Some(Equal)) => true,
            (Bound::AtMost(_) | Bound::AtLeast(_) | Bound::Exactly(_), _) => false,
        }
    }
}

impl Quantity {
    /// The value without its unit. A duration is in seconds.
    pub fn number(self) -> f64 {
        match self {
            Quantity::Micros(time) => time.as_seconds(),
            Quantity::Count(count) => count as f64,
            Quantity::Share(value)
            | Quantity::PerSecond(value)
            | Quantity::Ratio(value)
            | Quantity::Bytes(value)
            | Quantity::Number(value) => value,
        }
    }

    /// The unformatted value, as `result.json` has it.
    pub fn stored(self) -> String {
        match self {
            Quantity::Micros(time) => time.0.to_string(),
            _ => self.number().to_string(),
        }
    }

    pub(super) fn stored_unit(self) -> &'static str {
        match self {
            Quantity::Micros(_) => "us",
            Quantity::Count(_) => "count",
            Quantity::Share(_) => "share",
            Quantity::PerSecond(_) => "per_second",
            Quantity::Ratio(_) => "ratio",
            Quantity::Bytes(_) => "bytes",
            Quantity::Number(_) => "value",
        }
    }

    pub fn has_unit_of(self, other: Self) -> bool {
        self.stored_unit() == other.stored_unit()
    }

    /// With more digits, if rounding would make a failing value look equal to its limit.
    pub(super) fn beside(self, bound: Bound) -> String {
        if !bound.holds(self) && self.to_string() == bound.limit().to_string() {
            self.format_precise()
        } else {
            self.to_string()
        }
    }

    /// Formats with full precision.
    fn format_precise(self) -> String {
        let format_digits = |value: f64| {
            let text = format!("{value:.6}");
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        match self {
            Quantity::Micros(micros) if micros >= Micros::from_seconds(1) => {
                format!("{} s", format_digits(micros.as_seconds()))
            }
            Quantity::Micros(micros) => format!("{} µs", grouped(micros.0)),
            Quantity::Bytes(bytes) => format!("{} bytes", format_digits(bytes)),
            Quantity::Number(number) => format_digits(number),
            Quantity::Count(count) => grouped(count),
            Quantity::Share(share) => format!("{} %", format_digits(share * 100.0)),
            Quantity::PerSecond(rate) => format!("{}/s", format_digits(rate)),
            Quantity::Ratio(ratio) => format!("{} times", format_digits(ratio)),
        }
    }

    fn compare(self, other: Quantity) -> Option<std::cmp::Ordering> {
        match (self, other) {
            (Quantity::Micros(a), Quantity::Micros(b)) => Some(a.cmp(&b)),
            (Quantity::Count(a), Quantity::Count(b)) => Some(a.cmp(&b)),
            _ if self.has_unit_of(other) => self.number().partial_cmp(&other.number()),
            _ => None,
        }
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Quantity::Micros(micros) => micros.fmt(f),
            Quantity::Count(count) => f.pad(&grouped(*count)),
            Quantity::Share(share) => write!(f, "{} %", percent(*share)),
            Quantity::PerSecond(rate) => write!(f, "{}/s", format_rounded(*rate)),
            Quantity::Bytes(bytes) if *bytes >= 0.0 => {
                ByteSize(*bytes as u64).display().iec().fmt(f)
            }
            Quantity::Bytes(value) | Quantity::Number(value) if value.abs() >= 1e3 => {
                write!(f, "{value:.0}")
            }
            Quantity::Bytes(value) | Quantity::Number(value) => {
                write!(f, "{}", rounded_to_four_digits(*value))
            }
            Quantity::Ratio(ratio) => match format_rounded(*ratio).as_str() {
                "1" => f.write_str("1.0 times"),
                factor => write!(f, "{factor} times"),
            },
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Bound::AtMost(limit) => write!(f, "at most {limit}"),
            Bound::AtLeast(limit) => write!(f, "at least {limit}"),
            Bound::Exactly(limit) => write!(f, "exactly {limit}"),
        }
    }
}

impl Evaluation {
    /// The histories that explain a failure.
    pub fn histories(&self) -> &[AgentHistory] {
        self.broke.as_ref().map_or(&[], |it| &it.histories)
    }

    /// Formats the measured value, such as `12.4 ms` or `9 of 10`. Returns `None` without data.
    pub fn formatted_value(&self) -> Option<String> {
        let value = self.figure?.beside(self.bound);
        Some(match self.of {
            Some(total) => format!("{value} of {}", grouped(total)),
            None => value,
        })
    }
}

impl ViolationDetails {
    /// Builds the details from the time of the first violation, the known agent names and the total
    /// number of agents. Returns `None` if neither a time nor a name is known.
    pub fn new(at: Option<Micros>, (mut agents, count): (Vec<AgentName>, u64)) -> Option<Self> {
        let more = count.saturating_sub(agents.len() as u64);
        // An agent is ranked once for each of its operations.
        let mut named = std::collections::BTreeSet::new();
        agents.retain(|agent| named.insert(agent.clone()));
        let by = (!agents.is_empty()).then_some(Violators {
            agents,
            more,
            examples: false,
        });
        (at.is_some() || by.is_some()).then_some(ViolationDetails {
            at,
            by,
            cause: None,
            duty: None,
            histories: Vec::new(),
        })
    }

    /// Adds histories to the details. If those name no agents, the agents of the histories are
    /// named as examples.
    pub fn with_histories(details: Option<Self>, histories: Vec<AgentHistory>) -> Option<Self> {
        let agents: Vec<_> = histories.iter().map(|it| it.agent.clone()).collect();
        let examples = (!agents.is_empty()).then_some(Violators {
            agents,
            more: 0,
            examples: true,
        });
        let (at, by, cause) = details.map_or((None, None, None), |it| (it.at, it.by, it.cause));
        let by = by.or(examples);
        (at.is_some() || by.is_some()).then_some(ViolationDetails {
            at,
            by,
            cause,
            duty: None,
            histories,
        })
    }

    /// Sets the cause.
    #[must_use]
    pub fn with_cause(self, cause: Option<String>) -> Self {
        Self { cause, ..self }
    }

    /// All agents in the order in which they failed, or some of them, the worst first.
    pub fn agents(&self) -> &[AgentName] {
        self.by.as_ref().map_or(&[], |it| &it.agents)
    }

    /// Builds the details from a ranking in which every agent violated the expectation.
    pub fn from_agents(agents: &WorstAgents) -> Option<Self> {
        Self::new(agents.since(), (agents.names_to_show(), agents.agents()))
    }
}

impl fmt::Display for ViolationDetails {
    /// `first at 74 s`, `by n-7 in a, n-9 in b and 12 more`, `first at 74 s, by n-7 in a`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = self.at {
            write!(f, "first at {at}")?;
        }
        if let Some(Violators {
            agents,
            more,
            examples,
        }) = &self.by
        {
            let separator = if self.at.is_some() { ", " } else { "" };
            let whole = if *examples {
                "the fleet as a whole, for example "
            } else {
                ""
            };
            let names: Vec<_> = agents.iter().map(AgentName::to_string).collect();
            write!(f, "{separator}by {whole}{}", names.join(", "))?;
            if *more > 0 {
                write!(f, " and {} more", grouped(*more))?;
            }
        }
        match &self.cause {
            Some(cause) => write!(f, "; {cause}"),
            None => Ok(()),
        }
    }
}

impl Evaluation {
    /// Makes the message of a failure start with `duty`.
    pub fn name_duty(&mut self, duty: String) {
        self.broke.get_or_insert_default().duty = Some(duty);
    }

    /// Removes the agents, their histories and the duty, for a failure that the generator itself
    /// may have caused.
    pub fn withdraw_blame(&mut self) {
        let at = self.broke.as_ref().and_then(|details| details.at);
        self.broke = ViolationDetails::new(at, (Vec::new(), 0));
        if let Some(measured) = &mut self.measured {
            measured.worst_agent = None;
        }
    }

    /// Records a cause although neither a time nor an agent may be known.
    pub fn name_cause(&mut self, cause: String) {
        self.broke.get_or_insert_default().cause = Some(cause);
    }

    /// The measured value in words, after `figure` unless that has passed. `figure` is the usual
    /// form of the value, such as `19 of 20`.
    pub fn with_measured_text(&self, figure: String) -> String {
        // The details of an `each_agent` end in that value already.
        let is_new = |it: &&MeasuredValue| !self.place.ends_with(&format!(": {}", it.value));
        let measured = self.measured.as_ref().filter(is_new);
        match measured.and_then(|it| it.text.as_ref()) {
            None => figure,
            Some(text) if self.verdict == Verdict::Pass => text.clone(),
            Some(text) => format!("{figure}; {text}"),
        }
    }

    /// The duty that a failure violated, if the scenario names one.
    pub fn violated_duty(&self) -> Option<&str> {
        self.broke.as_ref()?.duty.as_deref()
    }

    /// The description, after the violated duty if the scenario names one.
    pub fn headline(&self) -> String {
        match self.violated_duty() {
            Some(duty) => format!("{duty}; expected: {}", self.text),
            None => self.text.clone(),
        }
    }

    /// The details, if they say when or by whom it was violated.
    pub fn violation(&self) -> Option<&ViolationDetails> {
        self.broke
            .as_ref()
            .filter(|details| details.at.is_some() || details.by.is_some())
    }

    /// The same evaluation, which names agents only if they are all of those that were affected.
    #[must_use]
    pub fn naming_few(&self) -> Self {
        let mut evaluation = self.clone();
        if let Some(details) = &mut evaluation.broke {
            details.by.take_if(|it| it.examples || it.more > 0);
        }
        evaluation
    }

    /// The same evaluation with `title` in place of its formula and its duty. The limit is then
    /// stated before the period.
    pub(crate) fn under_title(&self, title: &str) -> Self {
        let mut evaluation = self.clone();
        title.clone_into(&mut evaluation.text);
        if self.figure.is_some() {
            evaluation.place = format!("expected {}; {}", self.bound, self.place);
        }
        if let Some(details) = &mut evaluation.broke {
            details.duty = None;
        }
        evaluation
    }

    /// Why it was violated, if the scenario and the result show that.
    pub fn cause(&self) -> Option<&str> {
        self.broke.as_ref()?.cause.as_deref()
    }

    /// When it was first violated, and by whom if they are few: `first at 74 s, by n-7`.
    pub fn time_and_agents(&self) -> Option<String> {
        let mut short = self.naming_few();
        short.broke.as_mut()?.cause = None;
        short.violation().map(ToString::to_string)
    }

    /// The number of agents that violated it, unless the fleet as a whole did.
    pub fn violator_count(&self) -> Option<u64> {
        let violators = self.broke.as_ref()?.by.as_ref().filter(|it| !it.examples)?;
        Some(violators.agents.len() as u64 + violators.more)
    }

    /// When it was first violated, if that is known.
    pub fn violated_at(&self) -> Option<Micros> {
        self.broke.as_ref()?.at
    }

    /// The same evaluation with the requirement in the words of `caption`.
    pub(crate) fn under_caption(&self, caption: &Caption) -> Self {
        let mut evaluation = self.clone();
        if let Some(requirement) = &caption.requirement {
            requirement.clone_into(&mut evaluation.text);
        }
        evaluation
    }

    /// Like [`Self::message_with_value`], with the cause even if it names neither a time nor an
    /// agent.
    pub(crate) fn message_with_cause(&self, value: Option<String>) -> String {
        let message = self.message_with_value(value);
        match self.cause() {
            Some(cause) if self.violation().is_none() && self.verdict != Verdict::NoData => {
                format!("{message}; {cause}")
            }
            _ => message,
        }
    }

    /// The evaluation's line without its verdict.
    pub fn message(&self) -> String {
        self.message_with_value(None)
    }

    /// Like [`Self::message`]. Any `value` replaces the usual form of the measured value.
    pub fn message_with_value(&self, value: Option<String>) -> String {
        if self.verdict == Verdict::Skipped {
            return format!("{} ({})", self.text, self.place);
        }
        let value = value
            .or_else(|| self.formatted_value())
            .map_or_else(|| "no data".to_owned(), |it| self.with_measured_text(it));
        let line = format!("{}: {value} ({})", self.headline(), self.place);
        match self.violation() {
            Some(details) => format!("{line}, violated {details}"),
            None if self.verdict == Verdict::NoData && self.figure.is_some() => {
                match self.cause() {
                    Some(cause) => format!(
                        "{line}, with {cause}; a fleet this small cannot decide the limit, so try more `--agents`"
                    ),
                    None => {
                        line + ", which may be random variation in a fleet this small; try more `--agents`"
                    }
                }
            }
            None => line,
        }
    }
}

impl fmt::Display for Evaluation {
    /// One line:
    /// `fail  99 % of sync answers … within 250 ms: 312 ms (25 s to 120 s), violated first at 74 s`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<7} {}", self.verdict, self.message())
    }
}

fn rounded_to_four_digits(value: f64) -> f64 {
    format!("{value:.3e}").parse().unwrap_or(value)
}

/// Formats a share as a percentage that is never rounded to 0 or 100. For example, `99.9998` must
/// stay visible, because it fails a bound of 100 %.
fn percent(share: f64) -> String {
    let percentage = share * 100.0;
    if share == 0.0 || share == 1.0 || !share.is_finite() {
        return format!("{percentage}");
    }
    for decimals in 2..=6_usize {
        let text = format!("{percentage:.decimals$}");
        let rounded: f64 = text.parse().unwrap_or(percentage);
        if rounded != 0.0 && rounded != 100.0 {
            let text = text.trim_end_matches('0').trim_end_matches('.');
            return text.to_owned();
        }
    }
    format!("{percentage}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_each_agent_once() {
        let agents = ["a", "b", "a"].map(|node| AgentName {
            cluster: "c".to_owned(),
            node: node.to_owned(),
        });
        let details = ViolationDetails::new(None, (agents.to_vec(), 3)).unwrap();
        assert_eq!(details.to_string(), "by a in c, b in c");
    }

    #[test]
    fn formats_quantities_with_units() {
        let rows = [
            (Quantity::Micros(Micros(12_400)), "12.4 ms"),
            (Quantity::Count(1_234_567), "1,234,567"),
            (Quantity::Count(999), "999"),
            (Quantity::PerSecond(0.004), "0.004/s"),
            (Quantity::PerSecond(1.0 / 30.0), "0.033/s"),
            (Quantity::Share(1.0), "100 %"),
            (Quantity::Share(0.999), "99.9 %"),
            (Quantity::Share(0.999_998), "99.9998 %"),
            (Quantity::Share(0.000_001), "0.0001 %"),
            (Quantity::Share(0.0), "0 %"),
            (Quantity::PerSecond(33.333), "33.3/s"),
            (Quantity::PerSecond(1_000.0), "1000/s"),
            (Quantity::Ratio(1.5), "1.5 times"),
            (Quantity::Ratio(100.0), "100 times"),
        ];
        for (quantity, text) in rows {
            assert_eq!(quantity.to_string(), text);
        }
    }

    #[test]
    fn bound_is_inclusive_and_rejects_other_units() {
        use Bound::{AtLeast, AtMost, Exactly};
        use Quantity::{Count, Ratio, Share};
        let rows = [
            (AtMost(Count(5)), Count(5), true),
            (AtMost(Count(5)), Count(6), false),
            (AtLeast(Count(5)), Count(5), true),
            (AtLeast(Count(5)), Count(4), false),
            (Exactly(Count(5)), Count(5), true),
            (Exactly(Count(5)), Count(4), false),
            (AtMost(Count(5)), Share(0.5), false),
            (AtMost(Ratio(5.0)), Ratio(f64::NAN), false),
            (AtLeast(Share(0.5)), Share(f64::NAN), false),
        ];
        for (bound, value, expected) in rows {
            assert_eq!(bound.holds(value), expected, "{value} {bound}");
        }
    }

    #[test]
    fn serializes_unit_and_value() {
        let evaluation = Evaluation {
            text: "1,000 agents enrolled".to_owned(),
            verdict: Verdict::Fail,
            figure: Some(Quantity::Count(999)),
            of: None,
            bound: Bound::Exactly(Quantity::Count(1_000)),
            place: "whole run".to_owned(),
            broke: None,
            measured: None,
        };
        let text = serde_json::to_string(&evaluation).unwrap();
        assert_eq!(
            text,
            r#"{"text":"1,000 agents enrolled","verdict":"fail","figure":{"unit":"count","value":999},"bound":{"exactly":{"unit":"count","value":1000}},"where":"whole run"}"#
        );
        assert_eq!(
            serde_json::from_str::<Evaluation>(&text).unwrap(),
            evaluation
        );
        assert_eq!(
            evaluation.to_string(),
            "fail    1,000 agents enrolled: 999 (whole run)"
        );
        let with_total = Evaluation {
            of: Some(1_234),
            ..evaluation
        };
        let text = serde_json::to_string(&with_total).unwrap();
        assert_eq!(
            serde_json::from_str::<Evaluation>(&text).unwrap(),
            with_total
        );
        assert_eq!(
            with_total.to_string(),
            "fail    1,000 agents enrolled: 999 of 1,234 (whole run)"
        );
    }

    #[test]
    fn failing_value_is_not_rounded_to_limit() {
        use Quantity::{Micros as Span, PerSecond, Ratio, Share};
        let rows = [
            (Ratio(1.000_4), Ratio(1.0), "1.0004 times"),
            (Share(0.900_004), Share(0.9), "90.0004 %"),
            (PerSecond(33.333_333), PerSecond(33.3), "33.333333/s"),
            (Span(Micros(1_250_400)), Span(Micros(1_250_000)), "1.2504 s"),
            (Ratio(1.2), Ratio(1.0), "1.2 times"),
        ];
        for (value, limit, expected) in rows {
            let bound = Bound::AtMost(limit);
            let evaluation = Evaluation {
                text: String::new(),
                verdict: bound.verdict(Some(value)),
                figure: Some(value),
                of: None,
                bound,
                place: String::new(),
                broke: None,
                measured: None,
            };
            assert_eq!(evaluation.formatted_value().as_deref(), Some(expected));
        }
    }

    #[test]
    fn display_includes_violation_details() {
        let name = |node: &str| AgentName {
            cluster: "c".to_owned(),
            node: node.to_owned(),
        };
        let named = vec![name("n-7"), name("n-9")];
        let rows = [
            (None, ""),
            (ViolationDetails::new(None, (Vec::new(), 7)), ""),
            (
                ViolationDetails::new(Some(Micros::from_seconds(74)), (Vec::new(), 0)),
                ", violated first at 74 s",
            ),
            (
                ViolationDetails::new(None, (named[..1].to_vec(), 1)),
                ", violated by n-7 in c",
            ),
            (
                ViolationDetails::new(Some(Micros::from_seconds(74)), (named, 1_002)),
                ", violated first at 74 s, by n-7 in c, n-9 in c and 1,000 more",
            ),
        ];
        for (details, suffix) in rows {
            let evaluation = Evaluation {
                text: "all synced".to_owned(),
                verdict: Verdict::Fail,
                figure: Some(Quantity::Count(1)),
                of: None,
                bound: Bound::AtMost(Quantity::Count(0)),
                place: "whole run".to_owned(),
                broke: details,
                measured: None,
            };
            let line = format!("fail    all synced: 1 (whole run){suffix}");
            assert_eq!(evaluation.to_string(), line);
            let text = serde_json::to_string(&evaluation).unwrap();
            assert_eq!(
                serde_json::from_str::<Evaluation>(&text).unwrap(),
                evaluation
            );
        }
    }
}
