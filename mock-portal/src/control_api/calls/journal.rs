//! The request journal.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use portal_core::Changes;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::control_api::error::ControlApiError;
use crate::control_api::parse::{self, Fields, Shape};
use crate::control_api::{
    CallOutput, CallResponse, CallResult, ControlApi, ControlRequest, json_deferred, json_response,
    response_with_type,
};
use crate::journal::export::{self, Format};
use crate::journal::verify::ExpectedCount;
use crate::journal::{Filter, Match};

/// The default number of entries per page.
pub(super) const JOURNAL_LIMIT: usize = 100;
/// The maximum number of entries per page.
pub(super) const JOURNAL_LIMIT_MAX: usize = 1000;

pub(super) fn journal(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let limit = request.query.get("limit")?.unwrap_or(JOURNAL_LIMIT);
    if !(1..=JOURNAL_LIMIT_MAX).contains(&limit) {
        return Err(ControlApiError::invalid(
            format!("limit={limit} is invalid: it must be 1 to {JOURNAL_LIMIT_MAX}"),
            "ask for the next page with since=next",
        ));
    }
    let filter = Filter {
        matching: Match::read(&request.query)?,
        since: request.query.get("since")?,
        limit,
        bodies: request.query.get("bodies")?.unwrap_or(false),
    };
    let only_in_flight = request.query.get("in_flight")?.unwrap_or(false);
    let page = match (only_in_flight, filter.since) {
        (false, _) => api.journal.page(&filter),
        (true, None) => api
            .journal
            .in_flight(&filter.matching, limit, filter.bodies),
        (true, Some(_)) => {
            return Err(ControlApiError::invalid(
                "in_flight cannot be combined with since: a request gets its number when it ends",
                "leave one of them out",
            ));
        }
    };
    json_response(&page)
}

/// `POST /journal/verify`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct VerifyInput {
    /// The request filter.
    #[serde(rename = "match")]
    matching: Match,
    /// The exact number of matches.
    exactly: Option<u64>,
    /// The minimum number of matches.
    at_least: Option<u64>,
    /// The maximum number of matches.
    at_most: Option<u64>,
}

const VERIFY: Fields = Fields(&[
    ("match", Shape::Object(&Match::MEMBERS)),
    ("exactly", Shape::Any),
    ("at_least", Shape::Any),
    ("at_most", Shape::Any),
]);

pub(super) fn verify(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let input: VerifyInput = parse::body(&request.body, &VERIFY)?;
    let (at_least, at_most) = match (input.exactly, input.at_least, input.at_most) {
        (None, None, None) => (1, None),
        (Some(exactly), None, None) => (exactly, Some(exactly)),
        (None, min, max) if max.is_none_or(|max| min.unwrap_or(0) <= max) => {
            (min.unwrap_or(0), max)
        }
        (None, ..) => {
            return Err(ControlApiError::invalid(
                "at_least is greater than at_most",
                "change one of them, or leave it out",
            ));
        }
        (Some(_), ..) => {
            return Err(ControlApiError::invalid(
                "exactly cannot be combined with at_least or at_most",
                "use either exactly or the other two",
            ));
        }
    };
    let expected = ExpectedCount { at_least, at_most };
    let journal = Arc::clone(&api.journal);
    json_deferred(async move {
        let result = journal.verify(&input.matching, expected).await;
        result.map_err(ControlApiError::from)
    })
}

/// `POST /journal/wait`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WaitInput {
    /// The request filter.
    #[serde(rename = "match")]
    matching: Match,
    /// The number of matches to wait for. Default: 1.
    count: Option<NonZeroU64>,
    /// Count entries after this number (`next` of a page). Default: new requests only.
    since: Option<u64>,
    /// The timeout in seconds, 0 to 300. Default: 30.
    #[schemars(range(max = 300))]
    timeout_seconds: Option<u64>,
}

const WAIT: Fields = Fields(&[
    ("match", Shape::Object(&Match::MEMBERS)),
    ("count", Shape::Any),
    ("since", Shape::Any),
    ("timeout_seconds", Shape::Any),
]);

/// The default timeout of a wait.
const WAIT_SECONDS: u64 = 30;
/// The maximum timeout of a wait.
const WAIT_SECONDS_MAX: u64 = 300;

pub(super) fn wait(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let input: WaitInput = parse::body(&request.body, &WAIT)?;
    let seconds = input.timeout_seconds.unwrap_or(WAIT_SECONDS);
    if seconds > WAIT_SECONDS_MAX {
        return Err(ControlApiError::invalid(
            format!("timeout_seconds: {seconds} is invalid; it must be 0 to {WAIT_SECONDS_MAX}"),
            "after a timeout, wait again with the same since",
        ));
    }
    let count = input.count.unwrap_or(NonZeroU64::MIN);
    // Register the waiter now, not when the response future is first polled.
    let pending = api.journal.wait(input.matching, count, input.since);
    let timeout = Duration::from_secs(seconds);
    json_deferred(async move { pending.within(timeout).await.map_err(ControlApiError::from) })
}

pub(super) fn export_journal(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let format: Format = request.query.get_enum("format")?.unwrap_or_default();
    let matching = Match::read(&request.query)?;
    let since = request.query.get("since")?.unwrap_or(0);
    let file = export::file(Arc::clone(&api.journal), matching, since, format);
    let body = axum::body::Body::new(file);
    Ok(CallOutput {
        response: CallResponse::Ready(response_with_type(format.content_type(), body)),
        changes: Changes::default(),
    })
}
