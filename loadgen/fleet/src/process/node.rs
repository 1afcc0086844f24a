//! The surroundings of an agent process: its port at the portal, its settings, and a scratch
//! directory laid out like a node's root.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use crate::evidence::Redactor;
use crate::process_tree::WRITING;
use crate::targets::address::TargetAddress;
use mock_portal::RunningServer;
use mock_portal::kubernetes::Kubernetes;
use mock_portal::node_services::layout::{AGENT_CONFIG, KUBECONFIG, config_line, kubeconfig};
use mock_portal::node_services::{METADATA_PATH, metadata};
use mock_portal::tap::{Capture, Rewrite, ServiceTap, Tap};
use mock_portal::tls::Certificate;
use protocol::checkin::SiteId;
use protocol::dialect::Dialect;
use protocol::id::{ClusterId, NodeName, ServerId};
use protocol::sign::VerifyingKey;
use protocol::verified::ReleaseKeys;
use results::population::Protocol;
use tempfile::TempDir;
use tokio::sync::mpsc::{Receiver, channel};

use super::clock::FakeClock;
use super::command::{Build, setting_names, variable};
use super::output::Output;
use super::placeholders::{PlaceholderError, expand, is_plain};

/// The requests of one agent that may be in flight or wait for their evaluation. Further ones are
/// held back.
const CAPTURES_MAX: usize = 16;
const ALIAS: &str = "agents";
const CA: &str = "ca.pem";
const BINARY: &str = "var/lib/pbx-agent/bin/pbx-agent";
/// Stands in for nginx and dnsmasq, and accepts every configuration.
const DAEMON: &str =
    "#!/bin/sh\n[ \"$1\" != -V ] || echo 'nginx version: nginx/1.26.3 --with-stream' >&2\n";

/// The variables in which our agents, the original ones and TLS libraries expect a setting.
const ALIASES: [(&str, &str); 9] = [
    ("SSL_CERT_FILE", "ca_file"),
    ("NODE_EXTRA_CA_CERTS", "ca_file"),
    ("PBX_AGENT_ROOT", "dir"),
    ("PBX_AGENT_TEMPO", "tempo"),
    ("PBX_RELEASE_KEYS", "release_key"),
    ("MANAGER_URL", "url"),
    ("SITE_ID", "site_id"),
    ("API_KEY", "api_key"),
    ("STATE_DIRECTORY", "dir"),
];

pub struct NodeSpec {
    pub protocol: Protocol,
    pub name: NodeName,
    pub cluster: ClusterId,
    pub server_id: ServerId,
    pub site: SiteId,
    /// The enrollment token or the API key.
    pub credential: String,
    pub tempo: f64,
    /// If not, the agent's binary is a hard link to another agent's, which saves the space of
    /// hundreds of copies.
    pub may_update: bool,
    /// See [`Tap::stays_open`].
    pub port_stays_open: bool,
    pub listen: SocketAddr,
    /// Shared by the servers of a cluster.
    pub kubernetes: Kubernetes,
}

pub struct Node {
    pub spec: NodeSpec,
    pub(super) script: Option<String>,
    /// `None` if the process has the machine's clock.
    pub clock: Option<FakeClock>,
    pub(super) captures: Receiver<Capture>,
    pub(super) output: Output,
    pub dialect: Dialect,
    ca_pem: Option<String>,
    pub metadata: ServiceTap,
    /// The Kubernetes API.
    pub api: ServiceTap,
    pub(super) release_keys: ReleaseKeys,
    rewrite: Arc<OnceLock<Rewrite>>,
    settings: BTreeMap<&'static str, String>,
    directory: TempDir,
    _alias: Option<TempDir>,
}

impl Node {
    pub fn create(
        spec: NodeSpec,
        build: &Build,
        portal: &mut RunningServer,
        clock_offset_ms: Box<dyn Fn() -> i64 + Send + Sync>,
    ) -> io::Result<Self> {
        let directory = scratch_directory(&spec.name, build.keep.as_deref())?;
        let (observer, captures) = channel(CAPTURES_MAX);
        let rewrite = Arc::default();
        let address = portal
            .open_tap(
                spec.listen,
                Tap {
                    observer,
                    clock_offset_ms,
                    stays_open: spec.port_stays_open,
                    rewrite: Arc::clone(&rewrite),
                },
            )
            .map_err(io::Error::other)?;
        spec.kubernetes.add_server(spec.name.as_str());
        let metadata_tap = ServiceTap::default();
        let api = ServiceTap::default();
        let services = metadata_tap
            .wrap(metadata(spec.server_id))
            .merge(api.wrap(spec.kubernetes.router()));
        let services = portal
            .serve_router(address.ip(), services, false)
            .map_err(io::Error::other)?;
        let dialect = portal.portal.settings().dialect.clone();
        let key = portal.release_keys[0].public;
        let release_keys = ReleaseKeys::new([VerifyingKey::parse(&key).map_err(io::Error::other)?])
            .map_err(io::Error::other)?;

        let path = |name| directory.path().join(name).display().to_string();
        let mut settings = BTreeMap::from([
            ("url", format!("https://{address}")),
            ("token", spec.credential.clone()),
            ("api_key", spec.credential.clone()),
            ("cluster", spec.cluster.to_string()),
            ("node", spec.name.to_string()),
            ("site_id", spec.site.to_string()),
            ("metadata_url", format!("{services}{METADATA_PATH}")),
            ("release_key", key.to_string()),
            ("tempo", spec.tempo.to_string()),
            ("dir", directory.path().display().to_string()),
            ("ca_file", path(CA)),
            ("config", path(AGENT_CONFIG)),
            ("binary", path(BINARY)),
        ]);
        settings.retain(|name, _| setting_names(spec.protocol).contains(name));
        let alias = plain_alias(directory.path())?;
        let value = |name: &str| {
            let value = &settings[name];
            let value = match (&alias, directory.path().parent()) {
                (Some(alias), Some(parent)) => Path::new(value).strip_prefix(parent).map_or_else(
                    |_| value.clone(),
                    |it| alias.path().join(ALIAS).join(it).display().to_string(),
                ),
                _ => value.clone(),
            };
            // The brackets of an IPv6 address are at most a pattern that matches no file.
            if is_plain(&value) || name.ends_with("url") {
                Ok(value)
            } else {
                Err(PlaceholderError::SpecialCharacters {
                    name: name.to_owned(),
                })
            }
        };
        let script = build
            .command
            .as_ref()
            .map(|it| expand(it, setting_names(spec.protocol), value));
        let node = Self {
            script: script.transpose().map_err(io::Error::other)?,
            output: Output::create(directory.path().join("agent.log"))?,
            clock: None,
            ca_pem: portal.ca_pem.clone(),
            metadata: metadata_tap,
            api,
            _alias: alias,
            release_keys: release_keys.with_dialect(&dialect),
            spec,
            captures,
            rewrite,
            dialect,
            settings,
            directory,
        };
        node.write(CA, 0o644, portal.ca_pem.as_deref().unwrap_or_default())?;
        if let Some(binary) = &build.binary {
            node.install(binary, build)?;
        }
        node.write_host_files(&services)?;
        Ok(node)
    }

    fn install(&self, binary: &[u8], build: &Build) -> io::Result<()> {
        let path = self.directory().join(BINARY);
        if !self.spec.may_update {
            path.parent().map(fs::create_dir_all).transpose()?;
            if fs::hard_link(build.shared_binary.get_or_init(|| path.clone()), &path).is_ok() {
                return Ok(());
            }
        }
        self.write(BINARY, 0o755, binary)
    }

    fn write_host_files(&self, kubernetes_url: &str) -> io::Result<()> {
        self.write("etc/hostname", 0o644, format!("{}\n", self.spec.name))?;
        if self.spec.protocol == Protocol::CheckIn {
            // Without a certificate for the domain of the scenarios' sites, an apply fails.
            let certificate = Certificate::self_signed(None).map_err(io::Error::other)?;
            let (chain, key) = certificate
                .pem()
                .expect("a generated certificate has its PEM form");
            self.write("etc/ssl/certs/apps.example.crt", 0o644, chain)?;
            self.write("etc/ssl/private/apps.example.key", 0o600, key)?;
            self.write("usr/sbin/nginx", 0o755, DAEMON)?;
            return self.write("usr/sbin/dnsmasq", 0o755, DAEMON);
        }
        let keys = [
            ("portal", "url"),
            ("cluster_id", "cluster"),
            ("node_name", "node"),
            ("enrollment_token", "token"),
            ("metadata_url", "metadata_url"),
        ];
        let lines = keys.map(|(key, setting)| config_line(key, &self.settings[setting]));
        self.write(AGENT_CONFIG, 0o600, lines.concat())?;
        self.write(KUBECONFIG, 0o600, kubeconfig(kubernetes_url))
    }

    pub(super) fn write(&self, name: &str, mode: u32, content: impl AsRef<[u8]>) -> io::Result<()> {
        let path = self.directory().join(name);
        path.parent().map(fs::create_dir_all).transpose()?;
        let _writer = (mode & 0o111 != 0).then(|| WRITING.write());
        File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)?
            .write_all(content.as_ref())
    }
    pub fn has_command(&self) -> bool {
        self.script.is_some()
    }

    /// Changes the portal's responses to this agent from now on. Only the first call has an effect.
    pub fn rewrite_responses(&self, rewrite: Rewrite) {
        self.rewrite.get_or_init(|| rewrite);
    }
    pub fn url(&self) -> &str {
        &self.settings["url"]
    }

    /// Removes the secrets from the node's exchanges. `None` if its portal's address is invalid.
    pub fn redactor(&self) -> Option<Redactor> {
        let address = TargetAddress {
            url: self.url().to_owned(),
            // The captured paths are complete, as a Manager's are.
            is_manager: true,
            ca_pem: self.ca_pem.clone(),
            release_keys: Vec::new(),
            api_key: None,
        };
        Some(Redactor::new(&address.transport().ok()?, &self.dialect))
    }
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The settings, by the names of their own variables.
    pub fn variables(&self) -> impl Iterator<Item = (String, &String)> {
        self.settings
            .iter()
            .map(|(name, value)| (variable(name), value))
    }

    pub(super) fn environment(&self) -> impl Iterator<Item = (String, &String)> {
        let aliases = ALIASES
            .iter()
            .filter_map(|(alias, name)| Some(((*alias).to_owned(), self.settings.get(name)?)));
        self.variables().chain(aliases)
    }
}

/// If a shell would interpret a character in the path, creates a directory in which `ALIAS` links
/// to the path's parent.
fn plain_alias(path: &Path) -> io::Result<Option<TempDir>> {
    let is_plain = |path: &Path| path.to_str().is_some_and(is_plain);
    let Some(parent) = path.parent().filter(|_| !is_plain(path)) else {
        return Ok(None);
    };
    let temporary = Some(std::env::temp_dir()).filter(|it| is_plain(it));
    let alias = tempfile::tempdir_in(temporary.unwrap_or_else(|| "/tmp".into()))?;
    std::os::unix::fs::symlink(parent, alias.path().join(ALIAS))?;
    Ok(Some(alias))
}

fn scratch_directory(name: &NodeName, keep: Option<&Path>) -> io::Result<TempDir> {
    let parent = keep.map_or_else(std::env::temp_dir, Path::to_owned);
    let created = fs::create_dir_all(&parent).and_then(|()| {
        tempfile::Builder::new()
            .prefix(&format!("{name}."))
            .permissions(fs::Permissions::from_mode(0o700))
            .disable_cleanup(keep.is_some())
            .tempdir_in(&parent)
    });
    created.map_err(|error| {
        io::Error::other(format!(
            "cannot create a directory in {}: {error}; choose another with --keep",
            parent.display()
        ))
    })
}
