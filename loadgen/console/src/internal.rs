//! The successors of the released option structs. Other programs must not use them.

pub use crate::options::connection::{ClientArgs, ConnectionArgs};
pub use crate::options::live::LiveArgs;
pub use crate::options::output::OutputArgs;
pub use crate::options::processes::{PreflightArgs, ProcessArgs};
pub use crate::options::scenario::{DeclarationsArgs, PaceArgs, ScenarioArgs};
pub use crate::options::target::{ControlArgs, DialectArgs, TargetArgs};
pub use crate::result_directory::{DirectoryError, reserve_out};
pub use crate::tags::parse_tags;
