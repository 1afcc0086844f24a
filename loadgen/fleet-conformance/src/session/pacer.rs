//! Spaces requests: by `--max-rate`, and further while the portal responds with 429 or sheds load
//! with 503.
//!
//! After a request's third 503, the check slows down, to no less than ten requests a second, and
//! retries that request while no other is in flight.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::locked::Locked;

/// The range of the interval after a 429.
const INTERVAL_MIN: Duration = Duration::from_millis(4);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A portal may also send 503 at random, which no rate prevents.
const SHEDDING_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// Twenty other responses undo one 429, so an occasional one does not slow the check down.
const SLOWER: f64 = 1.5;
const FASTER: f64 = 0.98;

#[derive(Default)]
pub(super) struct Pacer {
    /// The interval that the user asked for.
    floor: Duration,
    interval: Locked<Duration>,
    slowed_at: Locked<Option<Instant>>,
    has_met_limit: Locked<bool>,
    /// Requests get this lock in the order of their arrival.
    last_start: Mutex<Option<Instant>>,
}

impl Pacer {
    /// `max_rate` is in requests a second.
    pub(super) fn new(max_rate: Option<u32>) -> Self {
        let floor = max_rate.and_then(|it| Duration::from_secs(1).checked_div(it));
        Self {
            floor: floor.unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Waits until the next request may start.
    pub(super) async fn wait(&self) {
        let mut last_start = self.last_start.lock().await;
        let next = last_start.map(|it| it + self.interval.get().max(self.floor));
        if let Some(next) = next.filter(|it| *it > Instant::now()) {
            sleep_until(next).await;
        }
        *last_start = Some(Instant::now());
    }

    pub(super) fn record(&self, started: Instant, status: u16) {
        *self.has_met_limit.lock() |= matches!(status, 429 | 503);
        match status {
            429 => self.slow_down(started, INTERVAL_MAX),
            503 => {}
            _ => self.interval.set(self.interval.get().mul_f64(FASTER)),
        }
    }

    /// Records that one request keeps getting a 503. A single one says little about the load.
    pub(super) fn record_shedding(&self, started: Instant) {
        self.slow_down(started, SHEDDING_INTERVAL_MAX);
    }

    fn slow_down(&self, started: Instant, interval_max: Duration) {
        // Requests that were already in flight say nothing about the new rate.
        if self.slowed_at.get().is_none_or(|it| it <= started) {
            let interval = self.interval.get().max(self.floor);
            let slower = interval.mul_f64(SLOWER).clamp(INTERVAL_MIN, interval_max);
            self.interval.set(slower.max(interval));
            self.slowed_at.set(Some(Instant::now()));
        }
    }

    /// Whether any response was a 429 or a 503.
    pub(super) fn has_met_limit(&self) -> bool {
        self.has_met_limit.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_503s_slow_down_and_only_to_a_limit() {
        let pacer = Pacer::default();
        pacer.record(Instant::now(), 503);
        assert_eq!(pacer.interval.get(), Duration::ZERO);
        for _ in 0..100 {
            pacer.record_shedding(Instant::now());
        }
        assert_eq!(pacer.interval.get(), SHEDDING_INTERVAL_MAX);
        for _ in 0..100 {
            pacer.record(Instant::now(), 429);
        }
        pacer.record_shedding(Instant::now());
        assert_eq!(pacer.interval.get(), INTERVAL_MAX);
    }
}
