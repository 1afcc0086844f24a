//! The subset of the mock portal's control API that an adapter implements. `docs/own-portal.md`
//! specifies it.

mod guard;

use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use agent_drive::secrets::redact_start;
use futures_util::{StreamExt as _, stream};
use portal_core::control::TokenLine;
use protocol::checkin::EntityTag;
use protocol::id::{AgentId, Generation, OperationId};
use protocol::pbx::release::Manifest;
use redaction::SecretSet;
use results::population::OperationEnd;
use results::run::Capability;
use scenario::Population;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::guard::Guard;
use super::adapter::{Adapter, Call, CallError, Response};
use super::cancellation::Cancellation;
use super::clusters::{Origin, RunClusters};
use super::error::ResponseError;
use super::ownership::own_nodes;
use crate::content::audit::StoredOperation;
use crate::plan::names::scenario_names;
use crate::plan::population::{artifact_hash, first_release};
use crate::plan::token_file;
use crate::setup::external::run_id;
use crate::targets::control::{
    ControlError, ControlResult, DescribeSites, Lookup, NewOperation, PortalOperation,
    SetClusterDocuments, operation_end,
};

/// Calls in flight for each shard.
const CONCURRENCY: usize = 8;
/// How much of a failure's reason is redacted, and how much of the result is shown.
const REDACTED_BYTES_MAX: usize = 4_096;
const REASON_CHARS_MAX: usize = 300;

/// Typed control calls.
#[derive(Clone)]
pub struct ControlClient {
    adapter: Arc<Adapter>,
    cancellation: Cancellation,
    /// None if the adapter has no `GET /capabilities`.
    declared: Option<Vec<Feature>>,
    clusters: RunClusters,
    guard: Arc<Guard>,
}

/// An item of `GET /capabilities`.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Feature {
    Report,
    CleanUp,
    Expiry,
    Inspect,
    #[serde(untagged)]
    Step(Capability),
}

fn call(method: &'static str, path: impl Into<String>, body: Value) -> Call {
    Call {
        method,
        path: path.into(),
        body,
        is_repeatable: true,
    }
}

impl ControlClient {
    /// Reads the adapter's capabilities, which also proves that it is reachable.
    pub(crate) async fn connect(
        adapter: Adapter,
        clusters: RunClusters,
        may_overwrite: bool,
    ) -> ControlResult<Self> {
        clusters.begin(run_id());
        let mut client = Self {
            adapter: Arc::new(adapter),
            cancellation: Cancellation::default(),
            declared: None,
            clusters,
            guard: Arc::new(Guard::new(may_overwrite)),
        };
        let read = |response: Response| match response.status {
            404 | 405 | 501 => Ok(None),
            _ => field(&response.success()?, "capabilities").map(Some),
        };
        client.declared = client
            .send_one(call("GET", "/capabilities", Value::Null), read)
            .await?;
        Ok(client)
    }

    /// A client for the same adapter whose calls obey `cancellation`.
    pub(crate) fn cancellable(&self, cancellation: &Cancellation) -> Self {
        Self {
            cancellation: cancellation.clone(),
            ..self.clone()
        }
    }

    pub fn declares(&self, feature: Feature) -> Option<bool> {
        Some(self.declared.as_ref()?.contains(&feature))
    }

    /// An adapter that declares nothing has every capability except the disruptive one.
    pub fn has(&self, capability: Capability) -> bool {
        self.declares(Feature::Step(capability))
            .unwrap_or(capability != Capability::Restart)
    }

    pub async fn restart(&self) -> ControlResult {
        let call = Call {
            is_repeatable: false,
            ..call("POST", "/restart", Value::Null)
        };
        self.send_one(call, Response::success).await.map(drop)
    }

    /// Each agent's stored sync report, which may be null; none if the adapter does not offer
    /// reports.
    pub async fn last_reports(
        &self,
        agents: impl Iterator<Item = &AgentId>,
    ) -> Vec<ControlResult<Option<Value>>> {
        let declared = self.declares(Feature::Report);
        if declared == Some(false) {
            return agents.map(|_| Ok(None)).collect();
        }
        let calls = agents.map(|id| call("GET", format!("/agents/{id}"), Value::Null));
        let read = |response: Response| {
            response
                .success()?
                .get("last_report")
                .cloned()
                .ok_or(ResponseError::NoLastReport)
        };
        self.send_all(calls, read)
            .await
            .into_iter()
            .map(|it| match declared {
                Some(_) => it.map(Some),
                None => Ok(it.ok()),
            })
            .collect()
    }

    /// Creates a token for each agent. `run_id` keeps the clusters apart from those of earlier
    /// runs.
    pub async fn make_tokens(
        &self,
        agents: &[(&Population, u64)],
        run_id: &str,
    ) -> ControlResult<Vec<TokenLine>> {
        let bodies = agents.iter().map(|(population, index)| {
            let (cluster, node) = scenario_names(population, *index);
            let image = artifact_hash("image", &first_release());
            json!({
                "cluster_id": format!("{cluster}-{run_id}"),
                "node_name": node,
                "boot_image_sha256": image,
            })
        });
        self.request_tokens(bodies.collect()).await
    }

    /// Calls `POST /tokens` with each body, and checks the clusters that it did not create.
    pub async fn request_tokens(&self, bodies: Vec<Value>) -> ControlResult<Vec<TokenLine>> {
        let calls = bodies
            .iter()
            .map(|body| call("POST", "/tokens", body.clone()));
        let results = self
            .send_each(calls, |index, response| {
                let body = response.success()?;
                let [token]: [Value; 1] = field(&body, "tokens")?;
                let token = token_file::token(&token)?;
                // The requested ID is new, even if a retry finds its cluster.
                let has_requested_id = bodies[index]["cluster_id"] == token.cluster_id.as_str();
                let origin = match (has_requested_id, body["created"].as_bool()) {
                    (true, _) | (_, Some(true)) => Origin::Created,
                    (false, Some(false)) => Origin::Existing,
                    (false, None) => Origin::Unknown,
                };
                self.clusters.record(&token.cluster_id, origin);
                Ok(token)
            })
            .await;
        let nodes = results
            .iter()
            .flatten()
            .map(|it| (&it.cluster_id, &it.node_name, it.server_id));
        self.check_clusters(&own_nodes(nodes)).await?;
        let tokens: Vec<TokenLine> = results.into_iter().collect::<ControlResult<_>>()?;
        token_file::reject_duplicates(&tokens, |at| format!("token {}", at + 1))
            .map_err(ControlError::external)?;
        Ok(tokens)
    }

    pub async fn set_documents(
        &self,
        request: SetClusterDocuments,
    ) -> Vec<ControlResult<Generation>> {
        let calls = request.clusters.iter().map(|cluster| {
            call(
                "PUT",
                format!("/clusters/{cluster}/desired"),
                request.template.for_cluster(cluster),
            )
        });
        self.send_all(calls, |response| field(&response.success()?, "generation"))
            .await
    }

    pub(crate) async fn describe_sites(
        &self,
        request: DescribeSites,
    ) -> Vec<ControlResult<EntityTag>> {
        let calls = request.sites.iter().map(|site| {
            call(
                "PUT",
                format!("/sites/{site}"),
                request.spec.to_json(site.0),
            )
        });
        self.send_all(calls, |response| field(&response.success()?, "tag"))
            .await
    }

    pub async fn post_operations(
        &self,
        operations: Vec<NewOperation>,
    ) -> Vec<ControlResult<OperationId>> {
        let calls = operations.iter().map(|new| Call {
            is_repeatable: false,
            ..call(
                "POST",
                format!("/clusters/{}/operations", new.cluster),
                new.body(),
            )
        });
        self.send_all(calls, |response| field(&response.success()?, "id"))
            .await
    }

    pub(crate) async fn look_up_operations(
        &self,
        ids: Vec<OperationId>,
    ) -> Vec<ControlResult<Lookup>> {
        let calls = ids
            .iter()
            .map(|id| call("GET", format!("/operations/{id}"), Value::Null));
        let read = |response: Response| match (response.status, response.success()) {
            (404, Err(reason)) => {
                let call = call("GET", "/operations/{id}", Value::Null);
                Ok(Lookup::NotFound(self.error(&call, &reason)))
            }
            (_, body) => {
                let body = body?;
                Ok(Lookup::Found(
                    operation(&body)?,
                    StoredOperation::read(&body),
                ))
            }
        };
        self.send_all(calls, read).await
    }

    /// Makes any call, and returns the status and body of its response. Only a call that queues an
    /// operation is not repeated.
    pub async fn request(
        &self,
        method: &'static str,
        path: &str,
        body: Value,
    ) -> ControlResult<(u16, Value)> {
        let call = Call {
            is_repeatable: !path.ends_with("/operations"),
            ..call(method, path, body)
        };
        self.send_one(call, |it| Ok((it.status, it.body))).await
    }

    pub async fn revoke(&self, agents: Vec<AgentId>) -> Vec<ControlError> {
        let calls = agents
            .iter()
            .map(|agent| call("POST", format!("/agents/{agent}/revoke"), Value::Null));
        self.send_all(calls, Response::success)
            .await
            .into_iter()
            .filter_map(Result::err)
            .collect()
    }

    /// Publishes a release. Returns false if the portal keeps its existing release of that version.
    pub async fn publish(&self, manifest: &Manifest) -> ControlResult<bool> {
        self.send_one(
            call("POST", "/releases", json!(manifest)),
            |response| match response.status {
                409 => Ok(false),
                _ => response.success().map(|_| true),
            },
        )
        .await
    }

    async fn send_one<T>(
        &self,
        call: Call,
        read: impl Fn(Response) -> Result<T, ResponseError>,
    ) -> ControlResult<T> {
        match self.adapter.send(&call, &self.cancellation).await {
            Ok(response) => read(response).map_err(|reason| self.error(&call, &reason)),
            Err(CallError::NotSent) => Err(not_sent()),
            Err(CallError::Failed(reason)) => Err(self.error(&call, &reason)),
        }
    }

    async fn send_all<T>(
        &self,
        calls: impl Iterator<Item = Call>,
        read: impl Fn(Response) -> Result<T, ResponseError>,
    ) -> Vec<ControlResult<T>> {
        self.send_each(calls, |_, response| read(response)).await
    }

    /// Passes each response to `read` as it arrives, with the index of its call. Once the adapter
    /// fails to respond, the remaining calls fail at once instead of each waiting for its timeout.
    async fn send_each<T>(
        &self,
        calls: impl Iterator<Item = Call>,
        read: impl Fn(usize, Response) -> Result<T, ResponseError>,
    ) -> Vec<ControlResult<T>> {
        let unreachable = OnceLock::<ControlError>::new();
        let send = async |(index, call): (usize, Call)| {
            if self.cancellation.is_cancelled() {
                return Err(not_sent());
            }
            if let Some(error) = unreachable.get() {
                return Err(error.clone());
            }
            match self.adapter.send(&call, &self.cancellation).await {
                Ok(response) => read(index, response).map_err(|reason| self.error(&call, &reason)),
                Err(CallError::NotSent) => Err(not_sent()),
                Err(CallError::Failed(reason)) => Err(unreachable
                    .get_or_init(|| self.error(&call, &reason))
                    .clone()),
            }
        };
        stream::iter(calls.enumerate())
            .map(&send)
            .buffered(CONCURRENCY)
            .collect()
            .await
    }

    fn error(&self, call: &Call, reason: &dyn Display) -> ControlError {
        let reason = redact_start(
            &reason.to_string(),
            REDACTED_BYTES_MAX,
            &SecretSet::default(),
        );
        let reason: String = reason
            .chars()
            .filter(|c| !c.is_control())
            .take(REASON_CHARS_MAX)
            .collect();
        ControlError::external(format!("{} {}: {reason}", call.method, call.path))
    }
}

fn not_sent() -> ControlError {
    ControlError::external("not sent, because the run had ended")
}

impl Response {
    fn success(self) -> Result<Value, ResponseError> {
        match self.status {
            200..=299 => Ok(self.body),
            status => Err(ResponseError::Status {
                status,
                detail: self.body["detail"].as_str().map(str::to_owned),
            }),
        }
    }
}

fn field<T: DeserializeOwned>(body: &Value, name: &'static str) -> Result<T, ResponseError> {
    T::deserialize(&body[name]).map_err(|_| ResponseError::Field { name })
}

fn operation(body: &Value) -> Result<PortalOperation, ResponseError> {
    let end = operation_end(field(body, "state")?);
    let is_final = |event: &&Value| event["step"].is_null() && event["state"] != "started";
    Ok(PortalOperation {
        kind: field(body, "kind")?,
        end,
        finals: match body["events"].as_array() {
            Some(events) => events.iter().filter(is_final).count() as u64,
            None => u64::from(end != OperationEnd::Unfinished),
        },
        conflicting_repeats: body["conflicting_repeats"].as_u64().unwrap_or(0),
        result: field(body, "result")?,
    })
}
