//! Restores and rejoins, which replace the datastore.
//!
//! `restore` and `rejoin` record a `checkpoint` before k3s stops. `verification` tests k3s afterwards and commits, and `undo`
//! resolves a failure. `peers` finds the other servers, and `leave` removes this server's etcd member.

pub(super) mod checkpoint;
pub(super) mod leave;
pub(super) mod peers;
pub(super) mod rejoin;
pub(super) mod restore;
pub(super) mod undo;
pub(super) mod verification;
