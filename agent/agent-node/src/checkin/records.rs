//! Persists state between runs in `state.json`, and the last snapshot in `snapshot.json` (CHK-4,
//! CHK-11). `nginx-build` caches the output of `nginx -V` and is regenerated if it cannot be read.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use agent_core::checkin::durable::Durable;
use agent_drive::files::{Durability, replace};
use protocol::checkin::snapshot::RawSnapshot;
use protocol::checkin::{EntityTag, Service};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::state::{
    CorruptFilePolicy, LoadedRecord, RecordFile, StateDir, StateError, parse_record,
};

const STATE: &str = "state.json";
const SNAPSHOT: &str = "snapshot.json";
const NGINX_BUILD: &str = "nginx-build";

/// The open state files.
#[derive(Debug)]
pub struct Records<'a> {
    state: RecordFile<'a>,
    snapshot: RecordFile<'a>,
    /// The current content of `snapshot.json`.
    written: SnapshotContent,
    nginx_build: PathBuf,
    /// The services that were enabled for the mail claim before this run.
    pub(super) previously_enabled: BTreeSet<Service>,
}

/// The part of the engine's state that belongs in `snapshot.json`.
#[derive(Debug, PartialEq)]
struct SnapshotContent {
    tag: Option<EntityTag>,
    snapshot: Option<Arc<RawSnapshot>>,
}

impl SnapshotContent {
    fn of(durable: &Durable) -> Self {
        Self {
            tag: durable.seen.clone(),
            snapshot: durable.snapshot.clone(),
        }
    }
}

/// A snapshot stored together with its ETag. A tag from `state.json` could belong to another
/// snapshot and suppress a needed download.
#[derive(Serialize, Deserialize)]
struct TaggedSnapshot<S> {
    tag: Option<EntityTag>,
    snapshot: S,
}

impl<'a> Records<'a> {
    /// Opens both state files. Also returns the initial state and a message for each corrupt file.
    /// Corruption never prevents a run, because a lost snapshot is requested again.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn open(state_dir: &'a StateDir) -> Result<(Self, Durable, Vec<String>), StateError> {
        Self::read(state_dir, CorruptFilePolicy::GoesAside)
    }

    /// Like [`Records::open`], but leaves corrupt files in place.
    pub fn open_read_only(
        state_dir: &'a StateDir,
    ) -> Result<(Self, Durable, Vec<String>), StateError> {
        Self::read(state_dir, CorruptFilePolicy::Stays)
    }

    fn read(
        state_dir: &'a StateDir,
        on_corrupt: CorruptFilePolicy,
    ) -> Result<(Self, Durable, Vec<String>), StateError> {
        let mut problems = Vec::new();
        let inherited = super::takeover::inherit(
            &state_dir.path().join(STATE),
            on_corrupt == CorruptFilePolicy::GoesAside,
        )?;
        let is_takeover = inherited.is_some();
        let on_corrupt_state = if is_takeover {
            CorruptFilePolicy::Stays
        } else {
            on_corrupt
        };
        let (state, loaded) = state_dir.file(STATE, parse_record, on_corrupt_state)?;
        let stored_state = inherited
            .or_else(|| intact_record(STATE, loaded, &mut problems))
            .unwrap_or_default();
        let (snapshot, loaded) = state_dir.file(SNAPSHOT, parse_record, on_corrupt)?;
        let tagged: Option<TaggedSnapshot<RawSnapshot>> =
            intact_record(SNAPSHOT, loaded, &mut problems);
        // A snapshot from before a return to the Node agent is stale.
        let (tag, last) = tagged
            .filter(|_| !is_takeover)
            .map(|it| (it.tag, Arc::new(it.snapshot)))
            .unzip();
        let durable = Durable {
            seen: tag.flatten(),
            snapshot: last,
            ..stored_state
        };
        let records = Self {
            state,
            snapshot,
            written: SnapshotContent::of(&durable),
            nginx_build: state_dir.path().join(NGINX_BUILD),
            previously_enabled: durable.enabled.clone(),
        };
        Ok((records, durable, problems))
    }

    /// Stores the engine's state. The snapshot is written first, because the rest of the state
    /// refers to it.
    ///
    /// # Errors
    /// Fails on an I/O error, leaving the previous state in place.
    pub fn store(&mut self, durable: &Durable) -> Result<(), StateError> {
        let current = SnapshotContent::of(durable);
        if current != self.written {
            if let Some(snapshot) = current.snapshot.as_deref() {
                let tag = current.tag.clone();
                self.snapshot
                    .write(&to_raw(&TaggedSnapshot { tag, snapshot }))?;
            }
            self.written = current;
        }
        self.state.write(&to_raw(durable))
    }

    pub(super) fn snapshot(&self) -> Option<Arc<RawSnapshot>> {
        self.written.snapshot.clone()
    }

    /// The cached output of `nginx -V`, if the binary has not changed since.
    pub fn nginx_build(&self, program: &Metadata) -> Option<String> {
        let cached = fs::read_to_string(&self.nginx_build).ok()?;
        let build_info = cached.strip_prefix(&*file_identity(program))?;
        Some(build_info.to_owned())
    }

    /// Caches the output of `nginx -V`.
    pub(crate) fn cache_nginx_build(&self, program: &Metadata, build_info: &str) {
        let text = file_identity(program) + build_info;
        // If this fails, the next run queries nginx again.
        let _ = replace(
            &self.nginx_build,
            0o600,
            text.as_bytes(),
            Durability::PowerLoss,
        );
    }
}

/// A line that identifies one version of a file. It includes the ctime, which every write changes.
pub(super) fn file_identity(file: &Metadata) -> String {
    format!(
        "{} {} {}.{:09}\n",
        file.ino(),
        file.size(),
        file.ctime(),
        file.ctime_nsec()
    )
}

fn to_raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("all map keys are strings or numbers")
}

/// Returns only an intact current record. The previous generation is useless, because the Manager
/// has newer state.
fn intact_record<T>(name: &str, loaded: LoadedRecord<T>, problems: &mut Vec<String>) -> Option<T> {
    let reason = match loaded {
        LoadedRecord::Nothing => return None,
        LoadedRecord::Whole(record) => return Some(record),
        LoadedRecord::Previous { lost: reason, .. } | LoadedRecord::Lost { lost: reason, .. } => {
            reason
        }
    };
    problems.push(format!("{name}: {reason}; starting with empty state"));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule CHK-11: with a mismatched tag, the host would get a 304 and keep serving the wrong
    // snapshot.
    #[test]
    fn chk_11_tag_matches_snapshot_after_interrupted_write() {
        let temp_dir = tempfile::tempdir().unwrap();
        let durable_for = |name: &str| {
            let json = RawValue::from_string(format!("{{\"site\":{{\"name\":\"{name}\"}}}}"));
            Durable {
                seen: format!("\"{name}\"").parse().ok(),
                snapshot: Some(Arc::new(RawSnapshot::new(json.unwrap()).unwrap())),
                ..Durable::default()
            }
        };
        let state_dir =
            StateDir::of("opensource-agent", temp_dir.path().to_owned(), 0o711).unwrap();
        for failing_file in [STATE, SNAPSHOT] {
            let (mut records, ..) = Records::open(&state_dir).unwrap();
            records.store(&durable_for("a")).unwrap();
            // A directory at the temporary path makes the write fail.
            let obstacle = temp_dir.path().join(format!("{failing_file}.new"));
            fs::create_dir(&obstacle).unwrap();
            assert!(records.store(&durable_for("b")).is_err());
            fs::remove_dir(&obstacle).unwrap();
            let (_, loaded, _) = Records::open(&state_dir).unwrap();
            assert!(
                [durable_for("a"), durable_for("b")].contains(&loaded),
                "{loaded:?}"
            );
        }
    }
}
