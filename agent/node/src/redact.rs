//! Removes known secret values from the text of other programs.
//!
//! k3s, Helm and the API server quote values without a telltale keyword, and often escape, encode or shorten them first.
//! Each value is therefore expanded into the forms that Go programs print, and any [`FRAGMENT_BYTES`] consecutive bytes of
//! a form count as a match, in either case. A value that was hashed or otherwise transformed is not recognized.

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE};
use memchr::memmem;
use zeroize::Zeroizing;

const PLACEHOLDER: &str = "[redacted]";
/// The shortest part of a longer form that is recognized on its own.
const FRAGMENT_BYTES: usize = 8;
/// A shorter form matches only as a whole word, because it occurs inside ordinary words by chance.
const SUBSTRING_BYTES_MIN: usize = 4;
/// Go's YAML parser quotes only this much of a long value, followed by an ellipsis.
const YAML_EXCERPT_BYTES: usize = 7;

/// Replaces a fixed set of secret values. Redact a text before truncating it.
pub(crate) struct Redactor {
    /// In lower case, and never empty.
    forms: Zeroizing<Vec<Vec<u8>>>,
    hides_everything: bool,
}

impl Redactor {
    pub(crate) fn new(values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut forms = Zeroizing::new(Vec::new());
        for value in values {
            let value = value.as_ref();
            if !value.trim_ascii().is_empty() {
                forms.extend(text_forms(&String::from_utf8_lossy(value)).map(String::into_bytes));
                forms.extend(encoded_forms(value).map(String::into_bytes));
            }
        }
        forms
            .iter_mut()
            .for_each(|form| form.make_ascii_lowercase());
        forms.retain(|form| !form.is_empty());
        forms.sort_unstable();
        forms.dedup();
        Self {
            forms,
            hides_everything: false,
        }
    }

    /// For a caller that cannot read the secrets.
    pub(crate) fn everything() -> Self {
        Self {
            forms: Zeroizing::default(),
            hides_everything: true,
        }
    }

    /// Returns `text` with `[redacted]` in place of each match.
    pub(crate) fn redact(&self, text: &str) -> String {
        let is_secret = self.matches(&text.as_bytes().to_ascii_lowercase());
        let mut redacted = String::with_capacity(text.len());
        let mut was_secret = false;
        for (at, char) in text.char_indices() {
            let is_secret = is_secret[at..at + char.len_utf8()].contains(&true);
            match (is_secret, was_secret) {
                (false, _) => redacted.push(char),
                (true, false) => redacted.push_str(PLACEHOLDER),
                (true, true) => {}
            }
            was_secret = is_secret;
        }
        redacted
    }

    /// For each byte of `text`, whether it is part of a match.
    fn matches(&self, text: &[u8]) -> Vec<bool> {
        let mut is_secret = vec![self.hides_everything; text.len()];
        let mut harmless: HashSet<&[u8]> = text.windows(FRAGMENT_BYTES).collect();
        for form in self.forms.iter() {
            for fragment in form.windows(FRAGMENT_BYTES) {
                harmless.remove(fragment);
            }
            if form.len() < FRAGMENT_BYTES {
                for start in memmem::find_iter(text, form) {
                    let end = start + form.len();
                    let neighbours = [text[..start].last(), text.get(end)];
                    let is_word = !neighbours
                        .into_iter()
                        .flatten()
                        .any(u8::is_ascii_alphanumeric);
                    if is_word || form.len() >= SUBSTRING_BYTES_MIN {
                        is_secret[start..end].fill(true);
                    }
                }
            }
        }
        for (start, fragment) in text.windows(FRAGMENT_BYTES).enumerate() {
            if !harmless.contains(fragment) {
                is_secret[start..start + FRAGMENT_BYTES].fill(true);
            }
        }
        is_secret
    }
}

/// The value and each of its lines: as they are, as numbers, and quoted once or twice. A log line quotes an error that
/// has already quoted the value.
fn text_forms(value: &str) -> impl Iterator<Item = String> {
    let lines = value.lines().map(str::trim);
    let mut plain: Vec<String> = lines
        .filter(|line| line.contains(char::is_alphanumeric))
        .chain([value, value.trim()])
        .map(str::to_owned)
        .collect();
    plain.push(value.split_whitespace().collect::<Vec<_>>().join(" "));
    plain.extend(value.get(..YAML_EXCERPT_BYTES).map(|it| format!("{it}...")));
    plain.extend(number_forms(value.trim()));
    plain.sort_unstable();
    plain.dedup();
    plain.into_iter().flat_map(|text| {
        let once = [
            escape(&text, Syntax::Go),
            escape(&text, Syntax::Json),
            escape(&text, Syntax::GoJson),
            text.replace('\'', "''"),
        ];
        let twice = once.each_ref().map(|it| escape(it, Syntax::Go));
        once.into_iter().chain(twice).chain([text])
    })
}

/// How Go prints a value that YAML has read as a number.
fn number_forms(value: &str) -> Vec<String> {
    let digits = value.trim_start_matches(['+', '-']).replace('_', "");
    if !digits.starts_with(|it: char| it.is_ascii_digit() || it == '.') {
        return Vec::new();
    }
    let integers = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)]
        .into_iter()
        .filter_map(|(prefix, radix)| {
            u64::from_str_radix(digits.strip_prefix(prefix)?, radix).ok()
        });
    let mut decimals: Vec<String> = integers.map(|it| it.to_string()).collect();
    decimals.push(digits);
    let mut forms = Vec::new();
    for decimal in decimals {
        let Some(float) = decimal.parse::<f64>().ok().filter(|it| it.is_finite()) else {
            continue;
        };
        // Go gives the exponent a sign and at least two digits.
        if let Some((mantissa, exponent)) = format!("{float:e}").split_once('e')
            && let Ok(exponent) = exponent.parse::<i32>()
        {
            forms.push(format!("{mantissa}e{exponent:+03}"));
        }
        forms.extend([float.to_string(), decimal]);
    }
    forms
}

/// The value in base64, hexadecimal and URL encoding, and as a Go byte slice.
fn encoded_forms(value: &[u8]) -> impl Iterator<Item = String> {
    let each = |format: fn(u8) -> String| value.iter().copied().map(format).collect::<Vec<_>>();
    let url = each(|byte| match byte {
        b'-' | b'.' | b'_' | b'~' => char::from(byte).into(),
        _ if byte.is_ascii_alphanumeric() => char::from(byte).into(),
        _ => format!("%{byte:02x}"),
    })
    .concat();
    // Inside a longer text, such as `user:password`, the encoding depends on the value's offset.
    let embedded = (0..3).filter_map(|skipped| {
        let rest = value.get(skipped..)?;
        Some(STANDARD_NO_PAD.encode(&rest[..rest.len() / 3 * 3]))
    });
    [
        STANDARD.encode(value),
        STANDARD.encode(STANDARD.encode(value)),
        URL_SAFE.encode(value),
        url.replace("%20", "+"),
        url,
        each(|byte| format!("{byte:02x}")).concat(),
        each(|byte| format!("{byte:#x}")).join(", "),
        format!("[{}]", each(|byte| byte.to_string()).join(" ")),
    ]
    .into_iter()
    .chain(embedded)
}

#[derive(Clone, Copy, PartialEq)]
enum Syntax {
    /// The verb `%q`.
    Go,
    Json,
    /// `encoding/json`, which also escapes the special characters of HTML.
    GoJson,
}

/// The content of a string literal.
fn escape(text: &str, syntax: Syntax) -> String {
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        let code = u32::from(char);
        match (char, syntax) {
            ('"' | '\\' | '\n' | '\r' | '\t', _) => escaped.extend(char.escape_default()),
            ('\x07', Syntax::Go) => escaped.push_str("\\a"),
            ('\x0b', Syntax::Go) => escaped.push_str("\\v"),
            ('\x08', _) => escaped.push_str("\\b"),
            ('\x0c', _) => escaped.push_str("\\f"),
            (_, Syntax::Go) if char.is_ascii_control() => escaped += &format!("\\x{code:02x}"),
            ('<' | '>' | '&' | '\u{2028}' | '\u{2029}', Syntax::GoJson) => {
                escaped += &format!("\\u{code:04x}");
            }
            _ if char.is_control() => escaped += &format!("\\u{code:04x}"),
            _ => escaped.push(char),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_each_form_that_go_prints() {
        let rows = [
            ("hunter2", "hunter2"),
            ("hunter2\n", "hunter2"),
            ("hunter2", "HUNTER2"),
            ("hunter2", "aHVudGVyMg=="),
            ("hunter2", "YUhWdWRHVnlNZz09"),
            ("hunter2", "68756e74657232"),
            ("hunter2", "[104 117 110 116 101 114 50]"),
            ("hunter2", "0x68, 0x75, 0x6e, 0x74, 0x65, 0x72, 0x32"),
            ("a\"b\\c", r#"a\"b\\c"#),
            ("a\"b\\c", r#"a\\\"b\\\\c"#),
            ("a<b&c", r"a\u003cb\u0026c"),
            ("a\x01b\x07", r"a\x01b\a"),
            ("a\x01b", r"a\u0001b"),
            ("it's", "it''s"),
            ("p@ss w/d", "p%40ss+w%2Fd"),
            ("one\n  two\n", r"one\n  two\n"),
            ("one\n  two\n", "one two"),
            ("one\n  two\n", "two"),
            ("pässwörd", "pässwörd"),
            ("correct-horse-battery", "correct..."),
            ("correct-horse-battery", "horse-bat"),
            ("73914628", "7.3914628e+07"),
            ("7391462855019283746501", "7.391462855019283e+21"),
            ("0089", "89"),
            ("0755", "493"),
            ("0x1F4", "500"),
            ("12e3", "12000"),
        ];
        for (value, printed) in rows {
            let redacted =
                Redactor::new([value]).redact(&format!("got ({printed}), expected a map"));
            assert_eq!(
                redacted, "got ([redacted]), expected a map",
                "{value:?} as {printed}"
            );
        }
    }

    #[test]
    fn replaces_a_value_inside_longer_base64() {
        let redactor = Redactor::new(["correct-horse-battery"]);
        for user in ["a", "ab", "abc"] {
            let redacted =
                redactor.redact(&STANDARD.encode(format!("{user}:correct-horse-battery!")));
            let rest = redacted.replace(PLACEHOLDER, "");
            assert!(rest.len() <= 12, "{redacted}");
        }
    }

    #[test]
    fn overlapping_values_leave_no_remainder() {
        let redactor = Redactor::new(["abcde", "cdefg"]);
        assert_eq!(redactor.redact("<abcdefg>"), "<[redacted]>");
    }

    #[test]
    fn very_short_value_matches_only_as_a_word() {
        let redactor = Redactor::new(["in"]);
        assert_eq!(
            redactor.redact("invalid: \"in\""),
            "invalid: \"[redacted]\""
        );
    }

    #[test]
    fn keeps_other_text() {
        let text = "failed to validate token: secret {ü} not found, 3 times";
        let values: [&[u8]; 4] = [b"", b" \n", b"\xff\xfe\x00\xc3", b"{\n  hunter2\n}"];
        assert_eq!(Redactor::new(values).redact(text), text);
    }
}
