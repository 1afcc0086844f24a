//! Parses enrollment tokens from JSON lines, a JSON array, a `{"tokens": […]}` object or CSV.
//!
//! Errors name the line and the field but never a value, which might be a token.

use std::collections::BTreeMap;
use std::str::FromStr;

use portal_core::control::TokenLine;
use protocol::id::ServerId;
use serde_json::{Map, Value};

const FORMAT: &str = "expected JSON lines, a JSON array or CSV with the fields token, cluster_id and node_name, and optionally \
                      server_id and boot_image_sha256";

/// How many CSV records, such as titles and comments, may precede the header.
const PREAMBLE_MAX: usize = 20;

/// A token's position in its file, and its fields.
type Record = (String, Value);

/// Decodes UTF-8, or the encoding that a byte order mark names.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (!is_malformed).then(|| text.into_owned())
}

/// Parses all tokens and rejects duplicates.
pub(crate) fn parse_tokens(text: &str) -> Result<Vec<TokenLine>, String> {
    let records = match text.trim_start().chars().next() {
        None => Vec::new(),
        Some('{' | '[') => json_records(text)?,
        Some(_) => csv_records(text)?,
    };
    let parse =
        |(position, fields): &Record| token(fields).map_err(|error| format!("{position}: {error}"));
    let tokens: Vec<TokenLine> = records.iter().map(parse).collect::<Result<_, _>>()?;
    if tokens.is_empty() {
        return Err("it contains no tokens".to_owned());
    }
    reject_duplicates(&tokens, |at| records[at].0.clone())?;
    Ok(tokens)
}

/// Fails if a token or a node occurs twice; `position` describes where a token came from.
pub(crate) fn reject_duplicates(
    tokens: &[TokenLine],
    position: impl Fn(usize) -> String,
) -> Result<(), String> {
    let (mut secrets, mut nodes) = (BTreeMap::new(), BTreeMap::new());
    for (at, token) in tokens.iter().enumerate() {
        let earlier = [
            ("token", secrets.insert(token.token.expose(), at)),
            (
                "cluster_id and node_name",
                nodes.insert((&token.cluster_id, &token.node_name), at),
            ),
        ];
        if let Some((field, first)) = earlier
            .into_iter()
            .find_map(|(field, first)| Some((field, first?)))
        {
            return Err(format!(
                "{} repeats the {field} of {}; each agent needs its own",
                position(at),
                position(first)
            ));
        }
    }
    Ok(())
}

fn json_records(text: &str) -> Result<Vec<Record>, String> {
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    let (mut records, mut line, mut offset) = (Vec::new(), 1, 0);
    while let Some(value) = stream.next() {
        let mut value = value.map_err(|error| {
            format!(
                "line {}, column {}: invalid JSON; {FORMAT}",
                error.line(),
                error.column()
            )
        })?;
        line += text[offset..stream.byte_offset()].matches('\n').count();
        offset = stream.byte_offset();
        match value.get_mut("tokens").map(Value::take).unwrap_or(value) {
            Value::Array(items) => {
                let numbered = (records.len() + 1..).zip(items);
                records.extend(numbered.map(|(number, item)| (format!("entry {number}"), item)));
            }
            single => records.push((format!("line {line}"), single)),
        }
    }
    Ok(records)
}

fn csv_records(text: &str) -> Result<Vec<Record>, String> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let names = |row: &csv::StringRecord| -> Vec<String> {
        row.iter()
            .map(|name| name.to_lowercase().replace([' ', '-'], "_"))
            .collect()
    };
    for delimiter in *b",;\t|" {
        let reader = csv::ReaderBuilder::new()
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true)
            .comment(Some(b'#'))
            .trim(csv::Trim::All)
            .from_reader(text.as_bytes());
        // A flexible reader over valid UTF-8 has no errors.
        let mut rows = reader.into_records().flatten();
        let Some(header) = rows
            .by_ref()
            .take(PREAMBLE_MAX)
            .map(|row| names(&row))
            .find(|names| names.iter().any(|name| name == "token"))
        else {
            continue;
        };
        if let Some(name) = [
            "token",
            "cluster_id",
            "node_name",
            "server_id",
            "boot_image_sha256",
        ]
        .into_iter()
        .find(|name| header.iter().filter(|it| it == name).count() > 1)
        {
            return Err(format!("there are two `{name}` columns; remove one"));
        }
        let rows =
            rows.filter(|row| row.iter().any(|cell| !cell.is_empty()) && names(row) != header);
        return Ok(rows
            .map(|row| {
                let fields: Map<String, Value> = header
                    .iter()
                    .cloned()
                    .zip(row.iter().map(Value::from))
                    .collect();
                (
                    format!("line {}", row.position().map_or(0, csv::Position::line)),
                    fields.into(),
                )
            })
            .collect());
    }
    Err(format!(
        "line 1: neither JSON nor a CSV header with a `token` column; {FORMAT}"
    ))
}

/// Reads one token from its fields. Other fields are ignored.
pub(crate) fn token(fields: &Value) -> Result<TokenLine, String> {
    let missing = |name: &str| format!("`{name}` is missing; {FORMAT}");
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
        server_id: match fields["server_id"].as_u64() {
            None => field(fields, "server_id", "a whole number")?,
            number => number,
        }
        .map(ServerId),
        boot_image_sha256: field(fields, "boot_image_sha256", "64 lowercase hex digits")?,
    })
}

fn field<T: FromStr>(fields: &Value, name: &str, expected: &str) -> Result<Option<T>, String> {
    let value = &fields[name];
    let text = value.as_str().map(str::trim);
    if value.is_null() || matches!(text, Some("" | "NULL" | "\\N")) {
        return Ok(None);
    }
    text.and_then(|text| text.parse().ok())
        .map(Some)
        .ok_or_else(|| format!("`{name}` is invalid; expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
            .unwrap_err();
            assert!(
                error.starts_with(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
