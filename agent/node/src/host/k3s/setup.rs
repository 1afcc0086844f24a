//! Writes k3s's first configuration (ENR-6).

use agent_core::pbx::task::DropIns;
use protocol::id::NodeName;
use protocol::pbx::enroll::K3sBootstrap;
use serde_json::Value;
use zeroize::Zeroizing;

use super::datastore::Datastore;
use super::files::{self, K3sFiles};
use super::join::{JoinError, JoinPlan, plan_join};
use super::service::Service;
use super::supervisor::SupervisorError;
use crate::host::credentials::SecretSource;
use crate::host::task::{TaskError, task_error};

pub(in crate::host) struct Setup<'a> {
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) secrets: &'a dyn SecretSource,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) service: Service<'a>,
}

impl Setup<'_> {
    /// Writes the configuration from the enrollment, with the agent's defaults.
    pub(in crate::host) async fn configure_k3s(&self) -> Result<(), TaskError> {
        let mut response = self.secrets.bootstrap()?;
        let existing = self.k3s.settings();
        for key in ["node-name", files::ENCRYPTION] {
            if let Some(value) = existing.get(key) {
                response.k3s.config.entry(key).or_insert(value.clone());
            }
        }
        let mut cluster = None;
        let mut is_joining = false;
        // Neither setting can change on a server that already has data.
        if !self.datastore.exists() {
            response
                .k3s
                .config
                .entry("node-name")
                .or_insert(self.name.as_str().into());
            let server = response.k3s.config.get("server").or(existing.get("server"));
            if let Some(server) = server.and_then(Value::as_str).filter(|it| !it.is_empty()) {
                is_joining = true;
                cluster = self.plan_first_join(server, &response.k3s).await?;
            }
            let encrypts = cluster.is_none_or(|it| it.encrypts_secrets);
            response
                .k3s
                .config
                .entry(files::ENCRYPTION)
                .or_insert(encrypts.into());
        }
        if let Some(host) = &response.host {
            self.k3s.write_drop_ins(
                &DropIns::from(host),
                self.service.k3s_invocation().await?.as_deref(),
            )?;
        }
        if is_joining {
            // The cluster has applied these, and may have newer versions.
            let names = response.manifests.iter().map(|it| it.name.as_str());
            self.k3s.skip(names)?;
        }
        self.k3s
            .write(&response, |sealed| self.secrets.open_sealed(sealed))?;
        if let Some(is_disabled) = cluster.and_then(|it| it.disables_servicelb) {
            self.k3s.adopt_servicelb(is_disabled)?;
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
            let opened = self.secrets.open_sealed(sealed);
            let own = opened.and_then(|it| it.expose_text().map(str::to_owned));
            let token = self.k3s.drop_in_text(key).or(own).map(Zeroizing::new);
            token.ok_or_else(|| task_error("cannot decrypt the k3s tokens"))
        };
        let token = effective("token", &k3s.token)?;
        let agent_token = effective("agent-token", &k3s.agent_token)?;
        match plan_join(self.name, server, &token, &agent_token).await {
            Ok(target) => Ok(Some(target.plan)),
            Err(JoinError::Supervisor(error @ SupervisorError::Unavailable(_)))
                if k3s.config.contains_key(files::ENCRYPTION) =>
            {
                tracing::warn!("{error}; keeping this server's settings");
                Ok(None)
            }
            Err(error) => Err(TaskError(format!("cannot join the cluster: {error}"))),
        }
    }
}
