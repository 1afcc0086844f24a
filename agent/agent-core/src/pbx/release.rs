//! Signed releases: checking their manifests and images, and replacing the agent's own binary. An
//! upgrade of the node's image is an operation, and belongs to `operations`.
//!
//! Of the rest of `pbx`, these modules may use only `host` and `state`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `manifest` | Manifest verification |
//! | `uki` | Whether a file is a complete kernel image |
//! | `update` | Self-update, and bans of failed versions |

pub(crate) mod manifest;
pub(crate) mod uki;
pub(super) mod update;

pub use self::manifest::{PROGRAM_BYTES_MAX, boot_entry};
pub use self::uki::{UKI_HEADER_BYTES_MAX, UkiDefect, check_uki};
