//! The timeline: actions that run at a given time or once a condition is met.

pub use crate::deprecated::in_timeline::*;
pub use crate::deprecated::timeline::{Action, TimelineEntry};
pub use crate::internal::timeline::{
    AgentsCondition, Condition, ConsentSpec, Defect, OperationSpec, ReleaseSpec, RequestsCondition,
    ServerSelector,
};
