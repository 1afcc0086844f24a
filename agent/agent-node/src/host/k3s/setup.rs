//! Writes k3s's first configuration (ENR-6).
//!
//! It is written before the server to join is contacted, because a restore or a rejoin needs its
//! tokens if that server is lost. It names that server, so k3s cannot create a cluster of its own.
//! The settings that follow the cluster are added before the first start.

use agent_core::pbx::task::DropIns;
use protocol::hash::Sha256Hex;
use protocol::id::NodeName;
use protocol::text::mask_url;

use super::datastore::Datastore;
use super::files::{ENCRYPTION, K3sFiles};
use super::join::{JoinError, JoinPlan, plan_join};
use super::portal_tokens::PortalTokens;
use super::review::Review;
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
    pub(in crate::host) review: Review<'a>,
}

impl Setup<'_> {
    /// Adds the enrollment's settings and the agent's defaults to the configuration.
    pub(in crate::host) async fn configure_k3s(&self) -> Result<(), TaskError> {
        let k3s = self.k3s;
        let mut response = self.secrets.bootstrap()?;
        k3s.read_unit(self.service.units).await?;
        k3s.check_main_syntax()?;
        k3s.check_data_directory()?;
        let has_datastore = self.datastore.has_cluster();
        let is_emptied = !has_datastore && !self.datastore.exists();
        if !has_datastore {
            k3s.check_readable()?;
        }

        // The sealed token differs in each response, even if the token does not.
        k3s.begin_enrollment(Sha256Hex::of(response.k3s.token.as_bytes()), is_emptied)?;
        PortalTokens::of_enrollment(&response.k3s, self.secrets)?.store(k3s.root())?;

        let config = &mut response.k3s.config;
        let is_joining = match config.get("server") {
            Some(server) => server.as_str().is_some_and(|it| !it.is_empty()),
            None => k3s.effective().text("server").is_some(),
        };
        // Neither setting can change on a server that already has data.
        if is_emptied {
            // A drop-in's name is no reason to leave it out: the operator may have to remove that.
            if !k3s.main_file_sets("node-name") {
                config
                    .entry("node-name")
                    .or_insert(self.name.as_str().into());
            }
            if !is_joining && !k3s.merged().is_set(ENCRYPTION) {
                config.entry(ENCRYPTION).or_insert(true.into());
            }
        }

        if let Some(host) = &response.host {
            self.k3s.write_drop_ins(
                &DropIns::from(host),
                self.service.k3s_invocation().await?.as_deref(),
            )?;
        }
        // Once the operator removes a leftover `server`, the new cluster needs its manifests.
        if is_joining && (has_datastore || !self.review.has_leftover_server(&k3s.effective())?) {
            self.skip_first_manifests()?;
        }
        let open = |sealed: &_| self.secrets.open_sealed(sealed);
        Ok(self.k3s.write_enrollment(&response, has_datastore, open)?)
    }

    /// The cluster that this server joins has applied them, and may have newer versions.
    fn skip_first_manifests(&self) -> Result<(), TaskError> {
        let manifests = self.secrets.bootstrap()?.manifests;
        self.k3s.skip(manifests.iter().map(|it| it.name.as_str()))?;
        Ok(())
    }

    /// Checks that a new server can join its cluster, and adopts that cluster's settings. Does
    /// nothing once k3s has data, such as that of a restore or a rejoin.
    pub(in crate::host) async fn prepare_first_start(&self) -> Result<(), TaskError> {
        let k3s = self.k3s;
        k3s.read_unit(self.service.units).await?;
        if !k3s.is_configured() || self.datastore.has_cluster() {
            return Ok(());
        }
        self.review.check_first_start()?;
        k3s.check_main_file()?;
        let settings = k3s.effective();
        let has_encryption = settings.is_set(ENCRYPTION);
        let Some(server) = settings.text("server") else {
            // The operator has removed the `server`, so this server creates the cluster after all.
            if !has_encryption {
                let manifests = self.secrets.bootstrap()?.manifests;
                k3s.unskip(manifests.iter().map(|it| it.name.as_str()))?;
                k3s.set_encryption(true)?;
            }
            return Ok(());
        };

        let is_leftover = self.review.has_leftover_server(&settings)?;
        let is_settled = has_encryption && !is_leftover;
        let Some(plan) = self.plan_first_join(&server, is_settled).await? else {
            return Ok(());
        };
        self.skip_first_manifests()?;
        if let Some(is_disabled) = plan.disables_servicelb {
            k3s.adopt_servicelb(is_disabled)?;
        }
        if !has_encryption {
            k3s.set_encryption(plan.encrypts_secrets)?;
        }
        Ok(())
    }

    /// `None` if the server does not respond yet, and everything that its response would decide
    /// `is_settled`.
    async fn plan_first_join(
        &self,
        server: &str,
        is_settled: bool,
    ) -> Result<Option<JoinPlan>, TaskError> {
        let token = self.k3s.token().ok_or_else(|| {
            task_error("cannot find the server token; set `token` in k3s's config.yaml")
        })?;
        match plan_join(self.name, server, &token, &self.k3s.agent_token()).await {
            Ok(target) => Ok(Some(target.plan)),
            Err(JoinError::Supervisor(error @ SupervisorError::Unavailable(_))) if is_settled => {
                tracing::warn!("{error}; keeping this server's settings");
                Ok(None)
            }
            Err(JoinError::Supervisor(SupervisorError::Unavailable(cause))) => {
                Err(TaskError(format!(
                    "cannot join the cluster through {}: {cause}; the agent retries until that server responds",
                    mask_url(server)
                )))
            }
            Err(error) => Err(TaskError(format!("cannot join the cluster: {error}"))),
        }
    }
}
