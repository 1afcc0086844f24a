//! Invariants 4, 5, 6 and 12: the requests that an agent sends, their frequency and the waits
//! between them.
//!
//! The bounds are computed independently of the agent, from the numbers in the rules.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, Hash};
use std::sync::Arc;

use agent_core::journal::Work;
use agent_core::limits::{Limits, SIGN_AGAIN_MS};
use agent_core::machine::{Call, KeyHandle, Stamp, Wake, WakeReason};
use agent_core::pbx::durable::{Durable, UpdateStep};
use agent_core::time::Monotonic;
use foldhash::fast::FixedState;
use protocol::endpoint::Endpoint;
use protocol::id::ReleaseVersion;
use protocol::json::RawJson;
use protocol::pbx::call::{ErrorResponse, Request, RetryAfter};
use protocol::pbx::sync::DesiredState;
use protocol::problem::ProblemCode;

use super::CheckRecorder;
use crate::trace::Event;
use results::invariant::Invariant;

/// The number of rejections after which a request (ANS-2) or a token (ENR-7) must not be sent
/// again.
const REJECTIONS_MAX: u32 = 3;
/// The upper limit of `Retry-After`, in seconds (ANS-7).
const RETRY_AFTER_SECONDS_MAX: u64 = 86_400;
/// The number of requests rejected with 400 to remember per boot.
const REJECTED_REQUESTS_MAX: usize = 8;
/// The number of signatures to remember per boot. Signatures from different seconds differ, and an
/// agent sends few per second.
const SIGNATURES_MAX: usize = 16;

/// The checker's view of one agent's requests.
#[derive(Debug, Clone, Default)]
pub(super) struct PacingChecker {
    limits: Arc<Limits>,
    booted: Option<Monotonic>,
    /// When the last sync that got a 200 was due.
    last_sync: Option<Monotonic>,
    /// The last failure that made the agent wait, and the earliest time that it may send again.
    failed: Option<Failure>,
    /// The highest failure count that a backoff has used since the last success. It must not
    /// decrease.
    failure_streak: u32,
    wake: Option<Wake>,
    /// The latest requests rejected with 400, and the count for each.
    rejected: VecDeque<(RequestKey, u32)>,
    two_keys: bool,
    rejected_keys: Vec<KeyHandle>,
    revoked: bool,
    sent_this_boot: bool,
    token_rejections: u32,
    /// Raised by one if a crash lost the last rejection (ENR-11).
    token_rejections_max: u32,
    /// A ring buffer of [`signature`] hashes. 0 marks an empty slot.
    signatures: [u64; SIGNATURES_MAX],
    next_signature: usize,
    host_failed: Option<Monotonic>,
    /// The last failure of a self-update step, which has its own backoff.
    update_failed: Option<Monotonic>,
    /// The same for the enrollment, whose retries can overlap those of a document (ENR-13).
    enrollment_failed: Option<Monotonic>,
    store_failed: Option<Monotonic>,
}

#[derive(Debug, Clone, Copy)]
struct Failure {
    at: Monotonic,
    retry_after_seconds: Option<u64>,
    not_before: Monotonic,
}

/// Identifies a request within a boot. Requests with equal keys have the same bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RequestKey {
    endpoint: Endpoint,
    /// Distinguishes the requests to one endpoint.
    id: [u64; 2],
}

/// The range in which a wake-up must be, relative to `from`.
struct WaitBounds {
    from: Monotonic,
    low_ms: u64,
    high_ms: u64,
}

impl WaitBounds {
    /// The wait after consecutive failures (ANS-8): uniform in [max(5 s, b/2), b], with
    /// b = min(300 s, 10 s · 2ⁿ) and n counted from 0.
    fn backoff(from: Monotonic, failures: u32, limits: &Limits) -> Self {
        let mut base = limits.backoff_first_ms;
        for _ in 1..failures.min(64) {
            base = base.saturating_mul(2).min(limits.backoff_ms_max);
        }
        let base = base.min(limits.backoff_ms_max);

        Self {
            from,
            low_ms: limits.backoff_ms_min.max(base / 2),
            high_ms: base,
        }
    }

    /// The wait between two syncs.
    fn sync_interval(from: Monotonic, limits: &Limits) -> Self {
        Self {
            from,
            low_ms: limits
                .sync_interval_ms
                .saturating_sub(limits.sync_jitter_ms),
            high_ms: limits.sync_interval_ms + limits.sync_jitter_ms,
        }
    }

    fn at_most(from: Monotonic, high_ms: u64) -> Self {
        Self {
            from,
            low_ms: 0,
            high_ms,
        }
    }

    fn earliest(&self) -> Monotonic {
        self.from.plus_ms(self.low_ms)
    }

    fn latest(&self) -> Monotonic {
        self.from.plus_ms(self.high_ms)
    }
}

/// Identifies a signature within a boot by its second, its key prefix and its request. It is a
/// hash, because every request is compared with all remembered ones.
fn signature(stamp: &Stamp, request_key: RequestKey) -> u64 {
    let key_prefix = &stamp.key.signing.0[..8];
    hash((stamp.at, key_prefix, request_key)).max(1)
}

impl PacingChecker {
    pub(super) fn new(limits: Arc<Limits>) -> Self {
        Self {
            limits,
            token_rejections_max: REJECTIONS_MAX,
            ..Self::default()
        }
    }

    pub(super) fn limits(&self) -> &Arc<Limits> {
        &self.limits
    }

    /// Whether the request for this document's manifest was rejected too often to be sent again
    /// (ANS-2).
    pub(super) fn forbids_manifest_of(&self, document: &RawJson) -> bool {
        self.rejected.iter().any(|(rejected, times)| {
            rejected.endpoint == Endpoint::Manifest
                && *times >= REJECTIONS_MAX
                && DesiredState::read(document)
                    .is_ok_and(|it| key_of(&Request::Manifest(it.release)) == *rejected)
        })
    }

    pub(super) fn observe(&mut self, event: &Event, recorder: &mut CheckRecorder<'_>) {
        let now = recorder.now.monotonic;
        match event {
            Event::Booted(durable) => self.boot(durable, now),
            Event::Stored(durable) => {
                self.two_keys = has_two_keys(durable);
                self.store_failed = None;
            }
            Event::StoreFailed => self.store_failed = Some(now),
            Event::Sent(call) => self.on_request(call, recorder),
            Event::Answered { call, .. } => self.on_success(call),
            Event::Refused {
                call,
                refusal: error,
            } => self.on_error_response(call, error, recorder),
            Event::Unanswered { .. } => self.record_failure(now, None),
            Event::Ended {
                began: task,
                succeeded: false,
            } => match task.record.work {
                // A failed step ends its operation and is not retried.
                Work::Operation { .. } => {}
                Work::Update { .. } => self.update_failed = Some(now),
                Work::Enrollment { .. } => self.enrollment_failed = Some(now),
                Work::Document { .. } => self.host_failed = Some(now),
            },
            // The agent can refuse the keys that a successful check returns (UPD-7).
            Event::Ended { began: task, .. }
                if matches!(
                    task.record.work,
                    Work::Update {
                        step: UpdateStep::Check,
                        ..
                    }
                ) =>
            {
                self.update_failed = Some(now);
            }
            Event::Waits(wake) => self.on_wake(*wake, recorder),
            _ => {}
        }
    }

    fn boot(&mut self, durable: &Durable, now: Monotonic) {
        let limits = Arc::clone(&self.limits);
        let lost_last_rejection = self.token_rejections == REJECTIONS_MAX && durable.idle.is_none();
        *self = Self {
            booted: Some(now),
            two_keys: has_two_keys(durable),
            revoked: self.revoked,
            token_rejections: self.token_rejections,
            token_rejections_max: if lost_last_rejection {
                REJECTIONS_MAX + 1
            } else {
                self.token_rejections_max
            },
            ..Self::new(limits)
        };
    }

    fn on_request(&mut self, call: &Call<Request>, recorder: &mut CheckRecorder<'_>) {
        let request_key = key_of(&call.request);
        self.check_rejections(call, request_key, recorder);
        self.sent_this_boot = true;
        self.check_wait(request_key.endpoint, recorder);
        if let Some(stamp) = &call.stamp {
            self.check_signature(stamp, request_key, recorder);
        }
    }

    /// Checks that earlier rejections of the request, the agent or its token do not forbid this
    /// call.
    fn check_rejections(
        &self,
        call: &Call<Request>,
        request_key: RequestKey,
        recorder: &mut CheckRecorder<'_>,
    ) {
        let endpoint = request_key.endpoint;
        if let Some((_, times)) = self
            .rejected
            .iter()
            .find(|(rejected, _)| *rejected == request_key)
        {
            let is_violation = *times >= REJECTIONS_MAX;
            recorder.check(Invariant::RetryLimit, is_violation, || {
                format!("{endpoint} was refused with 400 {times} times and is sent again")
            });
        }

        if self.revoked {
            let is_violation = self.sent_this_boot || call.stamp.is_none();
            recorder.check(Invariant::StopWhenRejected, is_violation, || {
                format!("{endpoint} is sent by a revoked agent that already sent its probe")
            });
        }

        if endpoint == Endpoint::Enroll && self.token_rejections > 0 {
            let is_violation = self.token_rejections >= self.token_rejections_max;
            recorder.check(Invariant::StopWhenRejected, is_violation, || {
                "a token that was refused three times is sent again".to_owned()
            });
        }
    }

    /// Checks that a request is not sent before the end of a backoff or of the sync interval.
    fn check_wait(&self, endpoint: Endpoint, recorder: &mut CheckRecorder<'_>) {
        let now = recorder.now.monotonic;
        if let Some(failure) = &self.failed {
            let early = failure.not_before.as_ms().saturating_sub(now.as_ms());
            recorder.check(Invariant::Pacing, early > 0, || {
                format!(
                    "{endpoint} is sent {} before its wait is over",
                    results::Micros::from_ms(early)
                )
            });
        }

        if endpoint == Endpoint::Sync
            && self.failed.is_none()
            && let Some(last) = self.last_sync
        {
            let earliest = WaitBounds::sync_interval(last, &self.limits).earliest();
            let early = earliest.as_ms().saturating_sub(now.as_ms());
            recorder.check(Invariant::Pacing, early > 0, || {
                format!(
                    "a sync is sent {} before one may be due",
                    results::Micros::from_ms(early)
                )
            });
        }
    }

    /// Checks that a signature is new, and remembers it.
    fn check_signature(
        &mut self,
        stamp: &Stamp,
        request_key: RequestKey,
        recorder: &mut CheckRecorder<'_>,
    ) {
        let endpoint = request_key.endpoint;
        let signature_hash = signature(stamp, request_key);
        let is_reused = self.signatures.contains(&signature_hash);
        recorder.check(Invariant::UniqueSignatures, is_reused, || {
            format!(
                "{endpoint} carries a signature of {} a second time",
                stamp.at.0
            )
        });

        self.signatures[self.next_signature] = signature_hash;
        self.next_signature = (self.next_signature + 1) % SIGNATURES_MAX;
    }

    fn on_success(&mut self, call: &Call<Request>) {
        self.failed = None;
        self.failure_streak = 0;
        self.revoked = false;
        self.rejected_keys.clear();
        let endpoint = call.request.endpoint();
        if endpoint == Endpoint::Manifest {
            self.forget_manifests(None);
        }
        if endpoint == Endpoint::Sync {
            self.last_sync = Some(call.intended);
        }
    }

    fn on_error_response(
        &mut self,
        call: &Call<Request>,
        error: &ErrorResponse,
        recorder: &mut CheckRecorder<'_>,
    ) {
        let now = recorder.now.monotonic;
        let endpoint = call.request.endpoint();
        if error.code.is_some_and(ProblemCode::is_behind_revocation) {
            self.revoked = false;
        }
        if let Some(release) = &error.release {
            self.forget_manifests(Some(release));
        }

        match error.status {
            400 => {
                let request_key = key_of(&call.request);
                let position = self
                    .rejected
                    .iter()
                    .position(|(rejected, _)| *rejected == request_key);
                let previous = position.and_then(|index| self.rejected.remove(index));
                if endpoint == Endpoint::Manifest {
                    self.forget_manifests(None);
                }
                if self.rejected.len() == REJECTED_REQUESTS_MAX {
                    self.rejected.pop_front();
                }
                let times = previous.map_or(0, |(_, times)| times) + 1;
                self.rejected.push_back((request_key, times));
                self.record_rejection(now);
            }
            401 if error.is_empty || error.code.is_some_and(|code| code.status() == 401) => {
                self.record_rejection(now);
                match &call.stamp {
                    Some(stamp) => {
                        if !self.rejected_keys.contains(&stamp.key) {
                            self.rejected_keys.push(stamp.key);
                        }
                        if !self.two_keys || self.rejected_keys.len() > 1 {
                            self.revoked = true;
                            recorder.record(Invariant::StopWhenRejected, None);
                        }
                    }
                    None => {
                        if error.code.is_some_and(is_about_token) {
                            self.token_rejections += 1;
                        }
                    }
                }
            }
            429 | 503 => {
                let retry_after = match error.retry_after {
                    RetryAfter::Seconds(seconds) => Some(seconds.clamp(1, RETRY_AFTER_SECONDS_MAX)),
                    _ => None,
                };
                self.record_failure(now, retry_after);
            }
            500.. => self.record_failure(now, None),
            _ => self.record_rejection(now),
        }
    }

    /// Forgets rejected manifest requests, except the one for `named`. A rejected manifest may be
    /// requested again once another release is named or requested (ANS-2).
    fn forget_manifests(&mut self, named: Option<&ReleaseVersion>) {
        let named = named.map(|release| key_of(&Request::Manifest(release.clone())));
        self.rejected.retain(|(rejected, _)| {
            rejected.endpoint != Endpoint::Manifest || named.as_ref() == Some(rejected)
        });
    }

    /// Records a response that may make the agent wait but requires no minimum wait.
    fn record_rejection(&mut self, at: Monotonic) {
        self.failed = Some(Failure {
            at,
            retry_after_seconds: None,
            not_before: at,
        });
    }

    /// Records a failure that requires a minimum wait: `Retry-After`, or the minimum backoff.
    fn record_failure(&mut self, at: Monotonic, retry_after_seconds: Option<u64>) {
        let least_ms =
            retry_after_seconds.map_or(self.limits.backoff_ms_min, |seconds| seconds * 1000);
        self.failed = Some(Failure {
            at,
            retry_after_seconds,
            not_before: at.plus_ms(least_ms),
        });
    }

    fn on_wake(&mut self, wake: Option<Wake>, recorder: &mut CheckRecorder<'_>) {
        if wake == self.wake {
            return;
        }
        self.wake = wake;
        let Some(Wake { at, why: reason }) = wake else {
            return;
        };

        if let WakeReason::Backoff { failures } = reason {
            let shrunk = failures < self.failure_streak;
            recorder.check(Invariant::Pacing, shrunk, || {
                format!(
                    "the backoff is for {failures} failures, but the previous count was {}",
                    self.failure_streak
                )
            });
            self.failure_streak = self.failure_streak.max(failures);
        }

        let now = recorder.now.monotonic;
        let Some(bounds) = self.wait_bounds(reason, at, now) else {
            return;
        };
        // A slow cycle delays the next one, so an overdue wake-up is due immediately (SYNC-9).
        let fits = at >= bounds.earliest() && (at <= bounds.latest() || at <= now);
        recorder.check(Invariant::Pacing, !fits, || {
            let wait = results::Micros::from_ms(at.as_ms().saturating_sub(bounds.from.as_ms()));
            let low = results::Micros::from_ms(bounds.low_ms);
            let high = results::Micros::from_ms(bounds.high_ms);
            format!("waits {wait} for {reason:?}, which is not {low} to {high}")
        });
    }

    /// The range that the rules allow for a wake-up that is set for `at`, if it can be checked.
    fn wait_bounds(&self, reason: WakeReason, at: Monotonic, now: Monotonic) -> Option<WaitBounds> {
        let limits = &self.limits;
        match reason {
            WakeReason::SyncDue => self
                .last_sync
                .map(|last| WaitBounds::sync_interval(last, limits)),
            WakeReason::FirstSync => self
                .booted
                .map(|booted| WaitBounds::at_most(booted, limits.first_sync_ms_max)),
            WakeReason::PortalsWord { seconds } => self.failed.and_then(|failure| {
                let retry_after = failure.retry_after_seconds.unwrap_or(seconds);
                let ms = retry_after * 1000;
                (retry_after == seconds).then_some(WaitBounds {
                    from: failure.at,
                    low_ms: ms,
                    high_ms: ms + limits.retry_after_spread_ms_max,
                })
            }),
            WakeReason::Backoff { failures } => self
                .failed
                .map(|failure| WaitBounds::backoff(failure.at, failures, limits)),
            WakeReason::TaskRetry { failures } => {
                let backoff = |failed| WaitBounds::backoff(failed, failures, limits);
                let matches_backoff = |failed: &Monotonic| {
                    let bounds = backoff(*failed);
                    at >= bounds.earliest() && at <= bounds.latest()
                };
                // The wake-up does not say which work it retries, and their backoffs can overlap.
                let failed = self
                    .update_failed
                    .filter(matches_backoff)
                    .or(self.enrollment_failed.filter(matches_backoff))
                    .or(self.host_failed)
                    .or(self.enrollment_failed);
                failed.map(backoff)
            }
            WakeReason::StoreRetry { failures } => self
                .store_failed
                .map(|failed| WaitBounds::backoff(failed, failures, limits)),
            WakeReason::LooksAgain => Some(WaitBounds::at_most(now, limits.health_look_ms)),
            WakeReason::SignAgain => Some(WaitBounds::at_most(now, SIGN_AGAIN_MS)),
            WakeReason::Lease => {
                let latest = now.plus_ms(limits.lease_alone_ms);
                Some(WaitBounds::at_most(Monotonic::default(), latest.as_ms()))
            }
            WakeReason::Reapply | WakeReason::WindowOpens | WakeReason::TaskDeadline => None,
        }
    }
}

fn has_two_keys(durable: &Durable) -> bool {
    durable
        .identity
        .as_ref()
        .is_some_and(|identity| identity.other.is_some())
}

fn is_about_token(code: ProblemCode) -> bool {
    matches!(
        code,
        ProblemCode::InvalidToken
            | ProblemCode::TokenUsed
            | ProblemCode::TokenExpired
            | ProblemCode::ServerMismatch
    )
}

fn key_of(request: &Request) -> RequestKey {
    let id = match request {
        Request::Sync(report) => [report.sequence, 0],
        Request::Enroll(_) => [0, 0],
        // A rebuilt or resent event has an earlier one's number, but other content (OPS-8).
        Request::Events { operation, body } => [hash(operation.as_str()), hash(body)],
        Request::Manifest(release) => [hash(release.as_str()), 0],
        Request::RotateKey(request) => [hash(request.signing_key.0), 0],
    };
    RequestKey {
        endpoint: request.endpoint(),
        id,
    }
}

fn hash(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}
