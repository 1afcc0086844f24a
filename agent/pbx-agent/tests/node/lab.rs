//! A node rooted in a temporary directory, with a portal, a metadata service and a Kubernetes API
//! on free loopback ports.

#[cfg(feature = "lab")]
use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
#[cfg(feature = "lab")]
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
#[cfg(feature = "lab")]
use axum::http::{StatusCode, Uri};
use axum::routing::get;
use mock_portal::kubernetes::Kubernetes;
use mock_portal::tls::Certificate;
use mock_portal::{Config, RunningServer, Server};
use protocol::dialect::Dialect;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

/// A marker in every secret given to the node. It must not appear in any output.
pub(crate) const CANARY: &str = "canary";
pub(crate) const NODE: &str = "n-1";

/// The limit on any wait. It only ends a hanging test and measures nothing.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A node and its surrounding services.
pub(crate) struct Lab {
    pub runtime: Runtime,
    pub portal: RunningServer,
    pub kubernetes: Kubernetes,
    root: tempfile::TempDir,
    #[cfg(feature = "lab")]
    file_server: FileServer,
    /// The URL of the snapshot bucket.
    #[cfg(feature = "lab")]
    pub bucket: String,
}

/// An HTTP server for downloadable files, by path.
#[cfg(feature = "lab")]
struct FileServer {
    files: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    address: SocketAddr,
}

impl Lab {
    /// A freshly installed node with an enrollment token in its configuration.
    pub(crate) fn new() -> Self {
        Self::with_dialect(Dialect::default())
    }

    /// Like [`Lab::new`], with a portal that uses `dialect`.
    pub(crate) fn with_dialect(dialect: Dialect) -> Self {
        Self::build(Ipv4Addr::LOCALHOST.into(), false, dialect)
    }

    /// Like [`Lab::new`], with all services on `address` and a portal that uses TLS with a private
    /// CA.
    #[cfg(feature = "lab")]
    pub(crate) fn secured(address: IpAddr) -> Self {
        Self::build(address, true, Dialect::default())
    }

    fn build(address: IpAddr, is_secured: bool, dialect: Dialect) -> Self {
        let runtime = Runtime::new().unwrap();
        let kubernetes = Kubernetes::of(NODE);
        let mut config = Config::new(portal_core::Settings::of_seed(1));
        config.settings.dialect = dialect;
        if is_secured {
            config.agents = (address, 0).into();
            config.certificate = Some(Certificate::self_signed(Some(address)).unwrap());
        }
        let (portal, metadata, api) = runtime.block_on(async {
            let portal = Server::start(config).await.unwrap();
            let id_router = Router::new().route("/id", get(|| async { "42" }));
            let metadata = serve(address, id_router).await;
            (portal, metadata, serve(address, kubernetes.router()).await)
        });
        let root = tempfile::tempdir().unwrap();
        let lab = Self {
            #[cfg(feature = "lab")]
            file_server: FileServer::new(&runtime, address),
            #[cfg(feature = "lab")]
            bucket: {
                let bucket = crate::machine::bucket(root.path().to_owned());
                format!("http://{}", runtime.block_on(serve(address, bucket)))
            },
            runtime,
            portal,
            kubernetes,
            root,
        };
        let input = json!({"cluster_id": "c-1", "node_name": NODE, "server_id": 42});
        let input = serde_json::from_value(input).unwrap();
        let (issued, _) = lab.portal.control().make_tokens(&input).unwrap();
        let issued = serde_json::to_value(issued).unwrap();
        let token = issued["tokens"][0]["token"].as_str().unwrap().to_owned();
        let agents = &lab.portal.agents_url;
        let authority = lab.portal.ca_pem.as_deref().map_or("", |pem| {
            lab.write("etc/pbx-agent/ca.pem", pem);
            "ca_file: /etc/pbx-agent/ca.pem\n"
        });
        lab.write(
            "etc/pbx-agent/config.yaml",
            &format!(
                "# of the lab\nportal: {agents}\ncluster_id: c-1\nnode_name: {NODE}\n\
                 enrollment_token: {token}\nmetadata_url: http://{metadata}/id\n{authority}"
            ),
        );
        lab.write(
            "etc/rancher/k3s/k3s.yaml",
            &format!(
                "apiVersion: v1\nkind: Config\ncurrent-context: it\nclusters:\n- name: it\n  cluster:\n    \
                 server: http://{api}\ncontexts:\n- name: it\n  context: {{cluster: it, user: it}}\n\
                 users:\n- name: it\n  user: {{}}\n"
            ),
        );
        lab
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Writes an executable file.
    #[cfg(feature = "lab")]
    pub(crate) fn write_executable(&self, path: &str, text: &str) {
        self.write(path, text);
        let executable = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path(path), executable).unwrap();
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    /// The permission bits of a file or directory.
    pub(crate) fn mode(&self, path: &str) -> u32 {
        fs::metadata(self.path(path)).unwrap().permissions().mode() & 0o777
    }

    /// A `pbx-agent` command for this node.
    pub(crate) fn agent(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pbx-agent"));
        command.arg("--root").arg(self.root.path()).args(args);
        command
    }

    /// Runs a `pbx-agent` command and returns its output.
    pub(crate) fn run_command(&self, args: &[&str]) -> Output {
        let output = self.agent(args).output().unwrap();
        assert_no_panic(&output.stderr);
        output
    }

    pub(crate) fn status(&self) -> Value {
        let output = self.run_command(&["status"]);
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Starts the agent as its systemd unit would.
    pub(crate) fn start(&self) -> Agent {
        self.start_as(Path::new(env!("CARGO_BIN_EXE_pbx-agent")))
    }

    fn assert_no_logged_panic(&self) {
        assert_no_panic(&fs::read(self.path("agent.log")).unwrap_or_default());
    }

    /// Like [`Lab::start`], with another binary.
    pub(crate) fn start_as(&self, binary: &Path) -> Agent {
        self.assert_no_logged_panic();
        let log = fs::File::create(self.path("agent.log")).unwrap();
        let dialect = self.path("dialect.toml");
        let mut command = Command::new(binary);
        let child = command
            .arg("--root")
            .arg(self.root.path())
            .arg("run")
            .args(
                dialect
                    .exists()
                    .then(|| format!("--dialect={}", dialect.display())),
            )
            // Only a build with the `lab` feature reads this.
            .env("PBX_AGENT_TEMPO", "0.01")
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        Agent(child.unwrap())
    }

    /// Sleeps for one polling interval.
    #[cfg(feature = "lab")]
    pub(crate) fn poll_delay(&self) {
        self.runtime.block_on(poll_delay());
    }

    /// Serves a file and returns its URL.
    #[cfg(feature = "lab")]
    pub(crate) fn serve_file(&self, name: &str, content: impl Into<Vec<u8>>) -> String {
        let mut files = self.file_server.files.lock().unwrap();
        files.insert(format!("/{name}"), content.into());
        format!("http://{}/{name}", self.file_server.address)
    }

    #[cfg(feature = "lab")]
    pub(crate) fn remove_served_file(&self, name: &str) {
        self.file_server
            .files
            .lock()
            .unwrap()
            .remove(&format!("/{name}"));
    }

    /// Waits until `condition` is true.
    pub(crate) fn until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        self.until_with_log(description, || condition(self), || self.read("agent.log"));
    }

    /// Like [`Lab::until`], and includes `log` in the panic message on timeout.
    pub(crate) fn until_with_log(
        &self,
        description: &str,
        condition: impl Fn() -> bool,
        log: impl Fn() -> String,
    ) {
        let started = tokio::time::Instant::now();
        while !condition() {
            assert!(
                started.elapsed() < WAIT_TIMEOUT,
                "{description}: timed out after two minutes; log:\n{}",
                log()
            );
            self.runtime.block_on(poll_delay());
        }
    }

    /// The portal's record of the node's agent, or null before enrollment.
    #[cfg(feature = "lab")]
    pub(crate) fn portal_record(&self) -> Value {
        let control = self.portal.control();
        let agents = control.agents(&Default::default()).unwrap().agents;
        assert!(agents.len() <= 1, "expected at most one agent: {agents:?}");
        let detail = agents
            .first()
            .map(|agent| control.agent(&agent.id).unwrap());
        serde_json::to_value(detail).unwrap()
    }

    /// Posts an operation with consent.
    #[cfg(feature = "lab")]
    pub(crate) fn post(&self, kind: &str, params: &Value) -> protocol::id::OperationId {
        let consent = json!({"by": "a test", "at": "2026-12-01T00:00:00Z", "text": "yes"});
        let input = json!({"kind": kind, "target": NODE, "params": params, "consent": consent});
        let input = serde_json::from_value(input).unwrap();
        let cluster = "c-1".parse().unwrap();
        let control = self.portal.control();
        let (posted, _) = control.post_operation(&cluster, input).unwrap();
        posted.id
    }

    /// Sets the cluster's document to this release and agent version, with one add-on and a window
    /// that is always open.
    #[cfg(feature = "lab")]
    pub(crate) fn set_document(&self, release: &str, agent_version: &str) {
        self.set_document_with(release, agent_version, true);
    }

    /// Like [`Lab::set_document`], with the add-on enabled or disabled.
    #[cfg(feature = "lab")]
    pub(crate) fn set_document_with(&self, release: &str, agent_version: &str, addon: bool) {
        self.set_desired(self.document(release, agent_version, addon));
    }

    #[cfg(feature = "lab")]
    pub(crate) fn document(&self, release: &str, agent_version: &str, addon: bool) -> Value {
        let secret = |name: &str| format!("{CANARY}-{name}");
        json!({
            "release": release,
            "agent_version": agent_version,
            "host": {
                "snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled",
            },
            "maintenance_window": {
                "days": ["mon", "tue", "wed", "thu", "fri", "sat", "sun"],
                "start": "00:00", "duration_minutes": 1440, "time_zone": "UTC",
            },
            "secrets": {
                "hcloud_token": secret("hcloud"),
                "s3": {
                    "endpoint": self.bucket, "region": "fsn1", "bucket": "b", "folder": "f",
                    "access_key": secret("key-id"), "secret_key": secret("key"),
                },
            },
            "addons": [{
                "name": "cert-manager", "enabled": addon, "options": {"replicas": 1},
                "secret_options": {"password": secret("option")},
            }],
        })
    }

    #[cfg(feature = "lab")]
    pub(crate) fn set_desired(&self, document: Value) {
        let document = serde_json::from_value(document).unwrap();
        let cluster = "c-1".parse().unwrap();
        let (set, _) = self
            .portal
            .control()
            .set_desired(&cluster, document)
            .unwrap();
        assert!(set.warnings.is_empty(), "{:?}", set.warnings);
    }

    /// The node's files that contain `needle`.
    pub(crate) fn files_with(&self, needle: &str) -> Vec<PathBuf> {
        let mut matches = Vec::new();
        let mut dirs = vec![self.root.path().to_owned()];
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    dirs.push(path);
                } else if file_contains(&path, needle) {
                    matches.push(path.strip_prefix(self.root.path()).unwrap().to_owned());
                }
            }
        }
        matches.sort();
        matches
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.assert_no_logged_panic();
        }
    }
}

/// A panic in a task does not change a program's exit code.
fn assert_no_panic(stderr: &[u8]) {
    let stderr = String::from_utf8_lossy(stderr);
    assert!(!stderr.contains("panicked at"), "{stderr}");
}

fn file_contains(file: &Path, needle: &str) -> bool {
    let content = fs::read(file).unwrap();
    content
        .windows(needle.len())
        .any(|window| window == needle.as_bytes())
}

/// Sleeps for one polling interval.
pub(crate) async fn poll_delay() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

#[cfg(feature = "lab")]
impl FileServer {
    fn new(runtime: &Runtime, address: IpAddr) -> Self {
        let files: Arc<Mutex<BTreeMap<String, Vec<u8>>>> = Arc::default();
        let shared_files = Arc::clone(&files);
        let handler = move |uri: Uri| {
            let file = shared_files.lock().unwrap().get(uri.path()).cloned();
            async move { file.ok_or(StatusCode::NOT_FOUND) }
        };
        let bound = runtime.block_on(serve(address, Router::new().fallback(handler)));
        Self {
            files,
            address: bound,
        }
    }
}

pub(crate) async fn serve(address: IpAddr, router: Router) -> SocketAddr {
    let listener = TcpListener::bind((address, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
    address
}

/// A running agent process, which is killed on drop.
pub(crate) struct Agent(pub Child);

impl Agent {
    /// Stops the agent with SIGTERM, as systemd does, and returns its exit code.
    pub(crate) fn stop(mut self) -> Option<i32> {
        let pid = rustix::process::Pid::from_child(&self.0);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        self.0.wait().unwrap().code()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
