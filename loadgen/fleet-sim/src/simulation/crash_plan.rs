//! Planned crashes, each at a numbered opportunity and after a given number of its durable effects.
//!
//! To crash an agent at every point, run it once to collect each [`CrashOpportunity`], and then
//! once per opportunity with a [`PlannedCrash`]. The runs are identical up to the crash.

use std::collections::BTreeMap;

use agent_core::pbx::durable::Durable;
use protocol::pbx::operation::{EventState, Step};

use super::random_faults::Site;
use crate::host::Interruption;

/// An activity during which an agent can crash: a write, a task, or a call other than a sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashOpportunity {
    /// The kind of activity.
    pub site: Site,
    /// The current step of the agent's operation, if it has one.
    pub step: Option<Step>,
    /// The number of durable effects. A crash can occur between any two. A write or a call has one.
    pub effects: u32,
}

/// The operation step in a stored state. For an operation that just succeeded this is its last
/// step, because a step without a task is stored in the same write as the step before it.
pub(super) fn step_of(durable: &Durable) -> Option<Step> {
    let running = durable.operation.as_ref().map(|running| running.step);
    let finished = durable.finished.last();
    running.or_else(|| {
        let succeeded = finished.filter(|finished| finished.end.state == EventState::Succeeded)?;
        succeeded.kind.steps().last().copied()
    })
}

/// A crash at a chosen opportunity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PlannedCrash {
    /// The index of the opportunity, from 0.
    pub occasion: usize,
    /// The number of effects applied, and the scope of the crash.
    pub leftover: Interruption,
}

/// An agent's crash opportunities so far, and its planned crashes.
#[derive(Debug, Default)]
pub(super) struct CrashPlan {
    planned: BTreeMap<usize, Interruption>,
    pub(super) opportunities: Vec<CrashOpportunity>,
    /// The number of opportunities that had begun when the first crash occurred.
    pub(super) recovery_from: Option<usize>,
    /// The operation's latest step.
    step: Option<Step>,
    /// The index of the running task's opportunity.
    task: Option<usize>,
}

impl CrashPlan {
    pub(super) fn new(planned: impl IntoIterator<Item = PlannedCrash>) -> Self {
        let planned = planned.into_iter();
        Self {
            planned: planned.map(|it| (it.occasion, it.leftover)).collect(),
            ..Self::default()
        }
    }

    /// Records an opportunity and returns the crash planned for it.
    pub(super) fn record(&mut self, site: Site, step: Option<Step>) -> Option<Interruption> {
        self.step = step.or(self.step);
        let index = self.opportunities.len();
        if site == Site::Task {
            self.task = Some(index);
        }
        self.opportunities.push(CrashOpportunity {
            site,
            step: self.step,
            effects: u32::from(site != Site::Task),
        });
        self.planned.get(&index).copied()
    }

    pub(super) fn crashed(&mut self) {
        self.recovery_from.get_or_insert(self.opportunities.len());
    }

    /// Records the number of durable effects of the task that just ended.
    pub(super) fn task_ended(&mut self, effects: u32) {
        if let Some(task) = self.task.take() {
            self.opportunities[task].effects = effects;
        }
    }
}
