//! The template of the signed string (SIGN-2).
//!
//! A template must cover method, path, timestamp and body, and two different requests must never give the same string.

use super::file::DialectFile;
use super::format::{Encoding, TimeFormat};
use crate::endpoint::Endpoint;
use crate::hash::Sha256Hex;

pub(super) const DEFAULT: &str = "{method}\n{path}\n{timestamp}\n{body_sha256}";

/// The parts of a request that a signature can cover, exactly as they are sent.
#[derive(Debug, Clone, Copy)]
pub struct SignedRequest<'a> {
    /// The method.
    pub method: &'a str,
    /// The path after the base URL, with its query.
    pub path: &'a str,
    /// The value of the agent ID header.
    pub agent_id: &'a str,
    /// The value of the timestamp header.
    pub timestamp: &'a str,
    /// The body in the dialect's form.
    pub body: &'a [u8],
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    Method,
    Path,
    EndpointPath,
    AgentId,
    Timestamp,
    BodyHash,
    Body,
}

const PLACEHOLDERS: [(&str, Part); 7] = [
    ("{method}", Part::Method),
    ("{path}", Part::Path),
    ("{endpoint_path}", Part::EndpointPath),
    ("{timestamp}", Part::Timestamp),
    ("{body_sha256}", Part::BodyHash),
    ("{body}", Part::Body),
    ("{agent_id}", Part::AgentId),
];

#[derive(Debug)]
pub(super) struct SignedString(Vec<Part>);

impl SignedString {
    pub(super) fn parse(file: &DialectFile) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = file.signed_string.as_str();
        while !rest.is_empty() {
            let text = &rest[..rest.find(['{', '}']).unwrap_or(rest.len())];
            let (length, part) = match PLACEHOLDERS.iter().find(|it| rest.starts_with(it.0)) {
                Some((name, part)) if parts.contains(part) => {
                    return Err(format!("{name} occurs twice; remove one"));
                }
                Some((name, part)) => (name.len(), part.clone()),
                None if text.is_empty() => {
                    let unknown = rest.split_inclusive('}').next().unwrap_or(rest);
                    return Err(format!(
                        "{:?} is not a placeholder; use {}",
                        crate::id::shown(unknown),
                        PLACEHOLDERS.map(|it| it.0).join(", ")
                    ));
                }
                None if text.contains(r"\n") => {
                    return Err(r#"it has a backslash followed by n; for a line feed, write "\n" in double quotes"#.to_owned());
                }
                None => (text.len(), Part::Text(text.to_owned())),
            };
            parts.push(part);
            rest = &rest[length..];
        }
        let required: [(&[Part], &str); 4] = [
            (&[Part::Method], "{method}"),
            (
                &[Part::Path, Part::EndpointPath],
                "{path} or {endpoint_path}",
            ),
            (&[Part::Timestamp], "{timestamp}"),
            (&[Part::BodyHash, Part::Body], "{body_sha256} or {body}"),
        ];
        for (any, names) in required {
            if !any.iter().any(|part| parts.contains(part)) {
                return Err(format!(
                    "a signature must cover method, path, timestamp and body; add {names}"
                ));
            }
        }
        check_unambiguous(&parts, file)?;
        Ok(Self(parts))
    }

    pub(super) fn render(&self, file: &DialectFile, request: &SignedRequest<'_>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(file.signed_prefix.len() + request.path.len() + 96);
        bytes.extend_from_slice(file.signed_prefix.as_bytes());
        for part in &self.0 {
            let mut put = |value: &[u8]| bytes.extend_from_slice(value);
            match part {
                Part::Text(text) => put(text.as_bytes()),
                Part::Method => put(request.method.as_bytes()),
                Part::Path => put(request.path.as_bytes()),
                Part::EndpointPath => {
                    let below = request.path.strip_prefix(&file.base_path);
                    put(below.unwrap_or(request.path).as_bytes());
                }
                Part::AgentId => put(request.agent_id.as_bytes()),
                Part::Timestamp => put(request.timestamp.as_bytes()),
                Part::Body => put(request.body),
                Part::BodyHash => {
                    let hash = Sha256Hex::of(request.body);
                    match file.body_hash_encoding {
                        Encoding::Hex => put(&hash.hex()),
                        other => put(other.encode(hash.as_bytes()).as_bytes()),
                    }
                }
            }
        }
        bytes
    }
}

/// Splits the template from both ends for as long as each part's boundary can be found. At most one part may remain.
fn check_unambiguous(parts: &[Part], file: &DialectFile) -> Result<(), String> {
    let can_contain = |part: &Part, byte: u8| match part {
        Part::Text(text) => text.as_bytes().contains(&byte),
        Part::Method => byte.is_ascii_uppercase(),
        Part::Timestamp if file.header_time_format != TimeFormat::Rfc3339 => byte.is_ascii_digit(),
        Part::Timestamp => b"0123456789-:.+TZ".contains(&byte),
        Part::AgentId => byte.is_ascii_alphanumeric() || b"_-".contains(&byte),
        Part::BodyHash => byte.is_ascii_alphanumeric() || b"+/_-=".contains(&byte),
        // A request with a query is rejected, so only the characters of valid paths count.
        Part::Path | Part::EndpointPath => {
            let paths = Endpoint::ALL.iter().map(|endpoint| file.path(*endpoint));
            let mut paths = paths.chain([file.base_path.as_str()]);
            byte.is_ascii_alphanumeric()
                || b"._-".contains(&byte)
                || paths.any(|path| path.as_bytes().contains(&byte))
        }
        Part::Body => true,
    };
    let is_self_delimiting = |part: &Part| match part {
        Part::Text(_) | Part::BodyHash => true,
        Part::Timestamp => file.header_time_format == TimeFormat::Rfc3339,
        _ => false,
    };
    let ends_before = |part: &Part, next: &Part| match next {
        Part::Text(text) => text.bytes().any(|byte| !can_contain(part, byte)),
        Part::Path | Part::EndpointPath => !can_contain(part, b'/'),
        _ => (0..=u8::MAX).all(|byte| !can_contain(part, byte) || !can_contain(next, byte)),
    };
    let starts_after = |part: &Part, previous: &Part| {
        !matches!(previous, Part::Path | Part::EndpointPath) && ends_before(part, previous)
    };
    let mut rest = parts;
    loop {
        rest = match rest {
            [] | [_] => return Ok(()),
            [first, next, ..] if is_self_delimiting(first) || ends_before(first, next) => {
                &rest[1..]
            }
            [.., previous, last] if is_self_delimiting(last) || starts_after(last, previous) => {
                &rest[..rest.len() - 1]
            }
            [first, ..] => {
                let name = PLACEHOLDERS.iter().find(|it| it.1 == *first);
                return Err(format!(
                    "the end of {} is ambiguous, so one signature could fit two requests; separate the parts with \"\\n\" or \"|\"",
                    name.map_or("a part", |it| it.0)
                ));
            }
        };
    }
}
