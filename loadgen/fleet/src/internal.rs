//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

#[cfg(feature = "fast-signing")]
pub use crate::acceleration::accelerate_cryptography;
pub use crate::conformance::model::{Coverage, ModelOptions, Steps};
pub use crate::conformance::outcome::{CaseOutcome, Reproduction};
pub use crate::conformance::session::MAX_LAG;
pub use crate::explore::SearchError;
pub use crate::live::calibration::measure_resources;
pub use crate::live::capacity::PlanError;
pub use crate::live::distributed::merge::MergeError;
pub use crate::panics::PanicLog;
pub use crate::virtual_time::outcome::SimulationOutcome;
pub use crate::virtual_time::trace::UnknownAgent;
#[cfg(feature = "portal")]
pub use crate::{
    conformance::agent::{
        AgentCase, AgentSuite, SuiteEvent, SuiteOptions, agent_cases, not_covered,
    },
    process::command::{BuildOptions, quoted},
    process_run::prepare_processes,
};
