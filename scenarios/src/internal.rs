//! The scenario model that this workspace's crates use. The public types of the same names are facades over it.
//!
//! Not offered to other programs: anything here may change in any release.

pub(crate) mod expect;
pub(crate) mod fault;
mod processes;
pub(crate) mod scenario;
pub(crate) mod skip;
pub(crate) mod timeline;

pub use self::expect::{Expectation, Expected};
pub use self::fault::kind::K3s as K3sFault;
pub use self::fault::{ActiveRule, Fault, FaultRule, FaultRules, Injection, TriggeredFault, When};
pub use self::processes::Processes;
pub use self::scenario::{NoScalableExpectation, Scenario};
pub use self::skip::Skips;
pub use self::timeline::{Action, TimelineEntry};
