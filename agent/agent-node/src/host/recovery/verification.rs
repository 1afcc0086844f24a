//! The tasks that test k3s after a restore or a rejoin (OP-13).

use std::fs;
use std::time::Duration;

use agent_core::pbx::{ClusterStatus, K3sStatus, TaskOutput};
use protocol::id::{NodeName, OperationId};
use protocol::pbx::sync::UnitState;

use super::checkpoint::Checkpoints;
use super::fence::Fence;
use super::peers::Peers;
use super::saved_nodes::SavedNodes;
use crate::conditions::node as kinds;
use crate::host::cluster::{ApiError, Cluster};
use crate::host::k3s::datastore::Datastore;
use crate::host::k3s::service::Service;
use crate::host::k3s::{self, K3sFiles, Settings};
use crate::host::problems::Problems;
use crate::host::task::{LogSink, TaskError};
use crate::state::StateDir;

/// Exists from a restore or a rejoin until the whole cluster works.
const SETTLING: &str = "settling";
const FINDINGS_TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::host) struct Verification<'a> {
    pub(in crate::host) state_dir: &'a StateDir,
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) problems: &'a Problems,
    pub(in crate::host) k3s: &'a K3sFiles,
    pub(in crate::host) cluster: &'a Cluster,
    pub(in crate::host) datastore: &'a Datastore,
    pub(in crate::host) service: Service<'a>,
    pub(in crate::host) checkpoints: Checkpoints<'a>,
    pub(in crate::host) peers: Peers<'a>,
    pub(in crate::host) fence: Fence<'a>,
    pub(in crate::host) saved_nodes: SavedNodes<'a>,
}

impl Verification<'_> {
    pub(in crate::host) async fn check_k3s(
        &self,
        operation: &OperationId,
    ) -> Result<TaskOutput, TaskError> {
        let before = self.service.k3s_invocation().await?;
        let settings = self.service.settings().await?;
        let cluster = self
            .cluster_status(&settings)
            .await
            .map_err(|it| it.summary());
        let state = self.service.units.state(k3s::UNIT).await?;
        let invocation = self.service.k3s_invocation().await?;
        Ok(TaskOutput::K3sChecked(Box::new(K3sStatus {
            cluster: cluster.and_then(|cluster| {
                if before != invocation {
                    Err("k3s restarted during the check".to_owned())
                } else if state == UnitState::Active {
                    Ok(cluster)
                } else {
                    Err("its unit is not active".to_owned())
                }
            }),
            invocation,
            is_running: self.service.is_k3s_running().await?,
            exit_reason: self.service.k3s_log.recent_exit_reason().await,
            failure: self.checkpoints.failure_of(operation)?,
        })))
    }

    async fn cluster_status(&self, settings: &Settings) -> Result<ClusterStatus, ApiError> {
        let cluster = self.cluster;
        // The API server's readiness includes that of etcd.
        cluster.version().await?;
        let mut leases = Vec::new();
        for (component, is_started) in [
            (
                "kube-controller-manager",
                !settings.is_on("disable-controller-manager"),
            ),
            (
                "kube-scheduler",
                !settings.is_on("disable-scheduler") && !self.scheduler_waits(settings).await?,
            ),
        ] {
            let flags = settings.of_component(component);
            if is_started && flags.switch("leader-elect") != Some(false) {
                let name = flags.text("leader-elect-resource-name");
                let renewal = cluster
                    .renewal(name.as_deref().unwrap_or(component))
                    .await?;
                leases.push((component, renewal));
            }
        }
        let kubelet = if settings.is_on("disable-agent") {
            None
        } else {
            Some(cluster.kubelet_status(self.name).await?)
        };
        Ok(ClusterStatus { leases, kubelet })
    }

    /// With its own cloud controller, k3s starts the scheduler only once that has initialized a
    /// Node.
    async fn scheduler_waits(&self, settings: &Settings) -> Result<bool, ApiError> {
        Ok(!settings.is_on("disable-cloud-controller")
            && !self.cluster.has_initialized_node().await?)
    }

    pub(in crate::host) async fn commit_and_report(
        &self,
        operation: &OperationId,
    ) -> Result<TaskOutput, TaskError> {
        self.checkpoints.commit_datastore()?;
        let mut findings = if self.datastore.was_reset_by(operation) {
            match self.fence.announce_restore().await {
                Ok(()) => Vec::new(),
                Err(TaskError(cause)) => vec![format!(
                    "the other servers are not fenced, so disable k3s on them and end their pods: {cause:.200}"
                )],
            }
        } else {
            self.saved_nodes.complete().await
        };
        if let Err(error) = fs::write(self.state_dir.path().join(SETTLING), "") {
            tracing::warn!("cannot record that the cluster is settling: {error}");
        }
        self.store_members().await;
        findings.extend(self.report_findings().await);
        Ok(TaskOutput::Committed(findings))
    }

    /// The periodic checks of a cluster whose API is ready.
    pub(in crate::host) async fn watch_cluster(&self) {
        self.store_members().await;
        let marker = self.state_dir.path().join(SETTLING);
        if marker.exists() && self.report_findings().await.is_empty() {
            let _ = fs::remove_file(marker);
        }
    }

    async fn store_members(&self) {
        let failure = self.peers.remember_members(&self.checkpoints).await.err();
        self.problems.set(
            &kinds::HOUSEKEEPING_FAILED,
            "cannot store the cluster's servers",
            failure.map(|TaskError(cause)| cause),
        );
    }

    async fn report_findings(&self) -> Vec<String> {
        let findings =
            async { tokio::time::timeout(FINDINGS_TIMEOUT, Box::pin(self.findings())).await? };
        let findings = findings.await.unwrap_or_else(|TaskError(cause)| {
            vec![format!("cannot check the workloads: {cause:.200}")]
        });
        let problem = (!findings.is_empty()).then(|| findings.join("; "));
        self.problems.set(
            &kinds::CLUSTER_UNSETTLED,
            "the cluster does not fully work yet",
            problem,
        );
        findings
    }

    async fn findings(&self) -> Result<Vec<String>, TaskError> {
        let settings = self.service.settings().await?;
        let node = (!settings.is_on("disable-agent")).then_some(self.name);
        let mut findings = self.cluster.findings(node).await?;
        if self.scheduler_waits(&settings).await? {
            findings.push("the scheduler waits for an initialized Node".to_owned());
        }
        Ok(findings)
    }

    /// The second start has the settings that all later ones will have.
    ///
    /// It is left out if the other servers would lose their quorum. The checks before a join
    /// exclude the known causes of a failure at that start, which are tokens and keys that differ
    /// from the cluster's.
    pub(in crate::host) async fn start_k3s_again(
        &self,
        log: LogSink<'_>,
    ) -> Result<TaskOutput, TaskError> {
        if self.peers.others_need_vote().await? {
            log("k3s is not restarted, because the other servers need its vote");
            self.k3s
                .end_join(self.service.k3s_invocation().await?.as_deref())?;
            return Ok(TaskOutput::RestartDeferred);
        }
        self.k3s.end_join(None)?;
        let restart = self.service.units.restart(k3s::UNIT);
        let result = self.service.with_exit_reason(restart).await;
        self.service.allow_one_exit(result).await?;
        Ok(TaskOutput::Plain)
    }
}
