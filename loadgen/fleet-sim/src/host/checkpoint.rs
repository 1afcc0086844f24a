//! The state before a restore or a rejoin, the check of k3s afterwards, and the undo (OP-13,
//! OP-14).

use agent_core::journal::StepRecord;
use agent_core::pbx::resolution::{
    Before, NewData, Resolution, Reversal, Situation, Undone, resolve,
};
use agent_core::pbx::{ClusterStatus, K3sStatus, KubeletStatus, TaskOutput};
use agent_core::time::Monotonic;
use protocol::id::OperationId;
use protocol::pbx::sync::ApiState;
use scenario::fault::K3s as K3sFault;

use super::damage::DatastoreEvent;
use super::effects::{EffectCounter, TaskError};
use super::{DatastoreFault, K3s, SimHost, operation};
use crate::cluster::etcd::Member;
use crate::cluster::{ApiDown, Data};

#[derive(Debug)]
pub(super) struct Checkpoint {
    operation: OperationId,
    was_running: bool,
    was_ready: bool,
    before: Before,
    was_separate: bool,
    /// Whether a majority of etcd's members had their data.
    was_viable: bool,
    had_working_data: bool,
    restored_working_data: bool,
    had_datastore: bool,
    join_url: Option<String>,
    k3s_fault: Option<DatastoreFault>,
    left_etcd: bool,
    is_replaced: bool,
    /// The contents of etcd before a reset.
    data: Option<Data>,
    /// The cause of the failure, once the undo has begun.
    failure: Option<String>,
    /// Set once the files are final.
    reversal: Option<Reversal>,
}

impl SimHost {
    pub(super) fn checkpoint_of(&self, record: &StepRecord) -> Option<&Checkpoint> {
        self.checkpoint
            .as_deref()
            .filter(|it| Some(&it.operation) == operation(record))
    }

    pub(super) fn failure_of(&self, record: &StepRecord) -> Option<String> {
        self.checkpoint_of(record)?.failure.clone()
    }

    /// Stops k3s, after recording its state if the operation has not done so yet.
    pub(super) fn stop_reversibly(&mut self, record: &StepRecord, leaves_etcd: bool) {
        if self.checkpoint_of(record).is_none()
            && let Some(operation) = operation(record)
        {
            let was_ready = self.cluster().is_served_by(&self.server.node);
            let was_viable = self.cluster().etcd.is_viable();
            self.checkpoint = Some(Box::new(Checkpoint {
                operation: operation.clone(),
                was_running: self.k3s != K3s::Stopped,
                was_ready,
                before: match self.k3s {
                    K3s::Exited { .. } => Before::Failing,
                    K3s::Stopped => Before::Stopped,
                    K3s::Joining | K3s::Replaced | K3s::Up { .. } => Before::Working,
                },
                was_separate: self.is_separate,
                was_viable,
                had_working_data: self.exit_reason().is_none(),
                restored_working_data: false,
                had_datastore: self.has_datastore,
                join_url: self.join_url.clone(),
                k3s_fault: self.k3s_fault,
                left_etcd: leaves_etcd,
                is_replaced: false,
                data: None,
                failure: None,
                reversal: None,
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
        let fault = self.choose_k3s_fault(record, &|it| !it.precedes_operation(), now);
        self.k3s_fault = fault.map(|(kind, _)| DatastoreFault {
            kind,
            first_invocation: self.invocation + 1,
        });
        self.is_separate = false;
        self.cluster().stopped.remove(&self.server.node);
        let is_working_snapshot = previous.is_some() && self.exit_reason().is_none();
        if let Some(checkpoint) = self.checkpoint.as_deref_mut() {
            checkpoint.restored_working_data = is_working_snapshot;
        }
        if let Some(checkpoint) = self.checkpoint.as_deref_mut().filter(|it| !it.is_replaced) {
            checkpoint.is_replaced = true;
            checkpoint.data = previous;
        }
    }

    pub(super) fn check_k3s(&mut self, record: &StepRecord, now: Monotonic) -> TaskOutput {
        let is_ready =
            self.advance(now) == ApiState::Up && self.cluster().is_served_by(&self.server.node);
        let cluster = is_ready.then(|| ClusterStatus {
            leases: vec![("kube-controller-manager", now.as_ms().try_into().ok())],
            kubelet: Some(KubeletStatus {
                is_ready: self.has_ready_workloads(),
                heartbeat: now.as_ms().try_into().ok(),
            }),
        });
        let is_running = self.k3s != K3s::Stopped;
        TaskOutput::K3sChecked(Box::new(K3sStatus {
            invocation: is_running.then(|| self.invocation.to_string()),
            is_running,
            exit_reason: self.exit_reason().map(str::to_owned),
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
        match (self.k3s, self.exit_reason()) {
            (K3s::Exited { .. }, Some(reason)) => {
                Err(format!("k3s failed to start: {reason}").into())
            }
            _ => Ok(TaskOutput::Plain),
        }
    }

    pub(super) fn commit_datastore(
        &mut self,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        if let Some(checkpoint) = self.checkpoint.take() {
            if checkpoint.data.is_some() {
                self.cluster().stopped.commit_restore();
                self.cluster().begin_restore_cleanup(&self.server.node);
            }
            self.record_end(&checkpoint);
        }
        let mut findings = Vec::new();
        if !self.has_ready_workloads() {
            findings.push(format!("Node {} is not Ready", self.server.node));
        }
        Ok(TaskOutput::Committed(findings))
    }

    pub(super) fn undo_again(
        &mut self,
        record: &StepRecord,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let Some(cause) = self.failure_of(record) else {
            return Ok(TaskOutput::Plain);
        };
        effects.next()?;
        if let Some(checkpoint) = self.checkpoint.as_deref_mut()
            && checkpoint.reversal == Some(Reversal::JoinsAgain)
        {
            checkpoint.before = Before::FailingAsNewMember;
            checkpoint.reversal = None;
            checkpoint.is_replaced = true;
        }
        self.undo(record, &cause, now, effects)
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

    fn return_to(
        &mut self,
        checkpoint: &mut Checkpoint,
        cause: &str,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<Undone, TaskError> {
        effects.next()?;
        let cause = checkpoint.failure.get_or_insert(cause.to_owned()).clone();
        let datastore = match checkpoint.reversal {
            Some(reversal) => reversal,
            None => self.apply_resolution(checkpoint, effects)?,
        };
        effects.next()?;
        let may_start = !matches!(datastore, Reversal::StaysOut | Reversal::VotesOnly);
        if checkpoint.was_running && may_start && self.k3s == K3s::Stopped {
            self.start_k3s(now);
        }
        Ok(Undone {
            cause,
            datastore,
            was_running: checkpoint.was_running,
            was_ready: checkpoint.was_ready,
            remarks: Vec::new(),
        })
    }

    /// Decides which datastore the server keeps. If that depends on whether it can leave etcd, it
    /// tries that first.
    fn decide(&mut self, checkpoint: &Checkpoint) -> Resolution {
        let mut situation = Situation {
            works: false,
            before: checkpoint.before,
            new_data: match (checkpoint.is_replaced, &checkpoint.data) {
                (false, _) => NewData::Unusable,
                (true, Some(_)) => NewData::Restored,
                (true, None) if checkpoint.left_etcd => NewData::MemberOfOwnCluster,
                (true, None) => NewData::MemberOfOtherCluster,
            },
            lost_membership: checkpoint.left_etcd,
        };
        if resolve(situation) == Resolution::Leave {
            // k3s runs with only etcd.
            self.set_member(Member::Voting);
            let has_left = self.cluster().etcd.remove(&self.server.node);
            self.has_datastore &= !has_left;
            situation.new_data = if has_left {
                NewData::Unusable
            } else {
                NewData::UnremovableMember
            };
        }
        resolve(situation)
    }

    fn apply_resolution(
        &mut self,
        checkpoint: &mut Checkpoint,
        effects: &mut EffectCounter,
    ) -> Result<Reversal, TaskError> {
        effects.next()?;
        self.stop_k3s();

        effects.next()?;
        let reversal = match self.decide(checkpoint) {
            Resolution::Revert => {
                match checkpoint.data.take() {
                    Some(data) => *self.cluster().stored_data() = data,
                    None if checkpoint.is_replaced => self.set_member(Member::Lost),
                    None => {}
                }
                self.has_datastore = checkpoint.had_datastore;
                self.is_separate = checkpoint.was_separate;
                self.join_url.clone_from(&checkpoint.join_url);
                self.k3s_fault = checkpoint.k3s_fault;
                if checkpoint.is_replaced {
                    Reversal::Restored
                } else {
                    Reversal::Unchanged
                }
            }
            resolution @ (Resolution::JoinAgain | Resolution::StayOut) => {
                // A new member that the rejoin has added is kept.
                self.has_datastore &= checkpoint.is_replaced;
                self.join_url.get_or_insert_default();
                self.k3s_fault = checkpoint
                    .k3s_fault
                    .filter(|it| !it.kind.precedes_operation());
                self.k3s_enabled = resolution == Resolution::JoinAgain;
                if self.k3s_enabled {
                    Reversal::JoinsAgain
                } else {
                    Reversal::StaysOut
                }
            }
            Resolution::KeepVoting => Reversal::VotesOnly,
            Resolution::KeepBoth | Resolution::Commit | Resolution::Leave => Reversal::KeptNew,
        };

        if reversal == Reversal::KeptNew && checkpoint.data.is_some() {
            self.cluster().begin_restore_cleanup(&self.server.node);
        }
        checkpoint.reversal = Some(reversal);
        self.record_end(checkpoint);
        Ok(reversal)
    }

    fn record_end(&mut self, checkpoint: &Checkpoint) {
        let lost_quorum = checkpoint.was_viable && !self.cluster().etcd.is_viable();
        self.record_event(DatastoreEvent::Settled {
            had_working_data: checkpoint.had_working_data || checkpoint.restored_working_data,
            has_working_data: self.exit_reason().is_none(),
            lost_quorum,
        });
    }

    pub(super) fn is_replacing_datastore(&self) -> bool {
        self.checkpoint
            .as_ref()
            .is_some_and(|it| it.reversal.is_none())
    }

    fn has_ready_workloads(&self) -> bool {
        !self.has_k3s_fault(K3sFault::WorkloadsNeverReady)
    }

    /// `None` if k3s works with its datastore.
    fn exit_reason(&self) -> Option<&'static str> {
        match self.k3s_fault?.kind {
            K3sFault::ExitsAfterReady => Some("controller-manager exited"),
            K3sFault::FailsAtNextStart => Some("cred/passwd newer than datastore"),
            K3sFault::CorruptDatastore => Some("failed to open database"),
            K3sFault::WorkloadsNeverReady | K3sFault::SeparateCluster | K3sFault::OthersStopped => {
                None
            }
        }
    }
}
