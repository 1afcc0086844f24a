//! Fault rules, in the format that scenario files, the control API and the command line share.

pub use crate::deprecated::fault::{Fault, FaultRule, Injection, When};
pub use crate::deprecated::in_fault::*;
pub use crate::deprecated::rules::{ActiveRule, FaultRules, TriggeredFault};
pub use crate::internal::fault::{
    FaultContext, FaultId, FaultSite, NamePatterns, Profile, RuleDuration, name,
};

/// The kinds of fault.
pub mod kind {
    pub use crate::deprecated::fault::Fault;
    pub use crate::deprecated::in_fault_kind::*;
    pub use crate::internal::fault::kind::{
        Bit, Clock, Cut, DateForm, Disk, Document, Fetch, Framing, Http, Json, Manifest, Operation,
        Problem, Redirect, ResponsePart, RetryAfter, Slow, Snapshot, Task, TaskPhase, Tls,
    };
}

/// The rules with which a portal starts.
pub mod profile {
    pub use crate::deprecated::in_fault_profile::*;
    pub use crate::internal::fault::profile::{Profile, describe_all};
}

/// The active rules, and the decision whether one triggers.
pub mod rules {
    pub use crate::deprecated::rules::{ActiveRule, FaultRules, TriggeredFault};
    pub use crate::internal::fault::rules::{
        AgentIdentifiers, ClearedFlag, FaultContext, FaultId, RULES_MAX, TooManyRules,
    };
}
