//! Strict JSON parsing in two steps: syntax, then shape. SIGN-6 checks the protocol version between
//! them.
//!
//! [`scan`] checks the syntax (KEY-2): UTF-8 without a byte order mark, no trailing data, no
//! duplicate fields (even unknown ones) and at most 32 levels of nesting. It returns a [`Json`],
//! which the shape step requires. serde_json alone would accept the last of two duplicate fields,
//! or an array in place of an object. This module rejects both.

mod scan;
mod shape;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use scan::Syntax;
pub use scan::{Json, scan};

/// A JSON syntax or shape error.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum JsonError {
    /// The input violates the syntax rules of KEY-2.
    #[error("{0}")]
    Syntax(#[from] Syntax),
    /// The input is valid JSON but does not match the expected type.
    #[error("{}: {why}", DisplayPath(path))]
    Shape {
        /// The field's path, such as `addons[0].name`. Empty for the top-level value.
        path: String,
        /// A description of the error. It omits values of the wrong type, because they may be
        /// secrets.
        why: String,
    },
}

/// Runs both steps, with the same result as [`scan`] followed by [`Json::read`]. Valid input
/// without unknown fields is parsed in a single pass.
pub fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, JsonError> {
    let single_pass = std::str::from_utf8(bytes)
        .ok()
        .and_then(shape::read_single_pass);
    match single_pass {
        Some((value, true)) => Ok(value),
        Some((value, false)) => scan(bytes).map(|_| value).map_err(JsonError::from),
        None => scan(bytes)?.read(),
    }
}

impl<'a> Json<'a> {
    /// Runs the shape step, which checks types and required fields at every level. An array is not
    /// accepted as an object.
    pub fn read<T: Deserialize<'a>>(&self) -> Result<T, JsonError> {
        shape::read(self.as_str())
    }

    /// Whether the top-level `protocol` field is an integer below `lowest`, which results in 426
    /// `protocol_too_old`. SIGN-6 places this check between syntax and shape. The shape step
    /// rejects a version that is missing, mistyped or too high.
    pub fn protocol_below(&self, lowest: u32) -> bool {
        shape::outer_number(self.as_str(), "protocol")
            .is_some_and(|protocol| protocol < i128::from(lowest))
    }
}

/// Returns the offset of each `\u0000` escape. Valid JSON cannot contain U+0000 in any other form.
pub fn nuls(json: &[u8]) -> impl Iterator<Item = usize> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        loop {
            let escape = offset + memchr::memchr(b'\\', json.get(offset..)?)?;
            offset = escape + 2; // the escaped character may itself be a backslash
            if json[escape..].starts_with(br"\u0000") {
                return Some(escape);
            }
        }
    })
}

/// Unparsed JSON text, retained for later parsing. Cloning is cheap, and equality is byte for byte.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct RawJson(#[schemars(with = "Arc<RawValue>")] Arc<Shared>);

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Shared {
    text: Box<RawValue>,
    #[serde(skip)]
    untranslatable: Option<Box<Untranslatable>>,
}

/// A part of a response that does not fit the dialect.
#[derive(PartialEq, Eq)]
struct Untranslatable {
    error: JsonError,
    /// The fields that could be translated.
    rest: RawJson,
}

impl RawJson {
    /// Serializes a wire type.
    pub fn of<T: Serialize>(value: &T) -> Self {
        serde_json::value::to_raw_value(value)
            .map(Self::from)
            .expect("wire types always serialize")
    }

    /// Whether both values share the same allocation.
    pub fn is_same_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Records that the value does not fit the dialect, and replaces its text.
    pub(crate) fn reject(&mut self, error: JsonError, placeholder: &serde_json::Value) {
        let rest = self.clone();
        self.0 = Arc::new(Shared {
            text: Self::of(placeholder).0.text.clone(),
            untranslatable: Some(Box::new(Untranslatable { error, rest })),
        });
    }

    /// The text as it was translated, and the error if it is incomplete.
    pub(crate) fn translation(&self) -> (&RawValue, Result<(), JsonError>) {
        match &self.0.untranslatable {
            None => (&self.0.text, Ok(())),
            Some(part) => (&part.rest, Err(part.error.clone())),
        }
    }
}

impl From<Box<RawValue>> for RawJson {
    fn from(text: Box<RawValue>) -> Self {
        Self(Arc::new(Shared {
            text,
            untranslatable: None,
        }))
    }
}

impl Deref for RawJson {
    type Target = RawValue;

    fn deref(&self) -> &RawValue {
        &self.0.text
    }
}

impl PartialEq for RawJson {
    fn eq(&self, other: &Self) -> bool {
        self.is_same_as(other)
            || (self.get() == other.get() && self.0.untranslatable == other.0.untranslatable)
    }
}

impl Eq for RawJson {}

impl Hash for RawJson {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.get().hash(state);
    }
}

impl fmt::Debug for RawJson {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.text.fmt(formatter)
    }
}

/// Formats a field path for an error message.
struct DisplayPath<'a>(&'a str);

impl fmt::Display for DisplayPath<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.0.is_empty() {
            "the top-level value"
        } else {
            self.0
        })
    }
}

/// Appends `.name` to a path, or `name` if the path is empty.
pub(crate) fn push_field(path: &mut String, name: &str) {
    if !path.is_empty() {
        path.push('.');
    }
    path.push_str(crate::id::truncate_for_error(name));
}

/// Appends `[index]` to a path.
pub(crate) fn push_index(path: &mut String, index: usize) {
    use fmt::Write as _;
    write!(path, "[{index}]").expect("writing to a String cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::scan::SyntaxFault;
    use proptest::prelude::*;
    use serde::Deserialize;
    use serde_json::Value;
    use serde_json::value::RawValue;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Outer {
        inner: Option<Inner>,
        #[serde(default)]
        list: Vec<Inner>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Inner {
        number: u64,
        text: String,
    }

    #[test]
    fn enforces_syntax_rules_key_2() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let large_object = |last: &str| {
            let names: Vec<_> = (0..40).map(|n| format!("\"n{n}\":{n}")).collect();
            format!("{{{},{last}}}", names.join(","))
        };
        for (text, fault) in [
            ("{}", None),
            (" [1, -0, 0.5, 1e9, 1E+9, 1e-9] ", None),
            (r#"{"a":{"a":[{"a":1},{"a":2}]},"b":null}"#, None),
            (r#""\ud83d\ude00 \/\b\f\n\r\t\"\\""#, None),
            (nested(32).as_str(), None),
            (large_object(r#""x":1"#).as_str(), None),
            ("\u{feff}{}", Some(SyntaxFault::ByteOrderMark)),
            ("", Some(SyntaxFault::Ended)),
            ("{} {}", Some(SyntaxFault::Trailing)),
            ("{}\0", Some(SyntaxFault::Trailing)),
            (nested(33).as_str(), Some(SyntaxFault::TooDeep)),
            (r#"{"a":1,"a":1}"#, Some(SyntaxFault::Doubled("a".into()))),
            (
                r#"{"a":1,"\u0061":1}"#,
                Some(SyntaxFault::Doubled("a".into())),
            ),
            (
                r#"[{"x":{"b":1,"b":2}}]"#,
                Some(SyntaxFault::Doubled("b".into())),
            ),
            (
                large_object(r#""n17":1"#).as_str(),
                Some(SyntaxFault::Doubled("n17".into())),
            ),
            (r#"{"a":1,}"#, Some(SyntaxFault::Expected("a field name"))),
            ("[1,]", Some(SyntaxFault::Expected("a value"))),
            ("[1 2]", Some(SyntaxFault::Expected("a comma or ]"))),
            (r#"{"a" 1}"#, Some(SyntaxFault::Expected("a colon"))),
            (r#"{'a':1}"#, Some(SyntaxFault::Expected("a field name"))),
            ("NaN", Some(SyntaxFault::Expected("a value"))),
            ("nul", Some(SyntaxFault::Expected("true, false or null"))),
            ("01", Some(SyntaxFault::Trailing)),
            ("+1", Some(SyntaxFault::Expected("a value"))),
            ("1.", Some(SyntaxFault::Ended)),
            ("[1.]", Some(SyntaxFault::Expected("a digit"))),
            ("[.5]", Some(SyntaxFault::Expected("a value"))),
            ("[1e]", Some(SyntaxFault::Expected("a digit"))),
            (r#""\x""#, Some(SyntaxFault::Expected("a JSON escape"))),
            (
                r#""\ud800""#,
                Some(SyntaxFault::Expected("a whole surrogate pair")),
            ),
            (
                r#""\ud800\u0061""#,
                Some(SyntaxFault::Expected("a whole surrogate pair")),
            ),
            (
                r#""\u12g4""#,
                Some(SyntaxFault::Expected("four hex digits after \\u")),
            ),
            (
                "\"a\nb\"",
                Some(SyntaxFault::Expected("an escaped control character")),
            ),
            ("\"a", Some(SyntaxFault::Ended)),
            ("// no\n1", Some(SyntaxFault::Expected("a value"))),
        ] {
            assert_eq!(
                scan(text.as_bytes()).err().map(|syntax| syntax.fault),
                fault,
                "{text}"
            );
        }
        assert_eq!(
            scan(b"\"\xff\"").err().map(|syntax| syntax.fault),
            Some(SyntaxFault::NotUtf8)
        );
    }

    #[test]
    fn finds_special_string_bytes_at_every_offset() {
        for length in 0..40 {
            for filler in ['x', ' ', '\u{7f}', '\u{80}', 'ÿ', '!', '#', '[', ']'] {
                let run: String = std::iter::repeat_n(filler, length).collect();
                for (text, fault) in [
                    (format!("\"{run}\""), None),
                    (format!("\"{run}\\n{run}\""), None),
                    (format!("\"{run}\"\""), Some(SyntaxFault::Trailing)),
                    (format!("\"{run}"), Some(SyntaxFault::Ended)),
                    (
                        format!("\"{run}\u{1f}\""),
                        Some(SyntaxFault::Expected("an escaped control character")),
                    ),
                    (
                        format!("\"{run}\0{run}\""),
                        Some(SyntaxFault::Expected("an escaped control character")),
                    ),
                ] {
                    assert_eq!(
                        scan(text.as_bytes()).err().map(|syntax| syntax.fault),
                        fault,
                        "{text:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn syntax_error_has_position() {
        let syntax = scan(b"{\n  \"a\": 1,\n  \"b\": ?\n}").unwrap_err();
        assert_eq!((syntax.line, syntax.column, syntax.offset), (3, 8, 19));
        assert_eq!(syntax.to_string(), "line 3, column 8: expected a value");
    }

    #[test]
    fn shape_rejects_arrays_for_objects_key_2() {
        let shape = |path: &str, reason: &str| JsonError::Shape {
            path: path.into(),
            why: reason.into(),
        };
        for (text, expected) in [
            (r#"{"inner":{"number":1,"text":"x","unknown":[1]}}"#, None),
            (r#"{"inner":null}"#, None),
            ("{}", None),
            (
                r#"[{"number":1,"text":"x"}]"#,
                Some(shape("", "invalid type: sequence, expected struct Outer")),
            ),
            (
                r#"{"inner":[1,"x"]}"#,
                Some(shape(
                    "inner",
                    "invalid type: sequence, expected struct Inner",
                )),
            ),
            (
                r#"{"list":[{"number":1,"text":"x"},[1,"x"]]}"#,
                Some(shape(
                    "list[1]",
                    "invalid type: sequence, expected struct Inner",
                )),
            ),
            (
                r#"{"list":[{"number":1}]}"#,
                Some(shape("list[0]", "missing field `text`")),
            ),
            (
                r#"{"list":[{"number":1.0,"text":"x"}]}"#,
                Some(shape(
                    "list[0].number",
                    "invalid type: floating point `1.0`, expected u64",
                )),
            ),
            (
                r#"{"list":[{"number":"geheim, expected ","text":"x"}]}"#,
                Some(shape(
                    "list[0].number",
                    "invalid type: string, expected u64",
                )),
            ),
        ] {
            assert_eq!(parse::<Outer>(text.as_bytes()).err(), expected, "{text}");
        }
    }

    #[test]
    fn detects_old_protocol_before_shape_sign_6() {
        for (text, expected) in [
            (r#"{"protocol":0}"#, true),
            (r#"{"x":{"protocol":1},"protocol":0,"y":1}"#, true),
            (r#"{"protocol":-5}"#, true),
            (
                r#"{"protocol":-99999999999999999999999999999999999999999999}"#,
                true,
            ),
            (r#"{"proto\u0063ol":0}"#, true),
            (r#"{"protocol":1}"#, false),
            (r#"{"protocol":2}"#, false),
            (
                r#"{"protocol":99999999999999999999999999999999999999999999}"#,
                false,
            ),
            (r#"{"protocol":0.5}"#, false),
            (r#"{"protocol":"0"}"#, false),
            (r#"{"protocol":null}"#, false),
            (r#"{"x":{"protocol":0}}"#, false),
            ("{}", false),
            (r#"[{"protocol":0}]"#, false),
            ("0", false),
        ] {
            assert_eq!(
                scan(text.as_bytes()).unwrap().protocol_below(1),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn raw_text_is_preserved() {
        #[derive(Deserialize)]
        struct Envelope {
            raw: Box<RawValue>,
        }
        let envelope: Envelope = parse(br#"{"raw": { "b" : [1,  2] } }"#).unwrap();
        assert_eq!(envelope.raw.get(), r#"{ "b" : [1,  2] }"#);
    }

    /// Generates JSON without duplicate fields and with at most 32 levels.
    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            any::<String>().prop_map(Value::from),
        ];
        leaf.prop_recursive(5, 64, 24, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..24).prop_map(Value::from),
                proptest::collection::btree_map(any::<String>(), inner, 0..24)
                    .prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn accepts_valid_json(value in any_json(), pretty in any::<bool>()) {
            let text = if pretty { serde_json::to_string_pretty(&value) } else { serde_json::to_string(&value) }.unwrap();
            prop_assert_eq!(scan(text.as_bytes()).map(|json| json.as_str().to_owned()), Ok(text.clone()));
            prop_assert_eq!(parse::<Value>(text.as_bytes()), Ok(serde_json::from_str(&text).unwrap()));
        }

        /// After one byte is corrupted, both parsers must agree, except for the additional rules of
        /// KEY-2.
        #[test]
        fn agrees_with_serde_json_on_corrupted_input(
            value in any_json(),
            index in any::<proptest::sample::Index>(),
            byte in proptest::sample::select(&b"{}[]\",:\\u0-.eE+tn \x00\xff"[..]),
        ) {
            let mut bytes = serde_json::to_vec(&value).unwrap();
            let index = index.index(bytes.len());
            bytes[index] = byte;
            let ours = scan(&bytes);
            let theirs = serde_json::from_slice::<Value>(&bytes);
            match ours {
                Ok(_) => {
                    // A number outside the range of f64 is still valid syntax.
                    let out_of_range = theirs.as_ref().is_err_and(|error| error.to_string().contains("out of range"));
                    prop_assert!(theirs.is_ok() || out_of_range, "{:?} on {:?}", theirs, bytes);
                }
                Err(Syntax { fault: SyntaxFault::Doubled(_) | SyntaxFault::TooDeep, .. }) => {}
                Err(syntax) => prop_assert!(theirs.is_err(), "{} on {:?}", syntax, bytes),
            }
        }

        /// Covers duplicate, unknown, mistyped and malformed fields in any position.
        #[test]
        fn single_pass_matches_two_steps(
            fields in proptest::collection::vec(
                (
                    proptest::sample::select(vec!["inner", "list", "number", "text", "x", "\\u0078"]),
                    proptest::sample::select(vec![
                        "1", "-1", "1.5", "\"a\"", "\"\\ud800\"", "null", "{}", "[]", "{\"x\":1,\"x\":2}",
                        "{\"number\":1,\"text\":\"a\"}", "{\"number\":1,\"text\":\"a\",\"text\":\"b\"}",
                        "[{\"number\":1,\"text\":\"a\",\"x\":{\"x\":1,\"x\":2}}]", "[1 2]", "tru",
                    ]),
                ),
                0..4,
            ),
            trailing in proptest::sample::select(vec!["", " ", "{}"]),
        ) {
            let fields: Vec<_> = fields.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
            let text = format!("{{{}}}{trailing}", fields.join(","));
            let two_steps = scan(text.as_bytes()).map_err(JsonError::from).and_then(|json| json.read::<Outer>());
            prop_assert_eq!(parse::<Outer>(text.as_bytes()), two_steps, "{}", text);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = parse::<Outer>(&bytes);
            let _ = scan(&bytes).map(|json| json.protocol_below(1));
        }
    }

    /// With a quadratic duplicate check, 40,000 fields would take minutes.
    #[test]
    fn duplicate_check_is_not_quadratic() {
        let names: Vec<_> = (0..40_000).map(|n| format!("\"{n}\":0")).collect();
        assert!(scan(format!("{{{}}}", names.join(",")).as_bytes()).is_ok());
    }
}
