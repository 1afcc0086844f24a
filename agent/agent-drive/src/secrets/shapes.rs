//! Recognizes unregistered secrets in a message by their shape, in linear time.

use std::ops::Range;

use super::identifiers::{is_identifier, is_resource_name};
use super::recognize::{is_key_char, is_opaque, is_sensitive_name, settings};

/// The places that look like a key, or like `password=VALUE` or `"password": "VALUE"`.
///
/// `is_secret` recognizes the known secrets, which are never taken for identifiers.
pub(super) fn find(text: &str, is_secret: &dyn Fn(&str) -> bool) -> Vec<Range<usize>> {
    let mut found = keys(text, is_secret);
    let mut unquoted_end = 0;
    for (name, at) in settings(text, '=') {
        if !is_sensitive_name(name) {
            continue;
        }
        if let Some(value) = quoted_value(text, at) {
            found.push(value);
        } else if at >= unquoted_end {
            // A value inside the previous one ends with it, so no text is read twice.
            let length = text[at..].find(|it: char| it.is_whitespace() || "&;,<\"'".contains(it));
            unquoted_end = length.map_or(text.len(), |length| at + length);
            found.push(at..unquoted_end);
        }
    }
    let fields = settings(text, ':')
        .filter(|(name, at)| text[..at - 1].ends_with(['"', '\'']) && is_sensitive_name(name));
    found.extend(fields.filter_map(|(_, at)| quoted_value(text, at)));
    found.retain(|it| !it.is_empty());
    found
}

/// The rest of a URL with which `text` ends. Without its `@`, a password cannot be told from a
/// port.
pub(super) fn unfinished_url(text: &str) -> Option<Range<usize>> {
    let (_, rest) = text.rsplit_once("://")?;
    (!rest.contains(char::is_whitespace)).then(|| text.len() - rest.len()..text.len())
}

fn keys(text: &str, is_secret: &dyn Fn(&str) -> bool) -> Vec<Range<usize>> {
    let range_of = |part: &str| {
        let start = part.as_ptr().addr() - text.as_ptr().addr();
        start..start + part.len()
    };
    let mut found = Vec::new();
    for word in text.split(|it| !is_key_char(it)) {
        // A key in base64 may have slashes, so the text between two identifiers is also tested as a
        // whole.
        let mut rest = range_of(word);
        for part in word.split('/').filter(|it| is_opaque(it)) {
            let range = range_of(part);
            if is_identifier(&text[..range.start], part, is_secret) {
                found.push(rest.start..range.start);
                rest.start = range.end;
            } else {
                found.push(range);
            }
        }
        let before = &text[..rest.start];
        let tail = &text[rest.clone()];
        if is_opaque(tail) && !(is_resource_name(tail) && is_identifier(before, tail, is_secret)) {
            found.push(rest);
        }
    }
    found.retain(|it| is_opaque(&text[it.clone()]));
    found
}

/// The content of the string that follows `at`. Without a closing quote, it is the rest of the
/// text.
fn quoted_value(text: &str, at: usize) -> Option<Range<usize>> {
    let rest = text[at..].trim_start();
    let quote = rest.chars().next().filter(|it| matches!(it, '"' | '\''))?;
    let start = text.len() - rest.len() + 1;
    let length = text[start..].find(quote);
    Some(start..length.map_or(text.len(), |length| start + length))
}
