//! A `NAME=VALUE` of the command line.

use std::fmt;
use std::str::FromStr;

use super::value::VALUE_BYTES_MAX;
use crate::format::validation::{Origin, PendingError, ValidationErrors, sanitize};

pub(crate) const AGENTS: &str = "agents";
pub(crate) const TEMPO: &str = "tempo";

const NAME_BYTES_MAX: usize = 64;

/// A value for a parameter. It is text until a scenario gives it a type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    name: String,
    value: String,
    /// The option that errors name.
    option: &'static str,
}

/// Why a text is not an [`Assignment`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidAssignment {
    #[error("expected NAME=VALUE, such as latency_limit=2s")]
    NoValue,
    #[error(
        "a parameter's name starts with a letter, and has at most {NAME_BYTES_MAX} ASCII letters, digits, `_` and `-`"
    )]
    Name,
    #[error("a parameter's value has at most {VALUE_BYTES_MAX} bytes")]
    TooLong,
    #[error("a parameter's value cannot contain a line break or another control character")]
    ControlCharacter,
}

impl Assignment {
    /// # Errors
    /// If no parameter can have this name or this value.
    pub fn new(name: &str, value: &str) -> Result<Self, InvalidAssignment> {
        check_name(name)?;
        check_text(value)?;
        Ok(Self {
            name: name.to_owned(),
            value: value.to_owned(),
            option: "--set",
        })
    }

    /// Makes errors name this option instead of `--set`.
    #[must_use]
    pub fn with_option(self, option: &'static str) -> Self {
        Self { option, ..self }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn value(&self) -> &str {
        &self.value
    }

    /// Whether every scenario has this parameter, without declaring it.
    pub fn is_built_in(&self) -> bool {
        self.sets_agents() || self.sets_tempo()
    }

    pub fn sets_agents(&self) -> bool {
        self.name == AGENTS
    }

    pub fn sets_tempo(&self) -> bool {
        self.name == TEMPO
    }

    /// The error if `option` sets the same thing for the scenario `file`.
    pub fn conflict(&self, file: &str, option: &str) -> ValidationErrors {
        let error = self.error(&format!("{option} is given too; remove one of the two"));
        ValidationErrors::new(file, "", vec![error])
    }

    /// The option and its value for a message, such as `--set by=5m`.
    pub(crate) fn as_option(&self) -> String {
        format!("{} {}={}", self.option, self.name, sanitize(&self.value))
    }

    pub(crate) fn option(&self) -> &'static str {
        self.option
    }

    /// An error that has no position in the file.
    pub(crate) fn error(&self, message: &str) -> PendingError {
        let message = format!("{}={}: {message}", self.name, sanitize(&self.value));
        PendingError::new(Origin::Option(self.option), message)
    }
}

pub(super) fn check_name(name: &str) -> Result<(), InvalidAssignment> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(is_allowed);
    if is_valid {
        Ok(())
    } else {
        Err(InvalidAssignment::Name)
    }
}

/// A value must fit into a table's cell and into a command on one line.
pub(super) fn check_text(value: &str) -> Result<(), InvalidAssignment> {
    if value.len() > VALUE_BYTES_MAX {
        Err(InvalidAssignment::TooLong)
    } else if value.contains(char::is_control) {
        Err(InvalidAssignment::ControlCharacter)
    } else {
        Ok(())
    }
}

impl FromStr for Assignment {
    type Err = InvalidAssignment;

    fn from_str(text: &str) -> Result<Self, InvalidAssignment> {
        let (name, value) = text.split_once('=').ok_or(InvalidAssignment::NoValue)?;
        Self::new(name, value)
    }
}

impl fmt::Display for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.value)
    }
}
