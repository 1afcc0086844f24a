//! The names of the invariants, which scenarios accept in `invariants` and summaries print.

/// The names in order of their numbers, starting at 1.
pub const NAMES: [&str; 13] = [
    "steps-recorded",
    "destructive-once",
    "one-operation",
    "retry-limit",
    "stop-when-rejected",
    "pacing",
    "verified-manifests",
    "restart-window",
    "no-secret-leak",
    "convergence",
    "results-delivered",
    "unique-signatures",
    "single-leader",
];

/// The names of the other invariants, whose numbers follow those of [`NAMES`]. A scenario cannot require them.
const OTHER_NAMES: [&str; 12] = [
    "document-content",
    "generation-order",
    "operation-content",
    "acknowledged-stored",
    "valid-requests",
    "secret-owners",
    "revocation",
    "k3s-survives",
    "operation-queue",
    "no-flood",
    "one-cluster",
    "working-data",
];

/// The number of `no-flood`.
#[doc(hidden)]
pub const FLOOD: u8 = 23;

/// The start of a note about content that a run could not check.
pub const UNCHECKED: &str = "unchecked: ";

/// The name of an invariant.
pub fn name(number: u8) -> &'static str {
    NAMES
        .iter()
        .chain(&OTHER_NAMES)
        .nth(usize::from(number).wrapping_sub(1))
        .unwrap_or(&"unknown")
}

/// Whether the invariant is about the portal's content, and not about an agent.
#[doc(hidden)]
pub const fn is_about_portal(number: u8) -> bool {
    matches!(number, 14..=17 | 19 | 20 | 22)
}

/// Whether the invariant compares durations, so that a late generator can violate it.
pub const fn checks_durations(number: u8) -> bool {
    number == 13
}
