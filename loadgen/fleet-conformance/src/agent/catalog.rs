//! Derives cases from the fault catalogue's schema, so that a new fault brings its own.

use protocol::endpoint::Endpoint::{self, CheckIn, Enroll, Events, Manifest, RotateKey, Sync};
use protocol::problem::ProblemCode;
use results::population::Protocol;
use scenario::fault::{Fault, FaultRule, FaultSite, Framing, Injection, Json};
use serde_json::{Value, json};

use super::bench::problem;
use super::{AgentCase, faults};
use crate::Basis::{self, Project, Public};

/// What a fault requires of an agent, besides that it keeps running and keeps its pacing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Demand {
    /// The portal is unavailable. The agent repeats the request until it succeeds.
    Retry,
    /// The response is unusable. The agent may give up that request, and syncs again.
    Survive,
    /// Like `Survive`, but an agent may also be able to use the response.
    Tolerate,
    /// The response is valid.
    Accept,
    /// The agent is rejected for good.
    Stop,
}

/// A fault with its parameters.
#[derive(Debug, Clone)]
pub(super) struct Sample {
    /// Such as `json-half`.
    name: String,
    pub(super) written: Value,
    pub(super) fault: Fault,
    pub(super) demand: Demand,
    /// At the edge of a parameter's range. It takes no part in outages.
    is_boundary: bool,
    basis: Basis,
    rule: &'static str,
}

/// The parameters of a fault whose schema has no keywords for them, each with a name.
fn parameters(key: &str) -> Option<Vec<(String, Value)>> {
    let named = |name: &str, value: Value| (name.to_owned(), value);
    Some(match key {
        "delay" => vec![named("", json!("200ms"))],
        // A fixed point instead of `anywhere` makes a case repeatable.
        "reset" | "close" | "hang" => vec![
            named("before", json!("before")),
            named("after", json!("after")),
            named("body", json!({"share": 0.9})),
        ],
        "slow" => vec![named("", json!({"bytes": 100, "every": "2ms"}))],
        "page" => [200, 401, 404, 500, 502, 504]
            .map(|status| (status.to_string(), json!(status)))
            .into(),
        "redirect" => vec![named("", json!({"status": 307}))],
        "content_type" => vec![named("none", json!("")), named("html", json!("text/html"))],
        // Within the skew that a portal accepts.
        "clock" => vec![named("", json!({"offset_ms": 30_000}))],
        "date_offset_ms" => vec![named("", json!(3_600_000))],
        "problem" => ProblemCode::ALL
            .iter()
            .map(|code| {
                let retry_after = (*code == ProblemCode::TooManyRequests).then_some("2");
                (
                    code.to_string(),
                    json!({"code": code, "retry_after": retry_after}),
                )
            })
            .collect(),
        _ => return None,
    })
}

/// The edges of a fault's parameters. They come from the schema, unless the fault changes its
/// meaning before those.
fn boundaries(key: &str, schema: &Value) -> Vec<(String, Value)> {
    let named = |name: &str, value: Value| (name.to_owned(), value);
    // The first and the last of each class, and those that HTTP clients handle themselves.
    let statuses = |schema: &Value| {
        let first = schema["minimum"].as_u64().unwrap_or_default();
        let last = schema["maximum"].as_u64().unwrap_or_default();
        (first..=last)
            .filter(|it| matches!(it % 100, 0 | 99) || matches!(it, 204 | 301 | 308 | 429))
    };

    match key {
        "reset" | "close" | "hang" => vec![
            named("first-byte", json!({"byte": 1})),
            named("last-byte", json!({"share": 0.9999})),
        ],
        "slow" => vec![named(
            "single-bytes",
            json!({"bytes": 1, "every": "1ms", "part": "head"}),
        )],
        "flip_bit" => vec![named("first-byte", json!(0))],
        "page" => statuses(schema)
            .filter(|it| it / 100 != 3)
            .map(|it| (it.to_string(), json!(it)))
            .collect(),
        "redirect" => statuses(&schema["properties"]["status"])
            .map(|it| (it.to_string(), json!({"status": it})))
            .collect(),
        "clock" => vec![
            named("behind", json!({"offset_ms": -58_000})),
            named("ahead", json!({"offset_ms": 58_000})),
        ],
        "date_offset_ms" => {
            Vec::from(["minimum", "maximum"].map(|it| named(it, schema[it].clone())))
        }
        "problem" => {
            let waits = [
                ("zero", "0"),
                ("negative", "-1"),
                ("fraction", "0.5"),
                ("empty", ""),
                // None of these is a number of seconds (RFC 9110), but float parsers accept them.
                // See https://github.com/openai/openai-agents-python/issues/4021
                ("inf", "inf"),
                ("infinity", "Infinity"),
                ("negative-inf", "-inf"),
                ("nan", "NaN"),
                ("exponent", "1e308"),
                ("overflow", "1e999"),
            ]
            .map(|(name, wait)| {
                (
                    format!("retry-after-{name}"),
                    json!({"code": "too_many_requests", "retry_after": wait, "empty": true}),
                )
            });
            [
                &waits[..],
                &[named("no-body", json!({"code": "internal", "empty": true}))],
            ]
            .concat()
        }
        _ => Vec::new(),
    }
}

fn keywords(schema: &Value) -> Vec<(String, Value)> {
    let words = schema["oneOf"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|it| it["const"].as_str());
    words.map(|it| (it.to_owned(), json!(it))).collect()
}

fn parse(fault: &Value, endpoint: Option<Endpoint>) -> Option<Fault> {
    let when = endpoint.map(|it| json!({"endpoint": it}));
    let injection = Injection::from_json(&json!({"name": "case", "fault": fault, "when": when}));
    Some(injection.ok()?.rule.fault)
}

/// Each entry of the catalogue with its samples. A fault of a node has none, because a portal
/// cannot inject it.
fn entries() -> Vec<(String, Vec<Sample>)> {
    let schema = FaultRule::schema();
    let alternatives = schema["properties"]["fault"]["oneOf"].as_array();
    let entry = |schema: &Value| {
        let key = schema["const"]
            .as_str()
            .or(schema["required"][0].as_str())?;
        Some((key.replace('_', "-"), samples(key, schema)))
    };
    alternatives
        .into_iter()
        .flatten()
        .filter_map(entry)
        .collect()
}

/// The usual samples of the catalogue entry `key`, and those at its boundaries.
fn samples(key: &str, entry: &Value) -> Vec<Sample> {
    if entry["const"].is_string() {
        return Sample::new(key, json!(key), false).into_iter().collect();
    }

    let schema = &entry["properties"][key];
    let usual = parameters(key).unwrap_or_else(|| keywords(schema));
    let mut edges = boundaries(key, schema);
    edges.retain(|it| !usual.contains(it));
    let sample = |parameter @ (name, value): &(String, Value)| {
        let is_boundary = edges.contains(parameter);
        Sample::new(&format!("{key}-{name}"), json!({key: value}), is_boundary)
    };
    usual.iter().chain(&edges).filter_map(sample).collect()
}

/// A fault that is not listed has to be tolerated, as a choice of this project.
fn requirement(fault: &Fault) -> (Demand, Basis, &'static str) {
    use Demand::{Accept, Retry, Stop, Survive, Tolerate};
    use ProblemCode::{ClockSkew, Conflict, ImageMismatch, Internal, TooManyRequests};

    match fault {
        Fault::Refuse | Fault::Reset(_) | Fault::Close(_) | Fault::Page(500..) => {
            (Retry, Public, "ANS-8")
        }
        Fault::Hang(_) | Fault::Pause => (Retry, Project, "WIRE-7"),
        Fault::Tls(_) => (Retry, Project, "WIRE-2"),
        Fault::Revoke => (Stop, Public, "ANS-4"),
        Fault::Problem(problem) => match (problem.code, problem.code.status()) {
            (Internal | Conflict, _) => (Retry, Public, "ANS-8"),
            (TooManyRequests, _) => (Retry, Public, "ANS-7"),
            (ImageMismatch, _) => (Stop, Public, "ENR-8"),
            (ClockSkew, _) => (Survive, Public, "ANS-5"),
            (_, 400) => (Survive, Public, "ANS-2"),
            (_, 401) => (Stop, Public, "ANS-4"),
            _ => (Survive, Project, "ANS-9"),
        },
        Fault::Delay(_) | Fault::Slow(_) | Fault::Http(_) | Fault::Clock(_) => {
            (Accept, Public, "ANS-1")
        }
        Fault::Json(Json::Shuffled | Json::Escaped) => (Accept, Public, "ANS-1"),
        Fault::Json(Json::UnknownMembers | Json::OtherTexts) | Fault::DateOffsetMs(_) => {
            (Accept, Project, "WIRE-5")
        }
        Fault::Page(_)
        | Fault::Redirect(_)
        | Fault::Json(Json::Half | Json::Empty | Json::Array)
        | Fault::Framing(Framing::MalformedChunk | Framing::EndlessBody) => {
            (Survive, Project, "ANS-9")
        }
        _ => (Tolerate, Project, "ANS-9"),
    }
}

impl Sample {
    /// `None` for a fault that a portal cannot inject.
    fn new(name: &str, written: Value, is_boundary: bool) -> Option<Self> {
        let fault = parse(&written, None).filter(|it| !it.site().is_at_node())?;
        let (demand, basis, rule) = requirement(&fault);
        Some(Self {
            name: name.trim_end_matches('-').replace('_', "-"),
            written,
            fault,
            demand,
            is_boundary,
            basis: if is_boundary { Project } else { basis },
            rule,
        })
    }

    /// Whether only a timeout or a size limit of the agent ends the request.
    pub(super) fn stalls(&self) -> bool {
        matches!(
            self.fault,
            Fault::Hang(_) | Fault::Pause | Fault::Framing(Framing::EndlessBody)
        )
    }

    /// Whether one such failure is no reason to give up the work. A stall can use up the time for a
    /// step at a small tempo.
    pub(super) fn is_transient(&self) -> bool {
        let is_rejection = matches!(self.fault, Fault::Problem(_) | Fault::Page(400..500));
        !self.stalls()
            && (self.demand == Demand::Retry || (self.demand == Demand::Survive && !is_rejection))
    }

    /// A quick failure of a sync, of this kind if possible.
    pub(super) fn at_sync(&self) -> Value {
        if self.applies_to(Sync) && is_repeatable(self, Sync) {
            self.written.clone()
        } else if matches!(self.fault, Fault::Problem(_)) {
            problem("internal")
        } else {
            json!({"reset": "before"})
        }
    }

    /// Whether a portal or Manager can respond like this at the endpoint.
    fn applies_to(&self, endpoint: Endpoint) -> bool {
        use ProblemCode::{
            BadSignature, ClockSkew, Conflict, ImageMismatch, InvalidKey, InvalidToken,
            ProtocolTooOld, Replayed, Revoked, ServerMismatch, TokenExpired, TokenUsed,
            UnknownAgent,
        };

        match &self.fault {
            // A connection has no endpoint, so it meets the request that an agent repeats by
            // itself.
            fault if fault.site() == FaultSite::Connection => {
                matches!(endpoint, Enroll | Sync | CheckIn)
            }
            Fault::Problem(problem) => match problem.code {
                InvalidToken | TokenUsed | TokenExpired | ServerMismatch | ImageMismatch
                | Conflict => endpoint == Enroll,
                BadSignature | UnknownAgent | Revoked | Replayed | ClockSkew => {
                    !matches!(endpoint, Enroll | CheckIn)
                }
                InvalidKey => matches!(endpoint, Enroll | RotateKey),
                ProtocolTooOld => matches!(endpoint, Enroll | Sync),
                _ => true,
            },
            _ => parse(&self.written, Some(endpoint)).is_some(),
        }
    }
}

/// Whether an outage is also worth many short repetitions. They must be quick, and the agent must
/// keep sending the request.
fn is_repeatable(sample: &Sample, endpoint: Endpoint) -> bool {
    !sample.stalls()
        && sample.fault.site() == FaultSite::Request
        && match endpoint {
            Enroll | CheckIn => false,
            Sync => sample.demand <= Demand::Survive,
            _ => {
                sample.demand == Demand::Retry
                    && matches!(sample.fault, Fault::Problem(_) | Fault::Reset(_))
            }
        }
}

/// `fault-…` provokes one sample briefly at each endpoint, `outage-…` one entry for long at one
/// endpoint, and `repeated-…` one entry many times.
pub(super) fn cases(protocol: Protocol) -> Vec<AgentCase> {
    // Events come last, because an agent that drops some blocks later operations.
    let endpoints: &[Endpoint] = match protocol {
        Protocol::Pbx => &[Enroll, Sync, Manifest, RotateKey, Events],
        Protocol::CheckIn => &[CheckIn],
    };
    let mut cases = Cases {
        protocol,
        brief: Vec::new(),
        long: Vec::new(),
        repeated: Vec::new(),
    };

    for (key, samples) in entries() {
        let samples: &'static [Sample] = samples.leak();
        for sample in samples {
            cases.add_brief(sample, endpoints);
        }
        for &endpoint in endpoints {
            cases.add_outages(&key, samples, endpoint);
        }
        if protocol == Protocol::Pbx {
            cases.add_repeated_rejections(samples);
        }
    }

    let groups = [cases.brief, cases.long, cases.repeated];
    groups.into_iter().flatten().collect()
}

/// The cases that were generated so far, in the groups of [`cases`].
struct Cases {
    protocol: Protocol,
    brief: Vec<AgentCase>,
    long: Vec<AgentCase>,
    repeated: Vec<AgentCase>,
}

impl Cases {
    fn source(&self, sample: &Sample) -> (Basis, &'static str) {
        let rule = match self.protocol {
            Protocol::Pbx => sample.rule,
            Protocol::CheckIn if sample.stalls() => "CHK-5",
            Protocol::CheckIn => "CHK-1",
        };
        (sample.basis, rule)
    }

    /// How a summary describes the agent's recovery.
    fn recovery(&self) -> &'static str {
        match self.protocol {
            Protocol::Pbx => "syncs again",
            Protocol::CheckIn => "checks in again",
        }
    }

    fn add_brief(&mut self, sample: &'static Sample, all: &[Endpoint]) {
        let endpoints: Vec<_> = all
            .iter()
            .copied()
            .filter(|it| sample.applies_to(*it))
            .collect();
        let id = format!("fault-{}", sample.name);
        let source = self.source(sample);
        let labels = endpoints
            .iter()
            .map(|it| it.label())
            .collect::<Vec<_>>()
            .join(", ");

        match sample.demand {
            _ if endpoints.is_empty() => {}
            Demand::Stop => self.brief.extend(endpoints.iter().map(|&endpoint| {
                let id = format!("{id}-{}", endpoint.label());
                AgentCase::generated(
                    id,
                    source,
                    "stops, and keeps running".to_owned(),
                    move |bench| Box::pin(faults::stops(bench, sample, endpoint)),
                )
            })),
            Demand::Accept => {
                let summary = format!("accepts it in every response to {labels}");
                self.brief
                    .push(AgentCase::generated(id, source, summary, move |bench| {
                        Box::pin(faults::accepts(bench, sample))
                    }));
            }
            _ => {
                let summary = format!("{} after it at {labels}", self.recovery());
                let endpoints: &[_] = endpoints.leak();
                self.brief
                    .push(AgentCase::generated(id, source, summary, move |bench| {
                        Box::pin(faults::recovers(bench, sample, endpoints))
                    }));
            }
        }
    }

    fn add_outages(&mut self, key: &str, samples: &'static [Sample], endpoint: Endpoint) {
        // A response that an agent can use would end the outage, so only the most severe samples
        // take part.
        let mut samples: Vec<_> = samples
            .iter()
            .filter(|it| !it.is_boundary && it.applies_to(endpoint))
            .collect();
        let severest = samples.iter().map(|it| it.demand).min();
        samples.retain(|it| Some(it.demand) == severest && it.demand <= Demand::Tolerate);

        // An agent counts the failures under each rule separately.
        samples.sort_by_key(|it| it.rule);
        for group in samples.chunk_by(|a, b| a.rule == b.rule) {
            let last = group[group.len() - 1];
            let name = if group.len() < samples.len() {
                last.name.as_str()
            } else {
                key
            };
            let id = format!("outage-{name}-{}", endpoint.label());
            let source = self.source(last);
            let summary = format!(
                "{} after up to {} in a row",
                self.recovery(),
                faults::OUTAGE_FAILURES
            );
            let samples: &[_] = group.to_vec().leak();
            self.long
                .push(AgentCase::generated(id, source, summary, move |bench| {
                    Box::pin(faults::recovers_from_outage(bench, samples, endpoint))
                }));
            if samples.iter().all(|sample| is_repeatable(sample, endpoint)) {
                self.repeated
                    .push(repetition(name, samples, endpoint, source));
            }
        }
    }

    /// An agent may count each rejection separately, and forget to reset that count.
    fn add_repeated_rejections(&mut self, samples: &'static [Sample]) {
        let rejections = samples.iter().filter(|sample| {
            matches!(sample.fault, Fault::Problem(_))
                && sample.demand == Demand::Survive
                && sample.applies_to(Sync)
        });
        for sample in rejections {
            let case = repetition(&sample.name, vec![sample].leak(), Sync, self.source(sample));
            self.repeated.push(case);
        }
    }
}

fn repetition(
    name: &str,
    samples: &'static [&'static Sample],
    endpoint: Endpoint,
    source: (Basis, &'static str),
) -> AgentCase {
    let id = format!("repeated-{name}-{}", endpoint.label());
    let summary = format!(
        "syncs again after each of up to {} short outages",
        faults::SHORT_OUTAGES
    );
    AgentCase::generated(id, source, summary, move |bench| {
        Box::pin(faults::recovers_repeatedly(bench, samples, endpoint))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_sampled_at_their_edges() {
        let cases = cases(Protocol::Pbx);
        for name in [
            "page-299",
            "page-599",
            "redirect-399",
            "close-last-byte",
            "date-offset-ms-minimum",
            "problem-retry-after-zero",
            "problem-retry-after-empty",
            "problem-retry-after-inf",
            "problem-retry-after-nan",
        ] {
            let count = cases
                .iter()
                .filter(|it| it.id == format!("fault-{name}"))
                .count();
            assert_eq!(count, 1, "{name}");
        }
    }

    #[test]
    fn every_fault_of_a_portal_has_a_case() {
        let entries = entries();
        let without_samples = entries.iter().filter(|(_, samples)| samples.is_empty());
        assert_eq!(
            without_samples.map(|(key, _)| key).collect::<Vec<_>>(),
            [
                "partition",
                "api-down",
                "unhealthy",
                "task",
                "crash",
                "fetch",
                "disk",
                "boot-delay",
                "node-clock",
                "k3s",
                "nginx"
            ],
            "only node faults have no sample; give a new fault keywords, or add it to `parameters`"
        );
        let cases: Vec<_> = [Protocol::Pbx, Protocol::CheckIn]
            .into_iter()
            .flat_map(cases)
            .collect();
        for sample in entries.iter().flat_map(|(_, samples)| samples) {
            let id = format!("fault-{}", sample.name);
            assert!(cases.iter().any(|it| it.id.starts_with(&id)), "{id}");
        }
    }
}
