//! What goes wrong at a server: what its scenario says of steps that fail, and the fault rules in force.
//!
//! Tasks go wrong here, in both ends that they have; what else a node does, its world asks for: whether a file is taken, a
//! request gets out, how long a start takes, how far the clock is off.

use std::sync::Arc;

use agent_core::journal::StepRecord;
use agent_core::pbx::task::Task;
use agent_core::time::Monotonic;
use protocol::endpoint::Endpoint;
use scenario::fault::kind::{Disk, Task as TaskFault, TaskPhase};
use scenario::fault::{Fault, FaultSite, TriggeredFault};

use super::{Defect, SimHost, ms, step};
use crate::faults::{Doing, Exposed};

/// Something that goes wrong with a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Mishap {
    /// It fails with these words, and without an effect.
    Fails(String),
    /// It is done twice.
    Repeats,
    /// The power is cut when so many of its effects are done.
    Crash(u32),
}

impl SimHost {
    /// What the scenario says that a task takes, in milliseconds.
    pub(super) fn said_cost(&mut self, record: &StepRecord, task: &Task) -> Option<u64> {
        let costs = Arc::clone(&self.server.costs);
        let said = match step(record) {
            Some(step) => costs.said.steps.get(&step),
            // That takes until the API answers.
            None if matches!(task, Task::WaitApi) => None,
            None => costs.said.tasks.as_ref(),
        };
        said.map(|cost| ms(cost.at(self.draw())))
    }

    /// What goes wrong with a task that begins.
    pub(super) fn mishap_at(
        &mut self,
        record: &StepRecord,
        task: &Task,
        now: Monotonic,
    ) -> Option<Mishap> {
        let step = step(record);
        let costs = Arc::clone(&self.server.costs);
        let failing = step.and_then(|step| costs.said.failing.get(&step));
        if failing.is_some_and(|share| self.draw() < share.get()) {
            return Some(Mishap::Fails("injected task failure".to_owned()));
        }
        if writes_files(task)
            && let Err(why) = self.takes_files(now)
        {
            return Some(Mishap::Fails(why.to_owned()));
        }
        let doing = Doing {
            step,
            ..Doing::default()
        };
        if matches!(task, Task::FetchProgram(_) | Task::FetchImage(_))
            && self.struck(FaultSite::Fetch, doing, now).is_some()
        {
            let why = "the download's SHA-256 does not match the manifest";
            return Some(Mishap::Fails(why.to_owned()));
        }
        let struck = self.struck(FaultSite::Task, doing, now)?;
        match &struck.rule.fault {
            Fault::Task(TaskFault::Fails) => {
                Some(Mishap::Fails("injected task failure".to_owned()))
            }
            Fault::Task(TaskFault::Repeats) => Some(Mishap::Repeats),
            Fault::Crash(TaskPhase::Before) => Some(Mishap::Crash(0)),
            Fault::Crash(TaskPhase::Inside) => Some(Mishap::Crash(1 + (struck.draw * 3.0) as u32)),
            Fault::Crash(TaskPhase::After) => Some(Mishap::Crash(u32::MAX)),
            _ => None,
        }
    }

    pub(super) fn struck(
        &self,
        site: FaultSite,
        doing: Doing,
        now: Monotonic,
    ) -> Option<TriggeredFault> {
        let exposed = Exposed {
            node: &self.server.node,
            cluster: &self.server.cluster,
        };
        self.server.faults.strike(site, exposed, doing, now)
    }

    /// Whether the disk takes a file now: to be asked once for each that is written.
    ///
    /// # Errors
    /// In the system's words.
    pub fn takes_files(&self, now: Monotonic) -> Result<(), &'static str> {
        let struck = self.struck(FaultSite::File, Doing::default(), now);
        match struck.map(|struck| struck.rule.fault.clone()) {
            Some(Fault::Disk(Disk::Full)) => Err("No space left on device (os error 28)"),
            Some(Fault::Disk(Disk::ReadOnly)) => Err("Read-only file system (os error 30)"),
            _ => Ok(()),
        }
    }

    /// Whether a request gets out to the portal: to be asked once for each. A program may be the reason why not.
    pub fn reaches_portal(&self, endpoint: Endpoint, now: Monotonic) -> bool {
        let doing = Doing {
            endpoint: Some(endpoint),
            step: None,
        };
        self.defect() != Some(Defect::NeverSyncs)
            && self.struck(FaultSite::Departure, doing, now).is_none()
    }

    /// By how much longer than usual a start takes, in milliseconds: to be asked once for each.
    pub fn boot_delay_ms(&self, now: Monotonic) -> u64 {
        let struck = self.struck(FaultSite::Start, Doing::default(), now);
        struck.map_or(0, |struck| match &struck.rule.fault {
            Fault::BootDelay(cost) => ms(cost.at(struck.draw)),
            _ => 0,
        })
    }

    /// How far the wall clock is off beyond what it is by itself, in milliseconds.
    pub fn clock_off_ms(&self, now: Monotonic) -> i64 {
        let struck = self.struck(FaultSite::NodeClock, Doing::default(), now);
        struck.map_or(0, |struck| match &struck.rule.fault {
            Fault::NodeClock(clock) => {
                clock.total_offset_ms(now.as_ms().saturating_sub(struck.since_ms))
            }
            _ => 0,
        })
    }
}

/// Whether a task leaves files on the node's disk.
fn writes_files(task: &Task) -> bool {
    matches!(
        task,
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
            | Task::StageSlot { .. }
    )
}
