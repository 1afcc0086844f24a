//! Finds widespread failures, which qualify a PASS even if no expectation covers them.

use protocol::outcome::Outcome;
use results::traffic::{ErrorStatuses, Gauge, RequestError};
use results::{Micros, RunResult, Window, requests};

use super::qualification::Qualification;
use super::tested_failures::FailureOrigin;
use crate::evaluation::FinishedRun;
use crate::evaluation::measure::requirements::Requirement;
use scenario::expect::from_start;

/// An endpoint is named if at least this share and this number of its requests failed.
const FAILED_SHARE: f64 = 0.05;
const FAILED_COUNT: u64 = 10;

/// The share of the fleet, or of its time, from which failing or waiting agents are named.
const FLEET_SHARE: f64 = 0.1;

/// A healthy run can end while this many requests are in flight, however small its fleet.
const IN_FLIGHT_TOLERATED: u64 = 2;

/// A measure of the failures at any time of a run.
#[derive(Debug)]
pub(crate) enum Failures {
    Requests {
        endpoints: Vec<requests::Row>,
        most_frequent: RequestError,
    },
    /// The share of the fleet's time. Backoff makes failed requests rare in a long outage.
    Time(f64),
}

/// The list is empty for a healthy run.
pub(super) fn qualifications<'a>(
    run: FinishedRun<'a>,
    requirements: &[Requirement<'_>],
) -> Vec<Qualification<'a>> {
    let result = run.result;
    let failing = failing_shares(result);
    let mut qualifications = Vec::new();

    let mean = failing.iter().sum::<f64>() / failing.len().max(1) as f64;
    let time = (mean >= FLEET_SHARE).then_some(Failures::Time(mean));
    for failures in failed_requests(result).into_iter().chain(time) {
        let origin = FailureOrigin::of(run, requirements);
        qualifications.push(Qualification::Failures(failures, origin));
    }

    let fleet = result.fleet.agents as f64;
    if let Some(last) = failing.last().filter(|share| **share >= FLEET_SHARE) {
        let agents = (last * fleet).ceil() as u64;
        qualifications.push(Qualification::StillFailing { agents });
    }
    let requests = unanswered_at_end(result);
    if requests > IN_FLIGHT_TOLERATED && requests as f64 >= FLEET_SHARE * fleet {
        qualifications.push(Qualification::UnansweredAtEnd { requests });
    }

    // `convergence` does not cover the parts of a document or site.
    let effects = &run.details.node_effects;
    for (name, &agents) in &effects.failed_addons {
        qualifications.push(Qualification::FailedAddon { name, agents });
    }
    if let hosts @ 1.. = effects.hosts_with_failed_service {
        qualifications.push(Qualification::FailedService { hosts });
    }
    qualifications
}

/// Requests in flight at the end time out or are aborted after the last sample of the agents'
/// states.
fn unanswered_at_end(result: &RunResult) -> u64 {
    let bucket = Micros::from_seconds(result.series.width_seconds());
    let end = Window {
        from: result.run.window.until.since(bucket),
        until: Micros(u64::MAX),
    };
    let ended = result.series.ended_during(end, None);
    ended[Outcome::Aborted] + ended[Outcome::TimedOutAnswer] + ended[Outcome::TimedOutConnect]
}

fn failed_requests(result: &RunResult) -> Option<Failures> {
    let mut rows = requests::whole_run(result);
    rows.retain(|row| {
        row.errors >= FAILED_COUNT && row.errors as f64 >= FAILED_SHARE * row.requests as f64
    });

    let mut ended = results::ByLabel::<Outcome, u64>::default();
    for row in &rows {
        ended.add(&result.account.endpoint(row.endpoint).ended);
    }
    ended[Outcome::Aborted] = 0;
    let mut responses = result.fleet.responses.clone();
    responses
        .errors
        .retain(|error| rows.iter().any(|row| row.endpoint == error.kind.endpoint));
    let errors = ErrorStatuses::of_responses(&responses).divide(&ended);
    let (most_frequent, _) = errors.into_iter().max_by_key(|(_, count)| *count)?;
    Some(Failures::Requests {
        endpoints: rows,
        most_frequent,
    })
}

/// The share of the fleet whose latest request had failed, for each bucket of the time series.
fn failing_shares(result: &RunResult) -> Vec<f64> {
    let run = from_start(result.run.window.until);
    let shares = |gauge| result.series.shares_during(run, gauge);
    shares(Gauge::BackingOff)
        .zip(shares(Gauge::ToldToWait))
        .map(|(a, b)| a + b)
        .collect()
}
