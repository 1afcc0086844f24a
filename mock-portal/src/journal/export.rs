//! The journal as a file that can be given away: JSON lines, or an HTTP Archive.
//!
//! What is not kept cannot leak: no headers, so no signatures, and no answers, so nothing that was sealed. What agents
//! wrote into their bodies goes through `without_secrets`; a body that is no JSON, and whatever a query said, stays here.
//! The file is made while it is read, a page at a time.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use protocol::time::Timestamp;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Filter, Journal, Line, Match, REDACTED};

/// The export format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// One entry per line, as in `GET /journal`.
    #[default]
    Jsonl,
    /// HTTP Archive 1.2, for browser developer tools.
    Har,
}

impl Format {
    /// The type of its content.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Jsonl => "application/jsonl",
            Self::Har => "application/json",
        }
    }
}

/// The JSON Schema of an HTTP Archive, as far as a reader needs it to take one for it.
pub(crate) fn har_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "description": "An HTTP Archive 1.2.", "type": "object", "required": ["log"],
        "properties": {"log": {"type": "object", "required": ["version", "creator", "entries"], "properties": {
            "version": {"const": "1.2"}, "creator": {"type": "object"}, "entries": {"type": "array", "items": {"type": "object"}},
        }}},
    })
}

/// Entries that are read at a time.
const PAGE: usize = 100;

/// The file of all entries that are meant, with a number above `since`, up to the one that is the last now.
pub fn file(journal: Arc<Journal>, matching: Match, since: u64, format: Format) -> File {
    let last = journal.ring().last();
    let mut filter = Filter {
        matching,
        since: Some(since),
        limit: PAGE,
        bodies: true,
    };
    let mut between = "";
    let pages = std::iter::from_fn(move || {
        let page = journal.page(&filter);
        filter.since = Some(page.next);
        let mut text = String::new();
        for line in page
            .entries
            .into_iter()
            .filter(|line| line.sequence <= last)
        {
            let line = shareable(line);
            match format {
                Format::Jsonl => {
                    let line = serde_json::to_string(&line);
                    text.push_str(&line.expect("a line is made of strings, numbers and lists"));
                    text.push('\n');
                }
                Format::Har => text.push_str(&format!("{between}{}", har(line))),
            }
            between = ",\n";
        }
        (!text.is_empty()).then(|| Bytes::from(text))
    });
    let (head, tail) = match format {
        Format::Jsonl => (None, None),
        Format::Har => {
            let creator = json!({"name": "mock-portal", "version": env!("CARGO_PKG_VERSION")});
            let head = format!(r#"{{"log":{{"version":"1.2","creator":{creator},"entries":["#);
            (Some(Bytes::from(head)), Some(Bytes::from_static(b"]}}\n")))
        }
    };
    File(Box::new(head.into_iter().chain(pages).chain(tail)))
}

/// A file, piece by piece.
pub struct File(Box<dyn Iterator<Item = Bytes> + Send>);

impl Iterator for File {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.0.next()
    }
}

impl Body for File {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.get_mut().next().map(|piece| Ok(Frame::data(piece))))
    }
}

/// An entry without what only its agent and the portal should know.
fn shareable(mut line: Line) -> Line {
    if let Some((path, _)) = line.target.split_once('?') {
        line.target = format!("{path}?{REDACTED}");
        // What was to be signed has the query in it.
        if let Some(why) = &mut line.explanation {
            why.signature = None;
            if let Some((path, _)) = why.came.split_once('?') {
                why.came = format!("{path}?{REDACTED}");
            }
        }
    }
    line.body = line.body.and_then(|body| {
        let mut body: Value = serde_json::from_str(&body).ok()?;
        without_secrets(&mut body);
        Some(body.to_string())
    });
    line
}

/// Parts of the names of members whose values are secret, sealed, or proofs of a key.
const SECRET: [&str; 16] = [
    "token",
    "secret",
    "passw",
    "passphrase",
    "pwd",
    "access_key",
    "api_key",
    "apikey",
    "private",
    "authorization",
    "credential",
    "cookie",
    "kubeconfig",
    "sealed",
    "signature",
    "proof",
];

/// Takes out what is secret by its name, at any depth.
fn without_secrets(value: &mut Value) {
    match value {
        Value::Object(members) => {
            for (name, value) in members {
                let name = name.to_ascii_lowercase();
                if SECRET.iter().any(|part| name.contains(part)) {
                    *value = REDACTED.into();
                } else {
                    without_secrets(value);
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(without_secrets),
        _ => {}
    }
}

/// An entry of an HTTP Archive. What the journal does not keep is -1 or empty, as the format has it; what the format has
/// no place for stands in `_journal`.
fn har(mut line: Line) -> Value {
    let ms = line.latency_us as f64 / 1000.0;
    let begun = Timestamp::from_unix_ms(line.at.unix_ms() - line.latency_us.div_ceil(1000) as i64);
    let why = line.explanation.as_ref();
    let why = why.map(|why| format!("{}: expected {}; got {}", why.rule, why.expected, why.came));
    let status = http::StatusCode::from_u16(line.status).ok();
    let kind = match (line.code, why.is_some()) {
        (Some(_), _) => protocol::problem::Problem::CONTENT_TYPE,
        (None, false) => "application/json",
        (None, true) => "", // a page, or the Manager's own words
    };
    let mut entry = json!({
        "startedDateTime": begun, "time": ms,
        "request": {
            "method": line.method, "url": format!("http://mock-portal{}", line.target), "httpVersion": "HTTP/1.1",
            "cookies": [], "headers": [], "queryString": [], "headersSize": -1, "bodySize": -1,
        },
        "response": {
            "status": line.status, "statusText": status.and_then(|status| status.canonical_reason()).unwrap_or_default(),
            "httpVersion": "HTTP/1.1", "cookies": [], "headers": [], "content": {"size": -1, "mimeType": kind},
            "redirectURL": "", "headersSize": -1, "bodySize": -1,
        },
        "cache": {}, "timings": {"send": 0, "wait": ms, "receive": 0},
        "comment": why.unwrap_or_default(),
    });
    if let Some(body) = line.body.take() {
        entry["request"]["postData"] = json!({"mimeType": "application/json", "text": body});
    }
    entry["_journal"] = json!(line);
    entry
}
