//! The local k3s, and clients for the other servers of its cluster.
//!
//! - `files`: its configuration; `setup`: the first version of that.
//! - `review`, `differences`: whether that is what the portal asked; `portal_tokens`: the tokens to
//!   compare.
//! - `service`: its unit; `suspension`: whether the operator keeps that down; `log`: its output;
//!   `pods`: the pods that outlive it.
//! - `datastore`: its etcd data; `snapshot`: a snapshot's content; `encryption`: its keys;
//!   `retention`: pruning; `schedule`: the snapshot schedule that it is running.
//! - `etcd`, `supervisor`: clients for etcd and for k3s's own endpoints.
//! - `join`, `compatibility`: whether this server fits into a cluster.

pub(super) mod compatibility;
pub(super) mod datastore;
mod differences;
pub(super) mod encryption;
pub(super) mod etcd;
mod files;
pub(super) mod join;
pub(super) mod log;
pub(super) mod pods;
pub(super) mod portal_tokens;
pub(super) mod retention;
pub(super) mod review;
pub(super) mod schedule;
pub(super) mod service;
pub(super) mod setup;
pub(super) mod snapshot;
pub(super) mod supervisor;
mod suspension;

pub(crate) use self::files::RUNNING_CONFIG;
pub(super) use self::files::{
    ConfigFiles, ENCRYPTION, K3sFiles, OUTDATED_TOKEN, SERVER, Settings, Token, UNIT,
};
