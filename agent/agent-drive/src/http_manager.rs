//! The HTTP client for check-ins with a Manager.
//!
//! It deliberately stores no cookies: a Manager sets a cookie for a client that presents a key, and
//! rejects requests that carry both (CHK-10).

use agent_core::machine::{Call, Machine, Unreachable};
use agent_core::port::Portal;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method};
use protocol::checkin::report::Daemon;
use protocol::checkin::{self, CheckIn, Reply, ServiceReport, read_reply};
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;

use crate::intercept::{Intercepted, Interceptor};
use crate::meter::{InFlightCall, Meter};
use crate::transport::{Connection, Exchange, TimeoutMode, Transport};

/// One agent's HTTP client for its Manager.
#[derive(Debug)]
pub struct HttpManager<M = ()> {
    connection: Connection,
    interceptor: Option<Box<dyn Interceptor>>,
    /// The API key header. An agent on the Manager's own machine needs none (ENV-3).
    authorization: Option<HeaderValue>,
    /// Reported in addition to the services of the engine.
    other_daemons: Vec<(Daemon, ServiceReport)>,
    meter: M,
}

/// An API key that is not a valid header value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an API key must be printable ASCII")]
pub struct InvalidApiKey;

impl<M: Meter> HttpManager<M> {
    /// Creates a client with its own connection, which the first call opens.
    pub fn new(transport: &Transport, key: Option<&str>, meter: M) -> Result<Self, InvalidApiKey> {
        let authorization = key.map(|key| {
            let mut value = HeaderValue::from_str(&format!("Bearer {key}"))?;
            value.set_sensitive(true);
            Ok(value)
        });
        let authorization: Result<_, http::header::InvalidHeaderValue> = authorization.transpose();
        Ok(Self {
            connection: transport.connection(),
            interceptor: None,
            authorization: authorization.map_err(|_| InvalidApiKey)?,
            other_daemons: Vec::new(),
            meter,
        })
    }

    /// Routes every exchange through `interceptor`, if there is one.
    #[must_use]
    pub fn intercepted_by(self, interceptor: Option<Box<dyn Interceptor>>) -> Self {
        Self {
            interceptor,
            ..self
        }
    }

    /// Sets the daemons that the following check-ins list in addition to the services.
    pub fn set_other_daemons(&mut self, daemons: Vec<(Daemon, ServiceReport)>) {
        self.other_daemons = daemons;
    }

    /// Reports that a service has been used, and returns the HTTP status (CHK-12).
    ///
    /// # Errors
    /// Fails if there is no response.
    pub async fn report_last_access(&mut self, service_id: u64) -> Result<u16, Unreachable> {
        // hyper omits the length of an empty body, and some proxies require it for a POST.
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_LENGTH, HeaderValue::from(0));
        if let Some(authorization) = &self.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        let exchange = Exchange {
            method: Method::POST,
            path: &checkin::last_access_path(service_id),
            headers,
            body: Bytes::new(),
            timeout_mode: TimeoutMode::Whole,
        };
        match self.connection.exchange(exchange, &mut ()).await {
            Ok(response) => Ok(response.status),
            Err(failure) => Err(Unreachable {
                why: self.connection.describe(failure).reason.into(),
            }),
        }
    }

    fn headers(&self, request: &CheckIn) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(4);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(tag) = &request.tag {
            let tag =
                HeaderValue::from_str(tag.as_str()).expect("tags are validated as printable ASCII");
            headers.insert(IF_NONE_MATCH, tag);
        }
        if let Some(authorization) = &self.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        headers
    }
}

impl<A, M> Portal<A> for HttpManager<M>
where
    A: Machine<Request = CheckIn, Reply = Reply>,
    M: Meter,
{
    async fn call(&mut self, call: Call<CheckIn>) -> Result<Reply, Unreachable> {
        let Call {
            request, intended, ..
        } = call;
        self.meter.planned(Endpoint::CheckIn, intended);

        let exchange = Exchange {
            method: Method::POST,
            path: checkin::PATH,
            headers: self.headers(&request),
            body: Bytes::from(request.report.to_json(&self.other_daemons)),
            timeout_mode: TimeoutMode::Whole,
        };

        let mut in_flight = InFlightCall::start(&mut self.meter, Endpoint::CheckIn, intended);
        let sent = exchange.body.len();
        let call = Intercepted {
            connection: &mut self.connection,
            exchange,
            stamp: None,
            observer: &mut in_flight,
        };
        let response = call.send(&mut self.interceptor).await;
        in_flight.used_connection(self.connection.usage());

        match response {
            Ok(raw) => {
                let headers: Vec<_> = raw.header_pairs().collect();
                let reply = read_reply(raw.status, &headers, &raw.body);
                in_flight.responded(raw.status);
                in_flight.transferred(sent, raw.body.len());
                in_flight.end(Outcome::of_check_in(&reply));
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
