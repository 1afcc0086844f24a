//! Decides when the agent may send requests, and how it reacts to each response status (ANS-1 to
//! ANS-10).
//!
//! One [`Pacer`] gates all of an agent's requests. [`Pacer::classify`] and
//! [`Pacer::classify_error`] are the response table, with one match arm per row. The sub-state
//! machines handle response bodies and endpoint-specific codes (ENR-7, ENR-8, OPS-8).

use std::borrow::Cow;
use std::collections::VecDeque;
use std::mem;

use protocol::endpoint::{Authentication, Endpoint};
use protocol::limits::{CLOCK_SKEW_SECONDS_MAX, RETRY_AFTER_SECONDS_MAX, SAME_REQUEST_SENT_MAX};
use protocol::mutant;
use protocol::pbx::call::{ErrorResponse, Reply, ResponseBody, RetryAfter};
use protocol::problem::ProblemCode;
use protocol::time::{Timestamp, UnixSeconds};

use crate::backoff::Backoff;
use crate::limits::{CLOCK_CORRECTIONS_MAX, SIGN_AGAIN_MS};
use crate::log_event::LogEvent;
use crate::machine::{Stamp, Unreachable, Wake, WakeReason};
use crate::pbx::operations::rotate;
use crate::pbx::state::durable::IdleReason;
use crate::pbx::state::shared::Shared;
use crate::seed::{Purpose, Seed, SeededRng};
use crate::time::Monotonic;

/// Schedules all requests to the portal.
#[derive(Debug)]
pub(crate) struct Pacer {
    gate: Gate,
    /// When the gate last opened. Valid while requests succeed.
    opened_at: Monotonic,
    backoff: Backoff,
    /// The backoff state before the last success.
    before_success: Backoff,
    /// Clock corrections since the last successful request (ANS-5).
    corrections: u32,
    /// The active key was rejected, and the other stored key is being tried (ANS-4).
    other_key_tried: bool,
    /// The identity was revoked, and this process's single recheck is still pending (ANS-4).
    is_rechecking_revocation: bool,
    backoff_jitter: SeededRng,
    retry_after_spread: SeededRng,
}

/// Whether a request may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Gate {
    Open,
    Until(Wake),
    /// No more requests are sent by this process.
    Closed,
}

/// The attempt history of one request, meaning the same method, path and body (ANS-2).
#[derive(Debug, Default)]
pub(crate) struct RequestHistory {
    rejections: u32,
    signed_again: bool,
    /// The recent signature timestamps, so that none is reused however the clock is corrected.
    signed_at: VecDeque<u64>,
}

impl RequestHistory {
    /// How often the request was rejected with 400.
    pub(crate) fn rejections(&self) -> u32 {
        self.rejections
    }

    /// A request is signed again only once, and is never sent more than three times (ANS-3).
    fn may_be_signed_again(&self) -> bool {
        !self.signed_again && self.rejections + 1 < SAME_REQUEST_SENT_MAX
    }

    /// Chooses the signature timestamp for the current time `clock`. It is later than the previous
    /// ones, except those too far ahead for the portal to accept (SIGN-4).
    fn sign_at(&mut self, clock: u64) -> u64 {
        if let Some(previous) = self
            .signed_at
            .back()
            .filter(|_| mutant!("uses-a-signature-again"))
        {
            return *previous;
        }
        let can_follow = |second: &&u64| **second < clock + CLOCK_SKEW_SECONDS_MAX;
        let latest = self.signed_at.iter().filter(can_follow).max();
        let earliest = latest.map_or(clock, |second| clock.max(second + 1));
        let is_unused = |second: &u64| !self.signed_at.contains(second);
        let at = (earliest..).find(is_unused).unwrap_or(earliest);
        if self.signed_at.len() == SIGNED_AT_HISTORY_MAX {
            self.signed_at.pop_front();
        }
        self.signed_at.push_back(at);
        at
    }
}

/// How a sub-state machine must handle a response.
#[derive(Debug)]
pub(crate) enum Disposition {
    /// The request succeeded (ANS-1).
    Success(ResponseBody),
    /// Resend the same request, byte for byte, once the gate opens (ANS-3).
    Resend,
    /// The request was rejected with 400 (ANS-2).
    BadRequest(BadRequest),
    /// The identity is considered revoked, and the gate is closed (ANS-4).
    Revoked,
    /// The request failed, and a new one may be sent once the gate opens. Contains the error
    /// response, if there was one.
    RetryLater(Option<ErrorResponse>),
}

/// A request that was rejected with 400 (ANS-2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BadRequest {
    /// The problem code, or the HTTP status if there was none.
    pub(crate) code: String,
    /// How often this request has been rejected.
    pub(crate) times: u32,
}

impl BadRequest {
    /// Whether the request must never be sent again.
    pub(crate) fn is_final(&self) -> bool {
        self.times >= SAME_REQUEST_SENT_MAX + u32::from(mutant!("asks-a-fourth-time"))
    }
}

impl Pacer {
    /// `first_sync_waits` adds the random startup delay, for a process whose first request is a
    /// sync (SYNC-10).
    pub(crate) fn boot(seed: Seed, shared: &Shared, first_sync_waits: bool) -> Self {
        let gate = if first_sync_waits {
            let wait_ms = seed
                .child(Purpose::FirstSync)
                .between(0, shared.facts.limits.first_sync_ms_max);
            Gate::Until(Wake {
                at: shared.now.monotonic.plus_ms(wait_ms),
                why: WakeReason::FirstSync,
            })
        } else {
            Gate::Open
        };
        Self {
            gate,
            opened_at: Monotonic::default(),
            backoff: Backoff::default(),
            before_success: Backoff::default(),
            corrections: 0,
            other_key_tried: false,
            is_rechecking_revocation: matches!(
                shared.journal.idle,
                Some(IdleReason::Revoked { .. })
            ),
            backoff_jitter: seed.child(Purpose::BackoffJitter),
            retry_after_spread: seed.child(Purpose::RetryAfterSpread),
        }
    }

    /// Stops all requests for the rest of this process.
    pub(crate) fn close(&mut self) {
        self.gate = Gate::Closed;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.gate == Gate::Closed
    }

    /// Whether the agent may only recheck that its identity is still revoked.
    pub(crate) fn is_rechecking_revocation(&self) -> bool {
        self.is_rechecking_revocation
    }

    /// When the gate opens; `None` unless a delay is running.
    pub(crate) fn opens_at(&self, now: Monotonic) -> Option<Wake> {
        match self.gate {
            Gate::Until(wake) if wake.at > now => Some(wake),
            Gate::Until(_) | Gate::Open | Gate::Closed => None,
        }
    }

    /// When the gate last opened. Requests that were due earlier had to wait until then, even if
    /// another request was sent first.
    pub(crate) fn opened_at(&self) -> Monotonic {
        match self.gate {
            Gate::Until(wake) => wake.at,
            Gate::Open | Gate::Closed => self.opened_at,
        }
    }

    /// Returns the signing parameters for a request. The other key signs while it is being tried
    /// (ANS-4). A resent request gets a later timestamp (ANS-3), unless the clock was set back so
    /// far that the portal would reject it (SIGN-4).
    pub(crate) fn stamp(&self, shared: &Shared, history: &mut RequestHistory) -> Option<Stamp> {
        let identity = shared.journal.identity.as_ref()?;
        let preferred = rotate::preferred(&shared.journal, identity);
        let key = match &identity.other {
            Some(other) if self.other_key_tried && preferred != other.handle => other.handle,
            Some(_) if self.other_key_tried => identity.active.handle,
            _ => preferred,
        };
        let clock = shared.time().unix_seconds().max(0).unsigned_abs();
        let clock = clock.min(LATEST_STAMP - 2 * CLOCK_SKEW_SECONDS_MAX);
        Some(Stamp {
            agent: identity.agent_id.clone(),
            key,
            at: UnixSeconds(history.sign_at(clock)),
        })
    }
}

const MINUTE_MS: u64 = 60_000;
/// The number of signature timestamps to remember, which exceeds the clock corrections possible
/// during one request's attempts.
const SIGNED_AT_HISTORY_MAX: usize = 16;
/// The last timestamp that has ten digits (KEY-2).
const LATEST_STAMP: u64 = 9_999_999_999;

/// The response table.
impl Pacer {
    /// Classifies a response and updates the gate for all requests.
    pub(crate) fn classify(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        history: &mut RequestHistory,
        reply: Result<Reply, Unreachable>,
    ) -> Disposition {
        if mem::take(&mut self.is_rechecking_revocation) {
            if !lifts_revocation(&reply) {
                self.close();
                return Disposition::Revoked;
            }
            shared.journal.change().idle = None;
            shared.log(LogEvent::RevocationLifted);
        }

        let error_response = match reply {
            // ANS-1
            Ok(Reply::Done(body)) if body.endpoint() == endpoint => {
                self.succeed();
                return Disposition::Success(body);
            }
            // ANS-9: a response for another endpoint
            Ok(Reply::Done(_)) => {
                self.back_off(
                    shared,
                    endpoint,
                    Some(200),
                    "the response belongs to another endpoint".into(),
                );
                return Disposition::RetryLater(None);
            }
            // ANS-8: no network
            Err(unreachable) => {
                self.back_off(shared, endpoint, None, unreachable.why);
                return Disposition::RetryLater(None);
            }
            // ANS-9: a malformed 200
            Ok(Reply::Broken { status, why: cause }) => {
                self.back_off(shared, endpoint, Some(status), cause.to_string().into());
                return Disposition::RetryLater(None);
            }
            Ok(Reply::Refused(error_response)) => error_response,
        };
        self.classify_error(shared, endpoint, history, error_response)
    }

    /// The rows of the table for a response with an error status.
    fn classify_error(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        history: &mut RequestHistory,
        error_response: ErrorResponse,
    ) -> Disposition {
        let is_signed = endpoint.authentication() == Authentication::Signature;
        match (error_response.status, error_response.code) {
            // ANS-3
            (400, Some(ProblemCode::Replayed)) if is_signed && history.may_be_signed_again() => {
                history.signed_again = true;
                history.rejections += 1;
                shared.log(LogEvent::SignedAgain { endpoint });
                self.sign_again(shared);
                Disposition::Resend
            }
            // ANS-2
            (400, _) => {
                history.rejections += 1;
                let bad_request = BadRequest {
                    code: code_or_status(&error_response),
                    times: history.rejections,
                };
                shared.log(LogEvent::RequestRefused {
                    endpoint,
                    code: bad_request.code.clone(),
                    detail: error_response.detail.clone(),
                    times: bad_request.times,
                });
                self.back_off_from(shared, endpoint, &error_response);
                Disposition::BadRequest(bad_request)
            }
            // ENR-7: the enrollment handles token rejections, and there is no identity to revoke
            // yet.
            (401, _) if !is_signed => self.retry_later(shared, endpoint, error_response),
            // ANS-4
            (401, code) if is_from_portal(&error_response) && !mutant!("goes-on-when-revoked") => {
                self.handle_unauthorized(shared, code)
            }
            // ANS-5
            (409, Some(ProblemCode::ClockSkew)) if !mutant!("keeps-its-wrong-clock") => {
                self.handle_clock_skew(shared, endpoint, error_response)
            }
            // ANS-6: only the backoff is handled here, not the self-update.
            (426, _) => {
                shared.log(LogEvent::ProtocolTooOld {
                    endpoint,
                    release: error_response.release.clone(),
                });
                self.retry_later(shared, endpoint, error_response)
            }
            // ANS-7
            (429, _) => {
                match requested_delay(shared, &error_response)
                    .filter(|_| !mutant!("ignores-retry-after"))
                {
                    Some(delay) => {
                        self.wait_retry_after(shared, endpoint, error_response.status, delay);
                    }
                    None => self.back_off_from(shared, endpoint, &error_response),
                }
                Disposition::RetryLater(Some(error_response))
            }
            // ANS-7 for 503: the longer of `Retry-After` and the backoff.
            (503, _) => {
                let backoff_ms = self.backoff_ms(shared);
                match requested_delay(shared, &error_response)
                    .filter(|delay| delay.bounded_ms() > backoff_ms)
                {
                    Some(delay) => {
                        self.wait_retry_after(shared, endpoint, error_response.status, delay);
                    }
                    None => self.wait_backoff(
                        shared,
                        endpoint,
                        Some(error_response.status),
                        describe_error(&error_response),
                        backoff_ms,
                    ),
                }
                Disposition::RetryLater(Some(error_response))
            }
            // ANS-8 for every other 5xx; ANS-9 for a proxy's 401, 3xx, other 4xx, other 2xx.
            _ => self.retry_later(shared, endpoint, error_response),
        }
    }

    /// Resets the failure count, the correction count and the key fallback (ANS-10).
    fn succeed(&mut self) {
        self.opened_at = self.opened_at();
        self.gate = Gate::Open;
        self.before_success = self.backoff;
        self.backoff.succeed();
        self.corrections = 0;
        self.other_key_tried = false;
    }

    /// ANS-4: tries the other stored key once, then becomes idle.
    fn handle_unauthorized(
        &mut self,
        shared: &mut Shared,
        code: Option<ProblemCode>,
    ) -> Disposition {
        let has_other = shared
            .journal
            .identity
            .as_ref()
            .is_some_and(|identity| identity.other.is_some());
        if has_other && !self.other_key_tried {
            self.other_key_tried = true;
            shared.log(LogEvent::OtherKeyTried);
            self.sign_again(shared);
            return Disposition::RetryLater(None);
        }
        shared.journal.change().idle = Some(IdleReason::Revoked { code });
        shared.log(LogEvent::Revoked { code });
        self.close();
        Disposition::Revoked
    }

    /// ANS-5: the offset is always the portal's time minus the uncorrected clock, so errors do not
    /// accumulate. Only two consecutive corrections are retried without backoff.
    fn handle_clock_skew(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        error_response: ErrorResponse,
    ) -> Disposition {
        let Some(portal_time) = response_time(&error_response) else {
            return self.retry_later(shared, endpoint, error_response);
        };
        let clock_ms = if mutant!("corrects-a-corrected-clock") {
            shared.time().unix_ms()
        } else {
            shared.now.wall.unix_ms()
        };
        shared.clock_offset_ms = portal_time.unix_ms().saturating_sub(clock_ms);
        shared.log(LogEvent::ClockCorrected {
            offset_ms: shared.clock_offset_ms,
        });
        self.corrections += 1;
        if self.corrections > CLOCK_CORRECTIONS_MAX {
            return self.retry_later(shared, endpoint, error_response);
        }
        self.sign_again(shared);
        Disposition::RetryLater(Some(error_response))
    }

    fn sign_again(&mut self, shared: &Shared) {
        self.gate = Gate::Until(Wake {
            at: shared.now.monotonic.plus_ms(SIGN_AGAIN_MS),
            why: WakeReason::SignAgain,
        });
    }

    fn retry_later(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        error_response: ErrorResponse,
    ) -> Disposition {
        self.back_off_from(shared, endpoint, &error_response);
        Disposition::RetryLater(Some(error_response))
    }

    fn back_off_from(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        error_response: &ErrorResponse,
    ) {
        if let RetryAfter::Unreadable(raw) = &error_response.retry_after {
            shared.log(LogEvent::UnreadableRetryAfter { raw: raw.clone() });
        }
        self.back_off(
            shared,
            endpoint,
            Some(error_response.status),
            describe_error(error_response),
        );
    }

    /// Backs off after a successful response turned out to be unusable (ANS-9). The previous
    /// failure count is restored, because otherwise such responses would cause a loop (ANS-10).
    pub(crate) fn back_off_after_unusable_response(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        cause: &'static str,
    ) {
        self.backoff = self.before_success;
        self.back_off(shared, endpoint, Some(200), cause.into());
    }

    /// Backs off according to ANS-8.
    fn back_off(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        status: Option<u16>,
        cause: Cow<'static, str>,
    ) {
        let wait_ms = self.backoff_ms(shared);
        self.wait_backoff(shared, endpoint, status, cause, wait_ms);
    }

    fn backoff_ms(&mut self, shared: &Shared) -> u64 {
        self.backoff
            .fail(&shared.facts.limits, &mut self.backoff_jitter)
    }

    fn wait_backoff(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        status: Option<u16>,
        cause: Cow<'static, str>,
        wait_ms: u64,
    ) {
        let failures = self.backoff.failures();
        if mutant!("gives-up-in-an-outage") && failures == 4 {
            return self.close();
        }
        let ends_at = shared.now.monotonic.plus_ms(wait_ms);
        let at = if mutant!("comes-back-on-the-minute") {
            ends_at.plus_ms(MINUTE_MS - ends_at.as_ms() % MINUTE_MS)
        } else {
            ends_at
        };
        self.gate = Gate::Until(Wake {
            at,
            why: WakeReason::Backoff { failures },
        });
        shared.log(LogEvent::BackedOff {
            endpoint,
            status,
            why: cause,
            failures,
            wait_ms,
        });
    }

    /// ANS-7: waits at least as long as the portal requested, up to the limit of one day.
    fn wait_retry_after(
        &mut self,
        shared: &mut Shared,
        endpoint: Endpoint,
        status: u16,
        delay: RequestedDelay,
    ) {
        let spread_ms = self
            .retry_after_spread
            .between(0, shared.facts.limits.retry_after_spread_ms_max);
        let is_spread = !mutant!("comes-back-with-the-herd");
        let wait_ms = delay.bounded_ms() + if is_spread { spread_ms } else { 0 };
        self.gate = Gate::Until(Wake {
            at: shared.now.monotonic.plus_ms(wait_ms),
            why: WakeReason::PortalsWord {
                seconds: delay.bounded_seconds(),
            },
        });
        shared.log(LogEvent::PortalWait {
            endpoint,
            status,
            raw_seconds: delay.raw_seconds,
            wait_ms,
        });
    }
}

/// A `Retry-After` delay before clamping.
#[derive(Debug, Clone, Copy)]
struct RequestedDelay {
    raw_seconds: u64,
}

impl RequestedDelay {
    fn bounded_seconds(self) -> u64 {
        self.raw_seconds.min(RETRY_AFTER_SECONDS_MAX)
    }

    fn bounded_ms(self) -> u64 {
        self.bounded_seconds() * 1_000
    }
}

/// Reads `Retry-After`. A date is compared with the portal's time if the response has it, because
/// the node's clock may be off by more than the delay.
fn requested_delay(shared: &Shared, error_response: &ErrorResponse) -> Option<RequestedDelay> {
    let now = response_time(error_response).unwrap_or_else(|| shared.time());
    error_response
        .retry_after
        .wait_seconds(now)
        .map(|raw_seconds| RequestedDelay { raw_seconds })
}

/// The portal's time in a response: `portal_time`, or else the `Date` header unless the response
/// came from a cache (ANS-5).
fn response_time(error_response: &ErrorResponse) -> Option<Timestamp> {
    let fresh_date = if error_response.has_age {
        None
    } else {
        error_response.date
    };
    error_response.portal_time.or(fresh_date)
}

/// Whether the response to a revoked agent's startup recheck lifts the revocation: a 200, or an
/// error that a revoked agent never gets (ANS-4). Clock skew is then corrected as usual.
fn lifts_revocation(reply: &Result<Reply, Unreachable>) -> bool {
    match reply {
        Ok(Reply::Done(_)) => true,
        Ok(Reply::Refused(error_response)) => error_response
            .code
            .is_some_and(ProblemCode::is_behind_revocation),
        Ok(Reply::Broken { .. }) | Err(_) => false,
    }
}

/// Whether a 401 comes from the portal rather than a proxy: its body is empty, or JSON with a known
/// code (ANS-4).
fn is_from_portal(error_response: &ErrorResponse) -> bool {
    error_response.is_empty
        || (error_response.is_json && error_response.code.is_some())
        || mutant!("believes-a-proxy")
}

/// The problem code of an error response, or its HTTP status if it has none.
pub(crate) fn code_or_status(error_response: &ErrorResponse) -> String {
    error_response
        .raw_code
        .clone()
        .unwrap_or_else(|| error_response.status.to_string())
}

fn describe_error(error_response: &ErrorResponse) -> Cow<'static, str> {
    match (&error_response.raw_code, &error_response.detail) {
        (Some(code), Some(detail)) => format!("{code}: {detail}").into(),
        (Some(code), None) => code.clone().into(),
        (None, Some(detail)) => format!("a response without an error code: {detail}").into(),
        (None, None) => "a response without an error code".into(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::RequestHistory;

    // rule ANS-5: however the clock is corrected, a request is never signed twice with the same
    // timestamp.
    #[test]
    fn ans_5_signature_timestamps_are_never_reused() {
        let start = 1_796_000_000;
        let year = 365 * 86_400;
        let by_years = [0, 10, 0, 3, 10, 2, 3, 0].map(|years| years * year);
        let by_seconds = [0, 60, 0, 59, 1, 60, 0, 61];
        for ahead in [by_years, by_seconds] {
            let clocks = ahead.map(|seconds| start + seconds);
            let mut history = RequestHistory::default();
            let signed = clocks.map(|clock| history.sign_at(clock));
            let distinct: BTreeSet<u64> = signed.into();
            assert_eq!(distinct.len(), signed.len(), "{signed:?}");
            for (at, clock) in signed.iter().zip(clocks) {
                assert!(at - clock <= 64, "{at} is far from {clock}");
            }
        }
    }
}
