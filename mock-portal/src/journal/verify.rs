//! How many requests there were, held against how many there should be.
//!
//! A journal that has forgotten cannot say that there were no more: whatever needs that is not so, and says what to do.

use std::fmt;

use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;

use super::matching::Unlike;
use super::{Entry, Journal, Line, Match, Ring};

/// How many entries are shown beside a number.
const SHOWN: usize = 5;

/// The requests that match a filter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Found {
    /// How many there are.
    pub count: u64,
    /// Up to five matches, newest first; after a wait, the awaited request.
    pub matches: Vec<Line>,
    /// On failure, up to five requests that match all conditions but one, newest first.
    pub nearest: Vec<Miss>,
    /// Evicted requests that might have matched.
    pub forgotten: Option<Forgotten>,
}

/// A request that fulfils all conditions but one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Miss {
    /// The condition that it does not fulfil.
    pub condition: &'static str,
    /// The actual value, if any.
    pub came: Option<String>,
    /// The request.
    pub entry: Line,
}

/// Evicted entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Forgotten {
    /// The count.
    pub count: u64,
    /// The time of the first.
    pub from: Timestamp,
    /// The time of the last. The journal is complete after it.
    pub to: Timestamp,
    /// The number of the last of them.
    pub last: u64,
}

impl Forgotten {
    /// One, with its number and its time.
    pub(super) fn one(number: u64, at: Timestamp) -> Self {
        Self {
            count: 1,
            from: at,
            to: at,
            last: number,
        }
    }

    /// Both together.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            from: self.from.min(other.from),
            to: self.to.max(other.to),
            last: self.last.max(other.last),
        }
    }
}

/// How many requests there should be. Written as a person says it: `exactly 1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expected {
    /// The minimum number of matches.
    pub at_least: u64,
    /// Not more, if that matters.
    pub at_most: Option<u64>,
}

impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.at_least, self.at_most) {
            (least, Some(most)) if least == most => write!(f, "exactly {most}"),
            (0, Some(most)) => write!(f, "at most {most}"),
            (least, Some(most)) => write!(f, "{least} to {most}"),
            (least, None) => write!(f, "at least {least}"),
        }
    }
}

/// There were not as many requests as there should be, or nobody can say so.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotSo {
    /// What was expected, and what there was.
    pub detail: String,
    /// Where to look, or what to do.
    pub hint: String,
    /// What there was, in full.
    pub found: Box<Found>,
}

impl Expected {
    /// Holds what was found against it.
    ///
    /// # Errors
    /// It is not so, or entries that would decide it are forgotten.
    pub fn judge(self, found: Found) -> Result<Found, NotSo> {
        let came = match found.count {
            0 => "no request matches".to_owned(),
            1 => "1 request matches".to_owned(),
            count => format!("{count} requests match"),
        };
        let said = format!("{came}, and {self} was expected");
        let too_few = found.count < self.at_least;
        let (detail, hint) = if self.at_most.is_some_and(|most| found.count > most) {
            (said, "`matches` has the newest of them".to_owned())
        } else if let Some(Forgotten {
            count, from, to, ..
        }) = found.forgotten
            && (too_few || self.at_most.is_some_and(|most| found.count + count > most))
        {
            let why =
                format!("{said}; {count} more that may match were dropped, from {from} to {to}");
            let hint =
                "start the portal with a larger --journal, or call POST /reset before the test";
            (why, hint.to_owned())
        } else if too_few {
            let hint = match found.nearest.first() {
                None => "no similar request; GET /journal lists all requests".to_owned(),
                Some(miss) => format!(
                    "request {} is the nearest: its {} is {}",
                    miss.entry.sequence,
                    miss.condition,
                    miss.came.as_deref().unwrap_or("unknown"),
                ),
            };
            (said, hint)
        } else {
            return Ok(Found {
                nearest: Vec::new(),
                ..found
            });
        };
        Err(NotSo {
            detail,
            hint,
            found: Box::new(found),
        })
    }
}

impl Journal {
    /// Looks for the requests that are meant, among those with a number above `since`.
    pub fn find(&self, matching: &Match, since: u64) -> Found {
        let mut count = 0;
        let mut matches: Vec<(u64, Entry)> = Vec::new();
        let mut nearest: Vec<(Unlike<'static>, u64, Entry)> = Vec::new();
        let ring = self.ring();
        for (number, entry) in ring.after(since).rev() {
            let mut unlike = matching.unlike(entry);
            match (unlike.next(), unlike.next()) {
                (None, _) => {
                    count += 1;
                    if matches.len() < SHOWN {
                        matches.push((number, entry.clone()));
                    }
                }
                (Some(only), None) if nearest.len() < SHOWN => {
                    nearest.push((only.into_owned(), number, entry.clone()));
                }
                (Some(_), _) => {}
            }
        }
        let forgotten = ring.forgotten_of(matching, since);
        drop(ring);
        let line = |(number, entry)| self.line(number, entry, false);
        Found {
            count,
            matches: matches.into_iter().map(line).collect(),
            nearest: nearest
                .into_iter()
                .map(|(unlike, number, entry)| Miss {
                    condition: unlike.condition,
                    came: unlike.came.map(Into::into),
                    entry: line((number, entry)),
                })
                .collect(),
            forgotten,
        }
    }
}

impl Ring {
    /// Requests with a number above `since` that may have been meant and are no longer there.
    pub(super) fn forgotten_of(&self, matching: &Match, since: u64) -> Option<Forgotten> {
        let may_be_meant = self
            .forgotten
            .iter()
            .filter(|(kind, forgotten)| forgotten.last > since && matching.may_take(**kind));
        may_be_meant
            .map(|(_, forgotten)| Forgotten {
                count: forgotten.count.min(forgotten.last - since),
                ..*forgotten
            })
            .reduce(Forgotten::and)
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

    /// A journal with room for so many, after a rotation of `a` and then so many syncs of `b`.
    fn rotated(room: usize, syncs: usize) -> Journal {
        let journal = Journal::new(Capacity::of(room));
        journal.push(entry("a", Endpoint::RotateKey, None, "{}"));
        for _ in 0..syncs {
            journal.push(entry("b", Endpoint::Sync, None, "{}"));
        }
        journal
    }

    const EXACTLY_1: Expected = Expected {
        at_least: 1,
        at_most: Some(1),
    };

    #[test]
    fn a_number_is_held_against_what_is_expected() {
        let journal = rotated(10, 2);
        let syncs = matching(json!({"endpoint": "sync"}));
        for (at_least, at_most, is_so, says) in [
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
            let expected = Expected { at_least, at_most };
            match expected.judge(journal.find(&syncs, 0)) {
                Ok(found) => assert!(is_so && found.count == 2, "{expected}: {found:?}"),
                Err(why) => assert_eq!((why.detail.as_str(), is_so), (says, false), "{expected}"),
            }
        }
    }

    #[test]
    fn the_nearest_are_told_with_what_is_not_so_about_them() {
        let journal = rotated(10, 7);
        let skewed = Some(ProblemCode::ClockSkew);
        journal.push(entry("b", Endpoint::RotateKey, skewed, "{}"));
        let meant = matching(json!({"agent": "b", "endpoint": "rotate-key", "code": "ok"}));
        let why = EXACTLY_1.judge(journal.find(&meant, 0)).unwrap_err();
        let nearest = why.found.nearest.iter();
        let nearest: Vec<_> = nearest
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
            "five, the newest first"
        );
        assert!(
            why.hint
                .contains("request 9 is the nearest: its code is clock_skew"),
            "{why:?}"
        );
    }

    #[test]
    fn a_journal_that_forgot_what_counts_says_so_and_never_yes() {
        let rotation = matching(json!({"agent": "a", "endpoint": "rotate-key"}));
        // Only syncs made room: whoever asks for rotations is not concerned.
        let journal = Journal::new(Capacity::of(3));
        for _ in 0..5 {
            journal.push(entry("b", Endpoint::Sync, None, "{}"));
        }
        journal.push(entry("a", Endpoint::RotateKey, None, "{}"));
        assert_eq!(
            EXACTLY_1.judge(journal.find(&rotation, 0)).unwrap().count,
            1
        );

        // The rotation itself made room: nobody can say that there was none, or no other.
        let journal = rotated(3, 3);
        let none = Expected {
            at_least: 0,
            at_most: Some(0),
        };
        for expected in [none, EXACTLY_1] {
            let why = expected.judge(journal.find(&rotation, 0)).unwrap_err();
            assert!(
                why.detail.contains("1 more that may match were dropped"),
                "{why:?}"
            );
            assert!(
                why.hint.contains("--journal") && why.hint.contains("/reset"),
                "{why:?}"
            );
        }
        journal.push(entry("a", Endpoint::RotateKey, None, "{}"));
        EXACTLY_1.judge(journal.find(&rotation, 0)).unwrap_err();
        // With the one that is forgotten there were two at most.
        let at_most_2 = Expected {
            at_least: 0,
            at_most: Some(2),
        };
        at_most_2.judge(journal.find(&rotation, 0)).unwrap();
        // What is there is there.
        let at_least = Expected {
            at_least: 1,
            at_most: None,
        };
        at_least.judge(journal.find(&rotation, 0)).unwrap();

        journal.clear();
        none.judge(journal.find(&rotation, 0)).unwrap();
    }
}
