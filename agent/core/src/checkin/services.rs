//! The managed services.

pub use super::render::{DesiredFiles, RenderError};
pub use crate::deprecated::in_checkin_services::*;
#[expect(clippy::disallowed_types, reason = "released path")]
pub use crate::deprecated::services::{MANAGED, ManagedService};
