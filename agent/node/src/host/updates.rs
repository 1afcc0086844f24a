//! Updates and their rollback: `binaries` for the agent, `slots` and `upgrade` for the node's image.

pub mod binaries;
pub mod slots;
pub(super) mod upgrade;
