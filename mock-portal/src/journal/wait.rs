//! Who waits for a request that has not come yet.
//!
//! Nobody asks again and again: whoever adds an entry tells those whom it concerns. They are found by one condition of
//! theirs, so that a request that concerns nobody looks into a few empty places, however many wait.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, NodeName};
use tokio::sync::oneshot;

use super::verify::{Expected, Forgotten, Found, NotSo};
use super::{Entry, Journal, Match};

/// All who wait.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    last: u64,
    by_mark: HashMap<Mark, Vec<Waiter>>,
}

/// What a waiter is found by: the first of these that its match names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Mark {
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
    /// How many have to come until it is told.
    missing: u64,
    arrived: oneshot::Sender<(u64, Entry)>,
}

impl Mark {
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

    /// All that an entry can be found by.
    fn all_of(entry: &Entry) -> impl Iterator<Item = Self> {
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
    /// Tells those for whom this entry is the last one missing.
    pub(super) fn tell(&mut self, number: u64, entry: &Entry) {
        if self.by_mark.is_empty() {
            return;
        }
        for mark in Mark::all_of(entry) {
            let Some(waiters) = self.by_mark.get_mut(&mark) else {
                continue;
            };
            let is_served = |waiter: &mut Waiter| {
                let takes = waiter.matching.takes(entry);
                waiter.missing -= u64::from(takes);
                waiter.missing == 0
            };
            for waiter in waiters.extract_if(.., is_served) {
                // Who has gone meanwhile needs nothing.
                let _ = waiter.arrived.send((number, entry.clone()));
            }
            if waiters.is_empty() {
                self.by_mark.remove(&mark);
            }
        }
    }

    fn add(&mut self, waiter: Waiter) {
        let mark = Mark::of(&waiter.matching);
        self.by_mark.entry(mark).or_default().push(waiter);
    }

    fn remove(&mut self, matching: &Match, id: u64) {
        let mark = Mark::of(matching);
        if let Some(waiters) = self.by_mark.get_mut(&mark) {
            waiters.retain(|waiter| waiter.id != id);
            if waiters.is_empty() {
                self.by_mark.remove(&mark);
            }
        }
    }
}

/// A wait for a request. Dropping it ends it.
#[derive(Debug)]
pub struct Waiting {
    journal: Arc<Journal>,
    id: u64,
    matching: Match,
    count: NonZeroU64,
    since: u64,
    /// What may have been meant and was no longer there when it began.
    forgotten: Option<Forgotten>,
    arrived: oneshot::Receiver<(u64, Entry)>,
}

impl Journal {
    /// Begins to wait for the `count`-th request that is meant, from now on or among those with a number above `since`.
    pub fn wait(
        self: &Arc<Self>,
        matching: Match,
        count: NonZeroU64,
        since: Option<u64>,
    ) -> Waiting {
        let (arrives, arrived) = oneshot::channel();
        let mut ring = self.ring();
        let since = since.unwrap_or(ring.last());
        let mut there = ring.after(since).filter(|(_, entry)| matching.takes(entry));
        let mut missing = count.get();
        let last = there.find(|_| {
            missing -= 1;
            missing == 0
        });
        let last = last.map(|(number, entry)| (number, entry.clone()));
        drop(there);
        let forgotten = ring.forgotten_of(&matching, since);
        ring.waiters.last += 1;
        let id = ring.waiters.last;
        match last {
            // Nobody can have gone yet.
            Some(last) => _ = arrives.send(last),
            None => ring.waiters.add(Waiter {
                id,
                matching: matching.clone(),
                missing,
                arrived: arrives,
            }),
        }
        drop(ring);
        Waiting {
            journal: Arc::clone(self),
            id,
            matching,
            count,
            since,
            forgotten,
            arrived,
        }
    }
}

impl Waiting {
    /// Waits at most so long.
    ///
    /// # Errors
    /// It did not come, or the journal was emptied.
    pub async fn within(mut self, patience: Duration) -> Result<Found, NotSo> {
        let count = self.count.get();
        match tokio::time::timeout(patience, &mut self.arrived).await {
            Ok(Ok((number, entry))) => Ok(Found {
                count,
                matches: vec![self.journal.line(number, entry, false)],
                forgotten: self.forgotten,
                ..Found::default()
            }),
            Ok(Err(_)) => Err(NotSo {
                detail: "the journal was cleared during the wait".to_owned(),
                hint: "the portal was reset or is shutting down; wait again".to_owned(),
                found: Box::default(),
            }),
            Err(_) => {
                let expected = Expected {
                    at_least: count,
                    at_most: None,
                };
                expected.judge(self.journal.find(&self.matching, self.since))
            }
        }
    }
}

impl Drop for Waiting {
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
    fn second(journal: &Arc<Journal>, since: Option<u64>) -> Waiting {
        let meant = matching(json!({"node": "n-a", "endpoint": "sync"}));
        journal.wait(meant, NonZeroU64::new(2).unwrap(), since)
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_with_the_request_that_was_missing() {
        let journal = Arc::new(Journal::new(Capacity::default()));
        sync(&journal, "a");
        let (from_now, from_start) = (second(&journal, None), second(&journal, Some(0)));
        for agent in ["b", "a", "b", "a", "a"] {
            sync(&journal, agent);
        }
        for (waiting, number) in [
            (from_now, 5),
            (from_start, 3),
            (second(&journal, Some(0)), 3),
            (second(&journal, Some(3)), 6),
        ] {
            let found = waiting.within(Duration::ZERO).await.unwrap();
            assert_eq!((found.count, found.matches[0].sequence), (2, number));
        }
        assert!(journal.ring().waiters.by_mark.is_empty(), "nobody is left");
    }

    // Which one the second is cannot be said any more.
    #[tokio::test(start_paused = true)]
    async fn a_wait_tells_what_had_made_room_before() {
        let journal = Arc::new(Journal::new(Capacity::of(3)));
        for _ in 0..5 {
            sync(&journal, "a");
        }
        for (since, forgotten) in [(0, Some(2)), (2, None)] {
            let waiting = second(&journal, Some(since));
            let found = waiting.within(Duration::ZERO).await.unwrap();
            assert_eq!(found.forgotten.map(|it| it.count), forgotten);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_in_vain_ends_with_what_there_was() {
        let journal = Arc::new(Journal::new(Capacity::default()));
        let (begun, waiting) = (Instant::now(), second(&journal, None));
        sync(&journal, "a");
        sync(&journal, "b");
        let why = waiting.within(MINUTE).await.unwrap_err();
        assert_eq!(begun.elapsed(), MINUTE);
        assert_eq!(why.detail, "1 request matches, and at least 2 was expected");
        assert_eq!(why.found.nearest[0].came.as_deref(), Some("n-b"));

        let waiting = second(&journal, None);
        journal.clear();
        let why = waiting.within(MINUTE).await.unwrap_err();
        assert!(why.detail.contains("cleared"), "{why:?}");
        assert_eq!(begun.elapsed(), MINUTE, "it is told at once");

        drop(second(&journal, None));
        assert!(journal.ring().waiters.by_mark.is_empty(), "nobody is left");
    }

    #[test]
    fn whoever_waits_is_found_by_each_condition() {
        let journal = Arc::new(Journal::new(Capacity::default()));
        for said in [
            json!({}),
            json!({"agent": "a"}),
            json!({"node": "n-a"}),
            json!({"cluster": "c"}),
            json!({"endpoint": "sync"}),
            json!({"code": "ok"}),
            json!({"status": 200, "agent": "a"}),
        ] {
            let mut waiting = journal.wait(matching(said.clone()), NonZeroU64::MIN, None);
            sync(&journal, "a");
            assert!(waiting.arrived.try_recv().is_ok(), "{said}");
        }
    }
}
