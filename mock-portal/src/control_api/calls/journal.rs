//! The request journal.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use portal_core::Changes;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::control_api::reading::{self, Inside, Members};
use crate::control_api::{Answer, Asked, ControlApi, Done, Refusal, answered, done, later};
use crate::journal::export::{self, Format};
use crate::journal::verify::Expected;
use crate::journal::{Filter, Match};

/// Entries of the journal in an answer, where nobody says how many.
pub(super) const JOURNAL_LIMIT: usize = 100;
/// Entries of the journal in an answer at most.
pub(super) const JOURNAL_LIMIT_MAX: usize = 1000;

pub(super) fn journal(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let limit = asked.query.get("limit")?.unwrap_or(JOURNAL_LIMIT);
    if !(1..=JOURNAL_LIMIT_MAX).contains(&limit) {
        return Err(Refusal::invalid(
            format!("limit={limit} is invalid: it must be 1 to {JOURNAL_LIMIT_MAX}"),
            "ask for the next page with since=next",
        ));
    }
    let filter = Filter {
        matching: Match::read(&asked.query)?,
        since: asked.query.get("since")?,
        limit,
        bodies: asked.query.get("bodies")?.unwrap_or(false),
    };
    done(&api.journal.page(&filter))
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

const VERIFY: Members = Members(&[
    ("match", Inside::Object(&Match::MEMBERS)),
    ("exactly", Inside::Free),
    ("at_least", Inside::Free),
    ("at_most", Inside::Free),
]);

pub(super) fn verify(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: VerifyInput = reading::body(&asked.body, &VERIFY)?;
    let (at_least, at_most) = match (input.exactly, input.at_least, input.at_most) {
        (None, None, None) => (1, None),
        (Some(exactly), None, None) => (exactly, Some(exactly)),
        (None, least, most) if most.is_none_or(|most| least.unwrap_or(0) <= most) => {
            (least.unwrap_or(0), most)
        }
        (None, ..) => {
            return Err(Refusal::invalid(
                "at_least is greater than at_most",
                "change one of them, or leave it out",
            ));
        }
        (Some(_), ..) => {
            return Err(Refusal::invalid(
                "exactly cannot be combined with at_least or at_most",
                "use either exactly or the other two",
            ));
        }
    };
    let expected = Expected { at_least, at_most };
    done(&expected.judge(api.journal.find(&input.matching, 0))?)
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

const WAIT: Members = Members(&[
    ("match", Inside::Object(&Match::MEMBERS)),
    ("count", Inside::Free),
    ("since", Inside::Free),
    ("timeout_seconds", Inside::Free),
]);

/// How long a call waits for a request, where nobody says it.
const WAIT_SECONDS: u64 = 30;
/// How long a call waits for a request at most.
const WAIT_SECONDS_MAX: u64 = 300;

pub(super) fn wait(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: WaitInput = reading::body(&asked.body, &WAIT)?;
    let seconds = input.timeout_seconds.unwrap_or(WAIT_SECONDS);
    if seconds > WAIT_SECONDS_MAX {
        return Err(Refusal::invalid(
            format!("timeout_seconds: {seconds} is invalid; it must be 0 to {WAIT_SECONDS_MAX}"),
            "after a timeout, wait again with the same since",
        ));
    }
    let count = input.count.unwrap_or(NonZeroU64::MIN);
    // From this moment on, not from when the answer's turn comes.
    let waiting = api.journal.wait(input.matching, count, input.since);
    let patience = Duration::from_secs(seconds);
    later(async move { waiting.within(patience).await.map_err(Refusal::from) })
}

pub(super) fn export_journal(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let format: Format = asked.query.word("format")?.unwrap_or_default();
    let matching = Match::read(&asked.query)?;
    let since = asked.query.get("since")?.unwrap_or(0);
    let file = export::file(Arc::clone(&api.journal), matching, since, format);
    let body = axum::body::Body::new(file);
    Ok(Done {
        answer: Answer::Now(answered(format.content_type(), body)),
        changes: Changes::default(),
    })
}
