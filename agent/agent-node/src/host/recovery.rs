//! Restores and rejoins, which replace the datastore.
//!
//! `preflight` checks a snapshot. `restore` and `rejoin` record a `checkpoint` before k3s stops.
//! `verification` tests k3s afterwards and commits, and `undo` resolves a failure. `peers` finds
//! the other servers, and `leave` removes this server's etcd member. `fence` keeps the other
//! servers of a restored cluster down until they rejoin, and `saved_nodes` gives them their Nodes
//! back. `cleanup` deletes the access and the stale Nodes that a snapshot has brought back.

pub(super) mod checkpoint;
pub(super) mod cleanup;
pub(super) mod fence;
pub(super) mod leave;
pub(super) mod peers;
pub(super) mod preflight;
pub(super) mod rejoin;
pub(super) mod restore;
pub(super) mod saved_nodes;
pub(super) mod undo;
pub(super) mod verification;
