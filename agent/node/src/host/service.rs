//! Configures, starts, restarts and monitors the k3s service (ENR-6, SYNC-5).

use std::path::Path;
use std::time::Duration;

use agent_core::internal::pbx::{Resolution, TaskOutput};
use agent_core::pbx::k3s::token_hash;
use agent_core::pbx::task::DropIns;
use agent_drive::crash_point;
use jiff::SignedDuration;
use protocol::id::NodeName;
use protocol::pbx::enroll::K3sBootstrap;
use protocol::pbx::sync::UnitState;
use serde_json::Value;
use zeroize::Zeroizing;

use super::compatibility::overriding_flag;
use super::datastore::LogSink;
use super::join::{JoinError, JoinPlan};
use super::k3s_log::JOURNAL_DELAY;
use super::supervisor::{Supervisor, SupervisorError};
use super::systemd::UnitError;
use super::{Node, TaskError, k3s, now, task_error, wait};

const API_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this long the agent stops waiting and lets systemd finish the restart, so that a hung k3s
/// cannot block a restore.
const RESTART_WAIT: Duration = Duration::from_secs(15);
/// A k3s that keeps failing exits at least this often.
pub(super) const RECENT: SignedDuration = SignedDuration::from_mins(2);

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
        let (mut cluster, mut is_joining) = (None, false);
        // Neither setting can change on a server that already has data.
        if !self.0.datastore.exists() {
            response
                .k3s
                .config
                .entry("node-name")
                .or_insert(self.0.name.as_str().into());
            let server = response.k3s.config.get("server").or(existing.get("server"));
            if let Some(server) = server.and_then(Value::as_str).filter(|it| !it.is_empty()) {
                is_joining = true;
                cluster = self.plan_first_join(server, &response.k3s).await?;
            }
            let encrypts = cluster.is_none_or(|it| it.encrypts_secrets);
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
        if is_joining {
            // The cluster has applied these, and may have newer versions.
            let names = response.manifests.iter().map(|it| it.name.as_str());
            self.0.k3s.skip(names)?;
        }
        self.0
            .k3s
            .write(&response, |sealed| self.records().open_sealed(sealed))?;
        if let Some(is_disabled) = cluster.and_then(|it| it.disables_servicelb) {
            self.0.k3s.adopt_servicelb(is_disabled)?;
        }
        Ok(())
    }

    /// `None` if the server does not respond yet, and the configuration has the setting that it would decide.
    async fn plan_first_join(
        &self,
        server: &str,
        k3s: &K3sBootstrap,
    ) -> Result<Option<JoinPlan>, TaskError> {
        let effective = |key, sealed| {
            let opened = self.records().open_sealed(sealed);
            let own = opened.and_then(|it| it.expose_text().map(str::to_owned));
            let token = self.0.k3s.drop_in_text(key).or(own).map(Zeroizing::new);
            token.ok_or_else(|| task_error("cannot decrypt the k3s tokens"))
        };
        let token = effective("token", &k3s.token)?;
        let agent_token = effective("agent-token", &k3s.agent_token)?;
        match self.plan_join(server, &token, &agent_token).await {
            Ok(target) => Ok(Some(target.plan)),
            Err(JoinError::Supervisor(error @ SupervisorError::Unavailable(_)))
                if k3s.config.contains_key(k3s::ENCRYPTION) =>
            {
                tracing::warn!("{error}; keeping this server's settings");
                Ok(None)
            }
            Err(error) => Err(TaskError(format!("cannot join the cluster: {error}"))),
        }
    }

    pub(super) async fn start_k3s(&self) -> Result<(), TaskError> {
        if !self.0.k3s.is_configured() {
            return Err(task_error("k3s is not configured yet"));
        }
        self.0.units.enable(k3s::UNIT).await?;
        crash_point!("k3s.enabled");
        self.with_exit_reason(self.0.units.start(k3s::UNIT)).await?;
        crash_point!("k3s.started");
        Ok(())
    }

    /// Runs a job that starts k3s, and leaves it to systemd after [`RESTART_WAIT`].
    pub(super) async fn briefly(
        &self,
        job: impl Future<Output = Result<(), UnitError>>,
    ) -> Result<(), TaskError> {
        let job = async {
            tokio::time::timeout(RESTART_WAIT, job)
                .await
                .unwrap_or(Ok(()))
        };
        self.with_exit_reason(job).await
    }

    /// Runs a job that starts k3s. If it fails, systemd knows only that, so the reason is taken from k3s's log.
    pub(super) async fn with_exit_reason(
        &self,
        job: impl Future<Output = Result<(), UnitError>>,
    ) -> Result<(), TaskError> {
        let since = now();
        let Err(error) = job.await else { return Ok(()) };
        if matches!(error, UnitError::Job { .. }) {
            wait(JOURNAL_DELAY).await;
            if let Some(reason) = self.k3s_exit_reason(since).await {
                return Err(TaskError(format!("k3s failed to start: {reason}")));
            }
        }
        Err(error.into())
    }

    pub(super) async fn recent_k3s_exit_reason(&self) -> Option<String> {
        self.k3s_exit_reason(now().checked_sub(RECENT).ok()?).await
    }

    /// The settings that k3s would start with, from its files and its unit's command line.
    pub(super) async fn with_command_line(
        &self,
        mut settings: k3s::Settings,
    ) -> Result<k3s::Settings, TaskError> {
        settings.add_arguments(&self.0.units.launch(k3s::UNIT).await?.command_line);
        Ok(settings)
    }

    /// Fails if k3s would not use these settings from its files, or keeps its data where an undo does not reach it.
    pub(super) async fn check_overrides(
        &self,
        wanted: &[(&'static str, Value)],
    ) -> Result<(), TaskError> {
        let directory = self
            .with_command_line(self.0.k3s.merged())
            .await?
            .text("data-dir");
        if directory.is_some_and(|it| Path::new(&it).join("server") != Path::new(k3s::SERVER)) {
            return Err(task_error(
                "k3s has its own `data-dir`, which the agent does not support; mount it at /var/lib/rancher/k3s",
            ));
        }
        let flags = self.with_command_line(k3s::Settings::default()).await?;
        overriding_flag(&flags, wanted).map_or(Ok(()), |key| Err(TaskError(format!(
"{} passes `--{key}`, which the operation must change; move it to k3s's config.yaml", k3s::UNIT))))
    }

    /// Removes a token that an earlier agent version left in its drop-in, where it would override the operator's changes.
    pub(super) async fn move_membership_token(&self) -> Result<(), TaskError> {
        if self.0.k3s.membership_token().is_some()
            && let Some(hash) = self.0.datastore.token_hash().await
        {
            (self.0.k3s).move_membership_token(|token| token_hash(token) == hash)?;
        }
        Ok(())
    }

    /// Fails if etcd has a member of a node that is gone. A new server of that name could not join.
    pub(super) async fn confirm_no_etcd_member(&self, node: &NodeName) -> Result<(), TaskError> {
        if !self.0.datastore.has_etcd() {
            return Ok(());
        }
        match Supervisor::local(&self.0.root)?.etcd_member(node).await? {
            None => Ok(()),
            Some(member) => Err(TaskError(format!(
                "the Node is gone, but etcd still has its member {member}; remove that with `etcdctl member remove`"
            ))),
        }
    }

    /// Restarts k3s when it is this server's turn. A k3s that is not running needs no turn.
    pub(super) async fn restart_k3s(&self) -> Result<TaskOutput, TaskError> {
        if !self.0.k3s.is_configured() {
            return Err(task_error("k3s is not configured yet"));
        }
        if self.0.k3s.is_etcd_only()
            || self
                .stored_checkpoint()?
                .is_some_and(|it| it.resolution() == Some(Resolution::StayOut))
        {
            self.set_problem(
                super::RESTART_DEFERRED,
                Some("a rejoin has failed".to_owned()),
            );
            return Ok(TaskOutput::RestartDeferred);
        }
        if self.0.units.state(k3s::UNIT).await? == UnitState::Active
            && let Err(reason) = self.take_restart_turn().await
        {
            self.set_problem(super::RESTART_DEFERRED, Some(reason));
            return Ok(TaskOutput::RestartDeferred);
        }
        self.briefly(self.0.units.restart(k3s::UNIT)).await?;
        crash_point!("k3s.restarted");
        Ok(TaskOutput::Plain)
    }

    async fn take_restart_turn(&self) -> Result<(), String> {
        match self.0.k3s.has_outdated_token() {
            true => Err(k3s::OUTDATED_TOKEN.to_owned()),
            false => self.0.cluster.take_restart_turn(&self.0.name).await,
        }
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
