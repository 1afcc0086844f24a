//! Captures the output of child processes in bounded memory.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Output, Stdio};

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

/// Longer lines are cut. The longest expected one is the configure line of `nginx -V`.
const LINE_BYTES_MAX: usize = 4 * 1024;
/// The default line limit.
pub(crate) const LINES_MAX: usize = 200;

/// Like [`Command::output`], but keeps only `lines_max` lines of each stream, from its start and
/// its end.
pub(crate) async fn output(command: &mut Command, lines_max: usize) -> io::Result<Output> {
    let mut child = command
        // systemd logs a warning for each notification from a child.
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let stdout = capture(child.stdout.take(), lines_max);
    let stderr = capture(child.stderr.take(), lines_max);
    let (status, stdout, stderr) = tokio::try_join!(child.wait(), stdout, stderr)?;
    Ok(Output {
        status,
        stdout,
        stderr,
    })
}

/// Reads a child's log file within the same limits.
pub(crate) fn read_log(path: &Path) -> io::Result<String> {
    let mut captured = BoundedOutput::new(LINES_MAX);
    io::copy(&mut File::open(path)?, &mut captured)?;
    Ok(String::from_utf8_lossy(&captured.finish()).into_owned())
}

async fn capture(stream: Option<impl AsyncRead + Unpin>, lines_max: usize) -> io::Result<Vec<u8>> {
    let mut stream = stream.expect("the stream is piped");
    let mut captured = BoundedOutput::new(lines_max);
    let mut buffer = vec![0; 64 * 1024];
    loop {
        match stream.read(&mut buffer).await? {
            0 => return Ok(captured.finish()),
            count => captured.write_all(&buffer[..count])?,
        }
    }
}

#[derive(Default)]
struct BoundedOutput {
    half: usize,
    head: Vec<Vec<u8>>,
    omitted: u64,
    tail: VecDeque<Vec<u8>>,
    line: Vec<u8>,
}

impl BoundedOutput {
    fn new(lines_max: usize) -> Self {
        Self {
            half: lines_max / 2,
            ..Self::default()
        }
    }

    fn end_line(&mut self) {
        let line = std::mem::take(&mut self.line);
        if self.head.len() < self.half {
            return self.head.push(line);
        }
        self.tail.push_back(line);
        if self.tail.len() > self.half {
            self.tail.pop_front();
            self.omitted += 1;
        }
    }

    fn finish(mut self) -> Vec<u8> {
        if self.omitted > 0 {
            self.head
                .push(format!("[{} lines omitted]", self.omitted).into_bytes());
        }
        self.head.extend(self.tail);
        self.head.push(self.line);
        self.head.join(&b'\n')
    }
}

impl Write for BoundedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let end = memchr::memchr(b'\n', bytes);
        let length = end.unwrap_or(bytes.len());
        self.line
            .extend_from_slice(&bytes[..length.min(LINE_BYTES_MAX - self.line.len())]);
        if end.is_some() {
            self.end_line();
        }
        Ok(length + usize::from(end.is_some()))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn truncates_long_lines_and_long_output() {
        let script = "head -c 1000000 /dev/zero >&2; seq 1000; printf end; exit 3";
        let output = output(Command::new("sh").args(["-c", script]), 4)
            .await
            .unwrap();
        assert_eq!(output.stdout, b"1\n2\n[996 lines omitted]\n999\n1000\nend");
        assert_eq!(
            (output.stderr.len(), output.status.code()),
            (LINE_BYTES_MAX, Some(3))
        );
    }
}
