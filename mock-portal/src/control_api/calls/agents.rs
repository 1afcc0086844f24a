//! Enrollment tokens, agents and their servers.

use portal_core::control::{AgentDetail, AgentsQuery, AgentsState, HetznerServer, TokensInput};
use protocol::id::ServerId;
use schemars::JsonSchema;
use serde::Serialize;

use crate::control_api::reading::{self, Inside, Members};
use crate::control_api::{Asked, ControlApi, Done, Refusal, changed, done};
use crate::journal::Oddities;

const TOKENS: Members = Members(&[
    ("cluster_id", Inside::Free),
    ("node_name", Inside::Free),
    ("server_id", Inside::Free),
    ("boot_image_sha256", Inside::Free),
    ("expires_in_seconds", Inside::Free),
    ("count", Inside::Free),
    ("first", Inside::Free),
    ("servers_per_cluster", Inside::Free),
]);

pub(super) fn make_tokens(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: TokensInput = reading::body(&asked.body, &TOKENS)?;
    let (made, changes) = api.control().make_tokens(&input)?;
    tracing::info!(tokens = made.tokens.len(), cluster = %input.cluster_id, "tokens created");
    changed(&made, changes)
}

pub(super) fn agents(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let query = AgentsQuery {
        state: asked.query.word::<AgentsState>("state")?,
        cluster: asked.query.get("cluster")?,
        limit: asked.query.get("limit")?,
        cursor: asked.query.get("cursor")?,
    };
    done(&api.control().agents(&query)?)
}

/// What `GET /agents/{id}` shows.
#[derive(Serialize, JsonSchema)]
pub(super) struct AgentView {
    /// What the portal knows of it.
    #[serde(flatten)]
    detail: AgentDetail,
    /// What the journal does.
    #[serde(flatten)]
    oddities: Oddities,
}

pub(super) fn agent(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let id = asked.id()?;
    done(&AgentView {
        detail: api.control().agent(&id)?,
        oddities: api.journal.oddities(&id),
    })
}

pub(super) fn revoke(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let (agent, changes) = api.control().revoke(&asked.id()?)?;
    tracing::info!(agent = %agent.id, node = %agent.node_name, "agent revoked");
    changed(&agent, changes)
}

const HETZNER_SERVER: Members = Members(&[
    ("label", Inside::Free),
    ("name", Inside::Free),
    ("reachable", Inside::Free),
]);

pub(super) fn put_hetzner_server(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let server_id = ServerId(asked.id()?);
    let input: HetznerServer = reading::body(&asked.body, &HETZNER_SERVER)?;
    let (server, changes) = api.control().put_hetzner_server(server_id, input)?;
    tracing::info!(server = %server_id, reachable = server.reachable, "Hetzner server set");
    changed(&server, changes)
}
