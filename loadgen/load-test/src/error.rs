//! Errors that leave a test without an outcome.

use fleet::plan::NotStarted;

/// Why a test did not start, or its outcome was not saved. The message has a line for each problem.
#[derive(Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The category of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The scenario, an adjustment or the target is invalid.
    Input,
    /// The target does not respond, or this machine cannot run the fleet.
    Preflight,
    /// The results cannot be written.
    Output,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: &str) -> Self {
        Self {
            kind,
            message: agent_drive::secrets::scrub(message.trim_end()),
        }
    }

    pub(crate) fn input(message: impl ToString) -> Self {
        Self::new(ErrorKind::Input, &message.to_string())
    }

    pub(crate) fn not_started(cause: NotStarted) -> Self {
        match cause {
            NotStarted::Usage(problems) => Self::input(problems.join("\n")),
            NotStarted::Preflight(problems) => {
                Self::new(ErrorKind::Preflight, &problems.join("\n"))
            }
        }
    }

    /// The category of the error.
    ///
    /// ```
    /// # use load_test::{ErrorKind, LoadTest};
    /// let error = LoadTest::shipped("stedy").unwrap_err();
    /// assert_eq!(error.kind(), ErrorKind::Input);
    /// ```
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

/// A test that returns this error prints it with `Debug`, so that form keeps the line breaks.
impl std::fmt::Debug for Error {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:?}: {}", self.kind, self.message)
    }
}
