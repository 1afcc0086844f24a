//! Fault rules, in the format that scenario files, the control API and the command line share.
//!
//! - `catalog`: the kinds of fault.
//! - `properties`: the one description of each kind: where it is injected, and what it affects.
//! - `family`: patterns with which an implementation skips the faults of the others.
//! - `effects` and `masking`: the failures that follow from that description, and which faults hide
//!   each other.
//! - `rule`: a rule, which selects the affected agents and the frequency.
//! - `pattern` and `validation`: the name patterns of a rule, and the checks on its settings.
//! - `active`: the active rules, and the decision whether one triggers.
//! - [`profile`]: the rules with which a portal starts.
//! - `lifetime`, `overlap` and `audit`: when a timeline's rules are active, and where that differs
//!   from what it suggests.
//! - `periods`: when they were active in a finished run.
//!
//! This module only describes faults. The portal, the transport and the nodes inject them. It may
//! use the other directories that define a scenario, but neither `evaluation` nor `search`.

pub(crate) mod active;
pub(crate) mod arguments;
mod audit;
pub(crate) mod catalog;
mod describe;
pub(crate) mod drops;
pub(crate) mod effects;
mod exact_share;
mod family;
pub(crate) mod lifetime;
mod masking;
mod names;
mod overlap;
mod pattern;
pub(crate) mod periods;
pub mod profile;
pub(crate) mod properties;
pub(crate) mod rule;
mod validation;

pub use self::active::{
    ActiveRule, AgentIdentifiers, ClearedFlag, FaultContext, FaultId, FaultRules, TooManyRules,
    TriggeredFault,
};
pub use self::arguments::RuleArguments;
pub use self::audit::Audit;
pub use self::catalog::{
    Bit, Cut, DateForm, Disk, Document, Fault, Fetch, Framing, Http, Json, K3s, Manifest, Nginx,
    Operation, Problem, Redirect, ResponsePart, RetryAfter, Slow, Snapshot, Task, TaskPhase, Tls,
};
pub use self::drops::Drops;
pub use self::effects::{Effects, TIMEOUTS};
pub use self::lifetime::lifetimes;
pub use self::periods::FaultPeriod;
pub use self::properties::{FaultSite, ResponseChange};
pub use self::rule::{FaultRule, Injection, RuleDuration, name};
