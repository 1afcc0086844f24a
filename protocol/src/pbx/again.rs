//! Optional caches for repeated sync messages, used by the load generator and the mock portal but not by a node's agent.
//!
//! Most syncs repeat the previous one. These types parse or write only what changed, with identical results.

use std::sync::Arc;

use serde::Deserialize;

use super::call::{AnswerBody, Reply, canonical_body, read_done, read_reply};
use super::operation::OperationOffer;
use super::sync::{SyncAnswer, SyncReport};
use crate::dialect::Dialect;
use crate::endpoint::Endpoint;
use crate::json::{self, RawJson};
use crate::limits::BODY_BYTES_MAX;
use crate::time::Timestamp;

/// Reads the answers that one agent gets. Most answers to a sync bring the document of the last one again: that is recognized,
/// neither read nor kept once more.
#[derive(Debug, Clone, Default)]
pub struct ReplyReader {
    /// The last document received.
    document: Option<RawJson>,
}

impl ReplyReader {
    /// Reads an answer, as [`read_reply`] does.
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
        let read = canonical_body(dialect, endpoint, status, body).and_then(|body| {
            if let Some(answer) = self.document.as_ref().and_then(|it| read_around(it, &body)) {
                return Ok(AnswerBody::Sync(Arc::new(answer)));
            }
            let answer = read_done(endpoint, &body)?;
            if let AnswerBody::Sync(answer) = &answer {
                self.document.clone_from(&answer.desired);
            }
            Ok(answer)
        });
        read.map_or_else(|why| Reply::Broken { status, why }, Reply::Done)
    }
}

/// Reads an answer that brings a known document: without that text it has to read as it would with it. None where it brings
/// another, or is not right.
fn read_around(document: &RawJson, body: &[u8]) -> Option<SyncAnswer> {
    /// An answer in which a short text stands for the document.
    #[derive(Deserialize)]
    struct Around<'a> {
        portal_time: Timestamp,
        #[serde(borrow)]
        desired: &'a str,
        operation: Option<OperationOffer>,
    }
    const MEMBER: &[u8] = b"\"desired\":";
    const STAND_IN: &[u8] = b"\"-\"";
    let is_object = document.get().starts_with('{');
    if !is_object || body.len() > BODY_BYTES_MAX {
        return None;
    }
    let found = body.windows(MEMBER.len()).position(|it| it == MEMBER)?;
    let (before, rest) = body.split_at(found + MEMBER.len());
    let after = rest.strip_prefix(document.get().as_bytes())?;
    let around = [before, STAND_IN, after].concat();
    let Around {
        portal_time,
        desired,
        operation,
    } = json::parse(&around).ok()?;
    // What was found may be a member of something else.
    let is_stand_in = desired.as_ptr() == around[before.len() + 1..].as_ptr();
    is_stand_in.then(|| SyncAnswer {
        portal_time,
        desired: Some(document.clone()),
        operation,
    })
}

/// The last report of an agent, with its JSON.
#[derive(Debug, Clone)]
pub struct LastReport {
    report: SyncReport,
    /// What follows its number in the JSON.
    rest: Box<[u8]>,
}

impl LastReport {
    /// Remembers a report. None where its JSON is not as agents write it.
    pub fn new(report: &SyncReport, json: &[u8]) -> Option<Self> {
        let (sequence, rest) = numbered(json)?;
        (sequence == report.sequence).then(|| Self {
            report: report.clone(),
            rest: rest.into(),
        })
    }

    /// The JSON of a report that says the same; none of another one.
    pub fn write(&mut self, report: &SyncReport) -> Option<Vec<u8>> {
        self.report.sequence = report.sequence;
        let number = report.sequence.to_string();
        (self.report == *report).then(|| [BEGIN, number.as_bytes(), &self.rest].concat())
    }

    /// The report that this is the JSON of, if it says the same; none of another one, and of what is no report.
    pub fn read(&self, json: &[u8]) -> Option<SyncReport> {
        let (sequence, rest) = numbered(json)?;
        (*rest == *self.rest).then(|| SyncReport {
            sequence,
            ..self.report.clone()
        })
    }
}

/// What a report begins with, up to its number.
const BEGIN: &[u8] = br#"{"protocol":1,"sequence":"#;

/// The number of a report that is written as agents write it, and what follows.
fn numbered(json: &[u8]) -> Option<(u64, &[u8])> {
    let text = json.strip_prefix(BEGIN)?;
    let (digits, rest) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
    // JSON knows no 007.
    let is_number = digits == b"0" || !digits.starts_with(b"0");
    let sequence = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (is_number && rest.starts_with(b",")).then_some((sequence, rest))
}
