//! Everything that is known before a run starts: its agents, their credentials, and the resources
//! that it needs.

pub(crate) mod check_in;
pub(crate) mod command_log;
pub mod credentials;
pub mod forecast;
pub(crate) mod identities;
pub(crate) mod names;
pub mod population;
pub mod preflight;
pub(crate) mod roster;
pub mod secrets;
mod stored_agent;
pub(crate) mod token_file;

/// The reason why a run did not start, with one line per problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotStarted {
    /// The options are invalid or contradict each other.
    Usage(Vec<String>),
    /// A resource that the run needs is unavailable.
    Preflight(Vec<String>),
}

pub fn preflight_failed(reason: impl ToString) -> NotStarted {
    NotStarted::Preflight(vec![reason.to_string()])
}
