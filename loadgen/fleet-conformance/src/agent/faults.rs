//! The procedures of the cases that `catalog` generates.

use std::time::Duration;

use fleet::process::exchange::Exchange;
use fleet::process::stalls::significant_delay;
use portal_core::control::OperationStatus;
use protocol::endpoint::Endpoint::{self, CheckIn, Enroll, Events, Manifest, RotateKey, Sync};
use protocol::id::{AgentVersion, Generation, OperationId};
use results::Micros;
use results::population::Protocol;
use scenario::fault::{Document, Fault, FaultSite, Framing, Json};
use serde_json::json;
use tokio::time::Instant;

use super::bench::{Bench, REACTION_SECONDS, lost_response, problem};
use super::catalog::{Demand, Sample};
use super::operations::{ROTATE, UNKNOWN, rotates};
use super::signing_times::SigningTimes;
use super::{connections, neighbour};
use crate::{Check, Finding, ensure, failed, precondition, require, untested};

/// Leaves room to see what follows the twentieth failure.
pub(super) const OUTAGE_FAILURES: u32 = 26;
pub(super) const SHORT_OUTAGES: usize = 24;
/// The longest request timeout that passes. A tempo need not shorten it.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a rejected agent is watched, in its own seconds. A timer of half an hour still fires
/// within it.
const IDLE_SECONDS: f64 = 2100.0;
/// The longest outage, in the agent's seconds and in real time.
const OUTAGE_SECONDS_MAX: f64 = 5400.0;
const OUTAGE_REAL_TIME_MAX: Duration = Duration::from_mins(17);

/// Provokes requests to one endpoint.
struct Trial {
    endpoint: Endpoint,
    operation: Option<OperationId>,
    document: Option<Generation>,
}

impl Bench {
    /// When an outage that starts now ends at the latest. Without a tempo, that keeps a check to
    /// about half an hour.
    pub(super) fn outage_deadline(&self) -> Instant {
        Instant::now() + self.scaled(OUTAGE_SECONDS_MAX).min(OUTAGE_REAL_TIME_MAX)
    }

    /// Lets the monitor check that an agent which the portal has rejected for good stays silent.
    pub(super) async fn stays_idle(&mut self) -> Check {
        if self.needs_own_agent().is_err() {
            return self.watch(REACTION_SECONDS).await;
        }
        let deadline = (Instant::now() + self.scaled(IDLE_SECONDS)).min(self.outage_deadline());
        self.wait_until(deadline, |_, _| false).await.map(drop)
    }

    /// Brings the agent to the state in which the fault can occur at the endpoint, and returns its
    /// version.
    async fn prepare(
        &mut self,
        endpoint: Endpoint,
        samples: &[&Sample],
    ) -> Check<Option<AgentVersion>> {
        self.needs_own_agent()?;
        if samples.iter().any(|it| it.stalls()) {
            self.extra_timeout = REQUEST_TIMEOUT;
        }
        let version = match endpoint {
            Enroll => return Ok(None),
            CheckIn => return self.settled().await.map(|()| None),
            _ => self.version().await?,
        };
        let needs_neighbour = samples
            .iter()
            .any(|sample| sample.fault == Fault::Document(Document::Foreign));
        if needs_neighbour {
            neighbour::enroll(self, &version)?;
        }
        if matches!(samples[0].fault, Fault::Operation(_)) {
            // One operation has ended, one was offered in a lost response, and one is queued.
            let id = self.queue(UNKNOWN)?;
            precondition("an operation", self.ended(&id).await)?;
            self.inject(Sync, lost_response())?;
            self.queue(UNKNOWN)?;
            self.queue(UNKNOWN)?;
            self.faulted(1).await?;
        }
        Ok(Some(version))
    }

    /// Injects the samples in turn, and makes the agent call the endpoint.
    fn provoke(
        &mut self,
        samples: &[&Sample],
        times: Option<u32>,
        endpoint: Endpoint,
        version: Option<&AgentVersion>,
    ) -> Check<Trial> {
        self.clear();
        for (index, sample) in samples.iter().enumerate() {
            let when = json!({"endpoint": endpoint, "from": index + 1, "every": samples.len()});
            let name = (index > 0).then(|| format!("case-{index}"));
            self.add_rule(
                json!({"name": name, "fault": sample.written, "when": when, "times": times}),
            )?;
            if sample.fault == Fault::Framing(Framing::EndlessBody) {
                // An agent without a limit must not fill the machine's memory.
                let fault = json!({"slow": {"bytes": 65_536, "every": "50ms", "part": "body"}});
                self.add_rule(
                    json!({"name": "throttle", "fault": fault, "when": when, "times": times}),
                )?;
            }
        }
        let mut operation = None;
        let mut document = None;
        match (endpoint, version, &samples[0].fault) {
            (CheckIn, ..) => self.change_site()?,
            (RotateKey, ..) => operation = Some(self.queue(ROTATE)?),
            (Events, ..) => operation = Some(self.queue(UNKNOWN)?),
            (Manifest, Some(version), _) | (_, Some(version), Fault::Document(_)) => {
                document = Some(self.roll_out(&self.new_release(version)?)?);
            }
            _ => {}
        }
        Ok(Trial {
            endpoint,
            operation,
            document,
        })
    }

    /// Waits for the first request that the fault affects. `None` if there is none.
    async fn first_faulted(&mut self, trial: &Trial) -> Check<Option<Exchange>> {
        let is_over = |bench: &Self| {
            trial.endpoint == RotateKey
                && trial
                    .operation
                    .as_ref()
                    .is_some_and(|it| bench.has_ended(it))
        };
        // An agent without key rotation ends the operation at once.
        let exchange = self
            .wait_for(|bench, it| it.is_injected() || (bench.injections() == 0 && is_over(bench)))
            .await?;
        match exchange {
            // A request that the portal holds is seen only when the agent gives up on it.
            None if self.injections() > 0 => Err(failed(
                "a timeout for a request without a response",
                self.silence(),
            )),
            exchange => Ok(exchange.filter(Exchange::is_injected)),
        }
    }

    /// Waits until the agent works as before the fault.
    async fn recovered(&mut self, trial: &Trial, sample: &Sample, last: &Exchange) -> Check {
        let cause = if sample.stalls() {
            "a timeout or size limit that ends the stalled"
        } else {
            "the fault at the"
        };
        let after = format!("after {cause} {} request", trial.endpoint.label());
        match (trial.endpoint, &trial.operation, sample.demand) {
            (CheckIn, ..) => return self.checks_in_again(&after, sample, last).await,
            (Manifest, _, demand)
                if demand == Demand::Retry || (sample.is_transient() && self.injections() == 1) =>
            {
                let is_done = |_: &Self, it: &Exchange| it.is(Manifest) && it.outcome.is_success();
                self.expect(&format!("another attempt {after}"), is_done)
                    .await?;
            }
            (RotateKey, Some(id), _) | (Events, Some(id), Demand::Retry) => {
                let expected = format!("the operation's final event {after}");
                self.expect(&expected, |bench, _| bench.has_ended(id))
                    .await?;
            }
            _ => {}
        }
        self.syncs_again(&after).await
    }

    /// Waits until the work that the fault interrupted has ended as it would have without it.
    async fn completes(&mut self, trial: &Trial) -> Check {
        match (trial.endpoint, &trial.operation, trial.document) {
            (RotateKey, Some(id), _) => self.ends_as(id, OperationStatus::Succeeded).await,
            (Events, Some(id), _) => self.reports_unsupported(id).await,
            (Manifest, _, Some(generation)) => self.applies_if_trusted(generation).await,
            _ => Ok(()),
        }
    }

    /// Only an unavailable portal leaves no legal reason to reject a later document or to hold back
    /// an operation.
    async fn resumes_work(&mut self, sample: &Sample) -> Check {
        match self.agent.node.spec.protocol {
            Protocol::CheckIn => self.takes_new_snapshot().await,
            Protocol::Pbx if sample.demand == Demand::Retry => {
                self.still_works().await?;
                let retry = self.short_outage::<1>(&sample.at_sync()).await;
                with_context(
                    retry.map(drop),
                    ", since a recovery resets the backoff (ANS-10)",
                )
            }
            Protocol::Pbx => Ok(()),
        }
    }

    pub(super) async fn syncs_again(&mut self, after: &str) -> Check {
        let is_done =
            |_: &Self, it: &Exchange| it.is(Sync) && it.outcome.is_success() && !it.is_injected();
        self.expect(&format!("a successful sync {after}"), is_done)
            .await
            .map(drop)
    }

    async fn checks_in_again(&mut self, after: &str, sample: &Sample, last: &Exchange) -> Check {
        if sample.fault == Fault::Framing(Framing::EndlessBody) {
            // The protocol has no size limit, so the Manager ends the body.
            self.watch(30.0).await?;
            self.clear();
        }
        let next = self
            .expect(&format!("a check-in {after}"), |_, it| it.is(CheckIn))
            .await?;
        ensure(
            sample.fault.cut().is_none()
                || last.received_tag().is_none()
                || next.sent_tag() != last.received_tag(),
            "no ETag of a snapshot that did not arrive completely",
            "that ETag in If-None-Match",
        )?;
        self.not_modified().await.map(drop)
    }
}

fn not_met(endpoints: &[&str]) -> Check {
    let names = endpoints.join(" or ");
    let reason = format!("the agent sent no {names} request that met the fault");
    require(endpoints.is_empty(), reason)
}

/// Injects the fault once at each endpoint.
pub(super) async fn recovers(bench: &mut Bench, sample: &Sample, endpoints: &[Endpoint]) -> Check {
    let mut missed = Vec::new();
    for &endpoint in endpoints {
        let version = bench.prepare(endpoint, &[sample]).await?;
        if sample.fault.site() == FaultSite::Connection {
            let deadline = Instant::now() + bench.scaled(connections::SHORT_OUTAGE_SECONDS);
            connections::outage(bench, &[sample], endpoint, 1, deadline).await?;
            continue;
        }
        let trial = bench.provoke(&[sample], Some(1), endpoint, version.as_ref())?;
        match bench.first_faulted(&trial).await? {
            Some(exchange) => {
                bench.recovered(&trial, sample, &exchange).await?;
                if sample.is_transient() {
                    let context = format!(", after one failed {} request", endpoint.label());
                    with_context(bench.completes(&trial).await, &context)?;
                }
            }
            None => missed.push(endpoint.label()),
        }
        bench.clear();
    }
    not_met(&missed)
}

/// Injects the samples in turn into every request to the endpoint.
pub(super) async fn recovers_from_outage(
    bench: &mut Bench,
    samples: &[&Sample],
    endpoint: Endpoint,
) -> Check {
    let deadline = bench.outage_deadline();
    let version = bench.prepare(endpoint, samples).await?;
    if samples[0].fault.site() == FaultSite::Connection {
        connections::outage(bench, samples, endpoint, OUTAGE_FAILURES, deadline).await?;
        return with_context(
            bench.resumes_work(samples[0]).await,
            ", after its requests could not connect",
        );
    }

    let trial = bench.provoke(samples, None, endpoint, version.as_ref())?;
    let Some(mut last) = bench.first_faulted(&trial).await? else {
        return not_met(&[endpoint.label()]);
    };

    let is_unavailable = samples[0].demand == Demand::Retry;
    let mut signing_times = SigningTimes::after(&last);
    for failures in 1..OUTAGE_FAILURES {
        let is_attempt = |_: &Bench, exchange: &Exchange| {
            signing_times.observe(exchange);
            exchange.is_injected()
        };
        let timeout = Instant::now() + bench.timeout();
        if is_unavailable && endpoint == Sync && timeout < deadline {
            let expected = format!("another sync within 5 minutes of failure {failures} (ANS-8)");
            last = bench.expect(&expected, is_attempt).await?;
            continue;
        }
        // Whether the agent may stop trying shows in its recovery.
        match bench.wait_until(timeout.min(deadline), is_attempt).await? {
            Some(exchange) => last = exchange,
            None => break,
        }
    }
    if is_unavailable {
        signing_times.check()?;
    }

    let count = bench.injections();
    bench.clear();
    let recovery = bench.recovered(&trial, samples[0], &last).await;
    with_context(recovery, &format!(", which failed {count} times"))?;
    with_context(
        bench.resumes_work(samples[0]).await,
        &format!(", after {count} failed {} requests", endpoint.label()),
    )
}

/// Injects the samples in turn, in outages of one to three failures with a recovery after each.
pub(super) async fn recovers_repeatedly(
    bench: &mut Bench,
    samples: &[&Sample],
    endpoint: Endpoint,
) -> Check {
    let deadline = bench.outage_deadline();
    let version = bench.prepare(endpoint, samples).await?;
    for (number, sample) in (0..SHORT_OUTAGES).zip(samples.iter().cycle()) {
        let failures = 1 + (number / samples.len() % 3) as u32;
        let trial = bench.provoke(&[sample], Some(failures), endpoint, version.as_ref())?;
        let outcome = match bench.first_faulted(&trial).await? {
            Some(exchange) => bench.recovered(&trial, sample, &exchange).await,
            None if number == 0 => return not_met(&[endpoint.label()]),
            None => Err(failed(
                format!("another {} request", endpoint.label()),
                bench.silence(),
            )),
        };
        with_context(outcome, &format!(", in short outage {}", number + 1))?;
        if Instant::now() > deadline {
            break;
        }
    }
    bench.clear();
    with_context(
        bench.resumes_work(samples[0]).await,
        ", after many short outages",
    )
}

/// Appends to what a failed check expected.
pub(super) fn with_context(check: Check, context: &str) -> Check {
    check.map_err(|finding| match finding {
        Finding::Failed { expected, received } => failed(expected + context, received),
        untested => untested,
    })
}

pub(super) async fn stops(bench: &mut Bench, sample: &Sample, endpoint: Endpoint) -> Check {
    let version = bench.prepare(endpoint, &[sample]).await?;
    let trial = bench.provoke(&[sample], None, endpoint, version.as_ref())?;
    match bench.first_faulted(&trial).await? {
        Some(_) => bench.stays_idle().await,
        None => not_met(&[endpoint.label()]),
    }
}

pub(super) async fn accepts(bench: &mut Bench, sample: &Sample) -> Check {
    let began = Instant::now();
    let check = works_under(bench, sample).await;
    // Each of the hundreds of pauses in a slow response can be that late, which adds up to a legal
    // timeout.
    let lateness = bench.stalls.longest_since(began);
    if matches!(sample.fault, Fault::Slow(_))
        && bench.was_silent
        && lateness > significant_delay(bench.agent.node.spec.tempo)
    {
        bench.undecided = Some(untested(format!(
            "this machine's timers were up to {} late, which may have slowed a response beyond the agent's timeout; try fewer --jobs or an idle machine",
            Micros::from(lateness)
        )));
        return precondition("a slow response", check);
    }
    check
}

/// Goes through every endpoint with the fault in every response.
async fn works_under(bench: &mut Bench, sample: &Sample) -> Check {
    bench.needs_own_agent()?;
    bench.add_rule(json!({"fault": sample.written}))?;
    if sample.fault == Fault::Json(Json::OtherTexts) {
        // Only an error has texts.
        bench.add_rule(json!({"name": "error", "fault": problem("internal"), "times": 1}))?;
    }
    if bench.agent.node.spec.protocol == Protocol::CheckIn {
        for _ in 0..2 {
            bench.change_site()?;
            bench
                .expect("a check-in that gets a snapshot", |_, it| {
                    it.received_tag().is_some()
                })
                .await?;
            bench.not_modified().await?;
        }
    } else {
        bench.synced().await?;
        let version = bench.version().await?;
        bench.apply(&version).await?;
        rotates(bench, None).await?;
    }
    require(bench.injections() > 0, "the fault changed no response")
}
