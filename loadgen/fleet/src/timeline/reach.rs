//! What the `each_agent` expectations need to know about a step: the agents that it reaches, and
//! the faults that it removes.

use std::collections::BTreeSet;

use protocol::id::OperationId;
use scenario::Scenario;
use scenario::expect::Expectation;
use scenario::expect::each_agent::EachAgent;
use scenario::fault::FaultRule;
use scenario::timeline::{Action, TimelineEntry};
use serde::{Deserialize, Serialize};

use super::ledger::QueuedOperation;

/// The effect of a step on the triggers of expectations.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum StepNotice {
    Reached {
        /// The name of the step or of its fault.
        name: String,
        phase: StepPhase,
        /// The indices of the agents, by population.
        agents: Vec<Vec<u64>>,
    },
    /// The step with this name has queued these operations.
    Queued {
        name: String,
        operations: BTreeSet<OperationId>,
    },
    Removed(FaultRemoval),
}

impl StepNotice {
    /// The notice of a step's operations, if the reaction of an expectation is about them.
    pub(super) fn queued(
        scenario: &Scenario,
        step: &TimelineEntry,
        queued: &[QueuedOperation],
    ) -> Option<Self> {
        let name = step.trigger_name()?;
        let mut rules = scenario.expect.iter().filter_map(Expectation::each_agent);
        rules
            .any(|it| it.is_triggered_by(step) && it.subject.is_some())
            .then(|| Self::Queued {
                name: name.to_owned(),
                operations: queued.iter().map(|it| it.id.clone()).collect(),
            })
    }
}

/// When a step is announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StepPhase {
    Beginning,
    End,
}

impl StepPhase {
    /// The phase of `action` from which the time of `rule` runs.
    pub(crate) fn of(rule: &EachAgent, action: &Action) -> Self {
        if rule.counts_from_beginning(action) {
            Self::Beginning
        } else {
            Self::End
        }
    }
}

/// The fault rules that a step removes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum FaultRemoval {
    Named(String),
    All,
    AtPortal,
}

impl FaultRemoval {
    pub(super) fn of(action: &Action) -> Option<Self> {
        match action {
            Action::Clear(Some(name)) => Some(Self::Named(name.clone())),
            Action::Clear(None) => Some(Self::All),
            Action::ResetPortal => Some(Self::AtPortal),
            _ => None,
        }
    }

    pub(crate) fn covers(&self, rule: &FaultRule) -> bool {
        match self {
            Self::Named(name) => *name == rule.name,
            Self::All => true,
            Self::AtPortal => !rule.fault.site().is_at_node(),
        }
    }
}
