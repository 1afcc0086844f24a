//! An agent's state directory, `/var/lib/pbx-agent` (FILE-3) or `/var/lib/opensource-agent` (CHK-4), and its record files.
//!
//! A record file holds one JSON value with a checksum, and beside it lies the generation before (`NAME.1`). So it is the old or
//! the new record after a loss of power (FILE-12), the one before where a disk has changed bytes, and evidence, never
//! overwritten, where nothing can be read (FILE-13). One agent at a time holds the directory.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use agent_drive::files::{Durability, Root, link, replace, set_aside};
use protocol::hash::Sha256Hex;
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Where it is.
pub const PATH: &str = "/var/lib/pbx-agent";

/// Bytes that are kept free for the last record on a full disk.
const RESERVE_BYTES: u64 = 1024 * 1024;
const RESERVE: &str = "reserve";
/// So many unreadable files of one name are kept.
const EVIDENCE_MAX: u32 = 3;
/// More than this is no record, in bytes.
const RECORD_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The form of what stands around a record.
const SCHEMA: u32 = 1;

/// The state directory, held by this agent until it is dropped.
#[derive(Debug)]
pub struct StateFolder {
    path: PathBuf,
    /// Open for the lock that it has.
    _held: File,
}

/// Why the state directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    /// Another agent has it.
    #[error("{}: another {program} runs on this node; wait for it to exit, or stop it", .path.display())]
    AnotherRuns {
        /// The directory.
        path: PathBuf,
        /// What has it.
        program: &'static str,
    },
    /// It is another user's.
    #[error("{}: permission denied for {program}; run it as root", .path.display())]
    NotAllowed {
        /// The directory.
        path: PathBuf,
        /// Who wants it.
        program: &'static str,
    },
    /// The file system refuses.
    #[error("{}: {what} failed: {error}", .path.display())]
    Io {
        /// The directory or file.
        path: PathBuf,
        /// What was tried.
        what: &'static str,
        /// What the system says.
        error: io::Error,
    },
}

impl StateFolder {
    /// Makes it, if it is not there, and holds it.
    ///
    /// # Errors
    /// When another agent holds it, or the file system refuses.
    pub fn open(root: &Root) -> Result<Self, Unusable> {
        Self::of("pbx-agent", root.path(PATH), 0o700)
    }

    /// The same for another program, at another place, with other permission bits.
    ///
    /// # Errors
    /// When another one of it holds the directory, or the file system refuses.
    pub fn of(program: &'static str, path: PathBuf, mode: u32) -> Result<Self, Unusable> {
        let failed = |what| {
            let path = path.clone();
            move |error: io::Error| match error.kind() {
                ErrorKind::PermissionDenied => Unusable::NotAllowed { path, program },
                _ => Unusable::Io { path, what, error },
            }
        };
        let mut folders = fs::DirBuilder::new();
        folders.recursive(true).mode(mode);
        folders.create(&path).map_err(failed("creating it"))?;
        // One that was there before may have been opened to others. On a disk that cannot be written it stays as it is.
        let is_closed = fs::metadata(&path).is_ok_and(|it| it.mode() & 0o777 == mode);
        if !is_closed {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode))
                .map_err(failed("restricting its permissions"))?;
        }
        let held = File::open(&path).map_err(failed("opening it"))?;
        match flock(&held, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(Unusable::AnotherRuns { path, program });
            }
            Err(error) => return Err(failed("locking it")(error.into())),
        }
        let folder = Self { path, _held: held };
        // Where there is none, the first look at the node says so.
        let _ = folder.keep_reserve();
        Ok(folder)
    }

    /// Whether an agent of this node holds it; none where the system does not tell. Asked without holding it, since one that
    /// starts meanwhile would find it taken.
    pub fn is_held(root: &Root) -> Option<bool> {
        let Ok(folder) = fs::metadata(root.path(PATH)) else {
            return Some(false);
        };
        let locks = fs::read_to_string("/proc/locks").ok()?;
        // proc_locks(5): `1: FLOCK  ADVISORY  WRITE 10445 fe:00:10503719 0 EOF`, the inode behind the last colon.
        let inode = format!(":{} ", folder.ino());
        let mut locks = locks.lines();
        Some(locks.any(|lock| lock.contains(" FLOCK ") && lock.contains(&inode)))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps some room for the last record on a full disk; whether there was any to keep.
    pub fn keep_reserve(&self) -> bool {
        let file = self.path.join(RESERVE);
        if fs::metadata(&file).is_ok_and(|it| it.len() == RESERVE_BYTES) {
            return true;
        }
        let made = File::create(&file).and_then(|open| {
            fallocate(&open, FallocateFlags::empty(), 0, RESERVE_BYTES).map_err(io::Error::from)
        });
        if made.is_err() {
            let _ = fs::remove_file(&file);
        }
        made.is_ok()
    }

    /// A record file in it, and what is there.
    ///
    /// # Errors
    /// When a file that is there cannot be read at all, or not be set aside.
    pub fn record(&self, name: &str) -> Result<(RecordFile<'_>, Found), Unusable> {
        self.record_of(name, |record| Ok(record.to_owned()))
    }

    /// The same, and what `parse` makes of it. A record that says nothing to this program, since another version has written it,
    /// is a broken one.
    ///
    /// # Errors
    /// As [`StateFolder::record`].
    pub fn record_of<T>(
        &self,
        name: &str,
        parse: impl Fn(&RawValue) -> serde_json::Result<T>,
    ) -> Result<(RecordFile<'_>, Found<T>), Unusable> {
        self.file(name, parse, Broken::GoesAside)
    }

    /// The same for whoever may only look.
    ///
    /// # Errors
    /// As [`StateFolder::record`].
    pub fn file<T>(
        &self,
        name: &str,
        parse: impl Fn(&RawValue) -> serde_json::Result<T>,
        broken: Broken,
    ) -> Result<(RecordFile<'_>, Found<T>), Unusable> {
        let path = self.path.join(name);
        let before = self.path.join(format!("{name}.1"));
        let (generation, found) = find(&path, &before, parse, |path| match broken {
            Broken::GoesAside => set_broken_aside(path),
            Broken::Stays => Ok(None),
        })?;
        let file = RecordFile {
            folder: self,
            path,
            before,
            generation,
        };
        Ok((file, found))
    }
}

/// A record as JSON of its type.
pub(crate) fn parsed<T: DeserializeOwned>(record: &RawValue) -> serde_json::Result<T> {
    serde_json::from_str(record.get())
}

/// What becomes of a file that cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Broken {
    /// It is kept under another name, as evidence.
    GoesAside,
    /// It stays where it is: nothing is to be written.
    Stays,
}

/// What is in a record file when it is opened. `Debug` shows no record: keys may be in it.
pub enum Found<T = Box<RawValue>> {
    /// There was never one.
    Nothing,
    /// The record.
    Whole(T),
    /// The one before it: what came after is lost.
    Previous {
        /// The older record.
        record: T,
        /// What was wrong with the newer one.
        lost: &'static str,
        /// Where it lies now, if it was there.
        kept: Option<PathBuf>,
    },
    /// There was one, and nothing of it can be read.
    Lost {
        /// What was wrong with it.
        lost: &'static str,
        /// Where it lies now, if it was there.
        kept: Option<PathBuf>,
    },
}

impl<T> fmt::Debug for Found<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("Nothing"),
            Self::Whole(_) => f.write_str("Whole"),
            Self::Previous { lost, .. } => write!(f, "Previous({lost})"),
            Self::Lost { lost, .. } => write!(f, "Lost({lost})"),
        }
    }
}

/// A record file that was read, so that it can be written.
#[derive(Debug)]
pub struct RecordFile<'a> {
    folder: &'a StateFolder,
    path: PathBuf,
    before: PathBuf,
    generation: u64,
}

/// What stands in the file.
#[derive(Serialize, Deserialize)]
struct Written<'a> {
    schema: u32,
    generation: u64,
    /// Of the record's text.
    sha256: Sha256Hex,
    #[serde(borrow)]
    record: &'a RawValue,
}

impl RecordFile<'_> {
    /// Replaces the record durably (FILE-12). On a full disk the room goes that was kept for it.
    ///
    /// # Errors
    /// As the file system has it; the old record is there then.
    pub fn write(&mut self, record: &RawValue) -> Result<(), Unusable> {
        let written = Written {
            schema: SCHEMA,
            generation: self.generation + 1,
            sha256: Sha256Hex::of(record.get().as_bytes()),
            record,
        };
        let text = serde_json::to_vec(&written).expect("a record is JSON already");
        let done = match self.replace(&text) {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                // No error says more than the second one does.
                let _ = fs::remove_file(self.folder.path.join(RESERVE));
                self.replace(&text)
            }
            done => done,
        };
        done.map_err(|error| Unusable::Io {
            path: self.path.clone(),
            what: "replacing it",
            error,
        })?;
        self.generation += 1;
        Ok(())
    }

    fn replace(&self, text: &[u8]) -> io::Result<()> {
        self.keep_previous()?;
        replace(&self.path, 0o600, text, Durability::PowerLoss)
    }

    /// The record that is there gets a second name, under which it outlives the next one.
    fn keep_previous(&self) -> io::Result<()> {
        match link(&self.path, &self.before, Durability::ProgramEnd) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            linked => linked,
        }
    }
}

/// The record in a file, for whoever only looks: nothing is held, and nothing is set aside. None without a whole one.
pub(crate) fn peek(root: &Root, name: &str) -> Option<Box<RawValue>> {
    match read(&root.path(PATH).join(name), |record| Ok(record.to_owned())) {
        Ok(Content::Whole { record, .. }) => Some(record),
        _ => None,
    }
}

/// What an agent would find in a record file, for whoever only looks.
///
/// # Errors
/// When a file that is there cannot be read at all.
pub(crate) fn look<T>(
    root: &Root,
    name: &str,
    parse: impl Fn(&RawValue) -> serde_json::Result<T>,
) -> Result<Found<T>, Unusable> {
    let folder = root.path(PATH);
    let before = folder.join(format!("{name}.1"));
    let (_, found) = find(&folder.join(name), &before, parse, |_| Ok(None))?;
    Ok(found)
}

/// What is in a record file and the one before it; of which generation.
fn find<T>(
    path: &Path,
    before: &Path,
    parse: impl Fn(&RawValue) -> serde_json::Result<T>,
    set_aside: impl FnOnce(&Path) -> Result<Option<PathBuf>, Unusable>,
) -> Result<(u64, Found<T>), Unusable> {
    let current = match read(path, &parse)? {
        // Whatever is wrong with the copy of the record before, nobody needs it.
        Content::Whole { generation, record } => return Ok((generation, Found::Whole(record))),
        current => current,
    };
    Ok(match (current, read(before, &parse)?) {
        (Content::Nothing, Content::Nothing) => (0, Found::Nothing),
        (current, previous) => {
            let lost = match current {
                Content::Broken(why) => why,
                _ => "it is missing",
            };
            let kept = set_aside(path)?;
            match previous {
                Content::Whole { generation, record } => {
                    (generation, Found::Previous { record, lost, kept })
                }
                _ => (0, Found::Lost { lost, kept }),
            }
        }
    })
}

enum Content<T> {
    Nothing,
    Whole { generation: u64, record: T },
    Broken(&'static str),
}

fn read<T>(
    path: &Path,
    parse: impl Fn(&RawValue) -> serde_json::Result<T>,
) -> Result<Content<T>, Unusable> {
    let failed = |error: io::Error| match error.kind() {
        ErrorKind::PermissionDenied => Unusable::NotAllowed {
            path: path.to_owned(),
            program: "this user",
        },
        _ => Unusable::Io {
            path: path.to_owned(),
            what: "reading it",
            error,
        },
    };
    let open = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Content::Nothing),
        open => open.map_err(failed)?,
    };
    let mut text = Vec::new();
    open.take(RECORD_BYTES_MAX + 1)
        .read_to_end(&mut text)
        .map_err(failed)?;
    if text.is_empty() {
        return Ok(Content::Broken("it is empty"));
    }
    let Ok(written) = serde_json::from_slice::<Written<'_>>(&text) else {
        return Ok(Content::Broken("it is not a state file"));
    };
    if written.schema > SCHEMA {
        // Whoever has written it reads it; to set it aside would lose it.
        let newer = io::Error::other("a newer version of this agent wrote it; use that version");
        return Err(failed(newer));
    }
    if written.sha256 != Sha256Hex::of(written.record.get().as_bytes()) {
        return Ok(Content::Broken("its checksum is wrong"));
    }
    Ok(match parse(written.record) {
        Ok(record) => Content::Whole {
            generation: written.generation,
            record,
        },
        Err(_) => Content::Broken("this version of the agent cannot read it"),
    })
}

/// Keeps a file that cannot be read as evidence; the newest takes the place of the last of several.
fn set_broken_aside(path: &Path) -> Result<Option<PathBuf>, Unusable> {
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
    set_aside(path, &aside).map_err(|error| Unusable::Io {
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

        fn folder(&self) -> StateFolder {
            StateFolder::open(&Root::new(self.0.path())).unwrap()
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join("var/lib/pbx-agent").join(name)
        }
    }

    fn json(text: &str) -> Box<RawValue> {
        RawValue::from_string(text.to_owned()).unwrap()
    }

    /// What an agent finds that starts now, in a word.
    fn found(node: &Node) -> String {
        let folder = node.folder();
        let (_, found) = folder.record("state.json").unwrap();
        match found {
            Found::Nothing => "nothing".to_owned(),
            Found::Whole(record) => record.get().to_owned(),
            Found::Previous { record, lost, .. } => format!("{} before: {lost}", record.get()),
            Found::Lost { lost, .. } => format!("lost: {lost}"),
        }
    }

    /// A node whose record was written so many times: 1, 2 and so on.
    fn written(times: u32) -> Node {
        let node = Node::new();
        let folder = node.folder();
        let (mut file, _) = folder.record("state.json").unwrap();
        for time in 1..=times {
            file.write(&json(&time.to_string())).unwrap();
        }
        node
    }

    #[test]
    fn a_copy_that_cannot_be_read_stops_nobody_whose_record_is_whole() {
        let node = written(1);
        fs::create_dir(node.path("state.json.1")).unwrap();
        assert_eq!(found(&node), "1");
    }

    #[test]
    fn file_3_nobody_else_looks_into_the_state_directory() {
        let node = Node::new();
        let path = node.path("");
        fs::create_dir_all(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        let folder = node.folder();
        folder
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
    fn one_agent_at_a_time_holds_the_state_directory() {
        let node = Node::new();
        let first = node.folder();
        let second = StateFolder::open(&Root::new(node.0.path()));
        assert!(
            matches!(second, Err(Unusable::AnotherRuns { .. })),
            "{second:?}"
        );
        drop(first);
        node.folder();
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        assert_eq!(found(&Node::new()), "nothing");
        let node = written(3);
        assert_eq!(found(&node), "3");
        let folder = node.folder();
        let (mut file, _) = folder.record("state.json").unwrap();
        file.write(&json("{\"a\": [1, 2]}")).unwrap();
        drop(folder);
        assert_eq!(found(&node), "{\"a\": [1, 2]}");
    }

    // rule FILE-12: whichever of its steps a replacement stops behind, the old or the new record is there.
    #[test]
    fn file_12_a_replacement_may_stop_behind_each_of_its_steps() {
        let node = written(2);
        let folder = node.folder();
        let (file, _) = folder.record("state.json").unwrap();
        let half_done: [&dyn Fn(); 3] = [
            &|| fs::hard_link(node.path("state.json"), node.path("state.json.1.new")).unwrap(),
            &|| file.keep_previous().unwrap(),
            &|| fs::write(node.path("state.json.new"), "{\"schema\":1,\"gen").unwrap(),
        ];
        for step in half_done {
            step();
            let (_, found) = folder.record("state.json").unwrap();
            assert!(matches!(found, Found::Whole(record) if record.get() == "2"));
        }
        drop(folder);
        let folder = node.folder();
        folder
            .record("state.json")
            .unwrap()
            .0
            .write(&json("3"))
            .unwrap();
        drop(folder);
        assert_eq!(found(&node), "3");
    }

    // rule FILE-13: what cannot be read is kept, and the record before it counts, if there is one.
    // case T48
    #[test]
    fn file_13_a_record_that_cannot_be_read_is_kept_as_evidence() {
        let whole = fs::read_to_string(written(2).path("state.json")).unwrap();
        let rows = [
            (String::new(), "it is empty"),
            (
                whole[..whole.len() / 2].to_owned(),
                "it is not a state file",
            ),
            ("\0".repeat(whole.len()), "it is not a state file"),
            (whole.replace(":2}", ":3}"), "its checksum is wrong"),
        ];
        for (broken, why) in &rows {
            let node = written(2);
            fs::write(node.path("state.json"), broken).unwrap();
            assert_eq!(found(&node), format!("1 before: {why}"));
            let kept = fs::read_to_string(node.path("state.json.corrupt-1")).unwrap();
            assert_eq!(kept, *broken);
            fs::remove_file(node.path("state.json.1")).unwrap();
            assert_eq!(found(&node), "nothing", "it was told once");
        }
        let node = written(1);
        for number in 1..=5 {
            fs::write(node.path("state.json"), number.to_string()).unwrap();
            assert_eq!(found(&node), "lost: it is not a state file");
        }
        let kept = |number| fs::read_to_string(node.path(&format!("state.json.corrupt-{number}")));
        let kept = [1, 2, 3].map(|number| kept(number).unwrap());
        assert_eq!(kept, ["1", "2", "5"]);
    }

    #[test]
    fn what_a_newer_program_has_written_is_left_to_it() {
        let node = written(1);
        let newer = fs::read_to_string(node.path("state.json")).unwrap();
        let newer = newer.replace("\"schema\":1", "\"schema\":2");
        fs::write(node.path("state.json"), &newer).unwrap();
        let folder = node.folder();
        let refused = folder.record("state.json").unwrap_err().to_string();
        assert!(
            refused.contains("a newer version of this agent wrote it"),
            "{refused}"
        );
        assert_eq!(fs::read_to_string(node.path("state.json")).unwrap(), newer);
    }
}
