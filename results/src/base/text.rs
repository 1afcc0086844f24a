//! Formats numbers and shortens texts.

use std::borrow::Cow;

/// ASCII only, so that every terminal and log can show it.
const SPARKLINE_LEVELS: [char; 8] = ['.', ':', '-', '=', '+', '*', '#', '@'];

/// Formats a count with thousands separators: `1,000,000`.
pub fn grouped(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `1 agent`, `1,000 agents`.
pub fn pluralize(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(count))
}

/// Three significant digits, without trailing zeros.
pub(crate) fn format_rounded(value: f64) -> String {
    let decimals = match value {
        _ if value >= 99.95 => 0,
        _ if value >= 9.995 => 1,
        _ if value >= 0.1 || value <= 0.0 => 2,
        // Keep two significant digits, so that a small value is not shown as zero.
        _ => (1.0 - value.log10().floor()).min(9.0) as usize,
    };
    let text = format!("{value:.decimals$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

/// Cuts a longer text after `bytes_max` bytes, and marks that with an ellipsis.
pub(crate) fn truncate(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() > bytes_max {
        format!("{}…", &text[..text.floor_char_boundary(bytes_max)]).into()
    } else {
        text.into()
    }
}

/// One character for each value, on a linear scale from zero to the largest. Zero is a space.
pub(crate) fn sparkline(values: &[u64]) -> String {
    let largest = values.iter().copied().max().unwrap_or(0);
    let level = |value: &u64| match u128::from(*value) * SPARKLINE_LEVELS.len() as u128 {
        0 => ' ',
        scaled => SPARKLINE_LEVELS[scaled.div_ceil(largest.into()) as usize - 1],
    };
    values.iter().map(level).collect()
}
