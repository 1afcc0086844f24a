//! Human-readable descriptions of an expectation, its limit and the period that it covers.

use super::command_times::CommandTimes;
use super::each_agent::{EachAgent, Trigger};
use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use results::{Micros, Quantity, grouped};

use super::expectation::{Coverage, Expected, Outcomes};
use super::{Evidence, Limit, PeakLimit, Time};
use crate::expect::limit::Headcount;
use crate::setup::share::Share;

impl Expected {
    /// A human-readable description.
    pub fn text(&self) -> String {
        self.text_with(&CommandTimes::default())
    }

    /// The description with `times` as they are written, so that it is the same in every run.
    pub(super) fn text_with(&self, times: &CommandTimes) -> String {
        let sentence = match (self, &times.after) {
            (Expected::EachAgent(rule), Some(time)) => EachAgent {
                trigger: Trigger::Step(time.to_string()),
                ..EachAgent::clone(rule)
            }
            .requirement(),
            _ => self.special_text().unwrap_or_else(|| self.general_text()),
        };
        match self.time_text(times).trim_end() {
            "" => sentence,
            time => format!("{time}, {sentence}"),
        }
    }

    /// What precedes the sentence, such as `after 90 s`.
    fn time_text(&self, times: &CommandTimes) -> String {
        match (self, &times.after) {
            (Expected::Recovery { .. }, Some(time)) => format!("after `{time}`"),
            (Expected::Recovery { after, .. }, None) => format!("after {}", Micros::from(*after)),
            _ => self.during().text_with(times),
        }
    }

    /// The description with `at least`, if [`Self::text`] states a minimum share without it. That
    /// text has to stay, because it names the expectation in JUnit reports.
    pub(super) fn text_with_minimum(&self, times: &CommandTimes) -> Option<String> {
        match *self {
            Expected::Convergence { share, .. } if share != Share::ALL => {
                Some(format!("at least {}", self.text()))
            }
            Expected::Recovery { share, within, .. } if share != Share::ALL => Some(format!(
                "{}, at least {share} of the agents recover within {}",
                self.time_text(times),
                Micros::from(within)
            )),
            _ => None,
        }
    }

    /// Counts the requests that a reader might not expect in the measured value.
    pub(super) fn explain_value(&self, evidence: &Evidence<'_>) -> Option<String> {
        if let Some(attempts) = self.attempts_without_success(evidence) {
            return Some(format!(
                "; a lower bound, because {}",
                self.no_success_text(attempts)
            ));
        }
        if let count @ 1.. = self.later_failures(evidence) {
            return Some(format!(
                "; including {} that started in this time and failed later",
                grouped(count)
            ));
        }
        if let Expected::CountPerAgent { .. } = self {
            return Some(format!("; the most by {}", evidence.worst_agent(self)?));
        }
        if let Expected::Updated { to, .. } = self
            && let count @ 1.. = evidence.on_trial(to)
        {
            return Some(format!(
                "; {} had installed it, and had neither synced with it nor rolled back",
                grouped(count)
            ));
        }

        let latencies = self.latencies(evidence)?;
        let counts = [
            (
                latencies.unanswered,
                "waited beyond the limit without a response",
            ),
            (
                latencies.other_responses,
                "got a slow response other than `ok`",
            ),
        ];
        let total = grouped(latencies.total());
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        Some(
            counts
                .map(|(count, what)| format!("; {} of {total} {what}", grouped(count)))
                .collect(),
        )
    }

    /// The description where the general one reads badly, mostly because the limit means none, one
    /// or all.
    fn special_text(&self) -> Option<String> {
        Some(match self {
            Expected::Count {
                endpoint,
                outcome,
                limit,
                ..
            } => count_text(*limit, *endpoint, *outcome),
            Expected::Share {
                endpoint,
                outcome,
                limit,
                ..
            } => {
                format!(
                    "{} {} end as `{outcome}`",
                    limit.all_or_no()?,
                    requests(*endpoint)
                )
            }
            Expected::Throughput {
                endpoint,
                outcomes,
                limit,
                ..
            } => {
                let rate = limit.describe(|rate| Quantity::PerSecond(*rate).to_string());
                let requests = requests(Some(*endpoint));
                match outcomes {
                    Outcomes::Successes => format!("the rate of successful {requests} is {rate}"),
                    Outcomes::All => format!("the rate of all {requests} is {rate}"),
                    outcome => format!("the rate of {requests} that end as `{outcome}` is {rate}"),
                }
            }
            Expected::Enrolled { limit } => {
                format!("{} enrolled", limit.with_noun("agent is", "agents are"))
            }
            Expected::Convergence { share, within } => {
                format!(
                    "{} apply a new document within {}",
                    share.describe("agents"),
                    Micros::from(*within)
                )
            }
            Expected::SyncDeficit { at_most, .. } if *at_most == Share::NONE => {
                "none of the expected syncs are missing".to_owned()
            }
            Expected::Operations { kind, state, limit } => {
                let subject = limit.with_noun(
                    &format!("`{kind}` operation ends"),
                    &format!("`{kind}` operations end"),
                );
                format!("{subject} as `{state}`")
            }
            Expected::Updated { to, limit } => {
                let subject =
                    limit.with_noun("agent has updated itself", "agents have updated themselves");
                format!("{subject} to {to}")
            }
            Expected::Results { once } => {
                let subject = Limit::Exactly(*once)
                    .with_noun("operation result reaches", "operation results reach");
                format!("{subject} the portal exactly once")
            }

            Expected::Agents { state, limit, .. } => {
                let state = state.label();
                match *limit {
                    Limit::AtMost(Share::NONE) => format!("no agent is `{state}` at any time"),
                    Limit::AtMost(share) => {
                        format!("at most {share} of the agents are `{state}` at any time")
                    }
                    Limit::AtLeast(Share::ALL) => format!("all agents are `{state}` at all times"),
                    _ => format!(
                        "{} of the agents are `{state}` at all times",
                        limit.describe(ToString::to_string)
                    ),
                }
            }
            Expected::DuplicateIdentities { at_most: 1 } => {
                "at most 1 identity is a duplicate".to_owned()
            }
            _ => return None,
        })
    }

    /// The description for any limit.
    fn general_text(&self) -> String {
        match self {
            Expected::Latency {
                of,
                endpoint,
                outcome,
                percentile,
                at_most,
                ..
            } => {
                let at_most = Micros::from(*at_most);
                let requests = requests(*endpoint);
                match (of, outcome) {
                    (Time::Lateness, _) => {
                        format!("{percentile} % of requests start at most {at_most} late")
                    }
                    (Time::Connect, _) => {
                        format!("{percentile} % of connections are made within {at_most}")
                    }
                    (Time::Service, None) => format!(
                        "{percentile} % of {requests} finish within {at_most} of being sent"
                    ),
                    (Time::Response, None) => {
                        format!("{percentile} % of {requests} finish within {at_most} of being due")
                    }
                    (Time::Service, Some(outcome)) => {
                        format!(
                            "{percentile} % of {requests} end as `{outcome}` within {at_most} of being sent"
                        )
                    }
                    (Time::Response, Some(outcome)) => {
                        format!(
                            "{percentile} % of {requests} with outcome `{outcome}` finish within {at_most} of being due"
                        )
                    }
                }
            }
            Expected::Count {
                endpoint,
                outcome,
                limit,
                ..
            } => {
                let amount = limit.describe(|count| grouped(*count));
                format!("{amount} {} end as `{outcome}`", requests(*endpoint))
            }
            Expected::Share {
                endpoint,
                outcome,
                limit,
                ..
            } => {
                let amount = limit.describe(ToString::to_string);
                format!("{amount} of {} end as `{outcome}`", requests(*endpoint))
            }
            Expected::Throughput {
                endpoint, limit, ..
            } => {
                let amount = limit.describe(|rate| Quantity::PerSecond(*rate).to_string());
                format!("{amount} of {} succeed", requests(Some(*endpoint)))
            }
            Expected::Enrolled { limit } => {
                format!("{} agents are enrolled", limit.describe_count())
            }
            Expected::Convergence { share, within } => {
                let within = Micros::from(*within);
                format!("{share} of the agents apply a new document within {within}")
            }
            Expected::CountPerAgent {
                endpoint,
                outcome,
                at_most,
                ..
            } => {
                let count = count_text(Limit::AtMost(*at_most), *endpoint, *outcome);
                format!("for each agent, {count}")
            }
            Expected::Staleness {
                percentile,
                at_most,
                ..
            } => {
                let at_most = Micros::from(*at_most);
                if *percentile >= 100.0 {
                    format!("no agent goes longer than {at_most} without a successful sync")
                } else {
                    format!(
                        "{percentile} % of the gaps between successful syncs are at most {at_most}"
                    )
                }
            }
            Expected::SyncDeficit { at_most, .. } => {
                format!("at most {at_most} of the expected syncs are missing")
            }
            Expected::Operations { kind, state, limit } => {
                format!(
                    "{} `{kind}` operations end as `{state}`",
                    limit.describe_count()
                )
            }
            Expected::Updated { to, limit } => {
                format!(
                    "{} agents have updated themselves to {to}",
                    limit.describe_count()
                )
            }
            Expected::Results { once } => {
                let amount = Limit::Exactly(*once).describe_count();
                format!("{amount} operation results reach the portal exactly once")
            }
            Expected::Recovery { share, within, .. } => {
                let within = Micros::from(*within);
                format!("{} recover within {within}", share.describe("agents"))
            }
            Expected::Agents { state, limit, .. } => {
                let never = match limit {
                    Limit::AtMost(share) => format!("more than {share}"),
                    Limit::AtLeast(share) | Limit::Exactly(share) => format!("less than {share}"),
                };
                format!("at no time are {never} of the agents `{}`", state.label())
            }
            Expected::Retries {
                endpoint, at_most, ..
            } => {
                let ratio = Quantity::Ratio(*at_most);
                let requests = requests(*endpoint);
                format!("there are at most {ratio} as many {requests} as successes")
            }
            Expected::Peak { at_most, .. } => match at_most {
                PeakLimit::Times(times, steady) => {
                    let ratio = Quantity::Ratio(*times);
                    let steady = steady.to_string();
                    let text = format!("the peak rate is at most {ratio} the mean rate {steady}");
                    format!("{}, allowing for randomness", text.trim_end())
                }
                PeakLimit::OfFleet(share) => {
                    format!(
                        "at most {share} of the agents send in any second, allowing for randomness"
                    )
                }
            },
            Expected::EachAgent(rule) => rule.requirement(),
            Expected::Metric(metric) => metric.requirement(),
            Expected::DuplicateIdentities { at_most: 0 } => {
                "no agent has a duplicate identity".to_owned()
            }
            Expected::DuplicateIdentities { at_most } => {
                format!("at most {} identities are duplicates", grouped(*at_most))
            }
        }
    }

    /// Describes the period that the measured value covers.
    pub(super) fn period_text(&self, evidence: &Evidence<'_>) -> String {
        match self {
            Expected::Recovery { after, within, .. } => {
                let from = Micros::from(*after);
                let until = Micros::from(*after + *within);
                format!("{} to {}", from.format_elapsed(), until.format_elapsed())
            }
            _ if self.covers_partial_run() => {
                let window = self.window(evidence.window);
                if window.until <= window.from {
                    return format!("starts at {}", window.from.format_elapsed());
                }
                format!(
                    "{} to {}",
                    window.from.format_elapsed(),
                    window.until.format_elapsed()
                )
            }
            _ if self.coverage() == Coverage::End => "at the end".to_owned(),
            _ => "whole run".to_owned(),
        }
    }
}

impl<T> Limit<T> {
    fn describe(&self, format_value: impl Fn(&T) -> String) -> String {
        match self {
            Limit::AtLeast(limit) => format!("at least {}", format_value(limit)),
            Limit::AtMost(limit) => format!("at most {}", format_value(limit)),
            Limit::Exactly(limit) => format!("exactly {}", format_value(limit)),
        }
    }
}

impl Limit<Headcount> {
    /// `no agents are`, `at least 1 agent is`, `all agents are`.
    fn with_noun(&self, singular: &str, plural: &str) -> String {
        let (Limit::AtLeast(count) | Limit::AtMost(count) | Limit::Exactly(count)) = self;
        match (self, count) {
            (Limit::AtMost(_) | Limit::Exactly(_), Headcount::Count(0)) => format!("no {plural}"),
            (_, Headcount::Count(1)) => format!("{} {singular}", self.describe_count()),
            _ => format!("{} {plural}", self.describe_count()),
        }
    }

    fn describe_count(&self) -> String {
        match self {
            Limit::AtLeast(Headcount::All) | Limit::Exactly(Headcount::All) => "all".to_owned(),
            Limit::AtMost(Headcount::All) => "any number of".to_owned(),
            limit => limit.describe(|headcount| match headcount {
                Headcount::All => "all".to_owned(),
                Headcount::Count(count) => grouped(*count),
            }),
        }
    }
}

impl Limit<Share> {
    fn all_or_no(&self) -> Option<&'static str> {
        match *self {
            Limit::AtLeast(Share::ALL) | Limit::Exactly(Share::ALL) => Some("all"),
            Limit::AtMost(Share::NONE) | Limit::Exactly(Share::NONE) => Some("no"),
            _ => None,
        }
    }
}

/// Such as ``at most 1 sync request ends as `ok` ``.
fn count_text(limit: Limit<u64>, endpoint: Option<Endpoint>, outcome: Outcomes) -> String {
    if outcome == Outcomes::All {
        return limit.map(Headcount::Count).with_noun(
            &format!("{} is sent", request(endpoint)),
            &format!("{} are sent", requests(endpoint)),
        );
    }
    let subject = limit.map(Headcount::Count).with_noun(
        &format!("{} ends", request(endpoint)),
        &format!("{} end", requests(endpoint)),
    );
    format!("{subject} as `{outcome}`")
}

pub(super) fn request(endpoint: Option<Endpoint>) -> String {
    match endpoint {
        Some(endpoint) => format!("{} request", endpoint.label()),
        None => "request".to_owned(),
    }
}

fn requests(endpoint: Option<Endpoint>) -> String {
    request(endpoint) + "s"
}
