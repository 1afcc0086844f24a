//! Decides when the crashes of a process are frequent. Each new process looks healthy by itself.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

const CRASHES: usize = 3;
pub(crate) const CRASHES_WITHIN: Duration = Duration::from_hours(1);
/// The time without a crash that ends the condition.
const RECOVERY: Duration = Duration::from_mins(30);

/// The uptimes of the latest crashes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Crashes(Vec<Duration>);

impl Crashes {
    pub(crate) fn add(&mut self, count: u32, now: Duration) {
        self.0.extend((0..count).take(CRASHES).map(|_| now));
        self.0.drain(..self.0.len().saturating_sub(CRASHES));
    }

    pub(crate) fn are_frequent(&self, now: Duration) -> bool {
        match self.0[..] {
            [first, .., last] if self.0.len() >= CRASHES => {
                last.saturating_sub(first) <= CRASHES_WITHIN && now.saturating_sub(last) <= RECOVERY
            }
            _ => false,
        }
    }
}

/// The same in all processes, and unaffected by changes of the wall clock.
pub(crate) fn uptime() -> Duration {
    clock_gettime(ClockId::Monotonic)
        .try_into()
        .unwrap_or_default()
}
