//! The steps that create, revoke, replace and delete nodes.

use std::time::Duration;

use fleet::content::REVOCATION_SECONDS;
use fleet::plan::population::{artifact_hash, first_release};
use portal_core::control::TokenLine;
use serde_json::{Value, json};

use super::{Flow, Stop, Trial};
use crate::message::Request;
use crate::model::compare::Effect;
use crate::model::plan::SPARE;
use crate::model::step::{Action, NEIGHBOUR, NODES_PER_CLUSTER, cluster_label};
use crate::model::topic::Topic;
use crate::model::values::Values;
use crate::model::world::{Both, Cluster, Node};
use crate::untested;

/// The lifetimes of a token that must be used in time. A slow portal needs a later one.
const LIFETIMES_SECONDS: [u64; 3] = [3, 15, 75];
/// For a portal that rounds times, or whose instances' clocks differ.
const EXPIRY_MARGIN_SECONDS: u64 = 2;

impl Trial<'_> {
    /// The index of the node in this slot. Creates its token at the first use.
    pub(super) async fn node(&mut self, slot: usize) -> Flow<usize> {
        match self.world.slots.get(&slot) {
            Some(index) => Ok(*index),
            None => {
                let token = self.token(slot, None).await?;
                self.add_node(slot, token, None)
            }
        }
    }

    fn add_node(
        &mut self,
        slot: usize,
        token: TokenLine,
        lifetime_seconds: Option<u64>,
    ) -> Flow<usize> {
        if let Some(index) = self
            .world
            .nodes
            .iter()
            .position(|it| it.origin.token == token)
        {
            self.world.slots.insert(slot, index);
            return Ok(index);
        }

        let known = self
            .world
            .clusters
            .iter()
            .position(|it| it.id.portal == token.cluster_id && !it.is_deleted);
        if known.is_none() {
            if !self.claim("cluster", token.cluster_id.as_str()) {
                let reason = "the adapter returned the same cluster for different cluster IDs";
                return Err(self.end(Topic::Enrollment, untested(reason)));
            }
            let model = format!("model-{}", self.world.clusters.len())
                .parse()
                .expect("the ID is valid");
            self.world.clusters.push(Cluster {
                id: Both {
                    portal: token.cluster_id.clone(),
                    model,
                },
                label: cluster_label(slot / NODES_PER_CLUSTER),
                documents: Vec::new(),
                leader: None,
                is_queue_undefined: false,
                is_deleted: false,
            });
        }
        let cluster = known.unwrap_or(self.world.clusters.len() - 1);
        let like = TokenLine {
            cluster_id: self.world.clusters[cluster].id.model.clone(),
            ..token.clone()
        };
        let model_token = self.or_end(
            Topic::Enrollment,
            self.oracle.token_like(&like, lifetime_seconds),
        )?;
        let origin = self.session.node_with(token);
        self.world.slots.insert(slot, self.world.nodes.len());
        self.world.nodes.push(Node {
            slot,
            cluster,
            keys: origin.keys,
            origin,
            model_token,
            agent: None,
            join_tokens: None,
            next_keys: None,
            abandoned_keys: Vec::new(),
            retired_keys: Vec::new(),
            reports: Vec::new(),
            report_sequence: 0,
            is_revoked: false,
            generation: 0,
            is_report_known: false,
            accepted: Vec::new(),
        });
        Ok(self.world.nodes.len() - 1)
    }

    /// Names collide only within a sequence: both clusters have the same node names, and some names
    /// and IDs begin with others.
    async fn token(&mut self, slot: usize, lifetime_seconds: Option<u64>) -> Flow<TokenLine> {
        let cluster = slot / NODES_PER_CLUSTER;
        let position = slot % NODES_PER_CLUSTER;
        if let Some(unused) = &self.context.token_groups {
            let group = &mut self.token_groups[cluster];
            if group.is_empty() {
                *group = unused.borrow_mut().pop().ok_or(Stop::Skipped)?;
            }
            return Ok(group[position % group.len()].clone());
        }
        let suffix = if cluster == 0 { "ba" } else { "b" };
        let was_deleted = cluster > 0 && self.world.clusters.iter().any(|it| it.is_deleted);
        let number = if position == 0 {
            String::new()
        } else {
            (position + 1).to_string()
        };
        let mut body = json!({
            "cluster_id": format!("clu_conformance-{}-{suffix}", self.name),
            "node_name": format!("{}-n{number}", self.name),
            "boot_image_sha256": artifact_hash("image", &first_release()),
        });
        if let Some(seconds) = lifetime_seconds {
            body["expires_in_seconds"] = json!(seconds);
        }
        let adapter = self.or_end(Topic::Enrollment, self.session.adapter())?;
        let _turn = self.session.turn().await;
        match adapter.request_tokens(vec![body]).await {
            Ok(mut tokens) => Ok(tokens.remove(0)),
            // A portal may limit the servers of a cluster, and need not allow a name to be used
            // again.
            Err(error)
                if was_deleted || position > SPARE || self.world.slots.contains_key(&slot) =>
            {
                Err(self.omit(error.to_string()))
            }
            Err(error) => Err(Stop::Untested(error.to_string())),
        }
    }

    pub(super) async fn revoke(&mut self, node: usize) -> Flow {
        self.ensure_enrolled(node).await?;
        let sender = &self.world.nodes[node];
        let agent = sender.agent.clone().ok_or(Stop::Skipped)?;
        let index = sender.cluster;
        let is_repeat = sender.is_revoked;
        self.describe(format!("revoke {}", self.world.label(node)));
        let path = format!("/agents/{}/revoke", agent.portal);
        match self.call("POST", &path, Value::Null).await {
            Ok(_) if is_repeat => return Ok(()),
            Ok(_) => {}
            Err(error) if !error.is_rejection() => return Err(Stop::Untested(error.to_string())),
            Err(_) if is_repeat => return Ok(()),
            Err(error) => return Err(self.skip(Topic::Revocation, error.to_string())),
        }
        self.or_end(Topic::Revocation, self.oracle.revoke(&agent.model))?;
        self.world.nodes[node].is_revoked = true;
        let is_blocked = self
            .world
            .queue(index)
            .any(|(_, it)| it.target == Some(node));
        let cluster = &mut self.world.clusters[index];
        cluster.is_queue_undefined |= is_blocked;
        cluster.leader.take_if(|it| *it == node);
        self.session
            .pause(Duration::from_secs(REVOCATION_SECONDS).min(self.session.max_lag))
            .await;
        Ok(())
    }

    /// The former agent and its token must stay revoked.
    pub(super) async fn replace(&mut self, former: usize, values: &mut Values) -> Flow {
        let Node {
            slot,
            is_revoked: true,
            ..
        } = self.world.nodes[former]
        else {
            return Err(Stop::Skipped);
        };
        let token = self.token(slot, None).await?;
        let node = self.add_node(slot, token, None)?;
        if node == former {
            return Err(self.omit("the adapter returned a used token".to_owned()));
        }
        self.describe(format!("create a new token for {}", self.world.label(node)));
        self.enroll(node, values, None).await?;
        self.sync(former, Action::Sync, values, None).await?;
        self.enroll(former, values, None).await
    }

    /// The lifetime limits only the first use of a token (ENR-10).
    pub(super) async fn expire(&mut self, values: &mut Values) -> Flow {
        let [unused_slot, slot, ..] = self.unused_slots().collect::<Vec<_>>()[..] else {
            return Err(Stop::Skipped);
        };
        self.oracle.now = self.session.now();
        let token = self.token(unused_slot, Some(1)).await?;
        let unused = self.add_node(unused_slot, token, Some(1))?;
        for seconds in LIFETIMES_SECONDS {
            let token = self.token(slot, Some(seconds)).await?;
            let used = self.add_node(slot, token, None)?;
            let request = Request::post("/enroll", self.world.nodes[used].origin.enrollment());
            let response = self.deliver(Topic::Enrollment, || request.clone()).await?;
            if response.code == "token_expired" {
                continue;
            }
            self.enroll(used, values, None).await?;
            self.describe(format!(
                "the tokens of {} and {} expire",
                self.world.label(unused),
                self.world.label(used)
            ));
            self.session
                .pause(Duration::from_secs(seconds + EXPIRY_MARGIN_SECONDS))
                .await;
            self.enroll(unused, values, None).await?;
            return self.enroll(used, values, None).await;
        }
        Err(Stop::Untested(
            "each token expired before its first use".to_owned(),
        ))
    }

    pub(super) async fn delete_neighbour(&mut self) -> Flow {
        let index = self.world.in_slot(NEIGHBOUR).ok_or(Stop::Skipped)?.cluster;
        let id = self.world.clusters[index].id.portal.clone();
        // The adapter may have put both into one cluster.
        let is_shared = self
            .world
            .nodes
            .iter()
            .any(|node| node.cluster == index && node.slot < NEIGHBOUR);
        if is_shared || self.session.existed_before(&id) {
            return Err(Stop::Skipped);
        }

        // A database may use the IDs again at once, in any sequence.
        let nodes = self.world.nodes.iter().filter(|it| it.cluster == index);
        let agents = nodes.filter_map(|it| Some(("agent", it.agent.as_ref()?.portal.to_string())));
        let operations = self
            .world
            .operations_of(index)
            .map(|(_, operation)| ("operation", operation.id.portal.to_string()));
        for claim in agents
            .chain(operations)
            .chain([("cluster", id.to_string())])
        {
            self.context.ids.borrow_mut().remove(&claim);
        }

        match self
            .call("DELETE", &format!("/clusters/{id}"), Value::Null)
            .await
        {
            Ok(_) => self.describe("delete cluster b".to_owned()),
            Err(error) if error.is_rejection() => return Err(self.omit(error.to_string())),
            Err(error) => return Err(Stop::Untested(error.to_string())),
        }
        self.or_end(Topic::Enrollment, self.session.adapter())?
            .clusters()
            .forget(&id);

        self.world.clusters[index].is_deleted = true;
        for node in self.world.nodes.iter_mut().filter(|it| it.cluster == index) {
            node.is_revoked = true;
            self.world.slots.remove(&node.slot);
        }
        self.try_former_nodes().await
    }

    /// The keys and tokens of replaced nodes and of deleted clusters must not work.
    pub(super) async fn try_former_nodes(&mut self) -> Flow {
        for index in 0..self.world.nodes.len() {
            let session = self.session;
            let node = &self.world.nodes[index];
            if !node.is_revoked || self.world.slots.get(&node.slot) == Some(&index) {
                continue;
            }

            let origin = node.origin.clone();
            let keys = node.next_keys.unwrap_or(node.keys);
            let agent = node.agent.clone();
            let expected = format!(
                "HTTP 4xx for the keys and the token of {}",
                self.world.label(index)
            );

            self.allowing_lag(async |trial| {
                let mut found = Vec::new();
                for agent in agent.iter().map(Some).chain([None]) {
                    let build = || match agent {
                        Some(id) => session.sign_as(
                            id.portal.as_str(),
                            keys,
                            Request::post("/sync", origin.report(1, session.now())),
                            0,
                        ),
                        None => Request::post("/enroll", origin.enrollment()),
                    };
                    let response = trial.deliver(Topic::Enrollment, build).await?;
                    if response.rejected().is_err() {
                        found.push(Topic::Enrollment.differs(
                            Effect::Late,
                            &expected,
                            format!("{} for {}", response.summary(), response.request),
                        ));
                    }
                }
                Ok(found)
            })
            .await?;
        }
        Ok(())
    }
}
