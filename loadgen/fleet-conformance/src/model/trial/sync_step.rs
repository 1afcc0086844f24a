//! A sync, and the comparison of its document and operation.

use serde_json::{Value, json};

use super::requests::Accepted;
use super::{Flow, Stop, Trial};
use crate::message::{Keys, Request};
use crate::model::compare::{self, Difference, Effect};
use crate::model::step::Action;
use crate::model::topic::Topic;
use crate::model::values::Values;
use crate::model::world::Both;

impl Trial<'_> {
    pub(super) async fn sync(
        &mut self,
        node: usize,
        action: Action,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        self.ensure_enrolled(node).await?;
        let sender = &self.world.nodes[node];
        let cluster = sender.cluster;
        let (keys, signer) = self.signer(node, action, values)?;
        let leads = action == Action::Lead
            || self.world.clusters[cluster]
                .leader
                .is_none_or(|it| it == node);
        let applied = if values.one_in(2) {
            sender.generation
        } else {
            0
        };
        let mut report = sender.origin.report(0, self.session.now());
        report["leader"] = json!(leads);
        values.vary_report(&mut report);
        // A report may be unchanged, or return to the one before.
        if let Some(earlier) = sender.reports.iter().rev().take(2).nth(values.below(8))
            && earlier["leader"] == leads
            && values.note().is_empty()
        {
            report.clone_from(earlier);
        }
        let running = self
            .world
            .queue(cluster)
            .find(|(_, it)| it.is_offered && it.target == Some(node));
        // Only the final event ends an operation, whatever a report says.
        let state = values.pick(&[
            None,
            Some("running"),
            Some("running"),
            Some("succeeded"),
            Some("failed"),
        ]);
        report["operation"] = json!(running.zip(state).map(|((_, it), state)| {
            json!({"id": it.id.portal, "kind": it.body["kind"], "step": null, "state": state})
        }));
        report["document"]["applied_generation"] = json!(applied);
        report["document"]["seen_generation"] = json!(applied);
        if action == Action::Reboot {
            self.world.nodes[node].report_sequence = 0;
            self.describe_node(node, "restarts");
        }
        let alteration = self.alteration(
            node,
            &Request::post("/sync", &report),
            alteration,
            values,
            Vec::new(),
        )?;
        let role = if leads { " as leader" } else { "" };
        let manner = format!("{signer} {}", alteration.description);
        let description = format!("syncs{role}{}{}", manner.trim_end(), values.note());
        self.describe_node(node, &description);

        let mut is_first = true;
        self.allowing_lag(async |trial| {
            trial.world.nodes[node].report_sequence += 1;
            report["sequence"] = json!(trial.world.nodes[node].report_sequence);
            let request = Both::same(Request::post("/sync", &report));
            let Some(accepted) = trial
                .request(node, keys, request, &alteration, Topic::Reports)
                .await?
            else {
                return Ok(Vec::new());
            };
            if std::mem::take(&mut is_first) {
                trial.world.nodes[node].reports.push(report.clone());
            }
            if leads {
                trial.world.clusters[cluster].leader = Some(node);
            }
            let mut found = trial.compare_document(node, keys, applied, &accepted);
            found.extend(trial.compare_offer(node, keys, &accepted)?);
            if trial.world.nodes[node].next_keys.is_some() {
                // The public description does not say which pair applies during a rotation.
                let is_other_key = |difference: &&mut Difference| {
                    difference.topic == Topic::Sealed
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
        node: usize,
        keys: Keys,
        applied: u64,
        accepted: &Accepted,
    ) -> Vec<Difference> {
        let received = &accepted.response.json["desired"];
        let cluster = self.world.nodes[node].cluster;
        let seen = self.world.nodes[node].generation;
        let documents = &self.world.clusters[cluster].documents;
        let Some(current) = documents.last().map(|document| document.generation) else {
            // The portal may have a document of its own.
            let own = (!received.is_null()).then(|| compare::document(keys, None, None, received));
            return own.unwrap_or_default();
        };
        let differs = |effect, received: String| {
            Topic::Documents.differs(effect, format!("generation {current}"), received)
        };
        if received.is_null() {
            if applied == current {
                return Vec::new();
            }
            return vec![differs(Effect::Late, "no document".to_owned())];
        }

        let generation = received["generation"].as_u64().unwrap_or(current);
        let position = documents.iter().rposition(|it| it.generation == generation);
        let mut latest = accepted.expected["desired"].clone();
        keys.unseal(&mut latest);
        latest["generation"] = json!(current);
        let expected = if generation == current {
            Some(&latest)
        } else {
            position.map(|it| &documents[it].body)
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
                earlier.map(|document| &document.body),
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
        node: usize,
        keys: Keys,
        accepted: &Accepted,
    ) -> Flow<Vec<Difference>> {
        let cluster = self.world.nodes[node].cluster;
        let offer = &accepted.response.json["operation"];
        let model_offer = &accepted.expected["operation"];
        let operations = || self.world.operations.iter();
        let due = operations().position(|it| model_offer["id"] == it.id.model.as_str());
        let offered = operations().rposition(|it| offer["id"] == it.id.portal.as_str());

        if self.world.clusters[cluster].is_queue_undefined {
            return Ok(self.foreign_offer(node, offered).into_iter().collect());
        }

        let running = self
            .world
            .queue(cluster)
            .find(|(_, it)| it.is_offered)
            .map(|(index, _)| index);
        let waiting = self.world.queue(cluster).count();
        if running.is_some() && waiting > 1 {
            self.count(Topic::Serial);
        }
        if waiting > 0 {
            self.count(Topic::Operations);
        }

        let expected = due.map_or("no operation".to_owned(), |it| {
            let label = self.world.operation_label(it);
            format!("{label}, the cluster's oldest unfinished one")
        });
        let differs = |effect, received: String| {
            Ok(vec![Topic::Operations.differs(effect, &expected, received)])
        };
        match offered {
            None if offer.is_null() && due.is_none() => Ok(Vec::new()),
            None if offer.is_null() => differs(Effect::Late, "no operation".to_owned()),
            None if self.is_generated(offer, model_offer, keys) => differs(
                Effect::Diverged,
                "an operation of another cluster, or one under another ID".to_owned(),
            ),
            None => {
                let reason = "the portal offered an operation of its own";
                self.omit(reason.to_owned());
                Err(Stop::Diverged(reason.to_owned()))
            }
            Some(offered) if due == Some(offered) => {
                let operation = &mut self.world.operations[offered];
                operation.is_offered = true;
                operation.target = Some(node);
                self.count(Topic::Consent);
                Ok(compare::offer(keys, model_offer, offer))
            }
            Some(offered) => Ok(vec![self.wrong_offer(cluster, offered, running, &expected)]),
        }
    }

    /// The only wrong offer while a queue is undefined. The portal may wait, or drop the revoked
    /// node's operations. It may not give them to another node.
    fn foreign_offer(&self, node: usize, offered: Option<usize>) -> Option<Difference> {
        let is_foreign = |it: &usize| self.world.is_for_other(&self.world.operations[*it], node);
        let foreign = offered.filter(is_foreign)?;
        let received = format!(
            "{}, which is for another node",
            self.world.operation_label(foreign)
        );
        Some(Topic::Operations.differs(
            Effect::Diverged,
            "no operation with another target",
            received,
        ))
    }

    /// Explains why the operation `offered` is not the `expected` one.
    fn wrong_offer(
        &self,
        cluster: usize,
        offered: usize,
        running: Option<usize>,
        expected: &str,
    ) -> Difference {
        let operation = &self.world.operations[offered];
        let label = self.world.operation_label(offered);
        let differs =
            |effect, received: String| Topic::Operations.differs(effect, expected, received);

        if operation.cluster != cluster {
            let is_deleted = self.world.clusters[operation.cluster].is_deleted;
            let owner = if is_deleted { "a deleted" } else { "another" };
            return differs(Effect::Diverged, format!("{label} of {owner} cluster"));
        }
        if operation.is_finished() {
            return differs(Effect::Late, format!("{label}, which has ended"));
        }
        if let Some(running) = running.filter(|it| *it != offered) {
            let running = self.world.operation_label(running);
            let expected = format!("no other operation until {running} has ended");
            return Topic::Serial.differs(Effect::Diverged, expected, label);
        }

        let is_next = self
            .world
            .queue(cluster)
            .next()
            .is_some_and(|(index, _)| index == offered);
        let cause = if is_next {
            "which is for another node"
        } else {
            "out of order"
        };
        differs(Effect::Diverged, format!("{label}, {cause}"))
    }

    /// Whether an offer with an unknown ID is one that a sequence queued, in this check or an
    /// earlier one.
    fn is_generated(&self, offer: &Value, model_offer: &Value, keys: Keys) -> bool {
        let id = offer["id"].as_str().unwrap_or_default().to_owned();
        self.context.ids.borrow().contains(&("operation", id))
            || compare::stray_value(&Value::Null, offer).is_some()
            || (!model_offer.is_null() && compare::offer(keys, model_offer, offer).is_empty())
    }
}
