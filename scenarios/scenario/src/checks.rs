//! The rules that each request or response must follow. Limits on a run's statistics belong in
//! `expect`.
//!
//! - `invariants`: the built-in invariants that a scenario requires, and whether it exercises them.
//! - `response_checks`: the user's own `[[check]]` tables.
//! - `declarations`: the `--declarations` file, which lists the checks that are expected to fail.
//!
//! This directory may use the others that define a scenario. It uses neither `evaluation` nor
//! `search`.

pub(crate) mod declarations;
pub(crate) mod invariants;
pub(crate) mod response_checks;
