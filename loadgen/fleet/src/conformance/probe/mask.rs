//! Decides which parts of an exchange may be printed.
//!
//! An unknown portal can send a secret in clear under any name. A string of a response is therefore shown only if it is a time
//! or its field is known to be public.

use agent_drive::secrets::{REDACTED, SecretSet, redact, redact_known};
use protocol::text::escape_controls;
use protocol::time::Timestamp;
use serde_json::Value;

use super::responses::normalize;

/// Normalized names of fields whose strings are shown.
const PUBLIC: &str = "agentid agentversion arch code days detail error id ingressmode k3sversion keyid kind message name nodeid \
                      payloadtype reason release snapshotschedule start status target templateengine timezone title type version";

/// Nothing is shown below a field whose normalized name contains one of these.
const PRIVATE: [&str; 9] = [
    "secret",
    "token",
    "password",
    "credential",
    "key",
    "sealed",
    "config",
    "options",
    "params",
];

const ITEMS_MAX: usize = 3;
const TEXT_CHARS_MAX: usize = 500;
const BODY_BYTES_MAX: usize = 3_000;

/// The secrets that a probe has seen.
#[derive(Default)]
pub(super) struct Mask {
    secrets: SecretSet,
    /// All strings that were not shown. A parser's error could quote one.
    hidden: SecretSet,
}

impl Mask {
    /// Remembers the secrets in a message, in case the portal quotes them.
    pub(super) fn add_all(&mut self, message: &Value) {
        self.collect(message, Context::Other);
    }

    /// Redacts text that the probe wrote. Its hashes, public keys and signatures stay readable.
    pub(super) fn own(&self, text: &str) -> String {
        escape_controls(&self.secrets.redact(&redact_known(text)))
    }

    /// Redacts text from the portal.
    pub(super) fn text(&self, text: &str) -> String {
        redact_and_truncate(text, &self.secrets)
    }

    /// Redacts an error message that may quote a response.
    pub(super) fn message(&self, text: &str) -> String {
        redact_and_truncate(text, &self.hidden)
    }

    /// Renders a redacted response body on one line.
    pub(super) fn body(&mut self, body: &[u8]) -> String {
        let Ok(json) = serde_json::from_slice(body) else {
            return format!("({} bytes that are not JSON)", body.len());
        };
        self.add_all(&json);
        let mut line = String::new();
        self.write(&json, Context::Other, &mut line);
        line
    }

    fn collect(&mut self, value: &Value, context: Context) {
        match value {
            Value::Object(fields) => fields
                .iter()
                .for_each(|(name, it)| self.collect(it, context.enter(name))),
            Value::Array(items) => items.iter().for_each(|it| self.collect(it, context)),
            Value::String(text) if !context.shows(text) => {
                self.hidden.extend([text.as_str()]);
                self.secrets
                    .extend((context == Context::Private).then_some(text.as_str()));
            }
            _ => {}
        }
    }

    fn write(&self, value: &Value, context: Context, line: &mut String) {
        let quoted = |text: &str| format!("\"{}\"", self.text(text).replace('"', "\\\""));
        let (brackets, entries): (_, Vec<_>) = match value {
            Value::Object(fields) => (
                ['{', '}'],
                fields.iter().map(|(name, it)| (Some(name), it)).collect(),
            ),
            Value::Array(items) => (['[', ']'], items.iter().map(|it| (None, it)).collect()),
            Value::String(text) if context.shows(text) => return line.push_str(&quoted(text)),
            Value::String(_) => return line.push_str(&quoted(REDACTED)),
            Value::Number(_) if context == Context::Private => return line.push_str(REDACTED),
            _ => return line.push_str(&value.to_string()),
        };
        line.push(brackets[0]);
        for (index, (name, value)) in entries.into_iter().enumerate() {
            line.push_str(if index > 0 { "," } else { "" });
            if line.len() > BODY_BYTES_MAX || (name.is_none() && index == ITEMS_MAX) {
                line.push('…');
                break;
            }
            line.extend(name.map(|it| quoted(it) + ":"));
            self.write(value, name.map_or(context, |it| context.enter(it)), line);
        }
        line.push(brackets[1]);
    }
}

/// The kind of field that a value is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    Public,
    Private,
    Other,
}

impl Context {
    fn enter(self, name: &str) -> Self {
        let name = normalize(name);
        match self {
            Self::Private => self,
            _ if PUBLIC.split(' ').any(|it| it == name) => Self::Public,
            _ if PRIVATE.iter().any(|it| name.contains(it)) => Self::Private,
            _ => Self::Other,
        }
    }

    fn shows(self, text: &str) -> bool {
        self == Self::Public || (self == Self::Other && text.parse::<Timestamp>().is_ok())
    }
}

/// Redacts and escapes. It truncates afterwards, so that no part of a secret remains.
fn redact_and_truncate(text: &str, secrets: &SecretSet) -> String {
    let text = &text[..text.floor_char_boundary(16 * TEXT_CHARS_MAX)];
    redact(&secrets.redact(&redact_known(text)))
        .chars()
        .take(TEXT_CHARS_MAX)
        .collect()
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
            r#"{"at":"2026-11-30T01:02:03Z","detail":"[redacted] or [redacted]\u001b[2J\u009b","generation":3,"join":"[redacted]","secretOptions":{"name":"[redacted]","pin":[redacted]}}"#
        );
        assert_eq!(
            mask.message("invalid: under an unknown name\n"),
            r"invalid: [redacted]\n"
        );
        assert_eq!(mask.body(b"token=abc"), "(9 bytes that are not JSON)");
    }

    #[test]
    fn truncates_large_body() {
        let fields: serde_json::Map<_, _> = (0..10_000)
            .map(|it| (it.to_string(), json!([1, 2, 3, 4])))
            .collect();
        let line = Mask::default().body(json!(fields).to_string().as_bytes());
        assert!(
            line.starts_with(r#"{"0":[1,2,3,…],"#) && line.len() < 3_100,
            "{line}"
        );
    }
}
