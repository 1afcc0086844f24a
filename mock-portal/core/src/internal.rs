//! Items that only this workspace's crates share. Not offered to other programs.

pub use crate::manager::mail::config::{DatabaseDialect, DatabaseInput, MailInput, MailView};
