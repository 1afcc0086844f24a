//! Access to the portal's state and locks, for request handlers and the control API.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError, RwLockReadGuard, RwLockWriteGuard};

use protocol::id::{AgentId, ClusterId};
use scenario::fault::{FaultRules, TriggeredFault};

use super::{Portal, Shard, initial_fault_rules, lock};
use crate::clock::{ClockSetting, PortalInstant};
use crate::counters::ResponseCounters;
use crate::hetzner::Hetzner;
use crate::identities::KeyRegistry;
use crate::releases::Releases;
use crate::request::PortalNow;
use crate::state::{Change, Changes};

impl Portal {
    pub(crate) fn instant(&self, now: PortalNow) -> PortalInstant {
        self.clock().instant(now)
    }

    pub(crate) fn counters(&self) -> &ResponseCounters {
        &self.counters
    }

    /// Restores the initial fault rules and discards any added since.
    pub(crate) fn reset_faults(&self, at_ms: u64) {
        *self.fault_rules() = initial_fault_rules(&self.settings, at_ms);
        self.removed_counts().clear();
        let has_faults = !self.settings.faults.is_empty();
        self.has_faults.store(has_faults, Ordering::Relaxed);
    }

    /// The fault rules. They belong to the test setup and are not persisted.
    pub(crate) fn fault_rules(&self) -> MutexGuard<'_, FaultRules> {
        lock(&self.faults)
    }

    /// Reverts the injection count of a fault that had no effect, even if its rule has since been
    /// removed.
    pub(crate) fn revert_injection(&self, triggered: &TriggeredFault) {
        let is_active = self.fault_rules().undo_trigger(triggered);
        if !is_active && let Some(count) = self.removed_counts().get_mut(&triggered.rule.name) {
            *count = count.saturating_sub(1);
        }
    }

    /// The injection counts of removed rules, by name. Lock this after the fault rules.
    pub(crate) fn removed_counts(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        lock(&self.removed_counts)
    }

    /// Assigns the next sequence number to `changes`. The affected state must still be locked.
    pub(crate) fn assign_sequence(&self, changes: Vec<Change>) -> Changes {
        let sequence = if changes.is_empty() {
            0
        } else {
            self.sequence.fetch_add(1, Ordering::Relaxed) + 1
        };
        for change in &changes {
            self.known_secrets.record(change);
        }
        Changes { sequence, changes }
    }

    /// Discards all state except the settings, the release keys, the clock setting and the
    /// simulated Hetzner API. Calls `finish` with the last two while everything is still locked.
    pub(crate) fn clear_all<T>(
        &self,
        finish: impl FnOnce(&mut ClockSetting, &mut Hetzner) -> T,
    ) -> T {
        let mut shards: Vec<_> = self.shards.iter().map(lock).collect();
        let mut registry = self.registry();
        let mut releases = self.releases_mut();
        for shard in &mut shards {
            shard.state.apply(&Change::Emptied);
            shard.sealer.clear();
            shard.windows.clear();
            shard.reports.clear();
        }
        registry.apply(&Change::Emptied);
        *releases = Releases::initial(&self.settings.release_key);
        let mut hetzner = self.hetzner_mut();
        finish(&mut self.clock_mut(), &mut hetzner)
    }

    pub(crate) fn shard(&self, index: usize) -> MutexGuard<'_, Shard> {
        lock(&self.shards[index])
    }

    pub(crate) fn agent_shard(&self, agent: &AgentId) -> MutexGuard<'_, Shard> {
        self.shard(self.settings.shards.of_agent(agent))
    }

    pub(crate) fn cluster_shard(&self, cluster: &ClusterId) -> MutexGuard<'_, Shard> {
        self.shard(self.settings.shards.of_cluster(cluster))
    }

    pub(crate) fn registry(&self) -> MutexGuard<'_, KeyRegistry> {
        lock(&self.registry)
    }

    pub(crate) fn releases(&self) -> RwLockReadGuard<'_, Releases> {
        self.releases.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn releases_mut(&self) -> RwLockWriteGuard<'_, Releases> {
        self.releases
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn hetzner(&self) -> RwLockReadGuard<'_, Hetzner> {
        self.hetzner.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn hetzner_mut(&self) -> RwLockWriteGuard<'_, Hetzner> {
        self.hetzner.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn clock(&self) -> RwLockReadGuard<'_, ClockSetting> {
        self.clock.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn clock_mut(&self) -> RwLockWriteGuard<'_, ClockSetting> {
        self.clock.write().unwrap_or_else(PoisonError::into_inner)
    }
}
