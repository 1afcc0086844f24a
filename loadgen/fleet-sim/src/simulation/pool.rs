//! Reuses the boxes of the most frequent events.
//!
//! The allocator hands out a freed block only after the other free blocks of its page, and by then
//! the block has left the CPU's cache. A pool returns the box that was emptied last.

use agent_core::machine::LeaseFailure;
use agent_core::pbx::lease::LeaseReply;

use super::calls::{CallResult, InFlightRequest};
use super::lease::InFlightLease;

/// A pool for each kind of message in flight.
#[derive(Debug, Default)]
pub(super) struct Pools {
    pub(super) requests: Pool<InFlightRequest>,
    pub(super) results: Pool<CallResult>,
    pub(super) lease_requests: Pool<InFlightLease>,
    pub(super) lease_replies: Pool<Result<LeaseReply, LeaseFailure>>,
}

/// Empty boxes. There are never more than were in use at one time.
#[derive(Debug)]
pub(super) struct Pool<T>(Vec<Box<Option<T>>>);

/// A value in a box from a [`Pool`]. Dropping it frees the box.
#[derive(Debug)]
pub(super) struct Pooled<T>(Box<Option<T>>);

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Pool<T> {
    pub(super) fn wrap(&mut self, value: T) -> Pooled<T> {
        let mut slot = self.0.pop().unwrap_or_default();
        *slot = Some(value);
        Pooled(slot)
    }

    /// Returns the value, and keeps its box.
    pub(super) fn take(&mut self, Pooled(mut slot): Pooled<T>) -> T {
        let value = slot.take().expect("only `wrap` creates a `Pooled`");
        self.0.push(slot);
        value
    }
}

#[cfg(test)]
mod tests {
    use std::ptr;

    use super::*;

    #[test]
    fn box_that_was_emptied_last_is_used_next() {
        let mut pool = Pool::default();
        let first = pool.wrap("first");
        let second = pool.wrap("second");
        let address = ptr::from_ref(&*first.0);
        assert_eq!(pool.take(second), "second");
        assert_eq!(pool.take(first), "first");

        let third = pool.wrap("third");
        assert_eq!(ptr::from_ref(&*third.0), address);
        assert_eq!(pool.take(third), "third");
        assert_eq!(pool.0.len(), 2);
    }
}
