//! Parses the Manager's responses. The agent decides how to react to them.

use std::fmt;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::snapshot::{RawSnapshot, SnapshotPartError};
use super::{EntityTag, RESPONSE_BYTES_MAX};
use crate::text::{describe_compression, describe_redirect};

/// Error codes and messages are truncated to this length.
const MESSAGE_CHARS_MAX: usize = 300;

/// A parsed check-in response. The size of a snapshot grows with its site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// HTTP 304: the host's snapshot is current.
    NotModified,
    /// The host's desired configuration.
    Snapshot {
        /// `None` if the Manager sent no tag that can be sent back.
        tag: Option<EntityTag>,
        snapshot: RawSnapshot,
    },
    /// An error status, a redirect or an invalid body.
    Refused(CheckInErrorResponse),
}

/// A check-in response that is neither a snapshot nor a 304.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CheckInErrorResponse {
    pub status: u16,
    /// The Manager's error code, such as `unauthorized`.
    pub code: Option<String>,
    /// A human-readable description of the error.
    pub message: Option<String>,
}

impl fmt::Display for CheckInErrorResponse {
    /// Formats as `401 unauthorized: no such key`. A status of 200 is omitted.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let (200, Some(message)) = (self.status, &self.message) {
            return formatter.write_str(message);
        }
        write!(formatter, "{}", self.status)?;
        if let Some(code) = &self.code {
            write!(formatter, " {code}")?;
        }
        match &self.message {
            Some(message) => write!(formatter, ": {message}"),
            None => Ok(()),
        }
    }
}

/// The JSON object that wraps a snapshot.
#[derive(Deserialize)]
struct Envelope {
    data: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct ErrorBody {
    error: ErrorDetails,
}

#[derive(Deserialize)]
struct ErrorDetails {
    #[serde(default)]
    code: Option<String>,
    #[serde(default)]
    message: Option<String>,
}

/// Parses a response. Header names must be in lower case. Never panics, even on malformed input.
///
/// The entity tag is read only from a 200, because the tag of an error describes the error's body.
/// A redirect is not followed (CHK-10). Its destination is reported, because it means that the
/// Manager's URL is misconfigured.
pub fn read_reply(status: u16, headers: &[(&str, &[u8])], body: &[u8]) -> Reply {
    let header = |name: &str| {
        let entry = headers.iter().find(|(it, _)| *it == name);
        entry.and_then(|(_, value)| std::str::from_utf8(value).ok())
    };
    let error_reply = |code: Option<String>, message: Option<String>| {
        // The message must fit on one log line.
        let one_line = |c: char| if c.is_control() { ' ' } else { c };
        let truncate = |text: String| text.chars().take(MESSAGE_CHARS_MAX).map(one_line).collect();
        Reply::Refused(CheckInErrorResponse {
            status,
            code: code.map(truncate),
            message: message.map(truncate),
        })
    };

    match status {
        304 => Reply::NotModified,
        200 => match parse_snapshot(body) {
            Ok(snapshot) => Reply::Snapshot {
                tag: header("etag").and_then(|tag| tag.parse().ok()),
                snapshot,
            },
            Err(error) => {
                let message = describe_compression(headers).unwrap_or_else(|| error.to_string());
                error_reply(None, Some(message))
            }
        },
        300..=399 => {
            let redirect = describe_redirect(status, headers);
            let redirect = redirect
                .as_deref()
                .unwrap_or("redirect without a Location header");
            let message = format!("{redirect}; set MANAGER_URL to the Manager's own URL");
            error_reply(None, Some(message))
        }
        _ => match serde_json::from_slice::<ErrorBody>(body) {
            Ok(ErrorBody { error }) => error_reply(error.code, error.message),
            // Other servers send these statuses for an unknown path.
            Err(_) if [404, 405, 501].contains(&status) => {
                error_reply(None, Some(WRONG_URL_HINT.to_owned()))
            }
            Err(_) => error_reply(None, describe_compression(headers)),
        },
    }
}

/// Appended to errors that suggest that the server is not a Manager.
const WRONG_URL_HINT: &str = "is MANAGER_URL the Manager's address?";

/// The reason why the body of a 200 is not a snapshot.
#[derive(Debug, thiserror::Error)]
enum BodyError {
    #[error("its body has {bytes} bytes; at most {RESPONSE_BYTES_MAX} are read")]
    TooLarge { bytes: usize },
    /// The message has the hint because a Manager serves its documentation page for any unknown
    /// path.
    #[error("its body is not a snapshot ({0}): {WRONG_URL_HINT}")]
    NoEnvelope(serde_json::Error),
    #[error("its body has no `data`")]
    NoData,
    #[error(transparent)]
    InvalidData(#[from] SnapshotPartError),
}

fn parse_snapshot(body: &[u8]) -> Result<RawSnapshot, BodyError> {
    if body.len() > RESPONSE_BYTES_MAX {
        return Err(BodyError::TooLarge { bytes: body.len() });
    }
    let envelope: Envelope = serde_json::from_slice(body).map_err(BodyError::NoEnvelope)?;
    let data = envelope.data.ok_or(BodyError::NoData)?;
    Ok(RawSnapshot::new(data)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ETAG: (&str, &[u8]) = ("etag", b"\"e1\"");

    fn describe_reply(status: u16, headers: &[(&str, &[u8])], body: &str) -> String {
        match read_reply(status, headers, body.as_bytes()) {
            Reply::NotModified => "not modified".to_owned(),
            Reply::Snapshot { tag, snapshot } => {
                let tag = tag.map_or("-".to_owned(), |tag| tag.to_string());
                format!("{tag} {}", snapshot.as_str())
            }
            Reply::Refused(error) => error.to_string(),
        }
    }

    #[test]
    fn compression_and_redirects_are_named() {
        for status in [200, 500] {
            let text = describe_reply(status, &[("content-encoding", b"br")], "\u{1b}");
            assert!(text.contains("compressed (Content-Encoding: br)"), "{text}");
        }
        let text = describe_reply(308, &[("location", b"https://me:pw@m.example/?pw")], "");
        assert!(
            text.starts_with("308: redirected to https://…@m.example/?…;"),
            "{text}"
        );
    }

    // rule CHK-3, rule CHK-10
    #[test]
    fn parses_snapshots_and_describes_errors() {
        let rows = [
            (200, r#"{"data": {"a": 1}, "meta": 2}"#, "\"e1\" {\"a\": 1}"),
            (304, "", "not modified"),
            (200, "{}", "its body has no `data`"),
            (200, r#"{"data": null}"#, "its body has no `data`"),
            (
                401,
                r#"{"error": {"code": "unauthorized", "message": "no such key"}}"#,
                "401 unauthorized: no such key",
            ),
            (500, r#"{"error": {"message": "a\nb"}}"#, "500: a b"),
            (429, "<html>", "429"),
            (404, "<html>", "404: is MANAGER_URL the Manager's address?"),
            (
                302,
                "",
                "302: redirect without a Location header; set MANAGER_URL to the Manager's own URL",
            ),
        ];
        for (status, body, expected) in rows {
            assert_eq!(describe_reply(status, &[ETAG], body), expected);
        }
        let page = describe_reply(200, &[], "<!doctype html>");
        assert!(page.contains("is MANAGER_URL the Manager's"), "{page}");
        assert_eq!(describe_reply(200, &[], r#"{"data": {}}"#), "- {}");
        assert_eq!(
            describe_reply(200, &[("etag", b"a\nb")], r#"{"data": {}}"#),
            "- {}",
            "a tag that cannot be sent back is dropped"
        );
    }
}
