//! The interface between the engine and its host: the data that they exchange, and the pure
//! functions that hosts call. No sub-state machine belongs here.
//!
//! Of the rest of `pbx`, these modules may use only the data types of `addon::object` and
//! `addon::observed`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`facts`], [`boot`] | The agent's settings, and its observations of the node and its boot entries |
//! | [`host_task`], [`task`], [`uid`] | Host tasks, their outputs and their parameters |
//! | [`lease`] | Requests for the leader's Lease |
//! | [`k3s`], [`cron`] | Rendering k3s drop-ins and Secrets, and evaluating snapshot schedules |
//! | [`k3s_status`], [`resolution`] | The state of k3s, and which data a server keeps, after a restore or a rejoin |
//! | [`diagnostics`] | The permitted content of a diagnostic bundle |

pub mod boot;
pub(crate) mod cron;
pub mod diagnostics;
pub mod facts;
pub(crate) mod host_task;
pub mod k3s;
pub(crate) mod k3s_status;
pub mod lease;
pub mod resolution;
pub mod task;
pub(super) mod uid;
