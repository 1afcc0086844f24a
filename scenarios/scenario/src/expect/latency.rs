//! Which requests a latency expectation measures.
//!
//! Without an `outcome`, a request must not escape the limit by being so slow that it fails, and
//! quick errors must not outweigh slow successes. No single set of requests ensures both, so the
//! limit applies to several, and the worst one decides.

use protocol::endpoint::Endpoint;
use protocol::outcome::{Class, Outcome};
use results::traffic::Samples;
use results::{Histogram, Micros};

use super::expectation::Expected;
use super::{Evidence, Time};

/// The durations that decide a latency expectation.
#[derive(Debug)]
pub(super) struct Latencies {
    durations: Histogram,
    limit: Micros,
    /// How many of the slow requests had no response.
    pub(super) unanswered: u64,
    /// How many of the slow requests got another response than `ok`, in an expectation without an
    /// `outcome`.
    pub(super) other_responses: u64,
}

impl Latencies {
    fn new(durations: Histogram, limit: Micros) -> Self {
        Self {
            durations,
            limit,
            unanswered: 0,
            other_responses: 0,
        }
    }

    pub(super) fn total(&self) -> u64 {
        self.durations.count()
    }

    /// The number of requests above the limit.
    pub(super) fn slow(&self) -> u64 {
        self.total() - self.durations.count_within(self.limit)
    }

    pub(super) fn slow_share(&self) -> f64 {
        self.slow() as f64 / self.total().max(1) as f64
    }

    /// Whether some slow requests are missing from the time series and from the ranking of agents.
    pub(super) fn has_untracked(&self) -> bool {
        self.unanswered + self.other_responses > 0
    }

    /// A percentile, capped at the limit if it meets the limit, because the histogram rounds up in
    /// the third digit.
    pub(super) fn percentile(&self, percentile: f64) -> Option<Micros> {
        let value = self.durations.quantile(percentile / 100.0)?;
        let rank = (self.total() as f64 * (percentile / 100.0)).ceil() as u64;
        let meets_limit = self.total() - self.slow() >= rank;
        Some(if meets_limit {
            value.min(self.limit)
        } else {
            value
        })
    }
}

impl Expected {
    /// `None` if this is not a latency expectation, or it has no requests.
    pub(super) fn latencies(&self, evidence: &Evidence<'_>) -> Option<Latencies> {
        let Expected::Latency {
            of,
            endpoint,
            outcome,
            percentile,
            at_most,
            ..
        } = *self
        else {
            return None;
        };
        let samples = self.samples(evidence)?;
        let limit = Micros::from(at_most);
        let select = |is_selected: &dyn Fn(Outcome) -> bool| {
            Latencies::new(durations(samples, of, endpoint, is_selected), limit)
        };
        let narrow = select(&|it| outcome.unwrap_or(Outcome::Ok.into()).contains(it));
        if outcome.is_some() {
            return Some(narrow);
        }
        let overdue = waits(samples, of, endpoint).above(limit);
        let widen = |mut wider: Latencies| {
            wider.other_responses = wider.slow() - narrow.slow();
            wider.unanswered = overdue.count();
            wider.durations.add(&overdue);
            wider
        };
        let successes = widen(select(&Outcome::is_success));
        let responses = widen(select(&|it| it.class() == Class::Answered));
        // Errors can only cause a failure. Without any success, there is no data.
        let responses = Some(responses).filter(|it| it.percentile(percentile) > Some(limit));
        let sets = responses
            .into_iter()
            .chain([successes, narrow])
            .filter(|it| it.total() > 0);
        sets.max_by(|a, b| a.slow_share().total_cmp(&b.slow_share()))
    }
}

fn durations(
    samples: &Samples,
    kind: Time,
    endpoint: Option<Endpoint>,
    is_selected: &dyn Fn(Outcome) -> bool,
) -> Histogram {
    let mut all = Histogram::new();
    let cells = samples
        .cells()
        .filter(|(of, outcome, _)| endpoint.is_none_or(|it| it == *of) && is_selected(*outcome));
    match kind {
        Time::Lateness => all.add(&samples.lateness),
        Time::Connect => {
            all.add(&samples.connections.full);
            all.add(&samples.connections.resumed);
        }
        Time::Service => cells.for_each(|(_, _, cell)| all.add(&cell.service)),
        Time::Response => cells.for_each(|(_, _, cell)| all.add(&cell.response)),
    }
    all
}

/// The waits of the requests without a response.
fn waits(samples: &Samples, kind: Time, endpoint: Option<Endpoint>) -> Histogram {
    let mut all = Histogram::new();
    let by_endpoint = match kind {
        Time::Lateness => return all,
        Time::Connect => &samples.unanswered().connect,
        Time::Service => &samples.unanswered().service,
        Time::Response => &samples.unanswered().response,
    };
    for (of, waits) in by_endpoint.iter() {
        if endpoint.is_none_or(|it| it == of) {
            all.add(waits);
        }
    }
    all
}
