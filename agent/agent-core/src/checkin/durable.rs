//! The state that persists between runs (CHK-4).
//!
//! The last snapshot is stored as received. No password and no rendered file is stored, only the
//! files' hashes (CHK-11).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::checkin::snapshot::RawSnapshot;
use protocol::checkin::{EntityTag, LastApply, Seconds, Service, VolumeId, VolumeResult};
use protocol::hash::Sha256Hex;
use serde::{Deserialize, Serialize};

use super::installed::Installed;
use super::task::FileReplacement;
use crate::journal::{Ledger, StepRecord};

/// The time in [`Retry::at`] with which the operator asks for an attempt.
pub(super) const REQUESTED: Seconds = Seconds(0);
/// The delay after a volume's first failure, in seconds (CHK-6).
const RETRY_SECONDS_FIRST: u64 = 30;
/// A volume's maximum delay, in seconds (CHK-6).
const RETRY_SECONDS_MAX: u64 = 15 * 60;

/// Keeps the shift from overflowing. The maximum delay is reached earlier.
const RETRY_DOUBLINGS_MAX: u32 = 16;

/// The check-in agent's persisted state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Durable {
    /// The tag of the last snapshot received, which is sent with each check-in (CHK-11).
    pub seen: Option<EntityTag>,
    /// The tag of the last snapshot that was applied completely.
    pub applied: Option<EntityTag>,
    pub services: BTreeMap<Service, ServiceStatus>,
    pub volumes: BTreeMap<VolumeId, VolumeStatus>,
    /// Results that the Manager has not acknowledged yet (VOL-3).
    pub undelivered: BTreeMap<VolumeId, VolumeResult>,
    /// Rollback records of the services whose files are being replaced (SVC-6).
    pub underway: BTreeMap<Service, Vec<FileReplacement>>,
    /// Services that were enabled for the mail claim and are disabled when it is lost (MAIL-3).
    pub enabled: BTreeSet<Service>,
    pub installed: BTreeMap<Service, Installed>,
    /// The last snapshot. It is stored in a separate file to keep the state file readable.
    #[serde(skip)]
    pub snapshot: Option<Arc<RawSnapshot>>,
}

/// The result of a service's last apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    pub last: LastApply,
    /// The error, or the entries that were skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
}

/// The result of a volume's last apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    pub result: VolumeResult,
    /// The hash of the volume's specification.
    pub of: Sha256Hex,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
}

impl VolumeStatus {
    /// Whether this specification was applied successfully, so that the directory now belongs to
    /// its container.
    pub fn is_applied(&self, spec_hash: Sha256Hex) -> bool {
        self.result.applied && self.of == spec_hash
    }
}

/// The retry schedule of a failed apply (CHK-6).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    /// Consecutive failures.
    pub failures: u32,
    /// The earliest time of the next attempt.
    pub at: Seconds,
    /// The hash of the content that failed. Different content is tried immediately.
    pub of: Sha256Hex,
}

/// The unit of work that a task belongs to, which determines the record that it requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Work {
    /// Tasks that are safe at any time and need no record.
    Anytime,
    /// Replacing a service's files.
    Apply(Service),
    /// Removing a service's staged and backup files.
    Clear(Service),
    /// Enabling a service.
    Enable(Service),
}

impl Ledger for Durable {
    type Work = Work;

    fn holds(&self, record: &StepRecord<Work>) -> bool {
        match record.work {
            Work::Anytime => true,
            Work::Apply(service) => self.underway.contains_key(&service),
            Work::Clear(service) => !self.underway.contains_key(&service),
            Work::Enable(service) => self.enabled.contains(&service),
        }
    }
}

impl Durable {
    /// Lets the next run try every failed service and volume again.
    pub fn make_retries_due(&mut self) {
        let services = self.services.values_mut().map(|it| &mut it.retry);
        let volumes = self.volumes.values_mut().map(|it| &mut it.retry);
        for retry in services.chain(volumes).flatten() {
            retry.at = REQUESTED;
        }
    }
}

impl Retry {
    /// A volume's schedule after another failure. The count restarts if the content has changed.
    pub fn after(previous: Option<Self>, content_hash: Sha256Hex, now: Seconds) -> Self {
        let same = previous.filter(|previous| previous.of == content_hash);
        let failures = same.map_or(0, |same| same.failures).saturating_add(1);
        let doublings = (failures - 1).min(RETRY_DOUBLINGS_MAX);
        let wait = (RETRY_SECONDS_FIRST << doublings).min(RETRY_SECONDS_MAX);
        Self {
            failures,
            at: Seconds(now.0.saturating_add(wait)),
            of: content_hash,
        }
    }

    /// Whether the retry of a volume must still wait. A clock that was set back never extends
    /// the wait beyond the maximum delay.
    pub fn is_delayed(&self, content_hash: Sha256Hex, now: Seconds) -> bool {
        let remaining = self.at.0.saturating_sub(now.0);
        self.of == content_hash && (1..=RETRY_SECONDS_MAX).contains(&remaining)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule CHK-6
    #[test]
    fn chk_6_retry_delay_doubles_from_30_s_to_15_min() {
        let content_hash = Sha256Hex::of(b"this");
        let mut retry = None;
        let mut now = 1_771_234_560;
        let mut waits = Vec::new();
        for _ in 0..8 {
            let next = Retry::after(retry, content_hash, Seconds(now));
            waits.push(next.at.0 - now);
            assert!(next.is_delayed(content_hash, Seconds(next.at.0 - 1)));
            assert!(!next.is_delayed(content_hash, next.at));
            assert!(!next.is_delayed(Sha256Hex::of(b"that"), Seconds(now)));
            retry = Some(next);
            now = next.at.0;
        }
        assert_eq!(waits, [30, 60, 120, 240, 480, 900, 900, 900]);
        let other = Retry::after(retry, Sha256Hex::of(b"that"), Seconds(now));
        assert_eq!(other.failures, 1, "different content restarts the count");
        let earlier_time = Seconds(now - 100_000);
        assert!(!retry.unwrap().is_delayed(content_hash, earlier_time));
    }
}
