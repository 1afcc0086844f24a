//! An agent's state directory, `/var/lib/pbx-agent` (FILE-3) or `/var/lib/opensource-agent`
//! (CHK-4), and its record files.
//!
//! A record file holds one JSON value with a checksum, and `NAME.1` holds its previous generation.
//! A power loss leaves either the old or the new record (FILE-12). If a file is corrupt, the
//! previous generation is used and the file is preserved as evidence instead of being overwritten
//! (FILE-13). Only one agent at a time can lock the directory.
//!
//! "Files" in `docs/node-operations.md` lists everything in the state directory of `pbx-agent`.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use agent_drive::files::{Durability, Root, link, replace, set_aside};
use procfs::LockType;
use protocol::hash::Sha256Hex;
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The state directory of `pbx-agent`.
pub const PATH: &str = "/var/lib/pbx-agent";

/// Space that is reserved so that one more record can be written on a full disk.
const RESERVE_BYTES: u64 = 1024 * 1024;
const RESERVE: &str = "reserve";
/// How many corrupt copies of each file are preserved.
const EVIDENCE_MAX: u32 = 3;
const RECORD_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// How often `/proc/locks` is read before the lock counts as free.
const LOCK_TABLE_READS: u32 = 5;
/// The version of the envelope around a record.
const SCHEMA: u32 = 1;

/// The state directory, locked until this value is dropped.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    _lock: Lock,
}

/// Holds the `flock`.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    /// Closing the file is not enough: a child that another thread is starting shares it until its
    /// `exec`.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// An error accessing the state directory or a file in it.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// Another agent holds the lock.
    #[error("{}: another {program} runs on this node; wait for it to exit, or stop it", .path.display())]
    AnotherRuns {
        path: PathBuf,
        program: &'static str,
    },
    /// Permission was denied.
    #[error("{}: permission denied for {program}; run it as root", .path.display())]
    NotAllowed {
        path: PathBuf,
        program: &'static str,
    },
    #[error("{}: {what} failed: {error}", .path.display())]
    Io {
        path: PathBuf,
        /// The action that failed.
        what: &'static str,
        error: io::Error,
    },
}

impl StateDir {
    /// Creates the state directory of `pbx-agent` if necessary, and locks it.
    ///
    /// # Errors
    /// Fails if another agent holds the lock, or on an I/O error.
    pub fn open(root: &Root) -> Result<Self, StateError> {
        Self::of("pbx-agent", root.path(PATH), 0o700)
    }

    /// Like [`StateDir::open`], for another program, path and mode.
    pub fn of(program: &'static str, path: PathBuf, mode: u32) -> Result<Self, StateError> {
        let io_error = |action| {
            let path = path.clone();
            move |error: io::Error| match error.kind() {
                ErrorKind::PermissionDenied => StateError::NotAllowed { path, program },
                _ => StateError::Io {
                    path,
                    what: action,
                    error,
                },
            }
        };
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(mode);
        builder.create(&path).map_err(io_error("creating it"))?;
        // An existing directory may be too permissive. Skip the call if the mode is right, so that
        // a read-only disk works.
        let has_mode = fs::metadata(&path).is_ok_and(|it| it.mode() & 0o777 == mode);
        if !has_mode {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode))
                .map_err(io_error("restricting its permissions"))?;
        }
        let lock = File::open(&path).map_err(io_error("opening it"))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(StateError::AnotherRuns { path, program });
            }
            Err(error) => return Err(io_error("locking it")(error.into())),
        }
        let state_dir = Self {
            path,
            _lock: Lock(lock),
        };
        // If there is no space, the first observation of the node reports it.
        let _ = state_dir.reserve_space();
        Ok(state_dir)
    }

    /// Whether an agent holds the lock, or `None` if `/proc/locks` is unavailable. This does not
    /// try to take the lock, which could make a starting agent fail.
    pub(crate) fn is_locked(root: &Root) -> Option<bool> {
        let Ok(state_dir) = fs::metadata(root.path(PATH)) else {
            return Some(false);
        };
        let is_ours = |lock: &procfs::Lock| {
            lock.lock_type == LockType::FLock && lock.inode == state_dir.ino()
        };
        // The file takes several reads, and a line is skipped if another lock is released between
        // two of them.
        for _ in 0..LOCK_TABLE_READS {
            if procfs::locks().ok()?.iter().any(is_ours) {
                return Some(true);
            }
        }
        Some(false)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reserves space for one more record on a full disk. Returns whether the space is reserved.
    pub(crate) fn reserve_space(&self) -> bool {
        let file = self.path.join(RESERVE);
        if fs::metadata(&file).is_ok_and(|it| it.len() == RESERVE_BYTES) {
            return true;
        }
        let allocated = File::create(&file).and_then(|handle| {
            fallocate(&handle, FallocateFlags::empty(), 0, RESERVE_BYTES).map_err(io::Error::from)
        });
        if allocated.is_err() {
            let _ = fs::remove_file(&file);
        }
        allocated.is_ok()
    }

    /// Frees the reserved space, and returns whether there was any.
    pub(crate) fn release_space(&self) -> bool {
        fs::remove_file(self.path.join(RESERVE)).is_ok()
    }

    /// Opens a record file and loads its content. A corrupt file is set aside.
    ///
    /// # Errors
    /// Fails if an existing file cannot be read or set aside.
    pub fn record(&self, name: &str) -> Result<(RecordFile<'_>, LoadedRecord), StateError> {
        self.parsed_record(name, |record| Ok(record.to_owned()))
    }

    /// Like [`StateDir::record`], but parses the record. A record that `parse` rejects, for example
    /// one from another version, counts as corrupt.
    pub(crate) fn parsed_record<T>(
        &self,
        name: &str,
        parse: impl Fn(&RawValue) -> serde_json::Result<T>,
    ) -> Result<(RecordFile<'_>, LoadedRecord<T>), StateError> {
        self.file(name, parse, CorruptFilePolicy::GoesAside)
    }

    /// Like `StateDir::parsed_record`, with a choice of how to handle a corrupt file.
    pub fn file<T>(
        &self,
        name: &str,
        parse: impl Fn(&RawValue) -> serde_json::Result<T>,
        on_corrupt: CorruptFilePolicy,
    ) -> Result<(RecordFile<'_>, LoadedRecord<T>), StateError> {
        let path = self.path.join(name);
        let backup = self.path.join(format!("{name}.1"));
        let (generation, loaded) = load(&path, &backup, parse, |path| match on_corrupt {
            CorruptFilePolicy::GoesAside => set_corrupt_aside(path),
            CorruptFilePolicy::Stays => Ok(None),
        })?;
        let file = RecordFile {
            state_dir: self,
            path,
            backup,
            generation,
        };
        Ok((file, loaded))
    }
}

/// Deserializes a record.
pub(crate) fn parse_record<T: DeserializeOwned>(record: &RawValue) -> serde_json::Result<T> {
    serde_json::from_str(record.get())
}

/// How to handle a corrupt record file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CorruptFilePolicy {
    /// Rename it and preserve it as evidence.
    GoesAside,
    /// Leave it in place, for read-only access.
    Stays,
}

/// The result of loading a record file. `Debug` omits the record, which may contain keys.
pub enum LoadedRecord<T = Box<RawValue>> {
    /// The file was never written.
    Nothing,
    /// The current record is intact.
    Whole(T),
    /// The current record is lost, but the previous generation is intact.
    Previous {
        record: T,
        /// Why the current record is unusable.
        lost: &'static str,
        /// The new path of the corrupt file, if it was set aside.
        kept: Option<PathBuf>,
    },
    /// Neither generation is usable.
    Lost {
        /// Why the current record is unusable.
        lost: &'static str,
        /// The new path of the corrupt file, if it was set aside.
        kept: Option<PathBuf>,
    },
}

impl<T> fmt::Debug for LoadedRecord<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("Nothing"),
            Self::Whole(_) => f.write_str("Whole"),
            Self::Previous { lost, .. } => write!(f, "Previous({lost})"),
            Self::Lost { lost, .. } => write!(f, "Lost({lost})"),
        }
    }
}

/// A record file that has been loaded and can now be written.
#[derive(Debug)]
pub struct RecordFile<'a> {
    state_dir: &'a StateDir,
    path: PathBuf,
    backup: PathBuf,
    generation: u64,
}

/// The on-disk format of a record file.
#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    schema: u32,
    generation: u64,
    /// The hash of the record's JSON text.
    sha256: Sha256Hex,
    #[serde(borrow)]
    record: &'a RawValue,
}

impl RecordFile<'_> {
    /// Replaces the record durably (FILE-12). On a full disk, releases the reserved space and tries
    /// again.
    ///
    /// # Errors
    /// Fails on an I/O error, leaving the old record in place.
    pub fn write(&mut self, record: &RawValue) -> Result<(), StateError> {
        let envelope = Envelope {
            schema: SCHEMA,
            generation: self.generation + 1,
            sha256: Sha256Hex::of(record.get().as_bytes()),
            record,
        };
        let text = serde_json::to_vec(&envelope).expect("the record is already valid JSON");
        let result = match self.replace(&text) {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                // If this fails, the retry reports the more useful error.
                self.state_dir.release_space();
                self.replace(&text)
            }
            result => result,
        };
        result.map_err(|error| StateError::Io {
            path: self.path.clone(),
            what: "replacing it",
            error,
        })?;
        self.generation += 1;
        Ok(())
    }

    /// Whether `NAME.1` is corrupt, or has a record that `is_unwanted` matches.
    pub(crate) fn has_unwanted_backup<T: DeserializeOwned>(
        &self,
        is_unwanted: impl FnOnce(&T) -> bool,
    ) -> Result<bool, StateError> {
        Ok(match read(&self.backup, parse_record)? {
            Content::Missing => false,
            Content::Intact { record, .. } => is_unwanted(&record),
            Content::Corrupt(_) => true,
        })
    }

    fn replace(&self, text: &[u8]) -> io::Result<()> {
        self.back_up()?;
        replace(&self.path, 0o600, text, Durability::PowerLoss)
    }

    /// Hard-links the current record as `NAME.1`, so that it survives the replacement.
    fn back_up(&self) -> io::Result<()> {
        match link(&self.path, &self.backup, Durability::ProgramEnd) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            linked => linked,
        }
    }
}

/// Reads the current record if it is intact, without taking the lock or changing files.
pub(crate) fn peek(root: &Root, name: &str) -> Option<Box<RawValue>> {
    match read(&root.path(PATH).join(name), |record| Ok(record.to_owned())) {
        Ok(Content::Intact { record, .. }) => Some(record),
        _ => None,
    }
}

/// Loads a record file as an agent would, but without taking the lock or changing files.
pub(crate) fn load_read_only<T>(
    root: &Root,
    name: &str,
    parse: impl Fn(&RawValue) -> serde_json::Result<T>,
) -> Result<LoadedRecord<T>, StateError> {
    let state_dir = root.path(PATH);
    let backup = state_dir.join(format!("{name}.1"));
    let (_, loaded) = load(&state_dir.join(name), &backup, parse, |_| Ok(None))?;
    Ok(loaded)
}

/// Loads a record file, falling back to its backup. Also returns the generation.
fn load<T>(
    path: &Path,
    backup: &Path,
    parse: impl Fn(&RawValue) -> serde_json::Result<T>,
    set_aside: impl FnOnce(&Path) -> Result<Option<PathBuf>, StateError>,
) -> Result<(u64, LoadedRecord<T>), StateError> {
    let current = match read(path, &parse)? {
        // The backup is not needed, so it is not read and cannot cause an error.
        Content::Intact { generation, record } => {
            return Ok((generation, LoadedRecord::Whole(record)));
        }
        current => current,
    };
    Ok(match (current, read(backup, &parse)?) {
        (Content::Missing, Content::Missing) => (0, LoadedRecord::Nothing),
        (current, previous) => {
            let reason = match current {
                Content::Corrupt(reason) => reason,
                _ => "it is missing",
            };
            let evidence_path = set_aside(path)?;
            match previous {
                Content::Intact { generation, record } => (
                    generation,
                    LoadedRecord::Previous {
                        record,
                        lost: reason,
                        kept: evidence_path,
                    },
                ),
                _ => (
                    0,
                    LoadedRecord::Lost {
                        lost: reason,
                        kept: evidence_path,
                    },
                ),
            }
        }
    })
}

enum Content<T> {
    Missing,
    Intact { generation: u64, record: T },
    Corrupt(&'static str),
}

fn read<T>(
    path: &Path,
    parse: impl Fn(&RawValue) -> serde_json::Result<T>,
) -> Result<Content<T>, StateError> {
    let io_error = |error: io::Error| match error.kind() {
        ErrorKind::PermissionDenied => StateError::NotAllowed {
            path: path.to_owned(),
            program: "this user",
        },
        _ => StateError::Io {
            path: path.to_owned(),
            what: "reading it",
            error,
        },
    };

    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Content::Missing),
        file => file.map_err(io_error)?,
    };
    let mut text = Vec::new();
    file.take(RECORD_BYTES_MAX + 1)
        .read_to_end(&mut text)
        .map_err(io_error)?;

    if text.is_empty() {
        return Ok(Content::Corrupt("it is empty"));
    }
    let Ok(envelope) = serde_json::from_slice::<Envelope<'_>>(&text) else {
        return Ok(Content::Corrupt("it is not a state file"));
    };
    if envelope.schema > SCHEMA {
        // The newer version can still read the file, so setting it aside would lose data.
        let newer = io::Error::other("a newer version of this agent wrote it; use that version");
        return Err(io_error(newer));
    }
    if envelope.sha256 != Sha256Hex::of(envelope.record.get().as_bytes()) {
        return Ok(Content::Corrupt("its checksum is wrong"));
    }

    Ok(match parse(envelope.record) {
        Ok(record) => Content::Intact {
            generation: envelope.generation,
            record,
        },
        Err(_) => Content::Corrupt("this version of the agent cannot read it"),
    })
}

/// Renames a corrupt file to preserve it as evidence. Once all names are in use, the last is
/// overwritten.
fn set_corrupt_aside(path: &Path) -> Result<Option<PathBuf>, StateError> {
    if !path.exists() {
        return Ok(None);
    }
    let name = |number: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".corrupt-{number}"));
        PathBuf::from(name)
    };
    let free = (1..EVIDENCE_MAX).find(|number| !name(*number).exists());
    let aside = name(free.unwrap_or(EVIDENCE_MAX));
    set_aside(path, &aside).map_err(|error| StateError::Io {
        path: path.to_owned(),
        what: "setting it aside",
        error,
    })?;
    Ok(Some(aside))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Node(tempfile::TempDir);

    impl Node {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn state_dir(&self) -> StateDir {
            StateDir::open(&Root::new(self.0.path())).unwrap()
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join("var/lib/pbx-agent").join(name)
        }
    }

    fn json(text: &str) -> Box<RawValue> {
        RawValue::from_string(text.to_owned()).unwrap()
    }

    /// A short description of the record that a starting agent would load.
    fn load_summary(node: &Node) -> String {
        let state_dir = node.state_dir();
        let (_, loaded) = state_dir.record("state.json").unwrap();
        match loaded {
            LoadedRecord::Nothing => "nothing".to_owned(),
            LoadedRecord::Whole(record) => record.get().to_owned(),
            LoadedRecord::Previous {
                record,
                lost: reason,
                ..
            } => format!("{} before: {reason}", record.get()),
            LoadedRecord::Lost { lost: reason, .. } => format!("lost: {reason}"),
        }
    }

    /// A node whose record was written `times` times, with the values 1, 2 and so on.
    fn node_with_writes(times: u32) -> Node {
        let node = Node::new();
        let state_dir = node.state_dir();
        let (mut file, _) = state_dir.record("state.json").unwrap();
        for time in 1..=times {
            file.write(&json(&time.to_string())).unwrap();
        }
        node
    }

    #[test]
    fn ignores_unreadable_backup_if_record_is_intact() {
        let node = node_with_writes(1);
        fs::create_dir(node.path("state.json.1")).unwrap();
        assert_eq!(load_summary(&node), "1");
    }

    #[test]
    fn file_3_state_directory_is_private() {
        let node = Node::new();
        let path = node.path("");
        fs::create_dir_all(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        let state_dir = node.state_dir();
        state_dir
            .record("state.json")
            .unwrap()
            .0
            .write(&json("1"))
            .unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o700);
        assert_eq!(mode(&node.path("state.json")), 0o600);
    }

    #[test]
    fn only_one_agent_can_lock_state_directory() {
        let node = Node::new();
        let first = node.state_dir();
        let second = StateDir::open(&Root::new(node.0.path()));
        assert!(
            matches!(second, Err(StateError::AnotherRuns { .. })),
            "{second:?}"
        );
        drop(first);
        node.state_dir();
    }

    #[test]
    fn record_round_trips() {
        assert_eq!(load_summary(&Node::new()), "nothing");
        let node = node_with_writes(3);
        assert_eq!(load_summary(&node), "3");
        let state_dir = node.state_dir();
        let (mut file, _) = state_dir.record("state.json").unwrap();
        file.write(&json("{\"a\": [1, 2]}")).unwrap();
        drop(state_dir);
        assert_eq!(load_summary(&node), "{\"a\": [1, 2]}");
    }

    // rule FILE-12: a replacement that is interrupted after any step leaves the old or the new
    // record.
    #[test]
    fn file_12_replacement_survives_interruption_at_each_step() {
        let node = node_with_writes(2);
        let state_dir = node.state_dir();
        let (file, _) = state_dir.record("state.json").unwrap();
        let partial_steps: [&dyn Fn(); 3] = [
            &|| fs::hard_link(node.path("state.json"), node.path("state.json.1.new")).unwrap(),
            &|| file.back_up().unwrap(),
            &|| fs::write(node.path("state.json.new"), "{\"schema\":1,\"gen").unwrap(),
        ];
        for step in partial_steps {
            step();
            let (_, loaded) = state_dir.record("state.json").unwrap();
            assert!(matches!(loaded, LoadedRecord::Whole(record) if record.get() == "2"));
        }
        drop(state_dir);
        let state_dir = node.state_dir();
        state_dir
            .record("state.json")
            .unwrap()
            .0
            .write(&json("3"))
            .unwrap();
        drop(state_dir);
        assert_eq!(load_summary(&node), "3");
    }

    // rule FILE-13: a corrupt file is preserved, and the previous generation is used if there is
    // one. Damaged state caused a boot loop:
    // https://github.com/aws-greengrass/aws-greengrass-nucleus/issues/1497
    #[test]
    fn file_13_corrupt_record_is_preserved_as_evidence() {
        let intact = fs::read_to_string(node_with_writes(2).path("state.json")).unwrap();
        let rows = [
            (String::new(), "it is empty"),
            (
                intact[..intact.len() / 2].to_owned(),
                "it is not a state file",
            ),
            ("\0".repeat(intact.len()), "it is not a state file"),
            (intact.replace(":2}", ":3}"), "its checksum is wrong"),
        ];
        for (corrupt, reason) in &rows {
            let node = node_with_writes(2);
            fs::write(node.path("state.json"), corrupt).unwrap();
            assert_eq!(load_summary(&node), format!("1 before: {reason}"));
            let evidence = fs::read_to_string(node.path("state.json.corrupt-1")).unwrap();
            assert_eq!(evidence, *corrupt);
            fs::remove_file(node.path("state.json.1")).unwrap();
            assert_eq!(
                load_summary(&node),
                "nothing",
                "the loss is reported only once"
            );
        }
        let node = node_with_writes(1);
        for number in 1..=5 {
            fs::write(node.path("state.json"), number.to_string()).unwrap();
            assert_eq!(load_summary(&node), "lost: it is not a state file");
        }
        let evidence =
            |number| fs::read_to_string(node.path(&format!("state.json.corrupt-{number}")));
        let evidence = [1, 2, 3].map(|number| evidence(number).unwrap());
        assert_eq!(evidence, ["1", "2", "5"]);
    }

    #[test]
    fn leaves_record_with_newer_schema_untouched() {
        let node = node_with_writes(1);
        let newer = fs::read_to_string(node.path("state.json")).unwrap();
        let newer = newer.replace("\"schema\":1", "\"schema\":2");
        fs::write(node.path("state.json"), &newer).unwrap();
        let state_dir = node.state_dir();
        let message = state_dir.record("state.json").unwrap_err().to_string();
        assert!(
            message.contains("a newer version of this agent wrote it"),
            "{message}"
        );
        assert_eq!(fs::read_to_string(node.path("state.json")).unwrap(), newer);
    }
}
