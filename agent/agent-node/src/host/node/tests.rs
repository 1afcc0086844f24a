//! Restores, rejoins and their undo, on a node in a directory. Each test plays the part of the
//! local k3s.

mod cleanup;
mod fence;
mod first_start;
#[path = "../../../../../e2e/k3s_server.rs"]
mod k3s_server;
mod rejoin;
mod restart;
mod restore;
mod settings;
mod update;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use agent_core::pbx::resolution::{Reversal, Undone};
use agent_core::pbx::task::RestoreSource;
use agent_drive::tls::Trust;
use mock_portal::kubernetes::Kubernetes;
use mock_portal::node_services::etcd_snapshot;
use protocol::id::OperationId;
use protocol::pbx::operation::ServerRejoinParams;
use protocol::seal::seal;
use serde_json::json;

use self::k3s_server::K3sServer;
use super::*;
use crate::host::cluster::KUBECONFIG;
use crate::host::support::{random_bytes, secure_rng};

const TOKEN: &str = "own-token";
const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
const DATABASE: &str = "db/etcd/member/snap/db";
const UNITS: &str = "/run/pbx-agent/units";
const RUNNING: &str = "/run/pbx-agent/units/k3s.service";
const STOPPED: &str = "/run/pbx-agent/units/k3s.service.stopped";
const ETCD_ONLY: &str = "/etc/rancher/k3s/config.yaml.d/zz-pbx-etcd-only.yaml";

/// The single server `n-1`, whose k3s works. It has the snapshot `nightly`.
struct Server {
    node: Node<'static>,
    api: Kubernetes,
    is_ready: Arc<AtomicBool>,
    operation: OperationId,
    _directory: tempfile::TempDir,
}

fn database(members: &[serde_json::Value]) -> Vec<u8> {
    etcd_snapshot::with_members(&[etcd_snapshot::bootstrap(TOKEN, &json!({}))], members)
}

#[track_caller]
fn assert_fails<T>(result: Result<T, TaskError>, expected: &str) {
    let message = result.err().map(|it| it.0).unwrap_or_default();
    assert!(message.contains(expected), "{message:?}");
}

impl Server {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        let state_dir = &*Box::leak(Box::new(StateDir::open(&root).unwrap()));
        let api = Kubernetes::of("n-1");
        let is_ready = Arc::new(AtomicBool::new(true));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let flag = Arc::clone(&is_ready);
        let readyz = async move || {
            flag.load(Ordering::Relaxed)
                .then_some(())
                .ok_or(http::StatusCode::SERVICE_UNAVAILABLE)
        };
        tokio::spawn(
            axum::serve(
                listener,
                api.router().route("/readyz", axum::routing::get(readyz)),
            )
            .into_future(),
        );

        let config = format!(
            "portal: https://{address}\ncluster_id: c-1\nnode_name: n-1\nmetadata_url: http://{address}/id\n"
        );
        let config = Config::parse(&config, &Default::default()).unwrap();
        let version = "1.4.0".parse().unwrap();
        let downloads = Downloads::new(&Trust::Only(Vec::new()), None).unwrap();
        let records = Records::open(state_dir).unwrap().0;
        let node = Node::open(
            &root,
            state_dir,
            records,
            Vec::new(),
            &config,
            version,
            downloads,
        );
        let server = Self {
            node: node.await.unwrap(),
            api,
            is_ready,
            operation: "op_1".parse().unwrap(),
            _directory: directory,
        };
        let kubeconfig = json!({
            "current-context": "it", "clusters": [{"name": "it", "cluster": {"server": format!("http://{address}")}}],
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}], "users": [{"name": "it", "user": {}}],
        });
        server.write(KUBECONFIG, kubeconfig.to_string());
        server.write(CONFIG, format!("token: {TOKEN}\nlog: /k3s.log\n"));
        server.write("db/snapshots/nightly", database(&[]));
        server.write_member("n-1-old", &[]);
        fs::create_dir_all(server.path("/usr/local/bin")).unwrap();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../e2e/k3s_reset.sh");
        std::os::unix::fs::symlink(script, server.path("/usr/local/bin/k3s")).unwrap();
        server.node.service().start_k3s().await.unwrap();
        server
    }

    /// A relative path is in k3s's `server/`.
    fn path(&self, path: &str) -> PathBuf {
        self.node.0.root.path(Path::new(k3s::SERVER).join(path))
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), content).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    fn write_member(&self, name: &str, members: &[serde_json::Value]) {
        self.write(DATABASE, database(members));
        for file in ["db/etcd/name", "db/etcd/member/wal/0.wal", "cred/passwd"] {
            self.write(file, name);
        }
    }

    fn trust(&self, other: &K3sServer) {
        for (path, text) in &other.authority {
            self.write(path, text);
        }
    }

    /// Makes this server a voter. It votes while it has the member's data, and k3s is ready or runs
    /// no API server.
    fn join(&self, other: &K3sServer, name: &'static str) {
        let [file, unit] = ["db/etcd/name", RUNNING].map(|it| self.path(it));
        let is_ready = Arc::clone(&self.is_ready);
        let files = self.node.0.k3s.clone();
        other.add_member(1, name, move || {
            let stays_up =
                is_ready.load(Ordering::Relaxed) || files.merged().is_on("disable-apiserver");
            stays_up && unit.exists() && fs::read_to_string(&file).is_ok_and(|it| it == name)
        });
        self.trust(other);
        self.write_member(name, &other.members());
    }

    fn keep_exiting(&self) {
        self.is_ready.store(false, Ordering::Relaxed);
        self.write(
            "/k3s.log",
            "time=\"2999-01-01T00:00:00Z\" level=fatal msg=\"it exits\"\n",
        );
    }

    fn stop_as_operator(&self) {
        fs::rename(self.path(RUNNING), self.path(STOPPED)).unwrap();
    }

    fn start_as_operator(&self) {
        self.write(RUNNING, "started by the operator");
    }

    /// Asserts the name of the etcd member whose data is in place, and whether k3s runs.
    #[track_caller]
    fn assert_state(&self, member: &str, is_running: bool) {
        assert_eq!(
            (&*self.read("db/etcd/name"), self.path(RUNNING).exists()),
            (member, is_running)
        );
    }

    async fn restore(&self) -> Result<(), TaskError> {
        let name = "nightly".parse().unwrap();
        let source = RestoreSource::Local;
        let log = &mut |_: &str| {};
        Box::pin(
            self.node
                .restore()
                .stop_for_restore(&self.operation, &name, &source, None, log),
        )
        .await?;
        Box::pin(
            self.node
                .restore()
                .reset(&self.operation, &name, &source, log),
        )
        .await?;
        self.node.service().start_k3s().await
    }

    /// The steps of a rejoin up to the start of k3s.
    async fn rejoin(&self, other: &K3sServer, token: &str) -> Result<(), TaskError> {
        self.rejoin_with(other, token, || {}).await
    }

    async fn rejoin_with(
        &self,
        other: &K3sServer,
        token: &str,
        after_stop: impl FnOnce(),
    ) -> Result<(), TaskError> {
        let keys = self
            .node
            .0
            .credentials
            .records()
            .add_keys(random_bytes()?, random_bytes()?)?;
        let params = ServerRejoinParams {
            server_url: other.url.clone(),
            token: seal(&keys.sealing, token.as_bytes(), &mut secure_rng()?),
        };
        Box::pin(
            self.node
                .rejoin()
                .stop_for_rejoin(&self.operation, &params, &mut |_| {}),
        )
        .await?;
        after_stop();
        Box::pin(
            self.node
                .rejoin()
                .clear_datastore(&self.operation, &params, &mut |_| {}),
        )
        .await?;
        self.node.service().start_k3s().await
    }

    /// Undoes the operation twice, as an agent does that restarts.
    async fn undo(&self) -> Undone {
        let undo = async |cause| {
            Box::pin(self.node.undo().run(&self.operation, cause, &mut |_| {}))
                .await
                .unwrap()
        };
        let output = undo("it exits").await;
        assert_eq!(undo("another cause").await, output);
        update::assert_release_reads_checkpoint(self);
        match output {
            TaskOutput::Undone(undone) => *undone,
            other => panic!("{other:?}"),
        }
    }

    /// One attempt at the undo, during which k3s is down and every request to start it fails.
    async fn undo_with_failing_start(&self) -> Result<TaskOutput, TaskError> {
        let units = self.path(UNITS);
        fs::remove_dir_all(&units).unwrap();
        fs::write(&units, "not a directory").unwrap();
        let log = &mut |_: &str| {};
        let result = Box::pin(self.node.undo().run(&self.operation, "it exits", log)).await;
        fs::remove_file(&units).unwrap();
        result
    }

    async fn problem(&self) -> Option<String> {
        Box::pin(self.node.undo().clean_up_after_operations())
            .await
            .unwrap()
    }
}

fn names(other: &K3sServer) -> Vec<String> {
    other
        .state()
        .members
        .iter()
        .map(|it| it.name.clone())
        .collect()
}

/// A server that has joined another single server, and then keeps exiting.
async fn failed_joiner() -> (Server, K3sServer) {
    let server = Server::new().await;
    let other = K3sServer::start("other").await;
    server.rejoin(&other, "other").await.unwrap();
    server.join(&other, "n-1-new");
    server.keep_exiting();
    assert!(!other.state().has_quorum());
    (server, other)
}

/// The two servers of one cluster.
async fn pair() -> (Server, K3sServer) {
    let server = Server::new().await;
    let other = K3sServer::start(TOKEN).await;
    server.join(&other, "n-1-old");
    (server, other)
}
