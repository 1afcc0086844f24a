//! Configures, restarts and monitors the k3s service (ENR-6, SYNC-5).

use std::time::Duration;

use agent_core::pbx::task::{DropIns, TaskOutput};
use agent_drive::crash_point;
use protocol::pbx::enroll::K3sBootstrap;
use protocol::pbx::sync::UnitState;
use serde_json::Value;

use super::datastore::LogSink;
use super::{Node, TaskError, join, k3s, task_error, wait};

const API_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this long the agent stops waiting and lets systemd finish the restart, so that a hung k3s
/// cannot block a restore.
const RESTART_WAIT: Duration = Duration::from_secs(15);

impl Node<'_> {
    /// Writes the configuration from the enrollment, with the agent's defaults.
    pub(super) async fn configure_k3s(&self) -> Result<(), TaskError> {
        let mut response = self.bootstrap()?;
        let existing = self.0.k3s.settings();
        for key in ["node-name", k3s::ENCRYPTION] {
            if let Some(value) = existing.get(key) {
                response.k3s.config.entry(key).or_insert(value.clone());
            }
        }
        let mut cluster = None;
        // Neither setting can change on a server that already has data.
        if !self.0.datastore.exists() {
            response
                .k3s
                .config
                .entry("node-name")
                .or_insert(self.0.name.as_str().into());
            let server = response.k3s.config.get("server").or(existing.get("server"));
            if let Some(server) = server.and_then(Value::as_str).filter(|it| !it.is_empty()) {
                match self.cluster_settings(server, &response.k3s).await {
                    Ok(settings) => cluster = Some(settings),
                    Err(TaskError(cause)) if response.k3s.config.contains_key(k3s::ENCRYPTION) => {
                        tracing::warn!("{cause}; keeping this server's settings");
                    }
                    Err(error) => return Err(error),
                }
            }
            let encrypts = cluster.as_ref().is_none_or(|it| it.encrypts_secrets);
            response
                .k3s
                .config
                .entry(k3s::ENCRYPTION)
                .or_insert(encrypts.into());
        }
        if let Some(host) = &response.host {
            self.0.k3s.write_drop_ins(
                &DropIns::from(host),
                self.k3s_invocation().await?.as_deref(),
            )?;
        }
        self.0
            .k3s
            .write(&response, |sealed| self.records().open_sealed(sealed))?;
        if let Some(cluster) = cluster {
            self.0.k3s.adopt_servicelb(cluster.disables_servicelb)?;
        }
        Ok(())
    }

    pub(super) async fn cluster_settings(
        &self,
        server: &str,
        k3s: &K3sBootstrap,
    ) -> Result<join::CriticalSettings, TaskError> {
        let open = |sealed| {
            self.records()
                .open_sealed(sealed)
                .ok_or_else(|| task_error("cannot decrypt the k3s tokens"))
        };
        let (token, agent_token) = (open(&k3s.token)?, open(&k3s.agent_token)?);
        let settings = join::critical_settings(
            server,
            token.expose_text().unwrap_or_default(),
            agent_token.expose_text().unwrap_or_default(),
        )
        .await;
        settings.map_err(|TaskError(cause)| {
            TaskError(format!(
                "cannot read the cluster's secrets-encryption and servicelb settings: {cause}"
            ))
        })
    }

    /// Restarts k3s when it is this server's turn. A k3s that is not running needs no turn.
    pub(super) async fn restart_k3s(&self) -> Result<TaskOutput, TaskError> {
        if !self.0.k3s.is_configured() {
            return Err(task_error("k3s is not configured yet"));
        }
        if self.0.units.state(k3s::UNIT).await? == UnitState::Active
            && let Err(reason) = self.0.cluster.take_restart_turn(&self.0.name).await
        {
            self.set_problem(super::RESTART_DEFERRED, Some(reason));
            return Ok(TaskOutput::RestartDeferred);
        }
        tokio::time::timeout(RESTART_WAIT, self.0.units.restart(k3s::UNIT))
            .await
            .unwrap_or(Ok(()))?;
        crash_point!("k3s.restarted");
        Ok(TaskOutput::Plain)
    }

    /// Waits until the API is ready or the engine's deadline ends the task. Logs each new cause of the wait.
    pub(super) async fn wait_for_api(&self, log: LogSink<'_>) {
        let mut logged = String::new();
        while let Err(error) = self.0.cluster.version().await {
            let line = format!("waiting for k3s: {}", error.summary());
            if line != logged {
                tracing::info!("{line}");
                log(&line);
                logged = line;
            }
            wait(API_POLL_INTERVAL).await;
        }
    }
}
