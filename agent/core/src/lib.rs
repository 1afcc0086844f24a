//! The decision logic of both agents, as state machines without I/O, clocks or randomness of their own.
//!
//! A driver passes inputs and the time to a [`machine::Machine`] and performs the actions it returns, through the traits in
//! [`port`]. The same engines run on a node, in a load test and in virtual time. [`pbx`] implements the portal protocol and
//! [`checkin`] the Manager protocol. [`journal`] ensures that a step is stored before it runs, [`limits`] holds the timing
//! constants, and [`log_event`] the log events.
//!
//! Rule IDs such as ANS-8 are defined in `docs/rules.md`.

pub mod backoff;
pub mod checkin;
#[expect(clippy::disallowed_types, reason = "defines the facades")]
mod deprecated;
mod effect;
#[doc(hidden)]
pub mod internal;
pub mod journal;
pub mod limits;
pub mod log_event;
pub mod machine;
pub mod pbx;
pub mod port;
mod reason;
pub mod seed;
mod severity;
mod successor;
pub mod time;
mod work;

pub use crate::deprecated::in_root::*;
