//! Simulated nodes, and a deterministic simulation of whole fleets in virtual time.
//!
//! [`host`] and [`cluster`] model a server and its Kubernetes API, for live and virtual runs alike.
//! [`simulation`] connects agents and a portal without I/O, so a seed always gives the same run.
//! [`invariants`] checks the rules that must hold in every run.

pub mod addons;
pub mod boxes;
pub mod clock;
pub mod cluster;
#[expect(clippy::disallowed_types, reason = "defines the facades")]
mod deprecated;
pub mod disk;
pub mod faults;
pub mod host;
#[doc(hidden)]
pub mod internal;
pub mod invariants;
pub mod sealing;
pub mod signing;
pub mod simulation;
pub mod site;
pub mod trace;

pub use crate::deprecated::in_root::*;
