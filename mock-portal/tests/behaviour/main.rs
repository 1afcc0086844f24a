//! Black-box tests of the mock portal: in process, over sockets and TLS, and as a binary.
//!
//! All tests share one binary, so that it is linked only once. The portal's decisions are tested in
//! `portal-core`; these tests cover HTTP, sockets, files and signals.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap points to the failing line of the test"
)]

mod access;
mod agent_api;
mod client;
mod control_api;
mod data;
mod faults;
mod guesses;
mod idle_connections;
mod in_flight;
mod journal;
mod metrics;
mod node;
mod openapi;
mod program;
mod sockets;
mod wire;
