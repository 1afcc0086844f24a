//! Request durations by endpoint and outcome, in memory that is bounded before the run starts.
//!
//! Four durations are recorded separately:
//!
//! - *Lateness*, from scheduled to actual start, measures the generator.
//! - *Connect* measures the network. It is split into DNS, TCP and TLS, and into full and resumed
//!   handshakes.
//! - *Service*, from the first byte sent to the end, measures the portal.
//! - *Response*, from the scheduled start to the end, also measures the portal.
//!
//! Verdicts use the response time, which avoids coordinated omission when the portal stalls its
//! clients. Each outcome has its own histograms, so a timeout counts with its full wait and does
//! not affect the statistics of successes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::base::histogram::Histogram;
use crate::base::label::ByLabel;
use crate::base::micros::{Micros, Window};
use crate::recording::population::fleet::Syncs;
use crate::recording::traffic::unanswered::Unanswered;
use protocol::outcome::Outcome;

/// The timing of one finished request. All times are relative to the start of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    pub endpoint: Endpoint,
    pub outcome: Outcome,
    /// The scheduled start.
    pub intended: Micros,
    /// The actual start.
    pub started: Micros,
    /// The time when the first request byte was sent, if any was.
    pub first_byte_out: Option<Micros>,
    /// The time of the last response byte, the failure or the timeout.
    pub ended: Micros,
    /// The setup times of a new connection. `None` if a connection was reused or connecting failed.
    pub connect: Option<ConnectTimes>,
}

/// The time to establish a connection, by phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectTimes {
    /// From the first phase to the end of the last.
    pub total: Micros,
    /// Name resolution; `None` for an IP address.
    pub dns: Option<Micros>,
    /// The TCP handshake.
    pub tcp: Option<Micros>,
    /// The TLS handshake; none for plain HTTP.
    pub tls: Option<TlsTimes>,
}

/// A TLS handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TlsTimes {
    /// The handshake's duration.
    pub took: Micros,
    /// Whether an earlier session was resumed.
    pub resumed: bool,
}

/// Durations of requests.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Samples {
    /// One cell for each endpoint and outcome that occurred.
    cells: ByLabel<Endpoint, ByLabel<Outcome, Option<Box<Cell>>>>,
    /// Delay from scheduled to actual start, for every finished request.
    pub lateness: Histogram,
    /// Connections made.
    pub connections: Connections,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) unanswered: Unanswered,
    /// The response times of the successes that were due outside the measurement window. Only the
    /// samples of that window have them.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) warm_up: ByLabel<Endpoint, Histogram>,
}

/// Metrics for a time window that an expectation names.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Excerpt")]
pub struct WindowMetrics {
    /// The time window.
    pub window: Window,
    /// The durations of requests that ended in it.
    pub samples: Samples,
    /// Sync regularity in the window.
    #[serde(default)]
    pub syncs: Syncs,
}

/// The durations of one outcome at one endpoint.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Cell {
    /// The number of requests.
    pub count: u64,
    /// How many of them a fault produced in front of an external target. They have no durations.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub injected: u64,
    /// Time from the first byte sent to the end, for requests that sent one.
    pub service: Histogram,
    /// Time from the scheduled start to the end. Empty for `aborted`.
    pub response: Histogram,
}

/// Connections made, by phase and kind.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Connections {
    /// Setup time of connections with a full TLS handshake or without TLS.
    pub full: Histogram,
    /// Setup time of connections that resumed a TLS session.
    pub resumed: Histogram,
    /// Resolving the portal's name.
    pub dns: Histogram,
    /// TCP handshakes.
    pub tcp: Histogram,
    /// Full TLS handshakes.
    pub tls_full: Histogram,
    /// Resumed TLS handshakes.
    pub tls_resumed: Histogram,
}

impl Samples {
    /// Records only the request's new connection, if it has one.
    pub(crate) fn record_connection(&mut self, sample: &Sample) {
        if let Some(times) = &sample.connect {
            self.connections.record(times);
        }
    }

    /// Records a finished request.
    #[inline]
    pub fn record(&mut self, sample: &Sample) {
        self.lateness.record(sample.started.since(sample.intended));
        if let Some(times) = &sample.connect {
            self.connections.record(times);
        }
        let cell = self.cells[sample.endpoint][sample.outcome].get_or_insert_default();
        cell.count += 1;
        if sample.outcome == Outcome::Aborted {
            return;
        }
        cell.response.record(sample.ended.since(sample.intended));
        if let Some(first_byte_out) = sample.first_byte_out {
            cell.service.record(sample.ended.since(first_byte_out));
        }
    }

    /// Counts a request whose outcome a fault produced. Its duration is not the target's latency.
    pub(crate) fn record_injected(&mut self, sample: &Sample) {
        self.lateness.record(sample.started.since(sample.intended));
        let cell = self.cells[sample.endpoint][sample.outcome].get_or_insert_default();
        cell.count += 1;
        cell.injected += 1;
    }

    /// Merges `other` exactly.
    pub fn add(&mut self, other: &Samples) {
        for (endpoint, theirs) in other.cells.iter() {
            for (outcome, theirs) in theirs.iter() {
                if let Some(theirs) = theirs {
                    self.cells[endpoint][outcome]
                        .get_or_insert_default()
                        .add(theirs);
                }
            }
        }
        self.lateness.add(&other.lateness);
        self.connections.add(&other.connections);
        self.unanswered.add(&other.unanswered);
        self.warm_up.add_with(&other.warm_up, Histogram::add);
    }

    /// The response times of an endpoint's successes, including those of the warm-up.
    pub fn all_successes(&self, endpoint: Endpoint) -> Histogram {
        let mut all = self.warm_up[endpoint].clone();
        for (outcome, cell) in self.cells[endpoint].iter() {
            if let Some(cell) = cell.as_deref().filter(|_| outcome.is_success()) {
                all.add(&cell.response);
            }
        }
        all
    }
    pub fn unanswered(&self) -> &Unanswered {
        &self.unanswered
    }

    /// Empties the histograms of service times.
    pub fn discard_service_times(&mut self) {
        let cells = self.cells.values_mut().flat_map(ByLabel::values_mut);
        for cell in cells.flatten() {
            cell.service = Histogram::new();
        }
    }

    /// The durations of one outcome at one endpoint, or `None` if no request had that outcome.
    pub fn cell(&self, endpoint: Endpoint, outcome: Outcome) -> Option<&Cell> {
        self.cells[endpoint][outcome].as_deref()
    }

    /// All non-empty cells.
    pub fn cells(&self) -> impl Iterator<Item = (Endpoint, Outcome, &Cell)> {
        self.cells.iter().flat_map(|(endpoint, row)| {
            row.iter()
                .filter_map(move |(outcome, cell)| Some((endpoint, outcome, cell.as_deref()?)))
        })
    }

    pub fn count(&self, endpoint: Endpoint, outcome: Outcome) -> u64 {
        self.cell(endpoint, outcome).map_or(0, |cell| cell.count)
    }
}

impl WindowMetrics {
    /// Creates empty metrics for `window`.
    pub(crate) fn new(window: Window) -> Self {
        WindowMetrics {
            window,
            samples: Samples::default(),
            syncs: Syncs::default(),
        }
    }

    /// Merges metrics with the same window, and appends the others.
    pub(crate) fn add_all(ours: &mut Vec<WindowMetrics>, theirs: &[WindowMetrics]) {
        for metrics in theirs {
            match ours.iter_mut().find(|ours| ours.window == metrics.window) {
                Some(ours) => {
                    ours.samples.add(&metrics.samples);
                    ours.syncs.add(&metrics.syncs);
                }
                None => ours.push(metrics.clone()),
            }
        }
    }
}

impl Cell {
    fn add(&mut self, other: &Cell) {
        self.count += other.count;
        self.injected += other.injected;
        self.service.add(&other.service);
        self.response.add(&other.response);
    }
}

impl Connections {
    /// Marked cold because most requests reuse a connection.
    #[cold]
    fn record(&mut self, times: &ConnectTimes) {
        let resumed = times.tls.is_some_and(|tls| tls.resumed);
        if resumed {
            self.resumed.record(times.total);
        } else {
            self.full.record(times.total);
        }
        if let Some(dns) = times.dns {
            self.dns.record(dns);
        }
        if let Some(tcp) = times.tcp {
            self.tcp.record(tcp);
        }
        match times.tls {
            Some(tls) if tls.resumed => self.tls_resumed.record(tls.took),
            Some(tls) => self.tls_full.record(tls.took),
            None => {}
        }
    }

    fn add(&mut self, other: &Connections) {
        let Connections {
            full,
            resumed,
            dns,
            tcp,
            tls_full,
            tls_resumed,
        } = other;
        self.full.add(full);
        self.resumed.add(resumed);
        self.dns.add(dns);
        self.tcp.add(tcp);
        self.tls_full.add(tls_full);
        self.tls_resumed.add(tls_resumed);
    }

    /// The number of established connections, both full and resumed.
    pub fn total(&self) -> u64 {
        self.full.count() + self.resumed.count()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use protocol::problem::ProblemCode;

    use super::*;

    /// A sync that is scheduled at 0, started at 2 ms, sent at 3 ms and finished at `ended_ms`.
    fn sync(outcome: Outcome, ended_ms: u64) -> Sample {
        Sample {
            endpoint: Endpoint::Sync,
            outcome,
            intended: Micros::ZERO,
            started: Micros::from_ms(2),
            first_byte_out: Some(Micros::from_ms(3)),
            ended: Micros::from_ms(ended_ms),
            connect: None,
        }
    }

    fn ms(micros: Option<Micros>) -> u64 {
        (micros.unwrap().0 + 500) / 1_000
    }

    /// Generates arbitrary samples, whose times may be out of order.
    pub(crate) fn any_sample() -> impl Strategy<Value = Sample> {
        let micros = || (0..4_000_000_000_u64).prop_map(Micros);
        let connect = (
            micros(),
            prop::option::of(micros()),
            prop::option::of(micros()),
            prop::option::of((micros(), any::<bool>())),
        )
            .prop_map(|(total, dns, tcp, tls)| ConnectTimes {
                total,
                dns,
                tcp,
                tls: tls.map(|(took, resumed)| TlsTimes { took, resumed }),
            });
        (
            prop::sample::select(Endpoint::ALL.to_vec()),
            prop::sample::select(Outcome::ALL[..].to_vec()),
            (micros(), micros(), prop::option::of(micros()), micros()),
            prop::option::of(connect),
        )
            .prop_map(
                |(endpoint, outcome, (intended, started, first_byte_out, ended), connect)| Sample {
                    endpoint,
                    outcome,
                    intended,
                    started,
                    first_byte_out,
                    ended,
                    connect,
                },
            )
    }

    // Lateness is recorded separately, and response time starts at the scheduled
    // time.
    // See https://github.com/hatoo/oha/issues/211
    // See https://github.com/tsenart/vegeta/issues/223
    // See https://github.com/scylladb/cql-stress/issues/134
    #[test]
    fn four_durations_are_recorded_separately() {
        let mut samples = Samples::default();
        samples.record(&Sample {
            connect: Some(ConnectTimes {
                total: Micros::from_ms(1),
                dns: None,
                tcp: Some(Micros(300)),
                tls: Some(TlsTimes {
                    took: Micros(700),
                    resumed: false,
                }),
            }),
            ..sync(Outcome::Ok, 13)
        });
        let cell = samples.cell(Endpoint::Sync, Outcome::Ok).unwrap();
        assert_eq!(ms(samples.lateness.max()), 2);
        assert_eq!(ms(samples.connections.full.max()), 1);
        assert_eq!(ms(cell.service.max()), 10);
        assert_eq!(ms(cell.response.max()), 13);
    }

    // A timeout counts with its full wait, in its own histogram.
    // See https://github.com/grafana/k6/issues/925
    #[test]
    fn timeouts_do_not_affect_success_latency() {
        let mut samples = Samples::default();
        samples.record(&sync(Outcome::Ok, 13));
        samples.record(&sync(Outcome::TimedOutAnswer, 30_003));
        let ok = samples.cell(Endpoint::Sync, Outcome::Ok).unwrap();
        assert_eq!((ok.count, ms(ok.response.max())), (1, 13));
        let timed_out = samples
            .cell(Endpoint::Sync, Outcome::TimedOutAnswer)
            .unwrap();
        assert_eq!(timed_out.count, 1);
        assert_eq!(timed_out.response.max().unwrap().as_seconds().round(), 30.0);
        assert_eq!(timed_out.service.max().unwrap().as_seconds().round(), 30.0);
    }

    #[test]
    fn aborted_request_is_counted_without_duration() {
        let mut samples = Samples::default();
        samples.record(&sync(Outcome::Aborted, 1));
        let cell = samples.cell(Endpoint::Sync, Outcome::Aborted).unwrap();
        assert_eq!((cell.count, cell.response.count()), (1, 0));
    }

    // Full and resumed handshakes are counted separately.
    // See https://github.com/oxidezap/whatsapp-rust/issues/1245
    #[test]
    fn resumed_and_full_handshakes_are_separate() {
        let mut samples = Samples::default();
        for resumed in [false, true, true] {
            samples.record(&Sample {
                connect: Some(ConnectTimes {
                    total: Micros(900),
                    dns: Some(Micros(100)),
                    tcp: Some(Micros(100)),
                    tls: Some(TlsTimes {
                        took: Micros(700),
                        resumed,
                    }),
                }),
                ..sync(Outcome::Ok, 13)
            });
        }
        let connections = &samples.connections;
        assert_eq!(
            (
                connections.full.count(),
                connections.resumed.count(),
                connections.total()
            ),
            (1, 2, 3)
        );
        assert_eq!(
            (
                connections.tls_full.count(),
                connections.tls_resumed.count(),
                connections.dns.count()
            ),
            (1, 2, 3)
        );
    }

    // Memory does not grow with the number of requests, and IDs are not labels.
    // See https://github.com/grafana/k6/issues/3618
    // See https://github.com/grafana/k6/issues/2762
    #[test]
    fn cell_count_does_not_grow_with_requests() {
        let mut samples = Samples::default();
        for index in 0..100_000_u64 {
            let outcome = match index % 3 {
                0 => Outcome::Ok,
                1 => Outcome::Problem(ProblemCode::Replayed),
                _ => Outcome::Reset,
            };
            samples.record(&sync(outcome, 3 + index));
        }
        assert_eq!(samples.cells().count(), 3);
        assert_eq!(samples.count(Endpoint::Sync, Outcome::Ok), 33_334);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        // Merging separately recorded shards equals recording everything in one.
        // See https://github.com/locustio/locust/issues/2708
        // See https://github.com/artilleryio/artillery/issues/415
        #[test]
        fn shards_merge_exactly(
            rows in prop::collection::vec((any_sample(), 0..3_usize), 0..60),
        ) {
            let mut whole = Samples::default();
            let mut shards = vec![Samples::default(); 3];
            for (sample, shard) in &rows {
                whole.record(sample);
                shards[*shard].record(sample);
            }
            let mut forwards = Samples::default();
            shards.iter().for_each(|shard| forwards.add(shard));
            let mut backwards = Samples::default();
            shards.iter().rev().for_each(|shard| backwards.add(shard));
            prop_assert_eq!(&forwards, &whole);
            prop_assert_eq!(&backwards, &whole);

            let text = serde_json::to_string(&whole).unwrap();
            let parsed: Samples = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(&parsed, &whole);
            prop_assert_eq!(serde_json::to_string(&parsed).unwrap(), text);
        }
    }
}
