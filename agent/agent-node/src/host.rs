//! Performs the engine's tasks on a real node and observes the node's state. Start at [`Node`].
//! [`Task`](agent_core::pbx::Task) documents each task.
//!
//! This module makes no decisions, and retries only single requests within a task. A task can be
//! repeated after a crash at any point, so it checks whether each effect has already happened.
//!
//! Each module imports only those below it in this list. Only `node` has the whole state, and
//! `node::parts` lends the others their share.
//!
//! - `node`: the engine's ports, and the dispatch of tasks; `snapshots`: the commands that list and
//!   check snapshots beside it.
//! - `backups`, `diagnose`, `drain`: the smaller operations; `monitor`: snapshots, disk space and
//!   certificates; `first_start`: the start of k3s in an enrollment; `restarts`: the crashes of
//!   units.
//! - `recovery`: restores, rejoins and their undo.
//! - `updates`: the agent's [`binaries`] and the image [`slots`], with their rollback.
//! - `boot`: the booted entry and the firmware's variables.
//! - `k3s`: its files, unit, log, datastore and etcd.
//! - `cluster`: the Kubernetes API; `bucket`: the S3 bucket for snapshots.
//! - `credentials`: the node's keys and sealed secrets.
//! - `task`: the errors and logs of tasks; `problems`: the problems to report.
//! - [`systemd`]: units; [`download`]: servers other than the portal.
//! - `support`: randomness, time, locks, JSON and files; `scratch`: temporary files.

mod backups;
mod boot;
mod bucket;
mod cluster;
mod credentials;
mod diagnose;
pub mod download;
mod drain;
mod first_start;
mod k3s;
mod monitor;
mod node;
mod problems;
mod recovery;
mod restarts;
mod scratch;
pub mod snapshots;
mod support;
pub mod systemd;
mod task;
mod updates;

pub(crate) use self::k3s::RUNNING_CONFIG;
pub use self::node::Node;
pub(crate) use self::restarts::UNIT_RESTARTS;
pub use self::support::random_bytes;
pub use self::updates::rehearsal::Rehearsal;
pub use self::updates::{binaries, slots};
