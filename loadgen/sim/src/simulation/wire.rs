//! The way between an agent and the portal: how much of the real wire there is, and what travels on it.
//!
//! The same two machines meet over each of them, and behave the same. [`Wire::Typed`] is for a fleet's day in seconds;
//! [`Wire::Signed`] does everything but sockets, byte for byte.

use std::hash::BuildHasher as _;
use std::sync::Arc;

use agent_core::machine::{Call, Unreachable};
use foldhash::fast::FixedState;
use portal_core::{
    Body, EncodedResponse, Portal, PortalNow, PortalResponse, RawRequest, RequestFaults, TypedCall,
};
use protocol::dialect::{Dialect, SignedRequest};
use protocol::endpoint::Endpoint;
use protocol::json;
use protocol::pbx::cache::{LastReport, ReplyReader};
use protocol::pbx::call::{Reply, Request};
use protocol::sign::SigningPublicKey;
use protocol::time::UnixSeconds;

use super::life::Life;

/// How much of the real wire there is between agents and portal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Wire {
    /// Values change hands; who holds a key is believed to have signed with it.
    Typed,
    /// Requests and answers are written and read as JSON, each way; signatures as with [`Wire::Typed`].
    Json,
    /// Requests are written, signed and verified, answers written and read: all that HTTP carries.
    Signed,
}

/// A request on its way.
#[derive(Debug)]
pub(super) enum Parcel {
    Typed(TypedCall),
    Json {
        claim: Claim,
        body: Vec<u8>,
    },
    Signed {
        method: &'static str,
        path: String,
        headers: Vec<(String, String)>,
        body: Vec<u8>,
    },
}

/// Who has signed a request that has no signature, and what cannot be told from its body.
#[derive(Debug)]
pub(super) struct Claim {
    /// The request as it was made; only what its path says is taken from it.
    sent: Request,
    agent: Option<protocol::id::AgentId>,
    key: SigningPublicKey,
    at: UnixSeconds,
    content: Content,
}

/// An answer on its way.
#[derive(Debug)]
pub(super) enum Returned {
    Typed(PortalResponse),
    Bytes(EncodedResponse),
}

impl Wire {
    /// Makes a request ready to travel.
    ///
    /// # Errors
    /// When the node does not hold the key that it is to be signed with: then nothing is sent.
    pub(super) fn pack(
        self,
        dialect: &Dialect,
        life: &mut Life,
        call: Call<Request>,
        content: Content,
    ) -> Result<Parcel, Unreachable> {
        let Call { request, stamp, .. } = call;
        let Life { host, wrote, .. } = life;
        let not_held = || Unreachable {
            why: "the signing key is missing on this node".into(),
        };
        if self == Self::Signed {
            let (method, path) = (request.method(), request.path(dialect));
            let body = dialect.request_to_wire(request.endpoint(), write(&request, wrote));
            let mut headers = vec![("Accept".to_owned(), "application/json".to_owned())];
            if method == "POST" {
                headers.push(("Content-Type".to_owned(), "application/json".to_owned()));
            }
            if let Some(stamp) = stamp {
                let timestamp = dialect.format_timestamp(stamp.at);
                let signed = dialect.signed_bytes(&SignedRequest {
                    method,
                    path: &path,
                    agent_id: stamp.agent.as_str(),
                    timestamp: &timestamp,
                    body: &body,
                });
                let signature = host.sign(&stamp.key, &signed).ok_or_else(not_held)?;
                headers.extend([
                    (
                        dialect.header_agent_id().to_owned(),
                        stamp.agent.to_string(),
                    ),
                    (dialect.header_timestamp().to_owned(), timestamp),
                    (
                        dialect.header_signature().to_owned(),
                        dialect.format_signature(&signature),
                    ),
                ]);
            }
            return Ok(Parcel::Signed {
                method,
                path,
                headers,
                body,
            });
        }
        let claim = match stamp {
            Some(stamp) if host.holds(&stamp.key) => Claim {
                agent: Some(stamp.agent),
                key: stamp.key.signing,
                at: stamp.at,
                content,
                sent: request,
            },
            Some(_) => return Err(not_held()),
            None => Claim {
                agent: None,
                key: SigningPublicKey([0; 32]),
                at: UnixSeconds(0),
                content,
                sent: request,
            },
        };
        Ok(match self {
            Self::Json => Parcel::Json {
                body: write(&claim.sent, wrote),
                claim,
            },
            Self::Typed | Self::Signed => Parcel::Typed(typed(claim)),
        })
    }
}

impl Parcel {
    /// What strikes it at the portal.
    pub(super) fn strikes(&self, portal: &Portal, now: PortalNow) -> Option<RequestFaults> {
        match self {
            Self::Typed(call) => {
                portal.select_faults_typed(call.agent.as_ref(), &call.request, now)
            }
            Self::Json { claim, .. } => {
                portal.select_faults_typed(claim.agent.as_ref(), &claim.sent, now)
            }
            Self::Signed { .. } => self.raw(|request| portal.select_faults(request, now)),
        }
    }

    /// It arrives, and faults strike it.
    pub(super) fn deliver_struck(
        self,
        portal: &Portal,
        now: PortalNow,
        strikes: &mut RequestFaults,
    ) -> EncodedResponse {
        strikes.prepare(portal, now);
        let (answer, _) = strikes.respond(portal, now, |now| match self {
            Self::Typed(call) => portal.respond_typed(call, now),
            Self::Json { mut claim, body } => {
                claim.sent = read(portal, &claim, &body);
                portal.respond_typed(typed(claim), now)
            }
            Self::Signed { .. } => self.raw(|request| portal.respond(request, now)),
        });
        let mut encoded = answer.encode(&portal.settings().dialect);
        strikes.corrupt(portal, &mut encoded, now);
        encoded
    }

    /// The bytes of a signed one, as they are read; an empty request of the others, which have none.
    fn raw<T>(&self, ask: impl FnOnce(&RawRequest<'_>) -> T) -> T {
        let Self::Signed {
            method,
            path: target,
            headers,
            body,
        } = self
        else {
            return ask(&RawRequest {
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
        ask(&RawRequest {
            method,
            target,
            headers: &headers,
            body: Body::Complete(body),
        })
    }

    /// It arrives.
    pub(super) fn deliver(self, portal: &Portal, now: PortalNow) -> Returned {
        let dialect = &portal.settings().dialect;
        match self {
            Self::Typed(call) => Returned::Typed(portal.respond_typed(call, now).0),
            Self::Json { mut claim, body } => {
                claim.sent = read(portal, &claim, &body);
                let (answer, _) = portal.respond_typed(typed(claim), now);
                Returned::Bytes(answer.encode(dialect))
            }
            Self::Signed { .. } => {
                let (answer, _) = self.raw(|request| portal.respond(request, now));
                Returned::Bytes(answer.encode(dialect))
            }
        }
    }
}

impl Returned {
    /// An answer that was given in the portal's place, as this wire carries answers.
    pub(super) fn in_place(answer: PortalResponse, wire: Wire, dialect: &Dialect) -> Self {
        match wire {
            Wire::Typed => Self::Typed(answer),
            Wire::Json | Wire::Signed => Self::Bytes(answer.encode(dialect)),
        }
    }

    /// As HTTP has it: what can break has bytes, whatever the wire.
    pub(super) fn into_bytes(self, dialect: &Dialect) -> EncodedResponse {
        match self {
            Self::Typed(answer) => answer.encode(dialect),
            Self::Bytes(encoded) => encoded,
        }
    }

    /// What the agent learns from it.
    pub(super) fn into_reply(
        self,
        dialect: &Dialect,
        endpoint: Endpoint,
        replies: &mut ReplyReader,
    ) -> Reply {
        match self {
            Self::Typed(answer) => answer.into_reply(),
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

fn typed(claim: Claim) -> TypedCall {
    let Claim {
        sent,
        agent,
        key,
        at,
        content: Content(content),
    } = claim;
    TypedCall {
        // Stands for what is signed: the timestamp as it is, and a hash of method, path and body.
        fingerprint: (u128::from(at.0) << 64 | u128::from(content)).to_be_bytes(),
        agent,
        key,
        at,
        request: sent,
    }
}

/// A request as a hash.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Content(u64);

impl Content {
    pub(super) fn of(request: &Request) -> Self {
        Self(FixedState::default().hash_one(request))
    }
}

const READS_BACK: &str = "an agent's request reads back as it was written";

/// Writes a request's body. `last` is the agent's last report.
fn write(request: &Request, last: &mut Option<Box<LastReport>>) -> Vec<u8> {
    let Request::Sync(report) = request else {
        return request.body();
    };
    let again = last.as_mut().and_then(|last| last.write(report));
    again.unwrap_or_else(|| {
        let body = request.body();
        *last = LastReport::new(report, &body).map(Box::new);
        body
    })
}

/// Reads a request's body back, as a portal does. What the path says is taken from the request itself.
fn read(portal: &Portal, Claim { sent, agent, .. }: &Claim, body: &[u8]) -> Request {
    fn shape<T: serde::de::DeserializeOwned>(body: &[u8]) -> Arc<T> {
        json::parse(body).map(Arc::new).expect(READS_BACK)
    }
    match sent {
        Request::Enroll(_) => Request::Enroll(shape(body)),
        Request::Sync(_) => Request::Sync(match agent {
            Some(agent) => (portal.read_report(agent, body)).expect(READS_BACK),
            None => shape(body),
        }),
        Request::Events { operation, .. } => Request::Events {
            operation: operation.clone(),
            body: shape(body),
        },
        Request::Manifest(release) => Request::Manifest(release.clone()),
        Request::RotateKey(_) => Request::RotateKey(shape(body)),
    }
}
