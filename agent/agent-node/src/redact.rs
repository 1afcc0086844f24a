//! Removes known secret values from the text of k3s, Helm and the API server.
//!
//! They quote values without a telltale keyword. [`SecretSet`] finds a value that was escaped,
//! encoded or shortened, and this module adds the ways in which Go's YAML parser changes one. A
//! value that was hashed or otherwise transformed is not recognized.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use redaction::{REDACTED, SecretSet};

/// A shorter value matches only as a whole word, because it occurs inside ordinary words by chance.
const SUBSTRING_BYTES_MIN: usize = 4;
/// Go's YAML parser quotes only this much of a long value, followed by an ellipsis.
const YAML_EXCERPT_BYTES: usize = 7;

/// Replaces a fixed set of secret values. Redact a text before truncating it.
pub(crate) struct Redactor {
    /// `None` if they are unknown.
    secrets: Option<SecretSet>,
}

impl Redactor {
    pub(crate) fn new(values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut secrets = SecretSet::with_fragments(SUBSTRING_BYTES_MIN);
        for value in values {
            let value = value.as_ref();
            if value.trim_ascii().is_empty() {
                continue;
            }
            secrets.insert_bytes(value);
            for form in yaml_forms(&String::from_utf8_lossy(value)) {
                secrets.insert(&form);
            }
            // The set looks for no value below its minimum in encoded text.
            if value.len() < SUBSTRING_BYTES_MIN {
                secrets.insert(&STANDARD.encode(value));
            }
        }
        Self {
            secrets: Some(secrets),
        }
    }

    /// For a caller that cannot read the secrets.
    pub(crate) fn everything() -> Self {
        Self { secrets: None }
    }

    /// Returns `text` with `[redacted]` in place of each match.
    pub(crate) fn redact(&self, text: &str) -> String {
        match &self.secrets {
            Some(secrets) => secrets.redact(text),
            None if text.is_empty() => String::new(),
            None => REDACTED.to_owned(),
        }
    }
}

/// The value's single lines, and the value folded into one line, as an excerpt and as a number.
fn yaml_forms(value: &str) -> Vec<String> {
    let mut forms: Vec<String> = value
        .lines()
        .filter(|line| line.contains(char::is_alphanumeric))
        .map(str::to_owned)
        .collect();
    forms.push(value.split_whitespace().collect::<Vec<_>>().join(" "));
    forms.extend(value.get(..YAML_EXCERPT_BYTES).map(|it| format!("{it}...")));
    forms.extend(number_forms(value.trim()));
    forms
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
            ("hunter2", "104 117 110 116 101 114 50"),
            ("hunter2", "0x68, 0x75, 0x6e, 0x74, 0x65, 0x72, 0x32"),
            ("471", "NDcx"),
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
            let rest = redacted.replace(REDACTED, "");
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
