//! The pipe to which a process tree writes, and the end of what it wrote.

use std::borrow::Cow;
use std::io::{self, PipeReader, PipeWriter, Read as _};

use agent_drive::secrets::{redact_known, redact_start};
use redaction::SecretSet;
use tokio::net::unix::pipe::Receiver;

/// Enough to find the cause of a crash, which a long stack trace may follow.
const TAIL_BYTES: usize = 64 << 10;
const LINE_BYTES_MAX: usize = 400;
/// The capacity of a large pipe.
const DRAINED_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct OutputPipe {
    reader: PipeReader,
    /// The same end of the pipe, which it makes non-blocking.
    receiver: Receiver,
    writer: PipeWriter,
    tail: Vec<u8>,
}

impl OutputPipe {
    pub(crate) fn new() -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        Ok(Self {
            receiver: Receiver::from_owned_fd(reader.try_clone()?.into())?,
            reader,
            writer,
            tail: Vec::new(),
        })
    }

    pub(crate) fn writer(&self) -> io::Result<PipeWriter> {
        self.writer.try_clone()
    }

    /// Waits for output. Cancel safe.
    pub(crate) async fn receive(&mut self) -> io::Result<Vec<u8>> {
        loop {
            self.receiver.readable().await?;
            let mut bytes = Vec::with_capacity(TAIL_BYTES);
            match self.receiver.try_read_buf(&mut bytes) {
                Ok(_) => return Ok(self.keep(bytes)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The pending output: at most the capacity of a large pipe, because a process may keep
    /// refilling it.
    pub(crate) fn drain(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut pending = (&self.reader).take(DRAINED_BYTES_MAX);
        match pending.read_to_end(&mut bytes) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(self.keep(bytes)),
        }
    }

    fn keep(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        self.tail.extend(&bytes);
        self.tail
            .drain(..self.tail.len().saturating_sub(TAIL_BYTES));
        bytes
    }

    /// The last `bytes` of the output, as far as they are kept.
    pub(crate) fn tail(&self, bytes: usize) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.tail[self.tail.len().saturating_sub(bytes)..])
    }

    /// The last `count` lines that have text, without secrets.
    pub(crate) fn last_lines(&self, count: usize) -> Vec<String> {
        // A secret can have several lines.
        let text = redact_known(&self.tail(TAIL_BYTES));
        // A line without its start may begin with the rest of a secret.
        let cut_lines = usize::from(self.tail.len() == TAIL_BYTES);
        let lines = text.split(['\n', '\r']).skip(cut_lines);
        let lines: Vec<_> = lines.filter(|it| !it.trim().is_empty()).collect();
        let shorten = |line: &&str| redact_start(line, LINE_BYTES_MAX, &SecretSet::default());
        let last = &lines[lines.len().saturating_sub(count)..];
        last.iter().map(shorten).collect()
    }
}
