//! Divides the failed requests of each outcome by their HTTP status, for charts.
//!
//! Counters and series know only the outcome, which is the same for a proxy's 502 and its 504.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::label::ByLabel;
use crate::recording::traffic::responses::Responses;
use crate::recording::traffic::sent::SentRequests;
use protocol::outcome::{Class, Outcome};

/// A kind of failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestError {
    pub outcome: Outcome,
    /// `None` if no error response arrived, or if its status is unknown.
    pub status: Option<u16>,
}

impl RequestError {
    /// Without a recorded `status`, a protocol error has the one that the protocol defines.
    pub fn new(outcome: Outcome, status: Option<u16>) -> Self {
        let status = match outcome {
            Outcome::Problem(code) => status.or(Some(code.status())),
            Outcome::BrokenAnswer => None,
            _ => status.filter(|_| outcome.class() == Class::Answered),
        };
        Self { outcome, status }
    }
}

/// Such as `HTTP 502` or `` `reset` ``.
impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status {
            Some(status) if self.outcome.is_status_class() => write!(f, "HTTP {status}"),
            _ => write!(f, "`{}`", self.outcome),
        }
    }
}

/// The status and the `code` of a response, or what else is known of a failure.
pub fn error_name(outcome: Outcome, status: Option<u16>, code: Option<&str>) -> String {
    match (status, code) {
        (Some(status), Some(code)) => format!("HTTP {status} {code}"),
        (Some(status), None) if outcome.is_status_class() => format!("HTTP {status}"),
        (Some(status), None) => format!("HTTP {status} {outcome}"),
        (None, _) => outcome.to_string(),
    }
}

/// Failed requests of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Batch {
    error: RequestError,
    /// The code in the responses, if all of them have the same.
    code: Option<String>,
    count: u64,
}

/// The HTTP statuses of a run's failed requests. For a finished run, they are in the order in which
/// the requests were sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorStatuses(Vec<Batch>);

impl ErrorStatuses {
    /// The totals so far.
    pub fn of_responses(responses: &Responses) -> Self {
        let mut statuses = Self::default();
        for error in &responses.errors {
            statuses.add_batch(Batch {
                error: RequestError::new(error.kind.outcome, error.kind.status),
                code: error.kind.code.clone(),
                count: error.occurrences.count,
            });
        }
        statuses
    }

    /// The results of 0.4.0 and earlier have no order, so an outcome keeps its status there only if
    /// it had no other.
    pub fn of_finished_run(responses: &Responses, sent: &SentRequests) -> Self {
        let totals = Self::of_responses(responses);
        if sent.is_empty() {
            let is_only_status = |batch: &&Batch| {
                let alike = |it: &&Batch| it.error.outcome == batch.error.outcome;
                totals.0.iter().filter(alike).count() == 1
            };
            return Self(totals.0.iter().filter(is_only_status).cloned().collect());
        }
        let mut batches = Vec::new();
        for group in sent.groups() {
            if group.ending.outcome.is_success() {
                continue;
            }
            let error = RequestError::new(group.ending.outcome, group.ending.status);
            for (bucket, durations) in group.durations.buckets().iter().enumerate() {
                let count = durations.count();
                if count > 0 {
                    let code = totals.code(error).map(str::to_owned);
                    batches.push((bucket, Batch { error, code, count }));
                }
            }
        }
        batches.sort_by_key(|(bucket, _)| *bucket);
        Self(batches.into_iter().map(|(_, batch)| batch).collect())
    }

    /// Adds the totals of another part of the fleet.
    pub fn add(&mut self, other: &Self) {
        for batch in &other.0 {
            self.add_batch(batch.clone());
        }
    }

    fn add_batch(&mut self, new: Batch) {
        match self.0.iter_mut().find(|it| it.error == new.error) {
            Some(known) => {
                known.count = known.count.saturating_add(new.count);
                known.code.take_if(|code| new.code.as_ref() != Some(code));
            }
            None => self.0.push(new),
        }
    }

    /// The code in the responses, whether or not the protocol defines it. `None` if they have none,
    /// or different ones.
    pub fn code(&self, error: RequestError) -> Option<&str> {
        self.0.iter().find(|it| it.error == error)?.code.as_deref()
    }

    /// Divides the failures among `ended`, which counts the requests from the start of the run up
    /// to some time.
    pub fn divide(&self, ended: &ByLabel<Outcome, u64>) -> BTreeMap<RequestError, u64> {
        let mut remaining = ended.clone();
        let mut counts = BTreeMap::<RequestError, u64>::new();
        let mut count = |error: RequestError, requests: u64| {
            if requests > 0 && !error.outcome.is_success() {
                *counts.entry(error).or_default() += requests;
            }
        };
        for batch in &self.0 {
            let remaining = &mut remaining[batch.error.outcome];
            let requests = batch.count.min(*remaining);
            *remaining -= requests;
            count(batch.error, requests);
        }
        for (outcome, requests) in remaining.counted() {
            count(RequestError::new(outcome, None), requests);
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use protocol::endpoint::Endpoint;
    use protocol::problem::ProblemCode;

    use super::*;
    use crate::recording::traffic::responses::{ErrorKind, Occurrences};

    fn responses(errors: &[(Outcome, u16, Option<&str>)]) -> Responses {
        let mut responses = Responses::default();
        for (outcome, status, code) in errors {
            let kind = ErrorKind {
                injected: false,
                endpoint: Endpoint::Sync,
                outcome: *outcome,
                status: Some(*status),
                code: code.map(str::to_owned),
            };
            responses.error(kind, &Occurrences::one(None));
        }
        responses
    }

    fn divide(statuses: &ErrorStatuses, outcome: Outcome, count: u64) -> Vec<(Option<u16>, u64)> {
        let ended = [(Outcome::Ok, 9), (outcome, count)].into_iter().collect();
        statuses
            .divide(&ended)
            .into_iter()
            .map(|(error, count)| (error.status, count))
            .collect()
    }

    #[test]
    fn shards_add_up_by_status() {
        let proxy = |status| (Outcome::Status5xx, status, None);
        let mut statuses = ErrorStatuses::of_responses(&responses(&[proxy(502), proxy(504)]));
        statuses.add(&ErrorStatuses::of_responses(&responses(&[proxy(502)])));
        assert_eq!(
            divide(&statuses, Outcome::Status5xx, 4),
            [(None, 1), (Some(502), 2), (Some(504), 1)]
        );
    }

    #[test]
    fn protocol_error_has_the_status_that_the_portal_sent() {
        let outcome = Outcome::Problem(ProblemCode::ClockSkew);
        let statuses = ErrorStatuses::of_responses(&responses(&[(outcome, 400, None)]));
        assert_eq!(divide(&statuses, outcome, 1), [(Some(400), 1)]);
        assert_eq!(
            divide(&ErrorStatuses::default(), outcome, 1),
            [(Some(409), 1)]
        );
    }

    #[test]
    fn status_has_a_code_only_if_all_responses_have_it() {
        let statuses = ErrorStatuses::of_responses(&responses(&[
            (Outcome::Status4xx, 401, Some("bad_key")),
            (Outcome::Status4xx, 403, Some("blocked")),
            (Outcome::Status4xx, 403, None),
        ]));
        let code = |status| statuses.code(RequestError::new(Outcome::Status4xx, Some(status)));
        assert_eq!([code(401), code(403)], [Some("bad_key"), None]);
    }

    #[test]
    fn result_without_an_order_does_not_guess_one() {
        let responses = responses(&[
            (Outcome::Status4xx, 413, None),
            (Outcome::Status5xx, 502, None),
            (Outcome::Status5xx, 504, None),
        ]);
        let statuses = ErrorStatuses::of_finished_run(&responses, &SentRequests::default());
        assert_eq!(divide(&statuses, Outcome::Status4xx, 1), [(Some(413), 1)]);
        assert_eq!(divide(&statuses, Outcome::Status5xx, 1), [(None, 1)]);
    }
}
