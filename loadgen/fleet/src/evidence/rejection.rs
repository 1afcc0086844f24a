//! Shows a portal's 4xx response, which explains what is wrong with a request and may quote all of
//! it.

use std::collections::BTreeSet;

use agent_drive::secrets::{is_sensitive_name, redact_start};
use redaction::{REDACTED, SecretSet};
use results::traffic::EXAMPLE_CHARS_MAX;
use serde_json::Value;

use super::error_page::{MESSAGE_BYTES_MAX, error_text, title};
use super::mask::{Mask, literal_length};
use super::{normalize, validation_message};

/// The fields that hold secrets in the protocol, although their names do not suggest it.
const SECRET_FIELDS: [&str; 3] = ["config", "options", "sealed"];
/// A shorter value would match ordinary text, so it is hidden only where it is a whole JSON value.
const QUOTED_BYTES_MIN: usize = 4;
/// A part of a shorter credential could be an ordinary word.
const FRAGMENTED_BYTES_MIN: usize = 12;

/// The normalized fields of a protocol error that only restate its code, or that an agent acts on.
const ROUTINE_FIELDS: [&str; 5] = [
    "type",
    "title",
    "portaltime",
    "release",
    "retryafterseconds",
];
/// Agents cut a message after 1,000 characters, possibly inside a secret. This stays well below.
const AGENT_MESSAGE_BYTES_MAX: usize = 512;

/// What an agent has read from an error response. It is not redacted.
#[derive(Clone, Copy)]
pub(crate) struct AgentError<'a> {
    pub(crate) status: u16,
    pub(crate) code: Option<&'a str>,
    pub(crate) message: Option<&'a str>,
}

/// A redacted error response.
pub(crate) struct RejectionText {
    /// Its message, or else its title or the start of its body.
    pub(crate) example: Option<String>,
    /// All of it, if it is short and says more than the example.
    pub(crate) whole: Option<String>,
}

/// The private values of one request, which its rejection must not show.
pub struct RejectionMask {
    pub(super) quoted: Mask,
    values: BTreeSet<String>,
    /// Validation libraries shorten the values that they quote.
    fragments: SecretSet,
    /// The request's public values that look like keys.
    pub(super) identifiers: BTreeSet<String>,
}

impl RejectionMask {
    /// `known` are secrets besides the registered ones.
    pub fn new(known: SecretSet) -> Self {
        Self {
            quoted: Mask(known),
            values: BTreeSet::new(),
            fragments: SecretSet::with_fragments(QUOTED_BYTES_MIN),
            identifiers: BTreeSet::new(),
        }
    }

    pub(super) fn hide(&mut self, value: &str) {
        if value.len() >= QUOTED_BYTES_MIN {
            self.quoted.0.insert(value);
        }
        self.values.insert(value.to_owned());
    }

    /// Also hides any part of the value, unless it is prose, such as a log.
    pub fn hide_credential(&mut self, value: &str) {
        self.hide(value);
        if value.len() >= FRAGMENTED_BYTES_MIN && !value.contains(char::is_whitespace) {
            self.fragments.insert(value);
        }
    }

    pub(super) fn describe(&self, error: AgentError<'_>, body: &[u8]) -> RejectionText {
        let text = str::from_utf8(body).unwrap_or_default().trim();
        let shown = self.body(error.status, body);
        let example = match error.message {
            Some(message) => Some(self.message(message)),
            None if text.starts_with('<') => title(text).map(|title| self.text(title)),
            None => shown.clone(),
        };

        let whole = shown.and_then(|shown| match &example {
            Some(example) if example.chars().count() <= EXAMPLE_CHARS_MAX => {
                let says_more = shown != *example && has_further_values(text, error);
                says_more.then(|| format!("{example}; response: {shown}"))
            }
            _ => Some(shown),
        });
        RejectionText {
            example: example.map(shorten),
            whole,
        }
    }

    fn message(&self, text: &str) -> String {
        self.fragments
            .redact(&redact_start(text, AGENT_MESSAGE_BYTES_MAX, &self.quoted.0))
    }

    /// The body on one line, if this is a 4xx response whose body is short JSON or a short text.
    pub fn body(&self, status: u16, body: &[u8]) -> Option<String> {
        let text = str::from_utf8(body).ok()?.trim();
        if !is_rejection(status) || text.len() > MESSAGE_BYTES_MAX {
            return None;
        }
        if serde_json::from_str::<Value>(text).is_ok() {
            return Some(self.json(text));
        }
        error_text(status, body).map(|text| self.text(text))
    }

    fn text(&self, text: &str) -> String {
        self.fragments.redact(&self.quoted.text(text))
    }

    fn validation_message(&self, text: &str) -> Option<String> {
        validation_message::redact(&self.text(text))
    }

    fn json(&self, json: &str) -> String {
        let (literals, end) = literals(json);
        // One field may repeat the secret of another. Several fields may have the same message.
        let mut repeated = SecretSet::default();
        let secrets = literals.iter().filter(|it| it.role == Role::Secret);
        repeated.extend(secrets.map(|it| it.text.as_str()).filter(|text| {
            let is_word = text.chars().all(|it| it.is_ascii_lowercase());
            let is_sentence = text.contains(' ') && text.ends_with('.');
            !is_word && !is_sentence && self.validation_message(text).as_deref() != Some(*text)
        }));

        let mut output = String::new();
        for Literal {
            before,
            source,
            text,
            role,
        } in &literals
        {
            let shown = match role {
                Role::Name => self.fragments.redact(&self.quoted.field_name(text)),
                _ if self.values.contains(text) => REDACTED.to_owned(),
                Role::Secret => self.validation_message(text).unwrap_or(REDACTED.to_owned()),
                Role::Value if self.identifiers.contains(text) => self.quoted.identifier(text),
                Role::Value => repeated.redact(&self.text(text)),
            };
            push_structure(&mut output, before);
            if shown == *text {
                output.push_str(source);
            } else {
                output.push_str(&Value::from(shown).to_string());
            }
        }
        push_structure(&mut output, end);
        output
    }
}

pub(super) fn is_rejection(status: u16) -> bool {
    (400..500).contains(&status)
}

/// Whether a body has more than the status, the code and the message that the agent has read.
fn has_further_values(body: &str, error: AgentError<'_>) -> bool {
    if serde_json::from_str::<Value>(body).is_err() {
        return true;
    }
    let status = error.status.to_string();
    let read = [Some(status.as_str()), error.code, error.message];

    let mut is_routine = false;
    for literal in literals(body).0 {
        if literal.role == Role::Name {
            is_routine = ROUTINE_FIELDS.contains(&normalize(&literal.text).as_str());
        } else if !is_routine && !read.contains(&Some(literal.text.as_str())) {
            return true;
        }
    }
    false
}

/// Marks the cut of a text that does not fit into an example.
fn shorten(text: String) -> String {
    if text.chars().count() <= EXAMPLE_CHARS_MAX {
        return text;
    }
    text.chars()
        .take(EXAMPLE_CHARS_MAX - 1)
        .chain(['…'])
        .collect()
}

/// Removes the line breaks and the indentation of formatted JSON.
fn push_structure(output: &mut String, text: &str) {
    if text.contains(char::is_control) {
        output.extend(text.split_whitespace());
    } else {
        output.push_str(text);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Name,
    /// A value at any depth in a field with a secret name.
    Secret,
    Value,
}

/// A string or a number in JSON text.
pub(super) struct Literal<'a> {
    /// The text since the previous one.
    before: &'a str,
    source: &'a str,
    pub(super) text: String,
    pub(super) role: Role,
}

/// The literals of valid JSON, and the text after the last one.
pub(super) fn literals(mut rest: &str) -> (Vec<Literal<'_>>, &str) {
    let mut literals = Vec::new();
    let mut depth = 0_usize;
    // The depth of the object whose current field has a secret name.
    let mut secret_depth = None;
    while let Some(start) = rest.find(|it: char| it == '"' || it == '-' || it.is_ascii_digit()) {
        let (before, tail) = rest.split_at(start);
        let source;
        (source, rest) = tail.split_at(literal_length(tail));
        for char in before.chars() {
            match char {
                '{' | '[' => depth += 1,
                ',' | '}' | ']' => {
                    secret_depth = secret_depth.filter(|it| *it < depth);
                    depth = depth.saturating_sub(usize::from(char != ','));
                }
                _ => {}
            }
        }

        let text = serde_json::from_str(source).unwrap_or_else(|_| source.to_owned());
        let role = if rest.trim_start().starts_with(':') {
            secret_depth = secret_depth.or(is_secret_field(&text).then_some(depth));
            Role::Name
        } else if secret_depth.is_some() {
            Role::Secret
        } else {
            Role::Value
        };
        literals.push(Literal {
            before,
            source,
            text,
            role,
        });
    }
    (literals, rest)
}

fn is_secret_field(name: &str) -> bool {
    is_sensitive_name(name)
        || is_sensitive_name(name.trim_end_matches('s'))
        || SECRET_FIELDS.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(status: u16, body: &str) -> Option<String> {
        let mut mask = RejectionMask::new(SecretSet::default());
        mask.hide("acme");
        mask.hide("r7");
        mask.hide_credential("Wq3zLm8vXc5nBt2k");
        mask.body(status, body.as_bytes())
    }

    #[test]
    fn any_short_json_is_shown_as_it_was_sent() {
        for body in [
            r#"{"tenant": ["This field is required."]}"#,
            r#"{"meta":{"rack":["A valid integer is required."]},"a":[{},null,true,-1.5e3]}"#,
            r#"[{"loc": ["body", 0], "msg": "größe \"x\" is missing"}]"#,
            r#""academe is unknown""#,
        ] {
            assert_eq!(shown(400, body).as_deref(), Some(body));
        }
        assert_eq!(
            shown(422, "{\n  \"a\": [\n    1\n  ]\n}\n").unwrap(),
            r#"{"a":[1]}"#
        );
    }

    #[test]
    fn validation_message_under_a_secret_name_is_shown() {
        for body in [
            r#"{"signing_key": ["Expected 64 hexadecimal digits."]}"#,
            r#"{"token":["Required"],"tenant":["Required"]}"#,
            r#"{"token":[{"message":"This field is required.","code":"required"}]}"#,
            r#"{"errors":{"token":["can't be blank","is too short (minimum is 12 characters)"]}}"#,
            r#"{"detail":{"api_key":"Field required"}}"#,
        ] {
            assert_eq!(shown(400, body).as_deref(), Some(body));
        }
    }

    #[test]
    fn sent_secret_is_hidden_even_if_it_reads_like_a_message() {
        let mut mask = RejectionMask::new(SecretSet::default());
        mask.hide_credential("this is not a password");
        let body = r#"{"token":["this is not a password","Invalid token this is not a password"]}"#;
        assert_eq!(
            mask.body(400, body.as_bytes()).unwrap(),
            body.replace("this is not a password", REDACTED)
        );
    }

    #[test]
    fn whole_response_is_kept_only_if_the_example_lacks_something() {
        let describe = |message, body: &str| {
            let error = AgentError {
                status: 400,
                code: Some("bad"),
                message,
            };
            let text = RejectionMask::new(SecretSet::default()).describe(error, body.as_bytes());
            (text.example.unwrap_or_default(), text.whole)
        };
        let problem =
            r#"{"type":"about:blank","title":"Bad","status":400,"code":"bad","detail":"no"}"#;
        assert_eq!(describe(Some("no"), problem), ("no".to_owned(), None));
        assert_eq!(describe(None, "[1]"), ("[1]".to_owned(), None));
        assert_eq!(describe(None, &"x ".repeat(600)), (String::new(), None));

        for (message, body) in [
            (Some("no"), r#"{"detail":"no","errors":{"rack":["blank"]}}"#),
            (None, "<title>no</title><pre>Cannot POST /enroll</pre>"),
        ] {
            let whole = format!("no; response: {body}");
            assert_eq!(describe(message, body), ("no".to_owned(), Some(whole)));
        }

        let long = "word ".repeat(190) + "end";
        let body = format!(r#"{{"detail":"{long}"}}"#);
        for message in [None, Some(long.as_str())] {
            let (example, whole) = describe(message, &body);
            assert!(example.ends_with('…') && example.chars().count() == EXAMPLE_CHARS_MAX);
            assert_eq!(whole.as_ref(), Some(&body));
        }
    }

    #[test]
    fn other_statuses_and_long_or_broken_bodies_are_not() {
        let of_length = |bytes: usize| format!(r#"{{"a":"{}"}}"#, " ".repeat(bytes - 8));
        assert!(shown(400, &of_length(1024)).is_some());
        assert_eq!(shown(400, &of_length(1025)), None);
        assert_eq!(shown(400, r#"{"password": "cut"#), None);
        for status in [200, 302, 500] {
            assert_eq!(shown(status, r#"{"a": "b"}"#), None);
        }
    }

    #[test]
    fn secrets_are_hidden_and_their_neighbours_are_not() {
        for (body, expected) in [
            (
                r#"{"a":{"apiKey":{"b":["x",7],"c":"y"},"d":"z"},"e":[{"tokens":["x"]},"z"]}"#,
                r#"{"a":{"apiKey":{"b":["*","*"],"c":"*"},"d":"z"},"e":[{"tokens":["*"]},"z"]}"#,
            ),
            (
                r#"{"password":"Hunter-2000","a":"not Hunter-2000"}"#,
                r#"{"password":"*","a":"not *"}"#,
            ),
            (
                r#"{"passphrase":"correct horse battery","a":"not correct horse battery"}"#,
                r#"{"passphrase":"*","a":"not *"}"#,
            ),
            (
                r#"{"token":["Wq3zLm8vXc5nBt2k","Invalid token Wq3zLm8vXc5nBt2k.","acme is invalid"]}"#,
                r#"{"token":["*","Invalid token *.","* is invalid"]}"#,
            ),
            (
                r#"{"errors":{"token":[{"error":"invalid","value":"hunter2"}]}}"#,
                r#"{"errors":{"token":[{"error":"invalid","value":"*"}]}}"#,
            ),
            (
                r#"{"detail":[{"loc":["body","token"],"msg":"Bad","input":"Wq3zLm8vXc5nBt2k"}]}"#,
                r#"{"detail":[{"loc":["body","token"],"msg":"Bad","input":"*"}]}"#,
            ),
            (
                r#"{"input":"r7","a":"no acme in Wq3zLm8vXc...","acme":1}"#,
                r#"{"input":"*","a":"no * in *...","*":1}"#,
            ),
            (
                r#"{"token":["Darf nicht leer sein."],"rack":["Darf nicht leer sein."]}"#,
                r#"{"token":["*"],"rack":["Darf nicht leer sein."]}"#,
            ),
            (r#"["0f3c9a71d2b84e65a9c07d1e5b3f2a48"]"#, r#"["*"]"#),
        ] {
            assert_eq!(shown(400, body).unwrap(), expected.replace('*', REDACTED));
        }
    }
}
