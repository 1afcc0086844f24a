//! Runs an agent's state machine against real networks, clocks and files.
//!
//! [`Driver`] is the event loop. [`HttpPortal`] and [`HttpManager`] send its requests over a [`Transport`], which keeps one
//! connection per agent and never retries. [`files`] replaces files atomically, [`meter`] records request timings, and
//! [`intercept`] lets a load test inject faults.

pub mod base_url;
pub mod client;
pub mod clock;
pub mod crash;
mod deprecated;
pub mod dns;
pub mod driver;
pub mod failure;
pub mod files;
mod header_files;
mod http2;
pub mod http_manager;
pub mod http_portal;
pub mod intercept;
mod keep_alive;
pub mod meter;
pub mod observe;
mod race;
#[doc(hidden)]
pub mod secrets;
mod tcp;
pub mod tls;
pub mod transport;
mod tunnel;
pub mod unmeasured;

pub use base_url::{BaseUrl, InvalidUrl};
pub use clock::{NodeClock, SystemClock};
pub use driver::{Driver, ExitReason, World};
pub use failure::Failure;
pub use http_manager::HttpManager;
pub use http_portal::{DialectHeaders, HttpPortal, Signer};
pub use meter::{CallRecord, Connect, Meter};
pub use observe::Observer;
pub use transport::{
    Connection, Exchange, RawResponse, Settings, TimeoutMode, Timeouts, Transport,
};

pub use crate::deprecated::in_root::*;
