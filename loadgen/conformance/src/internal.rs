//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

#[cfg(feature = "portal")]
pub use crate::agent::{
    AgentCase, AgentSuite, Probe, SuiteEvent, SuiteOptions, agent_cases, not_covered,
};
pub use crate::model::{Coverage, InvalidSteps, ModelOptions, Steps};
pub use crate::outcome::{CaseOutcome, Reproduction};
pub use crate::session::MAX_LAG;
