//! The log of an operation: a line for each thing that happens in it, in a file of its own (FILE-8), handed over as it grows.
//! Logs are bounded, each and together: what is oldest goes.
//!
//! What an operation's ID may look like, its type has checked, so that it can be a file's name.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use agent_core::journal::{StepRecord, Work};
use agent_core::limits::{OPERATION_LOG_BYTES_MAX, OPERATION_LOGS_BYTES_MAX};
use agent_core::machine::LogLine;
use agent_drive::files::{Durability, replace};
use protocol::limits::LOG_TAIL_LINES_MAX;

/// The log of the work that a task is a step of.
pub(super) struct OperationLog<F> {
    /// None for work that is no operation: the agent's own log has it.
    file: Option<PathBuf>,
    /// What each line begins with.
    step: String,
    told: Vec<LogLine>,
    hand_over: F,
}

impl<F: FnMut(Vec<LogLine>)> OperationLog<F> {
    pub(super) fn of(state: &Path, record: &StepRecord, hand_over: F) -> Self {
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
            told: Vec::new(),
            hand_over,
        }
    }

    /// Writes a line. A log that cannot be written stops nothing: the lines travel with the report, too.
    pub(super) fn tell(&mut self, what: &str) {
        let line = LogLine::new(format!("{}: {what}", self.step));
        if let Some(file) = &self.file {
            let _ = append(file, &line);
            (self.hand_over)(vec![line.clone()]);
        }
        self.told.push(line);
    }

    /// The last lines of all that was written, earlier starts of the program included (OPS-3).
    pub(super) fn tail(&self) -> Vec<LogLine> {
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
            None => self.told.clone(),
        }
    }
}

fn append(file: &Path, line: &LogLine) -> io::Result<()> {
    let folder = file.parent().unwrap_or(Path::new("."));
    let mut folders = fs::DirBuilder::new();
    folders.recursive(true).mode(0o700).create(folder)?;
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600);
    writeln!(options.open(file)?, "{}", line.as_str())?;
    shorten(file)?;
    drop_oldest(folder)
}

/// Of a log that has become too large only the later half stays, so that this is seldom to be done.
fn shorten(file: &Path) -> io::Result<()> {
    if bytes(&fs::metadata(file)?) <= OPERATION_LOG_BYTES_MAX {
        return Ok(());
    }
    let text = fs::read(file)?;
    let later = &text[text.len() - OPERATION_LOG_BYTES_MAX / 2..];
    let ends = later.iter().position(|byte| *byte == b'\n');
    let whole_lines = &later[ends.map_or(0, |at| at + 1)..];
    replace(file, 0o600, whole_lines, Durability::ProgramEnd)
}

fn drop_oldest(folder: &Path) -> io::Result<()> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        logs.push((metadata.modified()?, bytes(&metadata), entry.path()));
    }
    logs.sort();
    let mut all: usize = logs.iter().map(|(_, bytes, _)| bytes).sum();
    for (_, bytes, log) in logs {
        if all <= OPERATION_LOGS_BYTES_MAX {
            break;
        }
        fs::remove_file(log)?;
        all -= bytes;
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
    fn logs_are_bounded_each_and_together_and_what_is_newest_stays() {
        let folder = tempfile::tempdir().unwrap();
        let log = |number: u64| folder.path().join(format!("op_{number}.log"));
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
        let files = fs::read_dir(folder.path()).unwrap();
        let all: usize = files
            .map(|it| bytes(&it.unwrap().metadata().unwrap()))
            .sum();
        assert!((OPERATION_LOGS_BYTES_MAX / 2..=OPERATION_LOGS_BYTES_MAX).contains(&all));
    }
}
