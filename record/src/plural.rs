//! Counts with their nouns.

use crate::evaluation::grouped;

/// `1 agent`, `1,000 agents`.
pub fn pluralize(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(count))
}
