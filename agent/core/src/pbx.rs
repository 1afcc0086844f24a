//! The agent of the portal protocol.
//!
//! Each concern is a sub-state machine with its own rules. [`Agent`] routes inputs to them and
//! schedules their actions.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`facts`], [`boot`], [`task`], `host_task`, [`lease`], [`durable`] | Types for inputs, host tasks, Lease requests and persisted state |
//! | `agent` | Scheduling of the sub-state machines |
//! | `pacing` | When requests may be sent, and how each response status is handled |
//! | `enroll` | Exchanging a token for an identity, and setting up the node |
//! | `sync` | The schedule and content of reports |
//! | `document`, `converge` | Accepting the desired state, and applying it |
//! | `manifest` | Manifest verification |
//! | `update` | Self-update, and bans of failed versions |
//! | `leadership` | Electing the agent that may change the cluster's configuration |
//! | `window` | Maintenance window calculations |
//! | [`k3s`] | Rendering k3s drop-ins and Secrets |
//! | [`addon`] | Add-on objects, their decision table and their reconciliation |
//! | `operate` | Admitting operations and running their steps |
//! | `steps`, `rotate` | The steps of each operation family; key rotation |
//! | `verification`, `resolution`, `undo` | Whether k3s works after a restore or a rejoin, which data it keeps, and the return to the previous state |
//! | [`diagnostics`] | The permitted content of a diagnostic bundle |
//! | `events`, `deliver` | Recording operation events, and delivering them to the portal |
//! | `duty` | The recurring work whose repeated failure is reported |
//! | `shared` | State shared by all sub-state machines |

pub mod addon;
pub(crate) mod agent;
pub mod boot;
mod converge;
mod cron;
mod deliver;
pub mod diagnostics;
mod document;
pub mod durable;
pub(crate) mod duty;
pub(crate) mod enroll;
mod events;
pub mod facts;
pub(crate) mod host_task;
pub mod k3s;
mod leadership;
pub mod lease;
pub(crate) mod manifest;
mod operate;
mod pacing;
pub(crate) mod release_review;
pub(crate) mod resolution;
mod rotate;
mod shared;
mod steps;
mod sync;
pub mod task;
mod uid;
pub(crate) mod uki;
pub(crate) mod undo;
mod update;
pub(crate) mod verification;
mod window;

pub use crate::deprecated::pbx::Agent;
