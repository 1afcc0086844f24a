//! A portal or Manager that the user runs.
//!
//! Faults need no support from the target: `interceptor` injects them between each agent and its
//! connection. State changes use the user's control adapter.

pub mod adapter;
pub mod calls;
pub(crate) mod cancellation;
pub(crate) mod clusters;
mod error;
mod inspector;
pub(crate) mod interceptor;
pub mod ownership;
pub mod request_ids;
