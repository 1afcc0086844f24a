//! Keeps the HTTP exchanges that explain a failure.
//!
//! A [`Capture`] is cheap to take and contains secrets. A [`Redactor`] turns the few that are
//! needed into records without any. In a run, each metrics collector has a [`Store`] of recent
//! captures, and a violation refers to one by its [`Source`].

mod capture;
mod error_page;
mod excerpts;
mod latency_limit;
mod mask;
mod offences;
mod pool;
mod public_values;
mod redactor;
mod rejection;
pub(crate) mod store;
mod validation_message;

pub use self::capture::Capture;
pub use self::error_page::error_text;
pub use self::latency_limit::LatencyLimit;
pub use self::mask::Mask;
pub use self::offences::{Offences, Source};
pub use self::pool::build_pool;
pub use self::public_values::{Values, normalize};
pub use self::redactor::Redactor;
pub use self::rejection::RejectionMask;
pub(crate) use self::rejection::{AgentError, RejectionText};
pub use self::store::{Recording, StoredCapture};
