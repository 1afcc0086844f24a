//! The client for the Kubernetes API of the node's k3s. Each submodule covers one area of the API.
//!
//! The client is built from k3s's kubeconfig. It is rebuilt when k3s renews the certificates in
//! that file, and after a connection or authentication error. `retry` repeats a request for a few
//! seconds while the API server is briefly unavailable. The engine owns deadlines and all other
//! retries.

mod access;
mod addons;
mod discovery;
mod drain;
mod edit_role;
mod findings;
mod health;
mod helm;
mod helm_errors;
mod helm_jobs;
pub(super) mod kubeconfig;
mod leases;
mod managed;
mod nodes;
mod platform;
mod platform_removal;
mod retry;
mod revocation;
mod saved_node;
mod secret_values;

use std::fmt::Debug;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::{Duration, SystemTime};

use agent_core::pbx::task::Uid;
use agent_drive::error_chain;
use agent_drive::files::Root;
use agent_drive::transport::reachable_address;
use http::{Request, Uri};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{
    DeleteParams, ListParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions,
};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config, Resource, ResourceExt as _};
use protocol::id::NodeName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

pub(super) use self::drain::{Obstacles, Pods};
pub(super) use self::nodes::NodeObservation;
pub(super) use self::revocation::AccountSet;
pub(super) use self::saved_node::SavedNode;
use super::support::lock;

pub(super) const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
/// All agents write as one field manager, so that a new leader owns the fields of the previous one.
const FIELD_MANAGER: &str = "pbx-agent";
/// The namespace of the agents' Leases and of issued ServiceAccounts.
const NAMESPACE: &str = "pbx-system";
const KUBE_SYSTEM: &str = "kube-system";
/// Timeout of the requests that a sync waits for.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a deletion that must not hold up others. The API server waits up to 30 s for a
/// webhook.
pub(super) const ADMISSION_TIMEOUT: Duration = Duration::from_secs(35);
/// How long a deleted object may wait for its finalizers. A controller that runs removes one within
/// seconds.
const FINALIZER_TIMEOUT: Duration = Duration::from_secs(10);
const FINALIZER_POLL_INTERVAL: Duration = Duration::from_millis(500);
const WAITS_FOR_FINALIZERS: &str = "it waits for its finalizers";

/// The port of k3s's API, unless its configuration sets another.
pub(super) const DEFAULT_API_PORT: u16 = 6443;
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The API of a k3s server.
pub(super) struct Cluster {
    kubeconfig: PathBuf,
    /// Replaces the URL in the kubeconfig.
    server_url: Option<String>,
    client: Mutex<Option<CachedClient>>,
    /// Whether other servers existed when the API last responded.
    has_peers: AtomicBool,
    /// Initially true, because an earlier process may have taken the restart Lease.
    may_hold_restart_lease: AtomicBool,
    /// When this agent last applied a HelmChart, in Unix seconds.
    chart_applied_at: AtomicI64,
    /// Whether the charts that wait for Helm were checked since the last observation.
    has_checked_charts: AtomicBool,
}

struct CachedClient {
    client: Client,
    kubeconfig_modified_at: Option<SystemTime>,
}

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("cannot use {}: {cause}", .path.display())]
    Kubeconfig { path: PathBuf, cause: String },
    #[error("cannot reach the Kubernetes API: {0}")]
    Unreachable(String),
    #[error(
        "the Kubernetes API rejected the client certificate in {KUBECONFIG} ({0}); check the node's clock, and restart k3s to renew the certificate"
    )]
    Credentials(String),
    #[error("the Kubernetes API returned {code}: {message}")]
    Status { code: u16, message: String },
    #[error(
        "the CustomResourceDefinition {0} is not installed; enable the controller or add-on that provides it"
    )]
    MissingCrd(String),
    #[error("API discovery fails for {0}; see `kubectl get apiservices`")]
    Undiscovered(String),
    #[error("the Kubernetes API did not respond in {0:?}")]
    NoResponse(Duration),
    #[error("cannot delete {objects}: {cause}")]
    Undeleted { objects: String, cause: String },
    #[error("cannot list {resource}: {cause}")]
    Unlisted { resource: String, cause: String },
    #[error(
        "{0} has no cluster-wide Platform; compare the template with the versions and the scope of its CustomResourceDefinition"
    )]
    UnservedPlatform(String),
    #[error(
        "Platform {0} does not have the labels pbx.io/managed=true and pbx.io/addon=platform, so the agent leaves it alone; \
         add them to let the agent overwrite or remove it"
    )]
    ForeignPlatform(String),
    #[error(
        "several API groups have a Platform {0} of this add-on; delete the one that is not in use"
    )]
    AmbiguousPlatform(String),
    #[error("Platform {0} still exists and may own objects, so nothing of the add-on is deleted")]
    PlatformRemains(String),
    #[error("the SaaSApplication {0} exists; delete it first")]
    ApplicationExists(String),
    #[error("unexpected response from the Kubernetes API: {0}")]
    Unexpected(String),
    #[error("cannot decrypt {0}")]
    Undecryptable(String),
    #[error("node {0} is still sending heartbeats; shut it down first")]
    NodeAlive(NodeName),
    #[error(
        "node {0} was not cordoned by a drain of this agent version; use `kubectl uncordon {0}`"
    )]
    ForeignCordon(NodeName),
}

type Result<T> = std::result::Result<T, ApiError>;

/// A resource type that can be read and written.
trait Kind: Resource + Clone + Debug + Serialize + DeserializeOwned {}
impl<K: Resource + Clone + Debug + Serialize + DeserializeOwned> Kind for K {}

impl Cluster {
    pub(super) fn of(root: &Root) -> Self {
        Self {
            kubeconfig: root.path(KUBECONFIG),
            server_url: None,
            client: Mutex::new(None),
            has_peers: false.into(),
            may_hold_restart_lease: true.into(),
            chart_applied_at: 0.into(),
            has_checked_charts: false.into(),
        }
    }

    /// Another server that has this node's certificate authorities.
    pub(super) fn at(root: &Root, server_url: &str) -> Self {
        Self {
            server_url: Some(server_url.to_owned()),
            ..Self::of(root)
        }
    }

    /// The version of the running k3s, if its API is ready.
    pub(super) async fn version(&self) -> Result<String> {
        with_probe_timeout(async {
            self.probe("/readyz").await?;
            Ok(self
                .checked(self.client().await?.apiserver_version().await)?
                .git_version)
        })
        .await
    }

    async fn probe(&self, path: &'static str) -> Result<()> {
        let mut request = Request::new(Vec::new());
        *request.uri_mut() = Uri::from_static(path);
        self.checked(self.client().await?.request_text(request).await)
            .map(drop)
    }

    async fn all<K: Resource<DynamicType = ()>>(&self) -> Result<Api<K>> {
        Ok(Api::all(self.client().await?))
    }

    async fn namespaced<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(
        &self,
        namespace: &str,
    ) -> Result<Api<K>> {
        Ok(Api::namespaced(self.client().await?, namespace))
    }

    async fn ensure_namespace(&self) -> Result<()> {
        let namespace = Namespace {
            metadata: named(NAMESPACE),
            ..Namespace::default()
        };
        self.apply(&self.all().await?, &namespace).await.map(drop)
    }

    async fn apply<K: Kind>(&self, api: &Api<K>, object: &K) -> Result<K> {
        self.checked(
            api.patch(&object.name_any(), &apply_params(), &Patch::Apply(object))
                .await,
        )
    }

    /// Sends a JSON merge patch, as the agent's field manager.
    async fn merge_patch<K: Kind>(&self, api: &Api<K>, name: &str, patch: &Value) -> Result<K> {
        let params = PatchParams::apply(FIELD_MANAGER);
        self.checked(api.patch(name, &params, &Patch::Merge(patch)).await)
    }

    /// Unlike `Api::get_opt`, also accepts the plain-text 404 of a kind that is not installed.
    async fn find<K: Kind>(&self, api: &Api<K>, name: &str) -> Result<Option<K>> {
        match self.checked(api.get(name).await) {
            Err(ApiError::Status { code: 404, .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Lists by label selector. A kind that is not installed has no objects.
    async fn list<K: Kind>(&self, api: &Api<K>, labels: &str) -> Result<Vec<K>> {
        match self.checked(api.list(&ListParams::default().labels(labels)).await) {
            Err(ApiError::Status { code: 404, .. }) => Ok(Vec::new()),
            list => Ok(list?.items),
        }
    }

    async fn list_metadata<K: Kind>(&self, api: &Api<K>, labels: &str) -> Result<Vec<ObjectMeta>> {
        let list = self.checked(
            api.list_metadata(&ListParams::default().labels(labels))
                .await,
        )?;
        Ok(list.into_iter().map(|item| item.metadata).collect())
    }

    /// Deletes an object, unless it is gone or has been replaced.
    async fn delete<K: Kind>(&self, api: &Api<K>, name: &str, uid: &Uid) -> Result<()> {
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: Some(uid.0.clone()),
            resource_version: None,
        });
        match self.checked(api.delete(name, &params).await) {
            Err(ApiError::Status {
                code: 404 | 409, ..
            }) => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    /// Waits until a deleted object is gone, so that its name can be used again.
    async fn wait_until_gone<K: Kind>(&self, api: &Api<K>, deleted: &K) -> Result<()> {
        let name = deleted.name_any();
        let deadline = Instant::now() + FINALIZER_TIMEOUT;
        let is_same = |current: K| uid(&current) == uid(deleted);
        while self.find(api, &name).await?.is_some_and(is_same) {
            if Instant::now() >= deadline {
                return Err(ApiError::Undeleted {
                    objects: format!("the previous {}/{name}", api.resource_url()),
                    cause: WAITS_FOR_FINALIZERS.to_owned(),
                });
            }
            sleep(FINALIZER_POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn kubeconfig_error(&self, error: impl std::error::Error) -> ApiError {
        ApiError::Kubeconfig {
            path: self.kubeconfig.clone(),
            cause: error.to_string(),
        }
    }

    fn read_kubeconfig(&self) -> Result<Kubeconfig> {
        kubeconfig::read(&self.kubeconfig).map_err(|error| self.kubeconfig_error(error))
    }

    async fn client(&self) -> Result<Client> {
        let metadata = fs::metadata(&self.kubeconfig);
        let kubeconfig_modified_at = metadata.and_then(|it| it.modified()).ok();
        if let Some(cached) = &*lock(&self.client)
            && kubeconfig_modified_at.is_none_or(|at| Some(at) == cached.kubeconfig_modified_at)
        {
            return Ok(cached.client.clone());
        }

        let config =
            Config::from_custom_kubeconfig(self.read_kubeconfig()?, &KubeConfigOptions::default())
                .await;
        let mut config = config.map_err(|error| self.kubeconfig_error(error))?;
        // kube's own retries can last longer than a task may, and would repeat evictions.
        config.default_retry = false;
        config.proxy_url = None;
        if let Some(url) = &self.server_url {
            config.cluster_url = url.parse().map_err(|error| self.kubeconfig_error(error))?;
        }

        // kube would resolve a host name through libc, which a static binary must avoid.
        let url = &config.cluster_url;
        let scheme = url.scheme_str().unwrap_or("https");
        let host = url.host().unwrap_or_default();
        let default_port = if scheme == "http" {
            HTTP_PORT
        } else {
            HTTPS_PORT
        };
        let port = url.port_u16().unwrap_or(default_port);
        let address = match host.trim_matches(['[', ']']).parse() {
            Ok(ip) => SocketAddr::new(ip, port),
            Err(_) => reachable_address(host, port)
                .await
                .map_err(|error| ApiError::Unreachable(format!("{host}:{port}: {error}")))?,
        };
        config
            .tls_server_name
            .get_or_insert_with(|| host.trim_matches(['[', ']']).to_owned());
        config.cluster_url = format!("{scheme}://{address}{}", url.path())
            .parse::<Uri>()
            .map_err(|error| self.kubeconfig_error(error))?;

        let client = Client::try_from(config).map_err(|error| self.kubeconfig_error(error))?;
        let client = retry::with_retries(client);
        *lock(&self.client) = Some(CachedClient {
            client: client.clone(),
            kubeconfig_modified_at,
        });
        Ok(client)
    }

    /// Converts an error, and discards the client if a new kubeconfig might help.
    fn checked<T>(&self, result: kube::Result<T>) -> Result<T> {
        result.map_err(|error| {
            let error = ApiError::classify(&error);
            if matches!(error, ApiError::Credentials(_) | ApiError::Unreachable(_)) {
                *lock(&self.client) = None;
            }
            error
        })
    }
}

impl ApiError {
    /// The error on one line. Of a `/readyz` response, only the failed checks are shown.
    pub(super) fn summary(&self) -> String {
        let text = self.to_string();
        let failed: Vec<&str> = text
            .split("[-]")
            .skip(1)
            .filter_map(|it| it.split(' ').next())
            .collect();
        if failed.is_empty() {
            format!("{:.300}", text.lines().next().unwrap_or_default())
        } else {
            format!("readiness checks fail: {:.300}", failed.join(", "))
        }
    }

    fn classify(error: &kube::Error) -> Self {
        match error {
            kube::Error::Api(status) if status.code == 401 => {
                Self::Credentials("401 Unauthorized".to_owned())
            }
            kube::Error::Api(status) => Self::Status {
                code: status.code,
                message: status.message.clone(),
            },
            kube::Error::SerdeError(cause) => Self::Unexpected(cause.to_string()),
            other => Self::Unreachable(error_chain(other)),
        }
    }
}

async fn with_probe_timeout<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let response = tokio::time::timeout(PROBE_TIMEOUT, request).await;
    response.unwrap_or_else(|_| {
        Err(ApiError::Unreachable(format!(
            "no response in {PROBE_TIMEOUT:?}"
        )))
    })
}

fn apply_params() -> PatchParams {
    PatchParams::apply(FIELD_MANAGER)
        .force()
        .validation_strict()
}

fn post_params() -> PostParams {
    PostParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PostParams::default()
    }
}

fn named(name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        ..ObjectMeta::default()
    }
}

fn uid(object: &impl Resource) -> Uid {
    Uid(object.meta().uid.clone().unwrap_or_default())
}

/// `namespace/name`.
fn qualified_name(object: &impl Resource) -> String {
    format!(
        "{}/{}",
        object.namespace().unwrap_or_default(),
        object.name_any()
    )
}
