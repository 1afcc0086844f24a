//! Updates and their rollback: `binaries`, `background_fetch` and `rehearsal` for the agent,
//! `slots` and `upgrade` for the node's image.

pub(super) mod background_fetch;
pub mod binaries;
pub(super) mod rehearsal;
pub mod slots;
pub(super) mod upgrade;
