//! A fixed-window rate limiter (429). Its windows are not persisted.

use crate::portal::RateLimit;

/// One caller's current window.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Window {
    since_monotonic_ms: u64,
    requests: u32,
}

impl Window {
    /// Counts a request. If it exceeds the limit, returns the number of seconds to wait, at least
    /// 1.
    pub(crate) fn try_acquire(&mut self, limit: RateLimit, monotonic_ms: u64) -> Result<(), u64> {
        let length_ms = u64::from(limit.seconds) * 1000;
        let elapsed_ms = monotonic_ms.saturating_sub(self.since_monotonic_ms);
        if self.requests == 0 || elapsed_ms >= length_ms {
            *self = Self {
                since_monotonic_ms: monotonic_ms,
                requests: 0,
            };
        }
        if self.requests < limit.requests {
            self.requests += 1;
            return Ok(());
        }
        Err(
            (length_ms - monotonic_ms.saturating_sub(self.since_monotonic_ms))
                .div_ceil(1000)
                .max(1),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_excess_requests_until_window_ends() {
        let limit = RateLimit {
            requests: 2,
            seconds: 10,
        };
        let mut window = Window::default();
        for (monotonic_ms, expected) in [
            (5_000, Ok(())),
            (6_000, Ok(())),
            (6_001, Err(9)),
            (14_999, Err(1)),
            (15_000, Ok(())),
            (15_000, Ok(())),
            (15_000, Err(10)),
        ] {
            assert_eq!(
                window.try_acquire(limit, monotonic_ms),
                expected,
                "{monotonic_ms}"
            );
        }
        assert_eq!(
            Window::default().try_acquire(
                RateLimit {
                    requests: 0,
                    seconds: 0
                },
                7
            ),
            Err(1)
        );
    }
}
