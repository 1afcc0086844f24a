//! Black-box tests of the agent: its inputs, actions, wakes and stored state.
//!
//! [`world`] is a single-threaded driver with a manual clock. Each module covers the rules of one
//! sub-state machine. A test that is tagged with a rule ID must fail when that rule is disabled.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap shows the failing line of a test"
)]

mod addon;
mod document;
mod durable;
mod enroll;
mod event_delivery;
mod event_recovery;
mod leadership;
mod operation_kinds;
mod operations;
mod property;
mod responses;
mod restart;
mod rotate;
mod state_loss;
mod sync;
mod undo;
mod update;
mod upgrade;
mod world;
