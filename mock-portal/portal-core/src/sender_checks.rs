//! The checks of a dialect's paths, query and added fields that need to know the sender (WIRE-10).

use std::sync::Arc;

use protocol::dialect::{Message, RequestValues};
use protocol::id::{AgentId, EnrollmentToken};
use protocol::pbx::call::Request;
use protocol::pbx::enroll::EnrollRequest;

use crate::checks::{BodyError, RoutedRequest};
use crate::enroll::{TokenBinding, hash_token};
use crate::portal::Portal;

impl Portal {
    pub(crate) fn binding_of(&self, token: &EnrollmentToken) -> Option<TokenBinding> {
        let shard = self.shard(self.settings().shards.of_token(token));
        let stored = shard.state.tokens.get(&hash_token(token))?;
        Some(stored.bound.clone())
    }

    /// Checks that a signed request names only its signer.
    pub(crate) fn check_signer(
        &self,
        routed: &RoutedRequest<'_>,
        agent: &AgentId,
    ) -> Result<(), BodyError> {
        if !self.settings().dialect.shapes_requests() {
            return Ok(());
        }
        let node = self.node_of(agent);
        let values = RequestValues {
            cluster_id: node.as_ref().map(|(cluster, _)| cluster.as_str()),
            node_name: node.as_ref().map(|(_, name)| name.as_str()),
            agent_id: Some(agent.as_str()),
            time: None,
        };
        self.check_values(routed, &values)
    }

    /// Takes the omitted fields of an enrollment from its token, and checks that the request names
    /// only one node.
    pub(crate) fn complete_enrollment(
        &self,
        routed: &RoutedRequest<'_>,
        request: Request,
    ) -> Result<Request, BodyError> {
        let dialect = &self.settings().dialect;
        let mut enrollment = match request {
            Request::Enroll(enrollment) if dialect.shapes_requests() => {
                EnrollRequest::clone(&enrollment)
            }
            other => return Ok(other),
        };
        let omits = |field| dialect.omits(Message::EnrollRequest, field);
        let binding = self.binding_of(&enrollment.token);
        let has_binding = binding.is_some();
        if let Some(binding) = binding {
            if omits("cluster_id") {
                enrollment.cluster_id = binding.cluster;
            }
            if omits("node_name") {
                enrollment.node_name = binding.node_name;
            }
            if let Some(server_id) = binding.server_id.filter(|_| omits("server_id")) {
                enrollment.server_id = server_id;
            }
            if let Some(image) = binding
                .boot_image_sha256
                .filter(|_| omits("boot_image_sha256"))
            {
                enrollment.boot_image_sha256 = image;
            }
        }
        // An unknown token gets its own error later.
        let is_known = |field| has_binding || !omits(field);
        let values = RequestValues {
            cluster_id: is_known("cluster_id").then_some(enrollment.cluster_id.as_str()),
            node_name: is_known("node_name").then_some(enrollment.node_name.as_str()),
            ..RequestValues::default()
        };
        self.check_values(routed, &values)?;
        Ok(Request::Enroll(Arc::new(enrollment)))
    }

    fn check_values(
        &self,
        routed: &RoutedRequest<'_>,
        values: &RequestValues<'_>,
    ) -> Result<(), BodyError> {
        let dialect = &self.settings().dialect;
        let endpoint = routed.route.endpoint;
        dialect
            .check_target(endpoint, routed.target, values)
            .and_then(|()| dialect.check_added_fields(endpoint, routed.body, values))
            .map_err(|mismatch| BodyError::of_mismatch("WIRE-10", mismatch))
    }
}
