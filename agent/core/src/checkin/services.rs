//! The managed services.

pub use super::render::{DesiredFiles, RenderError};
pub use crate::deprecated::in_checkin_services::*;
pub use crate::deprecated::services::{MANAGED, ManagedService};
