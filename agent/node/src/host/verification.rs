//! The tasks that test k3s after a restore or a rejoin (OP-13).

use agent_core::internal::pbx::{ClusterStatus, K3sStatus, TaskOutput};
use protocol::id::OperationId;
use protocol::pbx::sync::UnitState;

use super::cluster::ApiError;
use super::{Node, TaskError, k3s};

impl Node<'_> {
    pub(super) async fn check_k3s(&self, operation: &OperationId) -> Result<TaskOutput, TaskError> {
        let before = self.k3s_invocation().await?;
        let cluster = self.cluster_status().await.map_err(|it| it.summary());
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

    async fn cluster_status(&self) -> Result<ClusterStatus, ApiError> {
        let cluster = &self.0.cluster;
        cluster.version().await?;
        let kubelet = match self.0.k3s.merged().switch("disable-agent") {
            Some(true) => None,
            _ => Some(cluster.kubelet_status(&self.0.name).await?),
        };
        Ok(ClusterStatus {
            kubelet,
            controllers_responded: cluster.challenge_controllers().await?,
        })
    }

    /// The second start has the settings that all later ones will have.
    pub(super) async fn start_k3s_again(&self) -> Result<(), TaskError> {
        self.0.k3s.end_join(None)?;
        self.with_exit_reason(self.0.units.restart(k3s::UNIT)).await
    }
}
