//! Remembers the secrets of a probe's messages, and shortens them for printing.
//!
//! An unknown portal can send a secret in clear under any name, so `evidence` decides which values
//! are shown.

use std::collections::BTreeSet;

use agent_drive::secrets::redact_known;
use fleet::evidence::{self, RejectionMask, Values};
use protocol::text::escape_controls;
use serde_json::Value;

use crate::message::Request;

const ITEMS_MAX: usize = 3;
const TEXT_CHARS_MAX: usize = 500;
const BODY_CHARS_MAX: usize = 3_000;
const ELLIPSIS: &str = "…";

/// The secrets that a probe has seen.
#[derive(Default)]
pub(super) struct Mask {
    secrets: evidence::Mask,
    /// All strings that were not shown. A parser's error could quote one.
    hidden: evidence::Mask,
}

impl Mask {
    /// Remembers the secrets in a message, in case the portal quotes them.
    pub(super) fn add_all(&mut self, message: &Value) -> Values {
        let values = Values::of_foreign(message);
        self.secrets
            .0
            .extend(values.secret.iter().map(String::as_str));
        self.hidden
            .0
            .extend(values.private.iter().map(String::as_str));
        values
    }

    /// Redacts text that the probe wrote. Its hashes, public keys and signatures stay readable.
    pub(super) fn own(&self, text: &str) -> String {
        escape_controls(&self.secrets.0.redact(&redact_known(text)))
    }

    /// Redacts text from the portal.
    pub(super) fn text(&self, text: &str) -> String {
        format!("{:.TEXT_CHARS_MAX$}", self.secrets.text(text))
    }

    /// Redacts an error message that may quote a response.
    pub(super) fn message(&self, text: &str) -> String {
        format!("{:.TEXT_CHARS_MAX$}", self.hidden.text(text))
    }

    /// The whole body of a short 4xx response. The probe prints the rest of the request anyway, so
    /// only its token is private.
    pub(super) fn rejection(&self, request: &Request, status: u16, body: &[u8]) -> Option<String> {
        let mut mask = RejectionMask::new(self.secrets.0.clone());
        let sent: Value = serde_json::from_str(&request.body).unwrap_or_default();
        if let Some(token) = sent["token"].as_str() {
            mask.hide_credential(token);
        }
        mask.body(status, body)
    }

    /// Renders a redacted response body on one line.
    pub(super) fn body(&mut self, body: &[u8]) -> String {
        let unchecked = BTreeSet::new();
        let Ok(mut json) = serde_json::from_slice(body) else {
            return self.secrets.body(body, &Values::default(), &unchecked);
        };
        let mut values = self.add_all(&json);
        shorten_lists(&mut json);
        values.public.insert(ELLIPSIS.to_owned());
        let line = self
            .secrets
            .body(json.to_string().as_bytes(), &values, &unchecked);
        match line.char_indices().nth(BODY_CHARS_MAX) {
            Some((end, _)) => format!("{}{ELLIPSIS}", &line[..end]),
            None => line,
        }
    }
}

fn shorten_lists(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(shorten_lists),
        Value::Array(items) => {
            if items.len() > ITEMS_MAX {
                items.splice(ITEMS_MAX.., [ELLIPSIS.into()]);
            }
            items.iter_mut().for_each(shorten_lists);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_public_strings_are_shown() {
        agent_drive::secrets::add("my-token");
        let mut mask = Mask::default();
        let body = json!({
            "at": "2026-11-30T01:02:03Z",
            "detail": "my-token or hunter2\u{1b}[2J\u{9b}",
            "generation": 3,
            "join": "under an unknown name",
            "secretOptions": {"name": "hunter2", "pin": 1234},
        });
        assert_eq!(
            mask.body(body.to_string().as_bytes()),
            r#"{"at":"2026-11-30T01:02:03Z","detail":"[redacted] or [redacted]\\u001b[2J\\u009b","generation":3,"join":"[redacted]","secretOptions":{"name":"[redacted]","pin":"[redacted]"}}"#
        );
        assert_eq!(
            mask.message("invalid: under an unknown name\n"),
            r"invalid: [redacted]\n"
        );
        assert_eq!(
            mask.body(b"token=abc"),
            "[redacted] (9 bytes that are not JSON)"
        );
    }

    #[test]
    fn truncates_large_body() {
        let fields: serde_json::Map<_, _> = (0..10_000)
            .map(|it| (it.to_string(), json!([1, 2, 3, 4])))
            .collect();
        let line = Mask::default().body(json!(fields).to_string().as_bytes());
        assert!(
            line.starts_with(r#"{"0":[1,2,3,"…"],"#) && line.chars().count() == BODY_CHARS_MAX + 1,
            "{line}"
        );
    }
}
