//! Request counters, and the checks that they add up and agree with the portal's counters.
//!
//! For each endpoint, over the whole run including the warm-up:
//!
//! - planned = started + dropped
//! - started = answered + transport + timed out + aborted
//! - the counts match the portal's, as described in [`RequestCounters::check_against`]
//!
//! A run with inconsistent counters fails with exit code 6, regardless of its statistics.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use protocol::endpoint::Endpoint;
use protocol::problem::ProblemCode;

use crate::base::label::ByLabel;
use crate::recording::traffic::bucket::Bucket;
use protocol::outcome::{Class, Outcome};

/// Request counters, by endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(rename = "Account")]
pub struct RequestCounters {
    lines: ByLabel<Endpoint, EndpointCounters>,
}

/// Request counters of one endpoint, or of all.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Line")]
pub struct EndpointCounters {
    /// Scheduled requests.
    pub planned: u64,
    /// Scheduled requests that the generator did not start.
    pub dropped: u64,
    /// Requests that were started.
    pub started: u64,
    /// Started requests, by outcome.
    pub ended: ByLabel<Outcome, u64>,
}

/// The portal's own counters, summed across restarts and resets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PortalCounters {
    /// Requests that reached the portal, by endpoint.
    pub received: ByLabel<Endpoint, u64>,
    /// Responses sent, by endpoint and by `ok`, `not_modified` or error code.
    // An "answer" is an HTTP response.
    pub answered: ByLabel<Endpoint, ByLabel<Outcome, u64>>,
    /// Injection counts, by rule name.
    // A fault rule "strikes" each time that it injects its fault.
    #[serde(default)]
    pub struck: BTreeMap<String, u64>,
}

/// An inconsistency in the request counters.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CounterMismatch {
    /// The planned count is not the sum of started and dropped requests.
    #[error("{endpoint}: {planned} planned, but {started} started and {dropped} dropped")]
    Planned {
        endpoint: Endpoint,
        planned: u64,
        started: u64,
        dropped: u64,
    },
    /// The started count is not the sum of all outcomes.
    #[error(
        "{endpoint}: {started} started, but {answered} answered, {transport} failed in transport, {timed_out} timed out \
         and {aborted} aborted"
    )]
    Started {
        endpoint: Endpoint,
        started: u64,
        answered: u64,
        transport: u64,
        timed_out: u64,
        aborted: u64,
    },
    /// The generator received more responses with one outcome than the portal sent.
    #[error(
        "{endpoint}: received {ours} `{outcome}` responses, but the portal sent only {portals}"
    )]
    NotGiven {
        endpoint: Endpoint,
        outcome: Outcome,
        /// Responses that the generator received.
        ours: u64,
        /// Responses that the portal sent.
        portals: u64,
    },
    /// More responses are missing than can have been lost.
    #[error(
        "{endpoint}: the portal sent {portals} responses and {ours} arrived, but at most {lost} can have been lost"
    )]
    NotArrived {
        endpoint: Endpoint,
        /// Responses that the generator received.
        ours: u64,
        /// Responses that the portal sent.
        portals: u64,
        /// Requests whose outcome may be a lost response.
        lost: u64,
    },
    /// The portal received fewer requests than it responded to, or more than the generator can have
    /// sent.
    #[error(
        "{endpoint}: the portal received {received} requests; the generator counted between {at_least} and {at_most}"
    )]
    Received {
        endpoint: Endpoint,
        /// Requests that the portal reports as received.
        received: u64,
        /// Responses that the portal sent.
        at_least: u64,
        /// Requests that got a portal response or may have reached the portal.
        at_most: u64,
    },
}

impl FromIterator<(Endpoint, EndpointCounters)> for RequestCounters {
    fn from_iter<I: IntoIterator<Item = (Endpoint, EndpointCounters)>>(entries: I) -> Self {
        RequestCounters {
            lines: entries.into_iter().collect(),
        }
    }
}

impl RequestCounters {
    /// Counts a scheduled request.
    #[inline]
    pub fn planned(&mut self, endpoint: Endpoint) {
        self.lines[endpoint].planned += 1;
    }

    /// Counts a scheduled request that will never be started.
    pub fn dropped(&mut self, endpoint: Endpoint) {
        self.lines[endpoint].dropped += 1;
    }

    /// Counts a started request.
    #[inline]
    pub fn started(&mut self, endpoint: Endpoint) {
        self.lines[endpoint].started += 1;
    }

    /// Counts a finished request.
    #[inline]
    pub fn ended(&mut self, endpoint: Endpoint, outcome: Outcome) {
        self.lines[endpoint].ended[outcome] += 1;
    }

    /// Merges `other` into these counters.
    pub fn add(&mut self, other: &RequestCounters) {
        self.lines.add_with(&other.lines, EndpointCounters::add);
    }

    /// Adds the counts of a time bucket.
    pub(crate) fn add_bucket(&mut self, bucket: &Bucket) {
        for (endpoint, metrics) in bucket.endpoints() {
            self.lines[endpoint].add(&metrics.counters);
        }
    }

    pub fn endpoint(&self, endpoint: Endpoint) -> &EndpointCounters {
        &self.lines[endpoint]
    }

    pub fn by_endpoint(&self) -> impl Iterator<Item = (Endpoint, &EndpointCounters)> {
        self.lines.iter()
    }

    /// The sum over all endpoints.
    pub fn total(&self) -> EndpointCounters {
        let mut total = EndpointCounters::default();
        self.lines.values().for_each(|counters| total.add(counters));
        total
    }

    /// Returns the inconsistencies within the generator's own counters.
    pub fn check(&self) -> Vec<CounterMismatch> {
        let mut errors = Vec::new();
        for (endpoint, counters) in self.lines.iter() {
            if counters.planned != counters.started + counters.dropped {
                errors.push(CounterMismatch::Planned {
                    endpoint,
                    planned: counters.planned,
                    started: counters.started,
                    dropped: counters.dropped,
                });
            }
            if counters.started != counters.ended.total() {
                errors.push(CounterMismatch::Started {
                    endpoint,
                    started: counters.started,
                    answered: counters.of(Class::Answered),
                    transport: counters.of(Class::Transport),
                    timed_out: counters.of(Class::TimedOut),
                    aborted: counters.of(Class::Aborted),
                });
            }
        }
        errors
    }

    /// Returns the disagreements with the portal's counters. The portal must serve only this run.
    ///
    /// For each endpoint and outcome, the generator cannot have received more responses than the
    /// portal sent. The portal may have sent more, but only by the number of requests whose outcome
    /// can hide a lost response ([`Outcome::may_be_lost_response`]): an invalid or oversized body,
    /// a reset, an early close, a stale connection, a response timeout, a status without a code, or
    /// an abort. A failure before the request is sent (DNS, connect, TLS, connect timeout) hides
    /// none.
    ///
    /// The portal must also have received at least as many requests as it responded to, and at most
    /// as many as got a response or may have lost one.
    pub(crate) fn check_against(&self, portal: &PortalCounters) -> Vec<CounterMismatch> {
        let mut errors = Vec::new();
        for (endpoint, counters) in self.lines.iter() {
            let sent = &portal.answered[endpoint];

            // A 304 may be a different response that a fault rewrote in transit.
            let may_be_rewritten = counters.portal_responses() <= portal.received[endpoint];
            let is_comparable = |outcome: Outcome| {
                outcome.is_portal_response()
                    && !(may_be_rewritten && outcome == Outcome::NotModified)
            };
            for (outcome, ours) in counters.ended.iter().filter(|(o, _)| is_comparable(*o)) {
                // A fault that imitates a proxy can send a 429 for a request that the portal did
                // not answer.
                let by_proxy = match outcome {
                    Outcome::Problem(ProblemCode::TooManyRequests) => {
                        portal.received[endpoint].saturating_sub(sent.total())
                    }
                    _ => 0,
                };
                if *ours > sent[outcome] + by_proxy {
                    errors.push(CounterMismatch::NotGiven {
                        endpoint,
                        outcome,
                        ours: *ours,
                        portals: sent[outcome],
                    });
                }
            }

            let ours = counters.portal_responses();
            let lost = counters.max_lost_responses();
            if sent.total() > ours + lost {
                errors.push(CounterMismatch::NotArrived {
                    endpoint,
                    ours,
                    portals: sent.total(),
                    lost,
                });
            }

            let received = portal.received[endpoint];
            if received < sent.total() || received > ours + lost {
                errors.push(CounterMismatch::Received {
                    endpoint,
                    received,
                    at_least: sent.total(),
                    at_most: ours + lost,
                });
            }
        }
        errors
    }
}

impl EndpointCounters {
    /// The number of finished requests in `class`.
    pub fn of(&self, class: Class) -> u64 {
        self.count(|outcome| outcome.class() == class)
    }

    /// The number of successful requests.
    pub fn successes(&self) -> u64 {
        self.count(Outcome::is_success)
    }

    pub fn in_flight(&self) -> u64 {
        self.started.saturating_sub(self.ended.total())
    }

    fn portal_responses(&self) -> u64 {
        self.count(Outcome::is_portal_response)
    }

    fn max_lost_responses(&self) -> u64 {
        self.count(Outcome::may_be_lost_response)
    }

    fn count(&self, predicate: impl Fn(Outcome) -> bool) -> u64 {
        let matching = self
            .ended
            .counted()
            .filter(|(outcome, _)| predicate(*outcome));
        matching.map(|(_, count)| count).sum()
    }

    /// Resets the counters without freeing their memory.
    pub(crate) fn clear(&mut self) {
        self.planned = 0;
        self.dropped = 0;
        self.started = 0;
        self.ended.iter_mut().for_each(|(_, count)| *count = 0);
    }

    fn add(&mut self, other: &EndpointCounters) {
        self.planned += other.planned;
        self.dropped += other.dropped;
        self.started += other.started;
        self.ended.add(&other.ended);
    }
}

impl PortalCounters {
    /// Adds the counters of another portal, or of this portal after a restart.
    pub fn add(&mut self, other: &PortalCounters) {
        for (name, count) in &other.struck {
            *self.struck.entry(name.clone()).or_default() += count;
        }
        self.received.add(&other.received);
        self.answered.add_with(&other.answered, ByLabel::add);
    }
}

#[cfg(test)]
mod tests {
    use protocol::problem::ProblemCode;

    use super::*;

    const REPLAYED: Outcome = Outcome::Problem(ProblemCode::Replayed);

    /// Builds consistent counters for the sync endpoint, with these outcomes and one dropped
    /// request.
    fn sync_counters(outcomes: &[(Outcome, u64)]) -> RequestCounters {
        let mut counters = RequestCounters::default();
        counters.planned(Endpoint::Sync);
        counters.dropped(Endpoint::Sync);
        for (outcome, count) in outcomes {
            for _ in 0..*count {
                counters.planned(Endpoint::Sync);
                counters.started(Endpoint::Sync);
                counters.ended(Endpoint::Sync, *outcome);
            }
        }
        counters
    }

    fn portal(received: u64, responses: &[(Outcome, u64)]) -> PortalCounters {
        let mut portal = PortalCounters::default();
        portal.received[Endpoint::Sync] = received;
        portal.answered[Endpoint::Sync] = responses.iter().copied().collect();
        portal
    }

    // Every started request finishes exactly once.
    // See https://github.com/wg/wrk/issues/280
    #[test]
    fn check_reports_inconsistent_counters() {
        let consistent = sync_counters(&[
            (Outcome::Ok, 3),
            (REPLAYED, 2),
            (Outcome::TimedOutAnswer, 1),
        ]);
        assert_eq!(consistent.check(), []);
        assert_eq!(consistent.total().successes(), 3);
        assert_eq!(consistent.endpoint(Endpoint::Sync).of(Class::Answered), 5);

        let mut vanished = consistent.clone();
        vanished.planned(Endpoint::Enroll);
        let mut unfinished = consistent.clone();
        unfinished.planned(Endpoint::Sync);
        unfinished.started(Endpoint::Sync);
        assert_eq!(unfinished.endpoint(Endpoint::Sync).in_flight(), 1);
        let mut twice = consistent;
        twice.ended(Endpoint::Sync, Outcome::Ok);
        let rows = [
            (vanished, "enroll: 1 planned, but 0 started and 0 dropped"),
            (
                unfinished,
                "sync: 7 started, but 5 answered, 0 failed in transport, 1 timed out and 0 aborted",
            ),
            (
                twice,
                "sync: 6 started, but 6 answered, 0 failed in transport, 1 timed out and 0 aborted",
            ),
        ];
        for (counters, text) in rows {
            let errors: Vec<String> = counters.check().iter().map(ToString::to_string).collect();
            assert_eq!(errors, [text]);
        }
    }

    // The counters match the portal's, except for responses that can have been
    // lost.
    // See https://github.com/giltene/wrk2/issues/56
    // See https://github.com/wg/wrk/issues/280
    // See https://github.com/locustio/locust/issues/2708
    #[test]
    fn counters_match_portal_within_possible_losses() {
        let ok = Outcome::Ok;
        // (generator's outcomes, requests received, responses sent, expected error prefixes)
        type Row<'a> = (
            &'a [(Outcome, u64)],
            u64,
            &'a [(Outcome, u64)],
            &'a [&'a str],
        );
        let rows: &[Row<'_>] = &[
            (&[(ok, 5), (REPLAYED, 1)], 6, &[(ok, 5), (REPLAYED, 1)], &[]),
            // The portal counted a response that was lost to a reset.
            (&[(ok, 5), (Outcome::Reset, 1)], 6, &[(ok, 6)], &[]),
            // The reset happened before the portal read the request.
            (&[(ok, 5), (Outcome::Reset, 1)], 5, &[(ok, 5)], &[]),
            // The portal received the request but stopped before it responded.
            (&[(ok, 5), (Outcome::TimedOutAnswer, 1)], 6, &[(ok, 5)], &[]),
            // A refused connection cannot hide a response.
            (
                &[(ok, 5), (Outcome::ConnectRefused, 1)],
                6,
                &[(ok, 6)],
                &[
                    "sync: the portal sent 6 responses and 5 arrived, but at most 0 can",
                    "sync: the portal received 6 requests; the generator counted between 6 and 5",
                ],
            ),
            (
                &[(ok, 5)],
                5,
                &[(ok, 4), (REPLAYED, 1)],
                &["sync: received 5 `ok` responses, but the portal sent only 4"],
            ),
            (
                &[(ok, 5)],
                4,
                &[(ok, 5)],
                &["sync: the portal received 4 requests"],
            ),
            (
                &[(ok, 5)],
                7,
                &[(ok, 5)],
                &["sync: the portal received 7 requests"],
            ),
            // A proxy's response is not counted as the portal's.
            (&[(ok, 5), (Outcome::Status5xx, 2)], 5, &[(ok, 5)], &[]),
        ];
        for (outcomes, received, answered, prefixes) in rows {
            let errors: Vec<String> = sync_counters(outcomes)
                .check_against(&portal(*received, answered))
                .iter()
                .map(ToString::to_string)
                .collect();
            assert_eq!(errors.len(), prefixes.len(), "{outcomes:?}: {errors:?}");
            for (error, prefix) in errors.iter().zip(*prefixes) {
                assert!(error.starts_with(prefix), "{error}");
            }
        }
    }

    #[test]
    fn only_failures_after_sending_can_hide_a_response() {
        let before_sending = [
            Outcome::Dns,
            Outcome::ConnectRefused,
            Outcome::ConnectOther,
            Outcome::ClientPorts,
            Outcome::ClientFiles,
            Outcome::Tls,
            Outcome::TimedOutConnect,
        ];
        for outcome in Outcome::ALL.into_iter().filter(|o| !o.is_portal_response()) {
            let counters = sync_counters(&[(Outcome::Ok, 5), (outcome, 1)]);
            let errors = counters.check_against(&portal(6, &[(Outcome::Ok, 6)]));
            assert_eq!(
                errors.is_empty(),
                !before_sending.contains(&outcome),
                "{outcome}"
            );
        }
    }

    #[test]
    fn portal_counters_add_across_restarts() {
        let mut both = portal(6, &[(Outcome::Ok, 5), (REPLAYED, 1)]);
        both.add(&portal(2, &[(Outcome::Ok, 2)]));
        assert_eq!(both, portal(8, &[(Outcome::Ok, 7), (REPLAYED, 1)]));
    }

    #[test]
    fn serializes_counters_by_endpoint() {
        let counters = sync_counters(&[(Outcome::Ok, 3), (REPLAYED, 2)]);
        let text = serde_json::to_string(&counters).unwrap();
        assert_eq!(
            text,
            r#"{"sync":{"planned":6,"dropped":1,"started":5,"ended":{"ok":3,"replayed":2}}}"#
        );
        assert_eq!(
            serde_json::from_str::<RequestCounters>(&text).unwrap(),
            counters
        );
    }
}
