//! Prunes files that k3s never deletes. A failure only postpones the pruning to the next operation.

use std::fs;
use std::path::{Path, PathBuf};

use agent_drive::files::Root;
use jiff::Timestamp;
use protocol::id::SnapshotName;

use super::datastore::DATA;
use super::files::K3sFiles;
use crate::host::bucket::Bucket;
use crate::host::support::readable_entries;

const SNAPSHOTS_RETAINED: usize = 5;
const DATASTORES_RETAINED: usize = 3;

/// Deletes older on-demand snapshots of which the bucket has a copy. k3s prunes the scheduled ones.
pub(in crate::host) async fn prune_snapshots(k3s: &K3sFiles, bucket: &Bucket<'_>) {
    let scheduled = k3s.scheduled_snapshot_prefix();
    let is_on_demand = |name: &str| !name.starts_with(&scheduled);
    for (name, path) in surplus(&k3s.snapshot_directory(), SNAPSHOTS_RETAINED, is_on_demand) {
        let (Ok(name), Ok(local)) = (name.parse(), fs::metadata(&path)) else {
            continue;
        };
        let Ok(size) = bucket.size_of(&name).await else {
            return;
        };
        if size == Some(local.len())
            && let Err(error) = fs::remove_file(&path)
        {
            tracing::warn!("cannot prune {}: {error}", path.display());
        }
    }
}

/// Deletes the oldest of the datastores that restores have set aside.
pub(in crate::host) fn prune_datastores(root: &Root) {
    let is_set_aside = |name: &str| name.starts_with("etcd-old-");
    for (_, path) in surplus(&root.path(DATA), DATASTORES_RETAINED, is_set_aside) {
        if let Err(error) = fs::remove_dir_all(&path) {
            tracing::warn!("cannot prune {}: {error}", path.display());
        }
    }
}

/// The Unix time that k3s appends to the names of snapshots and of replaced datastores.
fn time_in_name(name: &str) -> Option<u64> {
    let (_, time) = name.trim_end_matches(".zip").rsplit_once('-')?;
    time.parse().ok()
}

/// When k3s took a snapshot. A file that was renamed can end in another number, such as that of
/// `try-2`.
pub(in crate::host) fn snapshot_time(name: &SnapshotName) -> Option<Timestamp> {
    const YEAR_2001: u64 = 1_000_000_000;
    let seconds = time_in_name(name.as_str()).filter(|it| *it >= YEAR_2001)?;
    Timestamp::from_second(seconds.try_into().ok()?).ok()
}

/// The matching entries beyond the newest `keep`, by the time in their names.
fn surplus(
    directory: &Path,
    keep: usize,
    matches: impl Fn(&str) -> bool,
) -> Vec<(String, PathBuf)> {
    let mut dated: Vec<_> = readable_entries(directory)
        .filter_map(|entry| {
            let name = entry
                .file_name()
                .into_string()
                .ok()
                .filter(|name| matches(name))?;
            Some((time_in_name(&name)?, (name, entry.path())))
        })
        .collect();
    dated.sort();
    dated
        .into_iter()
        .rev()
        .skip(keep)
        .map(|(_, entry)| entry)
        .collect()
}
