//! Renders a message's text and body with only their public values.

use std::collections::BTreeSet;

use agent_drive::secrets::{redact, redact_known, redact_start};
use protocol::text::printable;
use redaction::{REDACTED, SecretSet};
use results::traffic::RECORDED_BODY_BYTES_MAX;
use serde_json::Value;

use super::excerpts::Excerpts;
use super::public_values::Values;

/// A longer string is cut, which bounds the work for it.
pub(super) const TEXT_BYTES_MAX: usize = 2 << 10;

/// The private values of some messages, which their public text must not quote.
#[derive(Default)]
pub struct Mask(pub SecretSet);

impl Mask {
    /// Leaves words that look like keys readable.
    pub(crate) fn identifier(&self, text: &str) -> String {
        if text.len() > TEXT_BYTES_MAX {
            return self.text(text);
        }
        printable(&self.0.redact(&redact_known(text)))
    }

    /// Also hides whatever looks like a secret.
    pub fn text(&self, text: &str) -> String {
        if text.len() > TEXT_BYTES_MAX {
            return redact_start(text, TEXT_BYTES_MAX, &self.0);
        }
        redact(&self.identifier(text))
    }

    /// A body that is too long for a record is shown in parts, which include the `checked` fields.
    pub fn body(&self, body: &[u8], values: &Values, checked: &BTreeSet<String>) -> String {
        let is_json = serde_json::from_slice::<Value>(body).is_ok();
        let json = match std::str::from_utf8(body) {
            Ok(text) if is_json || text.is_empty() => text,
            _ => return format!("{REDACTED} ({} bytes that are not JSON)", body.len()),
        };
        let start = self.json(json, values, Excerpts::start_only());
        if start.len() <= RECORDED_BODY_BYTES_MAX || checked.is_empty() {
            return start;
        }
        self.json(json, values, Excerpts::around(checked))
    }

    /// Replaces values in the JSON text itself, which keeps the order of its fields and any
    /// duplicates.
    fn json(&self, mut rest: &str, values: &Values, mut output: Excerpts<'_>) -> String {
        while let Some(start) = rest.find(|c: char| c == '"' || c == '-' || c.is_ascii_digit()) {
            output.push_structure(&rest[..start]);
            if output.is_complete() {
                return output.finish();
            }
            let literal;
            (literal, rest) = rest[start..].split_at(literal_length(&rest[start..]));
            let is_name = rest.trim_start().starts_with(':');
            if is_name {
                output.enter_field(literal);
            }
            if output.is_skipping() {
                continue;
            }
            let value: Value = serde_json::from_str(literal).unwrap_or_default();
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            let shown = if is_name {
                self.field_name(&text)
            } else if values.identifiers.contains(&text) {
                self.identifier(&text)
            } else if values.public.contains(&text) {
                self.text(&text)
            } else {
                REDACTED.to_owned()
            };
            if shown == text {
                output.push(literal);
            } else {
                output.push(&Value::from(shown).to_string());
            }
        }
        output.push_structure(rest);
        output.finish()
    }

    /// A private value may be an ordinary word, so it hides only a name that equals it.
    pub(super) fn field_name(&self, name: &str) -> String {
        let is_word = name.len() <= TEXT_BYTES_MAX
            && name
                .bytes()
                .all(|it| it.is_ascii_alphabetic() || it == b'_');
        if is_word && self.0.redact(name) != REDACTED {
            redact_known(name)
        } else {
            self.text(name)
        }
    }
}

/// The length of the string or number at the start of valid JSON.
pub(super) fn literal_length(json: &str) -> usize {
    let mut is_escaped = false;
    let end = match json.strip_prefix('"') {
        Some(text) => text
            .bytes()
            .position(|byte| {
                let was_escaped = is_escaped;
                is_escaped = !was_escaped && byte == b'\\';
                !was_escaped && byte == b'"'
            })
            .map(|at| at + 2),
        None => json.find(|c: char| !c.is_ascii_digit() && !"+-.eE".contains(c)),
    };
    end.unwrap_or(json.len())
}
