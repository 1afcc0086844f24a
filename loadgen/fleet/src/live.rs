//! Runs over real connections.
//!
//! [`run`] checks and prepares a run. The coordinator then drives the timeline over one or more [`shard`]s, in which each
//! agent runs on a simulated [`node`].

mod agent;
mod assembly;
mod backend;
pub mod capacity;
pub mod conformance;
mod coordinator;
pub mod distributed;
mod external;
pub mod node;
mod options;
mod pair;
pub mod run;
pub mod shard;
pub mod shelf;

pub use self::agent::{Arrivals, Clusters, Home, Outage, Stage, live, live_on_host};
