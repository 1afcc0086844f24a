//! Collects the settings that an enrollment depends on, so that a corrected one is noticed
//! (ENR-12).

use agent_core::pbx::EnrollmentSettings;
use agent_core::pbx::durable::Durable;
use protocol::dialect::Dialect;
use protocol::hash::Sha256Hex;
use serde_json::{Value, json};

use super::Node;
use crate::config::Config;

impl Node<'_> {
    /// Reopens an enrollment whose settings have changed. Call it before the agent boots from
    /// `durable`.
    pub fn review_enrollment(&self, durable: &mut Durable, config: &Config, dialect: &Dialect) {
        let (None, Some(token)) = (&durable.identity, &config.agent.token) else {
            return;
        };
        // The request has the same placeholder for an unknown image, and each observation reports
        // the cause.
        let _ = self.0.slots.identify();
        let hash = |values: Value| Sha256Hex::of(values.to_string().as_bytes());
        let id_source = match self.0.server_id {
            Some(id) => json!(id),
            None => json!(self.0.metadata_url),
        };
        let settings = EnrollmentSettings {
            credentials: hash(json!([token.expose(), id_source])),
            request: hash(json!([
                config.portal.to_string(),
                config.proxy,
                config.agent.cluster_id,
                config.agent.node_name,
                dialect,
                self.0.agent_version,
                self.0.slots.report().image_sha256,
            ])),
        };
        let is_reopened = self
            .0
            .credentials
            .records()
            .reopen_enrollment(settings, durable);
        if is_reopened {
            tracing::info!("the enrollment settings have changed; enrolling with the new ones");
        }
    }
}
