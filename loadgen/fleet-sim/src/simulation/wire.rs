//! The simulated channel between an agent and the portal, at three levels of realism.
//!
//! Both state machines behave identically at each level. [`Wire::Typed`] simulates a fleet's day in
//! seconds. [`Wire::Signed`] exercises everything except sockets, byte for byte.

use std::hash::BuildHasher as _;
use std::sync::Arc;

use agent_core::machine::{Call, Stamp, Unreachable};
use foldhash::fast::FixedState;
use portal_core::fault::RequestFaults;
use portal_core::{
    Body, Changes, EncodedResponse, Portal, PortalNow, PortalResponse, RawRequest, TypedCall,
};
use protocol::dialect::{Dialect, HeaderValues, RequestValues, SignedRequest};
use protocol::endpoint::Endpoint;
use protocol::json;
use protocol::pbx::cache::ReplyReader;
use protocol::pbx::call::{Reply, Request};
use protocol::sign::SigningPublicKey;
use protocol::time::{Timestamp, UnixSeconds};

use super::lifecycle::SimNode;

/// How much of the real wire format a simulation exercises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Wire {
    /// Messages are passed in memory. The holder of a key is trusted to have signed with it.
    Typed,
    /// Requests and responses are serialized as JSON. Signatures are trusted as in [`Wire::Typed`].
    Json,
    /// Requests are also signed and verified, so the messages match those sent over HTTP.
    Signed,
}

/// A request in transit.
#[derive(Debug)]
pub(super) enum WireRequest {
    Typed(TypedCall),
    Json {
        /// Of the request in this call, only the path parameters are used.
        call: TypedCall,
        body: Vec<u8>,
    },
    Signed(HttpRequest),
}

/// A request as it is sent over HTTP.
#[derive(Debug)]
pub(super) struct HttpRequest {
    method: &'static str,
    path: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

/// A response in transit.
#[derive(Debug)]
pub(super) enum WireResponse {
    Typed(PortalResponse),
    Bytes(EncodedResponse),
}

impl Wire {
    /// Encodes a request for this wire.
    ///
    /// # Errors
    /// If the node does not have the signing key. Nothing is sent.
    pub(super) fn encode(
        self,
        dialect: &Dialect,
        node: &mut SimNode,
        call: Call<Request>,
        request_hash: RequestHash,
        time: Timestamp,
    ) -> Result<WireRequest, Unreachable> {
        let Call { request, stamp, .. } = call;
        if self == Self::Signed {
            return encode_signed(dialect, node, &request, stamp, time);
        }

        let (agent, key, at) = match stamp {
            Some(stamp) if node.host.holds(&stamp.key) => {
                (Some(stamp.agent), stamp.key.signing, stamp.at)
            }
            Some(_) => return Err(missing_key()),
            None => (None, SigningPublicKey([0; 32]), UnixSeconds(0)),
        };
        let call = TypedCall {
            // Replaces the signed bytes: the timestamp, and a hash of the method, path and body.
            fingerprint: (u128::from(at.0) << 64 | u128::from(request_hash.0)).to_be_bytes(),
            agent,
            key,
            at,
            request,
        };

        Ok(match self {
            Self::Json => WireRequest::Json {
                body: node.requests.body(&call.request),
                call,
            },
            Self::Typed | Self::Signed => WireRequest::Typed(call),
        })
    }
}

/// Builds the HTTP request, with a signature if it has a stamp.
fn encode_signed(
    dialect: &Dialect,
    node: &mut SimNode,
    request: &Request,
    stamp: Option<Stamp>,
    time: Timestamp,
) -> Result<WireRequest, Unreachable> {
    let SimNode {
        host,
        requests,
        facts,
        ..
    } = node;
    let method = request.method();
    let values = RequestValues {
        cluster_id: Some(facts.config.cluster_id.as_str()),
        node_name: Some(facts.config.node_name.as_str()),
        agent_id: stamp.as_ref().map(|it| it.agent.as_str()),
        time: Some(time),
    };
    let path = dialect.request_target(&request.route(), &values);
    let body = dialect.request_body(request.endpoint(), requests.body(request), &values);
    let mut headers = vec![("Accept".to_owned(), "application/json".to_owned())];
    if method == "POST" {
        headers.push(("Content-Type".to_owned(), "application/json".to_owned()));
    }

    if let Some(stamp) = stamp {
        let timestamp = dialect.format_timestamp(stamp.at);
        let parts = SignedRequest {
            method,
            path: &path,
            agent_id: stamp.agent.as_str(),
            timestamp: &timestamp,
            body: &body,
        };
        let extras = &dialect.signature_extras(&parts, &stamp.key.signing);
        let signed = dialect.signed_bytes_with(&parts, extras);
        let signature = host.sign(&stamp.key, &signed).ok_or_else(missing_key)?;

        let values = HeaderValues {
            agent_id: parts.agent_id,
            timestamp: &timestamp,
            signature: &dialect.format_signature(&signature),
            extras,
        };
        headers.extend(
            dialect
                .signature_headers()
                .iter()
                .map(|it| (it.name().to_owned(), it.write(values).into_owned())),
        );
    }

    Ok(WireRequest::Signed(HttpRequest {
        method,
        path,
        headers,
        body,
    }))
}

fn missing_key() -> Unreachable {
    Unreachable {
        why: "the signing key is missing on this node".into(),
    }
}

impl WireRequest {
    /// The faults that apply to this request at the portal.
    pub(super) fn faults(&self, portal: &Portal, now: PortalNow) -> Option<RequestFaults> {
        match self {
            Self::Typed(call) | Self::Json { call, .. } => {
                portal.select_faults_typed(call.agent.as_ref(), &call.request, now)
            }
            Self::Signed(request) => request.with_raw(|raw| portal.select_faults(raw, now)),
        }
    }

    /// Delivers the request to the portal with faults applied.
    pub(super) fn deliver_with_faults(
        self,
        portal: &Portal,
        now: PortalNow,
        faults: &mut RequestFaults,
    ) -> EncodedResponse {
        faults.prepare(portal, now);
        let (response, _) = faults.respond(portal, now, |now| self.handle(portal, now));
        let mut encoded = response.encode(&portal.settings().dialect);
        faults.corrupt(portal, &mut encoded, now);
        encoded
    }

    /// Delivers the request to the portal.
    pub(super) fn deliver(self, portal: &Portal, now: PortalNow) -> WireResponse {
        let is_typed = matches!(self, Self::Typed(_));
        let (response, _) = self.handle(portal, now);
        if is_typed {
            WireResponse::Typed(response)
        } else {
            WireResponse::Bytes(response.encode(&portal.settings().dialect))
        }
    }

    fn handle(self, portal: &Portal, now: PortalNow) -> (PortalResponse, Changes) {
        match self {
            Self::Typed(call) => portal.respond_typed(call, now),
            Self::Json { mut call, body } => {
                call.request = read_body(portal, &call, &body);
                portal.respond_typed(call, now)
            }
            Self::Signed(request) => request.with_raw(|raw| portal.respond(raw, now)),
        }
    }
}

impl HttpRequest {
    fn with_raw<T>(&self, f: impl FnOnce(&RawRequest<'_>) -> T) -> T {
        f(&RawRequest {
            method: self.method,
            target: &self.path,
            headers: &borrow_headers(&self.headers),
            body: Body::Complete(&self.body),
        })
    }
}

impl WireResponse {
    /// Encodes an injected response for this wire.
    pub(super) fn injected(response: PortalResponse, wire: Wire, dialect: &Dialect) -> Self {
        match wire {
            Wire::Typed => Self::Typed(response),
            Wire::Json | Wire::Signed => Self::Bytes(response.encode(dialect)),
        }
    }

    /// The HTTP form of the response. Corruption operates on bytes, on every wire.
    pub(super) fn into_bytes(self, dialect: &Dialect) -> EncodedResponse {
        match self {
            Self::Typed(response) => response.encode(dialect),
            Self::Bytes(encoded) => encoded,
        }
    }

    /// Parses the response as the agent does.
    pub(super) fn into_reply(
        self,
        dialect: &Dialect,
        endpoint: Endpoint,
        replies: &mut ReplyReader,
    ) -> Reply {
        match self {
            Self::Typed(response) => response.into_reply(),
            Self::Bytes(encoded) => {
                let headers = borrow_headers(&encoded.headers);
                replies.read(dialect, endpoint, encoded.status, &headers, &encoded.body)
            }
        }
    }
}

/// Headers in the form that the parsers take.
pub(super) fn borrow_headers(headers: &[(impl AsRef<str>, String)]) -> Vec<(&str, &[u8])> {
    headers
        .iter()
        .map(|(name, value)| (name.as_ref(), value.as_bytes()))
        .collect()
}

/// The hash of a request.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct RequestHash(u64);

impl RequestHash {
    pub(super) fn of(request: &Request) -> Self {
        Self(FixedState::default().hash_one(request))
    }
}

const ROUND_TRIP: &str = "a serialized request parses again";

/// Parses a request's body as the portal does. Path parameters come from the original request.
fn read_body(portal: &Portal, call: &TypedCall, body: &[u8]) -> Request {
    fn parse<T: serde::de::DeserializeOwned>(body: &[u8]) -> Arc<T> {
        json::parse(body).map(Arc::new).expect(ROUND_TRIP)
    }
    match &call.request {
        Request::Enroll(_) => Request::Enroll(parse(body)),
        Request::Sync(_) => Request::Sync(match &call.agent {
            Some(agent) => portal.read_report(agent, body).expect(ROUND_TRIP),
            None => parse(body),
        }),
        Request::Events { operation, .. } => Request::Events {
            operation: operation.clone(),
            body: parse(body),
        },
        Request::Manifest(release) => Request::Manifest(release.clone()),
        Request::RotateKey(_) => Request::RotateKey(parse(body)),
    }
}
