//! The parts of a scenario that a run cannot test, so that it does not pass without testing them.
//!
//! - `skip`: the parts that an external target or agent processes cannot support.
//! - `unused_settings` and `clock_jumps`: the settings and clock faults that have no effect.
//! - `obstacles`: all reasons, known before the start, why a run cannot pass.
//!
//! This directory only finds the reasons, and `evaluation` turns them into a verdict. It may use
//! the other directories that define a scenario, but neither `evaluation` nor `search`.

pub(crate) mod clock_jumps;
pub(crate) mod obstacles;
pub(crate) mod skip;
pub(crate) mod unused_settings;
