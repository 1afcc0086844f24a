//! The agents' timing and size constants, each with its unit and rule.
//!
//! Limits that are visible on the wire (60 s of clock skew, events per call, the bounds of
//! `Retry-After`) are in [`protocol::limits`] and do not change with the time scale.

use protocol::limits::{LEASE_MARGIN_MS, LEASE_TIME_SCALE_MIN};

/// The agent's timing parameters. Real nodes use [`Limits::REAL`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The mean interval between syncs (SYNC-1).
    pub sync_interval_ms: u64,
    /// The maximum deviation from the mean interval, in either direction (SYNC-1).
    pub sync_jitter_ms: u64,
    /// The maximum delay of the first sync after startup (SYNC-10).
    pub first_sync_ms_max: u64,
    /// The minimum delay after a failure (ANS-8).
    pub backoff_ms_min: u64,
    /// The backoff base after the first failure. It doubles with each further failure (ANS-8).
    pub backoff_first_ms: u64,
    /// The maximum delay after a failure (ANS-8).
    pub backoff_ms_max: u64,
    /// The maximum jitter added to a `Retry-After` delay (ANS-7).
    pub retry_after_spread_ms_max: u64,
    /// The interval at which an unchanged cluster configuration is reapplied (SYNC-3).
    pub reapply_interval_ms: u64,
    /// How long an unresponsive Node has to come back after a restore (OP-4).
    pub restore_grace_ms: u64,
    /// The interval between health checks of an upgraded node (OP-6).
    pub health_look_ms: u64,
    /// The time from an upgraded node's boot until it rolls back automatically, unless the upgrade
    /// is committed (OP-6).
    pub return_after_ms: u64,
    /// The timeout of ordinary host tasks.
    pub task_ms_max: u64,
    /// The timeout of long host tasks, such as starting k3s, a snapshot or a transfer.
    pub long_task_ms_max: u64,
    /// The Lease duration: another agent may take the Lease after observing it unchanged for this
    /// long (SYNC-6).
    pub lease_ms: u64,
    /// How long the holder remains leader after the start of its last successful renewal. Shorter
    /// than the Lease duration (SYNC-6).
    pub lease_renew_ms_max: u64,
    /// The interval between Lease requests in a cluster with several servers (SYNC-6).
    pub lease_retry_ms: u64,
    /// The renewal interval in a single-server cluster: half of `lease_renew_ms_max` (SYNC-6).
    pub lease_alone_ms: u64,
    /// The timeout of a Lease request (SYNC-6).
    pub lease_call_ms_max: u64,
    /// How long a new binary has for its first successful sync before it is rolled back (UPD-1).
    pub rollback_ms: u64,
    /// How long a failed version (UPD-3), or a release named by a 426 response (ANS-6), is not
    /// tried again.
    pub ban_ms: u64,
    /// The timeout for checking that a new binary runs.
    pub program_check_ms_max: u64,
    /// The maximum age of the last portal response at which binaries may be swapped.
    pub response_age_ms_max: u64,
    /// How long the portal's time remains valid after it was received, by the monotonic clock
    /// (SYNC-5).
    pub portal_time_ms_max: u64,
}

/// The delay before resending a request with a new signature (ANS-3) or a corrected clock (ANS-5).
/// Timestamps count whole seconds, so it does not change with the time scale.
pub const SIGN_AGAIN_MS: u64 = 1_000;
/// How long the restart Lease lasts if its holder never releases it (SYNC-5).
pub const RESTART_TURN_MS: u64 = 900_000;

/// Consecutive clock corrections after which the agent backs off (ANS-5).
pub(crate) const CLOCK_CORRECTIONS_MAX: u32 = 2;
/// Token rejections after which the agent becomes idle. The count is persisted (ENR-7).
pub(crate) const TOKEN_REFUSALS_MAX: u32 = 3;
/// Process restarts during an operation after which the operation fails with `resume_limit`.
pub const RESUMES_MAX: u32 = 10;
/// Consecutive failed binary swaps after which the agent waits for the rollback timer (UPD-1).
pub(crate) const SWAPS_MAX: u32 = 3;
/// The maximum number of banned versions. The oldest is evicted first.
pub(crate) const BANS_MAX: usize = 8;
/// How long a finished operation is remembered, counted in days on which the agent was running
/// (OPS-7).
pub(crate) const FINISHED_DAYS_MAX: u32 = 30;
/// The maximum number of finished operations that are remembered, regardless of age.
pub(crate) const FINISHED_MAX: usize = 10_000;
/// The maximum total size of the stored results of finished operations. Beyond it, the oldest
/// operations lose their results.
pub const FINISHED_RESULT_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of users whose access revocation is stored individually.
pub(crate) const REVOCATIONS_MAX: usize = 1_000;
/// The maximum duration of an access grant.
pub(crate) const ACCESS_SECONDS_MAX: u64 = 24 * 60 * 60;
/// The minimum duration of an access grant, which is the least that the Kubernetes API allows.
pub(crate) const ACCESS_SECONDS_MIN: u64 = 10 * 60;
/// Consecutive health checks that must pass before an upgrade is committed (OP-6).
pub(crate) const HEALTH_PASSES: u32 = 3;
/// Failed preflight checks after which an upgrade fails, equivalent to five minutes (OP-5).
pub(crate) const PREFLIGHT_LOOKS_MAX: u32 = 30;
/// The maximum size of one operation's log on the node. The oldest lines are dropped first.
pub const OPERATION_LOG_BYTES_MAX: usize = 1024 * 1024;
/// The maximum total size of the operation logs on the node. The oldest logs are dropped first.
pub const OPERATION_LOGS_BYTES_MAX: usize = 64 * 1024 * 1024;

impl Limits {
    /// The limits of a real node.
    pub const REAL: Self = Self {
        sync_interval_ms: 30_000,
        sync_jitter_ms: 5_000,
        first_sync_ms_max: 30_000,
        backoff_ms_min: 5_000,
        backoff_first_ms: 10_000,
        backoff_ms_max: 300_000,
        retry_after_spread_ms_max: 15_000,
        reapply_interval_ms: 600_000,
        restore_grace_ms: 120_000,
        health_look_ms: 10_000,
        return_after_ms: 1_200_000,
        task_ms_max: 120_000,
        long_task_ms_max: 1_800_000,
        lease_ms: 107_000 + LEASE_MARGIN_MS,
        lease_renew_ms_max: 107_000,
        lease_retry_ms: 26_000,
        lease_alone_ms: 53_000,
        lease_call_ms_max: 10_000,
        rollback_ms: 600_000,
        ban_ms: 21_600_000,
        program_check_ms_max: 5_000,
        response_age_ms_max: 60_000,
        portal_time_ms_max: 86_400_000,
    };

    /// Multiplies the durations by `time_scale`; a value below 1 speeds the agent up. Wire limits
    /// and the time that a binary needs to start do not scale. Lease timeouts scale by no less than
    /// 0.01, because scheduling delays on a busy machine do not shrink.
    ///
    /// # Panics
    /// If `time_scale` is not a finite number above zero.
    pub fn scaled(self, time_scale: f64) -> Self {
        assert!(
            time_scale.is_finite() && time_scale > 0.0,
            "the time scale must be above zero, not {time_scale}"
        );
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss,
            reason = "at most days in milliseconds, times a positive number; `as` saturates"
        )]
        let scaled = |ms: u64, time_scale: f64| ((ms as f64 * time_scale).round() as u64).max(1);
        let scale = |ms| scaled(ms, time_scale);
        let scale_lease = |ms| scaled(ms, time_scale.max(LEASE_TIME_SCALE_MIN));
        Self {
            sync_interval_ms: scale(self.sync_interval_ms),
            sync_jitter_ms: scale(self.sync_jitter_ms),
            first_sync_ms_max: scale(self.first_sync_ms_max),
            backoff_ms_min: scale(self.backoff_ms_min),
            backoff_first_ms: scale(self.backoff_first_ms),
            backoff_ms_max: scale(self.backoff_ms_max),
            retry_after_spread_ms_max: scale(self.retry_after_spread_ms_max),
            reapply_interval_ms: scale(self.reapply_interval_ms),
            restore_grace_ms: scale(self.restore_grace_ms),
            health_look_ms: scale(self.health_look_ms),
            return_after_ms: scale(self.return_after_ms),
            task_ms_max: scale(self.task_ms_max),
            long_task_ms_max: scale(self.long_task_ms_max),
            lease_ms: scale_lease(self.lease_ms),
            lease_renew_ms_max: scale_lease(self.lease_renew_ms_max),
            lease_retry_ms: scale(self.lease_retry_ms),
            lease_alone_ms: scale(self.lease_alone_ms),
            lease_call_ms_max: scale_lease(self.lease_call_ms_max),
            rollback_ms: scale(self.rollback_ms),
            ban_ms: scale(self.ban_ms),
            program_check_ms_max: self.program_check_ms_max,
            response_age_ms_max: scale(self.response_age_ms_max),
            portal_time_ms_max: scale(self.portal_time_ms_max),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::REAL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_scale_applies_to_durations() {
        assert_eq!(Limits::REAL.scaled(1.0), Limits::REAL);
        let fast = Limits::REAL.scaled(0.2);
        assert_eq!(fast.sync_interval_ms, 6_000);
        assert_eq!(fast.restore_grace_ms, 24_000);
        assert_eq!(Limits::REAL.scaled(1e-9).backoff_ms_min, 1);
    }
}
