//! Where a volume's directory may be made (VOL-1, VOL-4, VOL-5).
//!
//! Volumes lie on storage that is mounted into the agent's own file system. Where it is not, a directory would be made that nobody
//! but the agent ever sees, and a container's data would seem to be lost; so the mount is looked for first. The rest of the path is
//! handed on as names, none of which leads up, and the host follows no link.

use protocol::checkin::snapshot::Volume;

/// A directory below a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directory {
    /// Where the storage is mounted.
    pub mount: String,
    /// The names from there on; at least one.
    pub names: Vec<String>,
    /// The last one's permission bits.
    pub mode: u32,
    /// Its owner and group, where the Manager says both.
    pub owner: Option<(u32, u32)>,
    /// The Manager has not changed the volume, so an existing directory keeps the owner and mode that its container gave it.
    pub is_in_use: bool,
}

/// Why no directory may be made there. The Manager shows this to whoever wanted the volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoPlace {
    /// It begins elsewhere than at the root, or leads up somewhere.
    #[error(
        "{0:?} is not a valid volume path: it must be absolute, without `.`, `..` and control characters"
    )]
    Path(String),
    /// Only the agent's own file system is there.
    #[error(
        "nothing is mounted at or above {0}: mount the storage of the volumes into the agent's host"
    )]
    NotMounted(String),
    /// What is mounted there keeps nothing.
    #[error("{path} is on {mount}, whose type {kind} is not persistent storage")]
    KeepsNothing {
        /// The volume's path.
        path: String,
        /// What holds it.
        mount: String,
        /// Its type.
        kind: String,
    },
    /// It is the storage itself.
    #[error("{0} is the mount point itself; a volume must be a directory inside it")]
    Mount(String),
}

/// File systems that keep nothing for anybody.
const KEEP_NOTHING: [&str; 14] = [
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

/// Finds the place of a volume in what is mounted, which is the text of `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
///
/// # Errors
/// When it has none.
pub fn place(mounts: &str, volume: &Volume) -> Result<Directory, NoPlace> {
    let path = volume.host_path.as_str();
    let names: Option<Vec<&str>> = path.strip_prefix('/').map(|rest| {
        let names = rest.split('/').filter(|name| !name.is_empty());
        names.collect()
    });
    // A path stands in messages, and in the log a line of its own would be somebody else's.
    let is_name = |name: &&str| !matches!(*name, "." | "..") && !name.contains(char::is_control);
    let names = names
        .filter(|names| names.iter().all(is_name))
        .ok_or_else(|| NoPlace::Path(path.chars().take(200).collect()))?;

    // What was mounted last at a place hides what was there.
    let mounted = mounts.lines().filter_map(Mount::read);
    let holds = mounted.filter(|mount| names.starts_with(&mount.names()));
    let deepest = holds.max_by_key(|mount| mount.names().len());
    let mount = deepest
        .filter(|mount| !mount.names().is_empty())
        .ok_or_else(|| NoPlace::NotMounted(path.to_owned()))?;
    if KEEP_NOTHING.contains(&mount.kind.as_str()) {
        return Err(NoPlace::KeepsNothing {
            path: path.to_owned(),
            mount: mount.point,
            kind: mount.kind,
        });
    }
    let below = &names[mount.names().len()..];
    if below.is_empty() {
        return Err(NoPlace::Mount(path.to_owned()));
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
    /// One line: `36 35 98:0 /mnt1 /mnt2 rw,noatime master:1 - ext3 /dev/root rw`.
    fn read(line: &str) -> Option<Self> {
        let (mount, source) = line.split_once(" - ")?;
        Some(Self {
            point: unescaped(mount.split(' ').nth(4)?),
            kind: source.split(' ').next()?.to_owned(),
        })
    }

    fn names(&self) -> Vec<&str> {
        let names = self.point.split('/');
        names.filter(|name| !name.is_empty()).collect()
    }
}

/// A space, a tab, a line break and a backslash are three octal digits there.
fn unescaped(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, behind)) = rest.split_first() {
        let code = (*first == b'\\')
            .then(|| std::str::from_utf8(behind.get(..3)?).ok())
            .flatten()
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        bytes.push(code.unwrap_or(*first));
        rest = if code.is_some() { &behind[3..] } else { behind };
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

    fn told(path: &str) -> String {
        match place(MOUNTS, &volume(path)) {
            Ok(place) => format!("{}: {}", place.mount, place.names.join("/")),
            Err(why) => why.to_string(),
        }
    }

    // rule VOL-1, rule VOL-4, rule VOL-5
    #[test]
    fn a_volume_lies_below_what_is_mounted_and_nowhere_else() {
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
        for (path, says) in rows {
            assert_eq!(told(path), says);
        }
    }

    // rule VOL-2
    #[test]
    fn vol_2_who_may_only_read_gets_a_directory_that_nobody_writes_to() {
        let path = "/mnt/pve/ceph fs/a";
        let made = place(MOUNTS, &volume(path)).unwrap();
        assert_eq!((made.mode, made.owner), (0o755, Some((100_000, 100_000))));
        let read_only = Volume {
            mode: "ro".to_owned(),
            gid: None,
            ..volume(path)
        };
        let made = place(MOUNTS, &read_only).unwrap();
        assert_eq!((made.mode, made.owner), (0o555, None));
    }
}
