//! Measures how late this machine's timers are, so that an agent is not blamed for an overload.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

const PERIOD: Duration = Duration::from_millis(20);
/// The largest error that is allowed for where a single wait decides.
pub(crate) const STALL: Duration = Duration::from_secs(3);

/// The shortest delay that can change what an agent does. At a small tempo, it can take a Lease or use up the time for a step.
pub(crate) fn significant_delay(tempo: f64) -> Duration {
    STALL.min(Duration::from_secs_f64(10.0 * tempo))
}

/// How much this machine delayed a request of an agent process.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Lateness {
    /// Before it reached the portal.
    pub(crate) before: Duration,
    /// While the portal had it.
    pub(crate) during: Duration,
}

#[derive(Clone, Default)]
pub(crate) struct Stalls(Arc<Mutex<Measurements>>);

#[derive(Default)]
struct Measurements {
    /// The end and length of each stall that is longer than all later ones.
    ended: Vec<(Instant, Duration)>,
    /// When the current timer should fire. After a stall, other tasks may run before the one that measures it.
    due: Option<Instant>,
}

impl Stalls {
    /// Measures until the runtime ends. Further calls return at once.
    pub(crate) async fn measure(self) {
        let mut due = Instant::now() + PERIOD;
        if self.lock().due.replace(due).is_some() {
            return;
        }
        loop {
            sleep_until(due).await;
            self.add(Instant::now(), due.elapsed());
            due = Instant::now() + PERIOD;
            self.lock().due = Some(due);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Measurements> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, end: Instant, length: Duration) {
        let ended = &mut self.lock().ended;
        ended.retain(|(_, earlier)| *earlier > length);
        ended.push((end, length));
    }

    /// How much the machine may have added to an agent's wait. Both the response and the agent's timer can be late.
    pub(crate) fn delay_since(&self, since: Instant) -> Duration {
        2 * self.longest_since(since)
    }

    /// Like [`Self::longest_since`], without the usual error of a timer.
    pub(crate) fn noticeable_since(&self, since: Instant) -> Duration {
        Some(self.longest_since(since))
            .filter(|stall| *stall > PERIOD)
            .unwrap_or_default()
    }

    pub(crate) fn longest_since(&self, since: Instant) -> Duration {
        let measurements = self.lock();
        let current = measurements.due.map_or(Duration::ZERO, |due| due.elapsed());
        let ended = measurements.ended.iter().find(|(end, _)| *end >= since);
        ended.map_or(current, |(_, length)| current.max(*length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_counts_before_the_measuring_task_has_run() {
        let stalls = Stalls::default();
        stalls.lock().due = Some(Instant::now());
        tokio::time::advance(STALL).await;
        assert_eq!(stalls.longest_since(Instant::now()), STALL);
    }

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
