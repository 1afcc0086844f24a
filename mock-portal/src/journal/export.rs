//! Exports the journal in a shareable form: JSON Lines or an HTTP Archive (HAR).
//!
//! The journal stores neither headers nor responses, so signatures and sealed boxes cannot leak.
//! Secret fields in request bodies are redacted by `redact_secrets`. Query strings and non-JSON
//! bodies are omitted. The export is streamed one page at a time.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use protocol::time::Timestamp;
use results::Micros;
use results::traffic::{HarEntry, HarMessage};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::flight::OpenEntry;
use super::{Filter, Journal, Line, Match, REDACTED};

/// The export format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Format {
    /// One entry per line, as in `GET /journal`.
    #[default]
    Jsonl,
    /// HTTP Archive 1.2, for browser developer tools.
    Har,
}

impl Format {
    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::Jsonl => "application/jsonl",
            Self::Har => "application/json",
        }
    }
}

/// Returns a minimal JSON Schema that identifies an HTTP Archive.
pub(crate) fn har_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "description": "An HTTP Archive 1.2.", "type": "object", "required": ["log"],
        "properties": {"log": {"type": "object", "required": ["version", "creator", "entries"], "properties": {
            "version": {"const": "1.2"}, "creator": {"type": "object"}, "entries": {"type": "array", "items": {"type": "object"}},
        }}},
    })
}

/// The number of entries that are read at a time.
const PAGE_SIZE: usize = 100;

/// Exports the matching entries after `since`. Entries that arrive after this call are excluded.
/// If `since` is 0, the requests that are in flight now come last.
pub(crate) fn file(journal: Arc<Journal>, matching: Match, since: u64, format: Format) -> File {
    let ring = journal.ring();
    let last = ring.last();
    let open = ring.open_matches(&matching).filter(|_| since == 0);
    let mut open = open
        .map(OpenEntry::snapshot)
        .collect::<Vec<_>>()
        .into_iter();
    drop(ring);

    let mut filter = Filter {
        matching,
        since: Some(since),
        limit: PAGE_SIZE,
        bodies: true,
    };
    let mut separator = "";
    let pages = std::iter::from_fn(move || {
        let page = journal.page(&filter);
        filter.since = Some(page.next);
        let mut lines = page.entries;
        lines.retain(|line| line.sequence <= last);
        if lines.is_empty() {
            let open = open.by_ref().take(PAGE_SIZE);
            lines.extend(open.map(|(number, entry)| journal.line(number, entry, true)));
        }

        let mut text = String::new();
        for line in lines {
            let line = shareable(line);
            match format {
                Format::Jsonl => {
                    let line = serde_json::to_string(&line);
                    text.push_str(&line.expect("a line is made of strings, numbers and lists"));
                    text.push('\n');
                }
                Format::Har => text.push_str(&format!("{separator}{}", har_entry(line))),
            }
            separator = ",\n";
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

/// A streamed export.
pub(crate) struct File(Box<dyn Iterator<Item = Bytes> + Send>);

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
        Poll::Ready(self.get_mut().next().map(|chunk| Ok(Frame::data(chunk))))
    }
}

/// Removes the data that only the agent and the portal may know.
fn shareable(mut line: Line) -> Line {
    if let Some((path, _)) = line.target.split_once('?') {
        line.target = format!("{path}?{REDACTED}");
        // The canonical string of a signature includes the query.
        if let Some(explanation) = &mut line.explanation {
            explanation.signature = None;
            if let Some((path, _)) = explanation.came.split_once('?') {
                explanation.came = format!("{path}?{REDACTED}");
            }
        }
    }
    line.body = line.body.and_then(|body| {
        let mut body: Value = serde_json::from_str(&body).ok()?;
        redact_secrets(&mut body);
        Some(body.to_string())
    });
    line
}

/// Substrings of the names of fields that hold secrets, sealed boxes or key proofs, besides
/// [`redaction::SECRET_WORDS`].
const SECRET_NAME_FRAGMENTS: [&str; 8] = [
    "passw",
    "pwd",
    "private",
    "cookie",
    "kubeconfig",
    "sealed",
    "signature",
    "proof",
];

/// Recursively redacts fields whose names indicate a secret.
fn redact_secrets(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let name = name.to_ascii_lowercase();
                if redaction::has_secret_word(&name)
                    || SECRET_NAME_FRAGMENTS
                        .iter()
                        .any(|fragment| name.contains(fragment))
                {
                    *value = REDACTED.into();
                } else {
                    redact_secrets(value);
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(redact_secrets),
        _ => {}
    }
}

/// Builds a HAR entry. Data without a HAR equivalent goes in `_journal`.
fn har_entry(mut line: Line) -> Value {
    let started_at = if line.is_in_flight() {
        line.at
    } else {
        Timestamp::from_unix_ms(line.at.unix_ms() - line.latency_us.div_ceil(1000) as i64)
    };
    let explanation = match line.explanation.as_deref() {
        None => line.is_in_flight().then(|| "in flight".to_owned()),
        // These blame no protocol rule, so nothing was expected of the request.
        Some(explanation) if matches!(explanation.rule, "fault" | "aborted") => {
            Some(explanation.came.clone())
        }
        Some(explanation) => Some(format!(
            "{}: expected {}; got {}",
            explanation.rule, explanation.expected, explanation.came
        )),
    };

    let status = http::StatusCode::from_u16(line.status).ok();
    let content_type = match (line.code, explanation.is_some()) {
        (Some(_), _) => protocol::problem::Problem::CONTENT_TYPE,
        (None, false) => "application/json",
        (None, true) => "", // no response, an injected page, or the Manager's response
    };

    let body = line.body.take();
    let entry = HarEntry {
        started_at,
        duration: Micros(line.latency_us),
        method: &line.method,
        url: &format!("http://mock-portal{}", line.target),
        request: HarMessage {
            content_type: "application/json",
            text: body.as_deref(),
            ..HarMessage::default()
        },
        status: line.status,
        status_text: status
            .and_then(|it| it.canonical_reason())
            .unwrap_or_default(),
        response: HarMessage {
            content_type,
            ..HarMessage::default()
        },
        comment: &explanation.unwrap_or_default(),
    };

    let mut entry = entry.to_json();
    entry["_journal"] = json!(line);
    entry
}
