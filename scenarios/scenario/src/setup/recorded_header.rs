//! The response headers that a scenario records in `requests.csv`.

use serde_json::{Value, json};

use crate::format::form::{FromToml, Located, Node, Reader, Slot};
use crate::format::validation::{Suggestion, sanitize};

const HEADERS_MAX: usize = 4;
const NAME_BYTES_MAX: usize = 64;

/// A header's name, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordedHeader(String);

impl FromToml for RecordedHeader {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let name = String::read(node, reader)?.to_ascii_lowercase();
        let is_allowed = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
        if !name.starts_with(|char: char| char.is_ascii_alphanumeric())
            || !name.chars().all(is_allowed)
            || name.len() > NAME_BYTES_MAX
        {
            let message = format!("`{}` is not the name of a header", sanitize(&name));
            let example = "only the name, such as \"x-replica\"".to_owned();
            reader.report(node, message, Some(Suggestion::Write(example)));
            return None;
        }
        Some(Self(name))
    }

    fn schema() -> Value {
        json!({ "type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$" })
    }
}

/// The names in `record_headers`. Reports repeated ones, and too many.
pub(crate) fn parse_recorded_headers(
    written: Slot<Vec<Located<RecordedHeader>>>,
    reader: &mut Reader,
) -> Option<Vec<String>> {
    let mut names = Vec::new();
    for header in written.or(Vec::new())? {
        let RecordedHeader(name) = &header.value;
        if names.contains(name) {
            reader.report_at(&header, format!("`{name}` is listed twice"), None);
            return None;
        }
        if names.len() == HEADERS_MAX {
            let message = format!("is one too many: at most {HEADERS_MAX} headers are recorded");
            reader.report_at(&header, message, None);
            return None;
        }
        names.push(name.clone());
    }
    Some(names)
}
