//! Measures how late this machine's timers are, so that an agent is not blamed for an overload.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

const PERIOD: Duration = Duration::from_millis(20);
/// The largest error that is allowed for where a single wait decides.
pub(super) const STALL: Duration = Duration::from_secs(3);

/// The end and length of each stall that is longer than all later ones.
#[derive(Clone, Default)]
pub(super) struct Stalls(Arc<Mutex<Vec<(Instant, Duration)>>>);

impl Stalls {
    pub(super) async fn measure(self) {
        loop {
            let due = Instant::now() + PERIOD;
            sleep_until(due).await;
            self.add(Instant::now(), due.elapsed());
        }
    }

    fn add(&self, end: Instant, length: Duration) {
        let mut stalls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        stalls.retain(|it| it.1 > length);
        stalls.push((end, length));
    }

    /// How much the machine may have added to an agent's wait. Both the response and the agent's timer can be late.
    pub(super) fn delay_since(&self, since: Instant) -> Duration {
        2 * self.longest_since(since)
    }

    pub(super) fn longest_since(&self, since: Instant) -> Duration {
        let stalls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        stalls
            .iter()
            .find(|it| it.0 >= since)
            .map_or(Duration::ZERO, |it| it.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_stalls_count() {
        let (stalls, start) = (Stalls::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for (end, ms) in [(1, 900), (2, 5), (3, 40), (4, 7)] {
            stalls.add(at(end), Duration::from_millis(ms));
        }
        assert_eq!(
            [0, 2, 4, 5].map(|it| stalls.longest_since(at(it)).as_millis()),
            [900, 40, 7, 0]
        );
    }
}
