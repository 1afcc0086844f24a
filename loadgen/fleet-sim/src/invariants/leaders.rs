//! Invariant 13: no agent changes a cluster's configuration while another may be its leader
//! (SYNC-6).
//!
//! A Lease counts from the time that the agent sent its last confirmed write. The agent may start a
//! change until the renewal deadline and must finish it before the Lease expires. No other agent
//! may make a change before then. All agents of a cluster are checked against one monotonic clock.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::time::Monotonic;
use foldhash::fast::FixedState;
use litemap::LiteMap;

use super::CheckRecorder;
use crate::trace::Event;
use results::invariant::Invariant;

/// The agents whose last confirmed write gave them each cluster's Lease, and since when.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaderChecker {
    write_sent_at: HashMap<usize, Monotonic, FixedState>,
    holders: HashMap<usize, LiteMap<usize, Monotonic>, FixedState>,
    /// The renewal under which each agent started its current change. A change cannot be cancelled,
    /// so losing the Lease meanwhile (for example through a restore) does not shorten its deadline.
    started_under: BTreeMap<usize, Monotonic>,
}

impl LeaderChecker {
    pub(super) fn observe(
        &mut self,
        (cluster, agent): (usize, usize),
        limits: &Arc<Limits>,
        event: &Event,
        recorder: &mut CheckRecorder<'_>,
    ) {
        let now = recorder.now.monotonic;
        match event {
            Event::LeaseAsked { writes: true } => {
                self.write_sent_at.insert(agent, now);
            }
            Event::LeaseWritten => {
                if let Some(write_sent_at) = self.write_sent_at.remove(&agent) {
                    self.holders
                        .entry(cluster)
                        .or_default()
                        .insert(agent, write_sent_at);
                }
            }
            Event::LeaseLost | Event::Booted(_) => {
                self.write_sent_at.remove(&agent);
                self.holders.entry(cluster).or_default().remove(&agent);
            }
            Event::Began(task) if task.changes_cluster => {
                let own_since = self
                    .holders
                    .get(&cluster)
                    .and_then(|holders| holders.get(&agent));
                let own_since = own_since.copied();
                match own_since {
                    Some(since) => self.started_under.insert(agent, since),
                    None => self.started_under.remove(&agent),
                };

                let violation = self
                    .check_lease(cluster, agent, own_since, limits, now)
                    .or_else(|| {
                        let since = own_since?;
                        let deadline = since.plus_ms(limits.lease_renew_ms_max);
                        (now >= deadline).then(|| {
                            let work = &task.record.work;
                            format!("{work} began after the Lease renewal deadline")
                        })
                    });
                recorder.record(Invariant::SingleLeader, violation);
            }
            Event::Ended {
                began: task,
                succeeded: true,
            } if task.changes_cluster => {
                let own_since = self.started_under.remove(&agent);
                let violation = self.check_lease(cluster, agent, own_since, limits, now);
                recorder.record(Invariant::SingleLeader, violation);
            }
            _ => {}
        }
    }

    fn check_lease(
        &self,
        cluster: usize,
        agent: usize,
        own_since: Option<Monotonic>,
        limits: &Limits,
        now: Monotonic,
    ) -> Option<String> {
        let empty = LiteMap::new();
        let holders = self.holders.get(&cluster).unwrap_or(&empty);
        let is_unexpired = |since: &Monotonic| now < since.plus_ms(limits.lease_ms);
        let Some(own_since) = own_since else {
            return Some("changes the cluster, and does not hold the Lease".to_owned());
        };
        if !is_unexpired(&own_since) {
            return Some("changes the cluster after the end of its own Lease".to_owned());
        }
        let another = holders
            .iter()
            .find(|(other, since)| **other != agent && is_unexpired(since));
        another.map(|_| "changes the cluster while another agent holds the Lease".to_owned())
    }
}
