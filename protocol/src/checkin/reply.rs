//! What a Manager's answer says. What an agent does about it is the agent's.

use std::fmt;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::snapshot::RawSnapshot;
use super::{ANSWER_BYTES_MAX, EntityTag};
use crate::text::{describe_compression, describe_redirect};

/// Characters of the Manager's own words that are kept.
const MESSAGE_CHARS_MAX: usize = 300;

/// What came back. A snapshot is as large as its site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The host has what it should have: 304.
    NotModified,
    /// What the host should have.
    Snapshot {
        /// Its tag; none where the Manager gave none that can be sent back.
        tag: Option<EntityTag>,
        /// The snapshot.
        snapshot: RawSnapshot,
    },
    /// Anything else.
    Refused(Refusal),
}

/// A check-in that the Manager did not answer as it should.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Refusal {
    /// The status.
    pub status: u16,
    /// The Manager's word for it: `unauthorized`.
    pub code: Option<String>,
    /// What is wrong, in words.
    pub message: Option<String>,
}

impl fmt::Display for Refusal {
    /// `401 unauthorized: no such key`. What was answered with 200 needs no number.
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

/// What stands around a snapshot.
#[derive(Deserialize)]
struct Envelope {
    data: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct Problem {
    error: Told,
}

#[derive(Deserialize)]
struct Told {
    #[serde(default)]
    code: Option<String>,
    #[serde(default)]
    message: Option<String>,
}

/// Reads an answer: status, headers (names in lower case) and body. Pure, and never panics, whatever the bytes are.
///
/// The tag is read from a 200 only: that of an error is about the error's own body. A redirect is not followed (CHK-10); where it
/// leads is told, since the Manager's address is what is wrong then.
pub fn read_reply(status: u16, headers: &[(&str, &[u8])], body: &[u8]) -> Reply {
    let header = |name: &str| {
        let found = headers.iter().find(|(it, _)| *it == name);
        found.and_then(|(_, value)| std::str::from_utf8(value).ok())
    };
    let refused = |code: Option<String>, message: Option<String>| {
        // It is told in one line of a log.
        let one_line = |c: char| if c.is_control() { ' ' } else { c };
        let cut = |text: String| text.chars().take(MESSAGE_CHARS_MAX).map(one_line).collect();
        Reply::Refused(Refusal {
            status,
            code: code.map(cut),
            message: message.map(cut),
        })
    };
    match status {
        304 => Reply::NotModified,
        200 => match snapshot(body) {
            Ok(snapshot) => Reply::Snapshot {
                tag: header("etag").and_then(|tag| tag.parse().ok()),
                snapshot,
            },
            Err(why) => refused(None, describe_compression(headers).or(Some(why))),
        },
        300..=399 => {
            let redirect = describe_redirect(status, headers);
            let redirect = redirect.as_deref().unwrap_or("redirected to nowhere");
            let why = format!("{redirect}; set MANAGER_URL to the Manager's own URL");
            refused(None, Some(why))
        }
        _ => match serde_json::from_slice::<Problem>(body) {
            Ok(Problem { error }) => refused(error.code, error.message),
            // What others say of a path that they do not have.
            Err(_) if [404, 405, 501].contains(&status) => refused(None, Some(WHOSE.to_owned())),
            Err(_) => refused(None, describe_compression(headers)),
        },
    }
}

/// Whoever answers so may be somebody else.
const WHOSE: &str = "is MANAGER_URL the Manager's address?";

fn snapshot(body: &[u8]) -> Result<RawSnapshot, String> {
    if body.len() > ANSWER_BYTES_MAX {
        return Err(format!(
            "its body has {} bytes; at most {ANSWER_BYTES_MAX} are read",
            body.len()
        ));
    }
    let envelope: Envelope = serde_json::from_slice(body).map_err(|error| {
        // A Manager answers any wrong path with the page of its documentation.
        format!("its body is not a snapshot ({error}): {WHOSE}")
    })?;
    let data = envelope.data.ok_or("its body has no `data`")?;
    RawSnapshot::new(data).map_err(|refused| refused.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ETAG: (&str, &[u8]) = ("etag", b"\"e1\"");

    fn told(status: u16, headers: &[(&str, &[u8])], body: &str) -> String {
        match read_reply(status, headers, body.as_bytes()) {
            Reply::NotModified => "not modified".to_owned(),
            Reply::Snapshot { tag, snapshot } => {
                let tag = tag.map_or("-".to_owned(), |tag| tag.to_string());
                format!("{tag} {}", snapshot.as_str())
            }
            Reply::Refused(refusal) => refusal.to_string(),
        }
    }

    #[test]
    fn compression_and_redirects_are_named() {
        for status in [200, 500] {
            let text = told(status, &[("content-encoding", b"br")], "\u{1b}");
            assert!(text.contains("compressed (Content-Encoding: br)"), "{text}");
        }
        let text = told(308, &[("location", b"https://me:pw@m.example/?pw")], "");
        assert!(
            text.starts_with("308: redirected to https://…@m.example/?…;"),
            "{text}"
        );
    }

    // rule CHK-3, rule CHK-10
    #[test]
    fn an_answer_is_a_snapshot_or_says_why_not() {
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
                "302: redirected to nowhere; set MANAGER_URL to the Manager's own URL",
            ),
        ];
        for (status, body, says) in rows {
            assert_eq!(told(status, &[ETAG], body), says);
        }
        let page = told(200, &[], "<!doctype html>");
        assert!(page.contains("is MANAGER_URL the Manager's"), "{page}");
        assert_eq!(told(200, &[], r#"{"data": {}}"#), "- {}");
        assert_eq!(
            told(200, &[("etag", b"a\nb")], r#"{"data": {}}"#),
            "- {}",
            "what cannot be sent back is no tag"
        );
    }
}
