//! The state that is persisted, or that several sub-state machines share. State that only one of
//! them needs in memory belongs to that machine.
//!
//! Of the rest of `pbx`, these modules may use only `host` and the data types of `addon::observed`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`durable`] | The persisted state and its schema version |
//! | [`shared`] | The settings, journal, log events and time that every sub-state machine is given |
//! | [`duty`] | The recurring work whose repeated failure is reported |

pub mod durable;
pub(crate) mod duty;
pub(super) mod shared;
