//! The timeline: actions that run at a given time or once a condition is met.
//!
//! - `entry`: a step, with its condition and its action.
//! - `inject` and `scope`: the checks on a step's fault rule and on its `population`.
//! - `document_change` and `current_documents`: a `change_document` step, and the whole documents
//!   that it stands for.
//! - `schedule`: the time of each step.
//! - `history`: the steps that took place, as events in an agent's history.
//!
//! The run performs the steps. This directory may use the others that define a scenario, but
//! neither `evaluation` nor `search`.

pub(crate) mod command;
pub(crate) mod current_documents;
pub(crate) mod document_change;
pub(crate) mod entry;
mod history;
pub(crate) mod inject;
pub(crate) mod schedule;
pub(crate) mod scope;

pub use self::command::AfterCommand;
pub use self::entry::condition::{Condition, FleetCondition};
pub use self::entry::{Action, Defect, OperationSpec, ReleaseSpec, ServerSelector, TimelineEntry};
