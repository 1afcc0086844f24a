//! The control calls that register a node at a running portal.

use std::iter::repeat_n;
use std::path::PathBuf;

use agent_drive::BaseUrl;
use anyhow::{Context as _, anyhow};
use backon::BlockingRetryable as _;
use mock_portal::control_api::calls::ConnectionView;
use mock_portal::tls::Certificate;
use protocol::dialect::Dialect;
use protocol::id::NodeName;
use serde_json::{Value, json};

use super::POLL_INTERVAL;
use super::directory::NodeRecord;
use crate::program::cli::LabOptions;
use crate::program::client::{ApiError, Client};
use crate::program::{Failure, read_dialect, read_file, usage};

/// How often a refused connection is tried again, so that a script can start the portal and the
/// node together.
const CONNECT_RETRIES: usize = 4;
/// Limits the search for a free name.
const SAME_NAMES_MAX: u32 = 1_000;
/// An add-on of the mock's first release that requires no other.
const ADDON: &str = "cert-manager";

/// How the agent reaches the portal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Connection {
    pub agents_url: String,
    pub ca_pem: Option<String>,
}

/// What an agent must be built with, to apply the node's document without updating itself.
pub(super) struct TrialBuild {
    /// In the format of `PBX_RELEASE_KEYS`.
    pub release_keys: String,
    pub agent_version: String,
}

/// What the portal knows about a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Registration {
    /// The node's cluster has an agent with its server ID, which may be revoked.
    Enrolled,
    /// The cluster was created for this node, whose agent has not enrolled yet.
    Expected,
    /// The cluster does not exist, or belongs to another node.
    Unknown,
}

pub(super) struct Portal {
    client: Client,
    lab_url: String,
    /// The content of `--ca-file`.
    ca_pem: Option<String>,
    dialect: Dialect,
}

impl Portal {
    pub(super) fn new(
        lab: LabOptions,
        ca_file: Option<PathBuf>,
        dialect: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        let ca_pem = ca_file.map(|file| {
            let pem = read_file("--ca-file", &file)?;
            Certificate::read_chain(&pem)
                .map_err(|error| usage(format!("--ca-file {}: {error}", file.display())))?;
            Ok::<_, Failure>(String::from_utf8_lossy(&pem).into_owned())
        });
        let dialect = read_dialect(dialect.as_deref())?;
        Ok(Self {
            lab_url: protocol::text::mask_url(&lab.lab_url),
            client: Client::new(lab)?,
            ca_pem: ca_pem.transpose()?,
            dialect,
        })
    }

    /// Gives a portal that is starting a few seconds. The error names `serve_command`.
    pub(super) fn wait_for_connection(&self, serve_command: &str) -> anyhow::Result<Connection> {
        let is_refused =
            |error: &anyhow::Error| error.downcast_ref().is_some_and(reqwest::Error::is_connect);
        let result = (|| self.connection())
            .retry(repeat_n(POLL_INTERVAL, CONNECT_RETRIES))
            .when(is_refused)
            .call();
        match result {
            Err(error) if is_refused(&error) => Err(anyhow!(
                "no mock portal responds at {}; name yours with --lab-url, or start one in another terminal: {serve_command}",
                self.lab_url
            )),
            result => result,
        }
    }

    /// Fails unless an agent can use the portal.
    pub(super) fn connection(&self) -> anyhow::Result<Connection> {
        let view = self.find("/connection")?.with_context(|| {
            format!(
                "{} does not report its address for agents; --lab-url must be the lab_url of this version's `mock-portal serve`",
                self.lab_url
            )
        })?;
        let view: ConnectionView = serde_json::from_value(view).context("GET /connection")?;
        let own_dialect = Some(json!(self.dialect)).filter(|_| self.dialect != Dialect::default());
        anyhow::ensure!(
            view.dialect == own_dialect,
            "the portal has another dialect; give `serve` and `node` the same --dialect"
        );
        let url = BaseUrl::parse(&view.agents_url, &self.dialect).map_err(|error| {
            anyhow!(
                "pbx-agent cannot use {}: {error}; start the portal on 127.0.0.1, or with --tls",
                view.agents_url
            )
        })?;
        let ca_pem = view.ca_pem.or_else(|| self.ca_pem.clone());
        anyhow::ensure!(
            ca_pem.is_some() || !url.is_secure(),
            "the portal uses a certificate from a file; name its CA with --ca-file"
        );
        Ok(Connection {
            agents_url: view.agents_url,
            ca_pem,
        })
    }

    pub(super) fn registration(&self, node: &NodeRecord) -> anyhow::Result<Registration> {
        let Some(cluster) = self.find(&format!("/clusters/{}/desired", node.name))? else {
            return Ok(Registration::Unknown);
        };
        let page = self
            .client
            .get(&format!("/agents?cluster={}&limit=1000", node.name))?;
        let agents = page["agents"]
            .as_array()
            .context("GET /agents returned no `agents`")?;
        // No other node has this port while we listen on it.
        let has_our_bucket =
            cluster["desired"]["secrets"]["s3"]["endpoint"] == node.stand_ins_url();
        let registration = if agents
            .iter()
            .any(|agent| agent["server_id"] == node.server_id.0)
        {
            Registration::Enrolled
        } else if has_our_bucket && agents.is_empty() {
            Registration::Expected
        } else {
            Registration::Unknown
        };
        Ok(registration)
    }

    /// The node's own cluster if it is still unused, or else the first of `base`, `base-2`, … that
    /// the portal does not have.
    pub(super) fn free_name(&self, base: &NodeName, node: &NodeRecord) -> anyhow::Result<NodeName> {
        if self.registration(node)? == Registration::Expected {
            return Ok(node.name.clone());
        }
        let numbered = (2..=SAME_NAMES_MAX).map(|number| format!("{base}-{number}"));
        for name in std::iter::once(base.to_string()).chain(numbered) {
            if self.find(&format!("/clusters/{name}/desired"))?.is_none() {
                return Ok(name.parse()?);
            }
        }
        Err(anyhow!(
            "the portal has too many clusters named {base}; use a directory with another name"
        ))
    }

    /// Creates the node's cluster, and returns its enrollment token.
    pub(super) fn register(&self, node: &NodeRecord) -> anyhow::Result<String> {
        let request =
            json!({"cluster_id": node.name, "node_name": node.name, "server_id": node.server_id});
        let created = self.client.post("/tokens", &request)?;
        let token = created["tokens"][0]["token"]
            .as_str()
            .context("POST /tokens returned no token")?;
        let releases = self.client.get("/releases")?;
        let latest = releases["releases"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|release| release["latest"] == true)
            .context("the portal has no release")?;
        let document = document(node, latest);
        self.client
            .put(&format!("/clusters/{}/desired", node.name), &document)?;
        Ok(token.to_owned())
    }

    pub(super) fn trial_build(&self, node: &NodeRecord) -> anyhow::Result<TrialBuild> {
        let releases = self.client.get("/releases")?;
        let keys: Option<Vec<&str>> = releases["release_keys"]
            .as_array()
            .and_then(|keys| keys.iter().map(|key| key["public"].as_str()).collect());
        let keys = keys.context("GET /releases returned no `release_keys`")?;

        let cluster = self
            .client
            .get(&format!("/clusters/{}/desired", node.name))?;
        let version = cluster["desired"]["agent_version"]
            .as_str()
            .context("the node's document has no `agent_version`")?;
        Ok(TrialBuild {
            release_keys: keys.join(","),
            agent_version: version.to_owned(),
        })
    }

    /// `None` for a 404.
    fn find(&self, path: &str) -> anyhow::Result<Option<Value>> {
        match self.client.get(path) {
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(|ApiError(body)| body["code"] == "not_found") =>
            {
                Ok(None)
            }
            response => response.map(Some),
        }
    }
}

/// The desired state, with the stand-in bucket, and with [`ADDON`] if the release has it.
fn document(node: &NodeRecord, release: &Value) -> Value {
    let folder = node.folder();
    let available = release["addons"].as_array().into_iter().flatten();
    let addons: Vec<Value> = available
        .filter(|name| *name == ADDON)
        .map(|name| json!({"name": name, "enabled": true, "options": {"replicas": 2}}))
        .collect();
    json!({
        "release": release["version"],
        "addons": addons,
        "agent_version": release["agent_version"],
        "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
        "maintenance_window": {"days": ["sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "UTC"},
        "secrets": {
            "hcloud_token": "stand-in-cloud-token",
            "s3": {
                "endpoint": node.stand_ins_url(),
                "region": "local",
                "bucket": folder.bucket,
                "folder": folder.prefix,
                "access_key": folder.key_id,
                "secret_key": "stand-in-secret-key",
            },
        },
    })
}
