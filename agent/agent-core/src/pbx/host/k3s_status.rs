//! The state of k3s that a host reports while a restore or a rejoin is verified (OP-13).

/// The result of [`Task::CheckK3s`](super::host_task::Task::CheckK3s).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct K3sStatus {
    /// Changes at each start. `None` if the unit has not been started.
    pub invocation: Option<String>,
    /// Whether the unit is active, or systemd is still starting or restarting it.
    pub is_running: bool,
    /// The reason that k3s logged for a recent exit.
    pub exit_reason: Option<String>,
    /// The error says why the API is not ready.
    pub cluster: Result<ClusterStatus, String>,
    /// The cause of the operation's failure, if its undo has begun.
    pub failure: Option<String>,
}

/// The state of a cluster whose API is ready.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClusterStatus {
    /// The components that must hold a Lease, each with the time of its last renewal.
    pub leases: Vec<(&'static str, Option<i64>)>,
    /// `None` if the server runs no kubelet.
    pub kubelet: Option<KubeletStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct KubeletStatus {
    /// The Node's condition. After a restore, it is the snapshot's until the kubelet reports.
    pub is_ready: bool,
    /// Changes with each report.
    pub heartbeat: Option<i64>,
}
