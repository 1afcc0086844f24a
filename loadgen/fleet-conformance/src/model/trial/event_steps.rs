//! The events of operations.

use fleet::content::difference;
use protocol::limits::EVENTS_PER_CALL_MAX;
use protocol::pbx::operation::OperationKind;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Flow, Stop, Trial};
use crate::message::Request;
use crate::model::alteration::Alteration;
use crate::model::compare::Effect;
use crate::model::step::Action;
use crate::model::topic::Topic;
use crate::model::values::{LARGE, Values};
use crate::model::world::Both;

/// Which of a cluster's operations with events gets some of them again.
#[derive(Clone, Copy)]
enum Resent {
    Last,
    Previous,
    First,
}

impl Resent {
    /// The two latest operations are each chosen twice as often as the first.
    const WEIGHTED: [Self; 5] = [
        Self::Last,
        Self::Previous,
        Self::Last,
        Self::Previous,
        Self::First,
    ];

    fn of_variant(variant: u32) -> Self {
        Self::WEIGHTED[variant as usize % Self::WEIGHTED.len()]
    }
}

impl Trial<'_> {
    /// The first unfinished operation of the node's cluster, after its target has received it.
    async fn running_operation(&mut self, node: usize) -> Flow<usize> {
        let index = self.world.nodes[node].cluster;
        let cluster = &self.world.clusters[index];
        let first = self.world.queue(index).next().filter(|(_, operation)| {
            !cluster.is_queue_undefined
                || (operation.is_offered
                    && operation
                        .target
                        .is_some_and(|target| self.world.nodes[target].is_revoked))
        });
        let (operation, first) = first.ok_or(Stop::Skipped)?;
        if !first.is_offered {
            let target = first.target.or(cluster.leader).unwrap_or(node);
            let mut values = self.values(0);
            self.sync(target, Action::Sync, &mut values, None).await?;
        }
        if self.world.operations[operation].is_offered {
            Ok(operation)
        } else {
            Err(Stop::Skipped)
        }
    }

    /// New events of steps, which continue the acknowledged ones.
    fn step_events(&self, operation: usize, count: usize, values: &mut Values) -> Vec<Value> {
        let operation = &self.world.operations[operation];
        let Ok(kind) = OperationKind::deserialize(&operation.body["kind"]) else {
            return Vec::new();
        };
        let sequences = (operation.events.len() + 1..).take(count);
        sequences
            .filter_map(|it| values.step_event(&kind, it, self.session.now()))
            .collect()
    }

    pub(super) async fn report_progress(
        &mut self,
        node: usize,
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        let operation = self.running_operation(node).await?;
        let count = match values.variant {
            LARGE => EVENTS_PER_CALL_MAX,
            variant => 1 + variant as usize % 3,
        };
        let mut events = self.step_events(operation, count, values);
        if count < EVENTS_PER_CALL_MAX {
            self.add_overlap(operation, &mut events, values);
        }
        self.send_events(operation, Action::Progress, &events, values, alteration)
            .await
    }

    /// After a lost response, a request begins with events that the portal already has.
    fn add_overlap(&self, operation: usize, events: &mut Vec<Value>, values: &mut Values) {
        let earlier = &self.world.operations[operation].events;
        let first = earlier
            .len()
            .saturating_sub(values.pick(&[0, 0, 0, 0, 1, 2]));
        events.splice(..0, earlier[first..].iter().cloned());
    }

    /// A portal may keep an event that comes after a gap, so the gap is closed with the same event.
    pub(super) async fn leave_gap(&mut self, node: usize, values: &mut Values) -> Flow {
        let index = self.running_operation(node).await?;
        let mut events = self.step_events(index, 2 + values.below(2), values);
        let operation = &self.world.operations[index];
        let target = operation.target.unwrap_or(node);
        let is_final = values.variant % 2 == 1;
        if is_final {
            let sequence = operation.events.len() + events.len() + 1;
            events.push(values.final_event(
                &operation.body,
                "succeeded",
                sequence,
                self.session.now(),
            ));
        }
        let last = events.last().cloned().ok_or(Stop::Skipped)?;
        self.send_events(index, Action::Gap, &[last], values, None)
            .await?;
        if is_final {
            self.sync(target, Action::Sync, values, None).await?;
        }
        self.send_events(index, Action::Gap, &events, values, None)
            .await
    }

    /// Sends acknowledged numbers of one of the cluster's last operations again.
    pub(super) async fn resend(
        &mut self,
        node: usize,
        action: Action,
        values: &mut Values,
    ) -> Flow {
        let mut reported: Vec<_> = self
            .world
            .operations_of(self.world.nodes[node].cluster)
            .collect();
        reported.retain(|(_, it)| !it.events.is_empty());
        let position = match Resent::of_variant(values.variant) {
            Resent::Last => reported.len().saturating_sub(1),
            Resent::Previous => reported.len().saturating_sub(2),
            Resent::First => 0,
        };
        let &(index, operation) = reported.get(position).ok_or(Stop::Skipped)?;

        let first = if values.one_in(3) {
            operation.events.len() - 1
        } else {
            values.below(operation.events.len())
        };
        let count = values.pick(&[1, EVENTS_PER_CALL_MAX]);
        let mut events: Vec<_> = operation.events[first..]
            .iter()
            .take(count)
            .cloned()
            .collect();

        if action == Action::Contradict && values.one_in(2) {
            // As an agent rebuilds them (OPS-8).
            for event in &mut events {
                *event = json!({
                    "sequence": event["sequence"],
                    "at": self.session.now(),
                    "step": event["step"],
                    "state": event["state"],
                    "reason": event["reason"],
                    "message": values.name(),
                });
            }
        } else if action == Action::Contradict {
            let state = if events[0]["state"] == "failed" {
                "succeeded"
            } else {
                "failed"
            };
            events =
                vec![values.final_event(&operation.body, state, first + 1, self.session.now())];
        }

        self.send_events(index, action, &events, values, None).await
    }

    pub(super) async fn finish(&mut self, node: usize, state: &str, values: &mut Values) -> Flow {
        let index = self.running_operation(node).await?;
        let operation = &self.world.operations[index];
        let state = if operation.has_steps() {
            state
        } else {
            "unsupported"
        };
        let count = usize::from(values.one_in(2) && matches!(state, "succeeded" | "failed"));
        let mut events = self.step_events(index, count, values);
        let sequence = operation.events.len() + events.len() + 1;
        events.push(values.final_event(&operation.body, state, sequence, self.session.now()));
        self.add_overlap(index, &mut events, values);
        self.send_events(index, Action::Finish, &events, values, None)
            .await
    }

    /// Sends events as the operation's target.
    pub(super) async fn send_events(
        &mut self,
        index: usize,
        action: Action,
        events: &[Value],
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        let operation = &self.world.operations[index];
        let node = operation.target.ok_or(Stop::Skipped)?;
        let request = operation.id.map(|id| Request::events(id.as_str(), events));
        let alteration = self.alteration(node, &request.portal, alteration, values, Vec::new())?;
        let (first, last) = events.first().zip(events.last()).ok_or(Stop::Skipped)?;
        let (keys, signer) = self.signer(node, action, values)?;
        let verb = match action {
            Action::Resend => "repeats",
            Action::Contradict => "sends a different",
            _ => "sends",
        };
        let numbers = match events.len() {
            1 => format!("event {}", last["sequence"]),
            _ => format!("events {} to {}", first["sequence"], last["sequence"]),
        };
        let ending = match last["state"].as_str().filter(|_| last["step"].is_null()) {
            Some(state) => format!(", ending in `{state}`"),
            None => String::new(),
        };
        let subject = self.world.operation_label(index);
        let manner = format!("{subject}{signer}{ending} {}", alteration.description);
        let note = values.note();
        let description = format!("{verb} {numbers} of {}{note}", manner.trim_end());
        self.describe_node(node, &description);

        let Some(accepted) = self
            .request(node, keys, request, &alteration, Topic::Events)
            .await?
        else {
            return Ok(());
        };
        let stored = &mut self.world.operations[index].events;
        for event in events {
            if event["sequence"] == stored.len() + 1 {
                stored.push(event.clone());
            }
        }
        let changed = difference(&accepted.expected, &accepted.response.json);
        self.record(changed.map(|it| {
            Topic::Events.differs(Effect::Diverged, "the highest contiguous event number", it)
        }))
    }

    /// Sends final events for the operations of other nodes, or for an unknown one.
    pub(super) async fn misdirect(&mut self, node: usize, values: &mut Values) -> Flow {
        self.ensure_enrolled(node).await?;
        let operations = self.world.operations.iter().enumerate();
        // The protocol does not say whether the target may report before it has received the
        // operation, or whether a server may report for the one that it replaced. Neither case is
        // tested.
        let foreign: Vec<_> = operations
            .filter(|(_, it)| self.world.is_for_other(it, node))
            .filter(|(_, it)| !self.world.clusters[it.cluster].is_deleted)
            .collect();
        let running = foreign
            .iter()
            .filter(|(_, it)| it.is_offered && !it.is_finished());
        let mut chosen: Vec<_> = running.map(|(index, _)| Some(*index)).collect();
        chosen.push(
            foreign
                .get(values.below(foreign.len() + 1))
                .map(|(index, _)| *index),
        );
        for operation in chosen {
            self.send_foreign_event(node, operation, values).await?;
        }
        Ok(())
    }

    async fn send_foreign_event(
        &mut self,
        node: usize,
        operation: Option<usize>,
        values: &mut Values,
    ) -> Flow {
        let (subject, id, sequence) = match operation.map(|it| (it, &self.world.operations[it])) {
            Some((index, foreign)) => (
                format!(
                    "{}, which is not its own",
                    self.world.operation_label(index)
                ),
                foreign.id.map(ToString::to_string),
                if values.one_in(4) {
                    1
                } else {
                    foreign.events.len() + 1
                },
            ),
            None => (
                "an unknown operation".to_owned(),
                Both::same("op_conformance_unknown".to_owned()),
                1,
            ),
        };
        let event = [values.final_event(&Value::Null, "failed", sequence, self.session.now())];
        self.describe_node(node, &format!("sends a final event for {subject}"));
        let keys = self.world.nodes[node].keys;
        let request = id.map(|id| Request::events(id, &event));
        self.request(node, keys, request, &Alteration::none(), Topic::Events)
            .await
            .map(drop)
    }
}
