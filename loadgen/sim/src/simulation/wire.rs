//! The simulated channel between an agent and the portal, at three levels of realism.
//!
//! Both state machines behave identically at each level. [`Wire::Typed`] simulates a fleet's day in
//! seconds. [`Wire::Signed`] exercises everything except sockets, byte for byte.

use std::hash::BuildHasher as _;
use std::sync::Arc;

use agent_core::machine::{Call, Stamp, Unreachable};
use foldhash::fast::FixedState;
use portal_core::{
    Body, EncodedResponse, Portal, PortalNow, PortalResponse, RawRequest, RequestFaults, TypedCall,
};
use protocol::dialect::{Dialect, SignedRequest};
use protocol::endpoint::Endpoint;
use protocol::internal::{HeaderValues, RequestValues};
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
        claim: ClaimedIdentity,
        body: Vec<u8>,
    },
    Signed {
        method: &'static str,
        path: String,
        headers: Vec<(String, String)>,
        body: Vec<u8>,
    },
}

/// The claimed signer of an unsigned request, and other data that is not in the body.
#[derive(Debug)]
pub(super) struct ClaimedIdentity {
    /// The original request. Over JSON, only its path parameters are used.
    request: Request,
    agent: Option<protocol::id::AgentId>,
    key: SigningPublicKey,
    at: UnixSeconds,
    request_hash: RequestHash,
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

        let claim = match stamp {
            Some(stamp) if node.host.holds(&stamp.key) => ClaimedIdentity {
                agent: Some(stamp.agent),
                key: stamp.key.signing,
                at: stamp.at,
                request_hash,
                request,
            },
            Some(_) => return Err(missing_key()),
            None => ClaimedIdentity {
                agent: None,
                key: SigningPublicKey([0; 32]),
                at: UnixSeconds(0),
                request_hash,
                request,
            },
        };

        Ok(match self {
            Self::Json => WireRequest::Json {
                body: node.requests.body(&claim.request),
                claim,
            },
            Self::Typed | Self::Signed => WireRequest::Typed(typed(claim)),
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

    Ok(WireRequest::Signed {
        method,
        path,
        headers,
        body,
    })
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
            Self::Typed(call) => {
                portal.select_faults_typed(call.agent.as_ref(), &call.request, now)
            }
            Self::Json { claim, .. } => {
                portal.select_faults_typed(claim.agent.as_ref(), &claim.request, now)
            }
            Self::Signed { .. } => self.with_raw(|request| portal.select_faults(request, now)),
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
        let (response, _) = faults.respond(portal, now, |now| match self {
            Self::Typed(call) => portal.respond_typed(call, now),
            Self::Json { mut claim, body } => {
                claim.request = read_body(portal, &claim, &body);
                portal.respond_typed(typed(claim), now)
            }
            Self::Signed { .. } => self.with_raw(|request| portal.respond(request, now)),
        });
        let mut encoded = response.encode(&portal.settings().dialect);
        faults.corrupt(portal, &mut encoded, now);
        encoded
    }

    /// Calls `f` with the raw form of a signed request. Other variants have none and pass an empty
    /// request.
    fn with_raw<T>(&self, f: impl FnOnce(&RawRequest<'_>) -> T) -> T {
        let Self::Signed {
            method,
            path: target,
            headers,
            body,
        } = self
        else {
            return f(&RawRequest {
                method: "",
                target: "",
                headers: &[],
                body: Body::Complete(&[]),
            });
        };
        let headers: Vec<(&str, &[u8])> = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        f(&RawRequest {
            method,
            target,
            headers: &headers,
            body: Body::Complete(body),
        })
    }

    /// Delivers the request to the portal.
    pub(super) fn deliver(self, portal: &Portal, now: PortalNow) -> WireResponse {
        let dialect = &portal.settings().dialect;
        match self {
            Self::Typed(call) => WireResponse::Typed(portal.respond_typed(call, now).0),
            Self::Json { mut claim, body } => {
                claim.request = read_body(portal, &claim, &body);
                let (response, _) = portal.respond_typed(typed(claim), now);
                WireResponse::Bytes(response.encode(dialect))
            }
            Self::Signed { .. } => {
                let (response, _) = self.with_raw(|request| portal.respond(request, now));
                WireResponse::Bytes(response.encode(dialect))
            }
        }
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
            Self::Bytes(EncodedResponse {
                status,
                headers,
                body,
            }) => {
                let headers: Vec<(&str, &[u8])> = headers
                    .iter()
                    .map(|(name, value)| (*name, value.as_bytes()))
                    .collect();
                replies.read(dialect, endpoint, status, &headers, &body)
            }
        }
    }
}

fn typed(claim: ClaimedIdentity) -> TypedCall {
    let ClaimedIdentity {
        request,
        agent,
        key,
        at,
        request_hash: RequestHash(request_hash),
    } = claim;
    TypedCall {
        // Replaces the signed bytes: the timestamp, and a hash of the method, path and body.
        fingerprint: (u128::from(at.0) << 64 | u128::from(request_hash)).to_be_bytes(),
        agent,
        key,
        at,
        request,
    }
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
fn read_body(
    portal: &Portal,
    ClaimedIdentity { request, agent, .. }: &ClaimedIdentity,
    body: &[u8],
) -> Request {
    fn parse<T: serde::de::DeserializeOwned>(body: &[u8]) -> Arc<T> {
        json::parse(body).map(Arc::new).expect(ROUND_TRIP)
    }
    match request {
        Request::Enroll(_) => Request::Enroll(parse(body)),
        Request::Sync(_) => Request::Sync(match agent {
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
