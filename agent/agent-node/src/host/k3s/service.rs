//! Starts, stops, restarts and monitors the k3s service (ENR-6, SYNC-5).

use std::time::{Duration, SystemTime};

use agent_core::checkin::{Activity, Enablement};
use agent_core::pbx::TaskOutput;
use agent_drive::crash_point;
use jiff::Timestamp;
use protocol::id::NodeName;
use protocol::pbx::sync::UnitState;
use serde_json::Value;
use tokio::time::sleep;

use super::compatibility::overriding_flag;
use super::files::{self, K3sFiles};
use super::log::{JOURNAL_DELAY, K3sLog, RECENT};
use super::suspension::Suspension;
use crate::conditions::{Condition, node as kinds};
use crate::host::cluster::Cluster;
use crate::host::problems::Problems;
use crate::host::support::now;
use crate::host::systemd::{UnitError, Units};
use crate::host::task::{LogSink, TaskError, task_error};

pub(in crate::host) const RESTART_DEFERRED: &str = "the k3s restart is waiting";
pub(in crate::host) const API_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this long the agent stops waiting and lets systemd finish the restart, so that a hung k3s
/// cannot block a restore.
pub(in crate::host) const RESTART_WAIT: Duration = Duration::from_secs(15);
const NEXT_START_WAIT: Duration = Duration::from_mins(2);

pub(in crate::host) struct Service<'a> {
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) problems: &'a Problems,
    pub(in crate::host) units: &'a Units,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) cluster: &'a Cluster,
    pub(in crate::host) k3s_log: K3sLog<'a>,
}

impl Service<'_> {
    pub(in crate::host) async fn start_k3s(&self) -> Result<(), TaskError> {
        self.enable_k3s().await?;
        let result = self.start_enabled_k3s().await;
        // A server that exits while it joins can cost the others their quorum, so that is undone at
        // once.
        if self.k3s.is_joining() {
            return result;
        }
        self.allow_one_exit(result).await
    }

    /// Turns a failed start into a success if systemd starts k3s again and that start works. k3s
    /// can exit once on a busy machine.
    pub(in crate::host) async fn allow_one_exit(
        &self,
        start: Result<(), TaskError>,
    ) -> Result<(), TaskError> {
        if start.is_ok() || !self.is_k3s_running().await? {
            return start;
        }
        // The request joins systemd's own restart.
        let next_start = self.units.start(files::UNIT);
        match tokio::time::timeout(NEXT_START_WAIT, next_start).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => start,
        }
    }

    pub(in crate::host) async fn enable_k3s(&self) -> Result<(), TaskError> {
        if !self.k3s.is_configured() {
            return Err(task_error("k3s is not configured yet"));
        }
        self.units.enable(files::UNIT).await?;
        crash_point!("k3s.enabled");
        Ok(())
    }

    pub(in crate::host) async fn start_enabled_k3s(&self) -> Result<(), TaskError> {
        self.with_exit_reason(self.units.start(files::UNIT)).await?;
        crash_point!("k3s.started");
        Ok(())
    }

    /// Asks systemd to start k3s. A k3s that exits is only logged, because systemd keeps trying. A
    /// failed request is an error, because nothing else would start k3s.
    pub(in crate::host) async fn request_start(&self, log: LogSink<'_>) -> Result<(), TaskError> {
        let result = match briefly(self.units.start(files::UNIT)).await {
            Err(error) if error.is_failed_request() => return Err(error.into()),
            result => result,
        };
        if let Err(TaskError(cause)) = self.with_exit_reason(async { result }).await {
            log(&cause);
        }
        Ok(())
    }

    /// Runs a job that starts k3s. If it fails, systemd knows only that, so the reason is taken
    /// from k3s's log.
    pub(in crate::host) async fn with_exit_reason(
        &self,
        job: impl Future<Output = Result<(), UnitError>>,
    ) -> Result<(), TaskError> {
        let since = now();
        let Err(error) = job.await else { return Ok(()) };
        if matches!(error, UnitError::Job { .. }) {
            sleep(JOURNAL_DELAY).await;
            let reason = match self.k3s_log.exit_reason(since).await {
                Some(reason) => Some(reason),
                // At its start limit, systemd rejects the job without running k3s again.
                None => self.final_exit_reason().await,
            };
            if let Some(reason) = reason {
                return Err(TaskError(format!("k3s failed to start: {reason}")));
            }
        }
        Err(error.into())
    }

    /// The reason for the exit after which the unit has stayed failed, however long ago.
    pub(in crate::host) async fn final_exit_reason(&self) -> Option<String> {
        let exited_at = self.units.failed_at(files::UNIT).await.ok()??;
        let since = Timestamp::try_from(exited_at)
            .ok()?
            .checked_sub(RECENT)
            .ok()?;
        self.k3s_log.exit_reason(since).await
    }

    /// The settings that k3s would start with, from its files and its unit.
    pub(in crate::host) async fn settings(&self) -> Result<files::Settings, TaskError> {
        self.k3s.read_unit(self.units).await?;
        Ok(self.k3s.effective())
    }

    /// Adds the unit's flags and variables to `settings`.
    pub(in crate::host) async fn with_unit(
        &self,
        settings: files::Settings,
    ) -> Result<files::Settings, TaskError> {
        self.k3s.read_unit(self.units).await?;
        Ok(self.k3s.unit().apply_to(settings))
    }

    /// Fails if k3s has its data or its settings where a restore, a rejoin and their undo do not
    /// reach them.
    pub(in crate::host) fn check_locations(&self) -> Result<(), TaskError> {
        if self.k3s.custom_data_directory().is_some() {
            return Err(task_error(
                "k3s has its own `data-dir`, with which the agent cannot replace the datastore; mount it at /var/lib/rancher/k3s",
            ));
        }
        if let Some((_, source)) = self.k3s.other_config_file() {
            return Err(TaskError(format!(
                "{source} names another configuration file, so k3s would not read the operation's settings; remove that"
            )));
        }
        Ok(())
    }

    /// Fails if k3s would not use these settings from its files.
    pub(in crate::host) async fn check_overrides(
        &self,
        wanted: &[(&'static str, Value)],
    ) -> Result<(), TaskError> {
        self.k3s.read_unit(self.units).await?;
        self.check_locations()?;
        let flags = self.k3s.unit().flags();
        let Some(key) = overriding_flag(&flags, wanted) else {
            return Ok(());
        };
        Err(TaskError(format!(
            "{} passes `--{key}`, which the operation must change; move it to k3s's config.yaml",
            files::UNIT
        )))
    }

    /// Restarts k3s when it is this server's turn. A k3s that has failed needs no turn, and a
    /// suspended one is left alone. `stays_out` returns whether a failed rejoin keeps the server
    /// out of its cluster.
    pub(in crate::host) async fn restart_k3s(
        &self,
        stays_out: impl FnOnce() -> Result<bool, TaskError>,
    ) -> Result<TaskOutput, TaskError> {
        if !self.k3s.is_configured() {
            return Err(task_error("k3s is not configured yet"));
        }
        let obstacle = if self.k3s.is_etcd_only() || stays_out()? {
            Some("a rejoin has failed".to_owned())
        } else {
            self.prepare_restart().await?
        };
        if obstacle.is_some() {
            self.problems
                .set(&kinds::RESTART_WAITING, RESTART_DEFERRED, obstacle);
            return Ok(TaskOutput::RestartDeferred);
        }
        let restart = briefly(self.units.restart(files::UNIT));
        self.with_exit_reason(restart).await?;
        crash_point!("k3s.restarted");
        Ok(TaskOutput::Plain)
    }

    /// Takes this server's turn if it needs one. Returns the reason if the restart must wait.
    async fn prepare_restart(&self) -> Result<Option<String>, UnitError> {
        let mut suspension = self.suspension().await?;
        if suspension.is_none() && self.units.state(files::UNIT).await? == UnitState::Active {
            if self.k3s.has_outdated_token() {
                return Ok(Some(files::OUTDATED_TOKEN.to_owned()));
            }
            // k3s would not come up again.
            if let Err(error) = self.k3s.check_syntax() {
                return Ok(Some(error.to_string()));
            }
            if let Err(obstacle) = self.cluster.acquire_restart_lease(self.name).await {
                return Ok(Some(obstacle.to_string()));
            }
            // The operator may have stopped k3s during those requests.
            suspension = self.suspension().await?;
        }
        Ok(suspension.map(|it| it.to_string()))
    }

    /// Only meaningful outside a restore, a rejoin and their undo, in which the agent stops and
    /// disables k3s itself.
    pub(in crate::host) async fn suspension(&self) -> Result<Option<Suspension>, UnitError> {
        let (activity, enablement) = self.activity().await?;
        Ok(Suspension::of(activity, enablement))
    }

    /// Like [`Self::suspension`], for an enrollment, whose enabled unit may still await its start.
    pub(in crate::host) async fn suspension_since_enabling(
        &self,
    ) -> Result<Option<Suspension>, UnitError> {
        Ok(match self.activity().await? {
            (Activity::NeverStarted, Enablement::Enabled) => None,
            (activity, enablement) => Suspension::of(activity, enablement),
        })
    }

    async fn activity(&self) -> Result<(Activity, Enablement), UnitError> {
        let (mut activity, enablement) = self.units.activity(files::UNIT).await?;
        // Without a quorum, k3s never finishes starting, and a stop then can end as a failure.
        if activity == Activity::Failed && self.units.was_kept_from_restarting(files::UNIT).await? {
            activity = Activity::Stopped;
        }
        Ok((activity, enablement))
    }

    /// Call it only while k3s runs.
    pub(in crate::host) async fn check_enablement(&self) -> Option<Condition> {
        let state = match self.units.file_state(files::UNIT).await {
            Ok(state) => state?,
            Err(error) => {
                let message = format!("cannot check whether k3s starts at boot: {error}");
                return Some(kinds::HOUSEKEEPING_FAILED.with(message));
            }
        };
        let remedy = match &*state {
            "masked" => "unmask and enable it",
            "disabled" | "enabled-runtime" | "linked" | "linked-runtime" => {
                "run `systemctl enable k3s`"
            }
            _ => return None,
        };
        Some(kinds::K3S_NOT_ENABLED.with(format!(
            "k3s runs, but would not start at boot, because its unit is {state}; {remedy}"
        )))
    }

    /// Waits until the API is ready or the engine's deadline ends the task. Logs each new cause of
    /// the wait.
    pub(in crate::host) async fn wait_for_api(&self, log: LogSink<'_>) {
        let mut logged = String::new();
        while let Err(error) = self.cluster.version().await {
            let line = format!("waiting for k3s: {}", error.summary());
            if line != logged {
                tracing::info!("{line}");
                log(&line);
                logged = line;
            }
            sleep(API_POLL_INTERVAL).await;
        }
    }

    /// The invocation ID of the running k3s.
    pub(in crate::host) async fn k3s_invocation(&self) -> Result<Option<String>, UnitError> {
        self.units.invocation_id(files::UNIT).await
    }

    pub(in crate::host) async fn stop_k3s(&self) -> Result<(), TaskError> {
        self.units.stop(files::UNIT).await?;
        crash_point!("k3s.stopped");
        Ok(())
    }

    pub(in crate::host) async fn is_k3s_running(&self) -> Result<bool, TaskError> {
        let state = self.units.state(files::UNIT).await?;
        Ok(!matches!(state, UnitState::Inactive | UnitState::Failed))
    }

    pub(in crate::host) async fn is_k3s_ready(&self) -> Result<bool, TaskError> {
        // The kubeconfig of a server with only etcd leads to the API of another.
        Ok(!self.k3s.is_etcd_only()
            && self.is_k3s_running().await?
            && self.cluster.version().await.is_ok())
    }

    /// Whether a k3s that is not ready is failing, rather than only starting or slow to respond.
    pub(in crate::host) async fn is_k3s_failing(&self) -> Result<bool, TaskError> {
        let units = self.units;
        let hangs = units.state(files::UNIT).await? == UnitState::Activating
            && units.started_at(files::UNIT).await? < SystemTime::from(now().checked_sub(RECENT)?);
        Ok(self.is_k3s_running().await?
            && (hangs
                || self.k3s.is_etcd_only()
                || self.k3s_log.recent_exit_reason().await.is_some()))
    }
}

/// Waits for a job that starts k3s, and leaves it to systemd after [`RESTART_WAIT`].
async fn briefly(job: impl Future<Output = Result<(), UnitError>>) -> Result<(), UnitError> {
    tokio::time::timeout(RESTART_WAIT, job)
        .await
        .unwrap_or(Ok(()))
}
