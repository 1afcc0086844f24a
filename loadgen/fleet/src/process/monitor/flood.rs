//! Limits on the volume of an agent's requests and output, far above those of any correct agent.

use std::time::Duration;

use results::Micros;

use super::{Checks, Exchange};
use results::invariant::Invariant;

/// The requests that may exceed the rate of one in each of the agent's seconds.
const REQUEST_BURST: u32 = 100;
/// A body counts as one more request for each multiple of this size.
const REQUEST_BYTES: usize = 16 << 10;
/// The output that may exceed the rate of 1 MiB per second.
const OUTPUT_BURST_MIB: u32 = 32;

/// A leaky bucket.
#[derive(Default)]
struct Budget {
    /// When the bucket was last empty, and the events since then.
    since: Duration,
    count: u64,
    empty_at: Duration,
}

impl Budget {
    /// Adds `count` events that use up `cost`, and returns how far ahead of its rate the agent is.
    fn spend(&mut self, at: Duration, count: u64, cost: Duration) -> Duration {
        if self.empty_at <= at {
            self.since = at;
            self.count = 0;
            self.empty_at = at;
        }
        self.count += count;
        self.empty_at += cost;
        self.empty_at - at
    }

    fn period(&self, at: Duration) -> Micros {
        at.saturating_sub(self.since).into()
    }
}

#[derive(Default)]
pub(super) struct Flood {
    second: Duration,
    requests: Budget,
    output: Budget,
}

impl Flood {
    pub(super) fn new(tempo: f64) -> Self {
        Self {
            second: Duration::from_secs_f64(tempo),
            ..Self::default()
        }
    }

    pub(super) fn observe(&mut self, exchange: &Exchange, checks: &mut Checks) {
        let bytes = exchange.messages.body.len();
        let at = exchange.ended;
        let weight = 1 + (bytes / REQUEST_BYTES) as u32;
        checks.ensure(
            Invariant::NoFlood,
            self.requests.spend(at, 1, self.second * weight) <= self.second * REQUEST_BURST,
            "pauses between requests (ANS-10)",
            format_args!(
                "a flood of {} requests within {}, the last to {} with {bytes} bytes; the agent was stopped",
                self.requests.count,
                self.requests.period(at),
                exchange.name()
            ),
        );
    }

    pub(super) fn printed(&mut self, bytes: usize, at: Duration, checks: &mut Checks) {
        let cost = Duration::from_secs_f64(bytes as f64 / f64::from(1 << 20));
        if self.output.spend(at, bytes as u64, cost) > Duration::from_secs(OUTPUT_BURST_MIB.into())
        {
            checks.ensure(
                Invariant::NoFlood,
                false,
                "less than 1 MiB of output per second",
                format_args!(
                    "a flood of {} MiB of output within {}; the agent was stopped",
                    self.output.count >> 20,
                    self.output.period(at)
                ),
            );
        }
    }
}
