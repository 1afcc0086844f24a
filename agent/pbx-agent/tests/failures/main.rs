//! Silence means health: in virtual time, every failure of the agent's work reaches both the portal
//! and `status` (FAIL-8, ENR-13).
//!
//! The engine, the portal and the code behind `status` are the real ones. The node is simulated.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod every_task;
mod first_start;
mod lab;
mod lease;
mod watcher;
mod work;
