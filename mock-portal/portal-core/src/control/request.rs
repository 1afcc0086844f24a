//! The request types of the control API. Unknown fields are rejected.

use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId, NodeName, ServerId};
use protocol::json::RawJson;
use protocol::pbx::operation::{Consent, OperationKind};
use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::control::ControlError;
use crate::enroll::TokenBinding;
use crate::identities::Agent;

/// `POST /tokens`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokensInput {
    /// The cluster ID, or its prefix with `servers_per_cluster`.
    pub cluster_id: ClusterId,
    /// The node name, or its prefix with `count`.
    pub node_name: NodeName,
    /// Binds the token to this server. Default: the first server that uses it.
    pub server_id: Option<ServerId>,
    /// Binds the token to this boot image. Default: any image.
    pub boot_image_sha256: Option<Sha256Hex>,
    /// The token's lifetime in seconds. Default: unlimited.
    pub expires_in_seconds: Option<u64>,
    /// The number of tokens, 1 to 100,000, for nodes `<node_name>-1`, `-2` … Default: one for
    /// `node_name` itself.
    #[schemars(range(min = 1, max = 100_000))]
    pub count: Option<u32>,
    /// The first node number, for creating tokens in batches. Default: 1.
    #[schemars(range(min = 1))]
    pub first: Option<u32>,
    /// Nodes per cluster, for clusters `<cluster_id>-1`, `-2` … Default: all share `cluster_id`.
    #[schemars(range(min = 1))]
    pub servers_per_cluster: Option<u32>,
}

/// `GET /agents`.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AgentsQuery {
    /// Only agents in this state.
    pub state: Option<AgentsState>,
    /// Only agents of this cluster.
    pub cluster: Option<ClusterId>,
    /// The page size, 1 to 1,000. Default: 100.
    pub limit: Option<u32>,
    /// Only agents after this one; use `next_cursor` of the previous page.
    pub cursor: Option<AgentId>,
}

/// Agent states to filter by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AgentsState {
    /// Not revoked, with one or two key pairs.
    Active,
    /// Not revoked, with two key pairs.
    Rotating,
    /// Revoked.
    Revoked,
}

/// `POST /clusters/{id}/operations`. Secret parameters are given as plain text and sealed on
/// delivery.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OperationInput {
    /// The kind. Unknown kinds are delivered too (OPS-5).
    pub kind: OperationKind,
    /// The node. Default: chosen by the portal at first delivery (OPS-10).
    pub target: Option<NodeName>,
    /// The parameters.
    #[serde(default = "no_params")]
    pub params: RawJson,
    /// The user's consent (OP-11).
    pub consent: Option<Consent>,
}

/// The maximum number of tokens per call.
const TOKENS_MAX: u32 = 100_000;

impl TokensInput {
    /// Validates the input and returns the binding of each token.
    pub(crate) fn bindings(&self, now: Timestamp) -> Result<Vec<TokenBinding>, ControlError> {
        let count = self.count.unwrap_or(1);
        if !(1..=TOKENS_MAX).contains(&count) {
            return Err(ControlError::invalid(
                "count",
                format!("{count} is invalid; it must be 1 to {TOKENS_MAX}"),
            ));
        }
        if self.servers_per_cluster == Some(0) {
            let message = "0 is invalid; it must be at least 1, or omitted for a single cluster";
            return Err(ControlError::invalid(
                "servers_per_cluster",
                message.to_owned(),
            ));
        }
        if count > 1 && self.server_id.is_some() {
            let message = format!(
                "one server cannot use {count} tokens; leave it out, or make one token for each server"
            );
            return Err(ControlError::invalid("server_id", message));
        }

        let expires_at = self.expires_in_seconds.map(|seconds| {
            let ms = i64::try_from(seconds)
                .unwrap_or(i64::MAX)
                .saturating_mul(1000);
            Timestamp::from_unix_ms(now.unix_ms().saturating_add(ms))
        });

        let first = self.first.unwrap_or(1);
        let last = first.checked_add(count - 1).filter(|_| first > 0);
        let Some(last) = last else {
            let message = format!(
                "{first} is invalid; it must be at least 1, and the last number at most {}",
                u32::MAX
            );
            return Err(ControlError::invalid("first", message));
        };
        if self.first.is_some() && self.count.is_none() {
            let message = "requires `count`; set that, or omit this field";
            return Err(ControlError::invalid("first", message.to_owned()));
        }

        (first..=last)
            .map(|number| self.binding(number, expires_at))
            .collect()
    }

    fn binding(
        &self,
        number: u32,
        expires_at: Option<Timestamp>,
    ) -> Result<TokenBinding, ControlError> {
        let invalid_id = |field: &str, error: protocol::id::InvalidId| {
            ControlError::invalid(field, error.to_string())
        };
        let node_name = match self.count {
            Some(_) => NodeName::new(format!("{}-{number}", self.node_name))
                .map_err(|error| invalid_id("node_name", error))?,
            None => self.node_name.clone(),
        };
        let cluster = match self.servers_per_cluster {
            Some(servers) => ClusterId::new(format!(
                "{}-{}",
                self.cluster_id,
                (number - 1) / servers + 1
            ))
            .map_err(|error| invalid_id("cluster_id", error))?,
            None => self.cluster_id.clone(),
        };
        let server_id = self.server_id;
        let boot_image_sha256 = self.boot_image_sha256;
        Ok(TokenBinding {
            cluster,
            node_name,
            server_id,
            boot_image_sha256,
            expires_at,
        })
    }
}

impl AgentsQuery {
    pub(crate) fn matches(&self, agent: &Agent) -> bool {
        let state_matches = match self.state {
            None => true,
            Some(AgentsState::Active) => !agent.is_revoked(),
            Some(AgentsState::Rotating) => !agent.is_revoked() && agent.keys.next().is_some(),
            Some(AgentsState::Revoked) => agent.is_revoked(),
        };
        state_matches
            && self
                .cluster
                .as_ref()
                .is_none_or(|cluster| *cluster == agent.cluster)
    }
}

fn no_params() -> RawJson {
    RawJson::of(&Value::Object(Map::new()))
}

/// `PUT /clock`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClockInput {
    /// The offset from the system clock in milliseconds; positive is ahead.
    #[serde(default)]
    pub offset_ms: i64,
    /// The clock drift from now on, in parts per million.
    #[serde(default)]
    pub drift_ppm: i64,
}
