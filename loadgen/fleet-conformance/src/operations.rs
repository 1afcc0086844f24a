//! The case for the signature of events, and the operation that it and other cases need.

use fleet::targets::control::NewOperation;
use protocol::id::OperationId;
use protocol::pbx::operation::OperationKind;
use results::run::Capability;
use serde_json::json;

use super::Basis::Public;
use super::message::{Request, Response};
use super::session::Agent;
use super::{Case, Check, Session, precondition, require};

pub(super) const CASES: &[Case] = &[Case {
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
}];

/// An `s3.verify`, which has secret parameters and changes nothing.
fn request(portal: &Session, agent: &Agent) -> NewOperation {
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

fn queue(portal: &Session, agent: &Agent) -> Check<OperationId> {
    let operation = request(portal, agent);
    portal.control(async |it| it.post_operations(vec![operation]).await.remove(0))
}

/// A new agent that has received an operation.
pub(super) fn start_operation(portal: &mut Session) -> Check<(Agent, OperationId)> {
    portal.needs(Capability::Operation)?;
    let agent = portal.new_agent()?;
    let id = queue(portal, &agent)?;
    let has_ended = |it: &Response| it.accepted().is_err() || it.json["operation"].is_object();
    let response = portal.allowing_lag(|it| it.sync(&agent), has_ended);
    precondition(
        "receiving the operation",
        response.and_then(|it| it.field("/operation/id", &json!(id))),
    )?;
    Ok((agent, id))
}

pub(super) fn sibling(portal: &mut Session, agent: &Agent) -> Check<Agent> {
    let node = portal.sibling()?;
    require(
        node.token.cluster_id == agent.node.token.cluster_id,
        "needs two nodes in one cluster; omit --tokens so that --control creates them",
    )?;
    precondition("enrollment", portal.enroll(node))
}

/// The start of a step, or with any other state the final event.
pub(super) fn event(portal: &Session, id: &OperationId, sequence: u64, state: &str) -> Request {
    let step = (state == "started").then_some("list_bucket");
    let event = json!({
        "sequence": sequence,
        "at": portal.now(),
        "step": step,
        "state": state,
        "message": "conformance check",
    });
    Request::events(id.as_str(), &[event])
}
