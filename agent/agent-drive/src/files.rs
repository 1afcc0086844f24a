//! Atomic file replacement (FILE-12), which the whole project uses, and the root directory of an
//! agent's paths (FILE-14).
//!
//! Replacement follows the POSIX sequence: create a temporary file with the final mode in the same
//! directory, write, `fsync`, `rename`, and `fsync` the directory. Without the first `fsync`, a
//! power loss could leave an empty file. Without the second, the old content could reappear after
//! the call returned.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

use crate::{crash_point, fail_point};

/// The root of an agent's paths: `/` on a real node, or a directory in tests and simulations
/// (FILE-14).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root(PathBuf);

impl Root {
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self(dir.into())
    }

    /// Maps an absolute node path to a path under this root. Ignores `..` and `.`, so the result
    /// cannot escape the root.
    pub fn path(&self, node_path: impl AsRef<Path>) -> PathBuf {
        let names = node_path.as_ref().components();
        let names = names.filter(|it| matches!(it, Component::Normal(_)));
        names.fold(self.0.clone(), |path, name| path.join(name))
    }

    /// Whether this is `/`, the root under which the node's services run.
    pub fn is_system_root(&self) -> bool {
        self.0 == Path::new("/")
    }
}

/// The kind of interruption that a file replacement must survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// A power loss at any point.
    PowerLoss,
    /// A process exit at any point. Skips `fsync`, so a power loss can lose the file.
    ProgramEnd,
}

/// Creates or replaces a file atomically. The file has `mode` (minus the umask) from its first
/// byte. An interruption leaves either the old or the new content.
///
/// # Errors
/// On an I/O error. The file is unchanged, unless only the final directory `fsync` failed.
pub fn replace(file: &Path, mode: u32, content: &[u8], durability: Durability) -> io::Result<()> {
    replace_on(&mut RealDisk, file, mode, content, durability)
}

/// Renames `file` to `aside`, overwriting it. A missing `file` is not an error. On error, both
/// paths are unchanged.
pub fn set_aside(file: &Path, aside: &Path) -> io::Result<()> {
    match fs::rename(file, aside) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed,
    }
}

/// Renames a complete file to `target`, overwriting it.
///
/// # Errors
/// On an I/O error. Both paths are unchanged, unless only the final `fsync` failed.
pub fn rename(file: &Path, target: &Path, durability: Durability) -> io::Result<()> {
    fail_point!("rename", target);
    fs::rename(file, target)?;
    crash_point!("renamed", target);
    match durability {
        Durability::PowerLoss => RealDisk.sync_dir(parent_dir(target)),
        Durability::ProgramEnd => Ok(()),
    }
}

/// Atomically replaces `link_path` with a hard link to `file`. If `file` is replaced later, the
/// link keeps the old content.
///
/// # Errors
/// On an I/O error. An existing `link_path` is never left missing.
pub fn link(file: &Path, link_path: &Path, durability: Durability) -> io::Result<()> {
    let temp = temp_path(link_path);
    remove_if_exists(&temp)?;
    fail_point!("link", link_path);
    fs::hard_link(file, &temp)?;
    crash_point!("linked", link_path);
    rename(&temp, link_path, durability)?;
    // `rename` does nothing if both paths link to the same file, so the temporary link may remain.
    remove_if_exists(&temp)
}

fn remove_if_exists(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The temporary path that `file` has while it is being written.
pub fn temp_path(file: &Path) -> PathBuf {
    let mut name = file.file_name().map(OsString::from).unwrap_or_default();
    name.push(".new");
    file.with_file_name(name)
}

/// The file system operations of a replacement. Tests substitute a disk that loses power.
trait Disk {
    type Handle;

    /// Creates a new file. Never reuses an existing one.
    fn create(&mut self, file: &Path, mode: u32) -> io::Result<Self::Handle>;
    fn write(&mut self, handle: &mut Self::Handle, content: &[u8]) -> io::Result<()>;
    fn sync(&mut self, handle: &Self::Handle) -> io::Result<()>;
    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()>;
    fn sync_dir(&mut self, dir: &Path) -> io::Result<()>;
    fn remove(&mut self, file: &Path);
}

fn replace_on<D: Disk>(
    disk: &mut D,
    file: &Path,
    mode: u32,
    content: &[u8],
    durability: Durability,
) -> io::Result<()> {
    let temp = temp_path(file);
    let result = (|| {
        fail_point!("make", file);
        let mut handle = disk.create(&temp, mode)?;
        crash_point!("made", file);
        fail_point!("write", file);
        disk.write(&mut handle, content)?;
        crash_point!("written", file);
        if durability == Durability::PowerLoss {
            fail_point!("sync", file);
            disk.sync(&handle)?;
        }
        fail_point!("rename", file);
        disk.rename(&temp, file)
    })();
    if result.is_err() {
        disk.remove(&temp);
    }
    result?;
    crash_point!("replaced", file);
    match durability {
        Durability::PowerLoss => disk.sync_dir(parent_dir(file)),
        Durability::ProgramEnd => Ok(()),
    }
}

fn parent_dir(file: &Path) -> &Path {
    match file.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        Some(_) | None => Path::new("."),
    }
}

/// The real file system.
struct RealDisk;

impl Disk for RealDisk {
    type Handle = File;

    fn create(&mut self, file: &Path, mode: u32) -> io::Result<File> {
        // A leftover from an earlier run could be a symlink or be readable by others.
        remove_if_exists(file)?;
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(file)
    }

    fn write(&mut self, handle: &mut File, content: &[u8]) -> io::Result<()> {
        handle.write_all(content)
    }

    fn sync(&mut self, handle: &File) -> io::Result<()> {
        handle.sync_all()
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn remove(&mut self, file: &Path) {
        // A leftover is harmless, because the next replacement removes it first.
        let _ = fs::remove_file(file);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    const OLD: &[u8] = b"the old content";
    const NEW: &[u8] = b"the new content";

    /// A disk that loses power after `steps` operations and may then lose any unsynced data.
    struct PowerLossDisk {
        steps: usize,
        /// Each file's content and its synced length.
        files: Vec<(Vec<u8>, usize)>,
        names: BTreeMap<PathBuf, usize>,
        /// The directory entries at the last directory sync.
        synced_names: BTreeMap<PathBuf, usize>,
    }

    impl PowerLossDisk {
        fn with(file: &Path, content: &[u8], steps: usize) -> Self {
            let names = BTreeMap::from([(file.to_owned(), 0)]);
            Self {
                steps,
                files: vec![(content.to_owned(), content.len())],
                synced_names: names.clone(),
                names,
            }
        }

        fn step(&mut self) -> io::Result<()> {
            self.steps = self
                .steps
                .checked_sub(1)
                .ok_or_else(|| io::Error::other("the power is gone"))?;
            Ok(())
        }

        /// All contents that the file can have after power returns: the old or new directory entry,
        /// with all, some or none of the unsynced data.
        fn possible_contents(&self, file: &Path) -> Vec<Option<Vec<u8>>> {
            let mut all = Vec::new();
            for names in [&self.names, &self.synced_names] {
                let Some(index) = names.get(file) else {
                    all.push(None);
                    continue;
                };
                let (content, synced) = &self.files[*index];
                let lengths = [*synced, (synced + content.len()).div_ceil(2), content.len()];
                all.extend(lengths.map(|length| Some(content[..length].to_owned())));
            }
            all
        }
    }

    impl Disk for PowerLossDisk {
        type Handle = usize;

        fn create(&mut self, file: &Path, _: u32) -> io::Result<usize> {
            self.step()?;
            self.files.push((Vec::new(), 0));
            let index = self.files.len() - 1;
            self.names.insert(file.to_owned(), index);
            Ok(index)
        }

        fn write(&mut self, handle: &mut usize, content: &[u8]) -> io::Result<()> {
            self.step()?;
            self.files[*handle].0.extend_from_slice(content);
            Ok(())
        }

        fn sync(&mut self, handle: &usize) -> io::Result<()> {
            self.step()?;
            let (content, synced) = &mut self.files[*handle];
            *synced = content.len();
            Ok(())
        }

        fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
            self.step()?;
            let index = self.names.remove(from).expect("a file to rename");
            self.names.insert(to.to_owned(), index);
            Ok(())
        }

        fn sync_dir(&mut self, _: &Path) -> io::Result<()> {
            self.step()?;
            self.synced_names = self.names.clone();
            Ok(())
        }

        fn remove(&mut self, file: &Path) {
            if self.steps > 0 {
                self.names.remove(file);
            }
        }
    }

    // rule FILE-12: a power loss at any step leaves the old or the new content, and only the new
    // after the last step.
    #[test]
    fn file_12_power_loss_leaves_old_or_new_content() {
        let file = Path::new("folder/state.json");
        let mut interrupted = true;
        for steps in 0.. {
            let mut disk = PowerLossDisk::with(file, OLD, steps);
            let result = replace_on(&mut disk, file, 0o600, NEW, Durability::PowerLoss);
            interrupted = result.is_err();
            for candidate in disk.possible_contents(file) {
                let content = candidate.as_deref();
                let is_intact = content == Some(NEW) || interrupted && content == Some(OLD);
                assert!(is_intact, "after {steps} steps: {content:?}");
            }
            if !interrupted {
                assert_eq!(
                    steps, 5,
                    "a replacement has five steps, and each can be interrupted"
                );
                break;
            }
        }
        assert!(!interrupted);
    }

    // rule FILE-14: every path resolves under the root, however it is written.
    #[test]
    fn file_14_paths_stay_under_root() {
        let rows = [
            (
                "/",
                "/var/lib/pbx-agent/state.json",
                "/var/lib/pbx-agent/state.json",
            ),
            (
                "/tmp/node-1",
                "/var/lib/pbx-agent/state.json",
                "/tmp/node-1/var/lib/pbx-agent/state.json",
            ),
            ("/tmp/node-1", "state.json", "/tmp/node-1/state.json"),
            (
                "/tmp/node-1",
                "/../../etc/./passwd",
                "/tmp/node-1/etc/passwd",
            ),
            ("node-1", "/", "node-1"),
        ];
        for (root, node_path, path) in rows {
            assert_eq!(Root::new(root).path(node_path), Path::new(path));
        }
    }

    // rule FILE-12: the file gets the requested mode, regardless of leftovers.
    #[test]
    fn file_12_replace_sets_mode_and_removes_leftover() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state.json");
        let elsewhere = dir.path().join("elsewhere");
        fs::write(&elsewhere, "somebody else's").unwrap();
        std::os::unix::fs::symlink(&elsewhere, temp_path(&file)).unwrap();
        for (mode, content) in [(0o600, OLD), (0o400, NEW)] {
            replace(&file, mode, content, Durability::PowerLoss).unwrap();
            assert_eq!(fs::read(&file).unwrap(), content);
            let actual_mode = fs::metadata(&file).unwrap().permissions().mode();
            assert_eq!(actual_mode & 0o777, mode);
        }
        assert_eq!(fs::read(&elsewhere).unwrap(), b"somebody else's");
        assert!(!temp_path(&file).exists());
    }

    #[test]
    fn failed_replace_keeps_target_and_removes_temp_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state.json");
        // A file cannot replace a directory.
        fs::create_dir(&file).unwrap();
        replace(&file, 0o600, NEW, Durability::PowerLoss).unwrap_err();
        assert!(file.is_dir());
        assert!(!temp_path(&file).exists());
    }
}
