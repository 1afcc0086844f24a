//! The errors of header options and of the files that options name. None quotes a header value or a
//! file's content.

use std::io;
use std::path::{Path, PathBuf};

use http::HeaderName;

use super::{FILE_BYTES_MAX, REQUEST_ID, TRACEPARENT};

/// The file that an option names is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{option} {}: {problem}", path.display())]
pub(crate) struct FileError {
    option: String,
    path: PathBuf,
    problem: FileProblem,
}

impl FileError {
    pub(crate) fn new(option: &str, path: &Path, problem: FileProblem) -> Self {
        Self {
            option: option.to_owned(),
            path: path.to_owned(),
            problem,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FileProblem {
    #[error("cannot read the file: {0}")]
    Unreadable(io::Error),
    #[error("it is larger than {} KiB", FILE_BYTES_MAX / 1024)]
    TooLarge,
    #[error("it is not UTF-8 text")]
    NotUtf8,
    #[error("the file has no header; write one 'Name: value' per line")]
    NoHeader,
    #[error("the file is missing")]
    Missing,
}

/// The headers of an option cannot be sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{option}: header {number} is invalid; expected 'Name: value' on one line")]
    Malformed { option: String, number: usize },
    #[error("{option}: the HTTP client sets {name} itself; remove it")]
    SetByClient { option: String, name: HeaderName },
    #[error("--header: each agent sets {name} itself; remove it")]
    SetByAgent { name: String },
    #[error(
        "{option}: {name} has the unknown placeholder {placeholder}; --header accepts {REQUEST_ID} and {TRACEPARENT}"
    )]
    UnknownPlaceholder {
        option: String,
        name: HeaderName,
        placeholder: String,
    },
    #[error("{option}: {name} cannot have a placeholder; use a fixed value")]
    PlaceholderNotAllowed { option: String, name: HeaderName },
    #[error("{option}: too many headers")]
    TooMany { option: String },
    #[error("--user-agent: expected one line of printable text")]
    InvalidUserAgent,
    /// A file that changed during the run sets a signature header.
    #[error("{option}: {name} cannot be set")]
    Reserved {
        option: &'static str,
        name: HeaderName,
    },
    #[error(
        "{option}: a line with a placeholder is read only once; put a changing value on its own line"
    )]
    PlaceholderChanged { option: &'static str },
}
