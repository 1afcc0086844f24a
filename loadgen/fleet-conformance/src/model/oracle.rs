//! The model: a `portal-core` portal in memory, behind the same requests and adapter calls as the
//! portal under test.

use fleet::content::report_as_sent;
use portal_core::control::{Control, TokenLine, TokensInput};
use portal_core::{Body, Portal, PortalNow, RawRequest, Settings, Shards};
use protocol::dialect::Dialect;
use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, EnrollmentToken, OperationId};
use protocol::pbx::release::Manifest;
use protocol::time::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::message::Request;
use crate::session::wire;
use crate::{Check, untested};

pub(super) struct Oracle {
    portal: Portal,
    /// The portal's time, which the model shares.
    pub(super) now: Timestamp,
}

/// The model's response.
pub(super) struct Expected {
    pub(super) endpoint: Option<Endpoint>,
    pub(super) status: u16,
    pub(super) json: Value,
}

impl Oracle {
    /// The model uses the canonical form, but learns no field that the portal's `dialect` omits.
    pub(super) fn new(releases: &[Manifest], now: Timestamp, dialect: &Dialect) -> Self {
        let settings = Settings {
            dialect: dialect.only_omissions(),
            shards: Shards::new(1),
            ..Settings::of_seed(0)
        };
        let oracle = Self {
            portal: Portal::new(settings),
            now,
        };
        for release in releases {
            oracle.publish(release);
        }
        oracle
    }

    pub(super) fn publish(&self, release: &Manifest) {
        let published = self
            .control()
            .publish_release(json!(release).to_string().as_bytes());
        published.expect("the built-in releases are valid");
    }

    /// The monotonic clock stands still, so no signature or key expires.
    fn now(&self) -> PortalNow {
        PortalNow {
            wall: self.now,
            monotonic_ms: 0,
        }
    }

    fn control(&self) -> Control<'_> {
        self.portal.control(self.now())
    }

    pub(super) fn dialect(&self) -> &Dialect {
        &self.portal.settings().dialect
    }

    pub(super) fn respond(&self, request: &Request) -> Expected {
        let mut lines = wire::headers(self.dialect(), request);
        if !request.content_type.is_empty() {
            lines.push(("content-type", request.content_type.to_owned()));
        }
        let headers: Vec<_> = lines
            .iter()
            .map(|(name, value)| (*name, value.as_bytes()))
            .collect();
        let body = wire::body(self.dialect(), request);
        let raw = RawRequest {
            method: request.method.as_str(),
            target: &wire::path(self.dialect(), request),
            headers: &headers,
            body: Body::Complete(&body),
        };
        let (response, _) = self.portal.respond(&raw, self.now());
        let endpoint = response.endpoint;
        let response = response.encode(self.dialect());
        Expected {
            endpoint,
            status: response.status,
            json: serde_json::from_slice(&response.body).unwrap_or_default(),
        }
    }

    /// A token with the bindings of the portal's `token`.
    pub(super) fn token_like(
        &self,
        token: &TokenLine,
        lifetime_seconds: Option<u64>,
    ) -> Check<EnrollmentToken> {
        let input: TokensInput = parse(&json!({
            "cluster_id": token.cluster_id, "node_name": token.node_name, "expires_in_seconds": lifetime_seconds,
            "server_id": token.server_id, "boot_image_sha256": token.boot_image_sha256,
        }))?;
        let (mut made, _changes) = accepted(self.control().make_tokens(&input))?;
        Ok(made.tokens.remove(0).token)
    }

    pub(super) fn set_document(&self, cluster: &ClusterId, document: &Value) -> Check {
        accepted(self.control().set_desired(cluster, parse(document)?)).map(drop)
    }

    pub(super) fn queue(&self, cluster: &ClusterId, operation: &Value) -> Check<OperationId> {
        let (posted, _changes) =
            accepted(self.control().post_operation(cluster, parse(operation)?))?;
        Ok(posted.id)
    }

    pub(super) fn revoke(&self, agent: &AgentId) -> Check {
        accepted(self.control().revoke(agent)).map(drop)
    }

    pub(super) fn operation(&self, id: &OperationId) -> Check<Value> {
        Ok(json!(accepted(self.control().operation(id))?))
    }

    pub(super) fn last_report(&self, agent: &AgentId) -> Check<Value> {
        let report = json!(accepted(self.control().agent(agent))?.last_report);
        Ok(report_as_sent(self.dialect(), &report))
    }
}

fn parse<T: DeserializeOwned>(value: &Value) -> Check<T> {
    accepted(protocol::json::parse(value.to_string().as_bytes()))
}

fn accepted<T>(result: Result<T, impl std::fmt::Display>) -> Check<T> {
    result.map_err(|error| untested(format!("the model rejected a generated step: {error}")))
}
