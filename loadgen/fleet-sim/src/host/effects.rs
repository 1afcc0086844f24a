//! Counts a task's durable effects, so that a crash can be placed between any two.

/// How a crash interrupts the running task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Interruption {
    /// The number of durable effects applied before the crash. A task with no more than this
    /// completes, but the agent never learns that.
    pub effects: u32,
    /// The scope of the crash.
    pub fall: CrashScope,
}

/// The extent of a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CrashScope {
    /// Only the agent's process. The node stays up, and systemd restarts the agent.
    Program,
    /// The whole node loses power and reboots.
    Power,
}

/// Counts a task's durable effects, and aborts the task at the crash point.
#[derive(Debug, Clone, Copy)]
pub(super) struct EffectCounter {
    remaining: u32,
    pub(super) applied: u32,
}

impl EffectCounter {
    /// Allows all effects.
    pub(super) const fn all() -> Self {
        Self::up_to(u32::MAX)
    }

    /// Allows `effects` effects and then crashes.
    pub(super) const fn up_to(effects: u32) -> Self {
        Self {
            remaining: effects,
            applied: 0,
        }
    }

    /// Counts one effect. Call it just before applying the effect.
    pub(super) fn next(&mut self) -> Result<(), TaskError> {
        self.remaining = self.remaining.checked_sub(1).ok_or(TaskError::Crashed)?;
        self.applied += 1;
        Ok(())
    }
}

/// The reason that a task did not complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TaskError {
    /// The injected crash occurred.
    Crashed,
    /// The task rebooted the node, as intended.
    Rebooted,
    /// The node's state does not allow the task.
    Failed(String),
}

impl From<String> for TaskError {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

impl From<&str> for TaskError {
    fn from(message: &str) -> Self {
        Self::Failed(message.to_owned())
    }
}

impl From<crate::cluster::ApiDown> for TaskError {
    fn from(error: crate::cluster::ApiDown) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<crate::addons::InvalidObject> for TaskError {
    fn from(error: crate::addons::InvalidObject) -> Self {
        Self::Failed(error.to_string())
    }
}
