//! Operations that need no cluster, and their events.

use portal_core::control::{AgentsQuery, AgentsState, OperationStatus};
use protocol::endpoint::Endpoint::{self, Events, RotateKey, Sync};
use protocol::id::OperationId;
use protocol::pbx::call::Request;
use protocol::pbx::operation::OperationEvent;
use serde_json::{Value, json};

use super::bench::{Bench, REACTION_SECONDS, lost_response, problem};
use crate::{Check, ensure, precondition, untested};

super::cases! {
    "event-order", Public, "OPS-1", "reports the steps of a key rotation in order" => rotates(None);
    "rotation-lost", Public, "OP-9", "completes a rotation whose response is lost" => rotates(Some((RotateKey, lost_response())));
    "operation-twice", Public, "OPS-7", "does not run an operation that is offered again" => offered_twice();
    "operation-unknown", Public, "OPS-5", "reports an unknown operation as `unsupported`" => unknown();
    "restart", Public, "OPS-2", "keeps its identity and resumes an operation after SIGKILL" => resumes();
    "events-bad-request", Public, "ANS-2", "sends events that get 400 at most three times" => rejected_events();
    "events-outage", Project, "OPS-8", "delivers all events after a 503" => rotates(Some((Events, problem("internal"))));
    "events-lost", Project, "OPS-8", "repeats events unchanged after a lost response" => rotates(Some((Events, lost_response())));
}

pub(super) const ROTATE: &str = "agent.rotate_key";
pub(super) const UNKNOWN: &str = "conformance.unknown";

impl Bench {
    pub(super) fn queue(&self, kind: &str) -> Check<OperationId> {
        self.queue_with(kind, &json!({}))
    }

    pub(super) fn queue_with(&self, kind: &str, params: &Value) -> Check<OperationId> {
        let spec = &self.agent.node.spec;
        let input =
            serde_json::from_value(json!({"kind": kind, "target": spec.name, "params": params}))
                .map_err(untested)?;
        let (posted, _) = self
            .portal
            .control()
            .post_operation(&spec.cluster, input)
            .map_err(untested)?;
        Ok(posted.id)
    }

    pub(super) fn has_ended(&self, id: &OperationId) -> bool {
        let stored = self.portal.control().operation(id);
        stored.is_ok_and(|it| it.events.iter().any(OperationEvent::is_final))
    }

    /// Waits until the agent knows that the portal has the final event.
    pub(super) async fn ended(&mut self, id: &OperationId) -> Check {
        self.expect("the operation's final event", |bench, it| {
            it.outcome.is_success() && bench.has_ended(id)
        })
        .await
        .map(drop)
    }

    pub(super) async fn ends_as(&mut self, id: &OperationId, expected: OperationStatus) -> Check {
        self.ended(id).await?;
        let stored = self.portal.control().operation(id).map_err(untested)?;
        let message = stored
            .events
            .iter()
            .rev()
            .find_map(|it| it.message.as_deref())
            .unwrap_or_default();
        let message = self.agent.monitor.redact(message);
        let received = format!("{} {message:.300}", json!(stored.state))
            .trim_end()
            .to_owned();
        ensure(
            stored.state == expected,
            format!("the state {}", json!(expected)),
            received,
        )
    }

    pub(super) async fn reports_unsupported(&mut self, id: &OperationId) -> Check {
        self.ends_as(id, OperationStatus::Unsupported).await
    }

    pub(super) async fn finish_rotation(&mut self, id: &OperationId) -> Check {
        self.ends_as(id, OperationStatus::Succeeded).await?;
        self.synced().await?;
        let query = AgentsQuery {
            state: Some(AgentsState::Rotating),
            ..AgentsQuery::default()
        };
        let rotating = self
            .portal
            .control()
            .agents(&query)
            .map_err(untested)?
            .agents;
        ensure(
            rotating.is_empty(),
            "requests signed with the new key after a rotation",
            "the old key",
        )
    }
}

pub(super) async fn rotates(bench: &mut Bench, fault: Option<(Endpoint, Value)>) -> Check {
    bench.version().await?;
    if let Some((endpoint, fault)) = fault {
        bench.inject_times(2, endpoint, fault)?;
    }
    let id = bench.queue(ROTATE)?;
    bench
        .expect("a request to register new keys", |_, it| it.is(RotateKey))
        .await?;
    bench.finish_rotation(&id).await
}

async fn offered_twice(bench: &mut Bench) -> Check {
    precondition("the first run", rotates(bench, None).await)?;
    // The list of finished operations must also survive a restart.
    if bench.agent.node.has_command() {
        bench.restart().await?;
    }
    ignores_repeated_offer(bench).await
}

/// Offers the latest operation again, which must be a finished rotation.
pub(super) async fn ignores_repeated_offer(bench: &mut Bench) -> Check {
    bench.inject(Sync, json!({"operation": "again"}))?;
    for _ in 0..4 {
        let next = bench
            .expect("a sync", |_, it| it.is_injected() || it.is(RotateKey))
            .await?;
        ensure(
            !matches!(next.request, Some(Request::RotateKey(_))),
            "an operation runs once",
            "a second key rotation",
        )?;
    }
    Ok(())
}

async fn unknown(bench: &mut Bench) -> Check {
    bench.running().await?;
    let id = bench.queue(UNKNOWN)?;
    bench.reports_unsupported(&id).await
}

async fn resumes(bench: &mut Bench) -> Check {
    bench.running().await?;
    bench.inject(RotateKey, lost_response())?;
    let id = bench.queue(ROTATE)?;
    precondition("starting a rotation", bench.faulted(2).await)?;
    bench.restart().await?;
    bench.clear();
    bench.finish_rotation(&id).await
}

async fn rejected_events(bench: &mut Bench) -> Check {
    // The operation never ends, and blocks later ones.
    bench.needs_own_agent()?;
    bench.running().await?;
    bench.inject(Events, problem("invalid_request"))?;
    bench.queue(UNKNOWN)?;
    precondition("sending an event", bench.faulted(1).await)?;
    bench.watch(REACTION_SECONDS).await
}
