//! Measures how long a shard's heartbeat has been missing, without counting time in which it could
//! not have arrived.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::Tolerance;
use crate::state::State;

/// A longer gap between two successful reads is an outage of the API server, or a suspended
/// observer.
const GAP_MAX: Duration = Duration::from_secs(5);
/// For this long, a heartbeat shows that pods can write to the API server.
const RECENT_SECONDS: u64 = 15;

/// A clock that stands still while the API server cannot be read.
#[derive(Debug, Default)]
pub(crate) struct ObservedTime {
    read_at: Option<Instant>,
    total: Duration,
}

impl ObservedTime {
    /// Records a successful read, and returns the seconds so far.
    pub(crate) fn advance(&mut self, now: Instant) -> u64 {
        let previous = self.read_at.replace(now).unwrap_or(now);
        self.total += (now - previous).min(GAP_MAX);
        self.seconds()
    }

    pub(crate) fn seconds(&self) -> u64 {
        self.total.as_secs()
    }
}

/// The heartbeats of all shards. Times are those of an [`ObservedTime`].
#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    shards: Vec<Option<Heartbeat>>,
    second: u64,
    /// When any heartbeat last changed.
    changed_at: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Heartbeat {
    value: u64,
    since: u64,
    /// The seconds since then in which other shards were heard.
    missed: u64,
}

impl Heartbeats {
    pub(crate) fn observe(&mut self, second: u64, state: &State) {
        let elapsed = second - std::mem::replace(&mut self.second, second);
        let is_writable = state.stop.is_some()
            || self
                .changed_at
                .is_some_and(|it| second - it <= RECENT_SECONDS);
        self.shards.resize(state.shards.len(), None);
        for (status, last) in state.shards.iter().zip(&mut self.shards) {
            let Some(status) = status else { continue };
            match last {
                Some(last) if last.value == status.heartbeat => {
                    last.missed += if is_writable { elapsed } else { 0 };
                }
                _ => {
                    self.changed_at = Some(second);
                    *last = Some(Heartbeat {
                        value: status.heartbeat,
                        since: second,
                        missed: 0,
                    });
                }
            }
        }
    }

    /// Whether a status of the shard has been observed.
    pub(crate) fn knows(&self, shard: usize) -> bool {
        matches!(self.shards.get(shard), Some(Some(_)))
    }

    /// Why the shard is lost, if it was silent for `limit` seconds. If all shards are silent, the
    /// API server is probably rejecting them, and they get as long as they retry.
    pub(crate) fn loss(&self, shard: usize, limit: u64) -> Option<String> {
        let last = (*self.shards.get(shard)?)?;
        let silent = self.second - last.since;
        (last.missed >= limit || silent >= Tolerance::LONG.unavailable_seconds)
            .then(|| format!("no heartbeat for {silent} s"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Phase;

    /// The first second in which shard 0 is lost.
    fn lost_at(beats: fn(u64) -> [u64; 2]) -> Option<u64> {
        let mut heartbeats = Heartbeats::default();
        (0..1_000).find(|second| {
            let statuses = beats(*second).map(|it| Some((Phase::Running, it)));
            heartbeats.observe(*second, &State::example(&statuses));
            heartbeats.loss(0, 90).is_some()
        })
    }

    #[test]
    fn silence_counts_only_beside_other_heartbeats() {
        assert_eq!(lost_at(|second| [second.min(10), second / 5]), Some(100));
        assert_eq!(lost_at(|second| [second.min(10); 2]), Some(610));
        // All pods are rejected for 200 s, and shard 0 is the last to return.
        let rejected = |second| [230, 210].map(|end| if second < end { 0 } else { second });
        assert_eq!(lost_at(rejected), None);
    }

    #[test]
    fn outage_is_not_observed_time() {
        let mut time = ObservedTime::default();
        let start = Instant::now();
        let seconds = [0, 1, 2, 102, 103].map(|it| time.advance(start + Duration::from_secs(it)));
        assert_eq!(seconds, [0, 1, 2, 7, 8]);
    }
}
