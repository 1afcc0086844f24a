//! The tasks that test k3s after a restore or a rejoin (OP-13).

use std::fs;
use std::time::Duration;

use agent_core::internal::pbx::{ClusterStatus, K3sStatus, TaskOutput};
use protocol::id::OperationId;
use protocol::pbx::sync::UnitState;

use super::cluster::ApiError;
use super::k3s::Settings;
use super::{Node, TaskError, k3s};

/// Exists from a restore or a rejoin until the whole cluster works.
const SETTLING: &str = "settling";
const FINDINGS_TIMEOUT: Duration = Duration::from_secs(10);

impl Node<'_> {
    pub(super) async fn check_k3s(&self, operation: &OperationId) -> Result<TaskOutput, TaskError> {
        let before = self.k3s_invocation().await?;
        let settings = self.with_command_line(self.0.k3s.merged()).await?;
        let cluster = self
            .cluster_status(&settings)
            .await
            .map_err(|it| it.summary());
        let state = self.0.units.state(k3s::UNIT).await?;
        let invocation = self.k3s_invocation().await?;
        Ok(TaskOutput::K3sChecked(Box::new(K3sStatus {
            cluster: cluster.and_then(|cluster| match (before == invocation, state) {
                (true, UnitState::Active) => Ok(cluster),
                (true, _) => Err("its unit is not active".to_owned()),
                (false, _) => Err("k3s restarted during the check".to_owned()),
            }),
            invocation,
            is_running: self.is_k3s_running().await?,
            exit_reason: self.recent_k3s_exit_reason().await,
            failure: self.failure_of(operation)?,
        })))
    }

    async fn cluster_status(&self, settings: &Settings) -> Result<ClusterStatus, ApiError> {
        let cluster = &self.0.cluster;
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
                leases.push((
                    component,
                    cluster
                        .renewal(name.as_deref().unwrap_or(component))
                        .await?,
                ));
            }
        }
        let kubelet = match settings.is_on("disable-agent") {
            true => None,
            false => Some(cluster.kubelet_status(&self.0.name).await?),
        };
        Ok(ClusterStatus { leases, kubelet })
    }

    /// With its own cloud controller, k3s starts the scheduler only once that has initialized a Node.
    async fn scheduler_waits(&self, settings: &Settings) -> Result<bool, ApiError> {
        Ok(!settings.is_on("disable-cloud-controller")
            && !self.0.cluster.has_initialized_node().await?)
    }

    pub(super) async fn commit_and_report(&self) -> Result<TaskOutput, TaskError> {
        self.commit_datastore()?;
        if let Err(error) = fs::write(self.0.state_dir.path().join(SETTLING), "") {
            tracing::warn!("cannot record that the cluster is settling: {error}");
        }
        self.note_members().await;
        Ok(TaskOutput::Committed(self.report_findings().await))
    }

    /// The periodic checks of a cluster whose API is ready.
    pub(super) async fn watch_cluster(&self) {
        self.note_members().await;
        let marker = self.0.state_dir.path().join(SETTLING);
        if marker.exists() && self.report_findings().await.is_empty() {
            let _ = fs::remove_file(marker);
        }
    }

    async fn note_members(&self) {
        let failure = self.remember_members().await.err();
        self.set_problem("cannot store the cluster's servers", failure.map(|it| it.0));
    }

    async fn report_findings(&self) -> Vec<String> {
        let findings =
            async { tokio::time::timeout(FINDINGS_TIMEOUT, Box::pin(self.findings())).await? };
        let findings = (findings.await).unwrap_or_else(|TaskError(cause)| {
            vec![format!("cannot check the workloads: {cause:.200}")]
        });
        let problem = (!findings.is_empty()).then(|| findings.join("; "));
        self.set_problem("the cluster does not fully work yet", problem);
        findings
    }

    async fn findings(&self) -> Result<Vec<String>, TaskError> {
        let settings = self.with_command_line(self.0.k3s.merged()).await?;
        let node = (!settings.is_on("disable-agent")).then_some(&self.0.name);
        let mut findings = self.0.cluster.findings(node).await?;
        if self.scheduler_waits(&settings).await? {
            findings.push("the scheduler waits for an initialized Node".to_owned());
        }
        Ok(findings)
    }

    /// The second start has the settings that all later ones will have.
    pub(super) async fn start_k3s_again(&self) -> Result<(), TaskError> {
        self.0.k3s.end_join(None)?;
        self.with_exit_reason(self.0.units.restart(k3s::UNIT)).await
    }
}
