//! The events of operations.

use protocol::limits::EVENTS_PER_CALL_MAX;
use protocol::pbx::operation::OperationKind;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Flow, Stop, Trial};
use crate::conformance::message::Request;
use crate::conformance::model::alteration::Alteration;
use crate::conformance::model::compare::Effect;
use crate::conformance::model::topic::Topic;
use crate::conformance::model::values::Values;
use crate::conformance::model::world::Both;
use crate::content::difference;

impl Trial<'_> {
    /// The first unfinished operation of the node's cluster, after its target has received it.
    async fn running_operation(&mut self, node: usize) -> Flow<usize> {
        let index = self.world.nodes[node].cluster;
        let cluster = &self.world.clusters[index];
        let first = self
            .world
            .queue(index)
            .next()
            .filter(|_| !cluster.is_queue_undefined);
        let (operation, first) = first.ok_or(Stop::Skipped)?;
        if !first.is_offered {
            let target = first.target.or(cluster.leader).unwrap_or(node);
            let mut values = self.values(0);
            self.sync(target, &mut values, None).await?;
        }
        match self.world.operations[operation].is_offered {
            true => Ok(operation),
            false => Err(Stop::Skipped),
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
        let choice = values.below(12);
        let cluster = self.world.nodes[node].cluster;
        if choice < 3 || self.world.queue(cluster).next().is_none() {
            let with_events = self
                .world
                .operations_of(cluster)
                .filter(|(_, it)| !it.events.is_empty());
            let (index, operation) = with_events.last().ok_or(Stop::Skipped)?;
            let mut event = values.pick(&operation.events);
            if choice != 0 {
                let sequence = event["sequence"].as_u64().unwrap_or(1) as usize;
                let state = if event["state"] == "failed" {
                    "succeeded"
                } else {
                    "failed"
                };
                event = values.final_event(&operation.body, state, sequence, self.session.now());
            }
            return self.send_events(index, &[event], values, alteration).await;
        }
        let operation = self.running_operation(node).await?;
        let count = match choice {
            3 if values.one_in(3) => EVENTS_PER_CALL_MAX,
            4 | 5 => 2 + values.below(2),
            _ => 1 + values.below(3),
        };
        let mut events = self.step_events(operation, count, values);
        let last = events.last().cloned().ok_or(Stop::Skipped)?;
        match choice {
            // A portal may keep an event that comes after a gap, so the next request closes the gap with the same event.
            4 | 5 => self.send_events(operation, &[last], values, None).await?,
            6 | 7 => {
                let earlier = &self.world.operations[operation].events;
                events.splice(
                    ..0,
                    earlier[earlier.len().saturating_sub(2)..].iter().cloned(),
                );
            }
            _ => {}
        }
        let alteration = alteration.filter(|_| choice > 5);
        self.send_events(operation, &events, values, alteration)
            .await
    }

    pub(super) async fn finish(&mut self, node: usize, values: &mut Values) -> Flow {
        let index = self.running_operation(node).await?;
        let operation = &self.world.operations[index];
        let has_steps = !self.step_events(index, 1, values).is_empty();
        let state = match (has_steps, operation.events.is_empty()) {
            (false, _) => "unsupported",
            (true, true) => {
                values.pick(&["succeeded", "succeeded", "failed", "refused", "unsupported"])
            }
            (true, false) => values.pick(&["succeeded", "succeeded", "failed"]),
        };
        let count = usize::from(values.one_in(2) && matches!(state, "succeeded" | "failed"));
        let mut events = self.step_events(index, count, values);
        let sequence = operation.events.len() + events.len() + 1;
        events.push(values.final_event(&operation.body, state, sequence, self.session.now()));
        self.send_events(index, &events, values, None).await
    }

    /// Sends events as the operation's target.
    async fn send_events(
        &mut self,
        index: usize,
        events: &[Value],
        values: &mut Values,
        alteration: Option<u32>,
    ) -> Flow {
        let operation = &self.world.operations[index];
        let node = operation.target.ok_or(Stop::Skipped)?;
        let request = operation.id.map(|id| events_request(id.as_str(), events));
        let alteration =
            self.alteration(node, &request.portal, (alteration, values), Vec::new())?;
        let (first, last) = (&events[0], &events[events.len() - 1]);
        let numbers = match events.len() {
            1 => format!("event {}", last["sequence"]),
            _ => format!("events {} to {}", first["sequence"], last["sequence"]),
        };
        let ending = match last["state"].as_str().filter(|_| last["step"].is_null()) {
            Some(state) => format!(", ending in `{state}`"),
            None => String::new(),
        };
        let (sender, subject) = (self.world.label(node), self.world.operation_label(index));
        let manner = format!("{subject}{ending} {}", alteration.description);
        self.describe(format!(
            "{sender} sends {numbers} of {}{}",
            manner.trim_end(),
            values.note()
        ));

        let sender = (node, self.world.nodes[node].keys);
        let Some(accepted) = self
            .request(sender, request, &alteration, Topic::Events)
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

    pub(super) async fn misdirect(&mut self, node: usize, values: &mut Values) -> Flow {
        self.ensure_enrolled(node).await?;
        let operations = self.world.operations.iter().enumerate();
        // Whether the target may report before it has received the operation is open.
        let is_for_other = |target: Option<usize>| target.is_some_and(|it| it != node);
        let foreign: Vec<_> = operations
            .filter(|(_, it)| is_for_other(it.target))
            .collect();
        let (subject, id, sequence) = match foreign.get(values.below(foreign.len() + 1)) {
            Some((index, it)) => (
                format!(
                    "{}, which is not its own",
                    self.world.operation_label(*index)
                ),
                it.id.map(ToString::to_string),
                it.events.len() + 1,
            ),
            None => (
                "an unknown operation".to_owned(),
                Both::same("op_conformance_unknown".to_owned()),
                1,
            ),
        };
        let event = [values.final_event(&Value::Null, "failed", sequence, self.session.now())];
        self.describe(format!(
            "{} sends a final event for {subject}",
            self.world.label(node)
        ));
        let (sender, request) = (
            (node, self.world.nodes[node].keys),
            id.map(|id| events_request(id, &event)),
        );
        self.request(sender, request, &Alteration::none(), Topic::Events)
            .await
            .map(drop)
    }
}

fn events_request(operation: &str, events: &[Value]) -> Request {
    Request::post(
        &format!("/operations/{operation}/events"),
        json!({"events": events}),
    )
}
