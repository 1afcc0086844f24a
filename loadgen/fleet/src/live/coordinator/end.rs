//! Ends a run: first the requests in flight finish, then the agents stop.

use std::time::Duration;

use crate::metrics::GRACE;
use crate::metrics::report::{STOP_POLL_INTERVAL_MS, no_response_note};
use results::Micros;
use results::run::{MetricReads, Panic};
use scenario::expect::LATEST_READ;

use super::Coordinator;
use crate::live::shard::Drain;
use crate::live::shard::lifecycle::{End, Living, Stop};
use crate::live::user_requests::Interrupt;

/// How long agents get to store their state after an immediate interrupt.
const INTERRUPTED_STOP: Duration = Duration::from_millis(500);

impl Coordinator {
    /// Stops the agents, after a grace period for the requests in flight.
    pub(super) async fn end(&mut self) {
        let deadline = self.now() + GRACE.into();
        while self.drain().await > 0 && self.now() < deadline && !self.must_end_at_once() {
            self.wait_poll_interval().await;
        }
        self.send_to_all(End).await;
        let stopping_since = self.now();
        loop {
            let running = self.running_agents().await;
            let unanswered = self.drain().await;
            let now = self.now();
            let at_once = self.must_end_at_once();
            let abandoned = if at_once || now >= deadline {
                unanswered
            } else {
                0
            };
            let limit = if at_once { INTERRUPTED_STOP } else { GRACE };
            if running <= abandoned || now.since(stopping_since) >= limit.into() {
                if unanswered > 0 && now >= deadline {
                    self.notes.push(no_response_note(unanswered));
                }
                break;
            }
            self.wait_poll_interval().await;
        }
        self.send_to_all(Stop).await;
    }

    /// Waits until `--observe` has read each limited counter whose time range is over at `end`.
    pub(super) async fn wait_for_last_reads(&self, end: Micros) {
        let is_awaited = |reads: &MetricReads| {
            let until = reads.range.until;
            reads.awaits_last_read && until <= end && self.now() < until + LATEST_READ
        };
        let must_wait = || {
            let targets = self.observed.borrow();
            targets.iter().flat_map(|it| &it.expected).any(is_awaited)
        };
        while must_wait() && !self.is_interrupted() {
            self.wait_poll_interval().await;
        }
    }

    /// Keeps agents from starting requests, and returns the number in flight.
    async fn drain(&mut self) -> u64 {
        self.send_to_all(Drain).await.into_iter().sum()
    }

    /// Counts the agents that have not stopped.
    async fn running_agents(&mut self) -> u64 {
        let statuses = self.send_to_all(Living).await;
        let running = statuses.iter().map(|(running, _)| running).sum();
        // The log misses panics if the calling program has replaced the panic hook.
        if let Some(message) = statuses.into_iter().flat_map(|(_, panics)| panics).next()
            && self.panics.is_empty()
        {
            self.panics.record(Panic {
                message,
                ..Panic::default()
            });
        }
        running
    }

    fn must_end_at_once(&self) -> bool {
        *self.interrupted.borrow() == Interrupt::AtOnce
    }

    async fn wait_poll_interval(&self) {
        self.sleep_until((self.now() + Micros::from_ms(STOP_POLL_INTERVAL_MS)).into())
            .await;
    }
}
