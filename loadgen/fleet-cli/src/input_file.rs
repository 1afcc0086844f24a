//! Opens and reads the files that a command line names, without blocking on them or reading
//! forever.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use scenario::BYTES_MAX;

/// The paths of inherited file descriptors.
const INHERITED_PATHS: [&str; 3] = ["/dev/stdin", "/dev/fd", "/proc/self/fd"];

/// Why a file cannot be used. `expected` describes the file that the caller needs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("cannot read the file: {0}")]
    Io(#[from] io::Error),
    #[error("it is {actual}; expected {expected}, or a pipe such as /dev/stdin or <(…)")]
    WrongType {
        actual: &'static str,
        expected: String,
    },
    #[error("it is larger than {} KiB; expected {expected}", BYTES_MAX / 1024)]
    TooLarge { expected: String },
    #[error("invalid UTF-8 at byte {offset}; expected {expected}")]
    InvalidUtf8 { offset: usize, expected: String },
}

/// Opens a regular file or an inherited pipe. A named pipe would block until there is a writer, and
/// a device may never end.
pub(crate) fn open(path: &Path, expected: &str) -> Result<File, FileError> {
    let kind = fs::metadata(path)?.file_type();
    let is_inherited = INHERITED_PATHS
        .iter()
        .any(|prefix| path.starts_with(prefix));
    if kind.is_file() || (kind.is_fifo() && is_inherited) {
        return Ok(File::open(path)?);
    }
    let actual = if kind.is_dir() {
        "a directory"
    } else if kind.is_fifo() {
        "a named pipe"
    } else if kind.is_socket() {
        "a socket"
    } else {
        "a device"
    };
    Err(FileError::WrongType {
        actual,
        expected: expected.to_owned(),
    })
}

/// Reads a text file within the size limit of a scenario.
pub(crate) fn read_text(path: &Path, expected: &str) -> Result<String, FileError> {
    // Limit the read itself, because the reported file size may be wrong.
    let limit = BYTES_MAX as u64 + 1;
    let mut bytes = Vec::new();
    open(path, expected)?.take(limit).read_to_end(&mut bytes)?;
    if bytes.len() > BYTES_MAX {
        return Err(FileError::TooLarge {
            expected: expected.to_owned(),
        });
    }
    String::from_utf8(bytes).map_err(|error| FileError::InvalidUtf8 {
        offset: error.utf8_error().valid_up_to(),
        expected: expected.to_owned(),
    })
}
