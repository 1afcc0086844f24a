//! Enrollments, key rotations, manifest requests and replays.

use std::time::Duration;

use fleet::content::{difference, join_tokens};
use protocol::hash::Sha256Hex;
use protocol::id::AgentId;
use protocol::verified::SignedManifest;
use results::run::Capability;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::requests::Accepted;
use super::{Flow, Stop, Trial};
use crate::message::{Keys, Request};
use crate::model::alteration::{Alteration, Tolerance};
use crate::model::compare::{self, Difference, Effect};
use crate::model::step::Action;
use crate::model::topic::Topic;
use crate::model::values::{LARGE, Values};
use crate::model::world::{Both, SignedRequest};

/// An older request may have expired when its replay arrives.
const REPLAY_AGE_MAX: Duration = Duration::from_secs(45);

impl Trial<'_> {
    pub(super) async fn ensure_enrolled(&mut self, node: usize) -> Flow {
        if self.world.nodes[node].agent.is_none() {
            let mut values = self.values(0);
            self.enroll(node, &mut values, None).await?;
        }
        // Its token may have expired.
        self.world.nodes[node]
            .agent
            .as_ref()
            .map(drop)
            .ok_or(Stop::Skipped)
    }

    /// The keys with which `action` signs, and their description.
    pub(super) fn signer(
        &self,
        node: usize,
        action: Action,
        values: &mut Values,
    ) -> Flow<(Keys, &'static str)> {
        let sender = &self.world.nodes[node];
        match (action, sender.retired_keys.last()) {
            (Action::NewKey, _) => {
                Ok((sender.next_keys.ok_or(Stop::Skipped)?, " with its new key"))
            }
            (Action::RetiredKey, None) => Err(Stop::Skipped),
            (Action::RetiredKey, Some(last)) if values.one_in(2) => {
                Ok((*last, " with its last retired key"))
            }
            (Action::RetiredKey, _) => {
                Ok((values.pick(&sender.retired_keys), " with a retired key"))
            }
            _ => Ok((sender.keys, "")),
        }
    }

    /// Signs a request to one of the endpoints with the new or a retired key.
    pub(super) async fn use_key(
        &mut self,
        node: usize,
        action: Action,
        values: &mut Values,
    ) -> Flow {
        let own = self
            .world
            .operations
            .iter()
            .rposition(|it| it.target == Some(node) && !it.events.is_empty());
        match (values.variant % 5, own) {
            (1, _) if !self.releases.is_empty() => {
                self.fetch_manifest(node, action, values, None).await
            }
            (2, Some(operation)) => {
                let events = self.world.operations[operation].events[..1].to_vec();
                self.send_events(operation, action, &events, values, None)
                    .await
            }
            _ => self.sync(node, action, values, None).await,
        }
    }

    pub(super) async fn enroll(
        &mut self,
        node: usize,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        let sender = &self.world.nodes[node];
        let keys = sender.origin.keys;
        let body = sender.origin.enrollment();
        let mut for_model = body.clone();
        for_model["token"] = json!(sender.model_token.expose());
        for_model["cluster_id"] = json!(self.world.clusters[sender.cluster].id.model);
        let request = Both {
            portal: Request::post("/enroll", &body),
            model: Request::post("/enroll", for_model),
        };
        let specific = self.enrollment_alterations(node, &body, values);
        let again = if sender.agent.is_some() { " again" } else { "" };
        let alteration = self.alteration(node, &request.portal, alteration, values, specific)?;
        self.describe_node(node, &format!("enrolls{again} {}", alteration.description));
        match self
            .request(node, keys, request, &alteration, Topic::Enrollment)
            .await?
        {
            Some(accepted) => self.compare_enrollment(node, accepted),
            None => Ok(()),
        }
    }

    pub(super) async fn reuse_token(&mut self, node: usize, values: &mut Values) -> Flow {
        /// Its position in [`Trial::enrollment_alterations`].
        const OTHER_SIGNING_KEY: u32 = 4;
        self.ensure_enrolled(node).await?;
        self.enroll(node, values, Some(OTHER_SIGNING_KEY)).await
    }

    fn enrollment_alterations(
        &self,
        node: usize,
        body: &Value,
        values: &mut Values,
    ) -> Vec<Option<Alteration>> {
        let set = |description, pointer, value: Value| {
            Alteration::of_field(description, pointer, Some(value))
        };

        let sender = &self.world.nodes[node];
        let token = &sender.origin.token;
        let is_used = sender.agent.is_some();
        let keys = values.keys();
        let others = || self.world.nodes.iter().map(|it| &it.origin.token);
        let cluster = others()
            .map(|it| it.cluster_id.as_str())
            .find(|it| *it != token.cluster_id.as_str());
        let name = others()
            .map(|it| it.node_name.as_str())
            .find(|it| *it != token.node_name.as_str());
        let mismatch = Tolerance::Codes(if is_used {
            &["invalid_token", "token_used"]
        } else {
            &["invalid_token"]
        });
        let unknown_token = json!("conformance-unknown-token");
        let other_cluster = json!(cluster.unwrap_or("conformance-other"));
        let other_name = json!(name.unwrap_or("conformance-other"));
        let other_server = json!(body["server_id"].as_u64().map(|it| it ^ 1));
        let other_image = json!(Sha256Hex::of(b"another image"));

        vec![
            Some(set("with an unknown token", "/token", unknown_token)),
            Some(set("in another cluster", "/cluster_id", other_cluster).allowing(mismatch)),
            Some(set("as another node", "/node_name", other_name).allowing(mismatch)),
            (is_used || token.server_id.is_some()).then(|| {
                set("from another server", "/server_id", other_server)
                    .allowing(Tolerance::Codes(&["server_mismatch"]))
            }),
            if is_used {
                let key = json!(keys.signing().public());
                Some(set("with another signing key", "/signing_key", key))
            } else {
                self.world.other_keys(node).map(|other| {
                    let key = json!(other.signing().public());
                    Alteration {
                        after_signing: |request| request.provokes_conflict = true,
                        ..set("with another agent's signing key", "/signing_key", key)
                    }
                })
            },
            if is_used {
                let key = json!(keys.sealing().public());
                Some(set("with another sealing key", "/sealing_key", key))
            } else {
                token
                    .boot_image_sha256
                    .map(|_| set("with another boot image", "/boot_image_sha256", other_image))
            },
        ]
    }

    fn compare_enrollment(&mut self, node: usize, accepted: Accepted) -> Flow {
        let mut message = accepted.response.json;
        self.session.set_clock(&message);
        let id = |message: &Value| {
            AgentId::deserialize(&message["agent_id"])
                .map_err(|error| Stop::Untested(error.to_string()))
        };
        let agent = Both {
            portal: id(&message)?,
            model: id(&accepted.expected)?,
        };

        let sender = &self.world.nodes[node];
        let (is_right, expected) = match &sender.agent {
            Some(first) => (
                first.portal == agent.portal,
                "the agent_id of the first enrollment",
            ),
            None => (
                self.claim("agent", agent.portal.as_str()),
                "an agent_id of its own",
            ),
        };
        self.session.name_agent(&agent.portal, &sender.origin.token);

        let keys = sender.origin.keys;
        let tokens = join_tokens(&keys.unseal(&mut message.clone()));
        let mut found: Vec<_> = compare::open(keys, &mut message).into_iter().collect();
        if !is_right {
            found.push(enrollment_difference(
                Effect::Diverged,
                expected,
                agent.portal.to_string(),
            ));
        }
        found.extend(self.compare_join_tokens(sender.cluster, tokens));

        // Placeholders and any of the cluster's documents will do.
        let documents: Vec<_> = self.world.clusters[sender.cluster]
            .documents
            .iter()
            .map(|document| &document.body)
            .collect();
        let stray = compare::stray_value(&json!(documents), &message);
        found.extend(stray.map(|received| {
            enrollment_difference(
                Effect::None,
                "only the settings and secrets of the node's cluster",
                received,
            )
        }));

        let sender = &mut self.world.nodes[node];
        sender.agent = Some(agent);
        sender.join_tokens = tokens;
        self.world.release = message["release"].as_str().unwrap_or_default().to_owned();
        self.count(Topic::Sealed);
        self.record(found)
    }

    /// A cluster keeps its join tokens, and does not get those of a deleted one. `tokens` is their
    /// hash.
    fn compare_join_tokens(&self, cluster: usize, tokens: Option<u64>) -> Vec<Difference> {
        let nodes = || self.world.nodes.iter();
        let mut found = Vec::new();

        let mut deleted = nodes()
            .filter(|it| it.cluster != cluster && self.world.clusters[it.cluster].is_deleted);
        let is_shared = self
            .session
            .declarations
            .shared_secret("k3s.token")
            .is_some();
        if tokens.is_some() && !is_shared && deleted.any(|it| it.join_tokens == tokens) {
            found.push(enrollment_difference(
                Effect::None,
                "join tokens of its own cluster",
                "those of a deleted cluster".to_owned(),
            ));
        }

        let first_tokens = nodes()
            .filter(|it| it.cluster == cluster)
            .find_map(|it| it.join_tokens);
        if first_tokens
            .zip(tokens)
            .is_some_and(|(first, now)| first != now)
        {
            found.push(enrollment_difference(
                Effect::None,
                "the join tokens of the cluster's first enrollment",
                "other tokens".to_owned(),
            ));
        }
        found
    }

    pub(super) async fn rotate(
        &mut self,
        node: usize,
        action: Action,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        self.ensure_enrolled(node).await?;
        let sender = &self.world.nodes[node];
        let current = sender.keys;
        let repeat = (action == Action::RotateAgain).then_some(values.variant % 2);
        let (action, signer, old, new) =
            match (repeat, sender.next_keys, sender.retired_keys.last()) {
                (Some(0), Some(next), _) => (
                    "repeats its rotation with the old key",
                    current,
                    current,
                    next,
                ),
                (Some(_), Some(next), _) => {
                    ("repeats its rotation with the new key", next, current, next)
                }
                (Some(_), None, Some(&retired)) => {
                    ("repeats its completed rotation", current, retired, current)
                }
                _ => ("registers new keys", current, current, values.keys()),
            };

        let request = Both::same(Request::rotation(new, new, [old, new]));
        let replaced = |description, new, prover, proven| {
            let body = Request::rotation(new, prover, proven).body;
            Alteration::of(description, move |it| it.body.clone_from(&body))
        };
        let old_prover = replaced("with a proof by the old key", new, old, [old, new]);
        let reversed = replaced(
            "with a proof over the keys in reverse order",
            new,
            new,
            [new, old],
        );
        let other_keys = self.world.other_keys(node);
        let foreign = other_keys.map(|it| replaced("that are another agent's", it, it, [old, it]));
        let specific = vec![Some(old_prover), Some(reversed), foreign];

        let alteration = self.alteration(node, &request.portal, alteration, values, specific)?;
        self.describe_node(node, &format!("{action} {}", alteration.description));

        let Some(accepted) = self
            .request(node, signer, request, &alteration, Topic::Rotation)
            .await?
        else {
            return Ok(());
        };

        let sender = &mut self.world.nodes[node];
        if new != sender.keys {
            let replaced = sender.next_keys.replace(new);
            sender
                .abandoned_keys
                .extend(replaced.filter(|it| *it != new));
        }
        let changed = difference(&accepted.expected, &accepted.response.json);
        self.record(
            changed.map(|it| Topic::Rotation.differs(Effect::None, "the ID of the new key", it)),
        )
    }

    pub(super) async fn fetch_manifest(
        &mut self,
        node: usize,
        action: Action,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        self.ensure_enrolled(node).await?;
        let (keys, signer) = self.signer(node, action, values)?;
        // Whether a rejected request counts as the first use of a key is open.
        let choices = self.releases.len() + usize::from(action == Action::Manifest);
        let release = self
            .releases
            .get(values.variant as usize % choices)
            .cloned();
        let release = release.as_ref();
        let version = release.map_or("1999.1.1", |it| it.version.as_str());
        let request = Both::same(Request::get(&format!("/releases/{version}/manifest")));

        let alteration = self.alteration(node, &request.portal, alteration, values, Vec::new())?;
        let manner = &alteration.description;
        self.describe_node(node, &format!("fetches release {version}{signer} {manner}"));

        let accepted = self
            .request(node, keys, request, &alteration, Topic::Releases)
            .await?;
        let (Some(accepted), Some(release), Ok(())) = (
            accepted,
            release,
            self.session.needs(Capability::ReleaseKey),
        ) else {
            return Ok(());
        };

        let signed: SignedManifest =
            protocol::json::parse(&accepted.response.raw.body).map_err(|_| Stop::Skipped)?;
        let keys = &self.session.release_keys;
        let is_known = |id: &String| keys.ids().any(|it| it.to_string() == *id);
        let changed = match keys.verify(&signed, &release.version) {
            Err(error) => Some(error.to_string()),
            Ok(_)
                if !signed
                    .signatures
                    .iter()
                    .any(|it| it.keyid.as_ref().is_none_or(is_known)) =>
            {
                Some("no keyid is that of a release key".to_owned())
            }
            Ok(manifest) => difference(&json!(release), &json!(*manifest)),
        };
        let expected = format!(
            "release {version} as published, signed with --release-key; remove any other release of that version"
        );
        self.record(changed.map(|it| Topic::Releases.differs(Effect::None, expected, it)))
    }

    /// Replays the node's last request, and an earlier one.
    pub(super) async fn replay(&mut self, node: usize, values: &Values) -> Flow {
        self.replay_one(node, 0).await?;
        match values.variant {
            0 => Ok(()),
            LARGE => {
                self.replay_one(node, self.world.nodes[node].accepted.len())
                    .await
            }
            variant => self.replay_one(node, 1 + variant as usize % 5).await,
        }
    }

    /// `age` is the number of later requests.
    async fn replay_one(&mut self, node: usize, age: usize) -> Flow {
        let accepted = &self.world.nodes[node].accepted;
        let valid = accepted
            .iter()
            .rev()
            .take(age + 1)
            .rfind(|it| it.signed_at.elapsed() < REPLAY_AGE_MAX);
        let SignedRequest { signed_at, request } =
            valid.or(accepted.last()).cloned().ok_or(Stop::Skipped)?;
        let endpoint = request.portal.path.rsplit('/').next().unwrap_or_default();
        self.describe_node(node, &format!("replays an accepted `{endpoint}` request"));
        let topic = self.topic(node, true, Topic::Requests);
        self.oracle.now = self.session.now();
        let response = self.deliver(topic, || request.portal.clone()).await?;
        let mut alteration = Alteration::none();
        if signed_at.elapsed() > REPLAY_AGE_MAX {
            alteration.tolerance = Tolerance::AnyRejection;
        }
        let expected = self.oracle.respond(&request.model);
        self.compare(topic, &expected, &response, &alteration)
            .map(drop)
    }
}

fn enrollment_difference(effect: Effect, expected: &str, received: String) -> Difference {
    Topic::Enrollment
        .differs(effect, expected, received)
        .of_kind(expected)
}
