//! Runs a job of systemd, and waits for its result.
//!
//! systemd announces the result once, in a signal. If D-Bus restarts or systemd re-executes itself,
//! that signal or the reply to the request can be lost while the job goes on. The unit's state then
//! shows what became of the job. A request is sent again only if the state proves that systemd did
//! not act on it (FAIL-10).

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::sleep;
use zbus::{Connection, OwnedObjectPath};

use super::UnitError;
use super::bus::{is_interruption, with_reconnect};
use super::proxies::{JobRemovedStream, ManagerProxy, list_unit, manager, service, unit_at};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUESTS_MAX: u32 = 3;
/// systemd's result of a successful job.
const DONE: &str = "done";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobKind {
    Start,
    Stop,
    Restart,
    Reload,
}

impl JobKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Reload => "reload",
        }
    }
}

/// What a job changes about its unit.
#[derive(Debug, Clone, Default)]
struct UnitStatus {
    active_state: String,
    /// The job that is queued or running.
    job: Option<OwnedObjectPath>,
    /// The uptime of the last change of state, in microseconds. 0 if there was none, or if systemd
    /// has unloaded the unit since.
    changed_at: u64,
    has_failed_reload: bool,
}

/// The outcome of a job, according to its unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Done,
    Failed,
    NeverRan,
    Unknown,
}

/// `after` is from a time at which the job, if there was one, had ended.
fn outcome(kind: JobKind, before: &UnitStatus, after: &UnitStatus) -> Outcome {
    let has_changed = after.changed_at != before.changed_at;
    let is_up = matches!(&*after.active_state, "active" | "reloading");
    let is_done = match kind {
        JobKind::Start => is_up,
        JobKind::Stop => matches!(&*after.active_state, "inactive" | "failed"),
        JobKind::Restart => is_up && has_changed,
        JobKind::Reload => is_up && has_changed && !after.has_failed_reload,
    };

    if is_done {
        Outcome::Done
    } else if after.changed_at == 0 {
        // systemd unloads the unit of a failed reset, which then looks as if it had never run.
        Outcome::Unknown
    } else if has_changed {
        Outcome::Failed
    } else {
        Outcome::NeverRan
    }
}

pub(super) struct Job<'a> {
    pub(super) bus: &'a Connection,
    pub(super) kind: JobKind,
    pub(super) unit: &'a str,
    /// systemd's job mode, such as `replace`.
    pub(super) mode: &'a str,
}

impl Job<'_> {
    pub(super) async fn run(&self) -> Result<(), UnitError> {
        let mut requests = 0;
        loop {
            let before = self.status().await?;
            // Listen before queuing the job, or its completion could be missed.
            let (manager, signals) = with_reconnect(self.bus, subscribe).await?;

            requests += 1;
            let error = match self.request(&manager).await {
                Ok(job) => return self.wait_for_result(&job, signals, &before).await,
                Err(error) if is_interruption(&error) => error,
                Err(error) => return Err(error.into()),
            };
            // Unread signals would block the connection.
            drop(signals);

            let mut after = self.status().await?;
            if let Some(job) = after.job.take() {
                after = self.status_after(&job).await?;
            }
            match outcome(self.kind, &before, &after) {
                Outcome::Done => return Ok(()),
                Outcome::Failed => return self.result("failed"),
                Outcome::NeverRan if requests < REQUESTS_MAX => {}
                Outcome::NeverRan | Outcome::Unknown => return Err(error.into()),
            }
        }
    }

    async fn request(&self, manager: &ManagerProxy<'_>) -> zbus::Result<OwnedObjectPath> {
        let Self { unit, mode, .. } = *self;
        match self.kind {
            JobKind::Start => manager.start_unit(unit, mode).await,
            JobKind::Stop => manager.stop_unit(unit, mode).await,
            JobKind::Restart => manager.restart_unit(unit, mode).await,
            JobKind::Reload => manager.reload_or_restart_unit(unit, mode).await,
        }
    }

    async fn wait_for_result(
        &self,
        job: &OwnedObjectPath,
        signals: JobRemovedStream,
        before: &UnitStatus,
    ) -> Result<(), UnitError> {
        // The signal precedes any reply that shows the job to be gone, so it wins unless it was
        // lost.
        let after = tokio::select! {
            biased;
            Some(result) = announced_result(signals, job) => return self.result(&result),
            after = self.status_after(job) => after?,
        };
        self.result(match outcome(self.kind, before, &after) {
            Outcome::Done => DONE,
            Outcome::NeverRan => "canceled",
            Outcome::Failed | Outcome::Unknown => "failed",
        })
    }

    /// Waits until the job is gone. The job does not depend on D-Bus, so only the caller's deadline
    /// limits an outage.
    async fn status_after(&self, job: &OwnedObjectPath) -> zbus::Result<UnitStatus> {
        loop {
            sleep(POLL_INTERVAL).await;
            match self.status().await {
                Ok(status) if status.job.as_ref() == Some(job) => {}
                Err(error) if is_interruption(&error) => {}
                result => return result,
            }
        }
    }

    async fn status(&self) -> zbus::Result<UnitStatus> {
        with_reconnect(self.bus, |bus| async move {
            let Some(listing) = list_unit(&bus, self.unit).await? else {
                return Ok(UnitStatus::default());
            };
            let unit = unit_at(&bus, listing.path).await?;
            let is_reloaded_service =
                self.kind == JobKind::Reload && self.unit.ends_with(".service");
            Ok(UnitStatus {
                active_state: listing.active_state,
                job: listing.job,
                changed_at: unit.state_change_timestamp_monotonic().await?,
                has_failed_reload: is_reloaded_service
                    && service(&bus, self.unit).await?.reload_result().await? != "success",
            })
        })
        .await
    }

    fn result(&self, result: &str) -> Result<(), UnitError> {
        if result == DONE {
            return Ok(());
        }
        Err(UnitError::Job {
            unit: self.unit.to_owned(),
            verb: self.kind.name(),
            result: result.to_owned(),
        })
    }
}

async fn subscribe(bus: Connection) -> zbus::Result<(ManagerProxy<'static>, JobRemovedStream)> {
    let manager = manager(&bus).await?;
    // Only subscribers receive signals. Subscribing twice fails, but is harmless.
    if let Err(error) = manager.subscribe().await
        && is_interruption(&error)
    {
        return Err(error);
    }
    let signals = manager.receive_job_removed().await?;
    Ok((manager, signals))
}

/// `None` if the connection closes first.
async fn announced_result(mut signals: JobRemovedStream, job: &OwnedObjectPath) -> Option<String> {
    while let Some(signal) = signals.next().await {
        let finished = signal.args().ok()?;
        if finished.job().as_str() == job.as_str() {
            return Some((*finished.result()).to_owned());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::JobKind::{Reload, Restart, Start, Stop};
    use super::Outcome::{Done, Failed, NeverRan, Unknown};
    use super::*;

    fn status(active_state: &str, changed_at: u64) -> UnitStatus {
        UnitStatus {
            active_state: active_state.to_owned(),
            changed_at,
            ..UnitStatus::default()
        }
    }

    // rule FAIL-10
    #[test]
    fn unit_shows_the_outcome_of_a_job() {
        for (kind, before, after, expected) in [
            (Start, status("inactive", 1), status("active", 2), Done),
            (Start, status("active", 1), status("active", 1), Done),
            (Start, status("inactive", 1), status("failed", 2), Failed),
            (
                Start,
                status("inactive", 1),
                status("activating", 2),
                Failed,
            ),
            (Start, status("failed", 1), status("failed", 1), NeverRan),
            (Start, status("inactive", 0), status("inactive", 0), Unknown),
            (Stop, status("active", 1), status("inactive", 0), Done),
            (Stop, status("active", 1), status("active", 1), NeverRan),
            (Restart, status("active", 1), status("active", 2), Done),
            (Restart, status("active", 1), status("active", 1), NeverRan),
            (Reload, status("active", 1), status("active", 2), Done),
            (Reload, status("active", 1), status("active", 1), NeverRan),
        ] {
            assert_eq!(
                outcome(kind, &before, &after),
                expected,
                "{kind:?} {after:?}"
            );
        }

        let rejected = UnitStatus {
            has_failed_reload: true,
            ..status("active", 2)
        };
        assert_eq!(outcome(Reload, &status("active", 1), &rejected), Failed);
    }
}
