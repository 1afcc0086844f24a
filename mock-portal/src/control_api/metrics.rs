//! `GET /metrics` and `GET /healthz`, served at the control API's address.
//!
//! Metric names, types, labels and help texts come from the catalogue in the `record` crate; this
//! module only supplies the values. A scrape reads existing counters and needs no extra state.
//! Every label (endpoint, outcome, state, kind) has a fixed set of values, so the number of series
//! does not grow with the fleet. The standard metrics of the process follow them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use portal_core::control::{AgentState, Census};
use protocol::endpoint::Endpoint;
use record::catalogue::Metric;
use record::exposition::Exposition;
use record::fleet::Kind;
use record::label::Label as _;
use record::{ByLabel, Outcome};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;

use super::{ControlApi, process_metrics};
use crate::latency::Buckets;

/// The path of the metrics endpoint, relative to the root of the control address.
pub const METRICS_PATH: &str = "/metrics";
/// The path of the health check.
pub const HEALTH_PATH: &str = "/healthz";

/// Renders all metrics in the Prometheus text format.
pub(super) fn metrics(api: &ControlApi) -> Response {
    let mut exposition = Exposition::default();
    for Family { metric, series } in families(api) {
        for (labels, value) in series {
            let series = exposition.series(metric, &labels);
            match value {
                Value::Number(count) => series.count = count,
                Value::Distribution(buckets) => {
                    series.count = buckets.count;
                    series.sum_seconds = buckets.sum_seconds;
                    series.buckets = buckets.within;
                }
            }
        }
    }
    (
        [(CONTENT_TYPE, record::exposition::CONTENT_TYPE)],
        exposition.into_text() + &process_metrics::text(),
    )
        .into_response()
}

/// Reports the portal as healthy unless its data file cannot be written.
pub(super) fn health(api: &ControlApi) -> Response {
    let json = [(CONTENT_TYPE, "application/json")];
    let failure = api.store.as_ref().and_then(|store| store.failure());
    let (status, health) = match &failure {
        None => (
            StatusCode::OK,
            Health {
                status: "ok",
                why: None,
            },
        ),
        Some(reason) => (
            StatusCode::SERVICE_UNAVAILABLE,
            Health {
                status: "failed",
                why: Some(reason),
            },
        ),
    };
    (status, json, super::json_line(&health)).into_response()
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

/// A metric with its series.
#[derive(Debug)]
struct Family {
    metric: Metric,
    /// For each series, the label values in the order of [`Metric::dimensions`] and the value.
    series: Vec<(Vec<&'static str>, Value)>,
}

#[derive(Debug)]
enum Value {
    Number(u64),
    Distribution(Buckets),
}

/// The `endpoint` label of requests that matched no route.
const NO_ENDPOINT: &str = "none";

fn families(api: &ControlApi) -> Vec<Family> {
    let control = api.control();
    let census = control.census();
    let counter_lines = control.counters().answers;
    let endpoint_label = |endpoint: Option<Endpoint>| endpoint.map_or(NO_ENDPOINT, Endpoint::label);
    let number = |metric, value| Family {
        metric,
        series: vec![(vec![], Value::Number(value))],
    };

    let check_ins = api.check_ins.by_status();
    let endpoints = std::iter::once(None).chain(Endpoint::ALL.iter().copied().map(Some));
    let requests = endpoints.map(|endpoint| {
        let lines = counter_lines
            .iter()
            .filter(|line| line.endpoint == endpoint);
        let check_in_count = match endpoint {
            Some(Endpoint::CheckIn) => check_ins.values().sum(),
            _ => 0,
        };
        let count = lines.map(|line| line.count).sum::<u64>() + check_in_count;
        (vec![endpoint_label(endpoint)], Value::Number(count))
    });
    let responses = counter_lines.iter().filter(|line| line.status != 0);
    let responses = responses.map(|line| {
        let outcome = line.code.map_or(Outcome::Ok, Outcome::Problem);
        let labels = vec![endpoint_label(line.endpoint), outcome.label()];
        (labels, Value::Number(line.count))
    });
    let mut by_outcome: ByLabel<Outcome, u64> = ByLabel::default();
    for (status, count) in &check_ins {
        by_outcome[Outcome::of_check_in_status(*status)] += count;
    }
    let check_in_responses = by_outcome.counted().filter(|(_, count)| *count > 0);
    let check_in_responses = check_in_responses.map(|(outcome, count)| {
        let labels = vec![Endpoint::CheckIn.label(), outcome.label()];
        (labels, Value::Number(count))
    });
    let latencies = api.latencies.buckets().into_iter();
    let latencies =
        latencies.map(|(endpoint, buckets)| (vec![endpoint.label()], Value::Distribution(buckets)));
    let agents = AgentState::ALL.iter().map(|state| {
        let count = census.agents.get(state).copied().unwrap_or(0);
        (vec![state.as_str()], Value::Number(count))
    });

    vec![
        Family {
            metric: Metric::PortalRequests,
            series: requests.collect(),
        },
        Family {
            metric: Metric::PortalAnswers,
            series: responses.chain(check_in_responses).collect(),
        },
        Family {
            metric: Metric::PortalAnswer,
            series: latencies.collect(),
        },
        number(
            Metric::PortalConnections,
            api.connections.open.load(Relaxed),
        ),
        number(Metric::PortalClusters, census.clusters),
        Family {
            metric: Metric::PortalAgents,
            series: agents.collect(),
        },
        number(Metric::PortalTokens, census.tokens),
        number(Metric::PortalReplayMemory, census.replay),
        number(Metric::PortalReplayCapacity, census.replay_capacity),
        number(Metric::PortalSeals, census.seals),
        Family {
            metric: Metric::PortalOperations,
            series: operations(&census),
        },
        number(Metric::PortalEventsRepeated, census.events_repeated),
        number(Metric::PortalJournalDropped, api.journal.usage().dropped),
    ]
}

/// Counts operations by kind and state. Unknown kinds share one series per state.
fn operations(census: &Census) -> Vec<(Vec<&'static str>, Value)> {
    let mut counts = BTreeMap::<_, u64>::new();
    for ((kind, state), count) in &census.operations {
        let labels = [Kind::from(kind).label(), state.as_str()];
        *counts.entry(labels).or_default() += count;
    }
    counts
        .into_iter()
        .map(|(labels, count)| (labels.to_vec(), Value::Number(count)))
        .collect()
}
