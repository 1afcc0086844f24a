//! Removes secrets from diffs and from the error output of programs.
//!
//! The agent knows its own secrets by value. A file that it is about to replace may have others,
//! such as a former API key, so lines of such a file are also judged by its mode and their words.

use std::collections::BTreeSet;

use protocol::checkin::snapshot::RawSnapshot;
use redaction::{SecretSet, has_secret_word};
use serde::Deserialize;
use serde_json::Value;

/// The mode bit that lets every user read a file.
pub(super) const WORLD_READABLE: u32 = 0o004;
const HIDDEN: &str = "(not shown)";
/// Replacing a shorter text would garble messages.
const SECRET_BYTES_MIN: usize = 4;
/// The snapshot fields that have secrets.
const SECRET_FIELDS: [&str; 3] = ["password", "privateKey", "secret"];
/// The length from which a word of letters and digits looks like a key.
const OPAQUE_BYTES_MIN: usize = 32;

/// The secrets that are known by value.
#[derive(Clone)]
pub(super) struct Secrets(SecretSet);

impl Default for Secrets {
    fn default() -> Self {
        Self(SecretSet::new(SECRET_BYTES_MIN))
    }
}

impl Secrets {
    pub(super) fn add(&mut self, secret: &str) {
        self.0.extend(secret.lines());
    }

    pub(super) fn add_snapshot(&mut self, snapshot: &RawSnapshot) {
        #[derive(Deserialize)]
        struct MailSection {
            mail: Value,
        }
        if let Ok(MailSection { mail }) = serde_json::from_str(snapshot.as_str()) {
            self.add_fields(&mail);
        }
    }

    fn add_fields(&mut self, value: &Value) {
        for item in value.as_array().into_iter().flatten() {
            self.add_fields(item);
        }
        for (name, field) in value.as_object().into_iter().flatten() {
            match field.as_str() {
                Some(text) if SECRET_FIELDS.contains(&name.as_str()) => self.add(text),
                _ => self.add_fields(field),
            }
        }
    }

    pub(super) fn redact(&self, text: &str) -> String {
        self.0.replace(text, HIDDEN)
    }

    /// The old side of a diff, with one placeholder for each run of lines that may have a secret.
    /// `new` is public. Of a file that is not world-readable, only the lines that `new` has too and
    /// nginx's names and ports are shown.
    pub(super) fn redact_old_file(&self, old: &str, is_world_readable: bool, new: &str) -> String {
        let public: BTreeSet<&str> = new.lines().map(str::trim).collect();
        let mut redacted = String::new();
        let mut is_hiding = false;
        let mut hidden_indent = None;
        for line in old.split_inclusive('\n') {
            // A value continues on blank, comment and further indented lines.
            let text = line.trim();
            let indent = line.len() - line.trim_start().len();
            let is_blank = text.is_empty() || text.starts_with('#');
            hidden_indent.take_if(|first| !is_blank && indent <= *first);
            let is_suspect = self.may_have_secret(text);
            let is_shown = public.contains(text)
                || (!is_suspect
                    && hidden_indent.is_none()
                    && (is_world_readable || is_name_or_port(text)));
            if is_suspect && !is_blank {
                hidden_indent.get_or_insert(indent);
            }
            if is_shown {
                redacted += line;
            } else if !is_hiding {
                redacted += &format!("{HIDDEN}\n");
            }
            is_hiding = !is_shown;
        }
        redacted
    }

    fn may_have_secret(&self, line: &str) -> bool {
        let has_login = |word: &str| {
            word.rsplit_once('@')
                .is_some_and(|(login, _)| login.contains(':'))
        };
        let is_opaque = |word: &str| {
            word.len() >= OPAQUE_BYTES_MIN && word.contains(|c: char| c.is_ascii_digit())
        };
        let mut words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"+/_-".contains(c));
        !self.0.find(line).is_empty()
            || has_secret_word(line)
            || line.split_whitespace().any(has_login)
            || words.any(is_opaque)
    }
}

fn is_name_or_port(line: &str) -> bool {
    let directive = line.strip_suffix(';').filter(|it| !it.contains([';', '#']));
    directive.is_some_and(|it| it.starts_with("server_name ") || it.starts_with("listen "))
}

#[cfg(test)]
mod tests {
    use serde_json::value::RawValue;

    use super::*;

    #[test]
    fn private_file_shows_only_public_lines_and_names() {
        let old =
            "http {\n  set $a canary;\n  listen 80; set $b canary;\n  server_name a.example;\n}\n";
        assert_eq!(
            Secrets::default().redact_old_file(old, false, "http {\n}\n"),
            "http {\n(not shown)\n  server_name a.example;\n}\n"
        );
    }

    #[test]
    fn world_readable_file_hides_likely_secrets() {
        let mut secrets = Secrets::default();
        let snapshot = r#"{"mail": {"relayhost": {"password": "canary"}, "dkim": [{"privateKey": "first\nsecond"}]}}"#;
        let snapshot = RawValue::from_string(snapshot.to_owned()).unwrap();
        secrets.add_snapshot(&RawSnapshot::new(snapshot).unwrap());
        assert_eq!(secrets.redact("bad second"), "bad (not shown)");
        for secret in [
            "js_var $osaas_api_key \"former\";",
            "smtp_sasl_password_maps =\n# the relay\n  static:site:former",
            "proxy_pass https://me:former@example.com;",
            "set $a 0123456789abcdefghijklmnopqrstuvwxyzABCDEFG;",
            "relayhost = canary",
        ] {
            assert_eq!(
                secrets.redact_old_file(&format!("a = 1\n{secret}\nb = 2\n"), true, ""),
                "a = 1\n(not shown)\nb = 2\n"
            );
        }
    }
}
