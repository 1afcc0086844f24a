//! Load tests over real connections.
//!
//! [`run`] checks and prepares a run. The coordinator then drives the timeline over one or more
//! shards, in which each agent runs on a simulated node.

mod agent;
mod assembly;
mod backend;
mod calibration;
pub mod capacity;
mod coordinator;
mod cpu_demand;
pub mod distributed;
mod manifest_cache;
mod node;
mod observer;
#[cfg(feature = "portal")]
mod processes;
pub mod run;
pub(crate) mod shard;
mod shard_handle;
mod shared_worker;
mod step_command;
mod user_requests;

pub use crate::live::calibration::measure_resources;
pub use crate::live::observer::{ObserveOptions, Observer};
#[cfg(feature = "portal")]
pub use crate::live::processes::prepare_with_build;
pub use crate::live::shard::serve_as_shard;
pub use crate::live::user_requests::FaultControl;
