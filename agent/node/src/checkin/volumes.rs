//! Makes a volume's directory (VOL-2, VOL-4): name by name from the mount on, each of them opened in the one before and none through
//! a link, so that nobody who may write there leads the agent out of it.

use std::io;
use std::os::fd::OwnedFd;

use agent_core::checkin::volumes::Directory;
use agent_drive::files::Root;
use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, Uid, chownat, fchmod, mkdirat, openat};
use rustix::io::Errno;

/// A directory that is not as it should be.
#[derive(Debug, thiserror::Error)]
#[error("{what} {path}: {error}")]
pub(super) struct NotMade {
    what: &'static str,
    path: String,
    error: io::Error,
}

/// What a guest without the right to it is answered; its own map of users makes up for it.
const TOLERATED: [Errno; 3] = [Errno::INVAL, Errno::PERM, Errno::NOSYS];

pub(super) fn make(root: &Root, directory: &Directory) -> Result<(), NotMade> {
    let mut path = directory.mount.clone();
    let failed = |what, path: &str, errno: Errno| NotMade {
        what,
        path: path.to_owned(),
        error: errno.into(),
    };
    let folder = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut open: OwnedFd = openat(CWD, root.path(&path), folder, Mode::empty())
        .map_err(|errno| failed("open", &path, errno))?;
    let mut was_there = false;
    for name in &directory.names {
        path.push('/');
        path.push_str(name);
        was_there = match mkdirat(&open, name.as_str(), Mode::from_raw_mode(0o755)) {
            Ok(()) => false,
            Err(Errno::EXIST) => true,
            Err(errno) => return Err(failed("make", &path, errno)),
        };
        open = openat(&open, name.as_str(), folder, Mode::empty())
            .map_err(|errno| failed("open", &path, errno))?;
    }
    if was_there
        && directory.is_in_use
        && !is_unfinished(&open, directory.mode).map_err(|errno| failed("read", &path, errno))?
    {
        return Ok(());
    }
    // The owner changes last, because it marks the directory as finished.
    fchmod(&open, Mode::from_raw_mode(directory.mode))
        .map_err(|errno| failed("change the mode of", &path, errno))?;
    if let Some((user, group)) = directory.owner {
        let (user, group) = (Uid::from_raw(user), Gid::from_raw(group));
        match chownat(&open, "", Some(user), Some(group), AtFlags::EMPTY_PATH) {
            Err(errno) if !TOLERATED.contains(&errno) => {
                return Err(failed("change the owner of", &path, errno));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether the directory is as an interrupted run would leave it: ours, and empty except for `.` and `..`.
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

    // rule VOL-2: a database refuses to start in a directory that others may look into.
    #[test]
    fn vol_2_a_directory_in_use_keeps_the_mode_that_its_container_has_given_it() {
        let host = tempfile::tempdir().unwrap();
        fs::create_dir(host.path().join("volumes")).unwrap();
        let place = host.path().join("volumes/db");
        let made = |is_in_use| {
            let directory = Directory {
                mount: "/volumes".to_owned(),
                names: vec!["db".to_owned()],
                mode: 0o755,
                owner: None,
                is_in_use,
            };
            make(&Root::new(host.path()), &directory).unwrap();
            fs::metadata(&place).unwrap().permissions().mode() & 0o777
        };
        assert_eq!(made(false), 0o755);
        fs::set_permissions(&place, fs::Permissions::from_mode(0o700)).unwrap();
        assert_eq!(made(true), 0o700);
        assert_eq!(made(false), 0o755);
        fs::remove_dir(&place).unwrap();
        assert_eq!(made(true), 0o755, "one that is missing is made anew");
    }

    // rule VOL-4: also not while somebody exchanges a folder for a link, again and again.
    #[test]
    fn vol_4_a_folder_that_becomes_a_link_meanwhile_leads_nowhere() {
        let host = tempfile::tempdir().unwrap();
        let folder = |name: &str| {
            let path = host.path().join(name);
            fs::create_dir_all(&path).unwrap();
            path
        };
        let (site, elsewhere) = (folder("volumes/site"), folder("elsewhere"));
        let link = host.path().join("volumes/link");
        symlink(&elsewhere, &link).unwrap();

        let is_over = AtomicBool::new(false);
        let (mut made, mut refused) = (0, 0);
        thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Relaxed) {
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
                match make(&Root::new(host.path()), &directory) {
                    Ok(()) => made += 1,
                    Err(_) => refused += 1,
                }
                if made >= 200 && refused >= 200 {
                    break;
                }
            }
            is_over.store(true, Relaxed);
        });
        assert_eq!(fs::read_dir(elsewhere).unwrap().count(), 0);
        assert!(made > 0 && refused > 0, "{made} made, {refused} refused");
    }
}
