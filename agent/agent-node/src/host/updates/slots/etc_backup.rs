//! Carries the agent's and k3s's files in `/etc` across an image change (OP-6).
//!
//! Garden Linux stores changes to `/etc` in an overlay, and newer images empty it whenever
//! `os-release` differs from the previous boot's: for an upgrade, and again for its rollback. They
//! then run hooks that are stored in `/var`. The agent's hook is a shell script that contains the
//! files, so it is replaced atomically and works with any version of the agent.
//!
//! Only files in the overlay are saved, because a copy of the image's own file would hide the next
//! image's version. For the same reason, only the [local CAs](local_ca) of the system's store are
//! saved.
//!
//! For an old image without hooks, the hook is also linked into `/var/lib/cloud/scripts/per-boot/`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use agent_drive::files::{Durability, Root, replace};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use zeroize::Zeroizing;

use super::{BIN_DIR, RETURN_TIMER, SlotError, io_error, local_ca};
use crate::host::k3s;
use crate::host::updates::binaries::{AGENT_UNIT, BOOT_TIMER, ROLLBACK_TIMER};

/// The upper layer of `/etc`. Images that do not empty it have it too, and the next image may.
const OVERLAY: &str = "/var/etc.overlay";
/// A link to [`SCRIPT`]. It sorts first, because a failing hook prevents the later ones.
const HOOK: &str = "/var/lib/gardenlinux/etc-setup-hooks/00-pbx-agent";
const CLOUD_INIT: &str = "/var/lib/cloud";
/// Another link, which cloud-init runs at every boot. A new image may empty `/etc` and fail before
/// its hooks run, and the old image may have no hooks.
const BOOT_HOOK: &str = "/var/lib/cloud/scripts/per-boot/00-pbx-agent";
const SCRIPT: &str = "/var/lib/pbx-agent/restore-etc";
/// Restored last, so it is missing exactly while the script has files that `/etc` lacks.
const MARKER: &str = "/etc/.pbx-agent-saved";
/// The files outside the agent's directories, in the order of their removal.
pub(crate) const FILES: [&str; 3] = [HOOK, BOOT_HOOK, MARKER];

/// Saved with all their content. This and the following paths are relative to `/etc`.
const TREES: [&str; 5] = [
    "pbx-agent",
    "profile.d/pbx-agent.sh",
    "rancher",
    "default/k3s",
    "sysconfig/k3s",
];
const UNIT_DIRECTORY: &str = "systemd/system";
/// The name prefixes of the saved units, drop-in directories and enablement links.
const UNIT_PREFIXES: [&str; 3] = ["pbx-agent", "pbx-upgrade-return.", k3s::UNIT];
/// The overlay's copy identifies the image that it belongs to.
const OS_RELEASE: &str = "os-release";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Whether the next image may empty `/etc`.
pub(super) fn has_overlay(root: &Root) -> bool {
    root.path(OVERLAY).is_dir()
}

/// Updates the hook. Writes nothing if it is current, or if the node has no such overlay.
pub(in crate::host) fn save_etc(root: &Root) -> Result<(), SlotError> {
    if !has_overlay(root) {
        return Ok(());
    }
    let path = root.path(SCRIPT);
    let marker = root.path(MARKER);
    if !marker.exists() {
        if path.exists() {
            let remedy = "/etc was reset and not restored; run this file, or delete it to keep /etc as it is";
            return Err(io_error(&path, "updating it")(io::Error::other(remedy)));
        }
        replace(&marker, 0o600, b"", Durability::PowerLoss)
            .map_err(io_error(&marker, "writing it"))?;
    }
    let script = script(root, &Backup::collect(root)?);
    if !fs::read(&path).is_ok_and(|stored| *Zeroizing::new(stored) == *script) {
        replace(&path, 0o700, &script, Durability::PowerLoss)
            .map_err(io_error(&path, "writing it"))?;
    }
    let boot_hook = root.path(CLOUD_INIT).is_dir().then_some(BOOT_HOOK);
    for hook in [HOOK].into_iter().chain(boot_hook).map(|it| root.path(it)) {
        link(&path, &hook).map_err(io_error(&hook, "creating it"))?;
    }
    Ok(())
}

fn link(script: &Path, hook: &Path) -> io::Result<()> {
    if let Some(directory) = hook.parent().filter(|_| !hook.is_symlink()) {
        fs::create_dir_all(directory)?;
        symlink(script, hook)?;
        rustix::fs::syncfs(fs::File::open(directory)?)?;
    }
    Ok(())
}

enum Content {
    Directory,
    File(Zeroizing<Vec<u8>>),
    Link(PathBuf),
}

#[derive(Clone, Copy)]
struct Access {
    mode: u32,
    owner: u32,
    group: u32,
}

/// The saved entries by their path in `/etc`. A directory sorts before its content.
struct Backup {
    overlay: PathBuf,
    entries: BTreeMap<PathBuf, (Access, Content)>,
}

impl Backup {
    fn collect(root: &Root) -> Result<Self, SlotError> {
        let mut backup = Self {
            overlay: root.path(OVERLAY),
            entries: BTreeMap::new(),
        };
        let mut units = backup.children(Path::new(UNIT_DIRECTORY))?;
        for directory in units.clone() {
            if directory.extension().is_some_and(|it| it == "wants") {
                units.extend(backup.children(&directory)?);
            }
        }
        units.retain(|path| {
            let name = path.file_name().unwrap_or_default().as_bytes();
            UNIT_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix.as_bytes()))
        });
        for path in TREES.map(PathBuf::from).into_iter().chain(units) {
            backup.add_tree(&path)?;
        }
        backup.add_local_cas(root)?;
        Ok(backup)
    }

    fn add_local_cas(&mut self, root: &Root) -> Result<(), SlotError> {
        let store = Path::new(local_ca::STORE);
        let files = local_ca::files(root, &self.children(store)?)?;
        if !files.is_empty() {
            self.add(store)?;
        }
        if let Some(&(directory, Content::Directory)) = self.entries.get(store) {
            let access = Access {
                mode: 0o644,
                ..directory
            };
            for (name, pem) in files {
                let content = Content::File(pem.into_bytes().into());
                self.entries.insert(store.join(name), (access, content));
            }
        }
        Ok(())
    }

    fn children(&self, directory: &Path) -> Result<Vec<PathBuf>, SlotError> {
        let path = self.overlay.join(directory);
        let listing = fs::read_dir(&path).and_then(|files| {
            files
                .map(|it| Ok(directory.join(it?.file_name())))
                .collect()
        });
        let listing = if_present(listing).map_err(io_error(&path, "reading it"))?;
        Ok(listing.unwrap_or_default())
    }

    fn add_tree(&mut self, path: &Path) -> Result<(), SlotError> {
        self.add(path)?;
        if let Some((_, Content::Directory)) = self.entries.get(path) {
            for child in self.children(path)? {
                self.add_tree(&child)?;
            }
        }
        Ok(())
    }

    /// Adds an entry with its parents, and the files that it refers to. Those include the CA file,
    /// the dialect file, and the files that k3s's configuration names.
    fn add(&mut self, path: &Path) -> Result<(), SlotError> {
        if self.entries.contains_key(path) || path == Path::new(OS_RELEASE) {
            return Ok(());
        }
        let parent = Path::new("/etc").join(path.parent().unwrap_or(path));
        if let Some(parent) = in_etc(&parent) {
            self.add(&parent)?;
            // The content of a linked directory is saved under its real path.
            if !matches!(self.entries.get(&parent), Some((_, Content::Directory))) {
                return Ok(());
            }
        }
        let source = self.overlay.join(path);
        let entry = if_present(read_entry(&source)).map_err(io_error(&source, "saving it"))?;
        let Some((access, content)) = entry.flatten() else {
            return Ok(());
        };
        let (mentioned, target) = match &content {
            Content::Directory => (Vec::new(), None),
            Content::File(text) => (mentioned_paths(text), None),
            Content::Link(target) => (Vec::new(), in_etc(&parent.join(target))),
        };
        self.entries.insert(path.to_owned(), (access, content));
        mentioned.iter().try_for_each(|path| self.add(path))?;
        target.map_or(Ok(()), |target| self.add_tree(&target))
    }
}

/// `None` for special files, such as the overlay's record of a deleted file.
fn read_entry(path: &Path) -> io::Result<Option<(Access, Content)>> {
    let metadata = path.symlink_metadata()?;
    let content = if metadata.is_dir() {
        Content::Directory
    } else if metadata.is_symlink() {
        Content::Link(fs::read_link(path)?)
    } else if !metadata.is_file() {
        return Ok(None);
    } else if metadata.len() > FILE_BYTES_MAX {
        let message = format!("it has more than {FILE_BYTES_MAX} bytes; move it to /var");
        return Err(io::Error::other(message));
    } else {
        Content::File(Zeroizing::new(fs::read(path)?))
    };
    let access = Access {
        mode: metadata.mode() & 0o7777,
        owner: metadata.uid(),
        group: metadata.gid(),
    };
    Ok(Some((access, content)))
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use ErrorKind::{InvalidFilename, NotADirectory, NotFound};
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidFilename) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// The words of a configuration file that are paths in `/etc`.
fn mentioned_paths(text: &[u8]) -> Vec<PathBuf> {
    let words = text.split(|byte| *byte <= b' ' || b"\"'=,[]{}".contains(byte));
    // In a unit, a dash marks a file as optional.
    let words = words.map(|word| word.strip_prefix(b"-").unwrap_or(word));
    words
        .filter_map(|word| in_etc(OsStr::from_bytes(word).as_ref()))
        .collect()
}

/// The part of an absolute path below `/etc`.
fn in_etc(path: &Path) -> Option<PathBuf> {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => drop(normal.pop()),
            other => normal.push(other),
        }
    }
    let relative = normal.strip_prefix("/etc").ok()?;
    (relative != Path::new("")).then(|| relative.to_owned())
}

fn quoted(path: &Path) -> Vec<u8> {
    let parts: Vec<&[u8]> = path
        .as_os_str()
        .as_bytes()
        .split(|byte| *byte == b'\'')
        .collect();
    [&b"'"[..], &parts.join(&br"'\''"[..]), b"'"].concat()
}

/// The script always succeeds, so that other hooks run too.
fn script(root: &Root, backup: &Backup) -> Zeroizing<Vec<u8>> {
    let mut script = Zeroizing::new(b"#!/bin/sh\n".to_vec());
    let mut line = |words: &[&[u8]]| {
        script.extend_from_slice(&Zeroizing::new(words.join(&b' ')));
        script.push(b'\n');
    };
    let marker = quoted(&root.path(MARKER));
    line(&[PROLOGUE.as_bytes()]);
    line(&[b"[ ! -e", &marker, b"] || exit 0\n(\nset -e"]);
    for (path, (Access { mode, owner, group }, content)) in &backup.entries {
        let path = quoted(&root.path("/etc").join(path));
        let access = format!("{mode:o} {owner}:{group}");
        match content {
            Content::Directory => line(&[b"put_directory", &path, access.as_bytes()]),
            Content::File(bytes) => {
                let encoded = Zeroizing::new(BASE64_STANDARD.encode(bytes));
                line(&[b"put_file", &path, access.as_bytes(), encoded.as_bytes()]);
            }
            Content::Link(target) => line(&[b"ln -sfT --", &quoted(target), &path]),
        }
    }
    line(&[b"sync -f", &quoted(&root.path("/etc"))]);
    line(&[b": >", &marker, b"\nsync", &marker, b"\n)"]);
    if root.is_system_root() {
        line(&[epilogue().as_bytes()]);
    }
    script
}

const PROLOGUE: &str = r#"# Written by pbx-agent. Restores its files and those of k3s after /etc was reset. Contains secrets.
umask 077
# Both hooks may run at once.
exec 9< "$0"
flock 9
put_directory() { [ -d "$1" ] || { mkdir "$1" && chown "$3" "$1" && chmod "$2" "$1"; }; }
put_file() { rm -f "$1" && printf %s "$4" | base64 -d > "$1" && chown "$3" "$1" && chmod "$2" "$1"; }"#;

/// systemd planned this boot without the restored units. `restart` also covers a k3s that the image
/// started without its configuration. Without a return timer, an image on trial must end at once.
fn epilogue() -> String {
    let k3s = k3s::UNIT;
    format!(
        r#"if [ $? = 0 ] && systemctl daemon-reload; then
  for unit in {RETURN_TIMER} {ROLLBACK_TIMER} {BOOT_TIMER} {k3s} {AGENT_UNIT}; do
    if systemctl --quiet is-enabled $unit 2> /dev/null; then systemctl --no-block restart $unit; fi
  done
else
  echo "cannot restore the files of pbx-agent and k3s; remove the cause and run {SCRIPT}" >&2
  {BIN_DIR}/pbx-agent return
fi
exit 0"#
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::process::Command;

    use super::*;

    /// A node whose `/etc` is only the overlay.
    fn node(files: &[(&str, &str)]) -> (tempfile::TempDir, Root) {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        fs::create_dir_all(root.path(crate::state::PATH)).unwrap();
        symlink(root.path(OVERLAY), root.path("/etc")).unwrap();
        for (name, text) in files {
            let path = root.path(OVERLAY).join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        (directory, root)
    }

    fn reset(root: &Root) {
        fs::remove_dir_all(root.path(OVERLAY)).unwrap();
        fs::create_dir(root.path(OVERLAY)).unwrap();
    }

    fn run_hook(root: &Root) {
        let status = Command::new("sh").arg(root.path(HOOK)).status();
        assert!(status.unwrap().success());
    }

    // rule OP-6
    #[test]
    fn hook_restores_our_files_and_those_they_name() {
        let saved = [
            (
                "pbx-agent/config.yaml",
                r#"{"ca_file":"/etc/pki/ca.pem"} # /etc/os-release /etc/ssh"#,
            ),
            ("pki/2026.pem", "the target of a link"),
            ("rancher/node/password", "no newline"),
            ("rancher/k3s/config.yaml.d/it's $empty.yaml", ""),
            ("systemd/system/pbx-upgrade-return.timer", "[Timer]\n"),
            (
                "systemd/system/pbx-agent.service.d/a.conf",
                "Environment=PBX_AGENT_DIALECT=/etc/d.toml",
            ),
            ("d.toml", "base_path = '/v2'"),
            (
                "systemd/system/k3s.service.d/a.conf",
                "EnvironmentFile=-/etc/proxy",
            ),
            ("proxy", "A=b"),
            ("profile.d/pbx-agent.sh", "PATH=a"),
        ];
        let others = [
            "os-release",
            "ssh/key",
            "pki/other",
            "profile.d/other.sh",
            "systemd/system/a.wants/b.service",
        ];
        let (_directory, root) = node(&[&saved[..], &others.map(|it| (it, ""))].concat());
        let etc = root.path("/etc");
        let links = [
            ("pki/ca.pem", "../pki/2026.pem"),
            ("systemd/system/a.wants/k3s.service", "/usr/lib/k3s.service"),
        ];
        for (link, target) in links {
            symlink(target, etc.join(link)).unwrap();
        }
        let modes = [("rancher/node", 0o750), ("rancher/node/password", 0o640)];
        for (name, mode) in modes {
            fs::set_permissions(etc.join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        save_etc(&root).unwrap();
        reset(&root);
        run_hook(&root);
        for (name, text) in saved {
            assert_eq!(fs::read_to_string(etc.join(name)).unwrap(), text);
        }
        for (link, target) in links {
            assert_eq!(fs::read_link(etc.join(link)).unwrap(), Path::new(target));
        }
        for (name, mode) in modes {
            assert_eq!(etc.join(name).metadata().unwrap().mode() & 0o777, mode);
        }
        assert_eq!(others.map(|it| etc.join(it).exists()), [false; 5]);

        let inode = || root.path(SCRIPT).metadata().unwrap().ino();
        let before = inode();
        save_etc(&root).unwrap();
        assert_eq!(inode(), before);
    }

    #[test]
    fn backup_follows_changes_but_not_a_reset() {
        let (_directory, root) = node(&[
            ("pbx-agent/config.yaml", "1"),
            ("rancher/a", "1"),
            ("rancher/b", "1"),
        ]);
        let read = |name| fs::read_to_string(root.path("/etc/rancher").join(name)).ok();
        save_etc(&root).unwrap();
        fs::write(root.path("/etc/rancher/a"), "2").unwrap();
        fs::remove_file(root.path("/etc/rancher/b")).unwrap();
        run_hook(&root);
        assert_eq!((read("a").as_deref(), read("b")), (Some("2"), None));

        save_etc(&root).unwrap();
        reset(&root);
        let error = save_etc(&root).unwrap_err().to_string();
        assert!(error.contains("not restored"), "{error}");
        run_hook(&root);
        assert_eq!((read("a").as_deref(), read("b")), (Some("2"), None));
    }

    // rule OP-6
    #[test]
    fn hook_restores_local_cas_but_not_those_of_the_image() {
        let pem = |name: &str| crate::pem::certificate_pem(name.as_bytes());
        let broken = "-----BEGIN CERTIFICATE-----\n*\n-----END CERTIFICATE-----\n";
        let bundle = [
            pem("public"),
            broken.to_owned(),
            pem("appended"),
            pem("linked"),
        ]
        .concat();
        let (_directory, root) = node(&[
            ("ssl/certs/ca-certificates.crt", &bundle),
            ("ssl/certs/copied.pem", &pem("copied")),
            ("ssl/certs/java/cacerts", ""),
        ]);
        let store = root.path("/etc/ssl/certs");
        for (name, directory) in [
            ("public", "/usr/share/ca-certificates/mozilla"),
            ("linked", "/var/ca"),
        ] {
            let target = root.path(directory).join(name);
            fs::create_dir_all(root.path(directory)).unwrap();
            fs::write(&target, pem(name)).unwrap();
            symlink(target, store.join(name)).unwrap();
        }
        symlink("missing", store.join("dangling")).unwrap();
        // The second round is the next upgrade.
        for _ in 0..2 {
            save_etc(&root).unwrap();
            reset(&root);
            run_hook(&root);
            let files = fs::read_dir(&store).unwrap();
            let mut restored: Vec<String> = files
                .map(|it| fs::read_to_string(it.unwrap().path()).unwrap())
                .collect();
            restored.sort();
            assert_eq!(restored, ["copied", "appended", "linked"].map(pem));
        }
    }

    #[test]
    fn other_systems_get_no_hook() {
        let (_directory, root) = node(&[]);
        save_etc(&root).unwrap();
        assert!(!root.path(HOOK).is_symlink() && !root.path(SCRIPT).exists());
    }
}
