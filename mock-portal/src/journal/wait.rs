//! Waits for matching requests.
//!
//! Adding an entry notifies the waiters that it matches. Waiters are indexed by one of their
//! conditions, so an unrelated request costs a few hash lookups regardless of the number of
//! waiters.
//!
//! A request counts when it ends, so that the caller sees its outcome and its effects. One that
//! stays in flight counts after a second.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, NodeName};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::flight::OpenEntry;
use super::verify::{EvictedEntries, ExpectedCount, MatchResult, VerificationError};
use super::{Entry, Journal, Match};

/// How long a request must be in flight to count for a wait that has not timed out.
const IN_FLIGHT_TIME_MIN: Duration = Duration::from_secs(1);
const IN_FLIGHT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pending waits.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_key: HashMap<WaiterKey, Vec<Waiter>>,
}

/// The index key of a waiter: the first of these conditions that its filter sets.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum WaiterKey {
    Agent(AgentId),
    Node(NodeName),
    Cluster(ClusterId),
    Endpoint(Endpoint),
    None,
}

#[derive(Debug)]
struct Waiter {
    id: u64,
    matching: Match,
    /// The number of matches that are still needed.
    remaining: u64,
    sender: oneshot::Sender<(u64, Entry)>,
}

impl WaiterKey {
    fn of(matching: &Match) -> Self {
        let Match {
            agent,
            node,
            cluster,
            endpoint,
            ..
        } = matching;
        let agent = agent.clone().map(Self::Agent);
        agent
            .or_else(|| node.clone().map(Self::Node))
            .or_else(|| cluster.clone().map(Self::Cluster))
            .or_else(|| endpoint.map(Self::Endpoint))
            .unwrap_or(Self::None)
    }

    /// Returns all keys under which a waiter for `entry` may be indexed.
    fn candidates_for(entry: &Entry) -> impl Iterator<Item = Self> {
        let node = entry.node.as_ref();
        [
            entry.agent.clone().map(Self::Agent),
            node.map(|node| Self::Node(node.name.clone())),
            node.map(|node| Self::Cluster(node.cluster.clone())),
            entry.endpoint.map(Self::Endpoint),
            Some(Self::None),
        ]
        .into_iter()
        .flatten()
    }
}

impl Waiters {
    /// Counts `entry` for each matching waiter, and notifies those that are now complete.
    pub(super) fn notify(&mut self, number: u64, entry: &Entry) {
        if self.by_key.is_empty() {
            return;
        }
        for key in WaiterKey::candidates_for(entry) {
            let Some(waiters) = self.by_key.get_mut(&key) else {
                continue;
            };
            let is_complete = |waiter: &mut Waiter| {
                let is_match = waiter.matching.matches(entry);
                waiter.remaining -= u64::from(is_match);
                waiter.remaining == 0
            };
            for waiter in waiters.extract_if(.., is_complete) {
                // The waiter may have been dropped in the meantime.
                let _ = waiter.sender.send((number, entry.clone()));
            }
            if waiters.is_empty() {
                self.by_key.remove(&key);
            }
        }
    }

    /// Returns the number of matches that a waiter still needs.
    fn remaining(&self, matching: &Match, id: u64) -> Option<u64> {
        let waiters = self.by_key.get(&WaiterKey::of(matching))?;
        Some(waiters.iter().find(|waiter| waiter.id == id)?.remaining)
    }

    fn add(&mut self, waiter: Waiter) {
        let key = WaiterKey::of(&waiter.matching);
        self.by_key.entry(key).or_default().push(waiter);
    }

    fn remove(&mut self, matching: &Match, id: u64) {
        let key = WaiterKey::of(matching);
        if let Some(waiters) = self.by_key.get_mut(&key) {
            waiters.retain(|waiter| waiter.id != id);
            if waiters.is_empty() {
                self.by_key.remove(&key);
            }
        }
    }
}

/// A pending wait for a request. Dropping it cancels the wait.
#[derive(Debug)]
pub struct PendingWait {
    journal: Arc<Journal>,
    id: u64,
    matching: Match,
    count: NonZeroU64,
    since: u64,
    /// Whether requests that were already in flight count only when they end.
    from_now: bool,
    /// Possible matches that had been evicted before the wait began.
    evicted: Option<EvictedEntries>,
    receiver: oneshot::Receiver<(u64, Entry)>,
}

impl Journal {
    /// Starts waiting for the `count`-th matching request after sequence number `since`, or from
    /// now on.
    pub fn wait(
        self: &Arc<Self>,
        matching: Match,
        count: NonZeroU64,
        since: Option<u64>,
    ) -> PendingWait {
        let (sender, receiver) = oneshot::channel();
        let mut ring = self.ring();
        let from_now = since.is_none();
        let since = since.unwrap_or(ring.last());
        // See `Filter::since`.
        let since = if since > ring.last() { 0 } else { since };
        let mut stored = ring
            .after(since)
            .filter(|(_, entry)| matching.matches(entry));
        let mut remaining = count.get();
        let last = stored.find(|_| {
            remaining -= 1;
            remaining == 0
        });
        let last = last.map(|(number, entry)| (number, entry.clone()));
        drop(stored);
        let evicted = ring.evicted_matches(&matching, since);
        let id = ring.next_id();
        match last {
            // Cannot fail, because the receiver is still in scope.
            Some(last) => _ = sender.send(last),
            None => ring.waiters.add(Waiter {
                id,
                matching: matching.clone(),
                remaining,
                sender,
            }),
        }
        drop(ring);
        PendingWait {
            journal: Arc::clone(self),
            id,
            matching,
            count,
            since,
            from_now,
            evicted,
            receiver,
        }
    }
}

impl PendingWait {
    /// Waits for at most `timeout`.
    ///
    /// # Errors
    /// Fails if the wait times out or the journal is cleared.
    pub async fn within(mut self, timeout: Duration) -> Result<MatchResult, VerificationError> {
        let count = self.count.get();
        let started_at = Instant::now();
        let (number, entry) = loop {
            let pause = timeout.saturating_sub(started_at.elapsed());
            let until = Instant::now() + pause.min(IN_FLIGHT_POLL_INTERVAL);
            let received = timeout_at(until, &mut self.receiver).await;
            match received {
                Ok(Ok(ended)) => break ended,
                Ok(Err(_)) => return Err(VerificationError::cleared()),
                Err(_) if pause <= IN_FLIGHT_POLL_INTERVAL => {
                    let expected = ExpectedCount {
                        at_least: count,
                        at_most: None,
                    };
                    let counts = |id, open: &OpenEntry| self.counts(id, open);
                    let ring = self.journal.ring();
                    let found = self
                        .journal
                        .find_in(ring, &self.matching, self.since, counts);
                    return expected.evaluate(found);
                }
                Err(_) => {
                    if let Some(in_flight) = self.last_in_flight_match() {
                        break in_flight;
                    }
                }
            }
        };
        Ok(MatchResult {
            count,
            matches: vec![self.journal.line(number, entry, false)],
            forgotten: self.evicted,
            ..MatchResult::default()
        })
    }

    /// Returns whether a request in flight arrived in the period that this wait covers.
    fn counts(&self, id: u64, open: &OpenEntry) -> bool {
        if self.from_now {
            id > self.id
        } else {
            open.preceded_by >= self.since
        }
    }

    /// Returns the awaited request if those in flight complete the count.
    fn last_in_flight_match(&self) -> Option<(u64, Entry)> {
        let ring = self.journal.ring();
        let remaining = ring.waiters.remaining(&self.matching, self.id)?;
        let mut in_flight = ring.open.iter().filter(|(id, open)| {
            self.counts(**id, open)
                && open.arrived.elapsed() >= IN_FLIGHT_TIME_MIN
                && self.matching.matches(&open.entry)
        });
        let (_, open) = in_flight.nth(usize::try_from(remaining - 1).ok()?)?;
        Some(open.snapshot())
    }
}

impl Drop for PendingWait {
    fn drop(&mut self) {
        self.journal.ring().waiters.remove(&self.matching, self.id);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::time::Instant;

    use super::*;
    use crate::journal::Capacity;
    use crate::journal::tests::{entry, matching};

    const MINUTE: Duration = Duration::from_secs(60);

    fn sync(journal: &Journal, agent: &str) {
        journal.push(entry(agent, Endpoint::Sync, None, "{}"));
    }

    /// Waits for the second sync of node `n-a`.
    fn wait_for_second_sync(journal: &Arc<Journal>, since: Option<u64>) -> PendingWait {
        let filter = matching(json!({"node": "n-a", "endpoint": "sync"}));
        journal.wait(filter, NonZeroU64::new(2).unwrap(), since)
    }

    #[tokio::test(start_paused = true)]
    async fn wait_returns_nth_matching_request() {
        let journal = Arc::new(Journal::new(Capacity::default()));
        sync(&journal, "a");
        let from_now = wait_for_second_sync(&journal, None);
        let from_start = wait_for_second_sync(&journal, Some(0));
        for agent in ["b", "a", "b", "a", "a"] {
            sync(&journal, agent);
        }
        for (pending, number) in [
            (from_now, 5),
            (from_start, 3),
            (wait_for_second_sync(&journal, Some(0)), 3),
            (wait_for_second_sync(&journal, Some(3)), 6),
        ] {
            let result = pending.within(Duration::ZERO).await.unwrap();
            assert_eq!((result.count, result.matches[0].sequence), (2, number));
        }
        assert!(
            journal.ring().waiters.by_key.is_empty(),
            "no waiters remain"
        );
    }

    // After an eviction, the second match cannot be identified with certainty.
    #[tokio::test(start_paused = true)]
    async fn wait_reports_earlier_evictions() {
        let journal = Arc::new(Journal::new(Capacity::of(3)));
        for _ in 0..5 {
            sync(&journal, "a");
        }
        for (since, evicted) in [(0, Some(2)), (2, None)] {
            let pending = wait_for_second_sync(&journal, Some(since));
            let result = pending.within(Duration::ZERO).await.unwrap();
            assert_eq!(result.forgotten.map(|it| it.count), evicted);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_fails_on_timeout_or_clear() {
        let journal = Arc::new(Journal::new(Capacity::default()));
        let started_at = Instant::now();
        let pending = wait_for_second_sync(&journal, None);
        sync(&journal, "a");
        sync(&journal, "b");
        let error = pending.within(MINUTE).await.unwrap_err();
        assert_eq!(started_at.elapsed(), MINUTE);
        assert_eq!(
            error.detail,
            "1 request matches, and at least 2 was expected"
        );
        assert_eq!(error.found.nearest[0].came.as_deref(), Some("n-b"));

        let pending = wait_for_second_sync(&journal, None);
        journal.clear();
        let error = pending.within(MINUTE).await.unwrap_err();
        assert!(error.detail.contains("cleared"), "{error:?}");
        assert_eq!(started_at.elapsed(), MINUTE, "the wait fails immediately");

        drop(wait_for_second_sync(&journal, None));
        assert!(
            journal.ring().waiters.by_key.is_empty(),
            "no waiters remain"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_wait_from_before_clear_leaves_later_wait() {
        let journal = Arc::new(Journal::new(Capacity::default()));
        let earlier = wait_for_second_sync(&journal, None);
        journal.clear();
        let later = wait_for_second_sync(&journal, None);
        drop(earlier);
        sync(&journal, "a");
        sync(&journal, "a");
        assert_eq!(later.within(MINUTE).await.unwrap().count, 2);
    }

    #[test]
    fn waiter_is_notified_for_each_condition_type() {
        let journal = Arc::new(Journal::new(Capacity::default()));
        for filter_json in [
            json!({}),
            json!({"agent": "a"}),
            json!({"node": "n-a"}),
            json!({"cluster": "c"}),
            json!({"endpoint": "sync"}),
            json!({"code": "ok"}),
            json!({"status": 200, "agent": "a"}),
        ] {
            let mut pending = journal.wait(matching(filter_json.clone()), NonZeroU64::MIN, None);
            sync(&journal, "a");
            assert!(pending.receiver.try_recv().is_ok(), "{filter_json}");
        }
    }
}
