//! Performs a scenario's timeline. `agenda` decides when a step is due, `selection` which agents
//! and clusters it applies to, and `interpreter` performs it on the embedded, virtual or external
//! backend.

pub(crate) mod agenda;
pub(crate) mod interpreter;
mod ledger;
pub(crate) mod reach;
pub(crate) mod selection;
