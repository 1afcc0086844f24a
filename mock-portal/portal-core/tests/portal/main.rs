//! Tests of the portal state machine through its public API.

#![expect(
    clippy::unwrap_used,
    reason = "in tests, a panic points to the failing line"
)]

mod control;
mod dialect_requests;
mod documents;
mod enrollment;
mod faults;
mod lab;
mod operations;
mod order;
mod rotation;
mod signing;
mod state;
