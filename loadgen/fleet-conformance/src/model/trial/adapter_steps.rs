//! The steps that set documents and queue operations through the control adapter.

use protocol::id::OperationId;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Flow, Stop, Trial};
use crate::model::compare::Effect;
use crate::model::step::{Action, NEIGHBOUR};
use crate::model::topic::Topic;
use crate::model::values::{Values, field_pointers, plain};
use crate::model::world::{Both, Document, Operation};
use crate::session::delivery::AdapterError;
use crate::untested;

/// Why a call to the control adapter did not succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("the adapter's {method} {path} got status {status}{detail}")]
    Status {
        method: &'static str,
        path: String,
        status: u16,
        /// The response's `detail` after a colon, or nothing.
        detail: String,
    },
    #[error(transparent)]
    NoResponse(#[from] AdapterError),
}

impl CallError {
    fn status(&self) -> Option<u16> {
        match self {
            Self::Status { status, .. } => Some(*status),
            Self::NoResponse(_) => None,
        }
    }

    pub(super) fn has_status(&self, status: u16) -> bool {
        self.status() == Some(status)
    }

    /// Whether the status is 4xx, so that the call changed nothing.
    pub(super) fn is_rejection(&self) -> bool {
        matches!(self.status(), Some(400..500))
    }

    fn is_rejection_or_server_error(&self) -> bool {
        matches!(self.status(), Some(400..))
    }
}

impl Trial<'_> {
    /// Calls the control adapter, and returns the body of a successful response.
    pub(super) async fn call(
        &self,
        method: &'static str,
        path: &str,
        body: Value,
    ) -> Result<Value, CallError> {
        let (status, body) = self
            .session
            .call_adapter(self.channel.log, method, path, body)
            .await?;
        if (200..300).contains(&status) {
            return Ok(body);
        }
        let detail = body["detail"]
            .as_str()
            .map(|detail| format!(": {detail}"))
            .unwrap_or_default();
        Err(CallError::Status {
            method,
            path: path.to_owned(),
            status,
            detail,
        })
    }

    /// A release that documents and upgrades can name.
    async fn release(&mut self, node: usize, values: &mut Values) -> Flow<String> {
        let releases = &self.releases;
        if let Some(release) = releases.get(values.below(releases.len())) {
            return Ok(release.version.to_string());
        }
        self.ensure_enrolled(node).await?;
        Ok(self.world.release.clone())
    }

    /// A portal may reject awkward text, so a rejected call is repeated with plain text.
    pub(super) async fn set_document(&mut self, node: usize, action: Action, value: u32) -> Flow {
        let index = self.world.nodes[node].cluster;
        let values = &mut self.values(value);
        let release = self.release(node, values).await?;
        let cluster = &self.world.clusters[index];
        let mut earlier = cluster
            .documents
            .iter()
            .rev()
            .map(|document| &document.body);
        let (subject, document) = match (action, earlier.next()) {
            (Action::Edit | Action::EditAddon, Some(current)) => {
                edited(current, action, &release, values)
            }
            (Action::Keep, Some(current)) => ("the unchanged document".to_owned(), current.clone()),
            (Action::Revert, Some(current)) => {
                let previous = earlier.find(|it| *it != current).ok_or(Stop::Skipped)?;
                ("the previous document".to_owned(), previous.clone())
            }
            (Action::Copy, _) => {
                let other = self
                    .world
                    .in_slot(NEIGHBOUR)
                    .and_then(|it| self.world.clusters[it.cluster].documents.last());
                (
                    "a copy of cluster b's as the document".to_owned(),
                    other.ok_or(Stop::Skipped)?.body.clone(),
                )
            }
            _ => ("the document".to_owned(), values.document(&release)),
        };

        let id = cluster.id.clone();
        let label = cluster.label;
        let path = format!("/clusters/{}/desired", id.portal);
        let response = match self.call("PUT", &path, document.clone()).await {
            Ok(response) => response,
            Err(error) if error.is_rejection_or_server_error() && value != plain(value) => {
                self.results.omissions.push(error.to_string());
                return Box::pin(self.set_document(node, action, plain(value))).await;
            }
            Err(error) if error.is_rejection() => return Err(self.omit(error.to_string())),
            Err(error) => return Err(self.end(Topic::Documents, untested(error))),
        };
        self.describe(format!("set {subject} of cluster {label}{}", values.note()));

        let generation = response["generation"]
            .as_u64()
            .ok_or_else(|| untested("the adapter returned no `generation` for a document"));
        let generation = self.or_end(Topic::Documents, generation)?;
        self.or_end(
            Topic::Documents,
            self.oracle.set_document(&id.model, &document),
        )?;

        let documents = &mut self.world.clusters[index].documents;
        // An unchanged document may keep its generation.
        let lowest = documents
            .last()
            .map_or(1, |last| last.generation + u64::from(last.body != document));
        documents.push(Document {
            generation,
            body: document,
        });
        let expected = format!("a generation of at least {lowest}");
        self.record(
            (generation < lowest)
                .then(|| Topic::Documents.differs(Effect::Diverged, expected, generation)),
        )
    }

    pub(super) async fn queue(&mut self, node: usize, action: Action, value: u32) -> Flow {
        let cluster = self.world.nodes[node].cluster;
        if self.world.nodes[node].is_revoked || self.world.clusters[cluster].is_queue_undefined {
            return Err(Stop::Skipped);
        }
        // The portal could choose a real server.
        if action == Action::QueueForLeader
            && self
                .session
                .existed_before(&self.world.clusters[cluster].id.portal)
        {
            return Err(Stop::Skipped);
        }

        let values = &mut self.values(value);
        let release = self.release(node, values).await?;
        let name = self.world.nodes[node].origin.token.node_name.clone();
        let mut body = values.operation(name.as_str(), &release, self.session.now());
        let mut note = values.note();
        if action == Action::QueueAgain {
            let (_, last) = self
                .world
                .operations_of(cluster)
                .last()
                .ok_or(Stop::Skipped)?;
            body = last.body.clone();
            note = ", with the parameters of the last one".to_owned();
        }
        let target = (action != Action::QueueForLeader).then_some(node);
        body["target"] = json!(target.map(|_| name));

        let id = self.world.clusters[cluster].id.clone();
        let path = format!("/clusters/{}/operations", id.portal);
        let response = match self.call("POST", &path, body.clone()).await {
            Ok(response) => response,
            // A portal need not know a node before it has enrolled.
            Err(error)
                if error.is_rejection_or_server_error()
                    && self.world.nodes[node].agent.is_none() =>
            {
                self.ensure_enrolled(node).await?;
                return Box::pin(self.queue(node, action, value)).await;
            }
            Err(error) => {
                self.results.omissions.push(error.to_string());
                if !error.is_rejection() {
                    // It may have been queued.
                    return Err(Stop::Diverged(error.to_string()));
                }
                if value == plain(value) {
                    return Err(Stop::Skipped);
                }
                return Box::pin(self.queue(node, action, plain(value))).await;
            }
        };

        let portal = OperationId::deserialize(&response["id"])
            .map_err(|_| untested("the adapter returned no valid `id` for an operation"));
        let id = Both {
            portal: self.or_end(Topic::Operations, portal)?,
            model: self.or_end(Topic::Operations, self.oracle.queue(&id.model, &body))?,
        };
        let is_new = self.claim("operation", id.portal.as_str());
        let consent = match (body["kind"] == "diag.collect", body["consent"].is_null()) {
            (false, _) => "",
            (true, true) => " without consent",
            (true, false) => " with consent",
        };
        self.world.operations.push(Operation {
            id,
            cluster,
            target,
            body,
            is_offered: false,
            events: Vec::new(),
        });

        let subject = self.world.operation_label(self.world.operations.len() - 1);
        let recipient = target.map_or_else(
            || {
                format!(
                    "the leader of cluster {}",
                    self.world.clusters[cluster].label
                )
            },
            |it| self.world.label(it),
        );
        self.describe(format!("queue {subject} for {recipient}{consent}{note}"));
        self.record((!is_new).then(|| {
            Topic::Operations.differs(
                Effect::Diverged,
                "a new operation ID",
                "that of an earlier operation",
            )
        }))
    }
}

/// `current` with one changed field, and a description. The variants of [`Action::Edit`] select
/// each field.
fn edited(current: &Value, action: Action, release: &str, values: &mut Values) -> (String, Value) {
    let mut pointers = Vec::new();
    if action == Action::EditAddon {
        let addons = current["addons"].as_array().into_iter().flatten();
        for (index, addon) in addons.enumerate() {
            let own = field_pointers(addon)
                .into_iter()
                .filter(|it| it == "/enabled" || it.matches('/').count() == 2);
            pointers.extend(own.map(|it| format!("/addons/{index}{it}")));
        }
    }
    if pointers.is_empty() {
        let mut complete = current.clone();
        complete["secrets"]["hcloud_network"] = Value::Null;
        pointers = field_pointers(&complete);
    }
    let pointer = &pointers[values.variant as usize % pointers.len()];
    let mut document = current.clone();
    let mut others = (0..8).map(|_| values.document(release));
    let new = others.find(|it| it.pointer(pointer) != current.pointer(pointer));
    let new = new.as_ref().unwrap_or(current);
    let (parent, name) = pointer.rsplit_once('/').unwrap_or_default();
    if let Some(Value::Object(fields)) = document.pointer_mut(parent) {
        let value = match fields.remove(name) {
            Some(Value::Bool(old)) => Some(json!(!old)),
            _ => new.pointer(pointer).cloned(),
        };
        fields.extend(value.map(|it| (name.to_owned(), it)));
    }
    (
        format!("`{}` in the document", pointer[1..].replace('/', ".")),
        document,
    )
}
