//! A node's agent binaries (running, previous and downloaded) and the timer that restores the
//! previous one (FILE-4, UPD-1, UPD-2).
//!
//! Each change is one durable effect. The timer is a unit on disk, so it restarts from zero after a
//! reboot.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent_core::pbx::TaskOutput;
use agent_core::pbx::task::Program;
use agent_core::time::Monotonic;
use protocol::hash::Sha256Hex;
use protocol::id::AgentVersion;
use protocol::verified::ReleaseKeys;
use scenario::timeline::Defect;

use super::effects::{EffectCounter, TaskError};

/// The defects of agent binaries, by hash. Unlisted binaries work correctly.
pub type Defects = BTreeMap<Sha256Hex, Defect>;

/// The release keys of agent binaries, by hash. Unlisted binaries have those of the preinstalled
/// one.
pub(crate) type ProgramKeys = BTreeMap<Sha256Hex, Arc<ReleaseKeys>>;

/// A binary on the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Binary {
    version: AgentVersion,
    /// `None` for the preinstalled binary.
    sha256: Option<Sha256Hex>,
}

/// The agent binaries of a node.
#[derive(Debug)]
pub(super) struct Binaries {
    running: Binary,
    // Boxed, because most nodes of a large fleet never have these.
    previous: Option<Box<Binary>>,
    new: Option<Box<Binary>>,
    trial: Option<Trial>,
    timer: Option<Timer>,
    pub(super) keys: Option<Arc<ProgramKeys>>,
}

/// The node's record of a version on trial.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Trial {
    version: AgentVersion,
    state: TrialState,
}

impl Trial {
    /// Whether the version has not been committed.
    fn is_uncommitted(&self) -> bool {
        self.state != TrialState::Committed
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrialState {
    Pending,
    Committed,
    RolledBack,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Timer {
    fires_at: Monotonic,
    after_ms: u64,
}

impl Binaries {
    /// The state of a freshly installed server.
    pub(super) fn new(version: &AgentVersion) -> Self {
        Self {
            running: Binary {
                version: version.clone(),
                sha256: None,
            },
            previous: None,
            new: None,
            trial: None,
            timer: None,
            keys: None,
        }
    }

    pub(super) fn version(&self) -> &AgentVersion {
        &self.running.version
    }

    pub(super) fn hash(&self) -> Option<Sha256Hex> {
        self.running.sha256
    }

    pub(super) fn keys_of(&self, sha256: Option<Sha256Hex>) -> Option<&Arc<ReleaseKeys>> {
        self.keys.as_ref()?.get(&sha256?)
    }

    pub(super) fn rolled_back_from(&self) -> Option<AgentVersion> {
        let trial = self.trial.as_ref()?;
        (trial.state == TrialState::RolledBack).then(|| trial.version.clone())
    }

    pub(super) fn fires_at(&self) -> Option<Monotonic> {
        self.timer.map(|timer| timer.fires_at)
    }

    /// Restarts the timer after a reboot.
    pub(super) fn boot(&mut self, now: Monotonic) {
        if let Some(timer) = &mut self.timer {
            timer.fires_at = now.plus_ms(timer.after_ms);
        }
    }

    /// Whether a version on trial is uncommitted.
    pub(super) fn is_on_trial(&self) -> bool {
        self.trial.as_ref().is_some_and(Trial::is_uncommitted)
    }

    /// Fires the timer. Returns whether the previous binary was restored, so that the agent must
    /// restart.
    pub(super) fn fire(&mut self) -> bool {
        self.timer = None;
        let Some(trial) = self.trial.as_mut().filter(|trial| trial.is_uncommitted()) else {
            return false;
        };
        trial.state = TrialState::RolledBack;
        self.new = None;
        if let Some(previous) = &self.previous {
            self.running.clone_from(previous);
        }
        true
    }

    pub(super) fn fetch(
        &mut self,
        binary: &Program,
        defects: &Defects,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        if defects.get(&binary.sha256) == Some(&Defect::OtherHash) {
            return Err(format!("{} does not match the hash in its manifest", binary.url).into());
        }
        effects.next()?;
        self.new = Some(Box::new(Binary {
            version: binary.version.clone(),
            sha256: Some(binary.sha256),
        }));
        Ok(TaskOutput::Plain)
    }

    pub(super) fn check(
        &self,
        version: &AgentVersion,
        defects: &Defects,
    ) -> Result<TaskOutput, TaskError> {
        let new = self.new.as_ref().ok_or(NO_NEW_BINARY)?;
        let defect = new.sha256.and_then(|sha256| defects.get(&sha256));
        match defect {
            Some(Defect::DoesNotRun) => Err("pbx-agent.new version: exec format error".into()),
            _ if new.version != *version => Err(format!("it reports {}", new.version).into()),
            _ => Ok(self.keys_of(new.sha256).map_or(TaskOutput::Plain, |keys| {
                TaskOutput::ProgramKeys(keys.ids().collect())
            })),
        }
    }

    pub(super) fn back_up(&mut self, effects: &mut EffectCounter) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        self.previous = Some(Box::new(self.running.clone()));
        Ok(TaskOutput::Plain)
    }

    pub(super) fn arm(
        &mut self,
        version: &AgentVersion,
        after_ms: u64,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        self.trial = Some(Trial {
            version: version.clone(),
            state: TrialState::Pending,
        });
        effects.next()?;
        self.timer = Some(Timer {
            fires_at: now.plus_ms(after_ms),
            after_ms,
        });
        Ok(TaskOutput::Plain)
    }

    pub(super) fn swap(
        &mut self,
        sha256: Sha256Hex,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        if self.running.sha256 == Some(sha256) {
            return Ok(TaskOutput::Plain);
        }
        let new = self.new.clone().filter(|new| new.sha256 == Some(sha256));
        let new = new.ok_or(NO_NEW_BINARY)?;
        effects.next()?;
        self.running = *new;
        self.new = None;
        Ok(TaskOutput::Plain)
    }

    pub(super) fn commit(&mut self, effects: &mut EffectCounter) -> Result<TaskOutput, TaskError> {
        let trial = self.trial.as_mut().ok_or("no version is on trial")?;
        effects.next()?;
        trial.state = TrialState::Committed;
        effects.next()?;
        self.timer = None;
        Ok(TaskOutput::Plain)
    }
}

const NO_NEW_BINARY: &str = "there is no pbx-agent.new of that hash";
