//! Compares the number of matching requests with an expected count.
//!
//! Requests in flight count. If evicted entries or the outcome of a request in flight could change
//! the result, the verification fails and the error explains how to avoid that.

use std::fmt;
use std::sync::MutexGuard;
use std::time::Duration;

use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::flight::{IN_FLIGHT, OpenEntry};
use super::matching::Mismatch;
use super::{Entry, Journal, Line, Match, Ring};

/// The maximum number of sample entries in a result.
const SAMPLES_MAX: usize = 5;
/// How long a verification waits for requests in flight whose outcome could change its result.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(5);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The requests that match a filter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Found")]
pub struct MatchResult {
    /// The number of matches.
    pub count: u64,
    /// Up to five matches, newest first; after a wait, the awaited request.
    pub matches: Vec<Line>,
    /// On failure, up to five requests that match all conditions but one, newest first.
    pub nearest: Vec<NearMiss>,
    /// Evicted requests that might have matched.
    pub forgotten: Option<EvictedEntries>,
}

/// A request that meets all conditions but one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Miss")]
pub struct NearMiss {
    /// The condition that it does not meet.
    pub condition: &'static str,
    /// The actual value, if any.
    pub came: Option<String>,
    /// The request.
    pub entry: Line,
}

/// The data of a [`NearMiss`], as copied while the journal is locked.
struct UnredactedMiss {
    mismatch: Mismatch<'static>,
    number: u64,
    entry: Entry,
}

/// Evicted entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Forgotten")]
pub struct EvictedEntries {
    /// The count.
    pub count: u64,
    /// The time of the first.
    pub from: Timestamp,
    /// The time of the last. The journal is complete after it.
    pub to: Timestamp,
    /// The sequence number of the last.
    pub last: u64,
}

impl EvictedEntries {
    /// Describes a single evicted entry.
    pub(super) fn single(number: u64, at: Timestamp) -> Self {
        Self {
            count: 1,
            from: at,
            to: at,
            last: number,
        }
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            from: self.from.min(other.from),
            to: self.to.max(other.to),
            last: self.last.max(other.last),
        }
    }
}

/// The expected number of requests. Displayed as, for example, `exactly 1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpectedCount {
    /// The minimum number of matches.
    pub at_least: u64,
    /// The maximum number of matches, if any.
    pub at_most: Option<u64>,
}

impl fmt::Display for ExpectedCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.at_least, self.at_most) {
            (min, Some(max)) if min == max => write!(f, "exactly {max}"),
            (0, Some(max)) => write!(f, "at most {max}"),
            (min, Some(max)) => write!(f, "{min} to {max}"),
            (min, None) => write!(f, "at least {min}"),
        }
    }
}

/// The number of matching requests is not as expected, or cannot be determined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerificationError {
    /// States the expected and the actual count.
    pub detail: String,
    /// Suggests a next step.
    pub hint: String,
    /// The full search result.
    pub found: Box<MatchResult>,
}

impl VerificationError {
    pub(super) fn cleared() -> Self {
        Self {
            detail: "the journal was cleared during the wait".to_owned(),
            hint: "the portal was reset or is shutting down; wait again".to_owned(),
            found: Box::default(),
        }
    }
}

impl ExpectedCount {
    /// Compares a search result with this expectation.
    ///
    /// # Errors
    /// Fails if the count is out of range, or if evicted entries could change the result.
    pub(crate) fn evaluate(self, result: MatchResult) -> Result<MatchResult, VerificationError> {
        let actual = match result.count {
            0 => "no request matches".to_owned(),
            1 => "1 request matches".to_owned(),
            count => format!("{count} requests match"),
        };
        let summary = format!("{actual}, and {self} was expected");

        let too_few = result.count < self.at_least;
        let (detail, hint) = if self.at_most.is_some_and(|max| result.count > max) {
            (summary, "`matches` has the newest of them".to_owned())
        } else if let Some(EvictedEntries {
            count, from, to, ..
        }) = result.forgotten
            && (too_few || self.at_most.is_some_and(|max| result.count + count > max))
        {
            let detail =
                format!("{summary}; {count} more that may match were dropped, from {from} to {to}");
            let hint =
                "start the portal with a larger --journal, or call POST /reset before the test";
            (detail, hint.to_owned())
        } else if too_few {
            let hint = match result.nearest.first() {
                None => {
                    "no similar request; `mock-portal journal` or GET /journal lists all requests"
                        .to_owned()
                }
                Some(miss) => format!(
                    "{} is the nearest: its {} is {}",
                    if miss.entry.is_in_flight() {
                        "a request in flight".to_owned()
                    } else {
                        format!("request {}", miss.entry.sequence)
                    },
                    miss.condition,
                    miss.came.as_deref().unwrap_or("unknown"),
                ),
            };
            (summary, hint)
        } else {
            return Ok(MatchResult {
                nearest: Vec::new(),
                ..result
            });
        };

        Err(VerificationError {
            detail,
            hint,
            found: Box::new(result),
        })
    }
}

impl Journal {
    /// Checks the number of matching requests. If requests that are in flight now could exceed the
    /// maximum by their outcome, waits a few seconds for them to end.
    pub(crate) async fn verify(
        &self,
        matching: &Match,
        expected: ExpectedCount,
    ) -> Result<MatchResult, VerificationError> {
        let deadline = Instant::now() + SETTLE_TIME_MAX;
        let (last_id, clears) = {
            let ring = self.ring();
            (ring.last_id, ring.clears)
        };
        loop {
            let (undecided, result) = {
                let ring = self.ring();
                if ring.clears != clears {
                    return Err(VerificationError::cleared());
                }
                let open = ring.open.range(..=last_id);
                let undecided = open.filter(|(_, open)| matching.is_undecided(&open.entry));
                (
                    undecided.count() as u64,
                    self.find_in(ring, matching, 0, |_, _| true),
                )
            };
            let result = expected.evaluate(result)?;
            let possible = result.count + result.forgotten.map_or(0, |it| it.count) + undecided;
            if expected.at_most.is_none_or(|max| possible <= max) {
                return Ok(result);
            }
            if Instant::now() >= deadline {
                return Err(VerificationError {
                    detail: format!(
                        "{expected} was expected, but {undecided} in flight may still match in addition to the {} found",
                        result.count
                    ),
                    hint: "verify again after they have ended, or clear the fault that holds them"
                        .to_owned(),
                    found: Box::new(result),
                });
            }
            sleep_until(deadline.min(Instant::now() + SETTLE_POLL_INTERVAL)).await;
        }
    }

    /// Finds the matching requests after sequence number `since`, including those in flight that
    /// arrived after it.
    pub fn find(&self, matching: &Match, since: u64) -> MatchResult {
        self.find_in(self.ring(), matching, since, |_, open| {
            open.preceded_by >= since
        })
    }

    /// `counts` selects the requests in flight, given their IDs and entries.
    pub(super) fn find_in(
        &self,
        ring: MutexGuard<'_, Ring>,
        matching: &Match,
        since: u64,
        counts: impl Fn(u64, &OpenEntry) -> bool,
    ) -> MatchResult {
        let mut count = 0;
        let mut matches: Vec<(u64, Entry)> = Vec::new();
        let mut nearest: Vec<UnredactedMiss> = Vec::new();

        let open = ring.open.iter().filter(|(id, open)| counts(**id, open));
        let open = open.map(|(_, open)| (IN_FLIGHT, &open.entry, Some(open)));
        let ended = ring
            .after(since)
            .map(|(number, entry)| (number, entry, None));
        for (number, entry, open) in ended.chain(open).rev() {
            let copy = || open.map_or_else(|| entry.clone(), |open| open.snapshot().1);
            let mut mismatches = matching.mismatches(entry);
            match (mismatches.next(), mismatches.next()) {
                (None, _) => {
                    count += 1;
                    if matches.len() < SAMPLES_MAX {
                        matches.push((number, copy()));
                    }
                }
                (Some(only), None) if nearest.len() < SAMPLES_MAX => {
                    nearest.push(UnredactedMiss {
                        mismatch: only.into_owned(),
                        number,
                        entry: copy(),
                    });
                }
                (Some(_), _) => {}
            }
        }

        let evicted = ring.evicted_matches(matching, since);
        drop(ring);

        let line = |(number, entry)| self.line(number, entry, false);
        MatchResult {
            count,
            matches: matches.into_iter().map(line).collect(),
            nearest: nearest
                .into_iter()
                .map(|miss| NearMiss {
                    condition: miss.mismatch.condition,
                    came: miss.mismatch.actual.map(Into::into),
                    entry: line((miss.number, miss.entry)),
                })
                .collect(),
            forgotten: evicted,
        }
    }
}

impl Ring {
    /// Summarizes the evicted requests after `since` that may have matched.
    pub(super) fn evicted_matches(&self, matching: &Match, since: u64) -> Option<EvictedEntries> {
        let candidates = self
            .evicted
            .iter()
            .filter(|(kind, evicted)| evicted.last > since && matching.may_match(**kind));
        candidates
            .map(|(_, evicted)| EvictedEntries {
                count: evicted.count.min(evicted.last - since),
                ..*evicted
            })
            .reduce(EvictedEntries::merge)
    }
}

#[cfg(test)]
mod tests {
    use protocol::endpoint::Endpoint;
    use protocol::problem::ProblemCode;
    use serde_json::json;

    use super::*;
    use crate::journal::Capacity;
    use crate::journal::tests::{entry, matching};

    /// Builds a journal with one key rotation by `a`, followed by `syncs` syncs by `b`.
    fn journal_with_rotation(capacity: usize, syncs: usize) -> Journal {
        let journal = Journal::new(Capacity::of(capacity));
        journal.push(entry("a", Endpoint::RotateKey, None, "{}"));
        for _ in 0..syncs {
            journal.push(entry("b", Endpoint::Sync, None, "{}"));
        }
        journal
    }

    const EXACTLY_1: ExpectedCount = ExpectedCount {
        at_least: 1,
        at_most: Some(1),
    };

    #[test]
    fn compares_count_with_expectation() {
        let journal = journal_with_rotation(10, 2);
        let syncs = matching(json!({"endpoint": "sync"}));
        for (at_least, at_most, should_pass, expected_detail) in [
            (2, Some(2), true, ""),
            (1, None, true, ""),
            (0, Some(2), true, ""),
            (
                1,
                Some(1),
                false,
                "2 requests match, and exactly 1 was expected",
            ),
            (
                0,
                Some(1),
                false,
                "2 requests match, and at most 1 was expected",
            ),
            (
                3,
                None,
                false,
                "2 requests match, and at least 3 was expected",
            ),
            (
                3,
                Some(4),
                false,
                "2 requests match, and 3 to 4 was expected",
            ),
        ] {
            let expected = ExpectedCount { at_least, at_most };
            match expected.evaluate(journal.find(&syncs, 0)) {
                Ok(result) => assert!(should_pass && result.count == 2, "{expected}: {result:?}"),
                Err(error) => assert_eq!(
                    (error.detail.as_str(), should_pass),
                    (expected_detail, false),
                    "{expected}"
                ),
            }
        }
    }

    #[test]
    fn reports_near_misses_with_failed_condition() {
        let journal = journal_with_rotation(10, 7);
        let skewed = Some(ProblemCode::ClockSkew);
        journal.push(entry("b", Endpoint::RotateKey, skewed, "{}"));
        let filter = matching(json!({"agent": "b", "endpoint": "rotate-key", "code": "ok"}));
        let error = EXACTLY_1.evaluate(journal.find(&filter, 0)).unwrap_err();
        let nearest: Vec<_> = error
            .found
            .nearest
            .iter()
            .map(|miss| (miss.entry.sequence, miss.condition, miss.came.as_deref()))
            .collect();
        let sync = |number| (number, "endpoint", Some("sync"));
        assert_eq!(
            nearest,
            [
                (9, "code", Some("clock_skew")),
                sync(8),
                sync(7),
                sync(6),
                sync(5)
            ],
            "five entries, newest first"
        );
        assert!(
            error
                .hint
                .contains("request 9 is the nearest: its code is clock_skew"),
            "{error:?}"
        );
    }

    #[test]
    fn fails_when_evicted_entries_could_change_result() {
        let rotation = matching(json!({"agent": "a", "endpoint": "rotate-key"}));
        // Only syncs were evicted, which does not affect a filter for rotations.
        let journal = Journal::new(Capacity::of(3));
        for _ in 0..5 {
            journal.push(entry("b", Endpoint::Sync, None, "{}"));
        }
        journal.push(entry("a", Endpoint::RotateKey, None, "{}"));
        assert_eq!(
            EXACTLY_1
                .evaluate(journal.find(&rotation, 0))
                .unwrap()
                .count,
            1
        );

        // The rotation itself was evicted, so neither "none" nor "exactly one" can be verified.
        let journal = journal_with_rotation(3, 3);
        let none = ExpectedCount {
            at_least: 0,
            at_most: Some(0),
        };
        for expected in [none, EXACTLY_1] {
            let error = expected.evaluate(journal.find(&rotation, 0)).unwrap_err();
            assert!(
                error.detail.contains("1 more that may match were dropped"),
                "{error:?}"
            );
            assert!(
                error.hint.contains("--journal") && error.hint.contains("/reset"),
                "{error:?}"
            );
        }
        journal.push(entry("a", Endpoint::RotateKey, None, "{}"));
        EXACTLY_1.evaluate(journal.find(&rotation, 0)).unwrap_err();
        // Including the evicted rotation, there were at most two.
        let at_most_2 = ExpectedCount {
            at_least: 0,
            at_most: Some(2),
        };
        at_most_2.evaluate(journal.find(&rotation, 0)).unwrap();
        // The stored entries are enough to prove a lower bound.
        let at_least = ExpectedCount {
            at_least: 1,
            at_most: None,
        };
        at_least.evaluate(journal.find(&rotation, 0)).unwrap();

        journal.clear();
        none.evaluate(journal.find(&rotation, 0)).unwrap();
    }
}
