//! Measures the cost of recording one request with its labels: every recorder call that a metrics
//! collector makes, from planned to ended.

use std::hint::black_box;

use anyhow::{Result, ensure};
use protocol::endpoint::Endpoint;
use protocol::problem::ProblemCode;
use record::micros::Window;
use record::{Micros, Outcome, Recorder, Sample};

use crate::Measurements;
use crate::machine::thread_cpu_seconds;

/// The number of distinct requests, replayed in every round. It is too large for the branch
/// predictor to learn, and small enough not to measure memory access.
const REQUESTS: usize = 4_096;
const ROUNDS: usize = 2_000;
/// The request rate of one worker in a real-time fleet of tens of thousands of agents.
const REQUESTS_PER_SECOND: usize = 1_024;
const SECOND: Micros = Micros::from_seconds(1);
/// The simulated duration of one round.
const ROUND: Micros = Micros(SECOND.0 * (REQUESTS / REQUESTS_PER_SECOND) as u64);

/// A request in compact form, so that loading it does not dominate the measurement. In a real run,
/// the data would still be in cache.
#[derive(Clone, Copy)]
struct Request {
    endpoint: Endpoint,
    outcome: Outcome,
    /// The planned time in µs from the start of the round. The other times are relative to it.
    intended: u32,
    started: u32,
    first_byte_out: u32,
    ended: u32,
}

/// The completion of a request from this round or an earlier one.
#[derive(Clone, Copy)]
struct Completion {
    request: u16,
    rounds_ago: u16,
}

pub(crate) fn measure() -> Result<Measurements> {
    let requests = requests();
    let completions = completions_by_second(&requests);
    let mut recorder = Recorder::new(Window {
        from: Micros::ZERO,
        until: Micros(ROUND.0 * (ROUNDS as u64 + 2)),
    });
    let clock_overhead = clock_overhead_seconds();
    let (mut begin_seconds, mut end_seconds) = (0.0, 0.0);
    for round in 1..=ROUNDS as u64 + 1 {
        let batches = black_box(&requests)
            .chunks(REQUESTS_PER_SECOND)
            .zip(black_box(&completions));
        for (due, ended) in batches {
            let before = thread_cpu_seconds();
            for request in due {
                let intended = request.intended(round);
                recorder.planned(request.endpoint, intended);
                recorder.started(request.endpoint, after(intended, request.started));
            }
            let after_begin = thread_cpu_seconds();
            let samples = ended.iter().map(|end| {
                let ended = &requests[usize::from(end.request)];
                ended.sample(round - u64::from(end.rounds_ago))
            });
            // Build the samples once without recording them, so that this cost can be subtracted.
            samples.clone().for_each(|sample| {
                black_box(&sample);
            });
            let between = thread_cpu_seconds();
            samples.for_each(|sample| recorder.ended(black_box(&sample)));
            // The dashboard does this once per second.
            black_box(recorder.recent());
            let after = thread_cpu_seconds();
            // Skip the first round, which allocates every cell.
            if round > 1 {
                begin_seconds += after_begin - before - clock_overhead;
                end_seconds += (after - between) - (between - after_begin);
            }
        }
    }
    let recorded = recorder.metrics().account.total();
    let expected = (REQUESTS * (ROUNDS + 1)) as u64;
    ensure!(
        (recorded.started, recorded.ended.total()) == (expected, expected),
        "{} of {expected} requests were recorded",
        recorded.started
    );
    let per_request_ns = |seconds: f64| seconds * 1e9 / (REQUESTS * ROUNDS) as f64;
    Ok([
        ("record_ns", per_request_ns(end_seconds)),
        ("begin_ns", per_request_ns(begin_seconds)),
    ]
    .into())
}

/// Returns the cost of reading the CPU clock, which is subtracted from each simulated second.
fn clock_overhead_seconds() -> f64 {
    const ITERATIONS: u32 = 10_000;
    let before = thread_cpu_seconds();
    (1..ITERATIONS).for_each(|_| {
        black_box(thread_cpu_seconds());
    });
    (thread_cpu_seconds() - before) / f64::from(ITERATIONS)
}

/// Groups the completions by the second of the round in which they occur.
fn completions_by_second(requests: &[Request]) -> Vec<Vec<Completion>> {
    let mut seconds = vec![Vec::new(); requests.len() / REQUESTS_PER_SECOND];
    for (request, ended) in (0..).zip(requests) {
        let at = u64::from(ended.intended + ended.ended);
        let second = at % ROUND.0 / SECOND.0;
        seconds[second as usize].push(Completion {
            request,
            rounds_ago: (at / ROUND.0) as u16,
        });
    }
    seconds
}

fn after(intended: Micros, offset: u32) -> Micros {
    intended + Micros(offset.into())
}

impl Request {
    fn intended(&self, round: u64) -> Micros {
        Micros(ROUND.0 * round + u64::from(self.intended))
    }

    fn sample(&self, round: u64) -> Sample {
        let intended = self.intended(round);
        Sample {
            endpoint: self.endpoint,
            outcome: self.outcome,
            intended,
            started: after(intended, self.started),
            first_byte_out: Some(after(intended, self.first_byte_out)),
            ended: after(intended, self.ended),
            connect: None,
        }
    }
}

/// Generates a realistic, evenly spaced mix of requests. Most are successful syncs that take a few
/// to several hundred milliseconds.
fn requests() -> Vec<Request> {
    // A linear congruential generator (Knuth's MMIX), so that the requests are the same in every
    // run.
    let mut state: u64 = 1;
    let mut random_below = |below: u32| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        ((state >> 33) % u64::from(below)) as u32
    };
    let spacing = (ROUND.0 / REQUESTS as u64) as u32;
    let request = |number: u32| {
        let endpoint = match random_below(100) {
            0..5 => Endpoint::Events,
            5..7 => Endpoint::Enroll,
            _ => Endpoint::Sync,
        };
        let outcome = match random_below(100) {
            0..2 => Outcome::Problem(ProblemCode::TooManyRequests),
            2..4 => Outcome::Reset,
            _ => Outcome::Ok,
        };
        let started = random_below(3_000);
        let first_byte_out = started + 20 + random_below(300);
        Request {
            endpoint,
            outcome,
            intended: number * spacing,
            started,
            first_byte_out,
            // From a few hundred microseconds to a third of a second, skewed towards short
            // latencies.
            ended: first_byte_out + (200 << random_below(10)) + random_below(2_000),
        }
    };
    (0..REQUESTS as u32).map(request).collect()
}
