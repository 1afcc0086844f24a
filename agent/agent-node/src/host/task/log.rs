//! Writes each operation's log to its own file (FILE-8) and forwards new lines to the engine. Both
//! the size of one log and the total size are bounded, and the oldest content is dropped first.
//!
//! `OperationId` is validated, so it is safe to use as a file name.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use agent_core::journal::{StepRecord, Work};
use agent_core::limits::{OPERATION_LOG_BYTES_MAX, OPERATION_LOGS_BYTES_MAX};
use agent_core::machine::LogLine;
use agent_drive::files::{Durability, replace};
use protocol::limits::LOG_TAIL_LINES_MAX;

/// The log of the work that a task belongs to.
pub(in crate::host) struct OperationLog<F> {
    /// `None` for work other than operations, which the agent's own log covers.
    file: Option<PathBuf>,
    /// The prefix of each line.
    step: String,
    lines: Vec<LogLine>,
    forward: F,
}

impl<F: FnMut(Vec<LogLine>)> OperationLog<F> {
    pub(in crate::host) fn of(state: &Path, record: &StepRecord, forward: F) -> Self {
        let (file, step) = match &record.work {
            Work::Operation { operation, step } => {
                let file = state.join("ops").join(format!("{operation}.log"));
                (Some(file), step.to_string())
            }
            other => (None, other.to_string()),
        };
        Self {
            file,
            step: format!("{step}, attempt {}", record.attempt),
            lines: Vec::new(),
            forward,
        }
    }

    /// Writes a line. Write errors are ignored, because the lines are also sent with the report.
    pub(in crate::host) fn write(&mut self, message: &str) {
        let line = LogLine::new(format!("{}: {message}", self.step));
        if let Some(file) = &self.file {
            let _ = append(file, &line);
            (self.forward)(vec![line.clone()]);
        }
        self.lines.push(line);
    }

    /// The last lines of the log, including those from before an agent restart (OPS-3).
    pub(in crate::host) fn tail(&self) -> Vec<LogLine> {
        let text = self
            .file
            .as_ref()
            .and_then(|file| fs::read_to_string(file).ok());
        match text {
            Some(text) => {
                let lines: Vec<&str> = text.lines().collect();
                let first = lines.len().saturating_sub(LOG_TAIL_LINES_MAX);
                lines[first..]
                    .iter()
                    .map(|line| LogLine::new(*line))
                    .collect()
            }
            None => self.lines.clone(),
        }
    }
}

fn append(file: &Path, line: &LogLine) -> io::Result<()> {
    let directory = file.parent().unwrap_or(Path::new("."));
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)?;
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600);
    writeln!(options.open(file)?, "{}", line.as_str())?;
    shorten(file)?;
    drop_oldest(directory)
}

/// Cuts an oversized log to half the limit, so that it rarely needs rewriting.
fn shorten(file: &Path) -> io::Result<()> {
    if bytes(&fs::metadata(file)?) <= OPERATION_LOG_BYTES_MAX {
        return Ok(());
    }
    let text = fs::read(file)?;
    let tail = &text[text.len() - OPERATION_LOG_BYTES_MAX / 2..];
    let first_newline = tail.iter().position(|byte| *byte == b'\n');
    let complete_lines = &tail[first_newline.map_or(0, |at| at + 1)..];
    replace(file, 0o600, complete_lines, Durability::ProgramEnd)
}

/// A log file. The order of the fields sorts the oldest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LogFile {
    modified: SystemTime,
    bytes: usize,
    path: PathBuf,
}

fn drop_oldest(directory: &Path) -> io::Result<()> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        logs.push(LogFile {
            modified: metadata.modified()?,
            bytes: bytes(&metadata),
            path: entry.path(),
        });
    }
    logs.sort();
    let mut total: usize = logs.iter().map(|log| log.bytes).sum();
    for log in logs {
        if total <= OPERATION_LOGS_BYTES_MAX {
            break;
        }
        fs::remove_file(log.path)?;
        total -= log.bytes;
    }
    Ok(())
}

fn bytes(metadata: &fs::Metadata) -> usize {
    usize::try_from(metadata.len()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    // rule FILE-8
    #[test]
    fn bounds_each_log_and_total_size_dropping_oldest() {
        let directory = tempfile::tempdir().unwrap();
        let log = |number: u64| directory.path().join(format!("op_{number}.log"));
        for number in 0..70 {
            let file = File::create(log(number)).unwrap();
            file.set_len(1_000_000).unwrap();
            let at = UNIX_EPOCH + Duration::from_secs(number);
            file.set_modified(at).unwrap();
        }
        let long = "x".repeat(1_000);
        for line in 0..100 {
            append(&log(69), &LogLine::new(format!("{line} {long}"))).unwrap();
        }
        let text = fs::read_to_string(log(69)).unwrap();
        assert!(text.len() <= OPERATION_LOG_BYTES_MAX);
        assert!(text.lines().last().unwrap().starts_with("99 "));
        assert!(!log(0).exists() && log(68).exists());
        let files = fs::read_dir(directory.path()).unwrap();
        let total: usize = files
            .map(|it| bytes(&it.unwrap().metadata().unwrap()))
            .sum();
        assert!((OPERATION_LOGS_BYTES_MAX / 2..=OPERATION_LOGS_BYTES_MAX).contains(&total));
    }
}
