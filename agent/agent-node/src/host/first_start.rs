//! Starts k3s in an enrollment, and gives up waiting in time for the agent to report a k3s that
//! does not come up (ENR-13).
//!
//! systemd goes on with the start. The agent repeats these tasks while it syncs, so the operator or
//! an operation may have stopped k3s in between.

use std::sync::OnceLock;
use std::time::Duration;

use agent_core::pbx::FIRST_START_MS;
use jiff::Timestamp;
use protocol::pbx::sync::UnitState;
use tokio::time::{Instant, sleep, timeout_at};

use super::k3s::UNIT;
use super::k3s::datastore::Datastore;
use super::k3s::log::{JOURNAL_DELAY, RECENT};
use super::k3s::service::{API_POLL_INTERVAL, RESTART_WAIT, Service};
use super::k3s::setup::Setup;
use super::recovery::checkpoint::Checkpoints;
use super::support::now;
use super::task::{TaskError, file_error, task_error, write_private};
use crate::state::StateDir;

/// Exists once the agent has enabled k3s. Before that, a stopped or disabled unit is only what the
/// image came with.
const ENABLED: &str = "k3s-enabled";

pub(super) struct FirstStart<'a> {
    pub(super) state_dir: &'a StateDir,
    pub(super) began_at: &'a OnceLock<Instant>,
    pub(super) datastore: &'a Datastore,
    pub(super) setup: Setup<'a>,
    pub(super) service: Service<'a>,
    pub(super) checkpoints: Checkpoints<'a>,
}

impl FirstStart<'_> {
    pub(super) async fn start(&self, attempt: u32) -> Result<(), TaskError> {
        let units = self.service.units;
        if self.checkpoints.is_recovery_unfinished()? || self.datastore.is_resetting(units).await? {
            return Err(task_error(
                "k3s is not started while a restore or rejoin is unfinished",
            ));
        }
        if self.checkpoints.stays_out()? {
            return Err(task_error(
                "k3s is not started, because a rejoin has failed; correct the cause, and send server.rejoin again",
            ));
        }
        let marker = self.state_dir.path().join(ENABLED);
        if !marker
            .try_exists()
            .map_err(|error| file_error(&marker, &error))?
        {
            Box::pin(self.setup.prepare_first_start()).await?;
            self.service.enable_k3s().await?;
            write_private(&marker, b"")?;
        } else if units.state(UNIT).await? == UnitState::Active {
            return Ok(());
        } else if let Some(suspension) = self.service.suspension_since_enabling().await? {
            return Err(TaskError(suspension.to_string()));
        }
        match timeout_at(self.deadline(attempt), self.service.start_enabled_k3s()).await {
            Ok(result) => result,
            Err(_) => Err(self.explain("k3s has not finished starting").await),
        }
    }

    pub(super) async fn wait_for_api(&self, attempt: u32) -> Result<(), TaskError> {
        let deadline = self.deadline(attempt);
        let service = &self.service;
        let invocation = service.k3s_invocation().await?;
        while let Err(error) = service.cluster.version().await {
            let has_restarted =
                invocation.is_some() && service.k3s_invocation().await? != invocation;
            if has_restarted || !service.is_k3s_running().await? {
                sleep(JOURNAL_DELAY).await;
                return Err(self
                    .explain("k3s did not run until its API was ready")
                    .await);
            }
            if Instant::now() >= deadline {
                let symptom = format!("the API of k3s is not ready: {}", error.summary());
                return Err(self.explain(&symptom).await);
            }
            sleep(API_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The first attempts at both tasks share one time limit. Later ones are brief, because
    /// operations wait for them.
    fn deadline(&self, attempt: u32) -> Instant {
        if attempt > 1 {
            return Instant::now() + RESTART_WAIT;
        }
        *self.began_at.get_or_init(Instant::now) + Duration::from_millis(FIRST_START_MS)
    }

    /// Describes the failure with what k3s has logged recently.
    async fn explain(&self, symptom: &str) -> TaskError {
        let log = &self.service.k3s_log;
        let since = now().checked_sub(RECENT).unwrap_or_default();
        if let Some(reason) = log.exit_reason(since).await {
            return TaskError(format!("k3s failed to start: {reason}"));
        }
        // A k3s that hangs may have logged its error only once.
        let started_at = self.service.units.started_at(UNIT).await.ok();
        let started_at = started_at.and_then(|time| Timestamp::try_from(time).ok());
        let since = started_at
            .filter(|time| *time > Timestamp::UNIX_EPOCH)
            .unwrap_or(since);
        TaskError(match log.last_error(since).await {
            Some(error) => format!("{symptom}; its last error was {error}"),
            None => format!("{symptom}; see `journalctl -u k3s`"),
        })
    }
}
