//! Enrollment tokens, agents and their servers.

use portal_core::control::{AgentDetail, AgentsQuery, AgentsState, HetznerServer, TokensInput};
use protocol::id::ServerId;
use schemars::JsonSchema;
use serde::Serialize;

use crate::control_api::parse::{self, Fields, Shape};
use crate::control_api::{
    CallResult, ControlApi, ControlRequest, json_response, json_with_changes,
};
use crate::journal::AgentAnomalies;

const TOKENS: Fields = Fields(&[
    ("cluster_id", Shape::Any),
    ("node_name", Shape::Any),
    ("server_id", Shape::Any),
    ("boot_image_sha256", Shape::Any),
    ("expires_in_seconds", Shape::Any),
    ("count", Shape::Any),
    ("first", Shape::Any),
    ("servers_per_cluster", Shape::Any),
]);

pub(super) fn create_tokens(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let input: TokensInput = parse::body(&request.body, &TOKENS)?;
    let (created, changes) = api.control().make_tokens(&input)?;
    tracing::info!(tokens = created.tokens.len(), cluster = %input.cluster_id, "tokens created");
    json_with_changes(&created, changes)
}

pub(super) fn agents(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let query = AgentsQuery {
        state: request.query.get_enum::<AgentsState>("state")?,
        cluster: request.query.get("cluster")?,
        limit: request.query.get("limit")?,
        cursor: request.query.get("cursor")?,
    };
    json_response(&api.control().agents(&query)?)
}

/// The response of `GET /agents/{id}`.
#[derive(Serialize, JsonSchema)]
pub(super) struct AgentView {
    /// The portal's record of the agent.
    #[serde(flatten)]
    detail: AgentDetail,
    /// Anomalies found in the journal.
    #[serde(flatten)]
    anomalies: AgentAnomalies,
}

pub(super) fn agent(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let id = request.id()?;
    json_response(&AgentView {
        detail: api.control().agent(&id)?,
        anomalies: api.journal.anomalies(&id),
    })
}

pub(super) fn revoke(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let (agent, changes) = api.control().revoke(&request.id()?)?;
    tracing::info!(agent = %agent.id, node = %agent.node_name, "agent revoked");
    json_with_changes(&agent, changes)
}

const HETZNER_SERVER: Fields = Fields(&[
    ("label", Shape::Any),
    ("name", Shape::Any),
    ("reachable", Shape::Any),
]);

pub(super) fn put_hetzner_server(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let server_id = ServerId(request.id()?);
    let input: HetznerServer = parse::body(&request.body, &HETZNER_SERVER)?;
    let (server, changes) = api.control().put_hetzner_server(server_id, input)?;
    tracing::info!(server = %server_id, reachable = server.reachable, "Hetzner server set");
    json_with_changes(&server, changes)
}
