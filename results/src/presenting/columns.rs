//! The names of the columns in a table of several runs. Tags and parameters become columns too, so
//! they cannot have these names.

/// The headings of all formats. CSV has its own for the numbers, because they include the unit.
pub(crate) const BUILT_IN_COLUMNS: &[&str] = &[
    "scenario",
    "result",
    "started",
    "verdict",
    "syncs/s",
    "errors",
    "p50",
    "p95",
    "p99",
    "notes",
    "reason",
    "syncs_per_second",
    "error_share",
    "p50_us",
    "p95_us",
    "p99_us",
];

/// Ignores case, as spreadsheets and databases do.
pub fn is_built_in_column(name: &str) -> bool {
    let mut columns = BUILT_IN_COLUMNS.iter();
    columns.any(|column| column.eq_ignore_ascii_case(name))
}
