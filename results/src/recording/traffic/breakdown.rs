//! Response times of an external target by their source, in bounded memory.
//!
//! The names of addresses, populations and `Server-Timing` metrics are run-time data, so each kind
//! has at most [`NAMES_MAX`] of them. Each name has a small histogram for each of at most
//! [`BUCKETS_MAX`] intervals.

mod server_timing;

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use protocol::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::label::ByLabel;
use crate::base::micros::{Micros, Window};
use crate::recording::traffic::latencies::{CompactBins, Row};
use crate::recording::traffic::samples::ConnectTimes;
use crate::recording::traffic::series::Width;

const NAMES_MAX: usize = 16;
const BUCKETS_MAX: usize = 128;
/// With fewer responses, an agent's fastest one says little about the agent.
const AGENT_RESPONSES_MIN: u8 = 3;
/// Agents with more responses are counted as having this many.
const AGENT_RESPONSES_MAX: u8 = 12;

string_enum! {
    /// A phase of opening a connection.
    pub(crate) enum Phase ("phase") {
        Dns = "dns",
        Tcp = "tcp",
        Tls = "tls",
    }
}

/// The durations of successful requests and of connections, by the interval in which they ended.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Breakdown {
    /// Seconds that one interval spans: a power of two.
    width_seconds: Width,
    pub(crate) endpoints: ByLabel<Endpoint, Parts>,
    pub(crate) phases: ByLabel<Phase, Row>,
    /// Each agent's fastest sync or check-in after the warm-up, by the number of its responses.
    pub(crate) fastest: ByLabel<Endpoint, Vec<CompactBins>>,
}

/// The durations of one endpoint's requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Parts {
    /// The responses that had a `Server-Timing` duration.
    pub(crate) timed: Row,
    /// The durations that the portal reported, by name.
    pub(crate) server_timing: NamedRows,
    pub(crate) addresses: NamedRows,
    pub(crate) populations: NamedRows,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub(crate) struct NamedRows(pub(crate) BTreeMap<String, Row>);

/// Where a successful response came from.
#[derive(Debug, Clone, Copy)]
pub struct ResponseSource<'a> {
    pub endpoint: Endpoint,
    /// The IP address at the other end of the connection.
    pub address: Option<&'a str>,
    pub population: &'a str,
    /// The values of its `Server-Timing` headers.
    pub server_timing: &'a [&'a [u8]],
}

/// One agent's fastest response, and the number of its responses.
#[derive(Debug, Clone, Copy, Default)]
pub struct AgentPace {
    fastest_us: u32,
    responses: u8,
    endpoint: Option<Endpoint>,
}

impl AgentPace {
    /// Records a successful request, if it is one that agents send periodically.
    pub fn record(&mut self, endpoint: Endpoint, duration: Micros) {
        if !matches!(endpoint, Endpoint::Sync | Endpoint::CheckIn) {
            return;
        }
        let duration_us = u32::try_from(duration.0).unwrap_or(u32::MAX);
        if self.responses == 0 || duration_us < self.fastest_us {
            self.fastest_us = duration_us;
        }
        self.responses = (self.responses + 1).min(AGENT_RESPONSES_MAX);
        self.endpoint = Some(endpoint);
    }
}

impl Breakdown {
    /// Records a successful request that ended at `at`.
    pub fn record(&mut self, source: &ResponseSource<'_>, at: Micros, duration: Micros) {
        let bucket = self.bucket(at);
        let parts = &mut self.endpoints[source.endpoint];
        if let Some(address) = source.address {
            parts.addresses.record(address, bucket, duration);
        }
        parts
            .populations
            .record(source.population, bucket, duration);
        let metrics = server_timing::parse(source.server_timing);
        if !metrics.is_empty() {
            parts.timed.at_mut(bucket).record(duration);
        }
        for (name, reported) in metrics {
            parts.server_timing.record(name, bucket, reported);
        }
    }

    /// Records a connection whose first request ended at `at`.
    pub fn record_connection(&mut self, times: &ConnectTimes, at: Micros) {
        let bucket = self.bucket(at);
        let phases = [
            (Phase::Dns, times.dns),
            (Phase::Tcp, times.tcp),
            (Phase::Tls, times.tls.map(|tls| tls.took)),
        ];
        for (phase, duration) in phases {
            if let Some(duration) = duration {
                self.phases[phase].at_mut(bucket).record(duration);
            }
        }
    }

    /// Records an agent, after its last request.
    pub fn record_agent(&mut self, pace: AgentPace) {
        if let Some(endpoint) = pace.endpoint
            && pace.responses >= AGENT_RESPONSES_MIN
        {
            self.fastest_mut(endpoint, pace.responses.into())
                .record(Micros(pace.fastest_us.into()));
        }
    }

    /// Merges `other`. This is exact unless both together have too many names; the most frequent
    /// ones then stay.
    pub fn add(&mut self, other: &Self) {
        let mut other = other.clone();
        while self.width_seconds < other.width_seconds {
            self.widen();
        }
        while other.width_seconds < self.width_seconds {
            other.widen();
        }
        for (endpoint, theirs) in other.endpoints.iter() {
            let ours = &mut self.endpoints[endpoint];
            ours.timed.add(&theirs.timed);
            ours.server_timing.add(&theirs.server_timing);
            ours.addresses.add(&theirs.addresses);
            ours.populations.add(&theirs.populations);
            for (responses, agents) in other.fastest[endpoint].iter().enumerate() {
                self.fastest_mut(endpoint, responses).add_all(agents);
            }
        }
        self.phases.add_with(&other.phases, Row::add);
    }

    /// Renames the `Server-Timing` metrics, whose names are the portal's text.
    pub fn redact_names(&mut self, redact: impl Fn(&str) -> String) {
        for parts in self.endpoints.values_mut() {
            let rows = &mut parts.server_timing.0;
            for (name, row) in std::mem::take(rows) {
                rows.entry(redact(&name)).or_default().add(&row);
            }
        }
    }

    fn intervals(&self) -> impl Iterator<Item = Window> + use<> {
        self.width_seconds.steps(Window::ALL_TIME, BUCKETS_MAX)
    }

    /// The durations in those intervals of `row` that `selects` accepts.
    pub(crate) fn pool(&self, row: &Row, selects: impl Fn(Window) -> bool) -> CompactBins {
        let intervals = self.intervals().zip(row.buckets());
        let selected = intervals.filter(|(interval, _)| selects(*interval));
        CompactBins::pool(selected.map(|(_, bins)| bins))
    }

    /// The intervals in which `row` has durations.
    pub(crate) fn used_intervals(&self, row: &Row) -> Vec<Window> {
        let intervals = self.intervals().zip(row.buckets());
        let used = intervals.filter(|(_, bins)| bins.count() > 0);
        used.map(|(interval, _)| interval).collect()
    }

    fn fastest_mut(&mut self, endpoint: Endpoint, responses: usize) -> &mut CompactBins {
        let by_count = &mut self.fastest[endpoint];
        if by_count.len() <= responses {
            by_count.resize_with(responses + 1, CompactBins::default);
        }
        &mut by_count[responses]
    }

    /// The index of the interval for `at`, after widening the intervals until it is in range.
    fn bucket(&mut self, at: Micros) -> usize {
        while self.width_seconds.bucket_of(at) >= BUCKETS_MAX {
            self.widen();
        }
        self.width_seconds.bucket_of(at)
    }

    fn widen(&mut self) {
        self.width_seconds.double();
        self.phases.values_mut().for_each(Row::halve);
        for parts in self.endpoints.values_mut() {
            parts.timed.halve();
            let named = [
                &mut parts.server_timing,
                &mut parts.addresses,
                &mut parts.populations,
            ];
            let rows = named.into_iter().flat_map(|rows| rows.0.values_mut());
            rows.for_each(Row::halve);
        }
    }
}

impl NamedRows {
    fn record(&mut self, name: &str, bucket: usize, duration: Micros) {
        if let Some(row) = self.0.get_mut(name) {
            row.at_mut(bucket).record(duration);
        } else if self.0.len() < NAMES_MAX {
            let row = self.0.entry(name.to_owned()).or_default();
            row.at_mut(bucket).record(duration);
        }
    }

    fn add(&mut self, other: &Self) {
        for (name, theirs) in &other.0 {
            self.0.entry(name.clone()).or_default().add(theirs);
        }
        if self.0.len() > NAMES_MAX {
            let mut rows: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
            rows.sort_by_cached_key(|(_, row)| {
                std::cmp::Reverse(row.buckets().iter().map(CompactBins::count).sum::<u64>())
            });
            self.0 = rows.into_iter().take(NAMES_MAX).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(breakdown: &mut Breakdown, second: u64, header: &str) {
        let source = ResponseSource {
            endpoint: Endpoint::Sync,
            address: Some("127.0.0.1"),
            population: "nodes",
            server_timing: &[header.as_bytes()],
        };
        breakdown.record(&source, Micros::from_seconds(second), Micros::from_ms(9));
    }

    #[test]
    fn names_and_intervals_are_bounded() {
        let mut parts = [Breakdown::default(), Breakdown::default()];
        for second in 0..5_000 {
            let header = format!("db;dur=5, query-{second};dur=1");
            record(&mut parts[second as usize % 2], second, &header);
        }
        let [mut sum, other] = parts;
        sum.add(&other);
        let timing = &sum.endpoints[Endpoint::Sync].server_timing.0;
        assert_eq!(timing.len(), NAMES_MAX);
        assert!(timing["db"].buckets().len() <= BUCKETS_MAX);
        assert_eq!(sum.pool(&timing["db"], |_| true).count(), 5_000);
    }

    #[test]
    fn shards_of_different_length_merge_exactly_and_survive_a_file() {
        let [mut whole, mut short, mut long] = [(); 3].map(|()| Breakdown::default());
        for second in 0..1_000 {
            record(&mut whole, second, "db;dur=5");
            let shard = if second < 50 { &mut short } else { &mut long };
            record(shard, second, "db;dur=5");
        }
        let mut reversed = long.clone();
        reversed.add(&short);
        short.add(&long);
        assert_eq!(short, whole);
        assert_eq!(reversed, whole);
        let text = serde_json::to_string(&whole).unwrap();
        assert_eq!(serde_json::from_str::<Breakdown>(&text).unwrap(), whole);
    }
}
