//! The output of an agent's processes: a log file of bounded size, and the cause of a crash.

use std::fs::{self, File};
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::path::PathBuf;

use tokio::net::unix::pipe::Receiver;

/// At this size, `agent.log` replaces `agent.log.1`.
const FILE_BYTES_MAX: usize = 4 << 20;
/// The output that is searched for a cause, which a long stack trace may follow.
const TAIL_BYTES: usize = 64 << 10;
const QUOTE_CHARS_MAX: usize = 400;
/// The capacity of a large pipe.
const DRAINED_BYTES_MAX: u64 = 1 << 20;
/// How many of the last lines are searched for a logged error.
const LOGGED_LINES_MAX: usize = 5;

pub(super) struct Output {
    reader: PipeReader,
    /// The same end of the pipe, which it makes non-blocking.
    receiver: Receiver,
    pub(super) writer: PipeWriter,
    path: PathBuf,
    file: File,
    file_bytes: usize,
    /// The end of the latest process's output.
    tail: Vec<u8>,
}

impl Output {
    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        Ok(Self {
            receiver: Receiver::from_owned_fd(reader.try_clone()?.into())?,
            reader,
            writer,
            file: File::create(&path)?,
            path,
            file_bytes: 0,
            tail: Vec::new(),
        })
    }

    /// Waits for output, stores it and returns its size. Cancel safe.
    pub(super) async fn receive(&mut self) -> io::Result<usize> {
        loop {
            self.receiver.readable().await?;
            let mut bytes = vec![0; TAIL_BYTES];
            match self.receiver.try_read(&mut bytes) {
                Ok(count) => return self.store(&bytes[..count]).map(|()| count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Stores the pending output: at most the capacity of a large pipe, because a process may keep
    /// refilling it.
    pub(super) fn drain(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        match (&self.reader)
            .take(DRAINED_BYTES_MAX)
            .read_to_end(&mut bytes)
        {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => self.store(&bytes),
        }
    }

    fn store(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.file_bytes + bytes.len() > FILE_BYTES_MAX {
            fs::rename(&self.path, self.path.with_extension("log.1"))?;
            self.file = File::create(&self.path)?;
            self.file_bytes = 0;
        }
        self.file.write_all(bytes)?;
        self.file_bytes += bytes.len();
        self.tail.extend(bytes);
        self.tail
            .drain(..self.tail.len().saturating_sub(TAIL_BYTES));
        Ok(())
    }

    pub(super) fn restarted(&mut self) {
        self.tail.clear();
    }

    /// Quotes the last line, or for a process that has failed, the cause. `redact` sees the text
    /// before it is shortened.
    pub(super) fn quote(&self, has_failed: bool, redact: impl Fn(&str) -> String) -> String {
        let text = String::from_utf8_lossy(&self.tail);
        let lines: Vec<_> = text.lines().filter(|it| !it.trim().is_empty()).collect();
        let (label, quote) = match (cause(&lines).filter(|_| has_failed), lines.last()) {
            (Some(cause), _) => ("its error", cause),
            (None, Some(last)) => ("its last output", last.trim().to_owned()),
            (None, None) => return "it printed nothing".to_owned(),
        };
        format!("{label}: {:.QUOTE_CHARS_MAX$}", redact(&quote))
    }
}

/// The last report of a panic or an exception, or else the last line that mentions an error.
fn cause(lines: &[&str]) -> Option<String> {
    let is_exception = |line: &str| {
        let name = line.split([':', ' ']).next().unwrap_or_default();
        name.ends_with("Error") || name.ends_with("Exception")
    };
    let mentions_error = |line: &str| {
        let line = line.to_lowercase();
        !line.starts_with([' ', '\t']) && ["error", "fatal"].iter().any(|it| line.contains(it))
    };
    let crash = lines.iter().enumerate().rev().find_map(|(index, line)| {
        let mut following = lines[index + 1..].iter();
        if line.contains("panicked at") {
            Some(format!("{line} {}", following.next().unwrap_or(&"")))
        } else if line.starts_with("Traceback (") {
            let exception = following.find(|it| !it.starts_with(' '));
            exception.map(|it| (*it).to_owned())
        } else {
            let is_go = line.starts_with("panic: ") || line.starts_with("fatal error: ");
            (is_go || is_exception(line)).then(|| (*line).to_owned())
        }
    });
    let logged = || {
        lines
            .iter()
            .rev()
            .take(LOGGED_LINES_MAX)
            .find(|it| mentions_error(it))
    };
    crash.or_else(|| logged().map(|it| (*it).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_is_quoted_by_its_cause() {
        let go = "sync error\npanic: nil map\ngoroutine 1 [running]:\nmain.onError()\n\tmain.go:9 +0x1d\nexit status 2";
        let rust = "thread 'main' panicked at a.rs:1:\nno body\nnote: run with `RUST_BACKTRACE=1`";
        let node = "a.js:3\n    throw error;\nSyntaxError: bad token\n    at parse (a.js:3)\nNode.js v22.1.0";
        let python =
            "Traceback (most recent call last):\n  File \"a.py\"\nssl.Timeout: late\nclosing";
        for (output, expected) in [
            (go, Some("panic: nil map")),
            (rust, Some("thread 'main' panicked at a.rs:1: no body")),
            (node, Some("SyntaxError: bad token")),
            (python, Some("ssl.Timeout: late")),
            ("level=fatal no key\nbye", Some("level=fatal no key")),
            ("started\nbye", None),
        ] {
            let lines: Vec<_> = output.lines().collect();
            assert_eq!(cause(&lines).as_deref(), expected);
        }
    }

    #[tokio::test]
    async fn the_log_is_bounded_and_keeps_the_latest_output() {
        let directory = tempfile::tempdir().unwrap();
        let mut output = Output::create(directory.path().join("agent.log")).unwrap();
        for number in 0..3_000 {
            let line = format!("{number:>4095}\n");
            output.writer.write_all(line.as_bytes()).unwrap();
            assert_eq!(output.receive().await.unwrap(), line.len());
        }
        let sizes = fs::read_dir(directory.path()).unwrap();
        let sizes: Vec<_> = sizes
            .map(|it| it.unwrap().metadata().unwrap().len())
            .collect();
        assert_eq!(sizes.len(), 2);
        assert!(sizes.iter().all(|it| *it <= FILE_BYTES_MAX as u64));
        assert_eq!(output.quote(true, str::to_owned), "its last output: 2999");
    }
}
