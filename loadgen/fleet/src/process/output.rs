//! The output of an agent's processes: a log file of bounded size, and the cause of a crash.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;

use crate::process_tree::OutputPipe;

/// At this size, `agent.log` replaces `agent.log.1`.
const FILE_BYTES_MAX: usize = 4 << 20;
const QUOTE_CHARS_MAX: usize = 400;
/// How many of the last lines are searched for a logged error.
const LOGGED_LINES_MAX: usize = 5;

pub(super) struct Output {
    pub(super) pipe: OutputPipe,
    path: PathBuf,
    file: File,
    file_bytes: usize,
    /// The size of the latest process's output.
    latest_bytes: usize,
}

impl Output {
    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        Ok(Self {
            pipe: OutputPipe::new()?,
            file: File::create(&path)?,
            path,
            file_bytes: 0,
            latest_bytes: 0,
        })
    }

    /// Waits for output, stores it and returns its size. Cancel safe.
    pub(super) async fn receive(&mut self) -> io::Result<usize> {
        let bytes = self.pipe.receive().await?;
        self.store(&bytes).map(|()| bytes.len())
    }

    /// Stores the pending output.
    pub(super) fn drain(&mut self) -> io::Result<()> {
        let bytes = self.pipe.drain()?;
        self.store(&bytes)
    }

    fn store(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.file_bytes + bytes.len() > FILE_BYTES_MAX {
            fs::rename(&self.path, self.path.with_extension("log.1"))?;
            self.file = File::create(&self.path)?;
            self.file_bytes = 0;
        }
        self.file.write_all(bytes)?;
        self.file_bytes += bytes.len();
        self.latest_bytes = self.latest_bytes.saturating_add(bytes.len());

        Ok(())
    }

    pub(super) fn restarted(&mut self) {
        self.latest_bytes = 0;
    }

    /// Quotes the last line, or for a process that has failed, the cause. `redact` sees the text
    /// before it is shortened.
    pub(super) fn quote(&self, has_failed: bool, redact: impl Fn(&str) -> String) -> String {
        let text = self.pipe.tail(self.latest_bytes);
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
            output
                .pipe
                .writer()
                .unwrap()
                .write_all(line.as_bytes())
                .unwrap();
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
