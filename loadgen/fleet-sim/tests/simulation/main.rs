//! Black-box tests of fleets in virtual time: recovery from faults, and reproducibility.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod addons;
mod herd;
mod lab;
mod leaders;
mod mixed;
mod property;
mod seeds;
mod update;
mod upgrade;
