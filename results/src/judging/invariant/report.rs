//! How often a run checked an invariant, and how often it was violated.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of one invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RefereeReport")]
pub struct InvariantReport {
    /// The invariant's number.
    pub number: u8,
    /// A description of the invariant.
    pub name: String,
    /// Whether the scenario requires it. A required invariant that was never checked gives
    /// `no_data`.
    // "Owed" means required: the run cannot pass unless this invariant was checked.
    pub owed: bool,
    /// The number of checks.
    // "Judged" means evaluated, whether the check passed or not.
    pub judged: u64,
    /// The number of violations.
    // A "breach" is one failed check.
    pub breaches: u64,
    /// Examples of violations, sorted by text.
    // Each text describes one "breach". `breaches` also counts those that are not stored.
    pub broken: BTreeSet<String>,
}
