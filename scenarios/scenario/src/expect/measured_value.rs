//! Reduces an evaluated expectation to the one value that reports show.
//!
//! The verdict on a deadline depends on the share of the agents that met it. That share is nearly
//! always 100 % and hides the margin, so the measured value is the time that those agents took.

use std::time::Duration;

use protocol::label::Label as _;
use results::population::{AgentName, Reactions, TimeTaken};
use results::run::MetricLimit;
use results::{Bound, Evaluation, MeasuredValue, Micros, Quantity, Verdict};

use super::each_agent::{EachAgent, Timing};
use super::evidence::Evidence;
use super::expectation::{Expectation, Expected, Time};
use crate::setup::share::Share;

impl Expectation {
    /// The value behind `evaluation`, for any kind except `each_agent` and `metric`.
    pub fn measured_value(
        &self,
        evidence: &Evidence<'_>,
        evaluation: &Evaluation,
    ) -> Option<MeasuredValue> {
        let plain = self.plain_value(evaluation)?;
        Some(self.within_population(evidence, |evidence| {
            let deadline = |taken, share, within| {
                let is_met = evaluation.bound.verdict(evaluation.figure) == Verdict::Pass;
                time_taken(plain.name.clone(), taken, share, within, is_met)
            };
            let measured = match self.expected {
                Expected::Recovery {
                    after,
                    share,
                    within,
                } => {
                    let recovery = evidence.recovery(after);
                    recovery.map(|it| {
                        deadline(
                            it.time_for(share.get(), evidence.window.until),
                            share,
                            within,
                        )
                    })
                }
                Expected::Convergence { share, within } => {
                    let taken = evidence
                        .fleet
                        .convergence
                        .time_for(share.get(), within.into());
                    taken.map(|taken| deadline(taken, share, within))
                }
                _ => None,
            };
            MeasuredValue {
                worst_agent: self.expected.worst_agent(evidence, evaluation),
                ..measured.unwrap_or_else(|| MeasuredValue {
                    is_lower_bound: self.expected.attempts_without_success(evidence).is_some(),
                    ..plain.clone()
                })
            }
        }))
    }

    /// Like [`Self::measured_value`], for an `each_agent` expectation. If only some agents must
    /// comply, the extremes do not decide, and the value is the number of agents.
    pub fn measured_reaction(
        &self,
        reactions: &Reactions,
        evaluation: &Evaluation,
    ) -> Option<MeasuredValue> {
        let plain = MeasuredValue {
            worst_agent: reactions.failed.worst().map(|(agent, _)| agent.clone()),
            ..self.plain_value(evaluation)?
        };
        let rule = self.each_agent().filter(|rule| rule.share == Share::ALL);
        let timed = rule.and_then(|rule| rule.extreme_time(&plain.name, reactions));
        Some(timed.unwrap_or(plain))
    }

    /// The heading of its column in a table of runs. It has no limit or time, because a suite
    /// varies those.
    pub fn short_name(&self) -> String {
        match &self.population {
            Some(population) => format!("{} ({population})", self.expected.short_name()),
            None => self.expected.short_name(),
        }
    }

    fn plain_value(&self, evaluation: &Evaluation) -> Option<MeasuredValue> {
        let limit = self
            .expected
            .written_peak()
            .map_or(evaluation.bound, Bound::AtMost);
        Some(MeasuredValue::new(
            self.short_name(),
            evaluation.figure?,
            limit,
        ))
    }
}

/// `is_met` settles a time that the histogram has rounded across the limit.
fn time_taken(
    name: String,
    taken: TimeTaken,
    share: Share,
    within: Duration,
    is_met: bool,
) -> MeasuredValue {
    let limit = Micros::from(within);
    let time = if is_met {
        taken.time.min(limit)
    } else {
        taken.time.max(limit)
    };
    let mut measured = MeasuredValue {
        is_lower_bound: taken.is_unfinished,
        ..MeasuredValue::new(
            name,
            Quantity::Micros(time),
            Bound::AtMost(Quantity::Micros(limit)),
        )
    };
    let time = measured.shown();
    measured.text = Some(match (share == Share::ALL, taken.is_unfinished) {
        (true, _) => format!("the slowest took {time}"),
        (false, false) => format!("{share} took up to {time}"),
        (false, true) => format!("reaching {share} took {time}"),
    });
    measured
}

impl EachAgent {
    /// The slowest required reaction, or the quickest forbidden one.
    fn extreme_time(&self, name: &str, reactions: &Reactions) -> Option<MeasuredValue> {
        match self.timing {
            Timing::Within(limit) => {
                let failed = reactions.failed.worst();
                let (agent, time) =
                    failed.or(reactions.slowest_agent.as_ref().zip(reactions.slowest))?;
                let taken = TimeTaken {
                    is_unfinished: Some(time) != reactions.slowest,
                    time,
                };
                Some(MeasuredValue {
                    worst_agent: Some(agent.clone()),
                    ..time_taken(name.to_owned(), taken, self.share, limit, failed.is_none())
                })
            }
            Timing::NotFor(limit) => {
                let (time, agent) = reactions.shortest_wait.clone()?;
                let limit = Bound::AtLeast(Quantity::Micros(limit.into()));
                let wait = MeasuredValue::new(name.to_owned(), Quantity::Micros(time), limit);
                Some(MeasuredValue {
                    worst_agent: Some(agent),
                    text: Some(format!("the shortest wait was {}", wait.shown())),
                    ..wait
                })
            }
            Timing::Never => None,
        }
    }
}

impl Expected {
    fn worst_agent(&self, evidence: &Evidence<'_>, evaluation: &Evaluation) -> Option<AgentName> {
        let named = evaluation.violation().and_then(|it| it.agents().first());
        let ranking = match self {
            Self::Recovery { after, .. } => evidence.recovery(*after).map(|it| &it.worst),
            Self::CountPerAgent { .. } => self.offenders(evidence),
            // Otherwise the whole fleet is affected alike, or no agent is at fault.
            _ => named.and_then(|_| self.offenders(evidence)),
        };
        let worst = ranking.and_then(|it| it.worst()).map(|(agent, _)| agent);
        worst.or(named).cloned()
    }

    fn short_name(&self) -> String {
        let requests = self.endpoint().map_or("request", |it| it.label());
        let rank = |percentile: f64| match percentile {
            100.0.. => "max".to_owned(),
            _ => format!("p{percentile}"),
        };
        match self {
            Self::Latency { of, percentile, .. } => {
                let subject = match of {
                    Time::Lateness => "lateness",
                    Time::Connect => "connect",
                    Time::Service | Time::Response => requests,
                };
                format!("{subject} {}", rank(*percentile))
            }
            Self::Count { outcome, .. } | Self::Share { outcome, .. } => {
                format!("{requests} {outcome}")
            }
            Self::CountPerAgent { outcome, .. } => format!("{requests} {outcome} per agent"),
            Self::Throughput { .. } => format!("{requests} rate"),
            Self::Retries { .. } => format!("{requests} retries"),
            Self::Staleness { percentile, .. } => format!("sync gap {}", rank(*percentile)),
            Self::Operations { kind, state, .. } => format!("{kind} {state}"),
            Self::Agents { state, .. } => format!("agents {}", state.label()),
            Self::Enrolled { .. } => "enrolled".to_owned(),
            Self::Convergence { .. } => "convergence".to_owned(),
            Self::SyncDeficit { .. } => "missing syncs".to_owned(),
            Self::Updated { .. } => "updated".to_owned(),
            Self::Results { .. } => "results".to_owned(),
            Self::Recovery { .. } => "recovery".to_owned(),
            Self::Peak { .. } => "peak".to_owned(),
            Self::DuplicateIdentities { .. } => "duplicates".to_owned(),
            Self::EachAgent(rule) => match rule.timing {
                Timing::Within(_) => "reaction".to_owned(),
                Timing::NotFor(_) => "wait".to_owned(),
                Timing::Never => "violators".to_owned(),
            },
            Self::Metric(metric) => match metric.limit {
                MetricLimit::GrowsAtMost(_) => format!("{} growth", metric.selector.name),
                MetricLimit::AtMost(_) | MetricLimit::AtLeast(_) => metric.selector.name.clone(),
            },
        }
    }
}
