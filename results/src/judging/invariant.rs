//! The names of the invariants, which scenarios accept in `invariants` and summaries print.

pub(crate) mod report;
pub(crate) mod table;

pub use self::report::InvariantReport;
pub use self::table::{Definition, Invariant, Precondition, Scope};

/// The names of invariants 1 to 13. [`name`] also knows the others.
pub const NAMES: [&str; 13] = {
    let mut first = [""; 13];
    let mut index = 0;
    while index < first.len() {
        let invariant = Invariant::ALL[index];
        first[index] = invariant.name();
        index += 1;
    }
    first
};

/// The number of `no-flood`.
pub const FLOOD: u8 = Invariant::NoFlood.number();

/// The start of a note about content that a run could not check.
pub const UNCHECKED: &str = "unchecked: ";

/// The name of an invariant.
pub fn name(number: u8) -> &'static str {
    Invariant::from_number(number).map_or("unknown", Invariant::name)
}

/// Whether the invariant is about the portal's content, and not about an agent.
pub const fn is_about_portal(number: u8) -> bool {
    match Invariant::from_number(number) {
        Some(invariant) => matches!(invariant.definition().scope, Scope::Portal),
        None => false,
    }
}

/// Whether the invariant compares durations, so that a late generator can violate it.
pub const fn checks_durations(number: u8) -> bool {
    number == Invariant::SingleLeader.number()
}
