//! Measurements of agents: the fleet's counters, the agents that did worst, and their histories.
//!
//! Start with `fleet`. `worst` ranks the agents with any one problem, and `offenders` keeps such a
//! ranking for each limit that an expectation sets.
//!
//! These modules may use `base` and `traffic`.

pub(crate) mod agents;
pub(crate) mod composition;
pub(crate) mod effects;
pub(crate) mod failed_operations;
pub(crate) mod fleet;
pub(crate) mod history;
pub(crate) mod history_store;
pub(crate) mod offenders;
pub(crate) mod population_part;
pub(crate) mod process_evidence;
pub(crate) mod reactions;
pub(crate) mod worst;

pub use self::agents::{AgentEvent, AgentLog, AgentName, AgentPage, AgentQuery, AgentRow, IdleWhy};
pub use self::composition::{ClockOffset, Composition, GroupSizes};
pub use self::effects::{NodeEffects, StepTasks};
pub use self::failed_operations::FailedOperations;
pub use self::fleet::{Fleet, Kind, OperationEnd, PopulationMetrics, Recovery, Syncs, TimeTaken};
pub use self::history::{
    AffectedAgent, AgentHistory, HISTORIES_MAX, HistoryEvent, HistoryEventKind, visit_rankings,
};
pub use self::history_store::{Event, Histories, Wait};
pub use self::offenders::{Offenders, Period, ViolationKind, ViolationRule};
pub use self::population_part::{IndexRange, PopulationPart, Protocol};
pub use self::process_evidence::{AGENT_LOG_FILE, AGENT_REQUESTS_FILE, ProcessEvidence};
pub use self::reactions::Reactions;
pub use self::worst::WorstAgents;
