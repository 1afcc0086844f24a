//! One expectation, judged: what was expected, what came, and whether that is enough.
//!
//! Judging is `scenario`'s work; these are the words that are left of it in the result file.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agents::AgentName;
use crate::micros::Micros;
use crate::verdict::Verdict;
use crate::worst::Worst;

/// An evaluated expectation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Judgement {
    /// A description of the expectation.
    pub text: String,
    /// `pass`, `fail`, `no_data` or `skipped`; `so_far` during a run if the result can still change.
    pub verdict: Verdict,
    /// The measured value; null without data. A value with the verdict `no_data` is within the random variation of a small
    /// fleet.
    pub figure: Option<Quantity>,
    /// The total, if the value is a part of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<u64>,
    /// The limit.
    pub bound: Bound,
    /// The evaluated time window, or why the expectation was skipped.
    #[serde(rename = "where")]
    pub place: String,
    /// Details of the violation, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broke: Option<Broke>,
}

/// When an expectation was violated, and by which agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Broke {
    /// The time of the first violation; null if it is known only at the end of the window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    at: Option<Micros>,
    /// Agents that violated it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    by: Option<Breakers>,
}

/// Agents that violated an expectation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
struct Breakers {
    /// Some of them, the worst first.
    agents: Vec<AgentName>,
    /// How many more there are.
    more: u64,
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
    /// The limit itself.
    pub const fn limit(&self) -> Quantity {
        match self {
            Bound::AtMost(limit) | Bound::AtLeast(limit) | Bound::Exactly(limit) => *limit,
        }
    }

    /// The verdict on a figure; without one there is nothing to judge.
    pub fn verdict(&self, figure: Option<Quantity>) -> Verdict {
        match figure {
            None => Verdict::NoData,
            Some(figure) if self.holds(figure) => Verdict::Pass,
            Some(_) => Verdict::Fail,
        }
    }

    /// Whether a figure keeps it. A figure of another unit, or one that is no number, does not.
    pub fn holds(&self, figure: Quantity) -> bool {
        use std::cmp::Ordering::{Equal, Greater, Less};
        match (self, figure.compare(self.limit())) {
            (Bound::AtMost(_), Some(Less | Equal)) => true,
            (Bound::AtLeast(_), Some(Greater | Equal)) => true,
            (Bound::Exactly(_), Some(Equal)) => true,
            (Bound::AtMost(_) | Bound::AtLeast(_) | Bound::Exactly(_), _) => false,
        }
    }
}

impl Quantity {
    /// With all of its digits that mean anything.
    fn exactly(self) -> String {
        let all = |value: f64| {
            let text = format!("{value:.6}");
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        match self {
            Quantity::Micros(micros) => format!("{} µs", grouped(micros.0)),
            Quantity::Count(count) => grouped(count),
            Quantity::Share(share) => format!("{} %", all(share * 100.0)),
            Quantity::PerSecond(rate) => format!("{}/s", all(rate)),
            Quantity::Ratio(ratio) => format!("{} times", all(ratio)),
        }
    }

    fn compare(self, other: Quantity) -> Option<std::cmp::Ordering> {
        match (self, other) {
            (Quantity::Micros(a), Quantity::Micros(b)) => Some(a.cmp(&b)),
            (Quantity::Count(a), Quantity::Count(b)) => Some(a.cmp(&b)),
            (Quantity::Share(a), Quantity::Share(b)) => a.partial_cmp(&b),
            (Quantity::PerSecond(a), Quantity::PerSecond(b)) => a.partial_cmp(&b),
            (Quantity::Ratio(a), Quantity::Ratio(b)) => a.partial_cmp(&b),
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
            Quantity::PerSecond(rate) => write!(f, "{}/s", short(*rate)),
            Quantity::Ratio(ratio) => write!(f, "{} times", short(*ratio)),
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

impl Judgement {
    /// What came, as a person would say it: `12.4 ms`, `9 of 10`; none without data.
    pub fn came(&self) -> Option<String> {
        let figure = self.figure.as_ref()?;
        let limit = self.bound.limit();
        // A figure that breaks its bound does not read like it.
        let is_beyond = !self.bound.holds(*figure);
        let figure = match is_beyond && figure.to_string() == limit.to_string() {
            true => figure.exactly(),
            false => figure.to_string(),
        };
        Some(match self.of {
            Some(whole) => format!("{figure} of {}", grouped(whole)),
            None => figure,
        })
    }
}

impl Broke {
    /// It broke first in this second, and so many agents broke it, of which these are known by name; none where neither is
    /// known.
    pub fn new(at: Option<Micros>, (agents, count): (Vec<AgentName>, u64)) -> Option<Self> {
        let more = count.saturating_sub(agents.len() as u64);
        let by = (!agents.is_empty()).then_some(Breakers { agents, more });
        (at.is_some() || by.is_some()).then_some(Broke { at, by })
    }

    /// All of these agents broke it, since the first of them was so.
    pub fn by(agents: &Worst) -> Option<Self> {
        Self::new(agents.since(), (agents.names(), agents.agents()))
    }
}

impl fmt::Display for Broke {
    /// `first at 74 s`, `by n-7, n-9 and 12 more`, `first at 74 s, by n-7`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = self.at {
            write!(f, "first at {at}")?;
        }
        let Some(Breakers { agents, more }) = &self.by else {
            return Ok(());
        };
        if self.at.is_some() {
            f.write_str(", ")?;
        }
        let names: Vec<&str> = agents.iter().map(|name| name.node.as_str()).collect();
        write!(f, "by {}", names.join(", "))?;
        match more {
            0 => Ok(()),
            more => write!(f, " and {} more", grouped(*more)),
        }
    }
}

impl fmt::Display for Judgement {
    /// One line: `fail  99 % of sync answers … within 250 ms: 312 ms (25 s to 120 s), broken first at 74 s`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.verdict == Verdict::Skipped {
            return write!(f, "{} {} ({})", self.verdict, self.text, self.place);
        }
        let came = self.came().unwrap_or_else(|| "no data".to_owned());
        write!(
            f,
            "{:<7} {}: {came} ({})",
            self.verdict, self.text, self.place
        )?;
        match &self.broke {
            Some(broke) => write!(f, ", broken {broke}"),
            None if self.verdict == Verdict::NoData && self.figure.is_some() => {
                f.write_str(", which may be random variation in a fleet this small")
            }
            None => Ok(()),
        }
    }
}

/// A count with its thousands apart: `1,000,000`.
pub fn grouped(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A share in per cent. Never rounds what is below the whole up to it, nor what is above nothing down to it: `99.9998`
/// stays visible, since a bound of 100 % is about that.
fn percent(share: f64) -> String {
    let hundredfold = share * 100.0;
    if share == 0.0 || share == 1.0 || !share.is_finite() {
        return format!("{hundredfold}");
    }
    for decimals in 2..=6_usize {
        let text = format!("{hundredfold:.decimals$}");
        let rounded: f64 = text.parse().unwrap_or(hundredfold);
        if rounded != 0.0 && rounded != 100.0 {
            let text = text.trim_end_matches('0').trim_end_matches('.');
            return text.to_owned();
        }
    }
    format!("{hundredfold}")
}

fn short(value: f64) -> String {
    let decimals = match value {
        _ if value >= 99.95 => 0,
        _ if value >= 9.995 => 1,
        _ if value >= 0.1 || value <= 0.0 => 2,
        // Two that mean something: what is hardly anything is not nothing.
        _ => (1.0 - value.log10().floor()).min(9.0) as usize,
    };
    let text = format!("{value:.decimals$}");
    match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_said_with_its_unit() {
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
    fn a_bound_holds_at_its_limit_and_never_for_another_unit() {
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
        for (bound, figure, holds) in rows {
            assert_eq!(bound.holds(figure), holds, "{figure} {bound}");
        }
    }

    #[test]
    fn a_file_spells_unit_and_value() {
        let judgement = Judgement {
            text: "1,000 agents enrolled".to_owned(),
            verdict: Verdict::Fail,
            figure: Some(Quantity::Count(999)),
            of: None,
            bound: Bound::Exactly(Quantity::Count(1_000)),
            place: "whole run".to_owned(),
            broke: None,
        };
        let text = serde_json::to_string(&judgement).unwrap();
        assert_eq!(
            text,
            r#"{"text":"1,000 agents enrolled","verdict":"fail","figure":{"unit":"count","value":999},"bound":{"exactly":{"unit":"count","value":1000}},"where":"whole run"}"#
        );
        assert_eq!(serde_json::from_str::<Judgement>(&text).unwrap(), judgement);
        assert_eq!(
            judgement.to_string(),
            "fail    1,000 agents enrolled: 999 (whole run)"
        );
        let of_whole = Judgement {
            of: Some(1_234),
            ..judgement
        };
        let text = serde_json::to_string(&of_whole).unwrap();
        assert_eq!(serde_json::from_str::<Judgement>(&text).unwrap(), of_whole);
        assert_eq!(
            of_whole.to_string(),
            "fail    1,000 agents enrolled: 999 of 1,234 (whole run)"
        );
    }

    #[test]
    fn a_figure_that_breaks_its_bound_does_not_read_like_it() {
        use Quantity::{Micros as Span, PerSecond, Ratio, Share};
        let rows = [
            (Ratio(1.000_4), Ratio(1.0), "1.0004 times"),
            (Share(0.900_004), Share(0.9), "90.0004 %"),
            (PerSecond(33.333_333), PerSecond(33.3), "33.333333/s"),
            (
                Span(Micros(1_250_400)),
                Span(Micros(1_250_000)),
                "1,250,400 µs",
            ),
            (Ratio(1.2), Ratio(1.0), "1.2 times"),
        ];
        for (figure, limit, came) in rows {
            let bound = Bound::AtMost(limit);
            let judgement = Judgement {
                text: String::new(),
                verdict: bound.verdict(Some(figure)),
                figure: Some(figure),
                of: None,
                bound,
                place: String::new(),
                broke: None,
            };
            assert_eq!(judgement.came().as_deref(), Some(came));
        }
    }

    #[test]
    fn a_line_says_where_it_broke() {
        let name = |node: &str| AgentName {
            cluster: "c".to_owned(),
            node: node.to_owned(),
        };
        let named = vec![name("n-7"), name("n-9")];
        let rows = [
            (None, ""),
            (Broke::new(None, (Vec::new(), 7)), ""),
            (
                Broke::new(Some(Micros::from_seconds(74)), (Vec::new(), 0)),
                ", broken first at 74 s",
            ),
            (
                Broke::new(None, (named[..1].to_vec(), 1)),
                ", broken by n-7",
            ),
            (
                Broke::new(Some(Micros::from_seconds(74)), (named, 1_002)),
                ", broken first at 74 s, by n-7, n-9 and 1,000 more",
            ),
        ];
        for (broke, told) in rows {
            let judgement = Judgement {
                text: "all synced".to_owned(),
                verdict: Verdict::Fail,
                figure: Some(Quantity::Count(1)),
                of: None,
                bound: Bound::AtMost(Quantity::Count(0)),
                place: "whole run".to_owned(),
                broke,
            };
            let line = format!("fail    all synced: 1 (whole run){told}");
            assert_eq!(judgement.to_string(), line);
            let text = serde_json::to_string(&judgement).unwrap();
            assert_eq!(serde_json::from_str::<Judgement>(&text).unwrap(), judgement);
        }
    }
}
