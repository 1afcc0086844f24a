//! A hook between an agent and its connection. The load generator uses it to inspect responses and
//! to inject faults in front of an external target. A node's agent uses it only to explain
//! failures.

use std::fmt::Debug;
use std::pin::Pin;

use agent_core::machine::Stamp;
use protocol::outcome::Outcome;

use crate::failure::Failure;
use crate::observe::Observer;
use crate::transport::{Connection, Exchange, RawResponse};

/// Performs exchanges in place of the connection.
pub trait Interceptor: Debug + Send + Sync {
    /// Produces the response, with or without sending the request.
    fn exchange<'a>(
        &'a mut self,
        call: Intercepted<'a>,
    ) -> Pin<Box<dyn Future<Output = Result<RawResponse, NoResponse>> + Send + 'a>>;
}

/// A request that is ready to be sent.
pub struct Intercepted<'a> {
    pub connection: &'a mut Connection,
    pub exchange: Exchange<'a>,
    /// The key and timestamp of its signature, if it is signed.
    pub stamp: Option<&'a Stamp>,
    /// Receives the timing of the exchange.
    pub observer: &'a mut (dyn Observer + Send),
}

/// A real or injected exchange that ended without a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoResponse {
    /// How a run counts it.
    pub outcome: Outcome,
    /// The message that the agent logs.
    pub reason: String,
}

impl From<Failure> for NoResponse {
    fn from(failure: Failure) -> Self {
        Self {
            outcome: failure.outcome(),
            reason: failure.to_string(),
        }
    }
}

impl Intercepted<'_> {
    /// Sends the request through the interceptor, if there is one.
    pub(crate) async fn send(
        self,
        interceptor: &mut Option<Box<dyn Interceptor>>,
    ) -> Result<RawResponse, NoResponse> {
        let Self {
            connection,
            exchange,
            stamp,
            observer,
        } = self;
        match interceptor {
            Some(interceptor) => {
                connection.reset_usage();
                interceptor
                    .exchange(Intercepted {
                        connection,
                        exchange,
                        stamp,
                        observer,
                    })
                    .await
            }
            None => {
                let response = connection.exchange(exchange, observer).await;
                response.map_err(|failure| connection.describe(failure))
            }
        }
    }
}
