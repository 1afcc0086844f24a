//! An agent that an earlier run stored, and how a new simulated node is restored from it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use agent_core::journal::{StepRecord, Work};
use agent_core::machine::KeyHandle;
use agent_core::pbx::durable::{Durable, EnrollStep};
use agent_core::pbx::task::{KeySlot, Task, TaskOutput};
use agent_core::time::Monotonic;
use fleet_sim::host::{SimHost, TaskOutcome};
use protocol::pbx::enroll::EnrollResponse;

/// How many keys a node may have made. An agent rotates them now and then; a file that wants more is spoiled.
const KEYS_MAX: u32 = 10_000;

/// What is kept of one member.
#[derive(Debug)]
pub struct Kept {
    pub(super) file: PathBuf,
    /// What it was when the run began; none for a member that is new here.
    pub(super) before: Option<Before>,
    /// The answer to its enrollment, once it is on the node.
    pub(super) bootstrap: Mutex<Option<Arc<EnrollResponse>>>,
}

/// A member as an earlier run has left it.
#[derive(Debug)]
pub(super) struct Before {
    pub(super) durable: Arc<Durable>,
    pub(super) bootstrap: Option<Arc<EnrollResponse>>,
}

impl Kept {
    /// Whether no earlier run stored this agent.
    pub(crate) fn is_new(&self) -> bool {
        self.before.is_none()
    }

    /// The durable record that the member's disk begins with.
    pub(crate) fn durable(&self) -> Durable {
        match &self.before {
            Some(before) => Durable::clone(&before.durable),
            None => Durable::default(),
        }
    }

    /// Brings a new node to where the member's record says that it was.
    ///
    /// # Errors
    /// When the keys in the record are not made from the seed beside it, or the node's model does not take what was kept.
    pub(crate) fn furnish(&self, host: &mut SimHost, now: Monotonic) -> Result<(), String> {
        let Some(before) = &self.before else {
            return Ok(());
        };
        let enrollment = before.durable.enrollment.as_deref();
        let identity = before.durable.identity.as_ref();
        let pairs =
            identity.map(|identity| [Some(identity.active), identity.other.as_deref().copied()]);
        let pairs = pairs.unwrap_or([enrollment.and_then(|enrollment| enrollment.keys), None]);
        let mut wanted = pairs.into_iter().flatten().map(|pairs| pairs.handle);
        let Some(first_wanted) = wanted.next() else {
            return Ok(());
        };
        let mut node = Furnished { host, now };
        let first = node.keys(KeySlot::First)?;
        // Its secrets are sealed to the first keys.
        let through = |step| enrollment.is_none_or(|enrollment| enrollment.step > step);
        if let Some(bootstrap) = &before.bootstrap {
            node.does(Task::StoreBootstrap(Arc::clone(bootstrap)))?;
        }
        for (step, task) in [
            (EnrollStep::DropToken, Task::DropToken),
            (EnrollStep::WriteK3s, Task::WriteK3sConfig),
            (EnrollStep::StartK3s, Task::StartK3s),
        ] {
            if identity.is_some() && through(step) {
                node.does(task)?;
            }
        }
        node.keys_up_to(first, first_wanted, wanted.next())
    }

    /// The answer to the enrollment is on the node.
    pub(crate) fn bootstrapped(&self, answer: &Arc<EnrollResponse>) {
        *self
            .bootstrap
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(answer));
    }
}

/// A node that is being brought to where it was.
pub(super) struct Furnished<'a> {
    pub(super) host: &'a mut SimHost,
    pub(super) now: Monotonic,
}

impl Furnished<'_> {
    fn does(&mut self, task: Task) -> Result<TaskOutput, String> {
        let record = StepRecord {
            work: Work::Enrollment {
                step: EnrollStep::MakeKeys,
            },
            attempt: 1,
        };
        match self.host.finish(&record, &task, self.now) {
            TaskOutcome::Told(told) => told.map_err(|failure| failure.message),
            TaskOutcome::WentDown => Err("the node went down".to_owned()),
        }
    }

    pub(super) fn keys(&mut self, slot: KeySlot) -> Result<KeyHandle, String> {
        match self.does(Task::MakeKeys(slot))? {
            TaskOutput::Keys { handle, .. } => Ok(handle),
            other => Err(format!("expected new keys, got {other:?}")),
        }
    }

    /// Makes keys after keys until those that are wanted are there. Of the others those go that nothing is sealed to.
    fn keys_up_to(
        &mut self,
        first: KeyHandle,
        wanted: KeyHandle,
        and: Option<KeyHandle>,
    ) -> Result<(), String> {
        let is_wanted = |handle: KeyHandle| handle == wanted || Some(handle) == and;
        let mut missing = 1 + usize::from(and.is_some());
        let (mut last, mut held) = (first, None);
        for _ in 0..KEYS_MAX {
            if is_wanted(last) {
                missing -= 1;
                if held.is_none() {
                    let (new, taken) = (last, Vec::new());
                    self.does(Task::PromoteKeys { new, taken })?;
                    held = Some(last);
                }
            }
            if missing == 0 {
                return Ok(());
            }
            let old = held.unwrap_or(last).signing;
            last = self.keys(KeySlot::Next { old })?;
        }
        Err("its keys do not match the stored seed".to_owned())
    }
}
