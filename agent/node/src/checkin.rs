//! The host of a site under `opensource-agent`.
//!
//! - [`settings`]: what its environment says.
//! - [`records`]: what a run leaves for the next one.
//! - [`preview`]: what a run would change.
//! - [`host`]: does the engine's tasks: files, programs, units.
//! - `volumes`: makes directories below a mount, and nowhere else.
//! - `mailboxes`: finds the mailboxes, and removes those of deleted accounts.
//! - `owners`: whose files are, by name.

pub mod host;
mod mailboxes;
mod owners;
pub mod preview;
pub mod records;
pub mod settings;
mod takeover;
mod volumes;
