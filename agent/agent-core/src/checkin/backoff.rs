//! Schedules the next attempt of a service's failed change (CHK-6).
//!
//! No failure is final: a start also fails for reasons that pass, such as a port in use or a lack
//! of memory, and the agent cannot distinguish those from a wrong setting.

use protocol::checkin::Seconds;
use protocol::hash::Sha256Hex;
use protocol::time::Timestamp;

use super::durable::Retry;

/// The delay after the second failure. The first has none.
const DELAY_SECONDS_MIN: u64 = 30;

const HARMLESS_DELAY_SECONDS_MAX: u64 = 15 * 60;
const DISRUPTIVE_DELAY_SECONDS_MAX: u64 = 60 * 60;
/// Keeps the shift from overflowing. Both maximum delays are reached earlier.
const DOUBLINGS_MAX: u32 = 16;

/// The schedule for a kind of failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backoff {
    /// An attempt does not interrupt the daemon.
    Harmless,
    /// A restart failed, so each attempt may be an outage.
    Disruptive,
}

impl Backoff {
    fn delay_seconds(self, failures: u32) -> u64 {
        let delay_max = match self {
            Self::Harmless => HARMLESS_DELAY_SECONDS_MAX,
            Self::Disruptive => DISRUPTIVE_DELAY_SECONDS_MAX,
        };
        match failures.checked_sub(2) {
            None => 0,
            Some(doublings) => (DELAY_SECONDS_MIN << doublings.min(DOUBLINGS_MAX)).min(delay_max),
        }
    }

    /// The schedule after another failure. The count restarts if the content has changed.
    pub(super) fn after(self, previous: Option<Retry>, content: Sha256Hex, now: Seconds) -> Retry {
        let same = previous.filter(|previous| previous.of == content);
        let failures = same.map_or(0, |same| same.failures).saturating_add(1);
        Retry {
            failures,
            at: Seconds(now.0.saturating_add(self.delay_seconds(failures))),
            of: content,
        }
    }
}

/// The time for which a service's next attempt waits; `None` if the next run makes it.
///
/// A time that is further away than its delay is due. Either the clock was set back, or release
/// 0.5.0 stored the year 9999.
pub fn next_attempt(retry: Retry, now: Seconds) -> Option<Timestamp> {
    let remaining = retry.at.0.saturating_sub(now.0);
    let delay_max = Backoff::Disruptive.delay_seconds(retry.failures);
    let unix_ms = i64::try_from(retry.at.0.saturating_mul(1_000)).ok()?;
    (1..=delay_max)
        .contains(&remaining)
        .then(|| Timestamp::from_unix_ms(unix_ms))
}

/// The end of a failure's message.
pub(super) fn announcement(retry: Retry, now: Seconds) -> String {
    match next_attempt(retry, now) {
        None => "the next run tries again".to_owned(),
        Some(at) => format!("next attempt at {at}, or run `opensource-agent retry`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Seconds = Seconds(1_771_234_560);

    fn after_failures(backoff: Backoff, count: usize) -> Retry {
        let fail = |previous, _| Some(backoff.after(previous, Sha256Hex::of(b"this"), NOW));
        (0..count).fold(None, fail).unwrap()
    }

    // rule CHK-6
    #[test]
    fn chk_6_delay_starts_at_the_next_run_and_doubles() {
        let delays = |backoff| -> Vec<u64> {
            (1..=10)
                .map(|count| after_failures(backoff, count).at.0 - NOW.0)
                .collect()
        };
        assert_eq!(
            delays(Backoff::Disruptive),
            [0, 30, 60, 120, 240, 480, 960, 1_920, 3_600, 3_600]
        );
        assert_eq!(
            delays(Backoff::Harmless),
            [0, 30, 60, 120, 240, 480, 900, 900, 900, 900]
        );
        let previous = Some(after_failures(Backoff::Disruptive, 10));
        let other = Backoff::Disruptive.after(previous, Sha256Hex::of(b"that"), NOW);
        assert_eq!(other.at, NOW);
    }

    // rule CHK-6
    #[test]
    fn chk_6_clock_that_is_set_back_makes_the_attempt_due() {
        for count in [1, 2, 100] {
            let retry = after_failures(Backoff::Disruptive, count);
            assert_eq!(next_attempt(retry, NOW).is_some(), count > 1);
            for now in [0, NOW.0 - 1, retry.at.0, u64::MAX] {
                assert_eq!(next_attempt(retry, Seconds(now)), None, "{count} {now}");
            }
        }
    }
}
