//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

use crate::RunningServer;
use crate::agent_api::Aborted;
use crate::agent_api::AgentApi;
use crate::clock::Clock;
use crate::connection_gate::ConnectionGate;
use crate::control_api::calls::Call;
use crate::journal::AgentAnomalies;
use crate::journal::Flag;
use crate::journal::Journal;
use crate::journal::JournalUsage;
use crate::journal::Node;
use crate::journal::flag::AnomalyDetector;
use crate::journal::flag::RequestTiming;
use crate::journal::verify::ExpectedCount;
use crate::journal::verify::MatchResult;
use crate::journal::verify::VerificationError;
use crate::store::PersistError;
use crate::store::Store;
use crate::tls::Certificate;
use bytes::Bytes;
use http::Request;
use http::Response;
use http_body_util::Full;
use portal_core::Changes;
use portal_core::KnownSecrets;
use portal_core::Portal;
use protocol::id::AgentId;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::PrivateKeyDer;
use std::sync::Arc;

pub(crate) mod in_root {
    #[deprecated(since = "0.2.0", note = "use `connection_gate`")]
    pub mod doors {
        pub use crate::connection_gate::*;
        #[deprecated(since = "0.2.0", note = "use `ConnectionGate`")]
        pub type Doors = ConnectionGate;
    }
    #[deprecated(since = "0.2.0", note = "use `RunningServer`")]
    pub type Running = crate::RunningServer;
}

pub(crate) mod in_control_api {
    pub use crate::control_api::InvalidLabToken as LabTokenRefused;
    #[deprecated(since = "0.2.0", note = "use `ControlApiError`")]
    pub type Refusal = crate::control_api::ControlApiError;
}

pub(crate) mod in_journal {
    pub use crate::journal::StoredBody as Kept;
    #[deprecated(since = "0.2.0", note = "use `AgentAnomalies`")]
    pub type Oddities = crate::journal::AgentAnomalies;
    #[deprecated(since = "0.2.0", note = "use `JournalUsage`")]
    pub type Fill = crate::journal::JournalUsage;
}

pub(crate) mod in_journal_flag {
    #[deprecated(since = "0.2.0", note = "use `RequestTiming`")]
    pub type Made = crate::journal::flag::RequestTiming;
    #[deprecated(since = "0.2.0", note = "use `AnomalyDetector`")]
    pub type Habits = crate::journal::flag::AnomalyDetector;
}

pub(crate) mod in_journal_verify {
    #[deprecated(since = "0.2.0", note = "use `MatchResult`")]
    pub type Found = crate::journal::verify::MatchResult;
    #[deprecated(since = "0.2.0", note = "use `NearMiss`")]
    pub type Miss = crate::journal::verify::NearMiss;
    #[deprecated(since = "0.2.0", note = "use `EvictedEntries`")]
    pub type Forgotten = crate::journal::verify::EvictedEntries;
    #[deprecated(since = "0.2.0", note = "use `ExpectedCount`")]
    pub type Expected = crate::journal::verify::ExpectedCount;
    #[deprecated(since = "0.2.0", note = "use `VerificationError`")]
    pub type NotSo = crate::journal::verify::VerificationError;
}

pub(crate) mod in_journal_wait {
    #[deprecated(since = "0.2.0", note = "use `PendingWait`")]
    pub type Waiting = crate::journal::wait::PendingWait;
}

pub(crate) mod in_keys {
    pub use crate::keys::KeyFileError as KeyFileRefused;
}

pub(crate) mod in_serve {
    #[deprecated(since = "0.2.0", note = "use `ClosedInterval`")]
    pub type Closed = crate::serve::ClosedInterval;
    #[deprecated(since = "0.2.0", note = "use `ListenerConfig`")]
    pub type Face = crate::serve::ListenerConfig;
}

pub(crate) mod in_server {
    #[deprecated(since = "0.2.0", note = "use `RunningServer`")]
    pub type Running = crate::RunningServer;
}

pub(crate) mod in_store {
    #[deprecated(since = "0.2.0", note = "use `OpenedDataFile`")]
    pub type Opened = crate::store::OpenedDataFile;
    pub use crate::store::PersistError as NotKept;
}

pub(crate) mod in_strictness {
    #[deprecated(since = "0.2.0", note = "use `describe`")]
    pub fn told(profile: scenario::Profile) -> Vec<String> {
        crate::strictness::describe(profile)
    }
    #[deprecated(since = "0.2.0", note = "use `check`")]
    pub fn against(
        request: &http::request::Parts,
        content_length_line: bool,
    ) -> Option<portal_core::Explanation> {
        crate::strictness::check(request, content_length_line)
    }
}

pub(crate) mod in_wire {
    #[deprecated(since = "0.2.0", note = "use `ConnectionTimeouts`")]
    pub type Patience = crate::wire::ConnectionTimeouts;
    #[deprecated(since = "0.2.0", note = "use `MonitoredStream`")]
    pub type Watched<T> = crate::wire::MonitoredStream<T>;
}

impl AgentApi {
    #[deprecated(since = "0.2.0", note = "use `handle`")]
    pub async fn answer<B>(
        &self,
        request: Request<B>,
        content_length_line: bool,
    ) -> Result<Response<Full<Bytes>>, Aborted>
    where
        B: hyper::body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Send,
    {
        self.handle(request, content_length_line).await
    }
}

impl AnomalyDetector {
    #[deprecated(since = "0.2.0", note = "use `with_time_scale`")]
    pub fn at_tempo(time_scale: f64) -> Self {
        Self::with_time_scale(time_scale)
    }
    #[deprecated(since = "0.2.0", note = "use `evaluate`")]
    pub fn judge(&mut self, agent: &AgentId, timing: RequestTiming) -> Vec<Flag> {
        self.evaluate(agent, timing)
    }
}

impl Call {
    #[deprecated(since = "0.2.0", note = "use `is_assertion`")]
    pub fn judges(&self) -> bool {
        self.is_assertion()
    }
}

impl Certificate {
    #[deprecated(since = "0.2.0", note = "use `from_der`")]
    pub fn given(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Self {
        Self::from_der(chain, key)
    }
}

impl Clock {
    #[deprecated(since = "0.2.0", note = "use `resume_from`")]
    pub fn go_on_from(self, monotonic_ms: u64) -> Self {
        self.resume_from(monotonic_ms)
    }
}

impl ConnectionGate {
    #[deprecated(since = "0.2.0", note = "use `uses_tls`")]
    pub fn speak_tls(&self) -> bool {
        self.uses_tls()
    }
    #[deprecated(since = "0.2.0", note = "use `refresh`")]
    pub fn look(&self) {
        self.refresh();
    }
}

impl ExpectedCount {
    #[deprecated(since = "0.2.0", note = "use `evaluate`")]
    pub fn judge(self, result: MatchResult) -> Result<MatchResult, VerificationError> {
        self.evaluate(result)
    }
}

impl Journal {
    #[deprecated(since = "0.2.0", note = "use `with_time_scale`")]
    pub fn at_tempo(self, time_scale: f64) -> Self {
        self.with_time_scale(time_scale)
    }
    #[deprecated(since = "0.2.0", note = "use `with_redaction`")]
    pub fn without(self, secrets: &Arc<KnownSecrets>) -> Self {
        self.with_redaction(secrets)
    }
    #[deprecated(since = "0.2.0", note = "use `evaluate`")]
    pub fn judge(&self, agent: &AgentId, timing: RequestTiming) -> Vec<Flag> {
        self.evaluate(agent, timing)
    }
    #[deprecated(since = "0.2.0", note = "use `anomalies`")]
    pub fn oddities(&self, agent: &AgentId) -> AgentAnomalies {
        self.anomalies(agent)
    }
    #[deprecated(since = "0.2.0", note = "use `usage`")]
    pub fn fill(&self) -> JournalUsage {
        self.usage()
    }
}

impl Node {
    #[deprecated(since = "0.2.0", note = "use `from_enrollment`")]
    pub fn enrolling(body: &[u8]) -> Option<Self> {
        Self::from_enrollment(body)
    }
    #[deprecated(since = "0.2.0", note = "use `from_check_in`")]
    pub fn checking_in(body: &[u8]) -> Option<Self> {
        Self::from_check_in(body)
    }
}

impl RunningServer {
    #[deprecated(since = "0.2.0", note = "use `persist`")]
    pub async fn keep(&self, changes: &Changes) -> Result<(), PersistError> {
        self.persist(changes).await
    }
}

impl Store {
    #[deprecated(since = "0.2.0", note = "use `persist`")]
    pub fn keep(
        &self,
        portal: &Portal,
        changes: &Changes,
    ) -> impl Future<Output = Result<(), PersistError>> + Send + use<> {
        self.persist(portal, changes)
    }
}
