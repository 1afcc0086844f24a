//! Declares the scenario file format. Each declaration both parses a value and describes it in JSON
//! Schema.
//!
//! Parsing continues after an error. Each field is a [`Slot`]: absent, invalid (and already
//! reported), or valid with its location. Checks that depend on an invalid field are skipped, which
//! avoids follow-up errors.
//!
//! [`form!`] declares a table of slots for later validation, [`table!`] a table that is fully valid
//! once parsed, and [`choice!`] a value with exactly one of several keys. [`leaf`] has keywords and
//! scalar values.

pub(crate) mod leaf;
pub(crate) mod scenario_name;
pub(crate) mod synonyms;
pub(crate) mod syntax;
pub(crate) mod time;

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Map, Value, json};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::format::validation::{Origin, PendingError, Suggestion, sanitize, suggest};

/// The number of errors that get a suggestion. Finding one is slow, and far fewer errors are
/// printed.
const SUGGESTIONS_MAX: usize = 500;

/// A type that can be parsed from a scenario file.
pub(crate) trait FromToml: Sized {
    /// Parses a value and reports all errors in it. Returns `None` if an error leaves no usable
    /// value.
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self>;

    /// The JSON Schema of the value.
    fn schema() -> Value;
}

/// An enum whose variants each have a keyword or key.
pub(crate) trait Keyed {
    /// The variant's name in the file.
    fn key(&self) -> &'static str;
}

/// A TOML value with its span and key path.
#[derive(Clone)]
pub(crate) struct Node<'a> {
    pub(crate) value: &'a DeValue<'a>,
    pub(crate) span: Range<usize>,
    pub(crate) path: String,
}

/// Collects errors and spans during parsing.
#[derive(Default)]
pub(crate) struct Reader {
    pub(crate) errors: Vec<PendingError>,
    /// The spans within free-form values (parameters, options), whose keys are validated later.
    pub(crate) spans: BTreeMap<String, Range<usize>>,
    /// The spans of secrets, which are redacted from the stored copy of the text.
    pub(crate) secrets: Vec<Range<usize>>,
    pub(crate) resolved_times: BTreeMap<time::Relative, std::time::Duration>,
    /// Moves the times since the start of the run, for `--ramp`.
    pub(crate) ramp_change: Option<crate::scenario::ramp::RampChange>,
    /// Whether a step or an expectation that does not fit into `--duration` goes into `overruns`
    /// instead of `errors`.
    pub(crate) defers_overruns: bool,
    /// Whether an expectation that no step can make true is an error.
    pub(crate) rejects_impossible: bool,
    /// Whether the text may come from the result of an earlier version, which accepted more.
    pub(crate) is_stored: bool,
    /// The syntax for the examples in errors.
    pub(crate) notation: crate::format::short_forms::notation::Notation,
    pub(crate) overruns: Vec<crate::coverage::skip::overruns::Overrun>,
}

/// A value with its key path and origin.
#[derive(Debug, Clone)]
pub(crate) struct Located<T> {
    pub(crate) value: T,
    pub(crate) path: String,
    pub(crate) origin: Origin,
}

/// The result of parsing one field.
#[derive(Debug, Clone)]
pub(crate) enum Slot<T> {
    Absent,
    /// Invalid, or required and missing. The error has been reported.
    Invalid,
    Valid(Located<T>),
}

impl Reader {
    /// Reports an error in a TOML value.
    pub(crate) fn report(
        &mut self,
        node: &Node<'_>,
        message: impl Into<String>,
        suggestion: Option<Suggestion>,
    ) {
        self.report_at(&node.locate(()), message, suggestion);
    }

    /// Reports a parsed value that is inconsistent with others.
    pub(crate) fn report_at<T>(
        &mut self,
        located: &Located<T>,
        message: impl Into<String>,
        suggestion: Option<Suggestion>,
    ) {
        self.errors.push(PendingError {
            origin: located.origin.clone(),
            key: located.path.clone(),
            message: message.into(),
            suggestion,
        });
    }

    /// The closest of the `known` names, unless there are very many errors already.
    pub(crate) fn suggest<'a>(
        &self,
        input: &str,
        known: impl IntoIterator<Item = &'a str>,
    ) -> Option<Suggestion> {
        let mut known = known.into_iter().peekable();
        (self.errors.len() < SUGGESTIONS_MAX && known.peek().is_some())
            .then(|| suggest(input, known))
    }

    /// Reports a reference to a `kind` of thing, such as a population, that the scenario does not
    /// define.
    pub(crate) fn report_unknown<'a, T>(
        &mut self,
        at: &Located<T>,
        kind: &str,
        name: &str,
        known: impl IntoIterator<Item = &'a str>,
    ) {
        let suggestion = self.suggest(name, known);
        self.report_at(at, format!("there is no {kind} `{name}`"), suggestion);
    }

    /// Reports a value of the wrong type.
    pub(crate) fn report_type_error(&mut self, node: &Node<'_>, expected: &str) {
        let message = format!("expected {expected}, found {}", describe_value(node.value));
        self.report(node, message, None);
    }
}

impl<T> Located<T> {
    /// The location for an error that involves both this value and `other`. If a command-line
    /// option set `other`, the error points to that option.
    pub(crate) fn location_with<O>(&self, other: &Located<O>) -> Located<()> {
        match &other.origin {
            Origin::Option(_) => Located {
                origin: other.origin.clone(),
                ..self.location()
            },
            Origin::File(_) | Origin::Syntax(_) => self.location(),
        }
    }

    /// The location without the value.
    pub(crate) fn location(&self) -> Located<()> {
        self.with_value(())
    }

    /// Another value at the same location.
    pub(crate) fn with_value<U>(&self, value: U) -> Located<U> {
        Located {
            value,
            path: self.path.clone(),
            origin: self.origin.clone(),
        }
    }
}

impl<T> Slot<T> {
    pub(crate) fn valid(&self) -> Option<&Located<T>> {
        match self {
            Slot::Valid(located) => Some(located),
            Slot::Absent | Slot::Invalid => None,
        }
    }

    pub(crate) fn value(self) -> Option<T> {
        self.optional().flatten()
    }

    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Slot<U> {
        match self {
            Slot::Absent => Slot::Absent,
            Slot::Invalid => Slot::Invalid,
            Slot::Valid(located) => Slot::Valid(Located {
                value: convert(located.value),
                path: located.path,
                origin: located.origin,
            }),
        }
    }

    /// Converts a valid value. `convert` returns `None` after it has reported an error.
    pub(crate) fn and_then<U>(self, convert: impl FnOnce(&Located<T>) -> Option<U>) -> Slot<U> {
        match self {
            Slot::Absent => Slot::Absent,
            Slot::Invalid => Slot::Invalid,
            Slot::Valid(located) => match convert(&located) {
                Some(value) => Slot::Valid(located).map(|_| value),
                None => Slot::Invalid,
            },
        }
    }

    /// The value, `default` if the field is absent, or `None` if it is invalid.
    pub(crate) fn or(self, default: T) -> Option<T> {
        Some(self.optional()?.unwrap_or(default))
    }

    /// `Some(None)` if the field is absent, and `None` if it is invalid.
    pub(crate) fn optional(self) -> Option<Option<T>> {
        match self {
            Slot::Valid(at) => Some(Some(at.value)),
            Slot::Absent => Some(None),
            Slot::Invalid => None,
        }
    }

    pub(crate) fn is_invalid(&self) -> bool {
        matches!(self, Slot::Invalid)
    }
}

/// The elements of an array without their locations.
pub(crate) fn values<T>(list: Vec<Located<T>>) -> Vec<T> {
    list.into_iter().map(|at| at.value).collect()
}

/// The span of a key, and its value.
type Field<'a> = (Range<usize>, &'a Spanned<DeValue<'a>>);

/// A table that is being parsed.
pub(crate) struct Table<'a> {
    node: Node<'a>,
    fields: BTreeMap<&'a str, Field<'a>>,
}

impl<'a> Table<'a> {
    /// Opens a table, and reports every key that is not in `keys`.
    pub(crate) fn open(node: &Node<'a>, keys: &[&str], reader: &mut Reader) -> Option<Self> {
        let DeValue::Table(table) = node.value else {
            reader.report_type_error(node, &format!("a table with {}", join_alternatives(keys)));
            return None;
        };

        let fields = table_fields(table);
        for (key, (span, value)) in &fields {
            if keys.contains(key) {
                continue;
            }
            let field = node.field_at(key, span.clone());
            if let Some(full) = keys.iter().find(|full| without_unit(full) == Some(key)) {
                if fields.contains_key(full) {
                    reader.report(
                        &field,
                        format!("is another name for `{full}`; keep only one of the two"),
                        None,
                    );
                } else if has_bare_number(value.get_ref()) {
                    let remedy =
                        format!("a duration such as \"5m\" or \"-90s\", or the key `{full}`");
                    reader.report(
                        &field,
                        "has a number without a unit",
                        Some(Suggestion::Write(remedy)),
                    );
                }
                continue;
            }
            if *key == "population" && matches!(value.get_ref(), DeValue::String(_)) {
                let message = "unknown key: only expectations, `set_document`, `change_document`, `set_site`, `operation`, `crash`, `revoke` \
                               and the `when` of a scenario's fault can select a population";
                reader.report(&field, message, None);
            } else {
                let suggestion = reader.suggest(key, keys.iter().copied());
                reader.report(&field, "unknown key", suggestion);
            }
        }

        Some(Table {
            node: node.clone(),
            fields,
        })
    }

    /// Parses a field, and reports it if it is missing.
    pub(crate) fn required<T: FromToml>(&self, key: &str, reader: &mut Reader) -> Slot<T> {
        match self.optional(key, reader) {
            Slot::Absent => {
                let missing = if self.node.path.is_empty() {
                    // The root table has no span, so point to the first line.
                    self.node.field_at(key, 0..0)
                } else {
                    self.node.field_at(key, self.node.span.clone())
                };
                reader.report(&missing, "is missing", None);
                Slot::Invalid
            }
            slot => slot,
        }
    }

    pub(crate) fn optional<T: FromToml>(&self, key: &str, reader: &mut Reader) -> Slot<T> {
        let Some((key, (_, value))) = self.entry(key) else {
            return Slot::Absent;
        };
        let parsed = Located::read(&self.node.field(key, value), reader);
        parsed.map_or(Slot::Invalid, Slot::Valid)
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.entry(key).is_some()
    }

    /// The field with this key, or else with its short form.
    fn entry(&self, key: &str) -> Option<(&&'a str, &Field<'a>)> {
        let short = || self.fields.get_key_value(without_unit(key)?);
        self.fields.get_key_value(key).or_else(short)
    }
}

/// The short form of a key in milliseconds, for a value that has its own unit: `offset` for
/// `offset_ms`.
fn without_unit(key: &str) -> Option<&str> {
    key.strip_suffix("_ms")
}

fn has_bare_number(value: &DeValue<'_>) -> bool {
    match value {
        DeValue::Integer(_) => true,
        DeValue::Array(array) => array.iter().any(|item| has_bare_number(item.get_ref())),
        DeValue::Table(table) => table.values().any(|item| has_bare_number(item.get_ref())),
        _ => false,
    }
}

impl<'a> Node<'a> {
    /// Gives `value` the location of this node.
    pub(crate) fn locate<T>(&self, value: T) -> Located<T> {
        Located {
            value,
            path: self.path.clone(),
            origin: Origin::File(self.span.clone()),
        }
    }

    /// A field of this table.
    pub(crate) fn field(&self, key: &str, value: &'a Spanned<DeValue<'a>>) -> Node<'a> {
        Node {
            value: value.get_ref(),
            ..self.field_at(key, value.span())
        }
    }

    /// An element of this array.
    pub(crate) fn element(&self, index: usize, value: &'a Spanned<DeValue<'a>>) -> Node<'a> {
        Node {
            value: value.get_ref(),
            span: value.span(),
            path: format!("{}[{index}]", self.path),
        }
    }

    fn field_at(&self, key: &str, span: Range<usize>) -> Node<'a> {
        let key = sanitize(key);
        Node {
            value: self.value,
            span,
            path: if self.path.is_empty() {
                key
            } else {
                format!("{}.{key}", self.path)
            },
        }
    }
}

/// The fields of a table by key, each with the span of its key.
pub(crate) fn table_fields<'a>(table: &'a DeTable<'a>) -> BTreeMap<&'a str, Field<'a>> {
    table
        .iter()
        .map(|(key, value)| (key.get_ref().as_ref(), (key.span(), value)))
        .collect()
}

/// The approximate size of a value in bytes. Its span cannot tell, because a table's keys may be
/// spread over the file.
pub(crate) fn size_of_value(value: &DeValue<'_>) -> u64 {
    const OVERHEAD: u64 = 8;
    OVERHEAD
        + match value {
            DeValue::String(text) => text.len() as u64,
            DeValue::Array(array) => array.iter().map(|it| size_of_value(it.get_ref())).sum(),
            DeValue::Table(table) => table
                .iter()
                .map(|(key, it)| key.get_ref().len() as u64 + size_of_value(it.get_ref()))
                .sum(),
            _ => 0,
        }
}

/// Describes a value for an error message: its type, and for numbers and booleans the value.
pub(crate) fn describe_value(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(_) => "a string".to_owned(),
        DeValue::Integer(integer) => format!("the number {}", sanitize(&integer.to_string())),
        DeValue::Float(float) => format!("the number {}", sanitize(float.as_str())),
        DeValue::Boolean(boolean) => format!("{boolean}"),
        DeValue::Datetime(_) => "a date".to_owned(),
        DeValue::Array(_) => "an array".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    }
}

/// Formats `a`, `a or b` or `a, b or c`, with each item in backticks.
pub(crate) fn join_alternatives(items: &[&str]) -> String {
    let quoted: Vec<String> = items.iter().map(|item| format!("`{item}`")).collect();
    match quoted.as_slice() {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} or {last}", first.join(", ")),
    }
}

/// Parses a choice in keyword form. Reports an error and returns `None` if `text` is not in
/// `keywords`.
pub(crate) fn read_choice_keyword<'a>(
    node: &Node<'_>,
    text: &'a str,
    keywords: &[&str],
    keys: &[&str],
    reader: &mut Reader,
) -> Option<&'a str> {
    if keywords.contains(&text) {
        return Some(text);
    }
    if keys.contains(&text) {
        let suggestion = Suggestion::Write(format!("{{ {text} = … }}"));
        reader.report(node, format!("`{text}` needs parameters"), Some(suggestion));
    } else {
        let suggestion = reader.suggest(text, keywords.iter().chain(keys).copied());
        let message = format!("unknown value `{}`", sanitize(text));
        reader.report(node, message, suggestion);
    }
    None
}

/// Parses a choice in table form, which must have exactly one of `keys`. Returns the table and that
/// key.
pub(crate) fn read_choice_key<'a, 'k>(
    node: &Node<'a>,
    keywords: &[&str],
    keys: &[&'k str],
    reader: &mut Reader,
) -> Option<(Table<'a>, &'k str)> {
    if let DeValue::Table(table) = node.value
        && let Some((keyword, (span, _))) = table_fields(table)
            .into_iter()
            .find(|(keyword, _)| keywords.contains(keyword))
    {
        let suggestion = Suggestion::Write(format!("\"{keyword}\" in place of the table"));
        let node = node.field_at(keyword, span);
        reader.report(&node, "takes no parameters", Some(suggestion));
        return None;
    }
    let table = Table::open(node, keys, reader)?;
    let present: Vec<&'k str> = keys.iter().copied().filter(|k| table.has(k)).collect();
    match present.as_slice() {
        [key] => Some((table, key)),
        [] => {
            // An unknown key has been reported already, so do not also report the missing one.
            if table.fields.is_empty() {
                let message = format!("is empty: expected one of {}", join_alternatives(keys));
                reader.report(node, message, None);
            }
            None
        }
        several => {
            let message = format!("has {}; only one is allowed", several.join(" and "));
            reader.report(node, message, None);
            None
        }
    }
}

/// One key of a table, for its JSON Schema.
pub(crate) struct FieldSchema<'a> {
    pub(crate) key: &'a str,
    pub(crate) schema: Value,
    pub(crate) help: &'a str,
    pub(crate) is_required: bool,
}

impl<'a> FieldSchema<'a> {
    pub(crate) fn required(key: &'a str, schema: Value, help: &'a str) -> Self {
        Self {
            key,
            schema,
            help,
            is_required: true,
        }
    }

    pub(crate) fn optional(key: &'a str, schema: Value, help: &'a str) -> Self {
        Self {
            is_required: false,
            ..Self::required(key, schema, help)
        }
    }
}

/// The schema of a table.
pub(crate) fn table_schema(about: &str, fields: Vec<FieldSchema<'_>>) -> Value {
    let mut properties = Map::new();
    let mut short_forms = Map::new();
    let mut required = Vec::new();
    for FieldSchema {
        key,
        mut schema,
        help,
        is_required,
    } in fields
    {
        schema["description"] = help.into();
        if let Some(short) = without_unit(key).filter(|_| !is_required) {
            short_forms.insert(format!("^{short}$"), schema.clone());
        }
        properties.insert(key.to_owned(), schema);
        if is_required {
            required.push(key);
        }
    }
    let mut schema = json!({
        "type": "object",
        "description": about,
        "properties": properties,
        "required": required,
        "additionalProperties": false,
    });
    if !short_forms.is_empty() {
        schema["patternProperties"] = short_forms.into();
    }
    schema
}

/// Declares a table as a struct of [`Slot`]s that implements [`FromToml`]. Each field is written as
/// `/// help` followed by `key: Type, required;` or `key: Type, optional;`. For a key that is a
/// Rust keyword, write `field as "key": Type`. A trailing `with synonyms LIST` improves the
/// suggestions for unknown keys.
macro_rules! form {
    (
        $(#[doc = $about:literal])+
        $vis:vis struct $Name:ident {
            $( $(#[doc = $help:literal])+ $key:ident $(as $written:literal)?: $Type:ty, $need:ident; )*
        }
        $(with synonyms $synonyms:ident)?
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone)]
        $vis struct $Name {
            $( $(#[doc = $help])+ pub(crate) $key: $crate::format::form::Slot<$Type>, )*
        }

        impl $crate::format::form::FromToml for $Name {
            fn read(node: &$crate::format::form::Node<'_>, reader: &mut $crate::format::form::Reader) -> Option<Self> {
                const KEYS: &[&str] = &[$($crate::format::form::form!(@key $key $($written)?)),*];
                let open = |reader: &mut $crate::format::form::Reader| $crate::format::form::Table::open(node, KEYS, reader);
                $( let open = |reader: &mut $crate::format::form::Reader| $crate::format::form::synonyms::with_synonyms(node, $synonyms, reader, open); )?
                let table = open(reader)?;
                Some($Name { $( $key: table.$need($crate::format::form::form!(@key $key $($written)?), reader) ),* })
            }

            fn schema() -> serde_json::Value {
                $crate::format::form::table_schema(
                    concat!($($about, "\n"),+).trim(),
                    vec![$($crate::format::form::FieldSchema {
                        key: $crate::format::form::form!(@key $key $($written)?),
                        schema: <$Type as $crate::format::form::FromToml>::schema(),
                        help: concat!($($help, "\n"),+).trim(),
                        is_required: stringify!($need) == "required",
                    }),*],
                )
            }
        }
    };
    (@key $key:ident) => { stringify!($key) };
    (@key $key:ident $written:literal) => { $written };
}

/// Declares a table as a struct of plain values that implements [`FromToml`]. Each field is written
/// as `/// help` followed by `key: Type as Form, required;`. In place of `required`, use
/// `or(default)`, or `maybe` for an `Option`. A trailing `checked by function` adds validation
/// across fields.
macro_rules! table {
    (
        $(#[doc = $about:literal])+
        #[derive($($Derived:ident),+)]
        $vis:vis struct $Name:ident {
            $( $(#[doc = $help:literal])+ $key:ident: $Type:ty as $Form:ty, $need:ident $(($default:expr))?; )*
        }
        $(checked by $check:path)?
    ) => {
        $(#[doc = $about])+
        #[derive($($Derived),+)]
        $vis struct $Name {
            $( $(#[doc = $help])+ pub $key: $Type, )*
        }

        impl $crate::format::form::FromToml for $Name {
            fn read(node: &$crate::format::form::Node<'_>, reader: &mut $crate::format::form::Reader) -> Option<Self> {
                const KEYS: &[&str] = &[$(stringify!($key)),*];
                let table = $crate::format::form::Table::open(node, KEYS, reader)?;
                // Parse all fields before returning, so that every error is reported.
                $( let $key = $crate::format::form::table!(@read $need $(($default))?, $Form, table, stringify!($key), reader); )*
                let read = $Name { $( $key: $key? ),* };
                $( $check(&read, node, reader)?; )?
                Some(read)
            }

            fn schema() -> serde_json::Value {
                $crate::format::form::table_schema(
                    concat!($($about, "\n"),+).trim(),
                    vec![$($crate::format::form::FieldSchema {
                        key: stringify!($key),
                        schema: <$Form as $crate::format::form::FromToml>::schema(),
                        help: concat!($($help, "\n"),+).trim(),
                        is_required: stringify!($need) == "required",
                    }),*],
                )
            }
        }
    };
    (@read required, $Form:ty, $table:ident, $key:expr, $reader:ident) => {
        $table.required::<$Form>($key, $reader).value().map(Into::into)
    };
    (@read or($default:expr), $Form:ty, $table:ident, $key:expr, $reader:ident) => {
        $table.optional::<$Form>($key, $reader).optional().map(|it| it.map_or($default, Into::into))
    };
    (@read maybe, $Form:ty, $table:ident, $key:expr, $reader:ident) => {
        $table.optional::<$Form>($key, $reader).optional().map(|it| it.map(Into::into))
    };
}

/// Declares an enum whose variants are either a keyword or a table with exactly one key. Write
/// `Type as Form` to parse a variant's value as `Form` and store it as `Type`.
macro_rules! choice {
    (
        $(#[doc = $about:literal])+
        $(#[derive($($Derived:ident),+)])?
        $vis:vis enum $Name:ident {
            words { $( $(#[doc = $whelp:literal])+ $Word:ident = $word:literal; )* }
            tables { $( $(#[doc = $help:literal])+ $Variant:ident($Type:ty $(as $Form:ty)?) = $key:literal; )* }
        }
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone $(, $($Derived),+)?)]
        $vis enum $Name {
            $( $(#[doc = $whelp])+ $Word, )*
            $( $(#[doc = $help])+ $Variant($Type), )*
        }

        impl $crate::format::form::Keyed for $Name {
            fn key(&self) -> &'static str {
                match self {
                    $( Self::$Word => $word, )*
                    $( Self::$Variant(_) => $key, )*
                }
            }
        }

        impl $crate::format::form::FromToml for $Name {
            fn read(node: &$crate::format::form::Node<'_>, reader: &mut $crate::format::form::Reader) -> Option<Self> {
                const WORDS: &[&str] = &[$($word),*];
                const KEYS: &[&str] = &[$($key),*];
                if let ::toml::de::DeValue::String(text) = node.value {
                    return match $crate::format::form::read_choice_keyword(node, text, WORDS, KEYS, reader) {
                        $( Some($word) => Some($Name::$Word), )*
                        _ => None,
                    };
                }
                let key = $crate::format::form::read_choice_key(node, WORDS, KEYS, reader);
                let (table, key) = key?;
                $( if key == $key {
                    let read = table.required::<$crate::format::form::choice!(@form $Type $(, $Form)?)>(key, reader);
                    return read.value().map(|value| $Name::$Variant(value.into()));
                } )*
                None
            }

            fn schema() -> serde_json::Value {
                let any: Vec<serde_json::Value> = vec![
                    $(serde_json::json!({
                        "const": $word,
                        "description": concat!($($whelp, "\n"),+).trim(),
                    }),)*
                    $($crate::format::form::table_schema(
                        concat!($($help, "\n"),+).trim(),
                        vec![$crate::format::form::FieldSchema::required(
                            $key,
                            <$crate::format::form::choice!(@form $Type $(, $Form)?) as $crate::format::form::FromToml>::schema(),
                            concat!($($help, "\n"),+).trim(),
                        )],
                    ),)*
                ];
                serde_json::json!({
                    "description": concat!($($about, "\n"),+).trim(),
                    "oneOf": any,
                })
            }
        }
    };
    (@form $Type:ty) => { $Type };
    (@form $Type:ty, $Form:ty) => { $Form };
}

pub(crate) use {choice, form, table};

impl<T: FromToml> FromToml for Box<T> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        T::read(node, reader).map(Box::new)
    }

    fn schema() -> Value {
        T::schema()
    }
}

impl<T: FromToml> Located<T> {
    pub(crate) fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        T::read(node, reader).map(|value| node.locate(value))
    }
}

impl<T: FromToml> FromToml for Vec<Located<T>> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::Array(array) = node.value else {
            reader.report_type_error(node, "an array");
            return None;
        };
        let mut values = Vec::new();
        // Continue after an invalid element, so that every error is reported.
        for (index, value) in array.iter().enumerate() {
            values.push(Located::read(&node.element(index, value), reader));
        }
        values.into_iter().collect()
    }

    fn schema() -> Value {
        json!({ "type": "array", "items": T::schema() })
    }
}
