//! Requests to the Kubernetes API. Objects are plain JSON, which keeps the large generated types
//! out of the binary.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams,
};
use kube::{Api, Client};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};

use crate::error::{ApiError, Cause, Outage, Tolerance};
use crate::manifest::{LABEL, lease_name, result_name, result_part, set_owner};
use crate::state::{STATUS, State, Status, status_key};
use crate::{client, parts};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the pods of a deleted run.
const DELETE_SECONDS: u32 = 90;
/// The annotation by which a command recognizes the Job that it created.
const CREATOR: &str = "loadgen/creator";
/// The pointer to the UID of an object's owner.
const OWNER: &str = "/metadata/ownerReferences/0/uid";
/// For creating a run. A denial most likely means a missing permission.
const CREATING: Tolerance = Tolerance {
    denied_seconds: Tolerance::SHORT.denied_seconds,
    ..Tolerance::LONG
};

/// A namespace of a cluster.
pub struct Cluster {
    client: Client,
    namespace: String,
    proxy: Option<String>,
    has_responded: AtomicBool,
}

/// The elements of a JSON array. Any other value has none.
pub(crate) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Selects the objects of a run.
pub(crate) fn run_selector(run: &str) -> ListParams {
    ListParams::default().labels(&format!("{LABEL}={run}"))
}

/// Ticks once a second, starting one second from now.
pub(crate) fn every_second() -> Interval {
    let second = Duration::from_secs(1);
    let mut ticks = interval_at(Instant::now() + second, second);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Repeats a request once a second until it succeeds, or fails for longer than `tolerance`.
pub(crate) async fn retry<T>(
    tolerance: Tolerance,
    log: fn(&str),
    request: impl AsyncFn() -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let mut outage = Outage::default();
    let mut ticks = every_second();
    loop {
        let sent_at = Instant::now();
        match request().await {
            Err(error) if outage.tolerates(&error, sent_at, tolerance) => outage.log(&error, log),
            result => return result,
        }
        ticks.tick().await;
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
        let unusable = |reason: client::ConfigError| {
            format!("cannot use the kubeconfig: {reason}; check KUBECONFIG and --context")
        };
        let config = client::read_config(context).await.map_err(unusable)?;
        Ok(Self {
            namespace: namespace.unwrap_or_else(|| config.default_namespace.clone()),
            has_responded: AtomicBool::new(false),
            proxy: client::proxy_address(&config),
            client: client::build(config).map_err(unusable)?,
        })
    }

    /// The namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Whether any request has succeeded, which shows that the kubeconfig is right.
    pub(crate) fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }

    fn api(&self, kind: &str) -> Api<DynamicObject> {
        let group = match kind {
            "Job" => "batch",
            "Lease" => "coordination.k8s.io",
            "Role" | "RoleBinding" => "rbac.authorization.k8s.io",
            _ => "",
        };
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
        Api::namespaced_with(self.client.clone(), &self.namespace, &resource)
    }

    async fn send<T>(&self, request: impl Future<Output = kube::Result<T>>) -> Result<T, ApiError> {
        let reason = match timeout(REQUEST_TIMEOUT, request).await {
            Ok(Ok(response)) => {
                self.has_responded.store(true, Ordering::Relaxed);
                return Ok(response);
            }
            Ok(Err(kube::Error::Api(status))) => return Err((*status).into()),
            Ok(Err(error)) => client::root_cause(&error),
            Err(_) => format!("no response within {} s", REQUEST_TIMEOUT.as_secs()),
        };
        let proxy = self
            .proxy
            .as_ref()
            .map(|it| format!(" through the proxy {it}"));
        Err(ApiError::new(
            Cause::Unavailable,
            format!(
                "cannot reach the Kubernetes API{}: {reason}",
                proxy.unwrap_or_default()
            ),
        ))
    }

    pub(crate) async fn get(&self, kind: &str, name: &str) -> Result<Value, ApiError> {
        self.send(self.api(kind).get(name))
            .await
            .map(|it| json!(it))
    }

    pub(crate) async fn list(
        &self,
        kind: &str,
        selector: &ListParams,
    ) -> Result<Vec<Value>, ApiError> {
        let list = self.send(self.api(kind).list(selector)).await?;
        Ok(list.items.iter().map(|it| json!(it)).collect())
    }

    async fn post(&self, object: &Value, dry_run: bool) -> Result<Value, ApiError> {
        let api = self.api(object["kind"].as_str().unwrap_or_default());
        let object = serde_json::from_value(object.clone()).map_err(ApiError::invalid)?;
        let options = PostParams {
            dry_run,
            ..PostParams::default()
        };
        self.send(api.create(&options, &object))
            .await
            .map(|it| json!(it))
    }

    /// The object as the API server would store it.
    pub(crate) async fn post_dry_run(&self, object: &Value) -> Result<Value, ApiError> {
        self.post(object, true).await
    }

    /// Creates an object. An existing one with the same value at `pointer` comes from an earlier
    /// attempt whose response was lost.
    async fn create(&self, object: &Value, pointer: &str) -> Result<Value, ApiError> {
        match self.post(object, false).await {
            Err(error) if error.cause == Cause::Exists => {
                let kind = object["kind"].as_str().unwrap_or_default();
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                match self.get(kind, name).await {
                    Ok(existing) if existing.pointer(pointer) == object.pointer(pointer) => {
                        Ok(existing)
                    }
                    Err(other) if other.cause != Cause::Gone => Err(other),
                    _ => Err(error),
                }
            }
            created => created,
        }
    }

    async fn patch(&self, kind: &str, name: &str, changes: Value) -> Result<Value, ApiError> {
        let api = self.api(kind);
        self.send(api.patch(name, &PatchParams::default(), &Patch::Merge(changes)))
            .await
            .map(|it| json!(it))
    }

    /// The state that a shard needs. Shard 0 gets every status, and the others only its status and
    /// their own.
    pub(crate) async fn state(&self, run: &str, shard: usize) -> Result<State, ApiError> {
        let leases = match shard {
            0 => self.list("Lease", &run_selector(run)).await?,
            _ => vec![self.get("Lease", &lease_name(run, shard)).await?],
        };
        self.state_with(run, &leases).await
    }

    /// Reads the ConfigMap after the Leases, because a shard writes `stop` before it reports its
    /// failure.
    async fn state_with(&self, run: &str, leases: &[Value]) -> Result<State, ApiError> {
        let mut state =
            State::parse(&self.get("ConfigMap", run).await?).map_err(ApiError::invalid)?;
        for lease in leases {
            state.add_lease(lease).map_err(ApiError::invalid)?;
        }
        Ok(state)
    }

    /// Writes a shard's status, and returns its new [`Self::state`].
    pub(crate) async fn set_status(
        &self,
        run: &str,
        shard: usize,
        status: &Status,
    ) -> Result<State, ApiError> {
        if shard == 0 {
            self.set(run, &status_key(0), status).await?;
            return self.state(run, 0).await;
        }
        let changes = json!({"metadata": {"annotations": {STATUS: json!(status).to_string()}}});
        let lease = self
            .patch("Lease", &lease_name(run, shard), changes)
            .await?;
        self.state_with(run, &[lease]).await
    }

    /// Sets one key of the run's ConfigMap, and returns the new state without the Leases.
    pub(crate) async fn set(
        &self,
        run: &str,
        key: &str,
        value: &impl Serialize,
    ) -> Result<State, ApiError> {
        let changes = json!({"data": {key: json!(value).to_string()}});
        State::parse(&self.patch("ConfigMap", run, changes).await?).map_err(ApiError::invalid)
    }

    /// Replaces the contents of a shard's result ConfigMaps.
    pub(crate) async fn write_result(
        &self,
        run: &str,
        state: &State,
        shard: usize,
        contents: &[String],
    ) -> Result<(), ApiError> {
        for (part, content) in contents.iter().enumerate() {
            let data = json!({parts::KEY: content});
            if part >= state.spec.result_parts {
                let mut object = result_part(run, shard, part);
                set_owner(&mut object, "v1", "ConfigMap", run, &state.uid);
                self.create(&object, OWNER).await?;
            }
            let name = result_name(run, shard, part);
            self.patch("ConfigMap", &name, json!({"binaryData": data}))
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn read_result(
        &self,
        run: &str,
        shard: usize,
        parts: usize,
    ) -> Result<Vec<u8>, ApiError> {
        let names = (0..parts).map(|part| result_name(run, shard, part));
        self.read_parts("ConfigMap", names).await
    }

    /// The contents of the objects that [`parts::split`] filled.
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
        let mut contents = Vec::new();
        for name in names {
            let object = self.get(kind, &name).await?;
            contents.push(
                object[field][parts::KEY]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
            );
        }
        parts::join(&contents).map_err(ApiError::invalid)
    }

    /// Creates the Job of [`manifests`](crate::manifest::manifests), suspended. From now on,
    /// [`Cluster::delete`] removes the whole run.
    ///
    /// # Errors
    /// If the API server rejects it.
    pub async fn create_job(&self, mut job: Value) -> Result<Value, String> {
        job["spec"]["suspend"] = true.into();
        job["metadata"]["annotations"][CREATOR] = fleet::setup::external::run_id().into();
        let pointer = format!("/metadata/annotations/{}", CREATOR.replace('/', "~1"));
        retry(
            Tolerance::SHORT,
            |_| {},
            async || self.create(&job, &pointer).await,
        )
        .await
        .map_err(|it| format!("cannot create the Job: {it}"))
    }

    /// Creates the other objects as dependents of the created `job`, and resumes it.
    ///
    /// # Errors
    /// If the API server rejects an object.
    pub async fn start_job(&self, job: &Value, dependents: Vec<Value>) -> Result<(), String> {
        let name = job["metadata"]["name"].as_str().unwrap_or_default();
        let uid = job["metadata"]["uid"].as_str().unwrap_or_default();
        for mut object in dependents {
            set_owner(&mut object, "batch/v1", "Job", name, uid);
            let kind = object["kind"].as_str().unwrap_or_default();
            let create = async || match self.create(&object, OWNER).await {
                // Kubernetes may still be deleting an earlier run of this name.
                Err(error) if error.cause == Cause::Exists => {
                    Err(ApiError::new(Cause::Denied, error))
                }
                created => created,
            };
            retry(CREATING, |_| {}, create)
                .await
                .map_err(|it| format!("cannot create the {kind}: {it}"))?;
        }
        let resume = async || {
            self.patch("Job", name, json!({"spec": {"suspend": false}}))
                .await
        };
        let resumed = retry(CREATING, |_| {}, resume).await;
        resumed
            .map(drop)
            .map_err(|it| format!("cannot start the Job: {it}"))
    }

    /// Asks Kubernetes to delete a run's Job with its pods and dependents.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn delete(&self, run: &str) -> Result<(), String> {
        let jobs = self.api("Job");
        let options = DeleteParams::foreground();
        let delete = async || self.send(jobs.delete(run, &options)).await;
        if let Err(error) = retry(Tolerance::SHORT, |_| {}, delete).await
            && error.cause != Cause::Gone
        {
            return Err(error.to_string());
        }
        // The grace period is for storing a result. A sidecar that ignores SIGTERM would now use it
        // up.
        let selector = ListParams::default().labels(&format!("{LABEL}={run},job-name={run}"));
        let pods = self.api("Pod");
        let options = DeleteParams::default().grace_period(1);
        let _ = self.send(pods.delete_collection(&options, &selector)).await;
        Ok(())
    }

    /// Waits for a deleted run's Job to disappear, which it does after its pods. Returns whether it
    /// did in time.
    pub async fn is_deleted(&self, run: &str) -> bool {
        let mut ticks = every_second();
        for _ in 0..DELETE_SECONDS {
            match self.get("Job", run).await {
                Err(error) if error.cause == Cause::Gone => return true,
                Err(error) if error.cause == Cause::Unavailable => return false,
                _ => ticks.tick().await,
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
