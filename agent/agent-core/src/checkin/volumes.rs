//! Decides where a volume's directory may be created (VOL-1, VOL-4, VOL-5).
//!
//! Volumes are on storage that is mounted into the agent's file system. If the mount were missing,
//! the directory would be visible only to the agent and the container's data would appear lost, so
//! the mount is checked first. The rest of the path is passed on as components, none of which is
//! `..`, and the host does not follow symlinks.

use protocol::checkin::snapshot::Volume;

/// The length at which an error truncates an invalid path.
const SHOWN_PATH_CHARS_MAX: usize = 200;

/// A directory below a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directory {
    /// The mount point.
    pub mount: String,
    /// The path components below the mount point; at least one.
    pub names: Vec<String>,
    /// The permission bits of the last component.
    pub mode: u32,
    /// The UID and GID, if the Manager specifies both.
    pub owner: Option<(u32, u32)>,
    /// The Manager has not changed the volume, so an existing directory keeps the owner and mode
    /// that its container gave it.
    pub is_in_use: bool,
}

/// The reason why a volume's path is rejected. The Manager shows it to the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumePathError {
    /// The path is relative or has an invalid component.
    #[error(
        "{0:?} is not a valid volume path: it must be absolute, without `.`, `..` and control characters"
    )]
    Path(String),
    /// The path is on the agent's root file system.
    #[error(
        "nothing is mounted at or above {0}: mount the storage of the volumes into the agent's host"
    )]
    NotMounted(String),
    /// The mounted file system is not persistent.
    #[error("{path} is on {mount}, whose type {kind} is not persistent storage")]
    KeepsNothing {
        path: String,
        /// The mount point.
        mount: String,
        /// The file system type.
        kind: String,
    },
    /// The path is the mount point itself.
    #[error("{0} is the mount point itself; a volume must be a directory inside it")]
    Mount(String),
}

/// File system types that do not persist data.
const VOLATILE_FILE_SYSTEMS: [&str; 14] = [
    "autofs",
    "binfmt_misc",
    "bpf",
    "cgroup",
    "cgroup2",
    "debugfs",
    "devpts",
    "devtmpfs",
    "mqueue",
    "proc",
    "ramfs",
    "securityfs",
    "sysfs",
    "tmpfs",
];

/// Resolves a volume's path against `mounts`, the content of `/proc/self/mountinfo` (see
/// proc_pid_mountinfo(5)).
pub fn resolve_directory(mounts: &str, volume: &Volume) -> Result<Directory, VolumePathError> {
    let path = volume.host_path.as_str();
    let names: Option<Vec<&str>> = path.strip_prefix('/').map(|rest| {
        let names = rest.split('/').filter(|name| !name.is_empty());
        names.collect()
    });
    // Paths appear in log messages, where a line break could forge a log entry.
    let is_name = |name: &&str| !matches!(*name, "." | "..") && !name.contains(char::is_control);
    let names = names
        .filter(|names| names.iter().all(is_name))
        .ok_or_else(|| VolumePathError::Path(path.chars().take(SHOWN_PATH_CHARS_MAX).collect()))?;

    // A later mount at the same point hides an earlier one.
    let mounted = mounts.lines().filter_map(Mount::parse);
    let containing = mounted.filter(|mount| names.starts_with(&mount.names()));
    let deepest = containing.max_by_key(|mount| mount.names().len());
    let mount = deepest
        .filter(|mount| !mount.names().is_empty())
        .ok_or_else(|| VolumePathError::NotMounted(path.to_owned()))?;
    if VOLATILE_FILE_SYSTEMS.contains(&mount.kind.as_str()) {
        return Err(VolumePathError::KeepsNothing {
            path: path.to_owned(),
            mount: mount.point,
            kind: mount.kind,
        });
    }
    let below = &names[mount.names().len()..];
    if below.is_empty() {
        return Err(VolumePathError::Mount(path.to_owned()));
    }
    Ok(Directory {
        names: below.iter().map(|name| (*name).to_owned()).collect(),
        mode: if volume.mode == "rw" { 0o755 } else { 0o555 },
        owner: volume.uid.zip(volume.gid),
        is_in_use: false,
        mount: mount.point,
    })
}

struct Mount {
    point: String,
    kind: String,
}

impl Mount {
    /// Parses a line such as `36 35 98:0 /mnt1 /mnt2 rw,noatime master:1 - ext3 /dev/root rw`.
    fn parse(line: &str) -> Option<Self> {
        let (mount, source) = line.split_once(" - ")?;
        Some(Self {
            point: unescape(mount.split(' ').nth(4)?),
            kind: source.split(' ').next()?.to_owned(),
        })
    }

    fn names(&self) -> Vec<&str> {
        let names = self.point.split('/');
        names.filter(|name| !name.is_empty()).collect()
    }
}

/// Decodes the three-digit octal escapes that mountinfo uses for space, tab, newline and backslash.
fn unescape(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, tail)) = rest.split_first() {
        let code = (*first == b'\\')
            .then(|| std::str::from_utf8(tail.get(..3)?).ok())
            .flatten()
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        bytes.push(code.unwrap_or(*first));
        rest = if code.is_some() { &tail[3..] } else { tail };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use protocol::checkin::VolumeId;

    use super::*;

    const MOUNTS: &str = "\
21 1 0:20 / / rw,relatime shared:1 - overlay overlay rw
22 21 0:21 / /proc rw,nosuid - proc proc rw
23 21 0:22 / /run rw - tmpfs tmpfs rw
40 21 0:50 /volumes /mnt/pve/ceph\\040fs rw shared:9 master:3 - ceph 10.0.0.1:/ rw
41 40 0:51 / /mnt/pve/ceph\\040fs/deeper rw - nfs4 10.0.0.1:/ rw
";

    fn volume(path: &str) -> Volume {
        Volume {
            id: VolumeId(42),
            host_path: path.to_owned(),
            mode: "rw".to_owned(),
            uid: Some(100_000),
            gid: Some(100_000),
        }
    }

    fn describe(path: &str) -> String {
        match resolve_directory(MOUNTS, &volume(path)) {
            Ok(directory) => format!("{}: {}", directory.mount, directory.names.join("/")),
            Err(error) => error.to_string(),
        }
    }

    // rule VOL-1, rule VOL-4, rule VOL-5
    #[test]
    fn volume_must_be_below_a_persistent_mount() {
        let rows = [
            (
                "/mnt/pve/ceph fs/site-1/data",
                "/mnt/pve/ceph fs: site-1/data",
            ),
            ("/mnt/pve//ceph fs/site-1/", "/mnt/pve/ceph fs: site-1"),
            ("/mnt/pve/ceph fs/deeper/a", "/mnt/pve/ceph fs/deeper: a"),
            ("/mnt/pve/ceph fs/deepest/a", "/mnt/pve/ceph fs: deepest/a"),
            (
                "/mnt/pve/ceph fs",
                "/mnt/pve/ceph fs is the mount point itself; a volume must be a directory inside it",
            ),
            (
                "/mnt/pve/other/a",
                "nothing is mounted at or above /mnt/pve/other/a: mount the storage of the volumes into the agent's host",
            ),
            (
                "/run/a",
                "/run/a is on /run, whose type tmpfs is not persistent storage",
            ),
            (
                "/mnt/pve/ceph fs/../../etc",
                "\"/mnt/pve/ceph fs/../../etc\" is not a valid volume path: it must be absolute, without `.`, `..` and control characters",
            ),
            (
                "/mnt/pve/a\nERROR",
                "\"/mnt/pve/a\\nERROR\" is not a valid volume path: it must be absolute, without `.`, `..` and control characters",
            ),
            (
                "mnt/a",
                "\"mnt/a\" is not a valid volume path: it must be absolute, without `.`, `..` and control characters",
            ),
        ];
        for (path, expected) in rows {
            assert_eq!(describe(path), expected);
        }
    }

    // rule VOL-2
    #[test]
    fn vol_2_read_only_volume_gets_read_only_directory() {
        let path = "/mnt/pve/ceph fs/a";
        let directory = resolve_directory(MOUNTS, &volume(path)).unwrap();
        assert_eq!(
            (directory.mode, directory.owner),
            (0o755, Some((100_000, 100_000)))
        );
        let read_only = Volume {
            mode: "ro".to_owned(),
            gid: None,
            ..volume(path)
        };
        let directory = resolve_directory(MOUNTS, &read_only).unwrap();
        assert_eq!((directory.mode, directory.owner), (0o555, None));
    }
}
