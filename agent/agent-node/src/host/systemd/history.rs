//! Reads from systemd why a unit is down, and which units would start it.
//!
//! A stop during a start is recognized only if systemd never gives up on the unit, as with k3s's
//! own `Restart=always` and `RestartSec=5s`. systemd can forget the last start of a disabled unit
//! that is down, and no restart is then reported as pending.

use std::collections::BTreeSet;

use agent_core::checkin::{Activity, Enablement};
use protocol::pbx::sync::UnitState;

use super::bus::with_reconnect;
use super::proxies::{UnitProxy, list_unit, manager, service, unit_at};
use super::{UnitError, Units};

/// The `si_code` (waitid(2)) of a process that exited, and of one that a signal killed.
const CLD_EXITED: i32 = 1;
const CLD_KILLED: i32 = 2;
const SIGTERM: i32 = 15;

/// Whether a failed unit was running and then stopped on request. nginx's stop times out while a
/// connection is open, and after `postfix stop` the unit's own stop command finds nothing to stop.
async fn was_stopped(
    bus: &zbus::Connection,
    unit: &str,
    history: &UnitProxy<'_>,
) -> zbus::Result<bool> {
    let started = history.inactive_exit_timestamp_monotonic().await?;
    let deactivated = history.active_exit_timestamp_monotonic().await?;
    let service = service(bus, unit).await?;
    // After a crash, the process has exited before the unit leaves the active state.
    let outlived_unit = deactivated < service.exec_main_exit_timestamp_monotonic().await?;
    let code = service.exec_main_code().await?;
    let status = service.exec_main_status().await?;
    let is_clean_exit = matches!((code, status), (CLD_EXITED, 0) | (CLD_KILLED, SIGTERM));
    let is_requested = match &*service.result().await? {
        // systemd also stops a unit itself, after `RuntimeMaxSec=`.
        "timeout" => {
            let activated = history.active_enter_timestamp_monotonic().await?;
            deactivated.saturating_sub(activated) < service.runtime_max_usec().await?
        }
        "exit-code" => outlived_unit || is_clean_exit,
        "signal" | "core-dump" => outlived_unit,
        // systemd ended the unit (`oom-kill`, `watchdog`), or could not start it again
        // (`start-limit-hit`, `resources`, `protocol`). The process outlives the unit then too. An
        // unknown result is no evidence of a request either.
        _ => false,
    };
    Ok(started < deactivated && is_requested)
}

/// A service's `Restart=`, `RestartSec=`, `StartLimitBurst=` and `StartLimitIntervalSec=`.
struct RestartPolicy<'a> {
    restart: &'a str,
    delay_micros: u64,
    burst: u32,
    interval_micros: u64,
}

impl RestartPolicy<'_> {
    /// Whether systemd starts a failing service again without ever reaching the start limit, which
    /// a zero switches off.
    fn never_gives_up(&self) -> bool {
        let burst_micros = self.delay_micros.saturating_mul(self.burst.into());
        matches!(self.restart, "always" | "on-failure")
            && (self.burst == 0 || burst_micros >= self.interval_micros)
    }
}

async fn never_gives_up(bus: zbus::Connection, unit: &str) -> zbus::Result<bool> {
    let path = manager(&bus).await?.load_unit(unit).await?;
    let history = unit_at(&bus, path).await?;
    let service = service(&bus, unit).await?;
    let policy = RestartPolicy {
        restart: &service.restart().await?,
        delay_micros: service.restart_usec().await?,
        burst: history.start_limit_burst().await?,
        interval_micros: history.start_limit_interval_usec().await?,
    };
    Ok(policy.never_gives_up())
}

async fn activity(bus: zbus::Connection, unit: &str) -> zbus::Result<(Activity, Enablement)> {
    let Some(listing) = list_unit(&bus, unit).await? else {
        return Ok((Activity::NeverStarted, Enablement::Enabled));
    };
    let history = unit_at(&bus, listing.path).await?;

    let enablement = match (&*listing.load_state, &*history.unit_file_state().await?) {
        ("masked", _) | (_, "masked" | "masked-runtime") => Enablement::Masked,
        (_, "disabled") => Enablement::Disabled,
        _ => Enablement::Enabled,
    };
    let activity = match (&*listing.active_state, &*listing.job_type) {
        (_, "stop") => Activity::Stopped,
        (_, "start" | "restart") => Activity::Running,
        ("inactive", _) => match history.inactive_exit_timestamp_monotonic().await? {
            0 => Activity::NeverStarted,
            // `ExecCondition=` skipped the start.
            _ if service(&bus, unit).await?.result().await? == "exec-condition" => Activity::Failed,
            _ => Activity::Stopped,
        },
        // Without a job, a unit deactivates because its process has exited.
        ("deactivating", _) => Activity::Failed,
        ("failed", _) if was_stopped(&bus, unit, &history).await? => Activity::Stopped,
        ("failed", _) => Activity::Failed,
        _ => Activity::Running,
    };
    Ok((activity, enablement))
}

async fn file_state(bus: zbus::Connection, unit: &str) -> zbus::Result<Option<String>> {
    let Some(listing) = list_unit(&bus, unit).await? else {
        return Ok(None);
    };
    let history = unit_at(&bus, listing.path).await?;
    history.unit_file_state().await.map(Some)
}

async fn dependents(bus: zbus::Connection, unit: &str) -> zbus::Result<BTreeSet<String>> {
    let manager = manager(&bus).await?;
    let mut found = BTreeSet::new();
    let mut pending = vec![unit.to_owned()];
    while let Some(unit) = pending.pop() {
        let unit = unit_at(&bus, manager.load_unit(&unit).await?).await?;
        let direct = [
            unit.wanted_by().await?,
            unit.required_by().await?,
            unit.bound_by().await?,
        ];
        let direct = direct.into_iter().flatten();
        pending.extend(direct.filter(|it| found.insert(it.clone())));
    }
    Ok(found)
}

impl Units {
    /// Whether a service stays failed although systemd would have started it again, which takes a
    /// stop request. [`Self::activity`] cannot tell that from a failed start if the request came
    /// while the service was starting.
    pub(crate) async fn was_kept_from_restarting(&self, unit: &str) -> Result<bool, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(false);
        };
        let would_restart = with_reconnect(bus, |bus| never_gives_up(bus, unit)).await?;
        Ok(would_restart && self.state(unit).await? == UnitState::Failed)
    }

    /// A unit that does not exist counts as enabled and never started, so that starting it reports
    /// the error.
    pub(crate) async fn activity(&self, unit: &str) -> Result<(Activity, Enablement), UnitError> {
        let Self::Systemd(bus) = self else {
            let activity = match self.state(unit).await? {
                UnitState::Active => Activity::Running,
                _ => Activity::NeverStarted,
            };
            return Ok((activity, Enablement::Enabled));
        };
        Ok(with_reconnect(bus, |bus| activity(bus, unit)).await?)
    }

    /// The state that `systemctl is-enabled` prints. `None` without systemd.
    pub(crate) async fn file_state(&self, unit: &str) -> Result<Option<String>, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(None);
        };
        Ok(with_reconnect(bus, |bus| file_state(bus, unit)).await?)
    }

    /// Whether a start, stop or reload of the unit is queued or running.
    pub(crate) async fn has_job(&self, unit: &str) -> Result<bool, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(false);
        };
        let read = |bus| async move { list_unit(&bus, unit).await };
        let listing = with_reconnect(bus, read).await?;
        Ok(listing.is_some_and(|listing| listing.job.is_some()))
    }

    /// The units whose start also starts `unit`, directly or through others.
    pub(crate) async fn dependents(&self, unit: &str) -> Result<BTreeSet<String>, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(BTreeSet::new());
        };
        Ok(with_reconnect(bus, |bus| dependents(bus, unit)).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_gives_up_without_a_restart_setting_or_at_the_start_limit() {
        for (restart, delay_ms, burst, interval_ms, never_gives_up) in [
            // The unit that k3s installs, with systemd's default limit.
            ("always", 5_000, 5, 10_000, true),
            ("on-failure", 5_000, 5, 10_000, true),
            ("no", 5_000, 5, 10_000, false),
            ("always", 100, 5, 10_000, false),
            ("always", 100, 0, 10_000, true),
            ("always", 100, 5, 0, true),
        ] {
            let policy = RestartPolicy {
                restart,
                delay_micros: delay_ms * 1_000,
                burst,
                interval_micros: interval_ms * 1_000,
            };
            assert_eq!(
                policy.never_gives_up(),
                never_gives_up,
                "{restart} {delay_ms} {burst} {interval_ms}"
            );
        }
    }
}
