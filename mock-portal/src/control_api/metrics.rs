//! `GET /metrics` and `GET /healthz`, served at the control API's address.
//!
//! Metric names, types, labels and help texts come from the catalogue in the `results` crate; this
//! module only supplies the values. A scrape reads existing counters and needs no extra state.
//! Every label (endpoint, outcome, state, kind) has a fixed set of values, so the number of series
//! does not grow with the fleet. The standard metrics of the process follow them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use portal_core::control::AgentState;
use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::ByLabel;
use results::catalogue::Metric;
use results::exposition::Exposition;
use results::population::Kind;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;

use super::{ControlApi, process_metrics};

/// The path of the metrics endpoint, relative to the root of the control address.
pub const METRICS_PATH: &str = "/metrics";
/// The path of the health check.
pub const HEALTH_PATH: &str = "/healthz";

/// Renders all metrics in the Prometheus text format.
pub(super) fn metrics(api: &ControlApi) -> Response {
    let mut exposition = Exposition::default();
    add_state(&mut exposition, api);
    add_requests(&mut exposition, api);
    (
        [(CONTENT_TYPE, results::exposition::CONTENT_TYPE)],
        exposition.into_text() + &process_metrics::text(),
    )
        .into_response()
}

/// Reports the portal as healthy unless its data file cannot be written.
pub(super) fn health(api: &ControlApi) -> Response {
    let json = [(CONTENT_TYPE, "application/json")];
    let failure = api.store.as_ref().and_then(|store| store.failure());
    let (http_status, status) = match failure {
        None => (StatusCode::OK, "ok"),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "failed"),
    };
    let why = failure.as_deref();
    (http_status, json, super::json_line(&Health { status, why })).into_response()
}

/// The response of `GET /healthz`.
#[derive(Serialize, JsonSchema)]
struct Health<'a> {
    /// `ok`, or `failed`.
    status: &'static str,
    /// The cause of the failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'a str>,
}

pub(crate) fn health_schema(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<Health<'static>>()
}

/// The `endpoint` label of requests that matched no route.
const NO_ENDPOINT: &str = "none";

/// Adds the counts and latencies of requests.
fn add_requests(exposition: &mut Exposition, api: &ControlApi) {
    let counter_lines = api.control().counters().answers;
    let check_ins = api.check_ins.by_status();
    let endpoint_label = |endpoint: Option<Endpoint>| endpoint.map_or(NO_ENDPOINT, Endpoint::label);

    let endpoints = std::iter::once(None).chain(Endpoint::ALL.iter().copied().map(Some));
    for endpoint in endpoints {
        let lines = counter_lines
            .iter()
            .filter(|line| line.endpoint == endpoint);
        let check_in_count = match endpoint {
            Some(Endpoint::CheckIn) => check_ins.values().sum(),
            _ => 0,
        };
        let series = exposition.series(Metric::PortalRequests, &[endpoint_label(endpoint)]);
        series.count = lines.map(|line| line.count).sum::<u64>() + check_in_count;
    }

    for line in counter_lines.iter().filter(|line| line.status != 0) {
        let outcome = line.code.map_or(Outcome::Ok, Outcome::Problem);
        let labels = [endpoint_label(line.endpoint), outcome.label()];
        exposition.series(Metric::PortalAnswers, &labels).count = line.count;
    }
    let mut by_outcome: ByLabel<Outcome, u64> = ByLabel::default();
    for (status, count) in &check_ins {
        by_outcome[Outcome::of_check_in_status(*status)] += count;
    }
    for (outcome, count) in by_outcome.counted().filter(|(_, count)| *count > 0) {
        let labels = [Endpoint::CheckIn.label(), outcome.label()];
        // A fault's 429 and the Manager's own have the same labels.
        exposition.series(Metric::PortalAnswers, &labels).count += count;
    }

    for (endpoint, buckets) in api.latencies.buckets() {
        let series = exposition.series(Metric::PortalAnswer, &[endpoint.label()]);
        series.count = buckets.count;
        series.sum_seconds = buckets.sum_seconds;
        series.buckets = buckets.within;
    }
}

/// Adds the counts of the objects that the portal stores.
fn add_state(exposition: &mut Exposition, api: &ControlApi) {
    let census = api.control().census();
    let connections = api.connections.open.load(Relaxed);
    for (metric, count) in [
        (Metric::PortalConnections, connections),
        (Metric::PortalClusters, census.clusters),
        (Metric::PortalTokens, census.tokens),
        (Metric::PortalReplayMemory, census.replay),
        (Metric::PortalReplayCapacity, census.replay_capacity),
        (Metric::PortalSeals, census.seals),
        (Metric::PortalEventsRepeated, census.events_repeated),
        (Metric::PortalJournalDropped, api.journal.usage().dropped),
    ] {
        exposition.series(metric, &[]).count = count;
    }

    for state in AgentState::ALL {
        let series = exposition.series(Metric::PortalAgents, &[state.as_str()]);
        series.count = census.agents.get(&state).copied().unwrap_or(0);
    }

    // Unknown kinds share one series per state.
    let mut operations = BTreeMap::<_, u64>::new();
    for ((kind, state), count) in &census.operations {
        let labels = [Kind::from(kind).label(), state.as_str()];
        *operations.entry(labels).or_default() += count;
    }
    for (labels, count) in operations {
        exposition.series(Metric::PortalOperations, &labels).count = count;
    }
}
