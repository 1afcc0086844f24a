//! The decision logic of the mock portal and Manager, without I/O.
//!
//! A request and the current time go in; a response and the resulting state changes come out, so a
//! server can persist the changes before it responds. [`control`] is the interface for tests,
//! [`fault`] applies fault rules, and [`manager`] serves check-ins. This crate shares only
//! `protocol` with the agent.
//!
//! Start with [`Portal::respond`]. For a portal that listens on a port, use the `mock-portal` crate
//! instead.
//!
//! ```
//! use portal_core::{Body, Portal, PortalNow, RawRequest, Settings};
//! use protocol::time::Timestamp;
//!
//! let portal = Portal::new(Settings::of_seed(1));
//! let now = PortalNow { wall: Timestamp::from_unix_ms(1_796_000_000_000), monotonic_ms: 0 };
//! let unsigned = RawRequest {
//!     method: "POST",
//!     target: "/agent/v1/sync",
//!     headers: &[("content-type", b"application/json")],
//!     body: Body::Complete(b"{}"),
//! };
//! let (response, _changes) = portal.respond(&unsigned, now);
//! assert_eq!(response.code(), Some(protocol::problem::ProblemCode::BadSignature));
//! ```

mod clock;
pub mod control;
pub mod fault;
mod known_secrets;
pub mod manager;
mod portal;
mod request;
mod response;
mod snapshot;
mod state;

mod base_path;
mod checks;
mod counters;
mod documents;
mod enroll;
mod hetzner;
mod identities;
mod limiter;
mod near_miss;
mod operations;
mod releases;
mod replay;
mod seals;
mod secret;
mod sender_checks;
mod shard;

pub use crate::base_path::{CONTROL_BASE_PATH, lacks_base_path, unknown_call_detail};
pub use crate::portal::settings::{RateLimit, RateLimits, Settings};
pub use known_secrets::KnownSecrets;
pub use portal::Portal;
pub use releases::first_release;
pub use request::{Body, PortalNow, RawRequest, TypedCall};
pub use response::{Content, EncodedResponse, Explanation, NearMiss, PortalResponse, Rejection};
pub use shard::Shards;
pub use snapshot::{ShardCountMismatch, Snapshot};
pub use state::Changes;
