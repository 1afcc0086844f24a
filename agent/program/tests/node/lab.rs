//! A node in a directory, and all that it talks to: a portal, a metadata service, a Kubernetes API, each on a free port of
//! loopback.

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
use mock_portal::tls::Certificate;
use mock_portal::{Config, RunningServer, Server};
use protocol::dialect::Dialect;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::kubernetes::Kubernetes;

/// A word in each secret that the node is given: it may be shown nowhere.
pub(crate) const CANARY: &str = "canary";
pub(crate) const NODE: &str = "n-1";

/// Nothing that is waited for takes longer; a deadline of a test that hangs, and no measure.
const PATIENCE: Duration = Duration::from_secs(120);

/// A node and what is around it.
pub(crate) struct Lab {
    pub runtime: Runtime,
    pub portal: RunningServer,
    pub kubernetes: Kubernetes,
    root: tempfile::TempDir,
    #[cfg(feature = "lab")]
    served: Served,
    /// Where the bucket of its snapshots is.
    #[cfg(feature = "lab")]
    pub bucket: String,
}

/// What can be fetched, by its path, and from where.
#[cfg(feature = "lab")]
struct Served {
    files: Arc<Mutex<BTreeMap<String, String>>>,
    from: SocketAddr,
}

impl Lab {
    /// A node that was just installed, with a token in its configuration.
    pub(crate) fn new() -> Self {
        Self::with_dialect(Dialect::default())
    }

    /// The same, with a portal that speaks `dialect`.
    pub(crate) fn with_dialect(dialect: Dialect) -> Self {
        Self::made(Ipv4Addr::LOCALHOST.into(), false, dialect)
    }

    /// The same, with all that it talks to on this address, and a portal with a certificate of its own authority.
    #[cfg(feature = "lab")]
    pub(crate) fn secured(address: IpAddr) -> Self {
        Self::made(address, true, Dialect::default())
    }

    fn made(address: IpAddr, is_secured: bool, dialect: Dialect) -> Self {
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
            let number = Router::new().route("/id", get(|| async { "42" }));
            let metadata = serve(address, number).await;
            (portal, metadata, serve(address, kubernetes.router()).await)
        });
        let root = tempfile::tempdir().unwrap();
        let lab = Self {
            #[cfg(feature = "lab")]
            served: Served::new(&runtime, address),
            #[cfg(feature = "lab")]
            bucket: {
                let bucket = crate::machine::bucket(root.path().join("bucket"));
                format!("http://{}", runtime.block_on(serve(address, bucket)))
            },
            runtime,
            portal,
            kubernetes,
            root,
        };
        let input = json!({"cluster_id": "c-1", "node_name": NODE, "server_id": 42});
        let input = serde_json::from_value(input).unwrap();
        let (made, _) = lab.portal.control().make_tokens(&input).unwrap();
        let made = serde_json::to_value(made).unwrap();
        let token = made["tokens"][0]["token"].as_str().unwrap().to_owned();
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

    /// Writes a program, for its owner to start.
    #[cfg(feature = "lab")]
    pub(crate) fn write_program(&self, path: &str, text: &str) {
        self.write(path, text);
        let started = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.path(path), started).unwrap();
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    /// The permission bits of a file, and who else may enter its folder.
    pub(crate) fn mode(&self, path: &str) -> u32 {
        fs::metadata(self.path(path)).unwrap().permissions().mode() & 0o777
    }

    /// `pbx-agent` on this node.
    pub(crate) fn agent(&self, words: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pbx-agent"));
        command.arg("--root").arg(self.root.path()).args(words);
        command
    }

    /// What a command of it answers.
    pub(crate) fn answer(&self, words: &[&str]) -> Output {
        self.agent(words).output().unwrap()
    }

    pub(crate) fn status(&self) -> Value {
        let output = self.answer(&["status"]);
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// The agent as its unit starts it.
    pub(crate) fn start(&self) -> Agent {
        self.start_as(Path::new(env!("CARGO_BIN_EXE_pbx-agent")))
    }

    /// The same, with another program of it.
    pub(crate) fn start_as(&self, program: &Path) -> Agent {
        let log = fs::File::create(self.path("agent.log")).unwrap();
        let dialect = self.path("dialect.toml");
        let mut command = Command::new(program);
        let child = command
            .arg("--root")
            .arg(self.root.path())
            .arg("run")
            .args(
                dialect
                    .exists()
                    .then(|| format!("--dialect={}", dialect.display())),
            )
            // Only a lab's program has a tempo.
            .env("PBX_AGENT_TEMPO", "0.01")
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        Agent(child.unwrap())
    }

    /// Between two looks at something that is waited for.
    #[cfg(feature = "lab")]
    pub(crate) fn rest(&self) {
        self.runtime.block_on(rest());
    }

    /// Has a file served; where it is.
    #[cfg(feature = "lab")]
    pub(crate) fn serves(&self, name: &str, content: String) -> String {
        let mut files = self.served.files.lock().unwrap();
        files.insert(format!("/{name}"), content);
        format!("http://{}/{name}", self.served.from)
    }

    /// Waits until something holds.
    pub(crate) fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        self.until_told(what, || holds(self), || self.read("agent.log"));
    }

    /// The same; where it does not, the node says why.
    pub(crate) fn until_told(
        &self,
        what: &str,
        holds: impl Fn() -> bool,
        log: impl Fn() -> String,
    ) {
        let begun = tokio::time::Instant::now();
        while !holds() {
            assert!(
                begun.elapsed() < PATIENCE,
                "{what}: not within two minutes; the node says:\n{}",
                log()
            );
            self.runtime.block_on(rest());
        }
    }

    /// Everything that the portal knows of the node's agent, once there is one.
    #[cfg(feature = "lab")]
    pub(crate) fn at_portal(&self) -> Value {
        let control = self.portal.control();
        let agents = control.agents(&Default::default()).unwrap().agents;
        assert!(agents.len() <= 1, "one node is one agent: {agents:?}");
        let detail = agents
            .first()
            .map(|agent| control.agent(&agent.id).unwrap());
        serde_json::to_value(detail).unwrap()
    }

    /// Has the portal hand out an operation, with everybody's consent.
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

    /// Sets the cluster's document: this release with its agent, one add-on, and a window that is always open.
    #[cfg(feature = "lab")]
    pub(crate) fn set_document(&self, release: &str, agent_version: &str) {
        self.set_document_with(release, agent_version, true);
    }

    /// The same, with the add-on switched on or off.
    #[cfg(feature = "lab")]
    pub(crate) fn set_document_with(&self, release: &str, agent_version: &str, addon: bool) {
        self.desire(self.document(release, agent_version, addon));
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
    pub(crate) fn desire(&self, document: Value) {
        let document = serde_json::from_value(document).unwrap();
        let cluster = "c-1".parse().unwrap();
        let (set, _) = self
            .portal
            .control()
            .set_desired(&cluster, document)
            .unwrap();
        assert!(set.warnings.is_empty(), "{:?}", set.warnings);
    }

    /// All files of the node that hold a word.
    pub(crate) fn files_with(&self, word: &str) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut folders = vec![self.root.path().to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                match path.is_dir() {
                    true => folders.push(path),
                    false if holds(&path, word) => {
                        found.push(path.strip_prefix(self.root.path()).unwrap().to_owned());
                    }
                    false => {}
                }
            }
        }
        found.sort();
        found
    }
}

fn holds(file: &Path, word: &str) -> bool {
    let content = fs::read(file).unwrap();
    content
        .windows(word.len())
        .any(|window| window == word.as_bytes())
}

/// Between two looks at something.
pub(crate) async fn rest() {
    let between = tokio::time::Instant::now() + Duration::from_millis(20);
    tokio::time::sleep_until(between).await;
}

#[cfg(feature = "lab")]
impl Served {
    fn new(runtime: &Runtime, address: IpAddr) -> Self {
        let files: Arc<Mutex<BTreeMap<String, String>>> = Arc::default();
        let served = Arc::clone(&files);
        let answer = move |uri: Uri| {
            let file = served.lock().unwrap().get(uri.path()).cloned();
            async move { file.ok_or(StatusCode::NOT_FOUND) }
        };
        let from = runtime.block_on(serve(address, Router::new().fallback(answer)));
        Self { files, from }
    }
}

async fn serve(address: IpAddr, router: Router) -> SocketAddr {
    let listener = TcpListener::bind((address, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
    address
}

/// An agent that runs; it ends with the test.
pub(crate) struct Agent(pub Child);

impl Agent {
    /// Ends it as systemd does, and tells its exit code.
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
