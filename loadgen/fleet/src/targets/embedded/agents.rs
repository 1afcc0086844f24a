//! Commands that admit and revoke agents.

use portal_core::control::{Control, TokenLine, TokensInput};
use protocol::id::{AgentId, ClusterId, NodeName};
use results::population::IndexRange;
use scenario::Population;
use serde::{Deserialize, Serialize};

use super::EmbeddedPortal;
use crate::plan::names::name_prefix;
use crate::plan::population::{artifact_hash, first_release};
use crate::targets::control::ControlError;
use crate::worker::Command;

/// Creates tokens for a range of a population's agents, in index order.
#[derive(Debug, Serialize, Deserialize)]
pub struct MakeTokens {
    /// The population's name.
    population: String,
    servers_per_cluster: u64,
    agents: IndexRange,
    /// The image that a real process reports is not known in advance.
    #[serde(default)]
    pub accepts_any_image: bool,
}

impl MakeTokens {
    /// The range `agents` must start at the first server of a cluster.
    pub fn of(population: &Population, agents: IndexRange) -> Self {
        Self {
            population: population.name.clone(),
            servers_per_cluster: population.servers_per_cluster,
            agents,
            accepts_any_image: false,
        }
    }

    fn input(&self) -> Result<TokensInput, ControlError> {
        let prefix = name_prefix(&self.population);
        let to_u32 = |number: u64| u32::try_from(number).map_err(ControlError::embedded);
        Ok(TokensInput {
            cluster_id: ClusterId::new(format!("clu_{prefix}")).map_err(ControlError::embedded)?,
            node_name: NodeName::new(&prefix).map_err(ControlError::embedded)?,
            server_id: None,
            boot_image_sha256: (!self.accepts_any_image)
                .then(|| artifact_hash("image", &first_release())),
            expires_in_seconds: None,
            count: Some(to_u32(self.agents.count)?),
            first: Some(to_u32(self.agents.first)?.saturating_add(1)),
            servers_per_cluster: Some(to_u32(self.servers_per_cluster)?),
        })
    }
}

impl Command<EmbeddedPortal> for MakeTokens {
    type Response = Result<Vec<TokenLine>, ControlError>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        self.apply(portal.running.lock().await.control())
    }
}

impl MakeTokens {
    pub(crate) fn apply(&self, control: Control<'_>) -> Result<Vec<TokenLine>, ControlError> {
        let created = control.make_tokens(&self.input()?);
        let (created, _) = created.map_err(ControlError::embedded)?;
        Ok(created.tokens)
    }
}

/// Revokes agents, and returns the errors of the revocations that failed.
#[derive(Debug, Serialize, Deserialize)]
pub struct Revoke(pub Vec<AgentId>);

impl Command<EmbeddedPortal> for Revoke {
    type Response = Vec<ControlError>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        self.apply(portal.running.lock().await.control())
    }
}

impl Revoke {
    pub(crate) fn apply(&self, control: Control<'_>) -> Vec<ControlError> {
        let revoke_error = |agent| control.revoke(agent).err().map(ControlError::embedded);
        self.0.iter().filter_map(revoke_error).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn population_name_yields_valid_node_names() {
        for (name, expected) in [
            ("nodes", "nodes"),
            ("fsn1 (spare)", "fsn1--spare"),
            ("ü", "nodes"),
            (&"x".repeat(63), &"x".repeat(40)),
        ] {
            assert_eq!(name_prefix(name), expected);
            assert!(NodeName::new(format!("{}-1000000", name_prefix(name))).is_ok());
        }
    }
}
