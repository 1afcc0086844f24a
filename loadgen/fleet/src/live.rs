//! Load tests over real connections.
//!
//! [`run`] checks and prepares a run. The coordinator then drives the timeline over one or more [`shard`]s, in which each
//! agent runs on a simulated [`node`].

mod agent;
mod assembly;
mod backend;
pub(crate) mod calibration;
pub mod capacity;
mod coordinator;
mod cpu_demand;
pub mod distributed;
pub mod manifest_cache;
pub mod node;
#[cfg(feature = "portal")]
pub(crate) mod processes;
pub mod run;
pub mod shard;
mod shard_handle;
mod shared_worker;
mod user_requests;

pub use self::agent::{
    Arrivals, Clusters, Outage, PopulationContext, Stage, run_check_in_agent, run_pbx_agent,
};

pub use crate::deprecated::in_live::*;
