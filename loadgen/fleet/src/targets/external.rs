//! A portal or Manager that the user runs.
//!
//! Faults need no support from the target: `interceptor` injects them between each agent and its
//! connection. State changes use the user's control adapter.

pub(crate) mod adapter;
pub(crate) mod calls;
pub(crate) mod cancellation;
mod inspector;
pub(crate) mod interceptor;
pub(crate) mod request_ids;
