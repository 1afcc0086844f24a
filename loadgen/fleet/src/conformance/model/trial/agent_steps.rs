//! Enrollments, key rotations, manifest requests and replays.

use std::time::Duration;

use protocol::hash::Sha256Hex;
use protocol::id::AgentId;
use protocol::sign::rotation_proof_bytes;
use protocol::verified::SignedManifest;
use record::timeline::Capability;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::requests::Accepted;
use super::{Flow, Stop, Trial};
use crate::conformance::message::{Keys, Request};
use crate::conformance::model::alteration::{Alteration, Tolerance};
use crate::conformance::model::compare::{self, Effect};
use crate::conformance::model::topic::Topic;
use crate::conformance::model::values::Values;
use crate::conformance::model::world::Both;
use crate::content::{difference, join_tokens};

/// A replay must arrive while its timestamp is valid.
const REPLAY_AGE_MAX: Duration = Duration::from_secs(20);

impl Trial<'_> {
    pub(super) async fn ensure_enrolled(&mut self, node: usize) -> Flow {
        if self.world.nodes[node].agent.is_none() {
            let mut values = self.values(0);
            self.enroll(node, &mut values, None).await?;
        }
        Ok(())
    }

    pub(super) async fn enroll(
        &mut self,
        node: usize,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        let sender = &self.world.nodes[node];
        let (keys, body) = (sender.origin.keys, sender.origin.enrollment());
        let request = sender.tokens.map(|token| {
            let mut body = body.clone();
            body["token"] = json!(token.expose());
            Request::post("/enroll", body)
        });
        let specific = self.enrollment_alterations(node, &body, values);
        let again = if sender.agent.is_some() { " again" } else { "" };
        let alteration = self.alteration(node, &request.portal, (alteration, values), specific)?;
        self.describe(format!(
            "{} enrolls{again} {}",
            self.world.label(node),
            alteration.description
        ));
        match self
            .request((node, keys), request, &alteration, Topic::Enrollment)
            .await?
        {
            Some(accepted) => self.compare_enrollment(node, accepted),
            None => Ok(()),
        }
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
        let (token, is_used, keys) = (&sender.origin.token, sender.agent.is_some(), values.keys());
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
        let other_server = json!(body["server_id"].as_u64().map(|it| it ^ 1));
        let other_image = json!(Sha256Hex::of(b"another image"));
        vec![
            Some(set(
                "with an unknown token",
                "/token",
                json!("conformance-unknown-token"),
            )),
            Some(
                set(
                    "in another cluster",
                    "/cluster_id",
                    json!(cluster.unwrap_or("conformance-other")),
                )
                .allowing(mismatch),
            ),
            Some(
                set(
                    "as another node",
                    "/node_name",
                    json!(name.unwrap_or("conformance-other")),
                )
                .allowing(mismatch),
            ),
            (is_used || token.server_id.is_some()).then(|| {
                set("from another server", "/server_id", other_server)
                    .allowing(Tolerance::Codes(&["server_mismatch"]))
            }),
            match is_used {
                true => Some(set(
                    "with another signing key",
                    "/signing_key",
                    json!(keys.signing().public()),
                )),
                false => (self.world.other_keys(node)).map(|it| {
                    let key = json!(it.signing().public());
                    Alteration {
                        after_signing: |it| it.provokes_conflict = true,
                        ..set("with another agent's signing key", "/signing_key", key)
                    }
                }),
            },
            match is_used {
                true => Some(set(
                    "with another sealing key",
                    "/sealing_key",
                    json!(keys.sealing().public()),
                )),
                false => (token.boot_image_sha256)
                    .map(|_| set("with another boot image", "/boot_image_sha256", other_image)),
            },
        ]
    }

    fn compare_enrollment(&mut self, node: usize, accepted: Accepted) -> Flow {
        let differs = |effect, expected, received: String| {
            Topic::Enrollment.differs(effect, expected, received)
        };
        let mut message = accepted.response.json;
        self.session.set_clock(&message);
        let id =
            |message: &Value| AgentId::deserialize(&message["agent_id"]).map_err(|_| Stop::Ended);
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
        let mut found = Vec::from_iter(compare::open(keys, &mut message));
        if !is_right {
            found.push(differs(
                Effect::Diverged,
                expected,
                agent.portal.to_string(),
            ));
        }
        if sender
            .join_tokens
            .zip(tokens)
            .is_some_and(|(first, now)| first != now)
        {
            found.push(differs(
                Effect::None,
                "the join tokens of the first enrollment",
                "other tokens".to_owned(),
            ));
        }
        // Placeholders and any of the cluster's documents will do.
        let documents = self.world.clusters[sender.cluster]
            .documents
            .iter()
            .map(|it| &it.1);
        let stray = compare::stray_value(&json!(Vec::from_iter(documents)), &message);
        found.extend(stray.map(|it| {
            differs(
                Effect::None,
                "only the settings and secrets of the node's cluster",
                it,
            )
        }));
        let sender = &mut self.world.nodes[node];
        (sender.agent, sender.join_tokens) = (Some(agent), tokens);
        self.world.release = message["release"].as_str().unwrap_or_default().to_owned();
        self.count(Topic::Sealed);
        self.record(found)
    }

    pub(super) async fn rotate(
        &mut self,
        node: usize,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        self.ensure_enrolled(node).await?;
        let sender = &self.world.nodes[node];
        let current = sender.keys;
        let repeat = if alteration.is_some() {
            3
        } else {
            values.below(4)
        };
        let (action, signer, old, new) = match (repeat, sender.next_keys, sender.retired_keys) {
            (0, Some(next), _) => (
                "repeats its rotation with the old key",
                current,
                current,
                next,
            ),
            (1, Some(next), _) => ("repeats its rotation with the new key", next, current, next),
            (0, None, Some(retired)) => {
                ("repeats its completed rotation", current, retired, current)
            }
            _ => ("registers new keys", current, current, values.keys()),
        };
        let request = rotation(new, new, [old, new]);
        let replaced = |description, request: Request| {
            Some(Alteration::of(description, move |it| {
                it.body.clone_from(&request.body);
            }))
        };
        let specific = vec![
            replaced(
                "with a proof by the old key",
                rotation(new, old, [old, new]),
            ),
            replaced(
                "with a proof over the keys in reverse order",
                rotation(new, new, [new, old]),
            ),
            (self.world.other_keys(node))
                .and_then(|it| replaced("that are another agent's", rotation(it, it, [old, it]))),
        ];
        let alteration = self.alteration(node, &request, (alteration, values), specific)?;
        self.describe(format!(
            "{} {action} {}",
            self.world.label(node),
            alteration.description
        ));
        let Some(accepted) = self
            .request(
                (node, signer),
                Both::same(request),
                &alteration,
                Topic::Rotation,
            )
            .await?
        else {
            return Ok(());
        };
        let sender = &mut self.world.nodes[node];
        if new != sender.keys {
            sender.next_keys = Some(new);
        }
        let changed = difference(&accepted.expected, &accepted.response.json);
        self.record(
            changed.map(|it| Topic::Rotation.differs(Effect::None, "the ID of the new key", it)),
        )
    }

    pub(super) async fn fetch_manifest(
        &mut self,
        node: usize,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        self.ensure_enrolled(node).await?;
        let release = self
            .context
            .releases
            .get(values.below(self.context.releases.len() + 1));
        let version = release.map_or("1999.1.1", |it| it.version.as_str());
        let request = Request::get(&format!("/releases/{version}/manifest"));
        let alteration = self.alteration(node, &request, (alteration, values), Vec::new())?;
        self.describe(format!(
            "{} fetches release {version} {}",
            self.world.label(node),
            alteration.description
        ));
        let sender = (node, self.world.nodes[node].keys);
        let accepted = self
            .request(sender, Both::same(request), &alteration, Topic::Releases)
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

    pub(super) async fn replay(&mut self, node: usize, values: &mut Values) -> Flow {
        let sender = &mut self.world.nodes[node];
        sender
            .accepted
            .retain(|(at, _)| at.elapsed() < REPLAY_AGE_MAX);
        let choice = sender.accepted.get(values.below(sender.accepted.len()));
        let (signed_at, request) = choice.cloned().ok_or(Stop::Skipped)?;
        let endpoint = request.portal.path.rsplit('/').next().unwrap_or_default();
        self.describe(format!(
            "{} replays an accepted `{endpoint}` request",
            self.world.label(node)
        ));
        let topic = self.topic(node, true, Topic::Requests);
        self.oracle.now = self.session.now();
        let delivered = self
            .session
            .deliver(&mut self.channel, || request.portal.clone())
            .await;
        let response = delivered
            .map_err(|finding| self.end(topic, finding))?
            .response;
        if response.code == "clock_skew" && signed_at.elapsed() > REPLAY_AGE_MAX {
            return Err(Stop::Skipped);
        }
        let expected = self.oracle.respond(&request.model);
        self.compare(topic, &expected, &response, Tolerance::None)
            .map(drop)
    }
}

/// A request to register `new`, with a proof by `prover` over the two signing keys.
fn rotation(new: Keys, prover: Keys, proven: [Keys; 2]) -> Request {
    let [first, second] = proven.map(|it| it.signing().public());
    let proof = prover
        .signing()
        .sign(&rotation_proof_bytes(&first, &second));
    Request::post(
        "/rotate-key",
        json!({"signing_key": new.signing().public(), "sealing_key": new.sealing().public(), "proof": proof}),
    )
}
