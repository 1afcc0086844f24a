//! Real-time clocks.
//!
//! The monotonic clock is tokio's, so it follows paused time in tests. [`SystemClock`] reads the
//! wall clock once and then advances it with the monotonic clock, plus the simulated node's offset
//! and drift. A fleet's clock errors therefore come from its scenario and not from the machine's
//! time service.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use agent_core::port::Clock;
use agent_core::time::{Monotonic, Now, Wall};
use tokio::time::Instant;

/// Clocks that start at the beginning of a run. Copies share the start time.
#[derive(Debug, Clone, Copy)]
pub struct SystemClock {
    start: Instant,
    wall_ms_at_start: i64,
    offset_ms: i64,
    drift_ppm: i64,
    /// Timers fire only at multiples of `tick_ms`, plus `phase_ms`.
    tick_ms: u16,
    phase_ms: u16,
}

impl SystemClock {
    /// Starts the clocks now, with no offset or drift.
    pub fn start() -> Self {
        Self::starting_at(Instant::now())
    }

    /// Starts the clocks at `start`. If that is in the future, monotonic time stays at zero until
    /// then.
    pub fn starting_at(start: Instant) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "the only place where a live run reads the system time"
        )]
        let wall = SystemTime::now();
        let now = Instant::now();
        let wall_at_start =
            wall + start.saturating_duration_since(now) - now.saturating_duration_since(start);
        let since_epoch = wall_at_start.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            start,
            wall_ms_at_start: i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX),
            offset_ms: 0,
            drift_ppm: 0,
            tick_ms: 1,
            phase_ms: 0,
        }
    }

    /// Returns a clock with the same start whose wall time is `offset_ms` ahead (behind, if
    /// negative) and gains `drift_ppm` microseconds per second.
    #[must_use]
    pub fn with_wall(self, offset_ms: i64, drift_ppm: i64) -> Self {
        Self {
            offset_ms,
            drift_ppm,
            ..self
        }
    }

    /// Returns a clock whose timers fire only every `tick_ms`, starting at `phase_ms`. Many timers
    /// then share one wake-up of their thread.
    #[must_use]
    pub fn with_tick(self, tick_ms: u16, phase_ms: u16) -> Self {
        let tick_ms = tick_ms.max(1);
        Self {
            tick_ms,
            phase_ms: phase_ms % tick_ms,
            ..self
        }
    }

    /// The time at which a timer for `at` fires.
    pub fn next_tick(&self, at: Monotonic) -> Monotonic {
        let tick = u64::from(self.tick_ms);
        let phase = u64::from(self.phase_ms);
        let wait = (tick + phase - at.as_ms() % tick) % tick;
        Monotonic::from_ms(at.as_ms().saturating_add(wait))
    }

    /// The current time, with monotonic time measured from `start`.
    fn now_since(&self, start: Instant) -> Now {
        Now {
            monotonic: Monotonic::from_ms(ms_since(start)),
            wall: self.now().wall,
        }
    }

    /// The instant of monotonic zero.
    pub fn started(&self) -> Instant {
        self.start
    }
}

/// The clocks of a real node. Reads the system's wall clock every time, because a time service may
/// correct it while the agent runs.
#[derive(Debug, Clone, Copy)]
pub struct NodeClock(Instant);

impl NodeClock {
    /// Starts the monotonic clock at zero.
    pub fn start() -> Self {
        Self(Instant::now())
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Now {
        SystemClock::starting_at(Instant::now()).now_since(self.0)
    }

    async fn sleep_until(&self, at: Monotonic) {
        sleep_until(self.0, at).await;
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Now {
        let ms = ms_since(self.start);
        let elapsed_ms = i64::try_from(ms).unwrap_or(i64::MAX);
        let drift_ms = i128::from(elapsed_ms) * i128::from(self.drift_ppm) / 1_000_000;
        let wall_ms = self
            .wall_ms_at_start
            .saturating_add(elapsed_ms)
            .saturating_add(self.offset_ms)
            .saturating_add(i64::try_from(drift_ms).unwrap_or(0));
        Now {
            monotonic: Monotonic::from_ms(ms),
            wall: Wall::from_unix_ms(wall_ms),
        }
    }

    async fn sleep_until(&self, at: Monotonic) {
        sleep_until(self.start, self.next_tick(at)).await;
    }
}

fn ms_since(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX)
}

async fn sleep_until(start: Instant, at: Monotonic) {
    // Cap the deadline at a century, because an `Instant` that overflows would panic.
    const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
    tokio::time::sleep_until(start + Duration::from_millis(at.as_ms()).min(FOREVER)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wall_clock_follows_monotonic_clock_with_offset_and_drift() {
        let clock = SystemClock::start();
        let skewed = clock.with_wall(-90_000, 500);
        let before = clock.now();
        assert_eq!(before.monotonic, Monotonic::from_ms(0));
        clock.sleep_until(Monotonic::from_ms(20_000)).await;
        let now = clock.now();
        let skewed = skewed.now();
        assert_eq!(now.monotonic, Monotonic::from_ms(20_000));
        assert_eq!(now.wall.unix_ms() - before.wall.unix_ms(), 20_000);
        assert_eq!(skewed.monotonic, now.monotonic);
        assert_eq!(skewed.wall.unix_ms() - now.wall.unix_ms(), -90_000 + 10);
    }

    #[tokio::test(start_paused = true)]
    async fn timers_fire_at_the_next_tick() {
        let clock = SystemClock::start().with_tick(20, 7);
        for (due, fired) in [(0, 7), (7, 7), (8, 27), (46, 47), (1_000, 1_007)] {
            clock.sleep_until(Monotonic::from_ms(due)).await;
            assert_eq!(clock.now().monotonic.as_ms(), fired);
        }
        let never = Monotonic::from_ms(u64::MAX);
        assert_eq!(clock.next_tick(never), never);
    }

    #[tokio::test(start_paused = true)]
    async fn monotonic_time_is_zero_before_start() {
        let reference = SystemClock::start().now();
        let later = Instant::now() + Duration::from_millis(3_000);
        let clock = SystemClock::starting_at(later);
        assert_eq!(clock.now().monotonic, Monotonic::from_ms(0));
        assert!(clock.now().wall.unix_ms() >= reference.wall.unix_ms() + 3_000);
        clock.sleep_until(Monotonic::from_ms(500)).await;
        assert_eq!(Instant::now(), later + Duration::from_millis(500));
        assert_eq!(clock.now().monotonic, Monotonic::from_ms(500));
    }

    #[tokio::test(start_paused = true)]
    async fn past_deadline_fires_immediately_and_max_deadline_never() {
        let clock = SystemClock::start();
        clock.sleep_until(Monotonic::from_ms(5)).await;
        clock.sleep_until(Monotonic::from_ms(1)).await;
        assert_eq!(clock.now().monotonic, Monotonic::from_ms(5));
        let never = clock.sleep_until(Monotonic::from_ms(u64::MAX));
        let limit = Duration::from_secs(365 * 24 * 3600);
        assert!(tokio::time::timeout(limit, never).await.is_err());
    }
}
