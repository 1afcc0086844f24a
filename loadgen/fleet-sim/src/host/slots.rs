//! A node's boot entries: the default, the one-shot entry for the next boot, and the rollback timer
//! (OP-5, OP-6).

use std::collections::BTreeMap;

use agent_core::machine::Evidence;
use agent_core::pbx::TaskOutput;
use agent_core::pbx::boot::{BootId, Booted, Image};
use agent_core::time::Monotonic;
use litemap::LiteMap;
use protocol::hash::Sha256Hex;
use protocol::id::{EntryName, OperationId};
use protocol::pbx::sync::BootReport;

/// The size of a boot partition.
const PARTITION_BYTES: u64 = 4 << 30;
/// The size of the preinstalled image.
const FIRST_IMAGE_BYTES: u64 = 512_000_000;

/// A node's boot entries and its current boot.
#[derive(Debug)]
pub(super) struct Slots {
    entries: LiteMap<EntryName, Slot>,
    default: EntryName,
    one_shot: Option<EntryName>,
    selected: EntryName,
    boots: u32,
    pub(super) booted_at: Monotonic,
    /// The timer that rolls back an entry on trial. It is on disk, so every boot arms it.
    rollback: Option<RollbackTimer>,
    /// The boot in which each operation issued its reboot.
    issued: BTreeMap<OperationId, BootId>,
    fetched: Option<Sha256Hex>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Slot {
    download: Sha256Hex,
    booted: Sha256Hex,
    bytes: u64,
    k3s_version: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct RollbackTimer {
    from: EntryName,
    after_ms: u64,
}

impl Slots {
    /// The state of a freshly installed server.
    pub(super) fn new(boot: &BootReport, k3s_version: &str) -> Self {
        let slot = Slot {
            download: boot.image_sha256,
            booted: boot.image_sha256,
            bytes: FIRST_IMAGE_BYTES,
            k3s_version: k3s_version.to_owned(),
        };
        Self {
            // A single entry is trivially sorted. Collecting would allocate room for four.
            entries: LiteMap::from_sorted_store_unchecked(vec![(boot.entry.clone(), slot)]),
            default: boot.entry.clone(),
            one_shot: None,
            selected: boot.entry.clone(),
            boots: 1,
            booted_at: Monotonic::default(),
            rollback: None,
            issued: BTreeMap::new(),
            fetched: None,
        }
    }

    /// Boots the node. The loader consumes the one-shot entry if there is one, and otherwise uses
    /// the default.
    pub(super) fn boot(&mut self, now: Monotonic) {
        let one_shot = self.one_shot.take();
        let requested = one_shot.filter(|entry| self.entries.contains_key(entry));
        let was_tried = self.is_on_trial() || self.issued.values().any(|it| *it == self.boot_id());
        self.selected = requested.unwrap_or_else(|| self.default.clone());
        // The agent removes an image that it tried and did not commit.
        if let Some(RollbackTimer { from, .. }) = &self.rollback
            && was_tried
            && ![&self.selected, &self.default].contains(&from)
        {
            self.entries.remove(from);
        }
        self.boots += 1;
        self.booted_at = now;
    }

    pub(super) fn boot_id(&self) -> BootId {
        BootId(format!("boot-{}", self.boots))
    }

    pub(super) fn booted(&self) -> Booted {
        Booted {
            boot_id: self.boot_id(),
            entry: self.selected.clone(),
        }
    }

    fn slot(&self) -> &Slot {
        let slot = self.entries.get(&self.selected);
        slot.expect("the running entry is never removed")
    }

    pub(super) fn report(&self) -> BootReport {
        BootReport {
            image_sha256: self.slot().booted,
            entry: self.selected.clone(),
        }
    }

    pub(super) fn k3s_version(&self) -> &str {
        &self.slot().k3s_version
    }

    /// The free space. The previous image stays until the new one is complete.
    pub(super) fn bytes_free(&self) -> u64 {
        PARTITION_BYTES.saturating_sub(self.entries.values().map(|slot| slot.bytes).sum())
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &EntryName> {
        self.entries.keys()
    }

    pub(super) fn default(&self) -> &EntryName {
        &self.default
    }

    /// Whether the running entry is not the default.
    pub(super) fn is_on_trial(&self) -> bool {
        self.selected != self.default
    }

    /// When the rollback timer will reboot the node, unless it is disarmed first.
    pub(super) fn rollback_at(&self) -> Option<Monotonic> {
        let rollback = self.rollback.as_ref()?;
        (rollback.from == self.selected).then(|| self.booted_at.plus_ms(rollback.after_ms))
    }

    pub(super) fn fetch(&mut self, image: &Image) {
        self.fetched = Some(image.sha256);
    }

    pub(super) fn has_fetched(&self, image: &Image) -> bool {
        self.fetched == Some(image.sha256) || self.has_staged(image)
    }

    pub(super) fn has_staged(&self, image: &Image) -> bool {
        let staged = self.entries.get(&image.entry);
        staged.is_some_and(|slot| slot.download == image.sha256)
    }

    pub(super) fn set_default(&mut self, entry: &EntryName) {
        self.default = entry.clone();
    }

    pub(super) fn stage(&mut self, image: &Image) {
        let slot = Slot {
            download: image.sha256,
            booted: image.image_sha256,
            bytes: image.size,
            k3s_version: image.k3s_version.clone(),
        };
        self.entries.insert(image.entry.clone(), slot);
    }

    /// Removes all other entries.
    pub(super) fn retain(&mut self, entries: [&EntryName; 2]) {
        self.entries.retain(|entry, _| entries.contains(&entry));
    }

    pub(super) fn arm(&mut self, from: &EntryName, after_ms: u64) {
        self.rollback = Some(RollbackTimer {
            from: from.clone(),
            after_ms,
        });
    }

    pub(super) fn disarm(&mut self) {
        self.rollback = None;
    }

    pub(super) fn issue(&mut self, operation: &OperationId) {
        self.issued.insert(operation.clone(), self.boot_id());
    }

    pub(super) fn set_one_shot(&mut self, entry: &EntryName) {
        self.one_shot = Some(entry.clone());
    }

    /// The evidence of an operation's reboot into `entry` (OPS-4).
    pub(super) fn reboot_evidence(
        &self,
        operation: &OperationId,
        entry: &EntryName,
    ) -> Evidence<TaskOutput> {
        match self.issued.get(operation) {
            None => Evidence::NotStarted,
            Some(in_boot) if *in_boot != self.boot_id() => {
                Evidence::Completed(TaskOutput::Booted(self.booted()))
            }
            // The reboot was requested, and has not begun.
            Some(_) if self.one_shot.as_ref() == Some(entry) => Evidence::NotStarted,
            Some(_) => Evidence::Unclear(
                "a reboot was about to be issued in this boot, and no entry is set for one boot"
                    .to_owned(),
            ),
        }
    }
}
