//! Items that only this workspace's crates share.
//!
//! Not offered to other programs: anything here may change in any release.

pub use crate::error_text::error_chain;
