//! Runs `opensource-agent` on a site's host.
//!
//! - [`settings`]: reads the environment variables.
//! - [`records`]: persists state between runs.
//! - [`preview`]: computes the changes that a run would make.
//! - [`host`]: performs the engine's tasks on files, programs and units.
//! - `volumes`: creates directories strictly below a mount point.
//! - `mailboxes`: lists the mailboxes and removes those of deleted accounts.
//! - `owners`: maps user and group names to IDs.

pub mod host;
mod mailboxes;
mod owners;
pub mod preview;
pub mod records;
pub mod settings;
mod takeover;
mod volumes;
