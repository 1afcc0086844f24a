//! Spaces requests: by `--max-rate`, and further while the portal responds with 429.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::conformance::locked::Locked;

/// The range of the interval after a 429.
const INTERVAL_MIN: Duration = Duration::from_millis(4);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Twenty other responses undo one 429, so an occasional one does not slow the check down.
const SLOWER: f64 = 1.5;
const FASTER: f64 = 0.98;

#[derive(Default)]
pub(super) struct Pacer {
    /// The interval that the user asked for.
    floor: Duration,
    interval: Locked<Duration>,
    slowed_at: Locked<Option<Instant>>,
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
        let mut interval = self.interval.lock();
        if status != 429 {
            *interval = interval.mul_f64(FASTER);
        } else if self.slowed_at.get().is_none_or(|it| it <= started) {
            // Requests that were already in flight say nothing about the new rate.
            *interval =
                (interval.max(self.floor).mul_f64(SLOWER)).clamp(INTERVAL_MIN, INTERVAL_MAX);
            self.slowed_at.set(Some(Instant::now()));
        }
    }

    pub(super) fn has_slowed(&self) -> bool {
        self.slowed_at.get().is_some()
    }
}
