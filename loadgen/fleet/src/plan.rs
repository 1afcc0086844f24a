//! Everything that is known before a run starts: its agents, their credentials, and the resources that it needs.

pub mod credentials;
pub mod forecast;
pub mod identities;
pub(crate) mod names;
pub mod population;
pub mod preflight;
pub(crate) mod roster;
pub(crate) mod secrets;
mod stored_agent;
pub(crate) mod token_file;

/// Why a run did not start; each mistake in a line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotStarted {
    /// What was asked for cannot be meant.
    Usage(Vec<String>),
    /// Something that the run needs is not there.
    Preflight(Vec<String>),
}

pub(crate) fn preflight_failed(why: impl ToString) -> NotStarted {
    NotStarted::Preflight(vec![why.to_string()])
}
