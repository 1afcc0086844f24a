//! Reads the result, or the list of a suite's runs, that a command line names.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use fleet_cli::Usage;
use fleet_cli::read::{open, unreadable};
use fleet_cli::run::RESULT;
use results::{RunResult, SUITE_FILE, Suite};

const FILE_BYTES_MAX: u64 = 256 << 20;

/// Reads a result file, or the `result.json` in a directory.
pub(crate) fn read(path: &Path) -> Result<RunResult, Usage> {
    if suite_directory(path).is_some() {
        return Err(Usage(format!(
            "{}: this is a suite; name the subdirectory of one of its runs, or see them all \
             with `loadgen view`",
            path.display()
        )));
    }
    let file = file_of(path);
    let text = read_bytes(&file, "a result file")?;
    RunResult::read(&text).map_err(|error| Usage(format!("{}: {error}", file.display())))
}

/// The result file that an argument names.
pub(crate) fn file_of(path: &Path) -> PathBuf {
    if path.is_dir() {
        path.join(RESULT)
    } else {
        PathBuf::from(path)
    }
}

/// The directory of the suite that an argument names, if it names one.
///
/// A suite moves an earlier `result.json` aside, so a directory with both files had a single run
/// last. A `suite.json` that is named directly may be a renamed result.
pub(crate) fn suite_directory(path: &Path) -> Option<&Path> {
    if path.is_dir() {
        (path.join(SUITE_FILE).exists() && !path.join(RESULT).exists()).then_some(path)
    } else if path.ends_with(SUITE_FILE) && path.is_file() {
        path.parent().filter(|it| read_suite(it).is_ok())
    } else {
        None
    }
}

pub(crate) fn read_suite(directory: &Path) -> Result<Suite, Usage> {
    let file = directory.join(SUITE_FILE);
    let text = read_bytes(&file, "the list of a suite's runs")?;
    let problem = match serde_json::from_slice::<Suite>(&text) {
        Ok(suite) if !suite.runs.is_empty() => return Ok(suite),
        Ok(_) => "it lists no runs".to_owned(),
        Err(error) => format!("it is not the list of a suite's runs: {error}"),
    };
    Err(Usage(format!(
        "{}: {problem}; name the subdirectories of the runs instead",
        file.display()
    )))
}

/// Reads a file without its byte order mark. `expected` describes the file in an error.
fn read_bytes(file: &Path, expected: &str) -> Result<Vec<u8>, Usage> {
    const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
    let file_error = |reason: String| Usage(format!("{}: {reason}", file.display()));
    let mut text = Vec::new();
    open(file, expected)
        .and_then(|opened| {
            opened
                .take(FILE_BYTES_MAX + 1)
                .read_to_end(&mut text)
                .map_err(unreadable)
        })
        .map_err(file_error)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(file_error(format!(
            "it is larger than 256 MiB; expected {expected}"
        )));
    }
    if text.starts_with(BYTE_ORDER_MARK) {
        text.drain(..BYTE_ORDER_MARK.len());
    }
    Ok(text)
}
