//! The log levels that both agents' events share.

/// The log level of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// Detail for troubleshooting.
    Debug,
    /// A change that a user would notice.
    Info,
    /// A problem that needs attention, but not urgently.
    Warn,
    /// A problem that stops the agent.
    Error,
}
