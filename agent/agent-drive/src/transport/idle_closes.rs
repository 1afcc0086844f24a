//! Learns the idle timeout of a server that does not announce it.
//!
//! A real agent syncs long after a timeout of a few seconds has closed its connection. An
//! accelerated one can sync at that very moment, and lose its request. So once the server is seen
//! to close idle connections, accelerated agents reconnect instead of using one that is about to
//! close. A server that closes connections only during requests teaches nothing, and its failures
//! count.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A close after less time is no idle timeout, and a real agent can meet one after more time too.
const TIMEOUTS: Range<Duration> = Duration::from_millis(900)..Duration::from_secs(25);
/// Covers the round trip and late timers.
const MARGIN: Duration = Duration::from_millis(500);
/// For how many timeouts a close is remembered. A restart also closes connections, but only once.
const MEMORY_TIMEOUTS: u32 = 4;

/// What the connections to one server have shown.
#[derive(Debug, Default)]
pub(super) struct IdleCloses(Mutex<Estimate>);

#[derive(Debug, Default)]
struct Estimate {
    /// How long a connection is known to stay open.
    timeout: Duration,
    last_close: Option<Instant>,
}

impl IdleCloses {
    /// Records the state of a connection that has been idle for this long, and returns whether it
    /// can take a request.
    pub(super) fn allows(&self, idle: Duration, is_open: bool, now: Instant) -> bool {
        if !TIMEOUTS.contains(&idle) {
            return is_open;
        }
        let mut estimate = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_open {
            estimate.timeout = estimate.timeout.min(idle);
            estimate.last_close = Some(now);
            return false;
        }
        estimate.timeout = estimate.timeout.max(idle);
        let memory = estimate.timeout * MEMORY_TIMEOUTS;
        let closes_connections = estimate.last_close.is_some_and(|at| now - at < memory);
        !closes_connections || idle + MARGIN < estimate.timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_near_a_recent_timeout_are_given_up() {
        let closes = IdleCloses::default();
        let start = Instant::now();
        for (second, idle_ms, is_open, is_allowed) in [
            (0, 4_990, true, true),
            (1, 6_000, false, false),
            (2, 4_980, true, false),
            (2, 3_000, true, true),
            (2, 100, true, true),
            (2, 30_000, true, true),
            // No close has followed, so that one was a restart.
            (40, 6_500, true, true),
        ] {
            let now = start + Duration::from_secs(second);
            let idle = Duration::from_millis(idle_ms);
            assert_eq!(closes.allows(idle, is_open, now), is_allowed, "{idle_ms}");
        }
    }
}
