//! Minimal Markdown parsing: table rows and code spans.

/// The cells of a table's row, trimmed; `None` for other lines and for the line under the header.
pub(crate) fn row(line: &str) -> Option<Vec<&str>> {
    let inner = line.trim().strip_prefix('|')?.strip_suffix('|')?;
    let cells: Vec<&str> = inner.split('|').map(str::trim).collect();
    let is_separator = cells
        .iter()
        .all(|c| !c.is_empty() && c.chars().all(|c| matches!(c, '-' | ':')));
    (!is_separator).then_some(cells)
}

/// The contents of the code spans in `text`.
pub(crate) fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rows_and_code_spans() {
        assert_eq!(row("| `a` | b, c |"), Some(vec!["`a`", "b, c"]));
        assert_eq!(row("|---|:--|"), None);
        assert_eq!(row("text | more"), None);
        assert_eq!(
            code_spans("`a`, then `b::c`").collect::<Vec<_>>(),
            ["a", "b::c"]
        );
    }
}
