//! A sync, and the comparison of its document and operation.

use serde_json::{Value, json};

use super::requests::Accepted;
use super::{Flow, Stop, Trial};
use crate::conformance::message::{Keys, Request};
use crate::conformance::model::compare::{self, Difference, Effect};
use crate::conformance::model::topic::Topic;
use crate::conformance::model::values::Values;
use crate::conformance::model::world::Both;

impl Trial<'_> {
    pub(super) async fn sync(
        &mut self,
        node: usize,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        self.ensure_enrolled(node).await?;
        let sender = &self.world.nodes[node];
        let cluster = sender.cluster;
        // Whether a rejected request counts as the first use of a key is open.
        let choice = if alteration.is_some() {
            5
        } else {
            values.below(6)
        };
        let (keys, signer) = match (choice, sender.next_keys, sender.retired_keys) {
            (0..3, Some(next), _) => (next, " with its new key"),
            (3, _, Some(retired)) => (retired, " with its retired key"),
            _ => (sender.keys, ""),
        };
        // The target of an operation that has none is certain only while one node leads.
        let is_leader_fixed = self.world.queue(cluster).any(|(_, it)| it.target.is_none());
        let takes_over = values.one_in(6) && !is_leader_fixed;
        let leads = takes_over
            || self.world.clusters[cluster]
                .leader
                .is_none_or(|it| it == node);
        let applied = if values.one_in(4) {
            sender.generation
        } else {
            0
        };
        let mut report = sender.origin.report(0, self.session.now());
        report["leader"] = json!(leads);
        report["document"]["applied_generation"] = json!(applied);
        report["document"]["seen_generation"] = json!(applied);
        values.vary_report(&mut report);
        let alteration = self.alteration(
            node,
            &Request::post("/sync", &report),
            (alteration, values),
            Vec::new(),
        )?;
        let role = if leads { " as leader" } else { "" };
        let manner = format!("{signer} {}", alteration.description);
        self.describe(format!(
            "{} syncs{role}{}{}",
            self.world.label(node),
            manner.trim_end(),
            values.note()
        ));

        self.allowing_lag(async |trial| {
            trial.serial += 1;
            report["sequence"] = json!(trial.serial);
            let request = Both::same(Request::post("/sync", &report));
            let Some(accepted) = trial
                .request((node, keys), request, &alteration, Topic::Reports)
                .await?
            else {
                return Ok(Vec::new());
            };
            if leads {
                trial.world.clusters[cluster].leader = Some(node);
            }
            let mut found = trial.compare_document((node, keys), applied, &accepted);
            found.extend(trial.compare_offer((node, keys), &accepted)?);
            if trial.world.nodes[node].next_keys.is_some() {
                // The public description does not say which pair applies during a rotation.
                let is_other_key = |it: &&mut Difference| {
                    it.topic == Topic::Sealed
                        && compare::secret_in_clear(&accepted.response.json).is_none()
                };
                found
                    .iter_mut()
                    .filter(is_other_key)
                    .for_each(|it| it.topic = Topic::Rotation);
            }
            Ok(found)
        })
        .await
    }

    /// `applied` is the generation in the report.
    fn compare_document(
        &mut self,
        (node, keys): (usize, Keys),
        applied: u64,
        accepted: &Accepted,
    ) -> Vec<Difference> {
        let received = &accepted.response.json["desired"];
        let (cluster, seen) = (
            self.world.nodes[node].cluster,
            self.world.nodes[node].generation,
        );
        let documents = &self.world.clusters[cluster].documents;
        let Some(&(current, _)) = documents.last() else {
            // The portal may have a document of its own.
            let own = (!received.is_null()).then(|| compare::document(keys, None, None, received));
            return Vec::from_iter(own.flatten());
        };
        let differs = |effect, received: String| {
            Topic::Documents.differs(effect, format!("generation {current}"), received)
        };
        if received.is_null() {
            return Vec::from_iter(
                (applied != current).then(|| differs(Effect::Late, "no document".to_owned())),
            );
        }
        let generation = received["generation"].as_u64().unwrap_or(current);
        let position = documents.iter().rposition(|it| it.0 == generation);
        let mut latest = accepted.expected["desired"].clone();
        keys.unseal(&mut latest);
        latest["generation"] = json!(current);
        let expected = if generation == current {
            Some(&latest)
        } else {
            position.map(|it| &documents[it].1)
        };
        let earlier = position.and_then(|it| documents.get(it.checked_sub(1)?));
        let mut found = Vec::new();
        if generation < seen {
            let received = format!("generation {generation} after generation {seen}");
            found.push(differs(Effect::None, received));
        } else if generation != current {
            let effect = if generation < current {
                Effect::Late
            } else {
                Effect::None
            };
            found.push(differs(effect, format!("generation {generation}")));
        }
        if expected.is_some() {
            found.extend(compare::document(
                keys,
                earlier.map(|it| &it.1),
                expected,
                received,
            ));
        }
        self.world.nodes[node].generation = seen.max(generation.min(current));
        self.count(Topic::Documents);
        self.count(Topic::Sealed);
        found
    }

    fn compare_offer(
        &mut self,
        (node, keys): (usize, Keys),
        accepted: &Accepted,
    ) -> Flow<Vec<Difference>> {
        let cluster = self.world.nodes[node].cluster;
        if self.world.clusters[cluster].is_queue_undefined {
            return Ok(Vec::new());
        }
        let (offer, model_offer) = (
            &accepted.response.json["operation"],
            &accepted.expected["operation"],
        );
        let operations = || self.world.operations.iter();
        let due = operations().position(|it| model_offer["id"] == it.id.model.as_str());
        let offered = operations().position(|it| offer["id"] == it.id.portal.as_str());
        let running = self
            .world
            .queue(cluster)
            .find(|(_, it)| it.is_offered)
            .map(|it| it.0);
        let waiting = self.world.queue(cluster).count();
        if running.is_some() && waiting > 1 {
            self.count(Topic::Serial);
        }
        if waiting > 0 {
            self.count(Topic::Operations);
        }
        let label = |it: usize| self.world.operation_label(it);
        let expected = due.map_or("no operation".to_owned(), |it| {
            format!("{}, the cluster's oldest unfinished one", label(it))
        });
        let differs = |effect, received: String| {
            Ok(vec![Topic::Operations.differs(effect, &expected, received)])
        };
        match (offered, running) {
            (None, _) if offer.is_null() && due.is_none() => Ok(Vec::new()),
            (None, _) if offer.is_null() => differs(Effect::Late, "no operation".to_owned()),
            (None, _) if self.is_generated(offer, model_offer, keys) => differs(
                Effect::Diverged,
                "an operation of another cluster, or one under another ID".to_owned(),
            ),
            (None, _) => {
                self.results
                    .omissions
                    .push("the portal offered an operation of its own".to_owned());
                Err(Stop::Ended)
            }
            (Some(offered), _) if due == Some(offered) => {
                let operation = &mut self.world.operations[offered];
                (operation.is_offered, operation.target) = (true, Some(node));
                self.count(Topic::Consent);
                Ok(compare::offer(keys, model_offer, offer))
            }
            (Some(offered), _) if self.world.operations[offered].cluster != cluster => differs(
                Effect::Diverged,
                format!("{} of another cluster", label(offered)),
            ),
            (Some(offered), _) if self.world.operations[offered].is_finished() => {
                differs(Effect::Late, format!("{}, which has ended", label(offered)))
            }
            (Some(offered), Some(running)) if offered != running => {
                Ok(vec![Topic::Serial.differs(
                    Effect::Diverged,
                    format!("no other operation until {} has ended", label(running)),
                    label(offered),
                )])
            }
            (Some(offered), _) => {
                let is_next = self
                    .world
                    .queue(cluster)
                    .next()
                    .is_some_and(|it| it.0 == offered);
                let cause = if is_next {
                    "which is for another node"
                } else {
                    "out of order"
                };
                differs(Effect::Diverged, format!("{}, {cause}", label(offered)))
            }
        }
    }

    /// Whether an offer with an unknown ID is one that a sequence queued, in this check or an earlier one.
    fn is_generated(&self, offer: &Value, model_offer: &Value, keys: Keys) -> bool {
        let id = offer["id"].as_str().unwrap_or_default().to_owned();
        self.context.ids.borrow().contains(&("operation", id))
            || compare::stray_value(&Value::Null, offer).is_some()
            || (!model_offer.is_null() && compare::offer(keys, model_offer, offer).is_empty())
    }
}
