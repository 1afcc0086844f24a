//! Parses TOML text into a tree of values with spans, and reports syntax errors.

use toml::Spanned;
use toml::de::{DeTable, DeValue, Error};

use super::{Node, Reader};
use crate::format::validation::{Origin, PendingError, Suggestion};

/// The maximum size of a scenario file. It is ample, because the size does not grow with the number
/// of agents.
pub const BYTES_MAX: usize = 1 << 20;

/// Parses `text` and passes its tree to `read`. Duplicate keys do not prevent this, because they
/// affect nothing else. Any other syntax error does, because later errors would have wrong
/// locations.
pub(crate) fn with_tree<T>(
    text: &str,
    bytes_max: usize,
    reader: &mut Reader,
    read: impl FnOnce(&Node<'_>, &mut Reader) -> Option<T>,
) -> Option<T> {
    if text.len() > bytes_max {
        let message = format!(
            "is {} bytes long; a scenario has at most {bytes_max}",
            text.len()
        );
        reader.errors.push(PendingError::of_file(message));
        return None;
    }
    if is_blank(text) {
        reader.errors.push(PendingError::of_file(
            "is empty: a scenario needs `name`, `duration`, `population` and `expect`",
        ));
        return None;
    }
    if let Some(offset) = lone_carriage_return(text) {
        reader.errors.push(PendingError::new(
            Origin::Syntax(offset..offset + 1),
            "not TOML: a line ends in a carriage return alone; save the file with LF or CRLF line ends"
                .to_owned(),
        ));
        return None;
    }
    let (tree, errors): (Spanned<DeTable<'_>>, Vec<Error>) = DeTable::parse_recoverable(text);
    let mut only_duplicates = true;
    for error in &errors {
        only_duplicates &= is_duplicate_key(error);
        reader.errors.push(PendingError {
            origin: Origin::Syntax(error.span().unwrap_or(0..0)),
            key: String::new(),
            message: format!("not TOML: {}", error.message().trim()),
            suggestion: error
                .span()
                .and_then(|span| quoted_percentage(text, span.start)),
        });
    }
    if !only_duplicates {
        return None;
    }
    let root = DeValue::Table(tree.into_inner());
    let node = Node {
        value: &root,
        span: 0..0,
        path: String::new(),
    };
    let parsed = read(&node, reader);
    if errors.is_empty() { parsed } else { None }
}

fn lone_carriage_return(text: &str) -> Option<usize> {
    let mut offsets = text.match_indices('\r').map(|(offset, _)| offset);
    offsets.find(|offset| !text[*offset..].starts_with("\r\n"))
}

/// Suggests quotes if the value around `offset` is a percentage without them.
fn quoted_percentage(text: &str, offset: usize) -> Option<Suggestion> {
    /// Longer than any percentage, and bounds the work for each error.
    const REACH: usize = 20;
    let is_numeric = |it: &char| it.is_ascii_digit() || *it == '.';
    let (before, after) = text.split_at_checked(offset)?;
    let start = offset
        - before
            .chars()
            .rev()
            .take(REACH)
            .take_while(is_numeric)
            .count();
    let end = offset + after.chars().take(REACH).take_while(is_numeric).count();
    let is_percentage = start < end && text[end..].starts_with('%');
    is_percentage.then(|| Suggestion::Write(format!("\"{}%\", with the quotes", &text[start..end])))
}

pub(crate) fn is_duplicate_key(error: &Error) -> bool {
    error.message().contains("duplicate key")
}

/// Whether the text has only comments, whitespace and a byte order mark.
pub(crate) fn is_blank(text: &str) -> bool {
    let mut lines = text
        .trim_start_matches('\u{feff}')
        .split(['\n', '\r'])
        .map(str::trim);
    lines.all(|line| line.is_empty() || line.starts_with('#'))
}
