//! Items that only this workspace's crates share. Not offered to other programs.

pub use crate::base_path::{CONTROL_BASE_PATH, lacks_base_path, unknown_call_detail};
pub use crate::manager::mail::config::{DatabaseDialect, DatabaseInput, MailInput, MailView};
