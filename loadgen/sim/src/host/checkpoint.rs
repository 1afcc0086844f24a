//! The state before a restore or a rejoin, the check of k3s afterwards, and the undo (OP-13, OP-14).

use agent_core::internal::pbx::{
    ClusterStatus, K3sStatus, KubeletStatus, Reversal, TaskOutput, Undone,
};
use agent_core::journal::StepRecord;
use agent_core::time::Monotonic;
use protocol::id::OperationId;
use protocol::pbx::sync::ApiState;
use scenario::internal::K3sFault;

use super::effects::{EffectCounter, TaskError};
use super::{K3s, SimHost, operation};
use crate::cluster::{ApiDown, Data};

#[derive(Debug)]
pub(super) struct Checkpoint {
    operation: OperationId,
    was_running: bool,
    was_ready: bool,
    had_datastore: bool,
    join_url: Option<String>,
    k3s_fault: Option<(K3sFault, u32)>,
    left_etcd: bool,
    is_replaced: bool,
    /// The contents of etcd before a reset.
    data: Option<Data>,
    /// The cause of the failure, once the undo has begun.
    failure: Option<String>,
    is_reverted: bool,
}

impl SimHost {
    pub(super) fn checkpoint_of(&self, record: &StepRecord) -> Option<&Checkpoint> {
        (self.checkpoint.as_deref()).filter(|it| Some(&it.operation) == operation(record))
    }

    pub(super) fn failure_of(&self, record: &StepRecord) -> Option<String> {
        self.checkpoint_of(record)?.failure.clone()
    }

    /// Stops k3s, after recording its state if the operation has not done so yet.
    pub(super) fn stop_reversibly(&mut self, record: &StepRecord, leaves_etcd: bool) {
        if let (None, Some(operation)) = (self.checkpoint_of(record), operation(record)) {
            let was_ready = self.cluster().is_served_by(&self.server.node);
            self.checkpoint = Some(Box::new(Checkpoint {
                operation: operation.clone(),
                was_running: self.k3s != K3s::Stopped,
                was_ready,
                had_datastore: self.has_datastore,
                join_url: self.join_url.clone(),
                k3s_fault: self.k3s_fault,
                left_etcd: leaves_etcd,
                is_replaced: false,
                data: None,
                failure: None,
                is_reverted: false,
            }));
        }
        self.stop_k3s();
    }

    /// Gives k3s a new datastore, which may have a fault.
    pub(super) fn replace_datastore(
        &mut self,
        record: &StepRecord,
        previous: Option<Data>,
        now: Monotonic,
    ) {
        let fault = self.choose_k3s_fault(record, now);
        self.k3s_fault = fault.map(|it| (it, self.invocation + 1));
        if let Some(checkpoint) = self.checkpoint.as_deref_mut().filter(|it| !it.is_replaced) {
            (checkpoint.is_replaced, checkpoint.data) = (true, previous);
        }
    }

    pub(super) fn check_k3s(&mut self, record: &StepRecord, now: Monotonic) -> TaskOutput {
        let is_ready =
            self.advance(now) == ApiState::Up && self.cluster().is_served_by(&self.server.node);
        let cluster = is_ready.then_some(ClusterStatus {
            controllers_responded: true,
            kubelet: Some(KubeletStatus {
                is_ready: true,
                heartbeat: now.as_ms().try_into().ok(),
            }),
        });
        let is_running = self.k3s != K3s::Stopped;
        TaskOutput::K3sChecked(Box::new(K3sStatus {
            invocation: is_running.then(|| self.invocation.to_string()),
            is_running,
            exit_reason: self
                .k3s_fault
                .map(|(fault, _)| exit_reason(fault).to_owned()),
            cluster: cluster.ok_or_else(|| ApiDown.to_string()),
            failure: self.failure_of(record),
        }))
    }

    pub(super) fn start_k3s_again(
        &mut self,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        self.stop_k3s();
        self.start_k3s(now);
        match (self.k3s, self.k3s_fault) {
            (K3s::Exited { .. }, Some((fault, _))) => {
                Err(format!("k3s failed to start: {}", exit_reason(fault)).into())
            }
            _ => Ok(TaskOutput::Plain),
        }
    }

    pub(super) fn undo(
        &mut self,
        record: &StepRecord,
        cause: &str,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let is_own = |it: &mut Box<Checkpoint>| Some(&it.operation) == operation(record);
        let Some(mut checkpoint) = self.checkpoint.take_if(is_own) else {
            return Ok(TaskOutput::Plain);
        };
        let undone = self.return_to(&mut checkpoint, cause, now, effects);
        self.checkpoint = Some(checkpoint);
        undone.map(|it| TaskOutput::Undone(Box::new(it)))
    }

    /// Undoes an operation whose engine will not ask for it.
    pub(crate) fn undo_at_once(&mut self, record: &StepRecord, cause: &str, now: Monotonic) {
        let _ = self.undo(record, cause, now, &mut EffectCounter::all());
        self.checkpoint = None;
    }

    fn return_to(
        &mut self,
        checkpoint: &mut Checkpoint,
        cause: &str,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<Undone, TaskError> {
        effects.next()?;
        let cause = checkpoint.failure.get_or_insert(cause.to_owned()).clone();
        if !checkpoint.is_reverted {
            effects.next()?;
            self.stop_k3s();
            effects.next()?;
            if let Some(data) = checkpoint.data.take() {
                *self.cluster().stored_data() = data;
            }
            // A new member that the rejoin has added is kept.
            if checkpoint.left_etcd {
                self.has_datastore &= checkpoint.is_replaced;
                self.join_url.get_or_insert_default();
            } else {
                self.has_datastore = checkpoint.had_datastore;
                self.join_url.clone_from(&checkpoint.join_url);
            }
            self.k3s_fault = checkpoint.k3s_fault;
            checkpoint.is_reverted = true;
        }
        effects.next()?;
        if checkpoint.was_running && self.k3s == K3s::Stopped {
            self.start_k3s(now);
        }
        Ok(Undone {
            cause,
            datastore: match (checkpoint.left_etcd, checkpoint.is_replaced) {
                (true, _) => Reversal::JoinsAgain,
                (false, true) => Reversal::Restored,
                (false, false) => Reversal::Unchanged,
            },
            was_running: checkpoint.was_running,
            was_ready: checkpoint.was_ready,
            remarks: Vec::new(),
        })
    }
}

fn exit_reason(fault: K3sFault) -> &'static str {
    match fault {
        K3sFault::ExitsAfterReady => "controller-manager exited",
        K3sFault::FailsAtNextStart => "cred/passwd newer than datastore",
    }
}
