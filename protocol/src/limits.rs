//! Limits that both sides of the protocol rely on, each with its rule ID.
//!
//! Values that concern only the agent, such as request scheduling and backoff, are defined in the
//! agent's crate.

/// Maximum size of a request or response body (WIRE-2).
pub const BODY_BYTES_MAX: usize = 256 * 1024;
/// How long a portal drains an oversized body, so that the client can read the 413 (SIGN-6).
pub const DRAIN_SECONDS_MAX: u64 = 1;
/// The connection timeout (WIRE-7).
pub const CONNECT_SECONDS_MAX: u64 = 10;
/// The timeout for a whole request (WIRE-7).
pub const REQUEST_SECONDS_MAX: u64 = 30;

/// Maximum difference, inclusive, between a signature's timestamp and the portal's clock (SIGN-4).
pub const CLOCK_SKEW_SECONDS_MAX: u64 = 60;
/// How long the portal remembers a signature to detect replays (SIGN-5).
pub const REPLAY_SECONDS: u64 = 120;

/// Maximum JSON nesting depth. The top-level value has depth 1 (KEY-2).
pub const JSON_DEPTH_MAX: usize = 32;

/// Maximum number of events in one request.
pub const EVENTS_PER_CALL_MAX: usize = 100;
/// Maximum number of log lines in one event (OPS-3).
pub const LOG_TAIL_LINES_MAX: usize = 200;
/// Maximum length of a log line (OPS-8).
pub const LOG_LINE_BYTES_MAX: usize = 1024;
/// Maximum total size of the log lines in one request (OPS-8).
pub const LOG_CALL_BYTES_MAX: usize = 128 * 1024;
/// Maximum size of a diagnostic bundle before base64 encoding.
pub const DIAGNOSTICS_BYTES_MAX: usize = 128 * 1024;

/// Longer retry delays are capped at this value (ANS-7).
pub const RETRY_AFTER_SECONDS_MAX: u64 = 24 * 60 * 60;
/// Shorter retry delays are raised to this value (ANS-7).
pub(crate) const RETRY_AFTER_SECONDS_MIN: u64 = 1;
/// Maximum number of attempts for a request that is rejected with 400 (ANS-2).
pub const SAME_REQUEST_SENT_MAX: u32 = 3;

/// How long the old key remains valid during a key rotation.
pub const KEY_OVERLAP_SECONDS_MAX: u64 = 24 * 60 * 60;

/// The time between the renewal deadline of a Lease and its end, in which the leader finishes a
/// change (SYNC-6).
pub const LEASE_MARGIN_MS: u64 = 30_000;
/// The smallest time scale that is applied to the Lease timeouts.
pub const LEASE_TIME_SCALE_MIN: f64 = 0.01;

/// Maximum number of release keys compiled into an agent (UPD-4).
pub(crate) const RELEASE_KEYS_MAX: usize = 2;
/// Maximum number of signatures in a manifest's envelope. Larger envelopes are rejected, to bound
/// the CPU time for verification.
pub const MANIFEST_SIGNATURES_MAX: usize = 16;
