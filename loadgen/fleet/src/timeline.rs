//! Performs a scenario's timeline. `agenda` decides when a step is due, `selection` which agents
//! and clusters it applies to, and `interpreter` performs it on the embedded, virtual or external
//! backend.

pub mod agenda;
pub mod interpreter;
mod ledger;
pub mod reach;
pub mod selection;
