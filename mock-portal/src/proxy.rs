//! Forwards agents' requests to an external portal or Manager and injects faults on the way. The
//! journal records them.
//!
//! Each agent connection has its own upstream connection, so the upstream sees the reconnects that
//! a fault causes.

use std::str::FromStr;
use std::sync::Arc;

use agent_drive::transport::{Connection, Exchange, TimeoutMode, Transport};
use bytes::Bytes;
use http::header::ORIGIN;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use portal_core::fault::relay::{Outgoing, Relay};
use portal_core::{EncodedResponse, Explanation, Portal};
use protocol::checkin::parse_last_access_path;
use protocol::dialect::{Dialect, Message};
use protocol::endpoint::{self, Endpoint};
use protocol::id::AgentId;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::agent_api::{Aborted, Peer, close_after, to_http_response};
use crate::clock::Clock;
use crate::journal::flight::{Arrival, Flight, Outcome};
use crate::journal::{Journal, Node};

/// Hop-by-hop request headers, and `Accept-Encoding` because faults need uncompressed bodies.
const NOT_FORWARDED: [&str; 9] = [
    "accept-encoding",
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "proxy-authorization",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The portal or Manager behind a proxy.
#[derive(Debug)]
pub struct Upstream {
    /// For the agents' routes. It has the user's headers and client certificate.
    pub with_credentials: Transport,
    /// For all other requests, such as downloads.
    pub anonymous: Transport,
}

/// The state that all proxied connections share.
pub(crate) struct Proxy {
    relay: Relay,
    upstream: Upstream,
    journal: Arc<Journal>,
    clock: Clock,
}

/// One agent's connection through the proxy.
pub(crate) struct ProxiedConnection {
    proxy: Arc<Proxy>,
    with_credentials: Mutex<Connection>,
    anonymous: Mutex<Connection>,
}

impl Proxy {
    pub(crate) fn new(
        rules: Arc<Portal>,
        upstream: Upstream,
        journal: Arc<Journal>,
        clock: Clock,
    ) -> Self {
        Self {
            relay: Relay::new(rules),
            upstream,
            journal,
            clock,
        }
    }

    /// Forgets the effects of earlier faults. The upstream is not reset.
    pub(crate) fn reset(&self) {
        self.relay.reset();
    }

    pub(crate) fn accept(self: &Arc<Self>) -> Arc<ProxiedConnection> {
        Arc::new(ProxiedConnection {
            proxy: Arc::clone(self),
            with_credentials: Mutex::new(self.upstream.with_credentials.connection()),
            anonymous: Mutex::new(self.upstream.anonymous.connection()),
        })
    }

    /// Records a request in the journal.
    async fn arrive(&self, head: &Parts, path: &str, endpoint: Option<Endpoint>) -> Flight<'_> {
        let arrival = Arrival {
            head,
            target: match endpoint {
                Some(Endpoint::CheckIn) => head.uri.path(),
                _ => path,
            },
            endpoint,
            dialect: &self.relay.rules().settings().dialect,
        };
        let node_of = |agent: &AgentId| {
            let (cluster, name) = self.relay.node_of(agent)?;
            Some(Node {
                cluster: cluster.parse().ok()?,
                name: name.parse().ok()?,
            })
        };
        self.journal.arrive(arrival, self.clock, node_of).await
    }
}

impl ProxiedConnection {
    pub(crate) async fn forward(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Aborted> {
        let Proxy { relay, clock, .. } = &*self.proxy;
        let dialect = &relay.rules().settings().dialect;
        let (head, mut incoming) = request.into_parts();
        let path = head.uri.path_and_query().map_or("/", |it| it.as_str());
        let route = endpoint::route(dialect, head.method.as_str(), path).ok();
        let endpoint = route.map(|route| route.endpoint);

        let mut flight = self.proxy.arrive(&head, path, endpoint).await;
        let Some(body) = flight.read_body(&mut incoming, dialect).await? else {
            let expected = "a body within the size limit";
            let response = fail(flight, 413, expected, "the request body is too large");
            return Ok(close_after(response, &head, incoming));
        };

        if head.headers.contains_key(ORIGIN) {
            let text =
                "requests with an Origin header are not forwarded, because web pages send them";
            return Ok(fail(flight, 403, "a request from an agent", text));
        }
        let upstream = if is_agent_route(&head, endpoint) {
            &self.with_credentials
        } else {
            &self.anonymous
        };

        let request = Outgoing {
            method: &head.method,
            path,
            headers: &head.headers,
            body: &body,
            sender: None,
        };
        let mut relayed = relay.begin(request, clock.now());
        flight.record_faults(relayed.names());
        let has_faults = relayed.applied_faults().next().is_some();

        let started_at = Instant::now();
        let delay = async {
            while let Some(wait) = relayed.next_wait(started_at.elapsed(), clock.now()) {
                sleep(wait).await;
            }
        };
        flight.unless_reset(delay).await?;

        let mut outcome = Outcome::default();
        let (mut encoded, other_headers) = match relayed.local_response(&body, clock.now()) {
            Some(injected) => {
                outcome.explanation = relayed.explanation().cloned().map(Box::new);
                (injected, HeaderMap::new())
            }
            None => {
                let mut headers = forwarded_headers(head.headers, head.extensions.get());
                relayed.prepare(&mut headers);
                let exchange = Exchange {
                    method: head.method,
                    path,
                    headers,
                    body: body.clone(),
                    timeout_mode: TimeoutMode::Stall,
                };
                let mut upstream = upstream.lock().await;
                let result = flight
                    .unless_reset(upstream.exchange(exchange, &mut ()))
                    .await?;
                let mut raw = match result {
                    Ok(raw) => raw,
                    Err(failure) => {
                        let failure = upstream.describe(failure).reason;
                        tracing::warn!(%failure, "upstream request failed");
                        let text = format!("upstream request failed: {failure}");
                        return Ok(fail(flight, 502, "a response from the upstream", &text));
                    }
                };

                if let Some(endpoint) = endpoint
                    && is_accepted(dialect, endpoint, raw.status)
                {
                    outcome.proven = true;
                    outcome.agent = match endpoint {
                        Endpoint::Enroll => {
                            field(dialect, Message::EnrollResponse, &raw.body, "agent_id")
                        }
                        _ => flight.claimed_agent().cloned(),
                    };
                }

                // It describes the upstream connection, not the agent's.
                raw.headers.remove("keep-alive");
                let encoded = relayed.rewrite(raw.status, &mut raw.headers, &raw.body, clock.now());
                (encoded, raw.headers)
            }
        };

        if encoded.status >= 400 {
            outcome.code = field(dialect, Message::Error, &encoded.body, "code");
        }
        let script = relayed.finish(&mut encoded, clock.now());
        outcome.status = encoded.status;
        outcome.lost = relayed.applied_faults().any(|fault| fault.cut().is_some());
        outcome.faults = has_faults.then(|| relayed.names().map(str::to_owned).collect());
        flight.flag(&mut outcome, &body, dialect);
        flight.finish(outcome);

        let mut response = to_http_response(encoded);
        response.headers_mut().extend(other_headers);
        if let Some(script) = script {
            response.extensions_mut().insert(script);
        }
        Ok(response)
    }
}

fn is_agent_route(head: &Parts, endpoint: Option<Endpoint>) -> bool {
    let path = head.uri.path();
    let is_last_access = head.method == Method::POST && parse_last_access_path(path).is_some();
    // A placeholder in a dialect's path matches any text, which the upstream may resolve to another
    // route.
    let is_plain = |segment: &str| {
        let segment = percent_decode_str(segment).decode_utf8_lossy();
        !segment.contains(['/', '\\']) && !matches!(segment.split(';').next(), Some("." | ".."))
    };
    (endpoint.is_some() || is_last_access) && path.split('/').all(is_plain)
}

fn forwarded_headers(mut headers: HeaderMap, peer: Option<&Peer>) -> HeaderMap {
    for name in NOT_FORWARDED {
        headers.remove(name);
    }
    // A Manager trusts requests from its own machine, so it needs the real source.
    if let Some(address) = peer.and_then(|peer| HeaderValue::from_str(&peer.0.to_string()).ok()) {
        headers.insert("x-forwarded-for", address.clone());
        headers.insert("x-real-ip", address);
    }
    headers
}

fn is_accepted(dialect: &Dialect, endpoint: Endpoint, status: u16) -> bool {
    dialect.success_statuses(endpoint).contains(&status)
        || (endpoint == Endpoint::CheckIn && status == 304)
}

/// Parses a text field of a response body, given its canonical name.
fn field<T: FromStr>(dialect: &Dialect, message: Message, body: &[u8], name: &str) -> Option<T> {
    let body: Value = serde_json::from_slice(&dialect.to_canonical(message, body).ok()?).ok()?;
    body.get(name)?.as_str()?.parse().ok()
}

/// Ends a request with the proxy's own error.
fn fail(flight: Flight<'_>, status: u16, expected: &str, text: &str) -> Response<Full<Bytes>> {
    flight.finish(Outcome {
        status,
        explanation: Some(Box::new(Explanation {
            rule: "proxy",
            expected: expected.to_owned(),
            came: text.to_owned(),
            signature: None,
        })),
        ..Outcome::default()
    });
    to_http_response(EncodedResponse {
        status,
        headers: vec![("Content-Type", "text/plain; charset=utf-8".to_owned())],
        body: format!("mock-portal proxy: {text}\n").into_bytes(),
    })
}
