//! The only module of this crate that reads the system clocks.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use portal_core::PortalNow;
use protocol::time::Timestamp;

/// The system's wall clock and a monotonic clock that starts when this value is created.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    start: Instant,
    /// The monotonic time at the start.
    from_ms: u64,
}

impl Clock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this module wraps the system clocks"
    )]
    pub fn start() -> Self {
        Self {
            start: Instant::now(),
            from_ms: 0,
        }
    }

    /// Continues the monotonic clock from `monotonic_ms`, so that it never runs behind a restored
    /// portal's timestamps.
    pub(crate) fn resume_from(self, monotonic_ms: u64) -> Self {
        Self {
            from_ms: monotonic_ms,
            ..self
        }
    }

    pub fn now(&self) -> PortalNow {
        PortalNow {
            wall: wall(),
            monotonic_ms: u64::try_from(self.elapsed().as_millis())
                .unwrap_or(u64::MAX)
                .saturating_add(self.from_ms),
        }
    }

    /// Returns the time since the clock was started. Used to measure latencies.
    #[expect(
        clippy::disallowed_methods,
        reason = "this module wraps the system clocks"
    )]
    pub fn elapsed(&self) -> Duration {
        Instant::now().saturating_duration_since(self.start)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this module wraps the system clocks"
)]
fn wall() -> Timestamp {
    let milliseconds = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    Timestamp::from_unix_ms(match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => milliseconds(since),
        Err(before) => -milliseconds(before.duration()), // the system clock is before 1970
    })
}
