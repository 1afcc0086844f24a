//! Forwards agents' requests to an external portal or Manager and injects faults on the way.
//!
//! Each agent connection has its own upstream connection, so the upstream sees the reconnects that a fault causes.

use std::sync::Arc;

use agent_drive::{Connection, Exchange, TimeoutMode, Transport};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use portal_core::fault::relay::{Outgoing, Relay};
use portal_core::{EncodedResponse, Portal};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::agent_api::{Aborted, Peer, close_after, read_body, to_http_response};
use crate::clock::Clock;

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

/// The state that all proxied connections share.
pub(crate) struct Proxy {
    relay: Relay,
    upstream: Transport,
    clock: Clock,
}

/// One agent's connection through the proxy.
pub(crate) struct ProxiedConnection {
    proxy: Arc<Proxy>,
    upstream: Mutex<Connection>,
}

impl Proxy {
    pub(crate) fn new(rules: Arc<Portal>, upstream: Transport, clock: Clock) -> Self {
        Self {
            relay: Relay::new(rules),
            upstream,
            clock,
        }
    }

    pub(crate) fn accept(self: &Arc<Self>) -> Arc<ProxiedConnection> {
        Arc::new(ProxiedConnection {
            proxy: Arc::clone(self),
            upstream: Mutex::new(self.upstream.connection()),
        })
    }
}

impl ProxiedConnection {
    pub(crate) async fn forward(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Aborted> {
        let Proxy { relay, clock, .. } = &*self.proxy;
        let (head, mut incoming) = request.into_parts();
        let Some(body) = read_body(&mut incoming).await? else {
            return Ok(close_after(
                error(413, "the request body is too large"),
                &head,
                incoming,
            ));
        };
        let path = head.uri.path_and_query().map_or("/", |it| it.as_str());
        let request = Outgoing {
            method: &head.method,
            path,
            headers: &head.headers,
            body: &body,
            sender: None,
        };
        let mut relayed = relay.begin(request, clock.now());
        let started_at = Instant::now();
        while let Some(wait) = relayed.next_wait(started_at.elapsed(), clock.now()) {
            sleep_until(Instant::now() + wait).await;
        }
        let (mut encoded, other_headers) = match relayed.local_response(&body, clock.now()) {
            Some(injected) => (injected, HeaderMap::new()),
            None => {
                let mut headers = forwarded_headers(head.headers, head.extensions.get());
                relayed.prepare(&mut headers);
                let exchange = Exchange {
                    method: head.method,
                    path,
                    headers,
                    body,
                    patience: TimeoutMode::Stall,
                };
                let mut upstream = self.upstream.lock().await;
                match upstream.exchange(exchange, &mut ()).await {
                    Ok(mut raw) => {
                        // It describes the upstream connection, not the agent's.
                        raw.headers.remove("keep-alive");
                        (
                            relayed.rewrite(raw.status, &mut raw.headers, &raw.body, clock.now()),
                            raw.headers,
                        )
                    }
                    Err(failure) => {
                        let failure = upstream.describe(failure).reason;
                        tracing::warn!(%failure, "upstream request failed");
                        return Ok(error(502, &format!("upstream request failed: {failure}")));
                    }
                }
            }
        };
        let script = relayed.finish(&mut encoded, clock.now());
        let mut response = to_http_response(encoded);
        response.headers_mut().extend(other_headers);
        if let Some(script) = script {
            response.extensions_mut().insert(script);
        }
        Ok(response)
    }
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

fn error(status: u16, text: &str) -> Response<Full<Bytes>> {
    to_http_response(EncodedResponse {
        status,
        headers: vec![("Content-Type", "text/plain; charset=utf-8".to_owned())],
        body: format!("mock-portal proxy: {text}\n").into_bytes(),
    })
}
