//! Words a failure for the verdict: first what was measured, and then what was expected.
//!
//! A failed `count`, `share` or `retries` names the agents with the most such requests. If there
//! are at most five, all are named in the order in which they failed, except that
//! `at_most_per_agent` always starts with the worst. An overloaded run names no agents.

use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::diagnosis::request_noun;
use results::{Bound, Evaluation, Micros, Quantity, pluralize};

use super::concern::is_too_low;
use super::expectation::{Expectation, Expected, Outcomes};
use super::{AgentCount, Evidence, PeakLimit, Time};
use crate::checks::response_checks::ResponseCheck;

impl Expectation {
    /// Such as `only 83.9 % of syncs succeeded (expected 99.9 %)`. `None` without a value.
    pub fn failure_text(
        &self,
        evaluation: &Evaluation,
        agents: Option<AgentCount>,
        evidence: &Evidence<'_>,
    ) -> Option<String> {
        let value = Value::of(evaluation, agents)?;
        let attempts =
            self.within_population(evidence, |it| self.expected.attempts_without_success(it));
        let mut text = match attempts {
            Some(attempts) => self.expected.no_success_text(attempts),
            None => self.measurement(&value),
        };
        if self.state_of_lost_agents().is_some() {
            text += " or had given up";
        }
        match (&self.expected, self.each.len()) {
            (Expected::Agents { .. }, _) => match evidence.series.width_seconds() {
                1 => text += " at one time",
                // A long run stores only the mean of several seconds.
                width => text += &format!(" on average in the worst {width} s"),
            },
            (_, 0) => {}
            (_, count) => text += &format!(" in the worst of {count} repetitions"),
        }
        if let Some(name) = &self.population {
            text += &format!(" in population `{name}`");
        }
        if let Some(versions) = &self.agent_version {
            text += &format!(", counting {versions}");
        }
        if !self.expected.during().is_unbounded() {
            let window = self.expected.window(evidence.window);
            let from = window.from.format_elapsed();
            let until = window.until.format_elapsed();
            text += &format!(" between {from} and {until}");
        }
        let unit = attempts.map_or("", |_| " as many requests as successes");
        let allowed = evaluation.bound.limit();
        let expected = match self.expected.written_peak().filter(|it| *it != allowed) {
            Some(written) => format!("at most {written}, or {allowed} allowing for randomness"),
            None => expected(evaluation, agents),
        };
        Some(format!("{text} (expected {expected}{unit})"))
    }

    /// Such as `83.9 % of syncs succeeded`. `None` without a value.
    pub fn measurement_text(
        &self,
        evaluation: &Evaluation,
        agents: Option<AgentCount>,
    ) -> Option<String> {
        Some(self.measurement(&Value::of(evaluation, agents)?))
    }

    fn measurement(&self, value: &Value) -> String {
        match self.expected {
            Expected::Recovery { after, within, .. } if self.each.is_empty() => format!(
                "after {}, {} synced again within {}",
                Micros::from(after).format_elapsed(),
                value.agents(),
                Micros::from(within)
            ),
            _ => self.expected.measurement(value),
        }
    }
}

impl ResponseCheck {
    /// Like [`Expectation::failure_text`].
    pub fn failure_text(&self, evaluation: &Evaluation) -> Option<String> {
        Some(format!(
            "{} passed check `{}` (expected {})",
            Value::of(evaluation, None)?.with_noun("response"),
            self.name,
            expected(evaluation, None)
        ))
    }
}

/// A measured value in words.
struct Value {
    /// Such as `only 9 of 10`.
    text: String,
    is_singular: bool,
    is_share: bool,
    /// The first agent that the failure names.
    agent: Option<String>,
}

impl Value {
    /// `agents` takes the place of a share.
    fn of(evaluation: &Evaluation, agents: Option<AgentCount>) -> Option<Self> {
        let figure = evaluation.figure?;
        let (text, total) = match agents {
            Some(agents) => (agents.to_string(), Some(agents.of)),
            None => (evaluation.formatted_value()?, evaluation.of),
        };
        let is_some = figure.number() > 0.0;
        Some(Self {
            text: if is_some && is_too_low(evaluation) {
                format!("only {text}")
            } else {
                text
            },
            is_singular: total.map_or(figure, Quantity::Count) == Quantity::Count(1),
            is_share: agents.is_none() && matches!(figure, Quantity::Share(_)),
            agent: evaluation
                .broke
                .as_ref()
                .and_then(|it| it.agents().first())
                .map(ToString::to_string),
        })
    }

    fn with_noun(&self, noun: &str) -> String {
        let plural = if self.is_singular { "" } else { "s" };
        format!("{} {noun}{plural}", self.text)
    }

    /// Such as `15 of 20 agents`, or `75 % of the agents` if their number is unknown.
    fn agents(&self) -> String {
        if self.is_share {
            format!("{} of the agents", self.text)
        } else {
            self.with_noun("agent")
        }
    }

    fn was(&self) -> &'static str {
        if self.is_singular { "was" } else { "were" }
    }
}

fn expected(evaluation: &Evaluation, agents: Option<AgentCount>) -> String {
    let all = match agents {
        Some(_) => Some(Quantity::Share(1.0)),
        None => evaluation.of.map(Quantity::Count),
    };
    match evaluation.bound {
        Bound::AtMost(limit) | Bound::Exactly(limit) if limit.number() == 0.0 => limit.to_string(),
        Bound::AtLeast(limit) | Bound::Exactly(limit) if Some(limit) == all => "all".to_owned(),
        Bound::AtLeast(limit @ Quantity::Share(_)) if agents.is_none() => limit.to_string(),
        bound => bound.to_string(),
    }
}

impl Expected {
    /// Such as `no sync succeeded in 136 attempts`.
    pub(super) fn no_success_text(&self, attempts: u64) -> String {
        let request = self.endpoint().map_or("request", request_noun);
        format!(
            "no {request} succeeded in {}",
            pluralize(attempts, "attempt")
        )
    }

    fn measurement(&self, value: &Value) -> String {
        let amount = &value.text;
        let request = self.endpoint().map_or("request", request_noun);
        match self {
            Self::Latency {
                of,
                outcome,
                percentile,
                ..
            } => {
                let subject = match of {
                    Time::Lateness => "lateness of requests".to_owned(),
                    Time::Connect => "time to connect".to_owned(),
                    Time::Service => format!("service time of {request}s"),
                    Time::Response => format!("response time of {request}s"),
                };
                let selection = outcome.map_or_else(String::new, |it| format!(" with `{it}`"));
                format!(
                    "the {} {subject}{selection} was {amount}",
                    rank(*percentile)
                )
            }
            Self::Count {
                endpoint, outcome, ..
            } => format!(
                "{} {}",
                value.with_noun(request),
                ended(*endpoint, *outcome)
            ),
            Self::CountPerAgent {
                endpoint, outcome, ..
            } => format!(
                "{} of {} {}",
                value.with_noun(request),
                value.agent.as_deref().unwrap_or("one agent"),
                ended(*endpoint, *outcome)
            ),
            Self::Share {
                endpoint, outcome, ..
            } => format!("{amount} of {request}s {}", ended(*endpoint, *outcome)),
            Self::Throughput { outcomes, .. } => match outcomes {
                Outcomes::Successes => format!("the rate of successful {request}s was {amount}"),
                Outcomes::All => format!("the rate of all {request}s was {amount}"),
                outcome => format!("the rate of {request}s that ended as `{outcome}` was {amount}"),
            },
            Self::Enrolled { .. } => {
                format!("{} {} enrolled", value.with_noun("agent"), value.was())
            }
            Self::Convergence { within, .. } => format!(
                "{} applied a new document within {}",
                value.agents(),
                Micros::from(*within)
            ),
            Self::Staleness { percentile, .. } => format!(
                "the {} gap between successful syncs was {amount}",
                rank(*percentile)
            ),
            Self::SyncDeficit { .. } => format!("{amount} of the expected syncs were missing"),
            Self::Operations { kind, state, .. } => format!(
                "{} ended as `{state}`",
                value.with_noun(&format!("`{kind}` operation"))
            ),
            Self::Updated { to, .. } => format!("{} updated to {to}", value.with_noun("agent")),
            Self::Results { .. } => format!(
                "{} reached the portal exactly once",
                value.with_noun("operation result")
            ),
            Self::Recovery { within, .. } => format!(
                "{} synced again within {}",
                value.agents(),
                Micros::from(*within)
            ),
            Self::Agents { state, .. } => {
                format!("{} {} `{}`", value.agents(), value.was(), state.label())
            }
            Self::Retries { .. } => format!("there were {amount} as many {request}s as successes"),
            Self::Peak { at_most, .. } => match at_most {
                PeakLimit::Times(..) => format!("the peak rate was {amount} the mean rate"),
                PeakLimit::OfFleet(_) => format!("{amount} of the agents sent in one second"),
            },
            Self::EachAgent(rule) => format!(
                "{} {}",
                value.with_noun("agent"),
                rule.result_phrase(value.is_singular)
            ),
            Self::Metric(metric) => format!("{} was {amount}", metric.selector.text),
            Self::DuplicateIdentities { .. } => {
                format!("the fleet had {}", value.with_noun("duplicate ID"))
            }
        }
    }
}

/// A check-in also succeeds with `not_modified`, so there `ok` is only one kind of success.
fn ended(endpoint: Option<Endpoint>, outcome: Outcomes) -> String {
    match outcome {
        Outcomes::Only(Outcome::Ok) if endpoint.is_some_and(|it| it != Endpoint::CheckIn) => {
            "succeeded".to_owned()
        }
        Outcomes::Successes => "succeeded".to_owned(),
        Outcomes::Errors => "failed".to_owned(),
        Outcomes::All => "occurred".to_owned(),
        _ => format!("ended as `{outcome}`"),
    }
}

fn rank(percentile: f64) -> String {
    if percentile >= 100.0 {
        "longest".to_owned()
    } else {
        format!("p{percentile}")
    }
}
