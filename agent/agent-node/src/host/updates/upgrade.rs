//! The tasks of `cluster.upgrade` that combine the boot slots and the Kubernetes API (OP-5, OP-6).

use std::fs;
use std::time::Duration;

use agent_core::journal::Recorded;
use agent_core::limits::Limits;
use agent_core::pbx::boot::{Health, Image, NodeFacts};
use agent_core::pbx::{Task, TaskOutput};
use agent_drive::files::Root;
use jiff::Timestamp;
use protocol::id::{EntryName, NodeName};
use tokio::time::timeout;

use super::slots::Slots;
use crate::host::cluster::Cluster;
use crate::host::systemd::Units;
use crate::host::task::{TaskError, file_error, operation};
use crate::state::StateDir;

/// Contains the boot time.
const PROC_STAT: &str = "/proc/stat";
const HEALTH_TIMEOUT: Duration = Duration::from_millis(Limits::REAL.task_ms_max / 2);

pub(in crate::host) struct Upgrade<'a> {
    pub(in crate::host) root: &'a Root,
    pub(in crate::host) state_dir: &'a StateDir,
    pub(in crate::host) name: &'a NodeName,
    pub(in crate::host) units: &'a Units,
    pub(in crate::host) slots: &'a Slots,
    pub(in crate::host) cluster: &'a Cluster,
}

impl Upgrade<'_> {
    pub(in crate::host) async fn inspect(&self) -> Result<TaskOutput, TaskError> {
        let slots = self.slots;
        let cluster = self.cluster;
        let k3s_version = cluster.version().await?;
        let status = cluster.status_of(self.name).await?;
        Ok(TaskOutput::Inspected {
            deadline_obstacle: slots.deadline_obstacle(self.units).await,
            facts: Box::new(NodeFacts {
                booted: slots.booted()?,
                variables_persist: slots.variables_persist(),
                knows_one_shot: slots.supports_one_shot(),
                // On a node that cannot switch images, the two fields above report that.
                default_entry: slots.default_entry()?,
                boot_bytes_free: slots.bytes_free().unwrap_or(0),
                k3s_version,
                helm_jobs: cluster.helm_jobs().await?,
                node_ready: status.is_ready,
                deployments: cluster.rollouts(self.name, self.booted_at()?).await?,
            }),
        })
    }

    /// While a node starts, a component that does not respond counts as unhealthy rather than as an
    /// error.
    pub(in crate::host) async fn health(&self) -> Result<TaskOutput, TaskError> {
        let cluster = self.cluster;
        let booted_at = self.booted_at()?;
        // The requests run together, and end before the task's deadline. Otherwise an API that
        // hangs would hide a rollback.
        let (status, version, etcd_healthy, deployments) = tokio::join!(
            timeout(HEALTH_TIMEOUT, cluster.status_of(self.name)),
            timeout(HEALTH_TIMEOUT, cluster.version()),
            timeout(HEALTH_TIMEOUT, cluster.has_healthy_etcd()),
            timeout(HEALTH_TIMEOUT, cluster.rollouts(self.name, booted_at)),
        );

        let status = status.ok().and_then(Result::ok);
        Ok(TaskOutput::Health(Box::new(Health {
            booted: self.slots.booted()?,
            api_ready: matches!(version, Ok(Ok(_))),
            node_ready: status.as_ref().is_some_and(|it| it.is_ready),
            node_boot_id: status.as_ref().and_then(|it| it.boot_id.clone()),
            kubelet_version: status.and_then(|it| it.kubelet_version),
            etcd_healthy: etcd_healthy == Ok(true),
            deployments: deployments.ok().and_then(Result::ok),
        })))
    }

    /// The boot time according to the node's clock.
    fn booted_at(&self) -> Result<Timestamp, TaskError> {
        let path = self.root.path(PROC_STAT);
        let text = fs::read_to_string(&path).map_err(|error| file_error(&path, &error))?;
        let seconds = text.lines().find_map(|line| line.strip_prefix("btime "));
        let seconds = seconds.and_then(|seconds| seconds.trim().parse().ok());
        let at = seconds.and_then(|seconds| Timestamp::from_second(seconds).ok());
        at.ok_or_else(|| TaskError(format!("{}: the boot time is missing", path.display())))
    }

    /// Runs on a blocking thread, so that the agent keeps syncing during the many seconds needed to
    /// copy and verify an image.
    pub(in crate::host) async fn stage(
        &self,
        image: &Image,
        keep: &EntryName,
    ) -> Result<(), TaskError> {
        let slots = self.slots.clone();
        let image = image.clone();
        let keep = keep.clone();
        let staged = tokio::task::spawn_blocking(move || slots.stage(&image, &keep)).await;
        Ok(staged??)
    }

    pub(in crate::host) async fn reboot(
        &self,
        task: &Recorded<Task>,
        entry: &EntryName,
        return_after_ms: u64,
    ) -> Result<TaskOutput, TaskError> {
        let slots = self.slots;
        let operation = operation(task)?;
        let reboot = slots.boot_once(
            operation,
            entry,
            return_after_ms,
            self.state_dir,
            self.units,
        );
        match reboot.await? {}
    }
}
