//! `GET /metrics` and `GET /healthz`: for scrapers and for whoever starts the portal, beside the control API.
//!
//! Names, kinds, labels and help texts are the catalogue's (crate `record`); here is only where each value comes from.
//! Nothing is kept for it: a scrape reads what counts anyway. Labels are closed sets (an endpoint, an outcome, a state, a
//! kind), so the number of series does not grow with the fleet.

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

use super::ControlApi;
use crate::latency::Buckets;

/// The path of the metrics, from the root of the control API's address.
pub const METRICS_PATH: &str = "/metrics";
/// The path that tells whether the portal is well.
pub const HEALTH_PATH: &str = "/healthz";

/// All metrics as a response.
pub(super) fn metrics(api: &ControlApi) -> Response {
    let mut exposition = Exposition::default();
    for Family { metric, series } in families(api) {
        for (labels, value) in series {
            let series = exposition.series(metric, &labels);
            match value {
                Value::Number(count) => series.count = count,
                Value::Distribution(it) => {
                    (series.count, series.sum_seconds, series.buckets) =
                        (it.count, it.sum_seconds, it.within);
                }
            }
        }
    }
    (
        [(CONTENT_TYPE, record::exposition::CONTENT_TYPE)],
        exposition.into_text(),
    )
        .into_response()
}

/// Whether the portal is well: it answers, and what it promises is kept.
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
        Some(why) => (
            StatusCode::SERVICE_UNAVAILABLE,
            Health {
                status: "failed",
                why: Some(why),
            },
        ),
    };
    (status, json, super::line(&health)).into_response()
}

/// What `GET /healthz` says.
#[derive(Serialize, JsonSchema)]
struct Health<'a> {
    /// `ok`, or `failed`.
    status: &'static str,
    /// The cause of the failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'a str>,
}

/// The JSON Schema of the health.
pub(crate) fn health_schema(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<Health<'static>>()
}

/// A metric with its series.
#[derive(Debug)]
struct Family {
    metric: Metric,
    /// The labels' values in the order of [`Metric::dimensions`], and the value.
    series: Vec<(Vec<&'static str>, Value)>,
}

#[derive(Debug)]
enum Value {
    Number(u64),
    Distribution(Buckets),
}

/// What stands for an endpoint where a request had no route.
const NO_ENDPOINT: &str = "none";

fn families(api: &ControlApi) -> Vec<Family> {
    let control = api.control();
    let (census, answers) = (control.census(), control.counters().answers);
    let of = |endpoint: Option<Endpoint>| endpoint.map_or(NO_ENDPOINT, Endpoint::label);
    let number = |metric, value| Family {
        metric,
        series: vec![(vec![], Value::Number(value))],
    };

    let check_ins = api.check_ins.by_status();
    let endpoints = std::iter::once(None).chain(Endpoint::ALL.iter().copied().map(Some));
    let requests = endpoints.map(|endpoint| {
        let lines = answers.iter().filter(|line| line.endpoint == endpoint);
        let checked_in = match endpoint {
            Some(Endpoint::CheckIn) => check_ins.values().sum(),
            _ => 0,
        };
        let count = lines.map(|line| line.count).sum::<u64>() + checked_in;
        (vec![of(endpoint)], Value::Number(count))
    });
    let answered = answers.iter().filter(|line| line.status != 0);
    let answered = answered.map(|line| {
        let outcome = line.code.map_or(Outcome::Ok, Outcome::Problem);
        let labels = vec![of(line.endpoint), outcome.label()];
        (labels, Value::Number(line.count))
    });
    let mut by_outcome: ByLabel<Outcome, u64> = ByLabel::default();
    for (status, count) in &check_ins {
        by_outcome[Outcome::of_check_in_status(*status)] += count;
    }
    let checked_in = by_outcome.counted().filter(|(_, count)| *count > 0);
    let checked_in = checked_in.map(|(outcome, count)| {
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
            series: answered.chain(checked_in).collect(),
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
        number(Metric::PortalJournalDropped, api.journal.fill().dropped),
    ]
}

/// Kinds that the protocol does not know share one series a state.
fn operations(census: &Census) -> Vec<(Vec<&'static str>, Value)> {
    let mut counted = BTreeMap::<_, u64>::new();
    for ((kind, state), count) in &census.operations {
        let labels = [Kind::from(kind).label(), state.as_str()];
        *counted.entry(labels).or_default() += count;
    }
    let series = counted.into_iter();
    series
        .map(|(labels, count)| (labels.to_vec(), Value::Number(count)))
        .collect()
}
