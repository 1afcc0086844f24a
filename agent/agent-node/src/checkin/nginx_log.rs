//! Reads and empties the logs that nginx writes for the agent.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

use agent_drive::files::Root;
use rustix::fs::{Mode, OFlags};

/// Passes each line of a log to `visit` and truncates it. nginx appends, so it needs no signal. A
/// missing log is empty.
pub(super) fn drain(root: &Root, log: &str, mut visit: impl FnMut(&str)) -> io::Result<()> {
    // logrotate may have renamed the log since the last run.
    for name in [format!("{log}.1"), log.to_owned()] {
        match drain_file(&root.path(&name), &mut visit) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io::Error::other(format!("{name}: {error}")));
            }
            _ => {}
        }
    }
    Ok(())
}

fn drain_file(path: &Path, visit: &mut impl FnMut(&str)) -> io::Result<()> {
    // nginx's user may be able to replace the file with a link or a FIFO.
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.len() == 0 {
        return Ok(());
    }
    for line in BufReader::new(&file).split(b'\n') {
        if let Ok(line) = str::from_utf8(&line?) {
            visit(line);
        }
    }
    file.set_len(0)
}
