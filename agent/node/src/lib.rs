//! A real node under an agent. The same engine that runs over simulated nodes runs over this one.
//!
//! - [`checkin`]: the host of a site under the other agent, which shares the state directory and the units with the first one.
//! - [`config`]: what cloud-init has written for the agent.
//! - [`state`]: the state directory, whose files are whole whenever the power goes.
//! - [`records`]: what an agent knows after a start: who it is, its keys, and what it was at.
//! - [`host`]: the node itself, which does the engine's tasks.
//! - [`server_id`]: detects a disk that was cloned to another server.
//! - [`status`]: what an agent says of itself to people.
//! - [`uninstall`]: taking it off the node.

pub mod checkin;
mod child;
pub mod config;
pub mod host;
pub mod records;
pub mod server_id;
pub mod state;
pub mod status;
pub mod uninstall;
