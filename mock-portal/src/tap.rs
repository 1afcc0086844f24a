//! A listener for a single agent, which copies every exchange to an observer. The port identifies
//! the agent, whatever it sends.

mod service;

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use http::HeaderMap;
use portal_core::EncodedResponse;
use protocol::endpoint::Endpoint;
use protocol::pbx::call::ResponseBody;
use scenario::fault::Fault;
use tokio::sync::mpsc::Sender;
use tokio::time::Instant;

pub use self::service::{ServiceFault, ServiceTap};
use crate::journal::Entry;

pub struct Tap {
    /// A request waits for room in this channel before its body is read, which bounds the memory
    /// that an agent can use.
    pub observer: Sender<Capture>,
    /// How far the agent's clock is to appear ahead, in milliseconds. The portal shifts its own
    /// clock the other way, which is the same on the wire.
    pub clock_offset_ms: Box<dyn Fn() -> i64 + Send + Sync>,
    /// A closed port hides the attempts to connect. With this, a `refuse` fault drops each
    /// request's connection instead.
    pub stays_open: bool,
    pub rewrite: Arc<OnceLock<Rewrite>>,
}

/// Returns another body for a successful response, or `None` to keep it.
pub type Rewrite = Box<dyn Fn(Endpoint, &[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// A request that has ended. Unlike the journal, it contains secrets.
pub struct Capture {
    pub began: Instant,
    /// Taken before the first byte of the response is sent.
    pub ended: Instant,
    pub entry: Entry,
    pub messages: Messages,
}

#[derive(Default)]
pub struct Messages {
    pub headers: HeaderMap,
    pub body: Bytes,
    pub response: Option<EncodedResponse>,
    /// The content of a successful response, before faults changed its bytes.
    pub content: Option<ResponseBody>,
    pub faults: Vec<Fault>,
    /// Whether [`Tap::rewrite`] changed the response, but not `content`.
    pub is_rewritten: bool,
    pub connection: ConnectionState,
}

/// Shows whether the connection of a request is still open.
#[derive(Clone, Default)]
pub struct ConnectionState(pub(crate) Weak<()>);

impl ConnectionState {
    pub fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }
}
