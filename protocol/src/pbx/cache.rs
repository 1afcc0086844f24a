//! Optional caches for repeated sync messages, used by the load generator and the mock portal but
//! not by a node's agent.
//!
//! Most syncs repeat the previous one. These types parse or write only the changed parts, with
//! identical results.

use std::sync::Arc;

use serde::Deserialize;

use super::call::{Reply, Request, ResponseBody, canonical_body, parse_success, read_reply};
use super::operation::OperationOffer;
use super::sync::{SyncReport, SyncResponse};
use crate::dialect::Dialect;
use crate::endpoint::Endpoint;
use crate::json::{self, RawJson};
use crate::limits::BODY_BYTES_MAX;
use crate::time::Timestamp;

/// Parses one agent's responses. Most sync responses repeat the previous document, which is then
/// reused instead of being parsed and stored again.
#[derive(Debug, Clone, Default)]
pub struct ReplyReader {
    /// The last document received.
    document: Option<RawJson>,
}

impl ReplyReader {
    /// Parses a response, with the same result as [`read_reply`].
    pub fn read(
        &mut self,
        dialect: &Dialect,
        endpoint: Endpoint,
        status: u16,
        headers: &[(&str, &[u8])],
        body: &[u8],
    ) -> Reply {
        if endpoint != Endpoint::Sync || !dialect.success_statuses(endpoint).contains(&status) {
            return read_reply(dialect, endpoint, status, headers, body);
        }
        let result = canonical_body(dialect, endpoint, status, body).and_then(|(body, invalid)| {
            if !invalid.is_empty() {
                return parse_success(endpoint, &body, invalid);
            }
            if let Some(response) = self
                .document
                .as_ref()
                .and_then(|it| parse_with_cached_document(it, &body))
            {
                return Ok(ResponseBody::Sync(Arc::new(response)));
            }
            let response = parse_success(endpoint, &body, invalid)?;
            if let ResponseBody::Sync(response) = &response {
                self.document.clone_from(&response.desired);
            }
            Ok(response)
        });
        result.map_or_else(|error| Reply::Broken { status, why: error }, Reply::Done)
    }
}

/// Parses a response that contains the cached document, by replacing the document with a
/// placeholder. Returns `None` if the response has a different document or is invalid.
fn parse_with_cached_document(document: &RawJson, body: &[u8]) -> Option<SyncResponse> {
    /// A sync response with a placeholder string instead of the document.
    #[derive(Deserialize)]
    struct PlaceholderResponse<'a> {
        portal_time: Timestamp,
        #[serde(borrow)]
        desired: &'a str,
        operation: Option<OperationOffer>,
    }
    const FIELD_KEY: &[u8] = b"\"desired\":";
    const PLACEHOLDER: &[u8] = b"\"-\"";
    let is_object = document.get().starts_with('{');
    if !is_object || body.len() > BODY_BYTES_MAX {
        return None;
    }
    let key_offset = body
        .windows(FIELD_KEY.len())
        .position(|it| it == FIELD_KEY)?;
    let (before, rest) = body.split_at(key_offset + FIELD_KEY.len());
    // Python's default format has a space here.
    let after = rest
        .strip_prefix(b" ")
        .unwrap_or(rest)
        .strip_prefix(document.get().as_bytes())?;
    let substituted = [before, PLACEHOLDER, after].concat();
    let PlaceholderResponse {
        portal_time,
        desired,
        operation,
    } = json::parse(&substituted).ok()?;
    // The match may have been a field of a nested object.
    let is_placeholder = desired.as_ptr() == substituted[before.len() + 1..].as_ptr();
    is_placeholder.then(|| SyncResponse {
        portal_time,
        desired: Some(document.clone()),
        operation,
    })
}

/// Serializes one agent's requests. Most reports repeat the previous one, whose JSON is then
/// reused.
#[derive(Debug, Clone, Default)]
pub struct RequestWriter {
    /// The last report, and its JSON after the sequence number.
    last: Option<(Arc<SyncReport>, Box<[u8]>)>,
}

impl RequestWriter {
    /// Serializes a request's body, with the same result as [`Request::body`].
    pub fn body(&mut self, request: &Request) -> Vec<u8> {
        let Request::Sync(report) = request else {
            return request.body();
        };
        if let Some((last, rest)) = &mut self.last
            && is_repeat(report, last)
        {
            // The new report is referenced elsewhere anyway, so storing it in place of the old one
            // takes no extra memory.
            *last = Arc::clone(report);
            return join_sequence(report.sequence, rest);
        }
        let body = request.body();
        self.last = split_sequence(&body).map(|(_, rest)| (Arc::clone(report), rest.into()));
        body
    }
}

/// Whether two reports differ at most in their sequence numbers.
fn is_repeat(report: &SyncReport, last: &SyncReport) -> bool {
    macro_rules! are_equal {
        ($($field:ident),*) => {{
            // The pattern is exhaustive, so a new field cannot be missed.
            let SyncReport { sequence: _, $($field),* } = report;
            $(*$field == last.$field)&&*
        }};
    }
    are_equal!(
        protocol,
        agent_version,
        arch,
        node_name,
        boot,
        k3s,
        leader,
        document,
        addons,
        operation,
        update,
        restart_pending,
        clock_offset_ms,
        keys_created_at,
        last_error,
        problems
    )
}

/// The last report of an agent, with its JSON.
#[derive(Debug, Clone)]
pub struct LastReport {
    report: SyncReport,
    /// The JSON after the sequence number.
    rest: Box<[u8]>,
}

impl LastReport {
    /// Caches a report. Returns `None` unless `json` has the layout that agents produce.
    pub fn new(report: &SyncReport, json: &[u8]) -> Option<Self> {
        let (sequence, rest) = split_sequence(json)?;
        (sequence == report.sequence).then(|| Self {
            report: report.clone(),
            rest: rest.into(),
        })
    }

    /// Serializes `report` if it differs from the cached report only in its sequence number.
    pub fn write(&mut self, report: &SyncReport) -> Option<Vec<u8>> {
        is_repeat(report, &self.report).then(|| join_sequence(report.sequence, &self.rest))
    }

    /// Parses `json` if it differs from the cached JSON only in its sequence number.
    pub fn read(&self, json: &[u8]) -> Option<SyncReport> {
        let (sequence, rest) = split_sequence(json)?;
        (*rest == *self.rest).then(|| SyncReport {
            sequence,
            ..self.report.clone()
        })
    }
}

/// The start of a serialized report, up to the sequence number.
const REPORT_PREFIX: &[u8] = br#"{"protocol":1,"sequence":"#;

/// The inverse of [`split_sequence`].
fn join_sequence(sequence: u64, rest: &[u8]) -> Vec<u8> {
    [REPORT_PREFIX, sequence.to_string().as_bytes(), rest].concat()
}

/// Splits a serialized report into its sequence number and the remaining bytes.
fn split_sequence(json: &[u8]) -> Option<(u64, &[u8])> {
    let text = json.strip_prefix(REPORT_PREFIX)?;
    let (digits, rest) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
    // JSON does not allow leading zeros.
    let is_number = digits == b"0" || !digits.starts_with(b"0");
    let sequence = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (is_number && rest.starts_with(b",")).then_some((sequence, rest))
}
