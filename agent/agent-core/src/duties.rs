//! Decides when a recurring duty is a condition, from the outcomes of its attempts (FAIL-8).
//!
//! The cause does not matter, so a failure that nobody foresaw is reported too. A duty is reported
//! if it keeps failing, fails most of the time, or hangs. One success ends an outage, and one
//! failure after it starts nothing. A duty that has relapsed stays reported until it mostly
//! succeeds, so that its condition does not come and go.
//!
//! A duty has relapsed if it fails twice in a row after a success, and in five of its last eight
//! attempts. It recovers once fewer than four of the last eight have failed. A restarted agent
//! counts from zero.

use std::fmt;

use protocol::text::printable;

use crate::limits::Limits;
use crate::time::Monotonic;

/// The consecutive failures at which a duty keeps failing.
const FAILURES_IN_A_ROW: u32 = 3;
/// The failures among the last eight attempts at which a duty fails most of the time.
const MOST_FAILURES: u32 = 5;
/// The failures among the last eight attempts below which such a duty has recovered.
const RECOVERED_BELOW: u32 = 4;
const ERROR_CHARS_MAX: usize = 700;

/// The duties that have failed recently or are taking long. Without any, it is one null pointer.
#[derive(Debug)]
pub struct Duties<D> {
    histories: Option<Box<Histories<D>>>,
}

#[derive(Debug)]
struct Histories<D> {
    entries: Vec<(D, History)>,
}

#[derive(Debug, Default)]
struct History {
    /// One bit for each of the last eight attempts, set for a failure. The lowest is the latest.
    failures: u8,
    last_error: String,
    failed_at: Monotonic,
    /// The start of an attempt that has not ended.
    running_since: Option<Monotonic>,
    trend: Trend,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Trend {
    #[default]
    Unremarkable,
    Failing,
    /// It has failed again after a success.
    Relapsed,
}

/// Why a duty is a condition. Its text continues a sentence whose subject is the duty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DutyProblem<'a> {
    KeepsFailing { last_error: &'a str },
    FailsOften { last_error: &'a str },
    Hangs { seconds: u64 },
}

impl fmt::Display for DutyProblem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KeepsFailing { last_error } => {
                write!(f, "keeps failing; last error: {last_error}")
            }
            Self::FailsOften { last_error } => {
                write!(
                    f,
                    "fails in at least half of its attempts; last error: {last_error}"
                )
            }
            Self::Hangs { seconds } => write!(f, "has not finished after {seconds} s"),
        }
    }
}

impl History {
    fn hangs(&self, now: Monotonic, limits: &Limits) -> bool {
        self.running_since
            .is_some_and(|since| since.plus_ms(limits.reapply_interval_ms) <= now)
    }

    /// No duty waits longer than the reapply interval for its next attempt, so one that has not
    /// failed for longer is no longer due.
    fn is_current(&self, now: Monotonic, limits: &Limits) -> bool {
        let memory_ms = limits.reapply_interval_ms + limits.backoff_ms_max;
        let has_failed_recently = self.failures != 0 && now < self.failed_at.plus_ms(memory_ms);
        has_failed_recently || self.running_since.is_some()
    }

    fn problem(&self, now: Monotonic, limits: &Limits) -> Option<DutyProblem<'_>> {
        let last_error = &self.last_error;
        match self.trend {
            Trend::Relapsed if self.failures.trailing_ones() < FAILURES_IN_A_ROW => {
                Some(DutyProblem::FailsOften { last_error })
            }
            Trend::Failing | Trend::Relapsed => Some(DutyProblem::KeepsFailing { last_error }),
            Trend::Unremarkable => self.hangs(now, limits).then_some(DutyProblem::Hangs {
                seconds: limits.reapply_interval_ms / 1_000,
            }),
        }
    }
}

impl<D> Default for Duties<D> {
    fn default() -> Self {
        Self { histories: None }
    }
}

impl<D: Copy + Eq> Duties<D> {
    /// Records a failed attempt.
    pub fn fail(&mut self, duty: D, error: &str, now: Monotonic, limits: &Limits) {
        self.expire(now, limits);
        let history = self.find_or_insert(duty);
        let has_hung = history.hangs(now, limits);
        history.running_since = None;
        history.failures = history.failures << 1 | 1;
        history.failed_at = now;
        history.last_error = printable(&format!("{error:.ERROR_CHARS_MAX$}"));

        let in_a_row = history.failures.trailing_ones();
        let total = history.failures.count_ones();
        if total >= MOST_FAILURES && in_a_row > 1 && in_a_row < total {
            history.trend = Trend::Relapsed;
        } else if history.trend == Trend::Unremarkable
            && (in_a_row >= FAILURES_IN_A_ROW || has_hung)
        {
            history.trend = Trend::Failing;
        }
    }

    /// Records a successful attempt.
    pub fn succeed(&mut self, duty: D) {
        let Some(history) = self.find(duty) else {
            return;
        };
        history.running_since = None;
        history.failures <<= 1;
        if history.trend != Trend::Relapsed || history.failures.count_ones() < RECOVERED_BELOW {
            history.trend = Trend::Unremarkable;
        }
        self.retain_histories(|_, history| {
            history.failures != 0 || history.running_since.is_some()
        });
    }

    /// Notes that an attempt has not ended yet. The earliest start counts.
    pub(crate) fn keep_running(&mut self, duty: D, since: Monotonic) {
        self.find_or_insert(duty).running_since.get_or_insert(since);
    }

    /// Notes that no attempt is in progress, without counting an outcome.
    pub(crate) fn stop_running(&mut self, duty: D) {
        if let Some(history) = self.find(duty) {
            history.running_since = None;
        }
    }

    /// Forgets the duties that are no longer due.
    pub(crate) fn retain(&mut self, mut is_due: impl FnMut(D) -> bool) {
        self.retain_histories(|duty, _| is_due(duty));
    }

    /// Forgets the duties whose last failure is long ago.
    pub fn expire(&mut self, now: Monotonic, limits: &Limits) {
        self.retain_histories(|_, history| history.is_current(now, limits));
    }

    /// Whether the duty is a condition, and its last attempt has failed.
    pub(crate) fn is_failing(&self, duty: D) -> bool {
        self.histories().iter().any(|(known, history)| {
            *known == duty && history.trend != Trend::Unremarkable && history.failures & 1 == 1
        })
    }

    /// The duties that are conditions.
    pub fn problems(
        &self,
        now: Monotonic,
        limits: &Limits,
    ) -> impl Iterator<Item = (D, DutyProblem<'_>)> {
        self.histories()
            .iter()
            .filter_map(move |(duty, history)| Some((*duty, history.problem(now, limits)?)))
    }

    fn histories(&self) -> &[(D, History)] {
        self.histories
            .as_deref()
            .map_or(&[], |histories| &histories.entries)
    }

    fn find(&mut self, duty: D) -> Option<&mut History> {
        let histories = &mut self.histories.as_deref_mut()?.entries;
        let (_, history) = histories.iter_mut().find(|(known, _)| *known == duty)?;
        Some(history)
    }

    fn find_or_insert(&mut self, duty: D) -> &mut History {
        let Histories { entries: histories } = &mut **self.histories.get_or_insert_with(|| {
            Box::new(Histories {
                entries: Vec::new(),
            })
        });
        let position = histories.iter().position(|(known, _)| *known == duty);
        let index = position.unwrap_or_else(|| {
            histories.push((duty, History::default()));
            histories.len() - 1
        });
        let (_, history) = &mut histories[index];
        history
    }

    fn retain_histories(&mut self, mut keeps: impl FnMut(D, &History) -> bool) {
        if let Some(histories) = &mut self.histories {
            histories
                .entries
                .retain(|(duty, history)| keeps(*duty, history));
        }
        self.histories
            .take_if(|histories| histories.entries.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: &Limits = &Limits::REAL;

    fn minute(minute: u64) -> Monotonic {
        Monotonic::from_ms(minute * 60_000)
    }

    fn text(duties: &Duties<()>, now: Monotonic) -> Option<String> {
        let (_, problem) = duties.problems(now, LIMITS).next()?;
        Some(problem.to_string())
    }

    /// One attempt per minute, of which `x` fails. Returns `!` for each after which the duty is a
    /// condition.
    fn reported(attempts: &str) -> String {
        let mut duties = Duties::default();
        let attempt = |(number, outcome)| {
            let now = minute(number);
            if outcome == 'x' {
                duties.fail((), "no space", now, LIMITS);
            } else {
                duties.succeed(());
            }
            text(&duties, now).map_or('.', |_| '!')
        };
        (0..).zip(attempts.chars()).map(attempt).collect()
    }

    // rule FAIL-8
    #[test]
    fn only_repeated_failures_are_a_condition() {
        for (attempts, expected) in [
            ("x.......", "........"),
            ("xx....xx....", "............"),
            ("x.x.x.x.x.x.", "............"),
            ("xxxxx...", "..!!!..."),
            // One failure after an outage is none.
            ("xxxxxxxx.x..", "..!!!!!!...."),
            // A duty that mostly fails stays reported through its successes.
            ("xx.xx.xx.xx.xx.....", ".......!!!!!!!!!!.."),
            ("xxxxxxxxx.xxxxxxxxx.xx", "..!!!!!!!..!!!!!!!!!!!"),
        ] {
            assert_eq!(reported(attempts), expected, "{attempts}");
        }
    }

    // rule FAIL-8
    #[test]
    fn attempt_that_hangs_is_a_condition_until_one_succeeds() {
        let mut duties = Duties::default();
        duties.keep_running((), minute(0));
        duties.keep_running((), minute(9));
        assert_eq!(text(&duties, minute(9)), None);
        duties.expire(minute(29), LIMITS);
        assert_eq!(
            text(&duties, minute(29)).unwrap(),
            "has not finished after 600 s"
        );
        duties.fail((), "timed out\0", minute(30), LIMITS);
        assert_eq!(
            text(&duties, minute(30)).unwrap(),
            r"keeps failing; last error: timed out\u0000"
        );
        duties.succeed(());
        assert_eq!(text(&duties, minute(31)), None);
    }

    #[test]
    fn duty_without_further_attempts_is_forgotten() {
        let mut duties = Duties::default();
        for attempt in 0..3 {
            duties.fail((), "no space", minute(10 * attempt), LIMITS);
        }
        duties.expire(minute(34), LIMITS);
        assert!(duties.is_failing(()));
        duties.expire(minute(35), LIMITS);
        assert!(duties.histories.is_none());
    }
}
