//! Sits between each agent and its connection to an external target: inspects responses and injects
//! faults.
//!
//! There is no second socket, so the target sees each agent's own connection, source address and
//! retries.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use agent_core::machine::Stamp;
use agent_core::port::Clock as _;
use agent_drive::intercept::{Intercepted, Interceptor, NoResponse};
use agent_drive::transport::{Connection, Exchange, RawResponse, Timeouts};
use agent_drive::{DialectHeaders, Observer, Signer, SystemClock};
use fleet_sim::simulation::Delivery;
use http::{HeaderMap, HeaderValue};
use portal_core::PortalNow;
use portal_core::fault::relay::{Outgoing, Relay};
use protocol::dialect::{Dialect, InvalidParts};
use protocol::endpoint::{Endpoint, route};
use protocol::outcome::Outcome;
use protocol::time::Timestamp;
use protocol::verified::ReleaseKeys;
use results::Micros;
use results::traffic::ResponseSource;
use scenario::fault::{Document, Fault};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::inspector::{Finding, Inspector};
use super::request_ids::RequestIds;
use crate::metrics::collector::{AgentRecorder, Interference, Origin};
use crate::plan::population::{AgentSpec, PopulationConfig};
use crate::setup::host_addresses::HostAddresses;
use crate::targets::tap::Tap;

/// The state that the interceptors of a shard share.
#[derive(Debug)]
pub(crate) struct Interception {
    pub relay: Relay,
    /// Requests bypass the relay until the scenario has a fault for requests or connections.
    pub uses_relay: AtomicBool,
    pub dialect_headers: DialectHeaders,
    pub release_keys: Arc<ReleaseKeys>,
    pub uses_tls: bool,
    pub request_ids: Option<RequestIds>,
    /// Present if the target is a Manager.
    pub host_addresses: Option<HostAddresses>,
}

/// One agent's interceptor.
#[derive(Debug)]
pub(crate) struct AgentInterceptor<S> {
    shared: Arc<Interception>,
    spec: Arc<AgentSpec>,
    /// The address that identifies this agent to connection faults.
    address: std::net::Ipv4Addr,
    population: Box<str>,
    signer: Option<S>,
    recorder: AgentRecorder,
    clock: SystemClock,
    tap: Tap,
    inspector: Inspector,
    previous_request_ms: u64,
    /// Whether the request in flight failed at the target, and not because of a fault.
    has_real_failure: bool,
}

/// The time by which fault rules start and end.
pub(crate) fn relay_time(clock: SystemClock) -> PortalNow {
    let now = clock.now();
    PortalNow {
        wall: Timestamp::from_unix_ms(now.wall.unix_ms()),
        monotonic_ms: now.monotonic.as_ms(),
    }
}

/// A success in canonical form, or an error as it is; none if it does not fit the dialect.
fn canonical_response<'a>(
    dialect: &Dialect,
    endpoint: Endpoint,
    response: &'a RawResponse,
) -> Option<(Cow<'a, RawResponse>, InvalidParts)> {
    let is_success = dialect
        .success_statuses(endpoint)
        .contains(&response.status);
    if !is_success && response.status != 200 {
        return Some((Cow::Borrowed(response), InvalidParts::default()));
    }
    // As for an agent, an invalid document or operation does not make a sync response unreadable.
    let ((status, body), invalid) = match endpoint {
        Endpoint::Sync if is_success => {
            let (body, invalid) = dialect.sync_response_to_canonical(&response.body).ok()?;
            ((200, body), invalid)
        }
        _ => {
            let canonical =
                dialect.response_to_canonical(endpoint, response.status, &response.body);
            (canonical.ok()?, InvalidParts::default())
        }
    };
    let response = match body {
        Cow::Borrowed(_) if status == response.status => Cow::Borrowed(response),
        body => Cow::Owned(RawResponse {
            status,
            headers: response.headers.clone(),
            body: body.into_owned().into(),
        }),
    };
    Some((response, invalid))
}

fn injected(outcome: Outcome) -> NoResponse {
    NoResponse {
        outcome,
        reason: outcome.description().unwrap_or_default().to_owned(),
    }
}

impl<S: Signer + Sync + std::fmt::Debug> Interceptor for AgentInterceptor<S> {
    fn exchange<'a>(
        &'a mut self,
        call: Intercepted<'a>,
    ) -> Pin<Box<dyn Future<Output = Result<RawResponse, NoResponse>> + Send + 'a>> {
        Box::pin(async move {
            let Intercepted {
                connection,
                exchange,
                stamp,
                observer,
            } = call;
            let shared = Arc::clone(&self.shared);
            if !shared.uses_relay.load(Ordering::Relaxed) {
                return self.forward(connection, exchange, observer).await;
            }
            let response = self
                .exchange_with_faults(&shared.relay, connection, exchange, stamp, observer)
                .await;
            if let Err(failure) = &response {
                // The transport has already handled a real failure. Over HTTP/2, a timeout ends
                // only the request's stream.
                let is_real = std::mem::take(&mut self.has_real_failure);
                let is_stream_timeout =
                    failure.outcome == Outcome::TimedOutAnswer && connection.usage().keeps_http2;
                if !is_real && !is_stream_timeout {
                    connection.close();
                }
                // The request ends now, even if the target's response arrived earlier.
                observer.last_byte_in(Instant::now());
            }
            response
        })
    }
}

impl<S: Signer> AgentInterceptor<S> {
    pub(crate) fn new(
        shared: &Arc<Interception>,
        spec: &Arc<AgentSpec>,
        config: &PopulationConfig,
        signer: Option<S>,
        recorder: &AgentRecorder,
        clock: SystemClock,
        tap: Tap,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            spec: Arc::clone(spec),
            address: config.address(spec),
            population: config.population.name.as_str().into(),
            signer,
            recorder: recorder.clone(),
            clock,
            tap,
            inspector: Inspector::default(),
            previous_request_ms: 0,
            has_real_failure: false,
        }
    }

    async fn exchange_with_faults(
        &mut self,
        relay: &Relay,
        connection: &mut Connection,
        mut exchange: Exchange<'_>,
        stamp: Option<&Stamp>,
        observer: &mut (dyn Observer + Send),
    ) -> Result<RawResponse, NoResponse> {
        let started_at = Instant::now();
        let clock = self.clock;
        let now = || relay_time(clock);
        let time_left = || {
            Timeouts::default()
                .request
                .saturating_sub(started_at.elapsed())
        };
        self.attribute(Micros::ZERO, Origin::Fault);
        self.apply_connection_faults(relay, connection, now())?;
        let was_open = connection.is_open();
        let sender = Some((self.spec.cluster.as_str(), self.spec.node.as_str()));
        let mut passage = relay.begin(
            Outgoing {
                method: &exchange.method,
                path: exchange.path,
                headers: &exchange.headers,
                body: &exchange.body,
                sender,
            },
            now(),
        );

        let names_faults = self.tap.has_rows && passage.names().next().is_some();
        if names_faults {
            self.name_faults(passage.names());
        }

        let mut delay = Micros::ZERO;
        while let Some(wait) = passage.next_wait(started_at.elapsed(), now()) {
            timeout(time_left(), sleep(wait))
                .await
                .map_err(|_| injected(Outcome::TimedOutAnswer))?;
            delay = started_at.elapsed().into();
        }

        let (mut response, mut headers, real_status) =
            match passage.local_response(&exchange.body, now()) {
                Some(response) => (response, HeaderMap::new(), None),
                None => {
                    self.attribute(delay, Origin::Target);
                    passage.prepare(&mut exchange.headers);
                    self.shift_signature(&mut exchange, stamp, passage.clock_offset_ms(now()));
                    let forwarded = self.forward(connection, exchange, observer).await;
                    self.has_real_failure = forwarded.is_err();
                    let mut raw = forwarded?;
                    (
                        passage.rewrite(raw.status, &mut raw.headers, &raw.body, now()),
                        raw.headers,
                        Some(raw.status),
                    )
                }
            };
        let script = passage.finish(&mut response, now());
        if names_faults {
            // By now, the faults that had no effect are gone.
            self.name_faults(passage.names());
        }
        let may_alter_secrets = passage.applied_faults().any(|fault| {
            matches!(
                fault,
                Fault::FlipBit(_) | Fault::Document(Document::Foreign | Document::OtherKey)
            )
        });
        if may_alter_secrets {
            self.recorder
                .record(|collector, index, _| collector.secrets_altered(index));
        }
        let Delivery {
            received: delivered,
            later: transfer_time,
        } = Delivery::of(script.clone(), response, was_open);
        let is_altered = passage
            .applied_faults()
            .any(|fault| !matches!(fault, Fault::Delay(_) | Fault::Pause | Fault::Clock(_)));
        match real_status {
            Some(_) if delivered.is_err() => self.attribute(delay, Origin::Fault),
            Some(200..=299 | 304) if is_altered => self.attribute(delay, Origin::Altered),
            _ => {}
        }

        // A slow or hanging response holds the agent until it is complete, the rule is cleared or
        // the request times out.
        let hangs = delivered == Err(Outcome::TimedOutAnswer);
        let complete_at = Instant::now() + transfer_time;
        while (hangs || Instant::now() < complete_at)
            && !script.as_ref().is_some_and(|script| script.is_cancelled())
        {
            let poll_at = Instant::now() + portal_core::fault::FAULT_POLL_INTERVAL;
            let wake_at = if hangs {
                poll_at
            } else {
                poll_at.min(complete_at)
            };
            timeout(time_left(), sleep_until(wake_at))
                .await
                .map_err(|_| injected(Outcome::TimedOutAnswer))?;
        }
        let response = delivered
            .map_err(|outcome| injected(if hangs { Outcome::ClosedEarly } else { outcome }))?;
        response.append_headers(&mut headers);
        Ok(RawResponse {
            status: response.status,
            headers,
            body: response.body.into(),
        })
    }

    fn apply_connection_faults(
        &mut self,
        relay: &Relay,
        connection: &mut Connection,
        now: PortalNow,
    ) -> Result<(), NoResponse> {
        let rules = relay.rules();
        // An outage between two requests also breaks the connection, so the target gets the
        // reconnects.
        let idle =
            std::mem::replace(&mut self.previous_request_ms, now.monotonic_ms)..=now.monotonic_ms;
        if rules
            .closed_times()
            .iter()
            .any(|(from_ms, _)| idle.contains(from_ms))
        {
            connection.close();
        }
        if rules.is_closed(now.monotonic_ms) {
            self.name_connection_fault(relay, &Fault::Refuse, now);
            return Err(injected(Outcome::ConnectRefused));
        }
        if self.shared.uses_tls
            && !connection.is_open()
            && let Some(fault) = rules.connection_fault(self.address.into(), now)
        {
            self.name_connection_fault(relay, &fault, now);
            return Err(injected(Outcome::Tls));
        }
        Ok(())
    }

    /// Makes the target's clock appear `offset_ms` ahead by signing that much earlier. The target's
    /// own skew check decides.
    fn shift_signature(&self, exchange: &mut Exchange<'_>, stamp: Option<&Stamp>, offset_ms: i64) {
        let seconds = offset_ms / 1_000;
        if let (Some(stamp), Some(signer)) = (stamp, &self.signer)
            && seconds != 0
        {
            let mut shifted = stamp.clone();
            shifted.at.0 = shifted.at.0.saturating_add_signed(-seconds);
            // If the key was deleted during a delay, the original signature stays.
            let _ = self.shared.dialect_headers.sign(exchange, &shifted, signer);
        }
    }

    async fn forward(
        &mut self,
        connection: &mut Connection,
        mut exchange: Exchange<'_>,
        observer: &mut (dyn Observer + Send),
    ) -> Result<RawResponse, NoResponse> {
        let route = route(
            self.shared.dialect_headers.dialect(),
            exchange.method.as_str(),
            exchange.path,
        );
        let request_id = self
            .shared
            .request_ids
            .as_ref()
            .map(|ids| ids.add(&mut exchange.headers, self.spec.cluster.as_str()));

        let endpoint = route.as_ref().ok().map(|it| it.endpoint);
        let started = Instant::now();
        let response = self
            .tap
            .send(connection, exchange, observer, endpoint, request_id)
            .await?;
        if let Some(endpoint) = endpoint {
            self.record_source(endpoint, connection, &response, started.elapsed().into());
        }

        let dialect = self.shared.dialect_headers.dialect();
        let findings = route.iter().flat_map(|route| {
            // A response that cannot be translated is counted as a failed request.
            let canonical = canonical_response(dialect, route.endpoint, &response);
            canonical.map_or_else(Vec::new, |(response, invalid)| {
                self.inspector
                    .inspect(route, &response, &invalid, &self.shared.release_keys)
            })
        });

        for finding in findings {
            self.recorder.record(|collector, index, at| match finding {
                Finding::Document(generation) => collector.document_received(index, generation, at),
                Finding::Snapshot(tag) => collector.snapshot_received(index, tag, at),
                Finding::Text(parts) => {
                    collector.check_latest(index, |it| it.search_later(index, parts));
                }
                Finding::Error(endpoint) => collector.check_latest(index, |checker| {
                    checker.search_error(index, endpoint, response.status, &response.body);
                }),
                Finding::Release(version, summary) => {
                    collector.content.release_served(version, summary);
                }
                Finding::UnknownField(name) => collector.fleet.responses.unknown_field(&name),
                Finding::Violation(violation, example) => {
                    let source = collector.evidence.retain_latest(index);
                    collector.violation(index, violation, &example, source);
                }
            });
        }
        Ok(response)
    }

    fn record_source(
        &self,
        endpoint: Endpoint,
        connection: &Connection,
        response: &RawResponse,
        duration: Micros,
    ) {
        if !matches!(response.status, 200..=299 | 304) {
            return;
        }
        let address = connection.peer().map(|address| address.to_string());
        let server_timing: Vec<_> = response
            .headers
            .get_all("server-timing")
            .iter()
            .map(HeaderValue::as_bytes)
            .collect();
        let source = ResponseSource {
            endpoint,
            address: address.as_deref(),
            population: &self.population,
            server_timing: &server_timing,
        };
        self.recorder
            .record(|collector, index, at| collector.record_source(index, &source, at, duration));
    }

    fn name_faults<'a>(&self, rules: impl IntoIterator<Item = &'a str>) {
        self.recorder
            .with_collector(|collector, index| collector.name_faults(index, rules));
    }

    fn name_connection_fault(&self, relay: &Relay, fault: &Fault, now: PortalNow) {
        if !self.tap.has_rows {
            return;
        }
        let rules = relay.rules().connection_rules();
        let cause = rules.iter().find(|active| {
            let (from_ms, _) = active.active_period();
            active.rule.fault == *fault
                && from_ms <= now.monotonic_ms
                && !active.is_expired(now.monotonic_ms)
        });
        self.name_faults(cause.map(|active| active.rule.name.as_str()));
    }

    fn attribute(&self, delay: Micros, origin: Origin) {
        self.recorder.record(|collector, index, _| {
            collector.interfere(index, Interference { delay, origin });
        });
    }
}
