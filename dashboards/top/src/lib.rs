//! The terminal dashboard for live and finished runs.
//!
//! It renders one snapshot per second from the `record` crate, and restores the terminal however the run ends.

pub mod key;
pub mod look;
pub mod past;
pub mod picture;
pub mod replay;
pub mod screen;
pub mod terminal;
mod text;
mod views;

pub use key::Key;
pub use look::Look;
pub use replay::Replay;
pub use screen::{Screen, Wish};
pub use terminal::Terminal;
