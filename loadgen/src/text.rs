//! Formatting that several commands share.

pub(crate) use fleet::internal::quoted;
use record::evaluation::grouped;

pub(crate) fn pluralize(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(count))
}
