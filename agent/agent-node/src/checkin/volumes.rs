//! Creates a volume's directory (VOL-2, VOL-4). Each path component is opened relative to its
//! parent without following symlinks, so that a user with write access cannot redirect the agent
//! outside the mount.

use std::io;
use std::os::fd::OwnedFd;

use agent_core::checkin::volumes::Directory;
use agent_drive::files::Root;
use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, Uid, chownat, fchmod, mkdirat, openat};
use rustix::io::Errno;

#[derive(Debug, thiserror::Error)]
#[error("{action} {path}: {error}")]
pub(super) struct VolumeError {
    action: &'static str,
    path: String,
    error: io::Error,
}

/// The errors that `chown` returns in an unprivileged container. Its user ID mapping provides the
/// ownership instead.
const TOLERATED: [Errno; 3] = [Errno::INVAL, Errno::PERM, Errno::NOSYS];

pub(super) fn create(root: &Root, directory: &Directory) -> Result<(), VolumeError> {
    let mut path = directory.mount.clone();
    let failed = |action, path: &str, errno: Errno| VolumeError {
        action,
        path: path.to_owned(),
        error: errno.into(),
    };

    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut current: OwnedFd = openat(CWD, root.path(&path), flags, Mode::empty())
        .map_err(|errno| failed("open", &path, errno))?;
    let mut existed = false;
    for name in &directory.names {
        path.push('/');
        path.push_str(name);
        existed = match mkdirat(&current, name.as_str(), Mode::from_raw_mode(0o755)) {
            Ok(()) => false,
            Err(Errno::EXIST) => true,
            Err(errno) => return Err(failed("make", &path, errno)),
        };
        current = openat(&current, name.as_str(), flags, Mode::empty())
            .map_err(|errno| failed("open", &path, errno))?;
    }

    if existed
        && directory.is_in_use
        && !is_unfinished(&current, directory.mode).map_err(|errno| failed("read", &path, errno))?
    {
        return Ok(());
    }

    // The owner changes last, because it marks the directory as finished.
    fchmod(&current, Mode::from_raw_mode(directory.mode))
        .map_err(|errno| failed("change the mode of", &path, errno))?;
    if let Some((user, group)) = directory.owner {
        let user = Uid::from_raw(user);
        let group = Gid::from_raw(group);
        match chownat(&current, "", Some(user), Some(group), AtFlags::EMPTY_PATH) {
            Err(errno) if !TOLERATED.contains(&errno) => {
                return Err(failed("change the owner of", &path, errno));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether the directory is as an interrupted run would leave it: ours, and empty except for `.`
/// and `..`.
fn is_unfinished(directory: &OwnedFd, mode: u32) -> Result<bool, Errno> {
    let status = rustix::fs::fstat(directory)?;
    Ok(status.st_uid == rustix::process::geteuid().as_raw()
        && [0o755, mode].contains(&(status.st_mode & 0o7777))
        && rustix::fs::Dir::read_from(directory)?.nth(2).is_none())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::thread;

    use rustix::fs::{RenameFlags, renameat_with};

    use super::*;

    // rule VOL-2: a database refuses to start in a directory that other users can read.
    #[test]
    fn vol_2_directory_in_use_keeps_its_mode() {
        let host = tempfile::tempdir().unwrap();
        fs::create_dir(host.path().join("volumes")).unwrap();
        let path = host.path().join("volumes/db");
        let resulting_mode = |is_in_use| {
            let directory = Directory {
                mount: "/volumes".to_owned(),
                names: vec!["db".to_owned()],
                mode: 0o755,
                owner: None,
                is_in_use,
            };
            create(&Root::new(host.path()), &directory).unwrap();
            fs::metadata(&path).unwrap().permissions().mode() & 0o777
        };
        assert_eq!(resulting_mode(false), 0o755);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        assert_eq!(resulting_mode(true), 0o700);
        assert_eq!(resulting_mode(false), 0o755);
        fs::remove_dir(&path).unwrap();
        assert_eq!(
            resulting_mode(true),
            0o755,
            "a missing directory is created again"
        );
    }

    // rule VOL-4: this also applies while another process keeps swapping a directory with a
    // symlink.
    #[test]
    fn vol_4_symlink_race_cannot_escape_mount() {
        let host = tempfile::tempdir().unwrap();
        let create_dir = |name: &str| {
            let path = host.path().join(name);
            fs::create_dir_all(&path).unwrap();
            path
        };
        let site = create_dir("volumes/site");
        let elsewhere = create_dir("elsewhere");
        let link = host.path().join("volumes/link");
        symlink(&elsewhere, &link).unwrap();

        let stop = AtomicBool::new(false);
        let mut created = 0;
        let mut rejected = 0;
        thread::scope(|scope| {
            scope.spawn(|| {
                while !stop.load(Relaxed) {
                    renameat_with(CWD, &site, CWD, &link, RenameFlags::EXCHANGE).unwrap();
                }
            });
            for volume in 0..20_000 {
                let directory = Directory {
                    mount: "/volumes".to_owned(),
                    names: vec!["site".to_owned(), volume.to_string()],
                    mode: 0o755,
                    owner: None,
                    is_in_use: false,
                };
                match create(&Root::new(host.path()), &directory) {
                    Ok(()) => created += 1,
                    Err(_) => rejected += 1,
                }
                if created >= 200 && rejected >= 200 {
                    break;
                }
            }
            stop.store(true, Relaxed);
        });
        assert_eq!(fs::read_dir(elsewhere).unwrap().count(), 0);
        assert!(
            created > 0 && rejected > 0,
            "{created} created, {rejected} rejected"
        );
    }
}
