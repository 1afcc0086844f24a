//! An agent that an earlier run stored, and how a new simulated node is restored from it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use agent_core::journal::{StepRecord, Work};
use agent_core::machine::KeyHandle;
use agent_core::pbx::durable::{Durable, EnrollStep};
use agent_core::pbx::task::KeySlot;
use agent_core::pbx::{Task, TaskOutput};
use agent_core::time::Monotonic;
use fleet_sim::host::{SimHost, TaskOutcome};
use protocol::pbx::enroll::EnrollResponse;

use crate::panics::lock;

/// The maximum number of keys that a node may have generated. Rotations are rare, so a file that
/// needs more is corrupt.
const KEYS_MAX: u32 = 10_000;

/// A stored agent cannot be restored on a new node.
#[derive(Debug, thiserror::Error)]
pub(super) enum RestoreError {
    /// The node model rejected a task, with this message.
    #[error("{message}")]
    TaskFailed { message: String },
    #[error("the node went down")]
    NodeWentDown,
    #[error("expected new keys, got {0:?}")]
    UnexpectedOutput(Box<TaskOutput>),
    #[error("its keys do not match the stored seed")]
    KeysFromOtherSeed,
}

/// The stored identity of one agent.
#[derive(Debug)]
pub struct StoredAgent {
    pub(super) file: PathBuf,
    /// The agent's state at the start of the run. `None` for a new agent.
    pub(super) previous: Option<PreviousState>,
    /// The enrollment response, once the node has stored it.
    pub(super) bootstrap: Mutex<Option<Arc<EnrollResponse>>>,
}

/// The state in which an earlier run left an agent.
#[derive(Debug)]
pub(super) struct PreviousState {
    pub(super) durable: Arc<Durable>,
    pub(super) bootstrap: Option<Arc<EnrollResponse>>,
}

impl StoredAgent {
    /// Whether no earlier run stored this agent.
    pub(crate) fn is_new(&self) -> bool {
        self.previous.is_none()
    }

    /// Whether the agent enrolled in an earlier run.
    pub fn has_enrolled(&self) -> bool {
        let previous = self.previous.as_ref();
        previous.is_some_and(|previous| previous.durable.identity.is_some())
    }

    /// The initial persisted state on the agent's disk.
    pub fn durable(&self) -> Durable {
        match &self.previous {
            Some(previous) => Durable::clone(&previous.durable),
            None => Durable::default(),
        }
    }

    /// Restores a new node to the stored state.
    ///
    /// # Errors
    /// If the stored keys do not derive from the stored seed, or the node model rejects the stored
    /// state.
    pub fn restore(&self, host: &mut SimHost, now: Monotonic) -> Result<(), String> {
        self.replay_tasks(host, now)
            .map_err(|error| error.to_string())
    }

    /// Like [`Self::restore`], with a typed error.
    pub(super) fn replay_tasks(
        &self,
        host: &mut SimHost,
        now: Monotonic,
    ) -> Result<(), RestoreError> {
        let Some(previous) = &self.previous else {
            return Ok(());
        };
        let enrollment = previous.durable.enrollment.as_deref();
        let identity = previous.durable.identity.as_ref();
        let pairs =
            identity.map(|identity| [Some(identity.active), identity.other.as_deref().copied()]);
        let pairs = pairs.unwrap_or([enrollment.and_then(|enrollment| enrollment.keys), None]);
        let mut targets = pairs.into_iter().flatten().map(|pairs| pairs.handle);
        let Some(first_target) = targets.next() else {
            return Ok(());
        };
        let mut node = NodeRestorer { host, now };
        let first = node.generate_keys(KeySlot::First)?;
        // The secrets in the enrollment response are sealed to the first keys.
        let has_completed = |step| enrollment.is_none_or(|enrollment| enrollment.step > step);
        if let Some(bootstrap) = &previous.bootstrap {
            node.run_task(Task::StoreBootstrap(Arc::clone(bootstrap)))?;
        }
        for (step, task) in [
            (EnrollStep::DropToken, Task::DropToken),
            (EnrollStep::WriteK3s, Task::WriteK3sConfig),
            (EnrollStep::StartK3s, Task::StartK3s),
        ] {
            if identity.is_some() && has_completed(step) {
                node.run_task(task)?;
            }
        }
        node.generate_keys_until(first, first_target, targets.next())
    }

    /// Records that the node has stored the enrollment response.
    pub(crate) fn set_bootstrap(&self, response: &Arc<EnrollResponse>) {
        *lock(&self.bootstrap) = Some(Arc::clone(response));
    }
}

/// Replays tasks on a new node to restore its state.
pub(super) struct NodeRestorer<'a> {
    pub(super) host: &'a mut SimHost,
    pub(super) now: Monotonic,
}

impl NodeRestorer<'_> {
    fn run_task(&mut self, task: Task) -> Result<TaskOutput, RestoreError> {
        let record = StepRecord {
            work: Work::Enrollment {
                step: EnrollStep::MakeKeys,
            },
            attempt: 1,
        };
        match self.host.finish_task(&record, &task, self.now) {
            TaskOutcome::Told(result) => result.map_err(|failure| RestoreError::TaskFailed {
                message: failure.message,
            }),
            TaskOutcome::WentDown => Err(RestoreError::NodeWentDown),
        }
    }

    pub(super) fn generate_keys(&mut self, slot: KeySlot) -> Result<KeyHandle, RestoreError> {
        match self.run_task(Task::MakeKeys(slot))? {
            TaskOutput::Keys { handle, .. } => Ok(handle),
            other => Err(RestoreError::UnexpectedOutput(Box::new(other))),
        }
    }

    /// Generates keys until the node has `target` and `second_target`. Other keys are discarded
    /// unless secrets are sealed to them.
    fn generate_keys_until(
        &mut self,
        first: KeyHandle,
        target: KeyHandle,
        second_target: Option<KeyHandle>,
    ) -> Result<(), RestoreError> {
        let is_target = |handle: KeyHandle| handle == target || Some(handle) == second_target;
        let mut missing = 1 + usize::from(second_target.is_some());
        let mut last = first;
        let mut promoted = None;
        for _ in 0..KEYS_MAX {
            if is_target(last) {
                missing -= 1;
                if promoted.is_none() {
                    let new = last;
                    let taken = Vec::new();
                    self.run_task(Task::PromoteKeys { new, taken })?;
                    promoted = Some(last);
                }
            }
            if missing == 0 {
                return Ok(());
            }
            let old = promoted.unwrap_or(last).signing;
            last = self.generate_keys(KeySlot::Next { old })?;
        }
        Err(RestoreError::KeysFromOtherSeed)
    }
}
