//! The Manager as a check-in reaches it over a network.
//!
//! There is no cookie, on purpose: a Manager gives one to whoever shows a key, and refuses whoever shows both (CHK-10).

use agent_core::machine::{Call, Machine, Unreachable};
use agent_core::port::Portal;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method};
use protocol::checkin::{self, CheckIn, Reply, read_reply};
use protocol::endpoint::Endpoint;
use record::Outcome;

use crate::intercept::{Intercepted, Interceptor};
use crate::meter::{Meter, Underway};
use crate::transport::{Connection, Exchange, Patience, Transport};

/// One agent's way to its Manager.
#[derive(Debug)]
pub struct HttpManager<M = ()> {
    connection: Connection,
    interceptor: Option<Box<dyn Interceptor>>,
    /// What it is shown; nothing from the Manager's own machine (ENV-3).
    authorization: Option<HeaderValue>,
    meter: M,
}

/// A key that cannot stand in a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an API key must be printable ASCII")]
pub struct KeyRefused;

impl<M: Meter> HttpManager<M> {
    /// A way over a connection of its own, which the first call opens.
    ///
    /// # Errors
    /// When the key cannot be sent.
    pub fn new(transport: &Transport, key: Option<&str>, meter: M) -> Result<Self, KeyRefused> {
        let authorization = key.map(|key| {
            let mut value = HeaderValue::from_str(&format!("Bearer {key}"))?;
            value.set_sensitive(true);
            Ok(value)
        });
        let authorization: Result<_, http::header::InvalidHeaderValue> = authorization.transpose();
        Ok(Self {
            connection: transport.connection(),
            interceptor: None,
            authorization: authorization.map_err(|_| KeyRefused)?,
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

    fn headers(&self, request: &CheckIn) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(4);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let tag = request.tag.as_ref().map(|tag| {
            HeaderValue::from_str(tag.as_str()).expect("a tag is checked to be printable")
        });
        let authorization = self.authorization.clone();
        for (name, value) in [(IF_NONE_MATCH, tag), (AUTHORIZATION, authorization)] {
            if let Some(value) = value {
                headers.insert(name, value);
            }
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
            body: Bytes::from(request.report.to_json()),
            patience: Patience::Whole,
        };
        let mut underway = Underway::start(&mut self.meter, Endpoint::CheckIn, intended);
        let call = Intercepted {
            connection: &mut self.connection,
            exchange,
            stamp: None,
            observer: &mut underway,
        };
        match call.send(&mut self.interceptor).await {
            Ok(raw) => {
                let headers = raw.headers.iter();
                let headers: Vec<(&str, &[u8])> = headers
                    .map(|(name, value)| (name.as_str(), value.as_bytes()))
                    .collect();
                let reply = read_reply(raw.status, &headers, &raw.body);
                underway.end(Outcome::of_check_in(&reply));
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
