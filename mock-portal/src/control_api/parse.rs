//! Strict parsing of control request bodies and queries. All unknown names are reported together.
//!
//! The agent API ignores unknown fields (WIRE-5) because the peer may be newer. Control requests
//! are written by hand or by scripts, where a silently ignored typo is hard to debug.

use std::fmt;
use std::str::FromStr;

use protocol::json;
use serde::de::value::Error as ValueError;
use serde::de::{DeserializeOwned, IntoDeserializer};
use serde_json::Value;

use super::error::{ControlApiError, suggestion};

/// The fields that a JSON object may have, each with its nested structure.
#[derive(Debug)]
pub(crate) struct Fields(pub(crate) &'static [(&'static str, Shape)]);

/// The nested structure of a field, for finding unknown names.
#[derive(Debug)]
pub(crate) enum Shape {
    /// A value that is not checked: a scalar, or an object with arbitrary keys.
    Any,
    Object(&'static Fields),
    /// An array of objects.
    ArrayOf(&'static Fields),
}

/// Parses a body. Checks the syntax first, then reports all unknown fields in one error, then
/// checks the types.
pub(super) fn body<T: DeserializeOwned>(
    bytes: &[u8],
    fields: &Fields,
) -> Result<T, ControlApiError> {
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Err(ControlApiError::invalid(
            "the body is empty",
            format!("send a JSON object with {}", names(fields)),
        ));
    }
    let json = json::scan(bytes).map_err(invalid_json)?;
    let value: Value = json.read().map_err(invalid_json)?;
    let mut unknown = Vec::new();
    find_unknown(&value, fields, "", &mut unknown);
    if !unknown.is_empty() {
        return Err(ControlApiError::invalid(
            format!(
                "unknown {}: {}",
                plural("field", unknown.len()),
                unknown.join("; ")
            ),
            format!(
                "nothing was changed; correct the names or leave them out; the fields are {}",
                names(fields)
            ),
        ));
    }
    json.read().map_err(|error| {
        ControlApiError::invalid(
            format!("invalid body: {error}"),
            format!("its fields are {}", names(fields)),
        )
    })
}

/// Parses a body as arbitrary JSON. The caller validates the field names.
pub(super) fn any_object(bytes: &[u8]) -> Result<Value, ControlApiError> {
    json::scan(bytes)
        .map_err(invalid_json)?
        .read()
        .map_err(invalid_json)
}

fn invalid_json(error: impl fmt::Display) -> ControlApiError {
    ControlApiError::invalid(
        format!("the body is not valid JSON: {error}"),
        "send one JSON object in UTF-8",
    )
}

/// Lists the allowed fields, with nested fields in parentheses.
fn names(fields: &Fields) -> String {
    let name = |(name, shape): &(&str, Shape)| match shape {
        Shape::Any => (*name).to_owned(),
        Shape::Object(fields) | Shape::ArrayOf(fields) => format!("{name} ({})", names(fields)),
    };
    fields.0.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn find_unknown(value: &Value, fields: &Fields, path: &str, unknown: &mut Vec<String>) {
    let Some(object) = value.as_object() else {
        return;
    };
    for (name, field_value) in object {
        let field_path = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        match fields.0.iter().find(|(known, _)| known == name) {
            None => unknown.push(with_suggestion(
                &field_path,
                name,
                fields.0.iter().map(|(known, _)| *known),
            )),
            Some((_, Shape::Any)) => {}
            Some((_, Shape::Object(fields))) => {
                find_unknown(field_value, fields, &field_path, unknown);
            }
            Some((_, Shape::ArrayOf(fields))) => {
                for (index, value) in field_value.as_array().into_iter().flatten().enumerate() {
                    find_unknown(value, fields, &format!("{field_path}[{index}]"), unknown);
                }
            }
        }
    }
}

fn with_suggestion<'a>(
    field_path: &str,
    name: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> String {
    match suggestion(name, known) {
        Some(similar) => format!("{field_path:?} (did you mean {similar:?}?)"),
        None => format!("{field_path:?}"),
    }
}

fn plural(noun: &str, count: usize) -> String {
    if count == 1 {
        noun.to_owned()
    } else {
        format!("{noun}s")
    }
}

/// The parameters of a query string.
#[derive(Debug)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the text after the `?`, if any. Rejects repeated names.
    pub(super) fn parse(text: Option<&str>) -> Result<Self, ControlApiError> {
        let mut parameters: Vec<(String, String)> = Vec::new();
        for (name, value) in form_urlencoded::parse(text.unwrap_or_default().as_bytes()) {
            if parameters.iter().any(|(existing, _)| *existing == name) {
                return Err(ControlApiError::invalid(
                    format!("the query names {name:?} more than once"),
                    "name it once",
                ));
            }
            parameters.push((name.into_owned(), value.into_owned()));
        }
        Ok(Self(parameters))
    }

    /// Rejects all unknown parameters in one error.
    pub(super) fn reject_unknown(&self, known: &[&str]) -> Result<(), ControlApiError> {
        let names = self.0.iter().map(|(name, _)| name.as_str());
        let unknown: Vec<_> = names
            .filter(|name| !known.contains(name))
            .map(|name| with_suggestion(name, name, known.iter().copied()))
            .collect();
        if unknown.is_empty() {
            return Ok(());
        }
        let hint = match known {
            [] => "this call takes no query".to_owned(),
            known => format!("this call takes {}", known.join(", ")),
        };
        Err(ControlApiError::invalid(
            format!("unknown query parameters: {}", unknown.join("; ")),
            hint,
        ))
    }

    /// Parses a parameter with [`FromStr`]. Returns `None` if it is absent.
    pub(crate) fn get<T: FromStr>(&self, name: &str) -> Result<Option<T>, ControlApiError>
    where
        T::Err: fmt::Display,
    {
        self.parse_with(name, |value| value.parse())
    }

    /// Parses a parameter as an enum value, using its JSON name. Returns `None` if it is absent.
    pub(super) fn get_enum<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, ControlApiError> {
        self.parse_with(name, |value| {
            T::deserialize(IntoDeserializer::<ValueError>::into_deserializer(value))
        })
    }

    fn parse_with<T, E: fmt::Display>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, ControlApiError> {
        let Some((_, value)) = self.0.iter().find(|(key, _)| key == name) else {
            return Ok(None);
        };
        parse(value).map(Some).map_err(|error| {
            ControlApiError::invalid(
                format!("invalid query parameter {name}={value:?}: {error}"),
                "correct it or leave it out",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Input {
        name: String,
        count: Option<u32>,
        host: Option<Host>,
        addons: Option<Vec<Host>>,
        options: Option<Value>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Host {
        retention: u32,
    }

    const HOST: Fields = Fields(&[("retention", Shape::Any)]);
    const INPUT: Fields = Fields(&[
        ("name", Shape::Any),
        ("count", Shape::Any),
        ("host", Shape::Object(&HOST)),
        ("addons", Shape::ArrayOf(&HOST)),
        ("options", Shape::Any),
    ]);

    #[test]
    fn parses_valid_body() {
        let input: Input = body(
            br#"{"name": "n", "options": {"any": 1}, "addons": [{"retention": 1}]}"#,
            &INPUT,
        )
        .unwrap();
        assert_eq!(
            (input.name.as_str(), input.addons),
            ("n", Some(vec![Host { retention: 1 }]))
        );
    }

    #[test]
    fn reports_all_errors_in_invalid_body() {
        let rows: &[(&[u8], &[&str])] = &[
            (b"", &["empty", "name, count"]),
            (b"  \n", &["empty"]),
            (b"{", &["not valid JSON"]),
            (b"name=n", &["not valid JSON"]),
            (b"\xef\xbb\xbf{}", &["not valid JSON"]),
            (br#"{"name": "a", "name": "b"}"#, &["name"]),
            (
                br#"{"nam": "n", "colour": 1, "host": {"retentoin": 1}, "addons": [{}, {"x": 1}]}"#,
                &[
                    r#""nam" (did you mean "name"?)"#,
                    r#""colour""#,
                    r#""host.retentoin" (did you mean "retention"?)"#,
                    r#""addons[1].x""#,
                    "fields",
                ],
            ),
            (br#"{"count": 1}"#, &["name"]),
            (br#"{"name": "n", "count": "1"}"#, &["count"]),
            (br#"["n"]"#, &["invalid body"]),
        ];
        for (bytes, expected) in rows {
            let error = body::<Input>(bytes, &INPUT).unwrap_err();
            let text = format!("{} {}", error.detail, error.hint);
            for fragment in *expected {
                assert!(text.contains(fragment), "{fragment:?} is not in {text:?}");
            }
        }
    }

    #[test]
    fn parses_query_and_reports_all_unknown_names() {
        let known = ["limit", "agent", "code"];
        let query = Query::parse(Some("limit=5&agent=agt%5F1")).unwrap();
        query.reject_unknown(&known).unwrap();
        assert_eq!(query.get::<u32>("limit").unwrap(), Some(5));
        assert_eq!(
            query.get_enum::<String>("agent").unwrap().as_deref(),
            Some("agt_1")
        );
        assert_eq!(query.get::<String>("code").unwrap(), None);

        let error = Query::parse(Some("limt=5&x"))
            .unwrap()
            .reject_unknown(&known)
            .unwrap_err();
        assert!(
            error
                .detail
                .contains(r#""limt" (did you mean "limit"?); "x""#),
            "{}",
            error.detail
        );
        assert!(
            error.hint.contains("takes limit, agent, code"),
            "{}",
            error.hint
        );

        assert!(
            Query::parse(Some("limit=5&limit=6"))
                .unwrap_err()
                .detail
                .contains("more than once")
        );
        let error = Query::parse(Some("limit=many"))
            .unwrap()
            .get::<u32>("limit")
            .unwrap_err();
        assert!(error.detail.contains(r#"limit="many""#), "{}", error.detail);
    }
}
