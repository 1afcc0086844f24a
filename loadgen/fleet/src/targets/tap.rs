//! Captures an agent's exchanges with its target, and runs the scenario's own checks on the
//! responses.

use std::pin::Pin;
use std::sync::Arc;

use agent_core::port::Clock as _;
use agent_drive::intercept::{Intercepted, Interceptor, NoResponse};
use agent_drive::transport::{Connection, Exchange, RawResponse};
use agent_drive::{Observer, SystemClock};
use protocol::dialect::Dialect;
use protocol::endpoint::{Endpoint, route};
use protocol::time::Timestamp;
use results::traffic::RequestTrace;
use scenario::CheckedResponse;
use tokio::time::Instant;

use crate::evidence::Capture;
use crate::evidence::store::Recording;
use crate::metrics::collector::AgentRecorder;
use crate::plan::population::AgentSpec;

/// How many agents of a collector are captured in front of the embedded portal, unless the
/// recording covers all.
const EMBEDDED_SAMPLE: usize = 32;

/// One agent's tap. It sees the real exchange, before any fault in front of an external target
/// changes it.
#[derive(Debug)]
pub(crate) struct Tap {
    recording: Arc<Recording>,
    spec: Arc<AgentSpec>,
    recorder: AgentRecorder,
    clock: SystemClock,
    /// Whether the run writes `requests.csv`.
    pub(crate) has_rows: bool,
}

impl Tap {
    /// Returns `None` if this agent is not captured.
    pub(crate) fn new(
        spec: &Arc<AgentSpec>,
        recorder: &AgentRecorder,
        clock: SystemClock,
        is_external: bool,
    ) -> Option<Self> {
        let recording = recorder.with_collector(|collector, index| {
            let recording = collector.evidence.recording.as_ref()?;
            let needs_all = recording.covers_all_agents || collector.records_headers();
            (is_external || index < EMBEDDED_SAMPLE || needs_all).then(|| Arc::clone(recording))
        })?;
        Some(Self {
            recording,
            spec: Arc::clone(spec),
            recorder: recorder.clone(),
            clock,
            has_rows: recorder.with_collector(|collector, _| collector.buffers_rows()),
        })
    }

    /// Performs the exchange. `request_id` is the ID in its headers.
    pub(crate) async fn send(
        &self,
        connection: &mut Connection,
        exchange: Exchange<'_>,
        observer: &mut (dyn Observer + Send),
        endpoint: Option<Endpoint>,
        request_id: Option<String>,
    ) -> Result<RawResponse, NoResponse> {
        let at = Timestamp::from_unix_ms(self.clock.now().wall.unix_ms());
        let mut capture = Capture::of_request(&exchange, at);
        let started = Instant::now();
        if self.has_rows && request_id.is_some() {
            // Before the exchange, because a request that never ends needs its ID most.
            self.recorder.with_collector(|collector, index| {
                if let Some(observed) = collector.observations(index) {
                    observed.request_id.clone_from(&request_id);
                }
            });
        }
        capture.request_id = request_id;

        let response = connection.exchange(exchange, observer).await;
        if let (Err(failure), Some(_)) = (&response, endpoint)
            && connection.suspects_idle_timeout(failure)
        {
            self.recorder
                .with_collector(|collector, _| collector.record_idle_timeout());
        }
        let response = response.map_err(|failure| connection.describe(failure));
        let Some(endpoint) = endpoint else {
            return response;
        };

        let copy = response.clone().map_err(|it| it.reason);
        let capture = capture
            .finish(started.elapsed().into(), copy)
            .as_sent_by(connection);
        let outcomes = match &capture.response {
            Ok(raw) if !self.recording.checks.is_empty() => {
                self.recording.checks.run(&CheckedResponse {
                    endpoint,
                    status: raw.status,
                    headers: raw
                        .headers
                        .iter()
                        .map(|(name, value)| (name.as_str(), value.as_bytes()))
                        .collect(),
                    body: &raw.body,
                    request: &capture.body,
                    node: self.spec.node.as_str(),
                    cluster: self.spec.cluster.as_str(),
                })
            }
            _ => Vec::new(),
        };

        let trace = capture.request_id.clone().map(|request_id| RequestTrace {
            at,
            request_id,
            portal_request_id: capture.portal_request_id().map(str::to_owned),
            status: response.as_ref().ok().map(|it| it.status),
        });
        let announces_close = response.as_ref().is_ok_and(announces_close);
        self.recorder.record(|collector, index, at| {
            if announces_close {
                collector.record_announced_close(index);
            }
            if let Some(observed) = collector.observations(index) {
                observed.portal_request_id = capture.portal_request_id().map(str::to_owned);
            }
            if let Ok(response) = &response {
                collector.record_headers(index, &response.headers);
            }
            if let Some(trace) = trace {
                collector.traces.insert(index, trace);
            }
            collector
                .evidence
                .push(index, &self.spec, endpoint, capture);
            for (name, outcome) in outcomes {
                if outcome.is_err() {
                    collector.record_failed_check(index, endpoint, name);
                }
                collector.evidence.count_check(index, at, name, outcome);
            }
        });
        response
    }
}

/// Whether the response has `Connection: close`.
fn announces_close(response: &RawResponse) -> bool {
    response
        .headers
        .get_all(http::header::CONNECTION)
        .iter()
        .flat_map(|it| it.as_bytes().split(|byte| *byte == b','))
        .any(|it| it.trim_ascii().eq_ignore_ascii_case(b"close"))
}

/// For the embedded portal, which has the default dialect.
impl Interceptor for Tap {
    fn exchange<'a>(
        &'a mut self,
        call: Intercepted<'a>,
    ) -> Pin<Box<dyn Future<Output = Result<RawResponse, NoResponse>> + Send + 'a>> {
        let route = route(
            &Dialect::default(),
            call.exchange.method.as_str(),
            call.exchange.path,
        );
        let endpoint = route.ok().map(|it| it.endpoint);
        Box::pin(self.send(
            call.connection,
            call.exchange,
            call.observer,
            endpoint,
            None,
        ))
    }
}
