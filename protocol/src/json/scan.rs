//! The syntax step (KEY-2): a single pass over the bytes before deserialization.

use std::borrow::Cow;
use std::fmt;

use crate::limits::JSON_DEPTH_MAX;

/// JSON text that [`scan`] has validated. The shape step requires this type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Json<'a>(&'a str);

impl<'a> Json<'a> {
    pub fn as_str(&self) -> &'a str {
        self.0
    }

    /// Whether the outermost value is an object.
    pub fn is_object(&self) -> bool {
        self.0.trim_ascii_start().starts_with('{')
    }
}

/// A syntax error with its position. It may name a duplicate field, but never includes a value.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Syntax {
    /// The zero-based byte offset.
    pub offset: usize,
    /// The one-based line number.
    pub line: usize,
    /// The one-based column, in bytes.
    pub column: usize,
    pub fault: SyntaxFault,
}

/// The kind of a syntax error.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SyntaxFault {
    /// A byte order mark at the beginning.
    #[error("unexpected byte order mark")]
    ByteOrderMark,
    /// Bytes that are not UTF-8.
    #[error("not UTF-8")]
    NotUtf8,
    /// An unexpected byte.
    #[error("expected {0}")]
    Expected(&'static str),
    /// The text ended inside a value.
    #[error("unexpected end of input")]
    Ended,
    /// Data after the top-level value.
    #[error("trailing characters")]
    Trailing,
    /// A field name that occurs twice in one object.
    #[error("duplicate field {0:?}")]
    Doubled(String),
    /// More than [`JSON_DEPTH_MAX`] levels.
    #[error("more than {JSON_DEPTH_MAX} levels")]
    TooDeep,
}

impl std::error::Error for Syntax {}

impl fmt::Display for Syntax {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "line {}, column {}: {}",
            self.line, self.column, self.fault
        )
    }
}

/// Validates the syntax without deserializing.
pub fn scan(bytes: &[u8]) -> Result<Json<'_>, Syntax> {
    if bytes.starts_with(b"\xef\xbb\xbf") {
        return Err(error_at(bytes, 0, SyntaxFault::ByteOrderMark));
    }
    let text = std::str::from_utf8(bytes)
        .map_err(|error| error_at(bytes, error.valid_up_to(), SyntaxFault::NotUtf8))?;
    let mut scanner = Scanner {
        text,
        offset: 0,
        names: Vec::with_capacity(NAMES_CAPACITY),
    };
    match scanner.document() {
        Ok(()) => Ok(Json(text)),
        Err(fault) => Err(error_at(bytes, scanner.offset, fault)),
    }
}

/// Builds an error with the line and column of `offset`.
fn error_at(bytes: &[u8], offset: usize, fault: SyntaxFault) -> Syntax {
    let before = &bytes[..offset.min(bytes.len())];
    let line_start = before
        .iter()
        .rposition(|b| *b == b'\n')
        .map_or(0, |index| index + 1);
    let line = 1 + before.iter().filter(|b| **b == b'\n').count();
    Syntax {
        offset,
        line,
        column: 1 + before.len() - line_start,
        fault,
    }
}

/// The initial capacity of `Scanner::names`, large enough that a typical message needs one
/// allocation.
const NAMES_CAPACITY: usize = 32;

/// The most field names of an object that are compared pairwise instead of being sorted.
const PAIRWISE_NAMES_MAX: usize = 32;

/// After an error, `offset` points to the offending byte.
struct Scanner<'a> {
    text: &'a str,
    offset: usize,
    /// The field names of all open objects, innermost object last.
    names: Vec<FieldName<'a>>,
}

/// Sorts by the name, and equal names by their position.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FieldName<'a> {
    name: Cow<'a, str>,
    offset: usize,
}

type ScanResult<T = ()> = Result<T, SyntaxFault>;

impl<'a> Scanner<'a> {
    fn document(&mut self) -> ScanResult {
        self.skip_whitespace();
        self.value(1)?;
        self.skip_whitespace();
        if self.offset == self.text.len() {
            Ok(())
        } else {
            Err(SyntaxFault::Trailing)
        }
    }

    fn value(&mut self, depth: usize) -> ScanResult {
        match self.peek() {
            Some(b'{' | b'[') if depth > JSON_DEPTH_MAX => Err(SyntaxFault::TooDeep),
            Some(b'{') => self.object(depth),
            Some(b'[') => self.array(depth),
            Some(b'"') => self.skip_string(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.literal("true"),
            Some(b'f') => self.literal("false"),
            Some(b'n') => self.literal("null"),
            _ => Err(self.expected("a value")),
        }
    }

    fn object(&mut self, depth: usize) -> ScanResult {
        let first_name = self.names.len();
        self.offset += 1;
        self.skip_whitespace();
        if self.consume(b'}') {
            return Ok(());
        }
        loop {
            let name_offset = self.offset;
            if self.peek() != Some(b'"') {
                return Err(self.expected("a field name"));
            }
            let name = self.string()?;
            self.names.push(FieldName {
                name,
                offset: name_offset,
            });
            self.skip_whitespace();
            if !self.consume(b':') {
                return Err(self.expected("a colon"));
            }
            self.skip_whitespace();
            self.value(depth + 1)?;
            self.skip_whitespace();
            if self.consume(b'}') {
                return self.close_object(first_name);
            }
            if !self.consume(b',') {
                return Err(self.expected("a comma or }"));
            }
            self.skip_whitespace();
        }
    }

    /// Rejects duplicate field names. Small objects are compared pairwise. Large ones are sorted to
    /// avoid quadratic time.
    fn close_object(&mut self, first_name: usize) -> ScanResult {
        let names = &mut self.names[first_name..];
        let duplicate = if names.len() <= PAIRWISE_NAMES_MAX {
            (1..names.len()).find(|index| {
                names[..*index]
                    .iter()
                    .any(|before| before.name == names[*index].name)
            })
        } else {
            names.sort_unstable();
            (1..names.len()).find(|index| names[index - 1].name == names[*index].name)
        };
        if let Some(duplicate) = duplicate {
            let FieldName { name, offset } = &names[duplicate];
            self.offset = *offset;
            return Err(SyntaxFault::Doubled(
                crate::id::truncate_for_error(name).to_owned(),
            ));
        }
        self.names.truncate(first_name);
        Ok(())
    }

    fn array(&mut self, depth: usize) -> ScanResult {
        self.offset += 1;
        self.skip_whitespace();
        if self.consume(b']') {
            return Ok(());
        }
        loop {
            self.value(depth + 1)?;
            self.skip_whitespace();
            if self.consume(b']') {
                return Ok(());
            }
            if !self.consume(b',') {
                return Err(self.expected("a comma or ]"));
            }
            self.skip_whitespace();
        }
    }

    /// Parses and unescapes a string, so that `"a"` and `"\u0061"` count as the same field name.
    fn string(&mut self) -> ScanResult<Cow<'a, str>> {
        self.offset += 1;
        let start = self.offset;
        self.skip_plain();
        if self.peek() == Some(b'"') {
            self.offset += 1;
            return Ok(Cow::Borrowed(&self.text[start..self.offset - 1]));
        }
        let mut unescaped = String::from(&self.text[start..self.offset]);
        loop {
            match self.peek() {
                Some(b'"') => {
                    self.offset += 1;
                    return Ok(Cow::Owned(unescaped));
                }
                Some(b'\\') => unescaped.push(self.escape()?),
                Some(_) => {
                    return Err(SyntaxFault::Expected("an escaped control character"));
                }
                None => return Err(SyntaxFault::Ended),
            }
            let start = self.offset;
            self.skip_plain();
            unescaped.push_str(&self.text[start..self.offset]);
        }
    }

    /// Validates a string without returning its value.
    fn skip_string(&mut self) -> ScanResult {
        let start = self.offset;
        self.offset += 1;
        self.skip_plain();
        if self.consume(b'"') {
            return Ok(());
        }
        self.offset = start;
        self.string().map(drop)
    }

    /// Advances to the next quote, backslash or control character. Scans eight bytes at a time,
    /// because most of a body is strings.
    fn skip_plain(&mut self) {
        const ONES: u64 = 0x0101_0101_0101_0101;
        const HIGHS: u64 = 0x8080_8080_8080_8080;
        // Sets the high bit of each byte that is less than `n` (n ≤ 128). Only the lowest match is
        // reliable.
        let below = |word: u64, n: u64| word.wrapping_sub(ONES * n) & !word & HIGHS;
        let rest = &self.text.as_bytes()[self.offset..];
        let (words, _) = rest.as_chunks::<8>();
        for (index, word) in words.iter().enumerate() {
            let word = u64::from_le_bytes(*word);
            let quote = below(word ^ (ONES * u64::from(b'"')), 1);
            let backslash = below(word ^ (ONES * u64::from(b'\\')), 1);
            let matches = quote | backslash | below(word, 0x20);
            if matches != 0 {
                self.offset += 8 * index + (matches.trailing_zeros() / 8) as usize;
                return;
            }
        }
        let tail = &rest[8 * words.len()..];
        let plain = tail
            .iter()
            .position(|b| matches!(b, b'"' | b'\\' | 0..=0x1f))
            .unwrap_or(tail.len());
        self.offset += 8 * words.len() + plain;
    }

    fn escape(&mut self) -> ScanResult<char> {
        let escaped = match self.text.as_bytes().get(self.offset + 1) {
            Some(b'"') => '"',
            Some(b'\\') => '\\',
            Some(b'/') => '/',
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => return self.unicode_escape(),
            Some(_) => return Err(SyntaxFault::Expected("a JSON escape")),
            None => return Err(SyntaxFault::Ended),
        };
        self.offset += 2;
        Ok(escaped)
    }

    /// Parses `\uXXXX` or a surrogate pair. A lone surrogate is an error.
    fn unicode_escape(&mut self) -> ScanResult<char> {
        let unit = |offset: usize| {
            let digits = self
                .text
                .as_bytes()
                .get(offset..offset + 6)?
                .strip_prefix(b"\\u")?;
            digits.iter().try_fold(0_u32, |unit, b| {
                Some(unit << 4 | char::from(*b).to_digit(16)?)
            })
        };
        let first = unit(self.offset).ok_or(SyntaxFault::Expected("four hex digits after \\u"))?;
        let (code, length) = match (first, unit(self.offset + 6)) {
            (0xd800..=0xdbff, Some(second @ 0xdc00..=0xdfff)) => {
                (0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00), 12)
            }
            _ => (first, 6),
        };
        let escaped =
            char::from_u32(code).ok_or(SyntaxFault::Expected("a whole surrogate pair"))?;
        self.offset += length;
        Ok(escaped)
    }

    /// RFC 8259, section 6: no leading zero, digits on both sides of the decimal point, and digits
    /// in the exponent.
    fn number(&mut self) -> ScanResult {
        self.consume(b'-');
        if !self.consume(b'0') {
            self.digits()?;
        }
        if self.consume(b'.') {
            self.digits()?;
        }
        if self.consume(b'e') || self.consume(b'E') {
            let _sign = self.consume(b'+') || self.consume(b'-');
            self.digits()?;
        }
        Ok(())
    }

    fn digits(&mut self) -> ScanResult {
        let rest = &self.text.as_bytes()[self.offset..];
        match rest.iter().take_while(|b| b.is_ascii_digit()).count() {
            0 => Err(self.expected("a digit")),
            length => {
                self.offset += length;
                Ok(())
            }
        }
    }

    fn literal(&mut self, literal: &'static str) -> ScanResult {
        if self.text.as_bytes()[self.offset..].starts_with(literal.as_bytes()) {
            self.offset += literal.len();
            Ok(())
        } else {
            Err(SyntaxFault::Expected("true, false or null"))
        }
    }

    fn skip_whitespace(&mut self) {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.offset += 1;
        }
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.offset).copied()
    }

    fn consume(&mut self, byte: u8) -> bool {
        let is_match = self.peek() == Some(byte);
        self.offset += usize::from(is_match);
        is_match
    }

    fn expected(&self, description: &'static str) -> SyntaxFault {
        if self.offset == self.text.len() {
            SyntaxFault::Ended
        } else {
            SyntaxFault::Expected(description)
        }
    }
}
