//! Virtual time: an event queue, and node clocks with configurable errors.
//!
//! Nothing sleeps. Time jumps to the next event. Events with the same time run in the order in
//! which they were scheduled, which keeps runs deterministic.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use agent_core::time::{Monotonic, Now, Wall};
use protocol::time::Timestamp;

/// An event that is scheduled for less than this ahead is a near one.
const NEAR_MS: u64 = 250;

/// The current virtual time and the queue of future events.
#[derive(Debug, Clone)]
pub(crate) struct VirtualClock<T> {
    now: Monotonic,
    /// Most events are requests in flight, of which there are few at a time. They bypass the large
    /// heap of all agents' timers.
    near: BinaryHeap<QueuedEvent<T>>,
    far: BinaryHeap<QueuedEvent<T>>,
    /// The number of events scheduled so far.
    scheduled: u64,
}

/// A queued event. The ordering is reversed, because `BinaryHeap` is a max-heap.
#[derive(Debug, Clone)]
struct QueuedEvent<T> {
    /// The time in the high 64 bits and a sequence number in the low 64. A single integer compares
    /// without branches, which the heap's comparisons would mispredict.
    order: u128,
    event: T,
}

impl<T> QueuedEvent<T> {
    fn at(&self) -> Monotonic {
        Monotonic::from_ms((self.order >> 64) as u64)
    }
}

impl<T> Ord for QueuedEvent<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.order.cmp(&self.order)
    }
}

impl<T> PartialOrd for QueuedEvent<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }

    fn le(&self, other: &Self) -> bool {
        self.order >= other.order
    }
}

impl<T> PartialEq for QueuedEvent<T> {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}

impl<T> Eq for QueuedEvent<T> {}

impl<T> Default for VirtualClock<T> {
    /// An empty queue at monotonic zero.
    fn default() -> Self {
        Self {
            now: Monotonic::default(),
            near: BinaryHeap::new(),
            far: BinaryHeap::new(),
            scheduled: 0,
        }
    }
}

impl<T> VirtualClock<T> {
    pub(crate) fn now(&self) -> Monotonic {
        self.now
    }

    /// The time of the next event, if there is one.
    pub(crate) fn next_at(&self) -> Option<Monotonic> {
        self.near.peek().max(self.far.peek()).map(QueuedEvent::at)
    }

    /// Schedules an event. A time in the past means now, after all events that are already
    /// scheduled for now.
    pub(crate) fn schedule(&mut self, at: Monotonic, event: T) {
        let at_ms = at.max(self.now).as_ms();
        let order = u128::from(at_ms) << 64 | u128::from(self.scheduled);
        self.scheduled += 1;
        let queue = if at_ms - self.now.as_ms() < NEAR_MS {
            &mut self.near
        } else {
            &mut self.far
        };
        queue.push(QueuedEvent { order, event });
    }

    /// Pops the next event that is due by `until` and advances to its time. If there is none,
    /// advances to `until`.
    pub(crate) fn next_by(&mut self, until: Monotonic) -> Option<T> {
        let queue = if self.near.peek() > self.far.peek() {
            &mut self.near
        } else {
            &mut self.far
        };
        let Some(at) = queue.peek().map(QueuedEvent::at).filter(|at| *at <= until) else {
            self.now = self.now.max(until);
            return None;
        };
        self.now = at;
        queue.pop().map(|queued| queued.event)
    }
}

/// A node's clocks in virtual time. The monotonic clock is the run's. The wall clock has an offset
/// and a drift, and can jump.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeClock {
    /// The true time at monotonic zero.
    started_at: Timestamp,
    offset_ms: i64,
    drift_ppm: i64,
}

impl NodeClock {
    /// An accurate clock for a run that starts at `started_at`.
    pub fn accurate(started_at: Timestamp) -> Self {
        Self::skewed(started_at, 0, 0)
    }

    /// A clock that is `offset_ms` ahead at monotonic zero (behind, if negative) and gains
    /// `drift_ppm` microseconds per second.
    pub fn skewed(started_at: Timestamp, offset_ms: i64, drift_ppm: i64) -> Self {
        Self {
            started_at,
            offset_ms,
            drift_ppm,
        }
    }

    /// Steps the wall clock by `by_ms`. The monotonic clock is unaffected.
    pub fn jump(&mut self, by_ms: i64) {
        self.offset_ms = self.offset_ms.saturating_add(by_ms);
    }

    /// Reads both clocks at a time in the run.
    pub fn read(&self, at: Monotonic) -> Now {
        let elapsed_ms = i64::try_from(at.as_ms()).unwrap_or(i64::MAX);
        let drift_ms = elapsed_ms.saturating_mul(self.drift_ppm) / 1_000_000;
        let wall_ms = self
            .started_at
            .unix_ms()
            .saturating_add(elapsed_ms)
            .saturating_add(self.offset_ms)
            .saturating_add(drift_ms);
        Now {
            monotonic: at,
            wall: Wall::from_unix_ms(wall_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Monotonic {
        Monotonic::from_ms(ms)
    }

    #[test]
    fn events_fire_in_time_order_then_in_scheduling_order() {
        let mut clock = VirtualClock::default();
        for (ms, event) in [(30, "d"), (10, "a"), (20, "b"), (20, "c")] {
            clock.schedule(at(ms), event);
        }
        let mut fired = Vec::new();
        while let Some(event) = clock.next_by(at(25)) {
            fired.push((clock.now().as_ms(), event));
        }
        assert_eq!(fired, [(10, "a"), (20, "b"), (20, "c")]);
        assert_eq!(clock.now(), at(25), "time advances without events");
        clock.schedule(at(1), "late");
        assert_eq!((clock.next_by(at(25)), clock.now()), (Some("late"), at(25)));
        assert_eq!((clock.next_by(at(24)), clock.now()), (None, at(25)));
        assert_eq!((clock.next_by(at(30)), clock.now()), (Some("d"), at(30)));
    }

    #[test]
    fn order_does_not_depend_on_how_far_ahead_events_were_scheduled() {
        let mut clock = VirtualClock::default();
        clock.schedule(at(10_000), "b");
        clock.schedule(at(10_001), "d");
        assert_eq!(clock.next_by(at(9_990)), None);
        for (ms, event) in [(10_002, "e"), (10_000, "c"), (9_999, "a")] {
            clock.schedule(at(ms), event);
        }
        let fired = std::iter::from_fn(|| {
            let due = clock.next_at()?;
            Some((due.as_ms(), clock.next_by(due)?))
        });
        let (times, events): (Vec<u64>, String) = fired.unzip();
        assert_eq!(times, [9_999, 10_000, 10_000, 10_001, 10_002]);
        assert_eq!(events, "abcde");
    }

    #[test]
    fn offset_drift_and_jump_affect_only_wall_clock() {
        let started_at = Timestamp::from_unix_ms(1_000_000);
        // (offset, drift, jump), and the expected wall clock after 20 s.
        for ((offset_ms, drift_ppm, jump_ms), wall_ms) in [
            ((0, 0, 0), 1_020_000),
            ((-90_000, 500, 0), 930_010),
            ((250, -500_000, 3_600_000), 4_610_250),
            ((i64::MAX, i64::MAX, i64::MAX), i64::MAX),
        ] {
            let mut clock = NodeClock::skewed(started_at, offset_ms, drift_ppm);
            clock.jump(jump_ms);
            let now = clock.read(at(20_000));
            assert_eq!(now.monotonic, at(20_000));
            assert_eq!(now.wall.unix_ms(), wall_ms, "{offset_ms} {drift_ppm}");
        }
    }
}
