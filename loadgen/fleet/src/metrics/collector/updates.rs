//! The progress of one agent's self-updates, by the same rules for engines and processes.

use protocol::id::AgentVersion;

/// A new version is on trial from its installation until its first successful sync or its rollback
/// (UPD-2).
#[derive(Debug, Clone, Default)]
pub(super) struct Updates {
    /// The version with which the agent started, or that of its latest committed update.
    proven: Option<AgentVersion>,
    has_committed: bool,
    /// The version of the latest update that it began.
    target: Option<AgentVersion>,
    is_on_trial: bool,
}

impl Updates {
    /// The version of its latest committed update.
    pub(super) fn committed(&self) -> Option<&AgentVersion> {
        self.proven.as_ref().filter(|_| self.has_committed)
    }

    #[cfg(feature = "portal")]
    pub(super) fn proven(&self) -> Option<&AgentVersion> {
        self.proven.as_ref()
    }

    pub(super) fn on_trial(&self) -> Option<&AgentVersion> {
        self.target.as_ref().filter(|_| self.is_on_trial)
    }

    /// Records the start of an update.
    pub(super) fn aim_at(&mut self, version: &AgentVersion) {
        self.target = Some(version.clone());
        self.is_on_trial = false;
    }

    /// Records that the agent exits in order to start the new version.
    pub(super) fn exit_for_target(&mut self) {
        self.is_on_trial = self.target != self.proven;
    }

    /// Records the version in a request.
    pub(super) fn report(&mut self, version: &AgentVersion) {
        self.is_on_trial = self.proven.get_or_insert_with(|| version.clone()) != version;
        if self.is_on_trial {
            self.target = Some(version.clone());
        }
    }

    /// Ends the trial. Returns the version of the previous committed update.
    pub(super) fn commit(&mut self, version: &AgentVersion) -> Option<AgentVersion> {
        let previous = self.committed().cloned();
        self.proven = Some(version.clone());
        self.has_committed = true;
        self.is_on_trial = false;
        previous
    }
}
