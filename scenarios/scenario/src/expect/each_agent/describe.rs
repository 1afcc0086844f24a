//! Words an `each_agent` expectation, as a requirement and as a result.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::pbx::sync::DocumentResult;
use results::diagnosis::request_noun;
use results::{Micros, Quantity, grouped};

use super::pattern::{OperationPattern, ProblemPattern};
use super::{EachAgent, Subject, Timing, Trigger};
use crate::expect::each_agent::pattern::RequestPattern;
use crate::expect::outcomes::Outcomes;
use crate::setup::share::Share;
use crate::setup::version::VersionRange;

/// The forms of a verb.
#[derive(Debug, Clone, Copy)]
struct Verb {
    plural: &'static str,
    singular: &'static str,
    past: &'static str,
}

const fn verb(plural: &'static str, singular: &'static str, past: &'static str) -> Verb {
    Verb {
        plural,
        singular,
        past,
    }
}

const SEND: Verb = verb("send", "sends", "sent");
const GET: Verb = verb("get", "gets", "got");
const HAVE: Verb = verb("have", "has", "had");
const RUN: Verb = verb("run", "runs", "ran");
const REPORT: Verb = verb("report", "reports", "reported");
const SYNC: Verb = verb("sync", "syncs", "synced");
const ENROLL: Verb = verb("enroll", "enrolls", "enrolled");
const CHECK_IN: Verb = verb("check in", "checks in", "checked in");

impl EachAgent {
    /// Such as `each agent runs 1.5.0 within 60 s of its first 426`.
    pub(crate) fn requirement(&self) -> String {
        // This text names the expectation in declarations and JUnit reports, so it stays the same
        // with a subject.
        let (verb, object) = self.reaction_phrase(None);
        if self.share == Share::ALL {
            let subject = if self.requires_reaction() {
                "each agent"
            } else {
                "no agent"
            };
            return format!("{subject} {}{object} {}", verb.singular, self.period("its"));
        }
        let amount = if self.requires_reaction() {
            format!("at least {}", self.share)
        } else {
            format!("at most {}", Quantity::Share(1.0 - self.share.get()))
        };
        let period = self.period("their");
        format!("{amount} of the agents {}{object} {period}", verb.plural)
    }

    /// What follows a number of agents, such as `ran 1.5.0 within 60 s of their first 426`.
    pub(crate) fn result_phrase(&self, is_one_agent: bool) -> String {
        let (verb, object) = self.reaction_phrase(self.subject);
        let period = self.period(if is_one_agent { "its" } else { "their" });
        format!("{}{object} {period}", verb.past)
    }

    /// Such as `a 5xx` or `its first 426`.
    pub(super) fn trigger_phrase(&self, possessive: &str) -> String {
        let request = |noun: String| match self.nth {
            Some(nth) => format!("{possessive} {} {noun}", ordinal(nth)),
            None => with_article(&noun),
        };
        let event = |event: String| match self.nth {
            Some(nth) => format!("the {} time of {event}", ordinal(nth)),
            None => event,
        };
        match &self.trigger {
            Trigger::Request(pattern) => request(pattern.noun(None)),
            Trigger::FaultyRequest(name) => request(format!("request with fault `{name}`")),
            Trigger::FaultStart(name) => event(format!("the start of fault `{name}`")),
            Trigger::Step(name) => event(format!("step `{name}`")),
            Trigger::Time(time) => format!("the time {}", Micros::from(*time).format_elapsed()),
        }
    }

    fn period(&self, possessive: &str) -> String {
        match (&self.trigger, self.timing) {
            (Trigger::Time(time), Timing::Within(limit) | Timing::NotFor(limit)) => format!(
                "between {} and {}",
                Micros::from(*time).format_elapsed(),
                Micros::from(*time + limit).format_elapsed()
            ),
            (Trigger::Time(time), Timing::Never) => {
                format!("after {}", Micros::from(*time).format_elapsed())
            }
            (_, Timing::Within(limit) | Timing::NotFor(limit)) => format!(
                "within {} of {}",
                Micros::from(limit).format_elapsed(),
                self.trigger_phrase(possessive)
            ),
            (_, Timing::Never) => format!("after {}", self.trigger_phrase(possessive)),
        }
    }

    /// The verb, and the rest with a leading space.
    fn reaction_phrase(&self, subject: Option<Subject>) -> (Verb, String) {
        let is_plain = self.reaction.outcome.is_none() && !self.reaction.is_about_content();
        if self.count > 1 && is_plain && subject.is_none() {
            return (
                SEND,
                format!(" {} {}s", grouped(self.count), self.reaction.noun(None)),
            );
        }
        let (verb, object) = self.reaction.phrase(subject);
        let mut rest = object.map_or_else(String::new, |it| format!(" {it}"));
        if self.count > 1 {
            rest += &format!(" {} times", grouped(self.count));
        }
        (verb, rest)
    }
}

impl RequestPattern {
    /// What an agent does with such a request: a verb and its object.
    fn phrase(&self, subject: Option<Subject>) -> (Verb, Option<String>) {
        let reported = self.reported(subject);
        match (self.endpoint, self.outcome, self.attempt) {
            (None, None, None) if !reported.is_empty() => match &self.agent_version {
                Some(range) if reported.len() == 1 => (RUN, Some(versions(range))),
                _ => (REPORT, Some(reported.join(" and "))),
            },
            (_, None, Some(attempt)) if reported.is_empty() => {
                let request = self.endpoint.map_or("request", request_noun);
                let object = format!("the same {request} {} times", grouped(attempt));
                (SEND, Some(object))
            }
            (_, None, _) => (SEND, Some(with_article(&self.noun(subject)))),
            (endpoint, Some(outcomes), _) => {
                let success = success_verb(endpoint, outcomes).filter(|_| !self.is_about_content());
                match (success, response_noun(outcomes)) {
                    (Some(verb), _) => (verb, None),
                    (None, Some(_)) => (GET, Some(with_article(&self.noun(subject)))),
                    (None, None) => (HAVE, Some(with_article(&self.noun(subject)))),
                }
            }
        }
    }

    /// Without an article, such as `426`, `failed sync` or `sync that reported a problem`.
    fn noun(&self, subject: Option<Subject>) -> String {
        let mut request = self.endpoint.map_or("request", request_noun).to_owned();
        let reported = self.reported(subject);
        if !reported.is_empty() {
            request += &format!(" that reported {}", reported.join(" and "));
        }
        if subject.is_some() && reported.is_empty() {
            request += " for the step's operation";
        }
        if let Some(attempt) = self.attempt {
            request += &format!(" in its {} attempt", ordinal(attempt));
        }
        let is_any_request = self.endpoint.is_none() && !self.is_about_content();
        let Some(outcomes) = self.outcome else {
            return request;
        };
        match (response_noun(outcomes), outcomes) {
            (Some(response), _) if is_any_request => response,
            (Some(response), _) => format!("{response} to {}", with_article(&request)),
            (None, Outcomes::Successes) => format!("successful {request}"),
            (None, Outcomes::Errors) => format!("failed {request}"),
            (None, other) => format!("{request} with outcome `{other}`"),
        }
    }

    /// What the request must report.
    fn reported(&self, subject: Option<Subject>) -> Vec<String> {
        let version = self.agent_version.as_ref().map(|range| match range {
            VersionRange::Exactly(version) => format!("version {version}"),
            VersionRange::Between { .. } => versions(range),
        });
        let document = self.document.map(|result| match result {
            result if subject.is_some() => format!("the step's document as `{result}`"),
            DocumentResult::Applied => "the newest document as applied".to_owned(),
            other => format!("the document result `{other}`"),
        });
        let api = self.api.map(|it| format!("the Kubernetes API as {it}"));
        let problem = self.problem.as_ref().map(|problem| match problem {
            ProblemPattern::Any => "a problem".to_owned(),
            ProblemPattern::Containing(text) => format!("a problem with `{text}`"),
        });
        let operation = self.operation.as_ref().map(|it| it.noun(subject));
        let parts = [version, document, api, problem, operation];
        parts.into_iter().flatten().collect()
    }
}

impl OperationPattern {
    fn noun(&self, subject: Option<Subject>) -> String {
        let operation = match &self.kind {
            _ if subject.is_some() => "the step's operation".to_owned(),
            Some(kind) => with_article(&format!("`{kind}` operation")),
            None => "an operation".to_owned(),
        };
        let mut noun = match (self.step, self.state) {
            (Some(step), Some(state)) => format!("step `{step}` of {operation} as `{state}`"),
            (Some(step), None) => format!("step `{step}` of {operation}"),
            (None, Some(state)) => format!("{operation} as `{state}`"),
            (None, None) => format!("the result of {operation}"),
        };
        if let Some(reason) = &self.reason {
            noun += &format!(" with reason `{reason}`");
        }
        noun
    }
}

/// The verb that stands for any successful request to the endpoint.
fn success_verb(endpoint: Option<Endpoint>, outcomes: Outcomes) -> Option<Verb> {
    match (endpoint?, outcomes) {
        (Endpoint::Sync, Outcomes::Successes | Outcomes::Only(Outcome::Ok)) => Some(SYNC),
        (Endpoint::Enroll, Outcomes::Successes | Outcomes::Only(Outcome::Ok)) => Some(ENROLL),
        (Endpoint::CheckIn, Outcomes::Successes) => Some(CHECK_IN),
        _ => None,
    }
}

/// The name of the response, if it is known by its status.
fn response_noun(outcomes: Outcomes) -> Option<String> {
    match outcomes {
        Outcomes::Status(_) | Outcomes::StatusClass(_) => Some(outcomes.to_string()),
        Outcomes::Only(Outcome::Problem(code)) => Some(format!("{} `{code}`", code.status())),
        Outcomes::Only(_) | Outcomes::Successes | Outcomes::Errors | Outcomes::All => None,
    }
}

fn versions(range: &VersionRange) -> String {
    match range {
        VersionRange::Exactly(version) => version.to_string(),
        VersionRange::Between { at_least, below } => {
            let at_least = at_least.as_ref().map(|it| format!("from {it} on"));
            let below = below.as_ref().map(|it| format!("below {it}"));
            let bounds: Vec<String> = at_least.into_iter().chain(below).collect();
            format!("a version {}", bounds.join(" and "))
        }
    }
}

fn with_article(noun: &str) -> String {
    let starts_with_vowel = noun
        .trim_start_matches('`')
        .starts_with(['a', 'e', 'i', 'o', 'u']);
    let article = if starts_with_vowel { "an" } else { "a" };
    format!("{article} {noun}")
}

fn ordinal(number: u64) -> String {
    let suffix = match (number, number % 10, number % 100) {
        (1, ..) => return "first".to_owned(),
        (2, ..) => return "second".to_owned(),
        (3, ..) => return "third".to_owned(),
        (_, _, 11..=13) => "th",
        (_, 1, _) => "st",
        (_, 2, _) => "nd",
        (_, 3, _) => "rd",
        _ => "th",
    };
    format!("{}{suffix}", grouped(number))
}
