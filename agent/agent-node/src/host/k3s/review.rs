//! Collects the facts that `differences` compares, in each cycle and before k3s's first start.

use std::fs;

use agent_core::pbx::k3s::{INGRESS_DROP_IN, SNAPSHOTS_DROP_IN};
use protocol::id::NodeName;
use protocol::pbx::sync::IngressMode;
use protocol::text::printable;

use super::datastore::Datastore;
use super::differences::{Difference, Facts, Tokens, unreadable_files};
use super::files::{DATA_DIR, K3sFiles, SNAPSHOTS, Settings};
use super::portal_tokens::PortalTokens;
use crate::conditions::{Condition, node as kinds};
use crate::host::cluster::KUBECONFIG;
use crate::host::credentials::SecretSource;
use crate::host::task::TaskError;

const HOST_NAME: &str = "/proc/sys/kernel/hostname";

/// What k3s is doing, as far as it matters for its tokens.
#[derive(Clone, Copy, Default)]
pub(in crate::host) struct K3sActivity {
    pub(in crate::host) is_running: bool,
    /// An undo can still bring back the previous datastore.
    pub(in crate::host) is_recovering: bool,
}

pub(in crate::host) struct Review<'a> {
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) secrets: &'a dyn SecretSource,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) datastore: &'a Datastore,
}

impl Review<'_> {
    /// Call it after [`K3sFiles::read_unit`].
    pub(in crate::host) fn conditions(&self, activity: K3sActivity) -> Vec<Condition> {
        let settings = self.k3s.effective();
        let mut conditions = match self.differences(&settings, activity) {
            Ok(differences) => differences.iter().map(condition).collect(),
            Err(TaskError(cause)) => {
                let message = format!("cannot compare k3s's settings with the portal's: {cause}");
                vec![kinds::HOUSEKEEPING_FAILED.with(message)]
            }
        };
        if let Some((directory, source)) = self
            .k3s
            .custom_data_directory()
            .zip(settings.source(DATA_DIR))
        {
            conditions.push(kinds::CUSTOM_DATA_DIR.with(printable(&format!(
                "`{DATA_DIR}` in {source} is {}, so the agent cannot restore or rejoin this server; \
                 to allow that, mount the directory at /var/lib/rancher/k3s instead",
                directory.display()
            ))));
        }
        conditions
    }

    /// Fails if the first start of k3s would make a difference permanent.
    pub(super) fn check_first_start(&self) -> Result<(), TaskError> {
        let differences = self.differences(&self.k3s.effective(), K3sActivity::default())?;
        match differences.iter().find(|it| it.is_irreversible) {
            Some(difference) => Err(TaskError(format!(
                "the first start of k3s waits: {}",
                printable(&difference.message)
            ))),
            None => Ok(()),
        }
    }

    fn differences(
        &self,
        settings: &Settings,
        activity: K3sActivity,
    ) -> Result<Vec<Difference>, TaskError> {
        let k3s = self.k3s;
        if !settings.unreadable.is_empty() {
            return Ok(unreadable_files(settings));
        }
        if !self.secrets.has_bootstrap() || !k3s.is_configured() {
            return Ok(Vec::new());
        }

        let ingress = k3s.drop_in(INGRESS_DROP_IN).map(|drop_in| {
            if drop_in.is_set("disable") {
                IngressMode::Addon
            } else {
                IngressMode::Bundled
            }
        });
        let host_name = fs::read_to_string(k3s.root().path(HOST_NAME)).ok();
        let snapshots = k3s.snapshot_directory();
        let facts = Facts {
            settings,
            other_config_file: k3s.other_config_file(),
            snapshots: k3s.drop_in(SNAPSHOTS_DROP_IN),
            ingress,
            node_name: self.name.as_str(),
            host_name: host_name.map(|name| name.trim().to_lowercase()),
            is_data_directory_hidden: k3s.check_data_directory().is_err(),
            is_snapshot_directory_missing: snapshots != k3s.data_path(SNAPSHOTS)
                && !snapshots.is_dir(),
            is_kubeconfig_linked: self.is_kubeconfig_linked(settings),
            has_leftover_server: self.has_leftover_server(settings)?,
            tokens: self.compare_tokens(settings, activity)?,
        };
        Ok(facts.differences())
    }

    /// k3s makes that link when it starts.
    fn is_kubeconfig_linked(&self, settings: &Settings) -> bool {
        let Some(path) = settings.text("write-kubeconfig") else {
            return false;
        };
        let own = fs::canonicalize(self.k3s.root().path(KUBECONFIG)).ok();
        own.is_some() && own == fs::canonicalize(self.k3s.resolve(&path)).ok()
    }

    /// Whether the portal asked for a new cluster, and `server` may be that of an earlier one.
    pub(super) fn has_leftover_server(&self, settings: &Settings) -> Result<bool, TaskError> {
        Ok(self.k3s.may_have_written_server(settings) && self.is_new_cluster_requested()?)
    }

    fn is_new_cluster_requested(&self) -> Result<bool, TaskError> {
        let asked = Settings::new(self.secrets.bootstrap()?.k3s.config);
        Ok(asked.is_on("cluster-init") && asked.text("server").is_none())
    }

    fn compare_tokens(
        &self,
        settings: &Settings,
        activity: K3sActivity,
    ) -> Result<Tokens, TaskError> {
        let k3s = self.k3s;
        let Some(portal) = self.portal_tokens()? else {
            return Ok(Tokens::Agree);
        };

        let configured = k3s.token_in(settings, "token");
        if !activity.is_running && !self.datastore.has_cluster() {
            let agent_token = k3s.token_in(settings, "agent-token");
            let mut overridden = Vec::new();
            if !configured.is_some_and(|it| portal.has_token(&it)) {
                overridden.push("token");
            }
            if !agent_token.is_some_and(|it| portal.has_agent_token(&it)) {
                overridden.push("agent-token");
            }
            return Ok(Tokens::Overridden(overridden));
        }

        let Some(token) = k3s.stored_token().or(configured) else {
            return Ok(Tokens::Agree);
        };
        if !portal.has_token(&token) {
            return Ok(Tokens::OtherInDatastore);
        }
        if !activity.is_recovering {
            PortalTokens::forget(k3s.root())?;
        }
        Ok(Tokens::Agree)
    }

    /// `None` if there is nothing to compare.
    fn portal_tokens(&self) -> Result<Option<PortalTokens>, TaskError> {
        // Earlier releases compared nothing. They wrote no token if k3s already had one.
        if !self.k3s.has_key_record() && !self.k3s.merged().is_set("token") {
            let enrollment = self.secrets.bootstrap()?.k3s;
            return PortalTokens::of_enrollment(&enrollment, self.secrets).map(Some);
        }
        PortalTokens::pending(self.k3s.root())
    }
}

fn condition(difference: &Difference) -> Condition {
    let message = printable(&difference.message);
    let message = format!("k3s is not set up as the portal asked: {message}");
    kinds::K3S_SETTINGS_DIFFER.about(&difference.subject, message)
}
