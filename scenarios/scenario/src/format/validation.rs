//! Validation errors of a scenario. Each is printed on one line, with its location and a suggested
//! fix.

use std::fmt;
use std::ops::Range;

use serde_json::{Value, json};

use crate::format::parameters::assignment::Assignment;

/// The maximum number of errors to print. A file with more is probably not a scenario at all.
const PRINTED_MAX: usize = 100;

/// All errors in a scenario, in file order. Errors in command-line options come last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidationErrors {
    file: String,
    errors: Vec<ValidationError>,
}

/// One error in a scenario.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidationError {
    pub place: SourceLocation,
    /// The key path, such as `population[0].arrival.ramp.over`. It is empty for errors about the
    /// whole file.
    pub key: String,
    /// The error message.
    pub what: String,
    pub suggestion: Option<Suggestion>,
}

/// The location of a validation error.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceLocation {
    /// In the scenario file.
    File {
        /// Counted from 1.
        line: usize,
        /// In characters, counted from 1.
        column: usize,
    },
    /// In a command-line option, such as `--agents`.
    Option(&'static str),
}

/// A suggested fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Suggestion {
    /// The closest known name.
    DidYouMean(String),
    /// All valid values.
    OneOf(Vec<String>),
    /// Replacement text.
    Write(String),
}

/// A byte range in the file, or a command-line option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    File(Range<usize>),
    /// Text in the file that is not TOML.
    Syntax(Range<usize>),
    Option(&'static str),
}

/// A validation error whose line and column have not been computed yet.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PendingError {
    pub(crate) origin: Origin,
    pub(crate) key: String,
    pub(crate) message: String,
    pub(crate) suggestion: Option<Suggestion>,
}

impl PendingError {
    /// An error that is about no particular key, and has no suggestion.
    pub(crate) fn new(origin: Origin, message: String) -> Self {
        Self {
            origin,
            key: String::new(),
            message,
            suggestion: None,
        }
    }

    /// An error about the whole file.
    pub(crate) fn of_file(message: impl ToString) -> Self {
        Self::new(Origin::File(0..0), message.to_string())
    }
}

impl ValidationErrors {
    /// One error about a whole file.
    pub(crate) fn of_file(file: &str, message: impl ToString) -> Self {
        Self::new(file, "", vec![PendingError::of_file(message)])
    }

    /// One error about a command-line option.
    pub(crate) fn of_option(file: &str, option: &'static str, message: String) -> Self {
        let error = PendingError::new(Origin::Option(option), message);
        Self::new(file, "", vec![error])
    }

    pub(crate) fn new(file: &str, text: &str, mut pending: Vec<PendingError>) -> Self {
        pending.sort_by_key(|error| match &error.origin {
            Origin::File(span) | Origin::Syntax(span) => span.start,
            Origin::Option(_) => usize::MAX,
        });
        let mut cursor = Cursor::new(text);
        let errors = pending.into_iter().map(|mut pending| {
            let is_syntax = matches!(pending.origin, Origin::Syntax(_));
            let place = match pending.origin {
                Origin::File(span) | Origin::Syntax(span) => {
                    if let Some(character) = invisible_near(text, &span, is_syntax) {
                        let subject = if is_syntax { "the line" } else { "it" };
                        pending.message +=
                            &format!("; {subject} contains the invisible character {character}");
                    }
                    cursor.advance_to(span.start)
                }
                Origin::Option(option) => SourceLocation::Option(option),
            };
            ValidationError {
                place,
                key: pending.key,
                what: pending.message,
                suggestion: pending.suggestion,
            }
        });
        ValidationErrors {
            file: file.to_owned(),
            errors: errors.collect(),
        }
    }

    /// The errors at the indexes for which `keep` is true. `None` if there are none.
    pub(crate) fn select(&self, keep: impl Fn(usize) -> bool) -> Option<Self> {
        let kept = self
            .errors
            .iter()
            .enumerate()
            .filter(|(index, _)| keep(*index));
        let errors: Vec<_> = kept.map(|(_, error)| error.clone()).collect();
        (!errors.is_empty()).then(|| Self {
            file: self.file.clone(),
            errors,
        })
    }

    /// Reports the errors of `option` under the assignment that gave its value.
    pub(crate) fn attribute(&mut self, option: &'static str, assignment: &Assignment) {
        let place = SourceLocation::Option(option);
        for error in self.errors.iter_mut().filter(|error| error.place == place) {
            error.place = SourceLocation::Option(assignment.option());
            error.what = format!("{assignment}: {}", error.what);
        }
    }

    /// Adds an error after all others.
    pub(crate) fn push(&mut self, error: ValidationError) {
        self.errors.push(error);
    }

    pub fn iter(&self) -> impl Iterator<Item = &ValidationError> {
        self.errors.iter()
    }

    /// The number of errors, which is at least one.
    #[expect(clippy::len_without_is_empty, reason = "there is always at least one")]
    pub fn len(&self) -> usize {
        self.errors.len()
    }

    /// A JSON array of `{file, line, column, key, what, suggestion}`. Errors in command-line
    /// options have `option` in place of `line` and `column`.
    pub fn to_json(&self) -> Value {
        let list = self.errors.iter().map(|error| {
            let suggestion = error.suggestion.as_ref().map(|s| match s {
                Suggestion::DidYouMean(name) => json!({ "did_you_mean": name }),
                Suggestion::OneOf(names) => json!({ "one_of": names }),
                Suggestion::Write(text) => json!({ "write": text }),
            });
            let mut object = json!({
                "file": self.file,
                "key": error.key,
                "what": error.what,
                "suggestion": suggestion,
            });
            match error.place {
                SourceLocation::File { line, column } => {
                    object["line"] = line.into();
                    object["column"] = column.into();
                }
                SourceLocation::Option(option) => object["option"] = option.into(),
            }
            object
        });
        list.collect()
    }
}

impl std::error::Error for ValidationErrors {}

impl fmt::Display for ValidationErrors {
    /// One line per error: `file:line:column: key: message; did you mean …`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.errors.iter().take(PRINTED_MAX).enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            match error.place {
                SourceLocation::File { line, column } => {
                    write!(f, "{}:{line}:{column}: ", self.file)?;
                }
                SourceLocation::Option(option) => write!(f, "{option}: ")?,
            }
            error.fmt(f)?;
        }
        match self.errors.len().saturating_sub(PRINTED_MAX) {
            0 => Ok(()),
            more => write!(f, "\n{}: and {more} more", self.file),
        }
    }
}

impl fmt::Display for ValidationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.what)?;
        match &self.suggestion {
            None => Ok(()),
            Some(suggestion) => write!(f, "; {suggestion}"),
        }
    }
}

impl fmt::Display for Suggestion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DidYouMean(name) => write!(f, "did you mean `{name}`?"),
            Self::OneOf(names) => write!(f, "expected one of {}", names.join(", ")),
            Self::Write(text) => write!(f, "write {text}"),
        }
    }
}

/// Suggests the entry of `known` that is closest to `input`, or lists all of them if none is close.
pub(crate) fn suggest<'a>(input: &str, known: impl IntoIterator<Item = &'a str>) -> Suggestion {
    suggest_among(input, &mut known.into_iter())
}

/// Not generic, so that it is compiled once.
fn suggest_among(input: &str, known: &mut dyn Iterator<Item = &str>) -> Suggestion {
    // An input with at least half of its letters right is treated as a typo.
    const SIMILARITY_MIN: f64 = 0.5;
    // A scenario can define thousands of names.
    const CANDIDATES_MAX: usize = 200;
    // No name is similar to a longer input, and comparing takes time and memory in proportion to
    // both lengths.
    const INPUT_CHARS_MAX: usize = 100;
    let known: Vec<&str> = known.take(CANDIDATES_MAX).collect();
    let input: String = input
        .chars()
        .take(INPUT_CHARS_MAX)
        .flat_map(char::to_lowercase)
        .collect();
    let similarity = |k: &str| strsim::normalized_damerau_levenshtein(&input, k);
    let nearest = known
        .iter()
        .map(|k| (similarity(k), *k))
        .max_by(|(a, _), (b, _)| a.total_cmp(b));
    match nearest {
        Some((similarity, k)) if similarity >= SIMILARITY_MIN => {
            Suggestion::DidYouMean(k.to_owned())
        }
        _ => Suggestion::OneOf(known.into_iter().map(ToOwned::to_owned).collect()),
    }
}

/// Prepares file content for an error message. Truncates it to 60 characters and escapes control
/// characters, so that it cannot flood or control the terminal.
pub(crate) fn sanitize(text: &str) -> String {
    const CHARS_MAX: usize = 60;
    let mut escaped: String = text
        .chars()
        .take(CHARS_MAX)
        .flat_map(char::escape_debug)
        .collect();
    if text.chars().nth(CHARS_MAX).is_some() {
        escaped.push('…');
    }
    escaped
}

/// Describes the first invisible character of `text`, such as `U+00A0 (no-break space)`. Spaces,
/// tabs and line breaks do not count.
pub fn describe_invisible(text: &str) -> Option<String> {
    protocol::text::describe_invisible(text)
}

/// Describes an invisible character in the key or value at `span`, or with `whole_line`, in the
/// line around it.
fn invisible_near(text: &str, span: &Range<usize>, whole_line: bool) -> Option<String> {
    // Many errors can share one long line.
    const REACH: usize = 200;
    // The parser's offsets may be past the end or inside a character.
    let start = text.floor_char_boundary(span.start);
    let after = &text[start..text.floor_char_boundary(start + REACH)];
    if !whole_line {
        let value = after.get(..span.len()).unwrap_or(after);
        // An error about a table or an array is not caused by the strings in it.
        return describe_invisible(value).filter(|_| !value.starts_with(['{', '[']));
    }
    // A byte order mark is valid at the start of the file.
    let first = text.len() - text.strip_prefix('\u{feff}').unwrap_or(text).len();
    let earliest = text.floor_char_boundary(start.saturating_sub(REACH));
    let before = text.get(earliest.max(first)..start);
    let after = text
        .get(start.max(first)..start + after.len())
        .unwrap_or_default();
    describe_invisible(after.split('\n').next()?)
        .or_else(|| describe_invisible(before?.rsplit('\n').next()?))
}

/// Converts ascending byte offsets to lines and columns in one pass.
struct Cursor<'a> {
    text: &'a str,
    offset: usize,
    line: usize,
    column: usize,
}

impl<'a> Cursor<'a> {
    fn new(text: &'a str) -> Self {
        Self {
            text,
            offset: 0,
            line: 1,
            column: 1,
        }
    }

    fn advance_to(&mut self, offset: usize) -> SourceLocation {
        let offset = self.text.floor_char_boundary(offset);
        for char in self.text[self.offset..offset].chars() {
            (self.line, self.column) = match char {
                '\n' => (self.line + 1, 1),
                _ => (self.line, self.column + 1),
            };
        }
        self.offset = offset;
        SourceLocation::File {
            line: self.line,
            column: self.column,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_count_characters_from_one() {
        let text = "a = 1\n# größer\nbä = 2\n";
        let rows = [
            (0, 1, 1),
            (4, 1, 5),
            (6, 2, 1),
            (text.find("= 2").unwrap(), 3, 4),
            (text.find('ö').unwrap() + 1, 2, 5),
            (9_999, 4, 1),
        ];
        for (offset, line, column) in rows {
            assert_eq!(
                Cursor::new(text).advance_to(offset),
                SourceLocation::File { line, column },
                "{offset}"
            );
        }
    }

    #[test]
    fn suggests_closest_name_or_lists_all() {
        let known = ["count", "arrival", "tempo"];
        let rows = [
            ("cuont", Suggestion::DidYouMean("count".to_owned())),
            ("Arrival", Suggestion::DidYouMean("arrival".to_owned())),
            (
                "speed",
                Suggestion::OneOf(known.map(ToOwned::to_owned).to_vec()),
            ),
        ];
        for (input, suggestion) in rows {
            assert_eq!(suggest(input, known), suggestion, "{input}");
        }
    }

    #[test]
    fn error_output_is_bounded() {
        let pending = PendingError {
            origin: Origin::File(0..1),
            key: String::new(),
            message: "wrong".to_owned(),
            suggestion: None,
        };
        let errors = ValidationErrors::new("f.toml", "x", vec![pending; 1_000]);
        let text = errors.to_string();
        assert_eq!(text.lines().count(), PRINTED_MAX + 1);
        assert!(text.ends_with("f.toml: and 900 more"), "{text}");
        assert_eq!(
            sanitize(&"\u{1b}[31m".repeat(40)).matches('\u{1b}').count(),
            0
        );
    }
}
