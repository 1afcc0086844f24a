//! Parses enrollment tokens from JSON lines, a JSON array, a `{"tokens": […]}` object or CSV.
//!
//! Errors name the line and the field but never a value, which might be a token. Records are read
//! one at a time and have a size limit, so that memory grows only with the number of valid tokens.

mod error;
mod table;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use portal_core::control::TokenLine;
use protocol::id::ServerId;
use results::pluralize;
use scenario::describe_invisible;
use serde::de::{Deserializer as _, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

pub(crate) use self::error::FieldError;
use self::error::{DuplicateError, TokenFileError};
use self::table::Table;

/// The size limit of a CSV record or of a token's JSON object.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// Up to here, a float holds every whole number exactly.
const EXACT_FLOAT_MAX: f64 = 9e15;

const FIELDS: [&str; 5] = [
    "token",
    "cluster_id",
    "node_name",
    "server_id",
    "boot_image_sha256",
];

/// A token's position in its file.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Position {
    Line(u64),
    /// The number of an element of a JSON array.
    Entry(usize),
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Entry(number) => write!(f, "entry {number}"),
        }
    }
}

/// The tokens read so far.
#[derive(Default)]
struct Tokens {
    tokens: Vec<TokenLine>,
    positions: Vec<Position>,
    /// The lines of a CSV file that were taken for comments, but look like records.
    commented_rows: Vec<u64>,
}

impl Tokens {
    fn push(&mut self, position: Position, fields: &Value) -> Result<(), TokenFileError> {
        let token = token(fields).map_err(|source| TokenFileError::Field { position, source })?;
        if let Some(character) = describe_invisible(token.token.expose()) {
            return Err(TokenFileError::InvisibleInToken {
                position,
                character,
            });
        }
        self.tokens.push(token);
        self.positions.push(position);
        // Checking at every doubling stops a file of duplicates early, and at most doubles the
        // work.
        if self.tokens.len().is_power_of_two() {
            self.reject_duplicates()
        } else {
            Ok(())
        }
    }

    fn push_json(&mut self, position: Position, json: &RawValue) -> Result<(), TokenFileError> {
        if json.get().len() > RECORD_BYTES_MAX {
            return Err(TokenFileError::RecordTooLong { position });
        }
        let fields = serde_json::from_str(json.get())
            .map_err(|_| TokenFileError::InvalidJson { position })?;
        self.push(position, &with_usual_names(fields, position)?)
    }

    fn reject_duplicates(&self) -> Result<(), TokenFileError> {
        reject_duplicates(&self.tokens, |at| self.positions[at].to_string())
            .map_err(TokenFileError::Duplicate)
    }
}

/// Reads the elements of a JSON array, and stores the first error.
struct Elements<'a> {
    tokens: &'a mut Tokens,
    first_error: &'a mut Option<TokenFileError>,
}

impl<'de> Visitor<'de> for Elements<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(element) = array.next_element::<&RawValue>()? {
            let position = Position::Entry(self.tokens.tokens.len() + 1);
            if let Err(error) = self.tokens.push_json(position, element) {
                *self.first_error = Some(error);
                break;
            }
        }
        Ok(())
    }
}

/// The field that a column or a key names, however it separates and capitalizes its words.
fn field_named(name: &str) -> Option<&'static str> {
    let letters = |name: &str| name.trim().to_lowercase().replace([' ', '-', '_'], "");
    let name = letters(name);
    FIELDS.into_iter().find(|field| letters(field) == name)
}

fn with_usual_names(fields: Value, position: Position) -> Result<Value, TokenFileError> {
    let Value::Object(fields) = fields else {
        return Ok(fields);
    };
    let mut renamed = Map::new();
    for (key, value) in fields {
        let name = if FIELDS.contains(&key.as_str()) {
            key
        } else {
            field_named(&key).map_or(key, str::to_owned)
        };
        if renamed.contains_key(&name) {
            return Err(TokenFileError::DuplicateKey { position, name });
        }
        renamed.insert(name, value);
    }
    Ok(Value::Object(renamed))
}

/// A clause for an error message that names the first invisible character of `text`. Empty if there
/// is none.
fn invisible_clause(subject: &str, text: &str) -> String {
    describe_invisible(text).map_or_else(String::new, |character| {
        format!("; {subject} contains the invisible character {character}")
    })
}

/// Decodes UTF-8, or the encoding that a byte order mark names.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (!is_malformed).then(|| text.into_owned())
}

/// Parses all tokens and rejects duplicates.
pub(crate) fn parse_tokens(text: &str) -> Result<Vec<TokenLine>, TokenFileError> {
    let tokens = read(text)?;
    if let [first, others @ ..] = &tokens.commented_rows[..] {
        let others = match others.len() {
            0 => String::new(),
            count => format!(", like {}", pluralize(count as u64, "later line")),
        };
        tracing::warn!(
            target: "tokens",
            "line {first} is skipped as a comment{others}; if it is a record, put its \
             first cell in quotes"
        );
    }
    if tokens.tokens.is_empty() {
        return Err(TokenFileError::Empty);
    }
    tokens.reject_duplicates()?;
    Ok(tokens.tokens)
}

fn read(text: &str) -> Result<Tokens, TokenFileError> {
    let mut tokens = Tokens::default();
    let json_error = match text.trim_start().chars().next() {
        None => return Ok(tokens),
        Some('{' | '[') => match read_json(text, &mut tokens) {
            // The title of a table can start with a bracket too.
            Err(error) if tokens.tokens.is_empty() => Some(error),
            read => return read.map(|()| tokens),
        },
        Some(_) => None,
    };
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let table = Table::find(&text).map_err(|error| json_error.unwrap_or(error))?;
    table.read(&mut tokens)?;
    Ok(tokens)
}

/// Fails if a token or a node occurs twice; `position` describes where a token came from.
pub(crate) fn reject_duplicates(
    tokens: &[TokenLine],
    position: impl Fn(usize) -> String,
) -> Result<(), DuplicateError> {
    let mut secrets = BTreeMap::new();
    let mut nodes = BTreeMap::new();
    for (at, token) in tokens.iter().enumerate() {
        let duplicate = |field, first| DuplicateError {
            field,
            first: position(first),
            second: position(at),
        };
        if let Some(first) = secrets.insert(token.token.expose(), at) {
            return Err(duplicate("token", first));
        }
        if let Some(first) = nodes.insert((&token.cluster_id, &token.node_name), at) {
            return Err(duplicate("cluster_id and node_name", first));
        }
    }
    Ok(())
}

fn read_json(text: &str, tokens: &mut Tokens) -> Result<(), TokenFileError> {
    #[derive(serde::Deserialize)]
    struct Wrapper<'a> {
        #[serde(borrow)]
        tokens: &'a RawValue,
    }

    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let mut line = 1;
    let mut offset = 0;
    while let Some(value) = stream.next() {
        let mut value = value.map_err(|error| {
            let source = text.lines().nth(error.line().saturating_sub(1));
            TokenFileError::JsonSyntax {
                line: error.line(),
                column: error.column(),
                hint: invisible_clause("the line", source.unwrap_or_default()),
            }
        })?;
        line += text[offset..stream.byte_offset()].matches('\n').count() as u64;
        offset = stream.byte_offset();
        if value.get().starts_with('{')
            && let Ok(wrapper) = serde_json::from_str::<Wrapper<'_>>(value.get())
        {
            value = wrapper.tokens;
        }
        if !value.get().starts_with('[') {
            tokens.push_json(Position::Line(line), value)?;
            continue;
        }
        let mut first_error = None;
        let result = serde_json::Deserializer::from_str(value.get()).deserialize_seq(Elements {
            tokens,
            first_error: &mut first_error,
        });
        if let Some(error) = first_error {
            return Err(error);
        }
        result.map_err(|_| TokenFileError::InvalidJson {
            position: Position::Line(line),
        })?;
    }
    Ok(())
}

/// Reads one token from its fields. Other fields are ignored.
pub(crate) fn token(fields: &Value) -> Result<TokenLine, FieldError> {
    let missing = |name: &'static str| {
        let keys: String = fields
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .map(String::as_str)
            .collect();
        FieldError::Missing {
            name,
            hint: invisible_clause("a field name", &keys),
        }
    };
    agent_drive::secrets::add(fields["token"].as_str().unwrap_or_default());
    Ok(TokenLine {
        token: field(fields, "token", "the token as the portal issued it")?
            .ok_or_else(|| missing("token"))?,
        cluster_id: field(
            fields,
            "cluster_id",
            "a string of letters, digits, `_` and `-`",
        )?
        .ok_or_else(|| missing("cluster_id"))?,
        node_name: field(fields, "node_name", "a string of a-z, digits, `-` and `.`")?
            .ok_or_else(|| missing("node_name"))?,
        server_id: server_id(fields)?.map(ServerId),
        boot_image_sha256: field(fields, "boot_image_sha256", "64 lowercase hex digits")?,
    })
}

/// Accepts `1001.0` too, which is how pandas writes a column of whole numbers with gaps.
fn server_id(fields: &Value) -> Result<Option<u64>, FieldError> {
    let value = &fields["server_id"];
    let from_float = || {
        // Other forms are not exact: `1.000` may be a thousand, and `1.23457E+11` has lost digits.
        let text = value
            .as_str()
            .map(str::trim)
            .filter(|it| it.ends_with(".0"));
        let number = value.as_f64().or_else(|| text?.parse().ok())?;
        let is_whole = number.fract() == 0.0 && (0.0..EXACT_FLOAT_MAX).contains(&number);
        is_whole.then_some(number as u64)
    };
    match value.as_u64().or_else(from_float) {
        None => field(fields, "server_id", "a whole number"),
        number => Ok(number),
    }
}

fn field<T: FromStr>(
    fields: &Value,
    name: &'static str,
    expected: &'static str,
) -> Result<Option<T>, FieldError> {
    let value = &fields[name];
    let text = value.as_str().map(str::trim);
    if value.is_null() || matches!(text, Some("" | "NULL" | "\\N")) {
        return Ok(None);
    }
    text.and_then(|text| text.parse().ok())
        .map(Some)
        .ok_or_else(|| FieldError::Invalid {
            name,
            expected,
            hint: invisible_clause("it", text.unwrap_or_default()),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let rows: [(&[u8], Option<&str>); 9] = [
            (b"", Some("")),
            (b"a\xf0\x9f\x94\x91", Some("a\u{1f511}")),
            (b"\xef\xbb\xbfa", Some("a")),
            (b"\xff\xfea\0\x3d\xd8\x11\xdd", Some("a\u{1f511}")),
            (b"\xfe\xff\0a\xd8\x3d\xdd\x11", Some("a\u{1f511}")),
            (b"\xff\xfe", Some("")),
            // Latin-1, half a code unit, and half a surrogate pair.
            (b"caf\xe9", None),
            (b"\xff\xfea\0b", None),
            (b"\xff\xfea\0\x3d\xd8", None),
        ];
        for (bytes, text) in rows {
            assert_eq!(decode(bytes).as_deref(), text, "{bytes:x?}");
        }
    }

    #[test]
    fn all_formats_yield_same_tokens() {
        let one = r#"{"token": "t-1", "cluster_id": "c1", "node_name": "n1", "server_id": 7}"#;
        let two = r#"{"token": "t-2", "cluster_id": "c2", "node_name": "n2"}"#;
        let csv = "token,cluster_id,node_name,server_id\nt-1,c1,n1,7\nt-2,c2,n2,\n";
        let utf16 = format!("\u{feff}{csv}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let spreadsheet = "sep=;\r\nNode Name;Note;Token;Cluster ID;server_id\r\nn1;\"a;b\";t-1 ;c1;7\r\n;;;;\r\nn2;;t-2;c2";
        let files: [Vec<u8>; 5] = [
            format!("\u{feff}{one}\r\n\r\n{two}").into(),
            format!("[\n{one},\n{two}\n]").into(),
            csv.into(),
            utf16,
            spreadsheet.into(),
        ];
        for file in files {
            let tokens = parse_tokens(&decode(&file).unwrap()).unwrap();
            let read: Vec<_> = tokens
                .iter()
                .map(|it| {
                    (
                        it.token.expose(),
                        it.cluster_id.as_str(),
                        it.node_name.as_str(),
                        it.server_id,
                    )
                })
                .collect();
            assert_eq!(
                read,
                [
                    ("t-1", "c1", "n1", Some(ServerId(7))),
                    ("t-2", "c2", "n2", None)
                ]
            );
        }
    }

    #[test]
    fn files_as_people_write_them_lose_no_field() {
        const HEADER: &str = "token,cluster_id,node_name,server_id";
        let json = |key: &str, id: &str| {
            format!(
                r#"{{"Token": "t1", "cluster_id": "c", "node_name": "n1", "{key}": {id}}}
                {{"token": "t2", "clusterId": "c", "Node Name": "n2"}}"#
            )
        };
        for text in [
            json("Server_ID", "1001"),
            json("serverId", "1001.0"),
            format!("[Staging] enrollment tokens\n{HEADER}\nt1,c,n1,1001\nt2,c,n2,"),
            format!("[2027] tokens\n{HEADER}\nt1,c,n1,1001.0\nt2,c,n2,"),
            format!("{HEADER}\nt1,c,n1,1001\n\u{feff}{HEADER}\nt2,c,n2,"),
            format!("{HEADER}\nt1,c,n1,1001\n\u{feff}\"node_name\",token,cluster_id\nn2,t2,c"),
            format!("note,{HEADER}\n\"#1\",t1,c,n1,1001\n# spare\n,t2,c,n2,"),
            "\"token\", \"cluster_id\", \"node_name\", \"server_id\"\n\
             \"t1\", \"c\", \"n1\", \"1001\"\n\"t2\", \"c\", \"n2\", \"\""
                .to_owned(),
        ] {
            let read = read(&text).unwrap_or_else(|error| panic!("{text}: {error}"));
            let describe = |it: &TokenLine| {
                let token = it.token.expose();
                format!(
                    "{token} {} {} {:?}",
                    it.cluster_id,
                    it.node_name,
                    it.server_id.map(|id| id.0)
                )
            };
            let tokens: Vec<_> = read.tokens.iter().map(describe).collect();
            assert_eq!(tokens, ["t1 c n1 Some(1001)", "t2 c n2 None"], "{text}");
            assert!(read.commented_rows.is_empty(), "{text}");
        }
    }

    #[test]
    fn comment_that_looks_like_a_record_is_reported() {
        let text = "# a, b, c\nnote,token,cluster_id,node_name\n#1 in the rack,t1,c,n1\n,t2,c,n2";
        let read = read(text).unwrap();
        assert_eq!((read.tokens.len(), read.commented_rows), (1, vec![3]));
    }

    #[test]
    fn ambiguous_records_are_rejected() {
        const HEADER: &str = "note,token,cluster_id,node_name,server_id";
        for (text, expected) in [
            (
                format!("{HEADER}\n,t,c,n,1.000"),
                "line 2: `server_id` is invalid",
            ),
            (
                format!("{HEADER}\n,t,c,n,1.5"),
                "line 2: `server_id` is invalid",
            ),
            (
                format!("{HEADER}\n,t,c,n,-1.0"),
                "line 2: `server_id` is invalid",
            ),
            (
                format!("{HEADER}\n \"a,b\",t,c,n"),
                "line 2: a quote after a space",
            ),
            (
                r#"{"token": "a", "TOKEN": "b"}"#.to_owned(),
                "line 1: two keys mean `token`",
            ),
        ] {
            let error = parse_tokens(&text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn errors_name_invisible_characters() {
        for text in [
            "token,cluster_id,node_name\nhunter2\u{200b},c,n",
            "token,cluster_id,node_name\nhunter2,c\u{200b},n",
            "token,cluster_id\u{200b},node_name\nhunter2,c,n",
            "token\u{200b},cluster_id,node_name\nhunter2,c,n",
            "{\"token\":\u{200b}\"hunter2\"}",
            "[{\"token\u{200b}\":\"hunter2\"}]",
        ] {
            let error = parse_tokens(text).unwrap_err().to_string();
            assert!(
                error.contains("U+200B (zero-width space)") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn oversized_records_are_rejected() {
        let commas = ",".repeat(2 << 20);
        let zeros = "0,".repeat(1 << 20);
        for (text, expected) in [
            (commas.clone(), "line 1: the record is longer than 1024 KiB"),
            (format!("token\n{commas}"), "line 2: the record is longer"),
            (format!("[[{zeros}0]]"), "entry 1: the record is longer"),
            (
                format!("{{\"tokens\":[{zeros}0]}}"),
                "entry 1: `token` is missing",
            ),
        ] {
            let error = parse_tokens(&text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn errors_name_the_line_but_not_the_token() {
        for (row, expected) in [
            ("hunter2,c2,n2", "line 3 repeats the token of line 2"),
            (
                "other,c1,n1",
                "line 3 repeats the cluster_id and node_name of line 2",
            ),
            ("other,c2", "line 3: `node_name` is missing"),
            ("other,c2,hunter2!", "line 3: `node_name` is invalid"),
        ] {
            let error = parse_tokens(&format!(
                "token,cluster_id,node_name\r\nhunter2,c1,n1\r\n{row}"
            ))
            .unwrap_err()
            .to_string();
            assert!(
                error.starts_with(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
