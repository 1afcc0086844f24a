//! The portal as an agent reaches it over a network: encode, hash, sign, exchange, read.
//!
//! The machine has decided what is sent, when, and which second is signed; the private halves of its keys are a
//! [`Signer`]'s. One call is one request: nothing is tried again here.

use std::sync::Arc;

use agent_core::machine::{Call, KeyHandle, Machine, Stamp, Unreachable};
use agent_core::port::Portal;
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use protocol::dialect::{Dialect, SignedRequest};
use protocol::endpoint::Endpoint;
use protocol::json::JsonError;
use protocol::pbx::cache::ReplyReader;
use protocol::pbx::call::{BrokenBody, Reply, Request, read_reply};
use protocol::sign::Signature;
use record::Outcome;

use crate::intercept::{Intercepted, Interceptor};
use crate::meter::{Meter, Underway};
use crate::transport::{Connection, Exchange, Patience, Raw, Transport};

/// Who has the private halves of an agent's keys.
pub trait Signer: Send {
    /// Signs `bytes` with a key; none if there is no such key.
    fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature>;
}

/// What all agents that speak one dialect share: names, made once.
#[derive(Debug, Clone)]
pub struct Spoken(Arc<Names>);

#[derive(Debug)]
struct Names {
    dialect: Dialect,
    agent_id: HeaderName,
    timestamp: HeaderName,
    signature: HeaderName,
}

impl Spoken {
    /// Prepares a dialect.
    pub fn new(dialect: Dialect) -> Self {
        let name = |text: &str| {
            HeaderName::from_bytes(text.as_bytes())
                .expect("a dialect is checked to hold header names when it is read")
        };
        Self(Arc::new(Names {
            agent_id: name(dialect.header_agent_id()),
            timestamp: name(dialect.header_timestamp()),
            signature: name(dialect.header_signature()),
            dialect,
        }))
    }

    /// The dialect.
    pub fn dialect(&self) -> &Dialect {
        &self.0.dialect
    }

    /// Sets the three signature headers of a request.
    ///
    /// # Errors
    /// If `signer` does not hold the stamp's key.
    pub fn sign(
        &self,
        exchange: &mut Exchange<'_>,
        stamp: &Stamp,
        signer: &impl Signer,
    ) -> Result<(), Unreachable> {
        let names = &*self.0;
        let timestamp = names.dialect.format_timestamp(stamp.at);
        let signed = names.dialect.signed_bytes(&SignedRequest {
            method: exchange.method.as_str(),
            path: exchange.path,
            agent_id: stamp.agent.as_str(),
            timestamp: &timestamp,
            body: &exchange.body,
        });
        let signature = signer.sign(&stamp.key, &signed).ok_or(Unreachable {
            why: "the signing key is missing on this node".into(),
        })?;
        let headers = &mut exchange.headers;
        headers.insert(&names.agent_id, value(stamp.agent.as_str()));
        headers.insert(&names.timestamp, value(&timestamp));
        headers.insert(
            &names.signature,
            value(&names.dialect.format_signature(&signature)),
        );
        Ok(())
    }
}

impl Default for Spoken {
    /// This protocol.
    fn default() -> Self {
        Self::new(Dialect::default())
    }
}

/// One agent's way to its portal.
#[derive(Debug)]
pub struct HttpPortal<S, M = ()> {
    connection: Connection,
    interceptor: Option<Box<dyn Interceptor>>,
    spoken: Spoken,
    signer: S,
    meter: M,
    replies: Option<ReplyReader>,
}

impl<S: Signer, M: Meter> HttpPortal<S, M> {
    /// A way over a connection of its own, which the first call opens.
    pub fn new(transport: &Transport, spoken: Spoken, signer: S, meter: M) -> Self {
        Self {
            connection: transport.connection(),
            interceptor: None,
            spoken,
            signer,
            meter,
            replies: None,
        }
    }

    /// Skips parsing a document that is identical to the previous one. For load generators; a node's agent parses every response.
    #[must_use]
    pub fn with_reply_cache(mut self) -> Self {
        self.replies = Some(ReplyReader::default());
        self
    }

    /// A call while the way to the portal is cut: it is waited for as long as for any connection, counted, and given up. What
    /// was open is closed.
    pub async fn call_in_vain(&mut self, call: &Call<Request>) -> Unreachable {
        let endpoint = call.request.endpoint();
        self.meter.planned(endpoint, call.intended);
        let underway = Underway::start(&mut self.meter, endpoint, call.intended);
        let failure = self.connection.finds_nobody().await;
        underway.end(failure.outcome());
        Unreachable {
            why: failure.to_string().into(),
        }
    }

    /// Routes every exchange through `interceptor`, if there is one.
    #[must_use]
    pub fn intercepted_by(self, interceptor: Option<Box<dyn Interceptor>>) -> Self {
        Self {
            interceptor,
            ..self
        }
    }
}

impl<A, S, M> Portal<A> for HttpPortal<S, M>
where
    A: Machine<Request = Request, Reply = Reply>,
    S: Signer,
    M: Meter,
{
    async fn call(&mut self, call: Call<Request>) -> Result<Reply, Unreachable> {
        let Call {
            request,
            stamp,
            intended,
        } = call;
        let endpoint = request.endpoint();
        self.meter.planned(endpoint, intended);
        let dialect = &self.spoken.0.dialect;
        let path = request.path(dialect);
        let body = dialect.request_to_wire(endpoint, request.body());
        let mut exchange = Exchange {
            method: method(&request),
            path: &path,
            headers: headers(&request),
            body: Bytes::from(body),
            patience: patience(endpoint),
        };
        if let Some(stamp) = &stamp
            && let Err(unsigned) = self.spoken.sign(&mut exchange, stamp, &self.signer)
        {
            self.meter.dropped(endpoint);
            return Err(unsigned);
        }
        let mut underway = Underway::start(&mut self.meter, endpoint, intended);
        let call = Intercepted {
            connection: &mut self.connection,
            exchange,
            stamp: stamp.as_ref(),
            observer: &mut underway,
        };
        match call.send(&mut self.interceptor).await {
            Ok(raw) => {
                let headers: Vec<(&str, &[u8])> = raw
                    .headers
                    .iter()
                    .map(|(name, value)| (name.as_str(), value.as_bytes()))
                    .collect();
                let mut reply = match &mut self.replies {
                    Some(cache) => cache.read(dialect, endpoint, raw.status, &headers, &raw.body),
                    None => read_reply(dialect, endpoint, raw.status, &headers, &raw.body),
                };
                name_obstacle(&mut reply, &raw);
                underway.end(Outcome::of(&reply));
                Ok(reply)
            }
            Err(failure) => {
                underway.end(failure.outcome);
                Err(Unreachable {
                    why: failure.reason.into(),
                })
            }
        }
    }
}

/// Names a redirect or a compressed body, which the parser reports only as a status or as invalid JSON.
fn name_obstacle(reply: &mut Reply, raw: &Raw) {
    match reply {
        Reply::Done(_) => {}
        Reply::Refused(error) => error.detail = raw.describe_obstacle().or(error.detail.take()),
        Reply::Broken { why, .. } => {
            if let Some(obstacle) = raw.describe_obstacle() {
                *why = BrokenBody::Json(JsonError::Shape {
                    path: "unreadable response".to_owned(),
                    why: obstacle,
                });
            }
        }
    }
}

/// A download is limited by how long it stands still (WIRE-7).
fn patience(endpoint: Endpoint) -> Patience {
    match endpoint {
        Endpoint::Manifest => Patience::Stall,
        Endpoint::Enroll
        | Endpoint::Sync
        | Endpoint::Events
        | Endpoint::RotateKey
        | Endpoint::CheckIn => Patience::Whole,
    }
}

fn headers(request: &Request) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(8);
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    if request.method() == "POST" {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    headers
}

fn method(request: &Request) -> Method {
    match request.method() {
        "GET" => Method::GET,
        _ => Method::POST,
    }
}

/// A header's value from a word of a checked alphabet.
fn value(word: &str) -> HeaderValue {
    HeaderValue::from_str(word).expect("IDs, times and encoded signatures are printable ASCII")
}
