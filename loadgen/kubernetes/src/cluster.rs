//! Requests to the Kubernetes API. Objects are plain JSON, which keeps the large generated types out of the binary.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams,
};
use kube::config::KubeConfigOptions;
use kube::{Api, Client, Config};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};

use crate::manifest::set_owner;
use crate::state::State;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the pods of a deleted run.
const DELETE_SECONDS: u32 = 90;

/// A namespace of a cluster.
pub struct Cluster {
    client: Client,
    namespace: String,
}

/// A failed request.
#[derive(Debug)]
pub(crate) struct ApiError {
    /// The HTTP status, if the API server responded.
    pub(crate) status: Option<u16>,
    message: String,
}

impl ApiError {
    /// Whether a retry is pointless. A deleted run gives any of these, depending on which of its objects went first.
    pub(crate) fn is_permanent(&self) -> bool {
        matches!(self.status, Some(401 | 403 | 404))
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<String> for ApiError {
    fn from(message: String) -> Self {
        Self {
            status: None,
            message,
        }
    }
}

/// Ticks once a second, starting one second from now.
pub(crate) fn every_second() -> Interval {
    let second = Duration::from_secs(1);
    let mut ticks = interval_at(Instant::now() + second, second);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// The innermost cause, which is the one that names the problem.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |it| (*it).source());
    causes.last().unwrap_or(error).to_string()
}

async fn send<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, ApiError> {
    match timeout(REQUEST_TIMEOUT, request).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(kube::Error::Api(status))) => Err(ApiError {
            status: Some(status.code),
            message: status.message,
        }),
        Ok(Err(error)) => {
            Err(format!("cannot reach the Kubernetes API: {}", root_cause(&error)).into())
        }
        Err(_) => Err(format!(
            "the Kubernetes API did not respond within {} s",
            REQUEST_TIMEOUT.as_secs()
        )
        .into()),
    }
}

impl Cluster {
    /// Reads the kubeconfig as `kubectl` does, or a pod's service account. Sends no request.
    ///
    /// # Errors
    /// If there is no usable configuration.
    pub async fn connect(
        context: Option<String>,
        namespace: Option<String>,
    ) -> Result<Self, String> {
        // An error means that a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let config = match context {
            None => Config::infer().await.map_err(|it| root_cause(&it)),
            context => {
                let options = KubeConfigOptions {
                    context,
                    ..KubeConfigOptions::default()
                };
                Config::from_kubeconfig(&options)
                    .await
                    .map_err(|it| it.to_string())
            }
        };
        let unusable =
            |reason| format!("cannot use the kubeconfig: {reason}; check KUBECONFIG and --context");
        let config = config.map_err(unusable)?;
        Ok(Self {
            namespace: namespace.unwrap_or_else(|| config.default_namespace.clone()),
            client: Client::try_from(config).map_err(|it| unusable(root_cause(&it)))?,
        })
    }

    /// The namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    fn api(&self, kind: &str) -> Api<DynamicObject> {
        let group = match kind {
            "Job" => "batch",
            "Role" | "RoleBinding" => "rbac.authorization.k8s.io",
            _ => "",
        };
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
        Api::namespaced_with(self.client.clone(), &self.namespace, &resource)
    }

    pub(crate) async fn get(&self, kind: &str, name: &str) -> Result<Value, ApiError> {
        send(self.api(kind).get(name)).await.map(|it| json!(it))
    }

    pub(crate) async fn list(
        &self,
        kind: &str,
        selector: &ListParams,
    ) -> Result<Vec<Value>, ApiError> {
        let list = send(self.api(kind).list(selector)).await?;
        Ok(list.items.iter().map(|it| json!(it)).collect())
    }

    pub(crate) async fn post(&self, object: &Value) -> Result<Value, ApiError> {
        let api = self.api(object["kind"].as_str().unwrap_or_default());
        let object = serde_json::from_value(object.clone()).map_err(|it| it.to_string())?;
        send(api.create(&PostParams::default(), &object))
            .await
            .map(|it| json!(it))
    }

    async fn patch(&self, kind: &str, name: &str, changes: Value) -> Result<Value, ApiError> {
        let api = self.api(kind);
        send(api.patch(name, &PatchParams::default(), &Patch::Merge(changes)))
            .await
            .map(|it| json!(it))
    }

    pub(crate) async fn state(&self, run: &str) -> Result<State, ApiError> {
        Ok(State::parse(&self.get("ConfigMap", run).await?)?)
    }

    /// Sets one key of the run's ConfigMap, and returns the new state.
    pub(crate) async fn set(
        &self,
        run: &str,
        key: &str,
        value: &impl Serialize,
    ) -> Result<State, ApiError> {
        let changes = json!({"data": {key: json!(value).to_string()}});
        Ok(State::parse(&self.patch("ConfigMap", run, changes).await?)?)
    }

    /// The contents of the objects that [`parts::split`](crate::parts::split) filled.
    pub(crate) async fn read_parts(
        &self,
        kind: &str,
        names: impl Iterator<Item = String>,
    ) -> Result<Vec<u8>, ApiError> {
        let field = if kind == "Secret" {
            "data"
        } else {
            "binaryData"
        };
        let mut parts = Vec::new();
        for name in names {
            let object = self.get(kind, &name).await?;
            parts.push(
                object[field][crate::parts::KEY]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
            );
        }
        Ok(crate::parts::join(&parts)?)
    }

    /// Creates the Job of [`manifests`](crate::manifests), suspended. From now on, [`Cluster::delete`] removes the whole run.
    ///
    /// # Errors
    /// If the API server rejects it.
    pub async fn create_job(&self, mut job: Value) -> Result<Value, String> {
        job["spec"]["suspend"] = true.into();
        self.post(&job)
            .await
            .map_err(|it| format!("cannot create the Job: {it}"))
    }

    /// Creates the other objects as dependents of the created `job`, and resumes it.
    ///
    /// # Errors
    /// If the API server rejects an object.
    pub async fn start_job(&self, job: &Value, dependents: Vec<Value>) -> Result<(), String> {
        let [name, uid] =
            ["name", "uid"].map(|key| job["metadata"][key].as_str().unwrap_or_default());
        for mut object in dependents {
            set_owner(&mut object, "batch/v1", "Job", name, uid);
            let kind = object["kind"].as_str().unwrap_or_default();
            self.post(&object)
                .await
                .map_err(|it| format!("cannot create the {kind}: {it}"))?;
        }
        let resumed = self
            .patch("Job", name, json!({"spec": {"suspend": false}}))
            .await;
        resumed
            .map(drop)
            .map_err(|it| format!("cannot start the Job: {it}"))
    }

    /// Asks Kubernetes to delete a run's Job with its pods and dependents.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn delete(&self, run: &str) -> Result<(), String> {
        match send(self.api("Job").delete(run, &DeleteParams::foreground())).await {
            Err(error) if error.status != Some(404) => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    /// Waits for a deleted run's Job to disappear, which it does after its pods. Returns whether it did in time.
    pub async fn is_deleted(&self, run: &str) -> bool {
        let mut ticks = every_second();
        for _ in 0..DELETE_SECONDS {
            match self.get("Job", run).await {
                Ok(_) => ticks.tick().await,
                Err(error) => return error.status == Some(404),
            };
        }
        false
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}
