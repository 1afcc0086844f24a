//! The HTTP client for the portal. It encodes, signs and sends a request, and parses the response.
//!
//! The state machine decides the content, the timing and the signed timestamp. A [`Signer`] holds
//! the private keys. Each call is exactly one request, with no retries.

use std::sync::Arc;
use std::time::SystemTime;

use agent_core::machine::{Call, KeyHandle, Machine, Stamp, Unreachable};
use agent_core::port::Portal;
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use protocol::dialect::{Dialect, HeaderValues, RequestValues, SignedRequest};
use protocol::endpoint::Endpoint;
use protocol::id::{ClusterId, NodeName};
use protocol::json::JsonError;
use protocol::outcome::Outcome;
use protocol::pbx::cache::{ReplyReader, RequestWriter};
use protocol::pbx::call::{BrokenBody, Reply, Request, read_reply};
use protocol::sign::Signature;
use protocol::time::Timestamp;

use crate::intercept::{Intercepted, Interceptor};
use crate::meter::{InFlightCall, Meter};
use crate::transport::{Connection, Exchange, RawResponse, TimeoutMode, Transport};

/// Holds an agent's private keys.
pub trait Signer: Send {
    /// Signs `bytes`. Returns `None` if the key is unknown.
    fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature>;
}

/// A dialect with its header names parsed once, shared by all agents that use it.
#[derive(Debug, Clone)]
pub struct DialectHeaders(Arc<HeaderNames>);

#[derive(Debug)]
struct HeaderNames {
    dialect: Dialect,
    /// In the order of the dialect's templates.
    names: Vec<HeaderName>,
}

impl DialectHeaders {
    pub fn new(dialect: Dialect) -> Self {
        let name = |text: &str| {
            HeaderName::from_bytes(text.as_bytes())
                .expect("header names are validated when the dialect is parsed")
        };
        Self(Arc::new(HeaderNames {
            names: dialect
                .signature_headers()
                .iter()
                .map(|it| name(it.name()))
                .collect(),
            dialect,
        }))
    }

    pub fn dialect(&self) -> &Dialect {
        &self.0.dialect
    }

    /// Sets the signature headers of a request.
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
        let request = SignedRequest {
            method: exchange.method.as_str(),
            path: exchange.path,
            agent_id: stamp.agent.as_str(),
            timestamp: &timestamp,
            body: &exchange.body,
        };
        let extras = &names.dialect.signature_extras(&request, &stamp.key.signing);
        let signed = names.dialect.signed_bytes_with(&request, extras);
        let signature = signer.sign(&stamp.key, &signed).ok_or(Unreachable {
            why: "the signing key is missing on this node".into(),
        })?;
        let values = HeaderValues {
            agent_id: stamp.agent.as_str(),
            timestamp: &timestamp,
            signature: &names.dialect.format_signature(&signature),
            extras,
        };
        for (name, template) in names.names.iter().zip(names.dialect.signature_headers()) {
            exchange
                .headers
                .insert(name, header_value(&template.write(values)));
        }
        Ok(())
    }
}

impl Default for DialectHeaders {
    fn default() -> Self {
        Self::new(Dialect::default())
    }
}

/// One agent's HTTP client for its portal.
#[derive(Debug)]
pub struct HttpPortal<S, M = ()> {
    connection: Connection,
    interceptor: Option<Box<dyn Interceptor>>,
    dialect_headers: DialectHeaders,
    signer: S,
    meter: M,
    caches: Option<Caches>,
    /// Set only if the dialect can use it.
    node: Option<Box<NodeNames>>,
}

/// See [`HttpPortal::with_reply_cache`].
#[derive(Debug, Default)]
struct Caches {
    requests: RequestWriter,
    replies: ReplyReader,
}

/// The names that a dialect can put into a request.
#[derive(Debug)]
struct NodeNames {
    cluster: ClusterId,
    node: NodeName,
}

impl<S: Signer, M: Meter> HttpPortal<S, M> {
    /// Creates a client with its own connection, which the first call opens.
    pub fn new(
        transport: &Transport,
        dialect_headers: DialectHeaders,
        signer: S,
        meter: M,
    ) -> Self {
        let dialect = dialect_headers.dialect();
        let base = transport.base();
        let dialect_headers = if dialect.needs_url_prefix(base.prefix()) {
            DialectHeaders::new(base.locate(dialect))
        } else {
            dialect_headers
        };
        Self {
            connection: transport.connection(),
            interceptor: None,
            dialect_headers,
            signer,
            meter,
            caches: None,
            node: None,
        }
    }

    /// Sets the values of a dialect's `{cluster_id}` and `{node_name}`.
    #[must_use]
    pub fn for_node(mut self, cluster: &ClusterId, node: &NodeName) -> Self {
        if self.dialect_headers.dialect().shapes_requests() {
            self.node = Some(Box::new(NodeNames {
                cluster: cluster.clone(),
                node: node.clone(),
            }));
        }
        self
    }

    /// The path with its query, and the body, as they are signed and sent.
    fn encode(
        &mut self,
        request: &Request,
        stamp: Option<&Stamp>,
    ) -> Result<(String, Vec<u8>), Unreachable> {
        let dialect = self.dialect_headers.dialect();
        let endpoint = request.endpoint();
        let body = match &mut self.caches {
            Some(Caches { requests, .. }) => requests.body(request),
            None => request.body(),
        };
        if !dialect.shapes_requests() {
            return Ok((
                request.path(dialect),
                dialect.request_to_wire(endpoint, body),
            ));
        }
        if self.node.is_none() && dialect.names_node(endpoint) {
            return Err(Unreachable {
                why: "the dialect needs {cluster_id} or {node_name}, and this client has neither"
                    .into(),
            });
        }
        let values = RequestValues {
            cluster_id: self.node.as_ref().map(|it| it.cluster.as_str()),
            node_name: self.node.as_ref().map(|it| it.node.as_str()),
            agent_id: stamp.map(|it| it.agent.as_str()),
            time: Some(request_time(stamp)),
        };
        Ok((
            dialect.request_target(&request.route(), &values),
            dialect.request_body(endpoint, body, &values),
        ))
    }

    /// Skips parsing a document, and serializing a report, that repeats the previous one. For load
    /// generators; a node's agent does both every time.
    #[must_use]
    pub fn with_reply_cache(mut self) -> Self {
        self.caches = Some(Caches::default());
        self
    }

    /// Simulates a call during a network partition: closes the connection, waits for the connect
    /// timeout and records the failure.
    pub async fn call_while_partitioned(&mut self, call: &Call<Request>) -> Unreachable {
        let endpoint = call.request.endpoint();
        self.meter.planned(endpoint, call.intended);
        let mut in_flight = InFlightCall::start(&mut self.meter, endpoint, call.intended);
        in_flight.blocked();
        let failure = self.connection.simulate_connect_timeout().await;
        in_flight.end(failure.outcome());
        Unreachable {
            why: failure.to_string().into(),
        }
    }
    pub fn meter(&self) -> &M {
        &self.meter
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

        let (path, body) = self
            .encode(&request, stamp.as_ref())
            .inspect_err(|_| self.meter.dropped(endpoint))?;
        let dialect = &self.dialect_headers.0.dialect;
        let mut exchange = Exchange {
            method: method(&request),
            path: &path,
            headers: headers(&request),
            body: Bytes::from(body),
            timeout_mode: timeout_mode(endpoint),
        };
        if let Some(stamp) = &stamp
            && let Err(error) = self
                .dialect_headers
                .sign(&mut exchange, stamp, &self.signer)
        {
            self.meter.dropped(endpoint);
            return Err(error);
        }

        let mut in_flight = InFlightCall::start(&mut self.meter, endpoint, intended);
        let sent = exchange.body.len();
        let call = Intercepted {
            connection: &mut self.connection,
            exchange,
            stamp: stamp.as_ref(),
            observer: &mut in_flight,
        };
        let response = call.send(&mut self.interceptor).await;
        in_flight.used_connection(self.connection.usage());

        match response {
            Ok(raw) => {
                // Only the headers of an error response are read.
                let headers: Vec<_> = raw
                    .header_pairs()
                    .take_while(|_| raw.status != 200)
                    .collect();
                let mut reply = match &mut self.caches {
                    Some(Caches { replies, .. }) => {
                        replies.read(dialect, endpoint, raw.status, &headers, &raw.body)
                    }
                    None => read_reply(dialect, endpoint, raw.status, &headers, &raw.body),
                };
                explain_unreadable_response(&mut reply, &raw);

                in_flight.responded(raw.status);
                in_flight.transferred(sent, raw.body.len());
                in_flight.end(Outcome::of(&reply));
                Ok(reply)
            }
            Err(failure) => {
                in_flight.end(failure.outcome);
                Err(Unreachable {
                    why: failure.reason.into(),
                })
            }
        }
    }
}

/// The time of signing. An enrollment has none, and the agent does not know the portal's clock yet,
/// so it gets this machine's time.
fn request_time(stamp: Option<&Stamp>) -> Timestamp {
    let seconds = match stamp {
        Some(stamp) => stamp.at.0,
        None => SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_secs(),
    };
    Timestamp::from_unix_ms(seconds.saturating_mul(1000).try_into().unwrap_or(i64::MAX))
}

/// Names a redirect or a compressed body, which the parser reports only as a status or as invalid
/// JSON.
fn explain_unreadable_response(reply: &mut Reply, raw: &RawResponse) {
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

/// A download times out only when it stalls (WIRE-7).
fn timeout_mode(endpoint: Endpoint) -> TimeoutMode {
    match endpoint {
        Endpoint::Manifest => TimeoutMode::Stall,
        Endpoint::Enroll
        | Endpoint::Sync
        | Endpoint::Events
        | Endpoint::RotateKey
        | Endpoint::CheckIn => TimeoutMode::Whole,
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

/// Converts text that is already validated as printable ASCII into a header value.
fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("IDs, times and encoded signatures are printable ASCII")
}
