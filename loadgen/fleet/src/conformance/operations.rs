//! Cases for operations and their events.

use protocol::id::OperationId;
use protocol::pbx::operation::OperationKind;
use record::timeline::Capability;
use serde_json::json;

use super::Basis::{Project, Public};
use super::message::Request;
use super::session::Agent;
use super::{Case, Check, Session, ensure, precondition, untested};
use crate::target::control::NewOperation;

pub(super) const CASES: &[Case] = &[
    Case {
        id: "operation",
        basis: Public,
        rule: "OPS-9",
        summary: "an operation is offered and its result accepted",
        check: |portal| {
            portal.needs(Capability::Operation)?;
            let agent = portal.new_agent()?;
            let id = queue(portal, &agent)?;
            ensure_offer(portal, &agent, Some(&id))?;
            portal
                .call(&agent, event(portal, &id, 1, "failed"))?
                .accepted()
        },
    },
    Case {
        id: "operation-sealed",
        basis: Public,
        rule: "SEAL-1",
        summary: "secret parameters are sealed to the agent's key",
        check: |portal| {
            let (agent, _) = start_operation(portal)?;
            agent.node.keys.open(
                &portal.sync(&agent)?.json,
                &[
                    "/operation/params/access_key",
                    "/operation/params/secret_key",
                ],
            )
        },
    },
    Case {
        id: "events-signature",
        basis: Public,
        rule: "SIGN-1",
        summary: "events need the agent's signature",
        check: |portal| {
            let (agent, id) = start_operation(portal)?;
            let request = event(portal, &id, 1, "started");
            portal.send(&request)?.rejected()?;
            portal
                .call(&agent.with_other_keys(), request.clone())?
                .rejected()?;
            precondition("a valid request", portal.call(&agent, request)?.accepted())
        },
    },
    Case {
        id: "operation-serial",
        basis: Public,
        rule: "OPS-1",
        summary: "a cluster runs one operation at a time",
        check: |portal| {
            let (agent, _) = start_operation(portal)?;
            let other = sibling(portal, &agent)?;
            queue(portal, &other)?;
            ensure_offer(portal, &other, None)
        },
    },
    Case {
        id: "operation-repeat",
        basis: Project,
        rule: "OPS-9",
        summary: "an operation is offered until its final event",
        check: |portal| {
            let (agent, id) = start_operation(portal)?;
            ensure_offer(portal, &agent, Some(&id))?;
            portal
                .call(&agent, event(portal, &id, 1, "failed"))?
                .accepted()?;
            ensure_offer(portal, &agent, None)
        },
    },
    Case {
        id: "operation-target",
        basis: Project,
        rule: "OPS-10",
        summary: "an operation is offered only to its target",
        check: |portal| {
            let (agent, _) = start_operation(portal)?;
            let other = sibling(portal, &agent)?;
            ensure_offer(portal, &other, None)
        },
    },
    Case {
        id: "events-other-agent",
        basis: Project,
        rule: "SIGN-6",
        summary: "events for another agent's operation get 404",
        check: |portal| {
            let (agent, id) = start_operation(portal)?;
            for other in [sibling(portal, &agent)?, portal.agent()?] {
                portal
                    .call(&other, event(portal, &id, 1, "failed"))?
                    .error(404, "not_found")?;
            }
            ensure_offer(portal, &agent, Some(&id))
        },
    },
    Case {
        id: "events-gap",
        basis: Project,
        rule: "OPS-8",
        summary: "only contiguous events are acknowledged",
        check: |portal| {
            let (agent, id) = start_operation(portal)?;
            for sequence in [1, 3] {
                portal
                    .call(&agent, event(portal, &id, sequence, "started"))?
                    .field("/accepted_sequence", &json!(1))?;
            }
            Ok(())
        },
    },
    Case {
        id: "events-repeat",
        basis: Project,
        rule: "OPS-8",
        summary: "a repeated event keeps its first content and is stored once",
        check: |portal| {
            let (agent, id) = start_operation(portal)?;
            for state in ["failed", "failed", "unsupported"] {
                portal
                    .call(&agent, event(portal, &id, 1, state))?
                    .field("/accepted_sequence", &json!(1))?;
            }
            let operation = portal
                .control(async |it| it.look_up_operations(vec![id]).await.remove(0))?
                .found()
                .ok_or_else(|| untested("the adapter does not know the operation"))?;
            ensure(
                operation.finals == 1 && operation.end == record::fleet::OperationEnd::Failed,
                "state failed, final events: 1",
                format!(
                    "state {}, final events: {}",
                    operation.end, operation.finals
                ),
            )
        },
    },
];

/// An `s3.verify`, which has secret parameters and changes nothing.
pub(super) fn request(portal: &Session, agent: &Agent) -> NewOperation {
    let token = &agent.node.token;
    let params = json!(portal.scenario.portal.document)["secrets"]["s3"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    NewOperation {
        cluster: token.cluster_id.clone(),
        kind: OperationKind::S3Verify,
        target: Some(token.node_name.clone()),
        params,
        consent: None,
    }
}

pub(super) fn queue(portal: &Session, agent: &Agent) -> Check<OperationId> {
    let operation = request(portal, agent);
    portal.control(async |it| it.post_operations(vec![operation]).await.remove(0))
}

pub(super) fn ensure_offer(portal: &mut Session, agent: &Agent, id: Option<&OperationId>) -> Check {
    portal
        .allowing_lag(
            |it| it.sync(agent),
            |it| id.is_none() || it.accepted().is_err() || it.json["operation"].is_object(),
        )?
        .field("/operation/id", &json!(id))
}

/// A new agent that has received an operation.
pub(super) fn start_operation(portal: &mut Session) -> Check<(Agent, OperationId)> {
    portal.needs(Capability::Operation)?;
    let agent = portal.new_agent()?;
    let id = queue(portal, &agent)?;
    precondition(
        "receiving the operation",
        ensure_offer(portal, &agent, Some(&id)),
    )?;
    Ok((agent, id))
}

pub(super) fn sibling(portal: &mut Session, agent: &Agent) -> Check<Agent> {
    let node = portal.sibling()?;
    if node.token.cluster_id != agent.node.token.cluster_id {
        return Err(untested(
            "needs two nodes in one cluster; omit --tokens so that --control creates them",
        ));
    }
    precondition("enrollment", portal.enroll(node))
}

/// The start of a step, or with any other state the final event.
pub(super) fn event(portal: &Session, id: &OperationId, sequence: u64, state: &str) -> Request {
    let step = (state == "started").then_some("list_bucket");
    let event = json!({"sequence": sequence, "at": portal.now(), "step": step, "state": state, "message": "conformance check"});
    Request::post(
        &format!("/operations/{id}/events"),
        json!({"events": [event]}),
    )
}
