//! Passes the stderr of the user's commands on without secrets.

use std::io::{self, BufRead as _, BufReader, PipeWriter, Read as _, Write as _};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use agent_drive::secrets::redact_known;

const LINE_BYTES_MAX: u64 = 1 << 20;
/// A daemon that the command has started may keep the pipe open.
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(1);

/// Dropping it waits for the last lines, which explain why the command ended.
pub(crate) struct CommandLog(Receiver<()>);

impl CommandLog {
    /// Also returns the stderr for the command.
    pub(crate) fn start() -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let (running, ended) = mpsc::channel();
        let attach_to_run = crate::panics::inherit();
        std::thread::Builder::new().spawn(move || {
            attach_to_run();
            let mut reader = BufReader::new(reader);
            let mut line = Vec::new();
            while let Ok(1..) = (&mut reader)
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)
            {
                let text = redact_known(&String::from_utf8_lossy(&line));
                // The command must not block if our stderr is closed.
                let _ = io::stderr().write_all(text.as_bytes());
                line.clear();
            }
            drop(running);
        })?;
        Ok((Self(ended), writer))
    }
}

impl Drop for CommandLog {
    fn drop(&mut self) {
        let _ = self.0.recv_timeout(LAST_LINES_TIMEOUT);
    }
}
