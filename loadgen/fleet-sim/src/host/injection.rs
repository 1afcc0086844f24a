//! Fault injection at a server, from the scenario's step failure rates and the active fault rules.
//!
//! Task faults are chosen when a task begins and applied when it finishes. The driver queries the
//! other faults: failed writes, blocked requests, boot delays and clock errors.

use std::sync::Arc;

use agent_core::journal::StepRecord;
use agent_core::pbx::Task;
use agent_core::time::Monotonic;
use protocol::endpoint::Endpoint;
use scenario::fault::{
    Disk, Fault, FaultSite, Fetch, K3s as K3sFault, Task as TaskFault, TaskPhase, TriggeredFault,
};
use scenario::fault_family;

use super::{SimHost, ms, step};
use crate::faults::{Activity, TargetNode};
use scenario::timeline::Defect;

/// A crash inside a task comes after one to this many of its effects.
const EFFECTS_BEFORE_CRASH_MAX: f64 = 3.0;

/// A fault injected into a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum InjectedTaskFault {
    /// The task fails with this message and has no effect.
    Fails(String),
    /// The task runs twice.
    Repeats,
    /// The power is cut after this many effects.
    Crash(u32),
}

impl SimHost {
    /// The task's duration in milliseconds, if the scenario overrides it.
    pub(super) fn cost_override(&mut self, record: &StepRecord, task: &Task) -> Option<u64> {
        let costs = Arc::clone(&self.server.costs);
        if follows_step(task) {
            return None;
        }
        let cost_model = match step(record) {
            Some(step) => costs.overrides.steps.get(&step),
            // This task always lasts until the API responds.
            None if matches!(task, Task::WaitApi) => None,
            None => costs.overrides.tasks.as_ref(),
        };
        cost_model.map(|cost| ms(cost.at(self.random_fraction())))
    }

    /// Chooses the fault, if any, for a task that is starting.
    pub(super) fn choose_task_fault(
        &mut self,
        record: &StepRecord,
        task: &Task,
        now: Monotonic,
    ) -> Option<InjectedTaskFault> {
        let step = step(record).filter(|_| !follows_step(task));
        let costs = Arc::clone(&self.server.costs);
        let failing = step.and_then(|step| costs.overrides.failing.get(&step));
        if failing.is_some_and(|share| self.random_fraction() < share.get()) {
            return Some(InjectedTaskFault::Fails("injected task failure".to_owned()));
        }
        if writes_files(task)
            && let Err(message) = self.check_writable(now)
        {
            return Some(InjectedTaskFault::Fails(message.to_owned()));
        }
        let activity = Activity {
            step,
            ..Activity::default()
        };
        if matches!(task, Task::FetchProgram(_) | Task::FetchImage(_))
            && self
                .trigger_fault(FaultSite::Fetch, activity, now)
                .is_some()
        {
            let message = "the download's SHA-256 does not match the manifest";
            return Some(InjectedTaskFault::Fails(message.to_owned()));
        }
        let triggered = self.trigger_fault(FaultSite::Task, activity, now)?;
        match &triggered.rule.fault {
            Fault::Task(TaskFault::Fails) => {
                Some(InjectedTaskFault::Fails("injected task failure".to_owned()))
            }
            Fault::Task(TaskFault::Repeats) => Some(InjectedTaskFault::Repeats),
            Fault::Crash(TaskPhase::Before) => Some(InjectedTaskFault::Crash(0)),
            Fault::Crash(TaskPhase::Inside) => {
                let effects = 1 + (triggered.draw * EFFECTS_BEFORE_CRASH_MAX) as u32;
                Some(InjectedTaskFault::Crash(effects))
            }
            Fault::Crash(TaskPhase::After) => Some(InjectedTaskFault::Crash(u32::MAX)),
            // Each of these is triggered by a method of its own, for the site that it affects.
            Fault::K3s(_)
            | Fault::Nginx(_)
            | Fault::Fetch(Fetch::OtherHash)
            | Fault::Disk(Disk::Full | Disk::ReadOnly)
            | Fault::Partition
            | Fault::ApiDown
            | Fault::Unhealthy
            | Fault::BootDelay(_)
            | Fault::NodeClock(_) => None,
            fault_family!(
                connection | processing | replacement | content | encoding | delivery
            ) => None,
        }
    }

    /// Chooses a fault of k3s, if any, and returns it with the name of its rule.
    pub(super) fn choose_k3s_fault(
        &self,
        record: &StepRecord,
        applies: &dyn Fn(K3sFault) -> bool,
        now: Monotonic,
    ) -> Option<(K3sFault, String)> {
        let activity = Activity {
            step: step(record),
            ..Activity::default()
        };
        let rule = self
            .server
            .faults
            .trigger_k3s(self.fault_target(), activity, applies, now)?
            .rule;
        match rule.fault {
            Fault::K3s(fault) => Some((fault, rule.name.clone())),
            _ => None,
        }
    }

    pub(super) fn trigger_fault(
        &self,
        site: FaultSite,
        activity: Activity,
        now: Monotonic,
    ) -> Option<TriggeredFault> {
        self.server
            .faults
            .trigger(site, self.fault_target(), activity, now)
    }

    fn fault_target(&self) -> TargetNode<'_> {
        TargetNode {
            node: &self.server.node,
            cluster: &self.server.cluster,
        }
    }

    /// Checks whether the disk accepts a write. Call it once per file.
    ///
    /// # Errors
    /// The operating system's message for the injected error.
    pub fn check_writable(&self, now: Monotonic) -> Result<(), &'static str> {
        let triggered = self.trigger_fault(FaultSite::File, Activity::default(), now);
        match triggered.map(|triggered| triggered.rule.fault.clone()) {
            Some(Fault::Disk(Disk::Full)) => Err("No space left on device (os error 28)"),
            Some(Fault::Disk(Disk::ReadOnly)) => Err("Read-only file system (os error 30)"),
            _ => Ok(()),
        }
    }

    /// Whether a request reaches the portal. Call it once per request. A defective agent binary can
    /// also block requests. The error has the name of the `partition` rule, if that is the cause.
    pub fn route_to_portal(
        &self,
        endpoint: Endpoint,
        now: Monotonic,
    ) -> Result<(), Option<String>> {
        let activity = Activity {
            endpoint: Some(endpoint),
            ..Activity::default()
        };
        if self.defect() == Some(Defect::NeverSyncs) {
            return Err(None);
        }
        self.trigger_fault(FaultSite::Departure, activity, now)
            .map_or(Ok(()), |it| Err(Some(it.rule.name.clone())))
    }

    /// The injected extra delay of a boot, in milliseconds. Call it once per boot.
    pub fn boot_delay_ms(&self, now: Monotonic) -> u64 {
        let triggered = self
            .server
            .faults
            .trigger_all(FaultSite::Start, self.fault_target(), now);
        let delays = triggered.iter().map(|fault| match &fault.rule.fault {
            Fault::BootDelay(cost) => ms(cost.at(fault.draw)),
            _ => 0,
        });
        delays.fold(0, u64::saturating_add)
    }

    /// The sum of the injected wall clock errors in milliseconds, in addition to the clock's own
    /// offset and drift.
    pub fn clock_off_ms(&self, now: Monotonic) -> i64 {
        let TargetNode { node, cluster } = self.fault_target();
        self.server.faults.clock_offset_ms(node, cluster, now)
    }
}

/// Whether a task only checks, commits or undoes the work of its step. The step's duration and
/// faults apply to that work alone.
fn follows_step(task: &Task) -> bool {
    matches!(
        task,
        Task::CheckK3s | Task::CommitDatastore | Task::UndoDatastore { .. } | Task::LeaveCluster
    )
}

/// Whether an injected disk fault makes the task fail.
fn writes_files(task: &Task) -> bool {
    match task {
        Task::MakeKeys(_)
        | Task::PromoteKeys { .. }
        | Task::FetchProgram(_)
        | Task::KeepProgram
        | Task::ArmRollback { .. }
        | Task::SwapPrograms(_)
        | Task::CommitProgram
        | Task::StoreBootstrap(_)
        | Task::DropToken
        | Task::WriteK3sConfig
        | Task::WriteDropIns(_)
        | Task::SaveSnapshot { .. }
        | Task::FetchImage(_)
        | Task::StageSlot { .. } => true,
        Task::ReadServerId
        | Task::StartK3s
        | Task::StopK3s(_)
        | Task::RestartK3s
        | Task::WaitApi
        | Task::WriteSecrets(_)
        | Task::LookAtAddons(_)
        | Task::LetGoOfManifests(_)
        | Task::ApplyAddon { .. }
        | Task::EmptyPlatform(_)
        | Task::DeleteAddon { .. }
        | Task::ConfirmSnapshot { .. }
        | Task::ResetRestore { .. }
        | Task::ForgetStaleNodes { .. }
        | Task::CheckProgram(_)
        | Task::EnsureAccount(_)
        | Task::RequestToken { .. }
        | Task::SealKubeconfig { .. }
        | Task::ListAccounts
        | Task::DeleteAccounts(_)
        | Task::ListBucket(_)
        | Task::CollectDiagnostics
        | Task::ClearDatastore(_)
        | Task::InspectNode
        | Task::Reboot { .. }
        | Task::CheckHealth
        | Task::Commit { .. }
        | Task::Cordon(_)
        | Task::Drain { .. }
        | Task::Uncordon(_)
        | Task::ConfirmGone { .. }
        | Task::DeleteNode { .. }
        | Task::PreviewDrain(..)
        | Task::CheckK3s
        | Task::StartK3sAgain
        | Task::CommitDatastore
        | Task::UndoDatastore { .. }
        | Task::CheckCharts { .. }
        | Task::LeaveCluster => false,
    }
}
