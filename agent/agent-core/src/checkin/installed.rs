//! What the agent remembers about a service's installed files, which the files themselves do not
//! show.

use std::collections::{BTreeMap, BTreeSet};

use protocol::hash::Sha256Hex;
use serde::{Deserialize, Serialize};

use super::apply::MANAGED_HEADER;
use super::host_task::HostState;
use super::task::{File, FileReplacement};

/// The persisted record of one service. Releases up to 0.8.0 drop it when they store their state,
/// so it never describes files that they have replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Installed {
    /// The hash of the content that the agent left in each file. Other content is an edit (SVC-6).
    file_hashes: BTreeMap<String, Sha256Hex>,
    /// The names of removed hosts that a DHCP lease still has (SVC-12).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) removed_hosts: BTreeSet<String>,
}

impl Installed {
    /// Tracks exactly the desired files. One without a hash may be from an earlier release, so its
    /// current content counts as the agent's, unless the service's main file lacks the header.
    pub(super) fn track(&mut self, desired: &[File], host_state: &HostState) {
        let is_takeover = desired.first().is_some_and(|main| {
            let installed = host_state.text(&main.path);
            main.content.starts_with(MANAGED_HEADER)
                && !installed.is_empty()
                && !installed.starts_with(MANAGED_HEADER)
        });
        let first_hash = |file: &File| {
            let state = host_state.files.get(&file.path);
            let content = state.and_then(|it| it.content.as_deref());
            let own = content.filter(|it| !is_takeover || *it == file.content.as_bytes());
            Sha256Hex::of(own.unwrap_or_default())
        };
        let hashes = desired.iter().map(|file| {
            let known = self.file_hashes.get(&file.path).copied();
            (file.path.clone(), known.unwrap_or_else(|| first_hash(file)))
        });
        self.file_hashes = hashes.collect();
    }

    pub(super) fn replacement(&self, file: &File, host_state: &HostState) -> FileReplacement {
        FileReplacement {
            path: file.path.clone(),
            was_there: host_state.files.contains_key(&file.path),
            old_hash: self.file_hashes.get(&file.path).copied(),
            new_hash: Some(Sha256Hex::of(file.content.as_bytes())),
        }
    }

    /// Records new files that stay in place.
    pub(super) fn commit(&mut self, replacements: &[FileReplacement]) {
        let hashes = replacements
            .iter()
            .filter_map(|it| Some((it.path.clone(), it.new_hash?)));
        self.file_hashes.extend(hashes);
    }
}
