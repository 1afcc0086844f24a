//! Keeps two runs out of one directory, without creating a file in it.
//!
//! `--out` can be any directory, so other programs and `--identities` may `flock` it for their own
//! reasons. On Linux, runs therefore use record locks, which are independent of those.

use std::fs::{File, TryLockError};

/// Locks `directory` until it is closed.
///
/// A directory cannot be opened for writing, so it takes only shared record locks. Each run takes
/// one, and then asks whether there is another.
#[cfg(target_os = "linux")]
pub(super) fn try_lock(directory: &File) -> Result<(), TryLockError> {
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc::{F_RDLCK, F_UNLCK, F_WRLCK, SEEK_SET, c_int, c_short, flock};

    let whole_file = |kind: c_int| flock {
        l_type: kind as c_short,
        l_whence: SEEK_SET as c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    let call = |argument| fcntl(directory, argument).map_err(|it| TryLockError::Error(it.into()));

    let own = whole_file(F_RDLCK);
    let mut other = whole_file(F_WRLCK);
    call(FcntlArg::F_OFD_SETLK(&own))?;
    call(FcntlArg::F_OFD_GETLK(&mut other))?;
    match c_int::from(other.l_type) {
        F_UNLCK => Ok(()),
        _ => Err(TryLockError::WouldBlock),
    }
}

/// Locks `directory` until it is closed.
#[cfg(not(target_os = "linux"))]
pub(super) fn try_lock(directory: &File) -> Result<(), TryLockError> {
    directory.try_lock()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_another_run_conflicts() {
        let directory = tempfile::tempdir().unwrap();
        let open = || File::open(directory.path()).unwrap();

        let other_program = open();
        other_program.try_lock().unwrap();
        let run = open();
        try_lock(&run).unwrap();
        other_program.unlock().unwrap();
        open().try_lock().unwrap();

        for _ in 0..2 {
            assert!(matches!(try_lock(&open()), Err(TryLockError::WouldBlock)));
        }
        drop(run);
        try_lock(&open()).unwrap();
    }
}
