//! Keeps the HTTP exchanges that explain a failure.
//!
//! A [`Capture`] is cheap to take and contains secrets. A [`Redactor`] turns the few that are
//! needed into records without any. In a run, each metrics collector has a `Store` of recent
//! captures, and a violation refers to one by its `Source`.

mod capture;
mod error_page;
mod excerpts;
pub(crate) mod latency_limit;
mod mask;
pub(crate) mod offences;
pub(crate) mod pool;
mod public_values;
mod redactor;
mod rejection;
pub(crate) mod store;
mod validation_message;

pub use self::capture::Capture;
pub use self::error_page::error_text;
pub use self::mask::Mask;
pub use self::public_values::{Values, normalize};
pub use self::redactor::Redactor;
pub use self::rejection::RejectionMask;
pub(crate) use self::rejection::{AgentError, RejectionText};
