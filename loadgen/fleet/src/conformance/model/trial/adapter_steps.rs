//! The steps that call the control adapter.

use std::time::Duration;

use portal_core::control::TokenLine;
use protocol::id::OperationId;
use record::timeline::Capability;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Flow, Stop, Trial};
use crate::conformance::model::compare::{self, Effect};
use crate::conformance::model::step::{NODES_PER_CLUSTER, cluster_label};
use crate::conformance::model::topic::Topic;
use crate::conformance::model::values::{Values, field_pointers, plain};
use crate::conformance::model::world::{Both, Cluster, Node, Operation};
use crate::conformance::session::delivery::pause;
use crate::conformance::{Check, Finding, untested};
use crate::content::{REVOCATION_SECONDS, report_difference};

impl Trial<'_> {
    fn needs(&self, capability: Capability) -> Flow {
        self.session.needs(capability).map_err(|_| Stop::Skipped)
    }

    fn or_end<T>(&mut self, topic: Topic, check: Check<T>) -> Flow<T> {
        check.map_err(|finding| self.end(topic, finding))
    }

    /// The body of a success, or else the status and a description.
    async fn call(
        &self,
        method: &'static str,
        path: &str,
        body: Value,
    ) -> Result<Value, (u16, String)> {
        match self
            .session
            .call_adapter(self.channel.log, method, path, body)
            .await
        {
            Ok((200..300, body)) => Ok(body),
            Ok((status, body)) => {
                let detail = body["detail"]
                    .as_str()
                    .map(|it| format!(": {it}"))
                    .unwrap_or_default();
                Err((
                    status,
                    format!("the adapter's {method} {path} got status {status}{detail}"),
                ))
            }
            Err(reason) => Err((0, reason)),
        }
    }

    /// The index of the node in this slot. Creates its token at the first use.
    pub(super) async fn node(&mut self, slot: usize) -> Flow<usize> {
        if let Some(index) = self.world.nodes.iter().position(|it| it.slot == slot) {
            return Ok(index);
        }
        let token = self.token(slot).await?;
        if let Some(index) = self
            .world
            .nodes
            .iter()
            .position(|it| it.origin.token == token)
        {
            return Ok(index);
        }
        let known = self
            .world
            .clusters
            .iter()
            .position(|it| it.id == token.cluster_id);
        if known.is_none() {
            if !self.claim("cluster", token.cluster_id.as_str()) {
                let reason = "the adapter returned the same cluster for different cluster IDs";
                return Err(self.end(Topic::Enrollment, untested(reason)));
            }
            self.world.clusters.push(Cluster {
                id: token.cluster_id.clone(),
                label: cluster_label(slot / NODES_PER_CLUSTER),
                documents: Vec::new(),
                leader: None,
                is_queue_undefined: false,
            });
        }
        let tokens = Both {
            portal: token.token.clone(),
            model: self.or_end(Topic::Enrollment, self.oracle.token_like(&token))?,
        };
        let origin = self.session.node_with(token);
        self.world.nodes.push(Node {
            slot,
            cluster: known.unwrap_or(self.world.clusters.len() - 1),
            keys: origin.keys,
            origin,
            tokens,
            agent: None,
            join_tokens: None,
            next_keys: None,
            retired_keys: None,
            is_revoked: false,
            generation: 0,
            is_report_known: false,
            accepted: Vec::new(),
        });
        Ok(self.world.nodes.len() - 1)
    }

    /// The nodes of both clusters have the same names, unless the tokens come from `--tokens`.
    async fn token(&mut self, slot: usize) -> Flow<TokenLine> {
        let (cluster, position) = (slot / NODES_PER_CLUSTER, slot % NODES_PER_CLUSTER);
        if let Some(unused) = &self.context.token_groups {
            let group = &mut self.token_groups[cluster];
            if group.is_empty() {
                *group = unused.borrow_mut().pop().ok_or(Stop::Skipped)?;
            }
            return Ok(group[position % group.len()].clone());
        }
        let mut population = self.session.scenario.populations[0].clone();
        population.servers_per_cluster = NODES_PER_CLUSTER as u64;
        let suffix = format!("{}{}", self.name, cluster_label(cluster));
        let adapter = self.or_end(Topic::Enrollment, self.session.adapter())?;
        let tokens = adapter
            .make_tokens(&[(&population, position as u64)], &suffix)
            .await;
        Ok(self
            .or_end(Topic::Enrollment, tokens.map_err(untested))?
            .remove(0))
    }

    /// A release that documents and upgrades can name.
    async fn release(&mut self, node: usize, values: &mut Values) -> Flow<String> {
        let releases = &self.context.releases;
        if let Some(release) = releases.get(values.below(releases.len())) {
            return Ok(release.version.to_string());
        }
        self.ensure_enrolled(node).await?;
        Ok(self.world.release.clone())
    }

    /// A portal may reject awkward text, so a rejected call is repeated with plain text.
    pub(super) async fn set_document(&mut self, node: usize, value: u32) -> Flow {
        self.needs(Capability::Document)?;
        let index = self.world.nodes[node].cluster;
        let values = &mut self.values(value);
        let release = self.release(node, values).await?;
        let mut document = values.document(&release);
        let cluster = &self.world.clusters[index];
        let mut subject = "the document".to_owned();
        if let (Some((_, previous)), false) = (cluster.documents.last(), values.one_in(3)) {
            let pointer = values.pick(&field_pointers(previous));
            let (parent, name) = pointer.rsplit_once('/').unwrap_or_default();
            let new = std::mem::replace(&mut document, previous.clone());
            if let Some(Value::Object(fields)) = document.pointer_mut(parent) {
                fields.remove(name);
                fields.extend(
                    new.pointer(&pointer)
                        .map(|it| (name.to_owned(), it.clone())),
                );
            }
            subject = format!("`{}` in the document", pointer[1..].replace('/', "."));
        }
        let (id, label) = (cluster.id.clone(), cluster.label);
        let response = match self
            .call("PUT", &format!("/clusters/{id}/desired"), document.clone())
            .await
        {
            Ok(response) => response,
            Err((400.., reason)) if value != plain(value) => {
                self.results.omissions.push(reason);
                return Box::pin(self.set_document(node, plain(value))).await;
            }
            Err((_, reason)) => return Err(self.end(Topic::Documents, untested(reason))),
        };
        self.describe(format!("set {subject} of cluster {label}{}", values.note()));
        let generation = response["generation"]
            .as_u64()
            .ok_or_else(|| untested("the adapter returned no `generation` for a document"));
        let generation = self.or_end(Topic::Documents, generation)?;
        self.or_end(Topic::Documents, self.oracle.set_document(&id, &document))?;
        let documents = &mut self.world.clusters[index].documents;
        // An unchanged document may keep its generation.
        let lowest = documents
            .last()
            .map_or(1, |(last, it)| last + u64::from(*it != document));
        documents.push((generation, document));
        let expected = format!("a generation of at least {lowest}");
        self.record(
            (generation < lowest)
                .then(|| Topic::Documents.differs(Effect::Diverged, expected, generation)),
        )
    }

    pub(super) async fn queue(&mut self, node: usize, value: u32) -> Flow {
        self.needs(Capability::Operation)?;
        self.ensure_enrolled(node).await?;
        let cluster = self.world.nodes[node].cluster;
        if self.world.nodes[node].is_revoked || self.world.clusters[cluster].is_queue_undefined {
            return Err(Stop::Skipped);
        }
        let values = &mut self.values(value);
        let release = self.release(node, values).await?;
        let name = self.world.nodes[node].origin.token.node_name.clone();
        let mut body = values.operation(name.as_str(), &release, self.session.now());
        // The leader of a cluster from `--tokens` could be a real node.
        let is_for_leader = values.one_in(5) && self.context.token_groups.is_none();
        let target = (!is_for_leader).then_some(node);
        body["target"] = json!(target.map(|_| name));
        let id = self.world.clusters[cluster].id.clone();
        let response = match self
            .call("POST", &format!("/clusters/{id}/operations"), body.clone())
            .await
        {
            Ok(response) => response,
            Err((status, reason)) => {
                self.results.omissions.push(reason);
                return match status {
                    400..500 if value != plain(value) => {
                        Box::pin(self.queue(node, plain(value))).await
                    }
                    400..500 => Err(Stop::Skipped),
                    // It may have been queued.
                    _ => Err(Stop::Ended),
                };
            }
        };
        let portal = OperationId::deserialize(&response["id"])
            .map_err(|_| untested("the adapter returned no valid `id` for an operation"));
        let id = Both {
            portal: self.or_end(Topic::Operations, portal)?,
            model: self.or_end(Topic::Operations, self.oracle.queue(&id, &body))?,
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
        self.describe(format!(
            "queue {subject} for {recipient}{consent}{}",
            values.note()
        ));
        self.record((!is_new).then(|| {
            Topic::Operations.differs(
                Effect::Diverged,
                "a new operation ID",
                "that of an earlier operation",
            )
        }))
    }

    pub(super) async fn revoke(&mut self, node: usize) -> Flow {
        self.needs(Capability::Revoke)?;
        self.ensure_enrolled(node).await?;
        let sender = &self.world.nodes[node];
        let (agent, index) = (sender.agent.clone().ok_or(Stop::Skipped)?, sender.cluster);
        if sender.is_revoked {
            return Err(Stop::Skipped);
        }
        self.describe(format!("revoke {}", self.world.label(node)));
        let called = self
            .call(
                "POST",
                &format!("/agents/{}/revoke", agent.portal),
                Value::Null,
            )
            .await;
        self.or_end(Topic::Revocation, called.map_err(|it| untested(it.1)))?;
        self.or_end(Topic::Revocation, self.oracle.revoke(&agent.model))?;
        self.world.nodes[node].is_revoked = true;
        let is_blocked = self
            .world
            .queue(index)
            .any(|(_, it)| it.target.is_none_or(|it| it == node));
        let cluster = &mut self.world.clusters[index];
        cluster.is_queue_undefined |= is_blocked;
        cluster.leader.take_if(|it| *it == node);
        pause(Duration::from_secs(REVOCATION_SECONDS)).await;
        Ok(())
    }

    pub(super) async fn inspect(&mut self, node: usize, values: &mut Values) -> Flow {
        if values.one_in(3) {
            return self.inspect_report(node).await;
        }
        self.needs(Capability::Operation)?;
        let cluster = self.world.nodes[node].cluster;
        let operations: Vec<_> = self.world.operations_of(cluster).map(|it| it.0).collect();
        let with_events = operations
            .iter()
            .rfind(|it| !self.world.operations[**it].events.is_empty());
        let any = operations.get(values.below(operations.len()));
        let index = *with_events
            .filter(|_| values.one_in(2))
            .or(any)
            .ok_or(Stop::Skipped)?;
        if self.world.clusters[cluster].is_queue_undefined {
            return Err(Stop::Skipped);
        }
        self.describe(format!(
            "read {} through the adapter",
            self.world.operation_label(index)
        ));
        let id = self.world.operations[index].id.clone();
        let expected = self.or_end(Topic::Storage, self.oracle.operation(&id.model))?;
        self.allowing_lag(async |trial| {
            let changed = match trial
                .call("GET", &format!("/operations/{}", id.portal), Value::Null)
                .await
            {
                Ok(stored) => {
                    trial.context.has_operations.set(true);
                    if let Some(field) = ["result", "events"]
                        .into_iter()
                        .find(|it| stored.get(it).is_none() && !expected["result"].is_null())
                    {
                        let reason =
                            format!("the adapter's GET /operations/{{id}} has no `{field}`");
                        trial.results.untested.push((Topic::Storage, reason));
                    }
                    compare::stored_operation(&expected, &stored)
                }
                Err((404, _)) if trial.context.has_operations.get() => {
                    Some("HTTP 404; the portal forgot it".to_owned())
                }
                Err((404, _)) => {
                    trial
                        .results
                        .omissions
                        .push("the adapter's GET /operations/{id} got status 404".to_owned());
                    return Err(Stop::Skipped);
                }
                Err((_, reason)) => return Err(trial.skip(Topic::Storage, reason)),
            };
            trial.count(Topic::Storage);
            let expected = "the operation with its acknowledged events and result";
            Ok(Vec::from_iter(changed.map(|it| {
                Topic::Storage.differs(Effect::Late, expected, it)
            })))
        })
        .await
    }

    async fn inspect_report(&mut self, node: usize) -> Flow {
        let sender = &self.world.nodes[node];
        let agent = sender
            .agent
            .clone()
            .filter(|_| sender.is_report_known && !sender.is_revoked);
        let agent = agent.ok_or(Stop::Skipped)?;
        if self.context.has_reports.get().is_none() {
            let adapter = self.or_end(Topic::Reports, self.session.adapter())?;
            let first = adapter
                .last_reports([&agent.portal].into_iter())
                .await
                .remove(0);
            let first = first.map_err(|error| self.skip(Topic::Reports, error.to_string()))?;
            self.context.has_reports.set(Some(first.is_some()));
        }
        if self.context.has_reports.get() == Some(false) {
            return Err(Stop::Skipped);
        }
        self.describe(format!(
            "read the report of {} through the adapter",
            self.world.label(node)
        ));
        let expected = self.or_end(Topic::Reports, self.oracle.last_report(&agent.model))?;
        self.allowing_lag(async |trial| {
            let stored = trial
                .call("GET", &format!("/agents/{}", agent.portal), Value::Null)
                .await;
            let stored = stored.map_err(|it| trial.skip(Topic::Reports, it.1))?;
            let changed = report_difference(&expected, &stored["last_report"]);
            Ok(Vec::from_iter(changed.map(|it| {
                Topic::Reports.differs(Effect::Late, "the last accepted report", it)
            })))
        })
        .await
    }

    /// Leaves `topic` untested after a failed read, which changes no state.
    fn skip(&mut self, topic: Topic, reason: String) -> Stop {
        self.end(topic, Finding::Untested { reason });
        Stop::Skipped
    }
}
