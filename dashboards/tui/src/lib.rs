//! The terminal dashboard for live and finished runs.
//!
//! It renders one snapshot per second from the `results` crate, and restores the terminal however
//! the run ends.

mod fault;
mod fault_dialog;
mod history;
mod key;
mod labels;
mod outline;
mod paste;
mod replay;
mod screen;
pub mod screenshot;
mod terminal;
mod text;
mod theme;
mod trend;
mod views;

pub use crate::key::{Input, KeyDecoder};
pub use fault::Fault;
pub use fault_dialog::{FaultChoice, FaultPreview, FaultRequest, InjectionError};
pub use key::Key;
pub use outline::Outline;
pub use replay::Replay;
pub use screen::{Screen, UserCommand};
pub use terminal::Terminal;
pub use theme::Theme;
