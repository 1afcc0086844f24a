//! The node, which owns the shared state and implements the engine's ports.

mod enrollment;
mod observe;
mod parts;
mod tasks;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};

use agent_core::journal::Recorded;
use agent_core::machine::{
    Evidence, FieldPath, KeyHandle, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::pbx::durable::Durable;
use agent_core::pbx::facts::Observation;
use agent_core::pbx::lease::{LeaseCall, LeaseReply};
use agent_core::pbx::{Agent, Task, TaskOutput};
use agent_core::port;
use agent_drive::files::Root;
use agent_drive::{Signer, crash_point};
use protocol::id::{AgentVersion, ClusterId, NodeName, ServerId};
use protocol::seal::Sealed;
use protocol::sign::Signature;
use tokio::time::Instant;

use self::observe::K3sFindings;
use super::cluster::Cluster;
use super::credentials::Credentials;
use super::download::{DownloadError, Downloads};
use super::k3s::datastore::Datastore;
use super::k3s::{self, K3sFiles};
use super::problems::Problems;
use super::systemd::{self, UnitError, Units};
use super::task::TaskError;
use super::task::log::OperationLog;
use super::updates::background_fetch::BackgroundFetch;
use super::updates::binaries::AgentBinaries;
use super::updates::rehearsal::Rehearsal;
use super::updates::slots::Slots;
use super::{backups, monitor};
use crate::conditions::node as kinds;
use crate::config::Config;
use crate::records::Records;
use crate::server_id::Binding;
use crate::state::StateDir;

/// The provider's metadata endpoint for the server ID (ENR-2).
const METADATA: &str = "http://169.254.169.254/hetzner/v1/metadata/instance-id";

/// The node that an agent manages. Clones share the same state.
#[derive(Clone)]
pub struct Node<'a>(Arc<NodeInner<'a>>);

struct NodeInner<'a> {
    root: Root,
    state_dir: &'a StateDir,
    credentials: Credentials<'a>,
    cluster_id: ClusterId,
    name: NodeName,
    metadata_url: String,
    /// If set, the metadata service is never queried.
    server_id: Option<ServerId>,
    agent_version: AgentVersion,
    startup_problems: Vec<String>,
    problems: Problems,
    units: Units,
    downloads: Downloads,
    binaries: AgentBinaries,
    background_fetch: BackgroundFetch,
    rehearsal: OnceLock<Rehearsal>,
    k3s: K3sFiles,
    datastore: Datastore,
    slots: Slots,
    cluster: Cluster,
    /// Whether k3s has rescanned its manifests since the last `.skip` file was written.
    manifests_rescanned: AtomicBool,
    private_ca: Option<backups::PrivateCa>,
    monitor_state: monitor::MonitorState,
    last_findings: Mutex<K3sFindings>,
    /// When this process began the first start of k3s.
    first_start_at: OnceLock<Instant>,
}

/// An error from [`Node::open`].
#[derive(Debug, thiserror::Error)]
pub enum NodeOpenError {
    /// systemd is unreachable.
    #[error(transparent)]
    Units(#[from] UnitError),
    /// The HTTP client cannot be created.
    #[error(transparent)]
    Downloads(#[from] DownloadError),
}

impl<'a> Node<'a> {
    /// Connects to the node's systemd and identifies the booted image. `problems` are those found
    /// while loading `records`.
    ///
    /// # Errors
    /// Fails if systemd is unreachable.
    pub async fn open(
        root: &Root,
        state_dir: &'a StateDir,
        records: Records<'a>,
        problems: Vec<String>,
        config: &Config,
        agent_version: AgentVersion,
        downloads: Downloads,
    ) -> Result<Self, NodeOpenError> {
        let units = Units::of(root).await?;
        let findings = K3sFindings::of_unit(&units).await?;
        let k3s = K3sFiles::of(root);
        k3s.read_unit(&units).await?;
        let binaries = AgentBinaries::of(root);
        let abandoned = binaries.disarm_if_abandoned(state_dir, &units).await.err();
        let abandoned = abandoned.map(|error| format!("cannot end an abandoned update: {error}"));
        Ok(Self(Arc::new(NodeInner {
            root: root.clone(),
            state_dir,
            credentials: Credentials::new(state_dir, records),
            cluster_id: config.agent.cluster_id.clone(),
            name: config.agent.node_name.clone(),
            metadata_url: config
                .metadata_url
                .clone()
                .unwrap_or_else(|| METADATA.to_owned()),
            server_id: config.server_id,
            slots: Slots::of(root),
            agent_version,
            startup_problems: problems.into_iter().chain(abandoned).collect(),
            problems: Problems::default(),
            units,
            downloads,
            binaries,
            background_fetch: BackgroundFetch::default(),
            rehearsal: OnceLock::new(),
            datastore: Datastore::of(&k3s),
            k3s,
            cluster: Cluster::of(root),
            manifests_rescanned: AtomicBool::new(false),
            private_ca: backups::PrivateCa::of(root, config),
            monitor_state: monitor::MonitorState::default(),
            last_findings: Mutex::new(findings),
            first_start_at: OnceLock::new(),
        })))
    }

    /// Makes each self-update wait until `rehearsal` passes. Only the first call has an effect.
    pub fn rehearse_updates(&self, rehearsal: Rehearsal) {
        self.0.rehearsal.get_or_init(|| rehearsal);
    }

    /// Reads the provider's server ID and compares it with the stored one.
    ///
    /// # Errors
    /// Fails if the metadata service returns no ID.
    pub async fn verify_server(&self) -> Result<Binding, String> {
        let id = self
            .read_server_id()
            .await
            .map_err(|TaskError(cause)| cause);
        self.0.problems.set(
            &kinds::SERVER_ID_UNVERIFIED,
            "cannot verify the server ID",
            id.clone().err(),
        );
        let last_seen = id?;
        let stored = Binding::read(&self.0.root);
        let binding = Binding {
            enrolled: stored.map_or(last_seen, |it| it.enrolled),
            last_seen,
        };
        if stored != Some(binding)
            && let Err(error) = binding.write(self.0.state_dir)
        {
            tracing::warn!("cannot store the server ID: {error}");
        }
        Ok(binding)
    }

    async fn read_server_id(&self) -> Result<ServerId, TaskError> {
        if let Some(id) = self.0.server_id {
            return Ok(id);
        }
        let url = &self.0.metadata_url;
        let text = self.0.downloads.fetch_metadata(url).await?;
        text.parse().map(ServerId).map_err(|_| {
            TaskError(protocol::text::printable(&format!(
                "{url} returned {text:.40}; expected a numeric server ID"
            )))
        })
    }
}

impl port::Host<Agent> for Node<'_> {
    fn observe(&self) -> impl Future<Output = Observation> + Send {
        self.observation()
    }

    async fn open(&self, values: Vec<(FieldPath, Sealed)>) -> Result<(), Unopenable> {
        let records = self.0.credentials.records();
        let can_decrypt = |(_, sealed): &(FieldPath, Sealed)| records.can_decrypt(sealed);
        match values.into_iter().find(|value| !can_decrypt(value)) {
            Some((field, _)) => Err(Unopenable { field }),
            None => Ok(()),
        }
    }

    async fn perform(
        &self,
        task: &Recorded<Task>,
        lines: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<TaskOutput, TaskFailure> {
        let mut log = OperationLog::of(self.0.state_dir.path(), task.record(), lines);
        // These would push the cause of a failure out of the log's tail.
        let is_poll = **task == Task::CheckK3s;
        if !is_poll {
            log.write("begins");
        }

        // Built on demand, because most tasks log nothing.
        let mut redactor = None;
        let mut log_line = |line: &str| {
            let redactor = redactor.get_or_insert_with(|| self.k3s_log().redactor());
            log.write(&k3s::log::redact_line(line, redactor));
        };
        let result = self.run_task(task, &mut log_line).await;

        // D-Bus, k3s and the network may stop before the agent does. The task then resumes after
        // the reboot.
        if result.is_err() && systemd::is_shutting_down(&self.0.root).await {
            log.write("interrupted by a shutdown");
            return std::future::pending().await;
        }

        // Only the messages of tasks that logged can quote k3s.
        let result = result.map_err(|TaskError(message)| match &redactor {
            Some(redactor) => TaskError(redactor.redact(&message)),
            None => TaskError(message),
        });
        match &result {
            Ok(_) if is_poll => {}
            Ok(_) => log.write("done"),
            Err(TaskError(reason)) => log.write(reason),
        }

        let result = result.map_err(|TaskError(message)| TaskFailure {
            message,
            log_tail: log.tail(),
        });
        match result {
            Err(failure)
                if task.needs_api() && Box::pin(self.0.cluster.version()).await.is_err() =>
            {
                Ok(TaskOutput::ApiDown(failure))
            }
            result => result,
        }
    }

    async fn probe(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        match self.evidence_of(task).await {
            Evidence::Unclear(findings) => {
                Evidence::Unclear(self.k3s_log().redactor().redact(&findings))
            }
            evidence => evidence,
        }
    }

    async fn lease(&self, call: LeaseCall) -> Result<LeaseReply, LeaseFailure> {
        let reply = self.0.cluster.lease(&self.0.name, &call).await;
        reply.map_err(|error| LeaseFailure {
            why: error.to_string().into(),
        })
    }
}

impl port::Store<Agent> for Node<'_> {
    async fn store(&mut self, durable: Arc<Durable>) -> Result<(), StoreFailure> {
        crash_point!("store.begins");
        let stored = self.0.credentials.records().store(&durable);
        crash_point!("store.done");
        stored.map_err(|error| StoreFailure {
            message: error.to_string(),
        })
    }
}

impl Signer for Node<'_> {
    fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        self.0.credentials.records().sign(key, bytes)
    }
}

#[cfg(test)]
pub(super) mod tests;
