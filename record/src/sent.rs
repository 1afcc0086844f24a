//! What became of every request, by the time at which it was sent.
//!
//! The [series](crate::series) count a request when it ends, which for a timeout is 30 s after the trouble began, and have durations
//! only for successes. Here, every request has its duration. After [`BUCKETS_MAX`] buckets their width doubles. Each value is a sum
//! or a maximum, so shards merge exactly in any order.

use std::ops::Range;

use protocol::endpoint::Endpoint;
use protocol::internal::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::fleet::Kind;
use crate::label::ByLabel;
use crate::latencies::{CompactBins, Row};
use crate::micros::{Micros, Window};
use crate::outcome::{Class, Outcome};
use crate::series::Width;

const BUCKETS_MAX: usize = 1_024;

string_enum! {
    /// What determined the outcome or the duration of a request.
    pub enum Origin ("origin") {
        /// Nothing that the run knows of, other than the portal or the Manager and the way to it.
        Target = "target",
        /// A fault or a step of the scenario.
        Injected = "injected",
        /// The load generator was late, or lacked a resource.
        Generator = "generator",
    }
}

/// How a request ended.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct Ending {
    pub endpoint: Endpoint,
    pub outcome: Outcome,
    /// The HTTP status of a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The faults of the embedded portal are not marked here.
    pub origin: Origin,
    /// Whether it succeeded on a new connection, although the agent's previous request had succeeded too.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub reconnected: bool,
}

impl Ending {
    pub(crate) fn has_no_response(self) -> bool {
        matches!(self.outcome.class(), Class::TimedOut | Class::Aborted)
    }

    /// The status, unless it says nothing about the failure.
    pub(crate) fn error_status(self) -> Option<u16> {
        self.status
            .filter(|_| self.outcome != Outcome::BrokenAnswer)
    }

    /// Such as `ok`, `no response`, `HTTP 502` or `reset`.
    fn name(self) -> String {
        match self.error_status() {
            _ if self.outcome.is_success() => Outcome::Ok.to_string(),
            _ if self.outcome.class() == Class::TimedOut => "no response".to_owned(),
            Some(status) => format!("HTTP {status}"),
            None => self.outcome.to_string(),
        }
    }
}

/// The requests with one ending.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Group {
    pub(crate) ending: Ending,
    pub(crate) durations: Row,
}

/// Every request of a run, by the bucket of time in which it was sent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SentRequests {
    /// Seconds that one bucket spans: a power of two.
    width_seconds: Width,
    /// Sorted by ending.
    groups: Vec<Group>,
    /// The syncs or check-ins per second that the whole fleet has to send, in millionths.
    due_millionths: u64,
    /// The time in microseconds by which the agents that were failing in a bucket had synced again, of those that did.
    synced_again_by: Vec<u64>,
    /// The agents that never synced again, by their first failed request.
    first_failures: Vec<u64>,
    /// The same agents, by their last failed request.
    last_failures: Vec<u64>,
    /// 1 if an agent ran an operation of this kind.
    operations: ByLabel<Kind, Vec<u64>>,
}

/// How two values of a column merge.
type Merge = fn(u64, u64) -> u64;

impl SentRequests {
    /// Adds an agent that has to sync once in each `interval`.
    pub fn register(&mut self, interval: Micros) {
        self.due_millionths += 1_000_000_000_000 / interval.0.max(1);
    }

    #[inline]
    pub fn record(&mut self, mut ending: Ending, sent_at: Micros, duration: Micros) {
        // Keeps the number of groups small, whatever the target sends.
        ending.status = ending
            .status
            .filter(|it| matches!(it, 200..=208 | 300..=308 | 400..=451 | 495..=530));
        let bucket = self.bucket(sent_at);
        self.row(ending).at_mut(bucket).record(duration);
    }

    /// Records an agent whose requests failed from `first` to `last`, and the time of its next sync, if it had one.
    pub fn record_failing_agent(&mut self, first: Micros, last: Micros, synced_at: Option<Micros>) {
        let last = self.bucket(last);
        let first = self.width_seconds.bucket_of(first).min(last);
        if let Some(at) = synced_at {
            update(&mut self.synced_again_by, first..last + 1, at.0, u64::max);
        } else {
            update(
                &mut self.first_failures,
                first..first + 1,
                1,
                u64::saturating_add,
            );
            update(
                &mut self.last_failures,
                last..last + 1,
                1,
                u64::saturating_add,
            );
        }
    }

    pub fn record_operation(&mut self, kind: Kind, from: Micros, until: Micros) {
        let last = self.bucket(until);
        let first = self.width_seconds.bucket_of(from).min(last);
        update(&mut self.operations[kind], first..last + 1, 1, u64::max);
    }

    pub fn add(&mut self, mut other: Self) {
        while self.width_seconds < other.width_seconds {
            self.widen();
        }
        while other.width_seconds < self.width_seconds {
            other.widen();
        }
        self.due_millionths = self.due_millionths.saturating_add(other.due_millionths);
        for group in &other.groups {
            self.row(group.ending).add(&group.durations);
        }
        for ((ours, merge), (theirs, _)) in self.columns().into_iter().zip(other.columns()) {
            for (bucket, value) in theirs.iter().enumerate() {
                update(ours, bucket..bucket + 1, *value, merge);
            }
        }
    }

    /// True for the results of 0.4.0 and earlier.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The buckets that are entirely inside `window`.
    pub fn steps(&self, window: Window) -> Vec<Window> {
        self.width_seconds.steps(window, BUCKETS_MAX).collect()
    }

    /// For each name of an outcome, such as `HTTP 502`, the number of requests in each of `windows`.
    pub fn counts_by_outcome(&self, windows: &[Window]) -> Vec<(String, Vec<u64>)> {
        let mut outcomes: Vec<(String, Vec<u64>)> = Vec::new();
        for group in &self.groups {
            let name = group.ending.name();
            let index = outcomes
                .iter()
                .position(|it| it.0 == name)
                .unwrap_or_else(|| {
                    outcomes.push((name, vec![0; windows.len()]));
                    outcomes.len() - 1
                });
            for (count, window) in outcomes[index].1.iter_mut().zip(windows) {
                *count += self
                    .during(group, *window)
                    .map(CompactBins::count)
                    .sum::<u64>();
            }
        }
        outcomes
    }

    /// How long the requests that were sent in `window` waited, at `quantile`, whatever their outcome.
    pub fn quantile(&self, window: Window, quantile: f64) -> Option<Micros> {
        let mut all = CompactBins::default();
        for group in &self.groups {
            self.during(group, window).for_each(|it| all.add_all(it));
        }
        all.quantile(quantile)
    }

    fn during<'a>(
        &self,
        group: &'a Group,
        window: Window,
    ) -> impl Iterator<Item = &'a CompactBins> {
        let buckets = self.width_seconds.buckets(window, BUCKETS_MAX);
        group
            .durations
            .buckets()
            .iter()
            .take(buckets.end)
            .skip(buckets.start)
    }

    pub(crate) fn groups(&self) -> &[Group] {
        &self.groups
    }

    pub(crate) fn width_seconds(&self) -> u64 {
        self.width_seconds.seconds()
    }

    /// The syncs or check-ins per second that the whole fleet has to send.
    pub(crate) fn due_rate(&self) -> f64 {
        self.due_millionths as f64 / 1e6
    }

    /// Of the agents that were failing in these buckets, when the last one that synced again did so.
    pub(crate) fn synced_again_by(&self, buckets: Range<usize>) -> Option<Micros> {
        let times = self
            .synced_again_by
            .iter()
            .take(buckets.end)
            .skip(buckets.start);
        times.max().filter(|at| **at > 0).map(|at| Micros(*at))
    }

    /// Of the agents that were failing in these buckets, how many never synced again.
    pub(crate) fn never_synced_again(&self, buckets: Range<usize>) -> u64 {
        let before = |column: &[u64], end| {
            column
                .iter()
                .take(end)
                .copied()
                .fold(0, u64::saturating_add)
        };
        before(&self.first_failures, buckets.end)
            .saturating_sub(before(&self.last_failures, buckets.start))
    }

    /// The kinds of operation that ran in a bucket, each with the bucket after its last one in the run.
    pub(crate) fn operations_in(&self, bucket: usize) -> impl Iterator<Item = (Kind, usize)> {
        let running = self
            .operations
            .iter()
            .filter(move |(_, it)| it.get(bucket) > Some(&0));
        running.map(|(kind, column)| (kind, column.len()))
    }

    #[inline]
    fn row(&mut self, ending: Ending) -> &mut Row {
        let index = self
            .groups
            .iter()
            .position(|it| it.ending == ending)
            .unwrap_or_else(|| {
                let index = self.groups.partition_point(|it| it.ending < ending);
                let durations = Row::default();
                self.groups.insert(index, Group { ending, durations });
                index
            });
        &mut self.groups[index].durations
    }

    #[inline]
    fn bucket(&mut self, at: Micros) -> usize {
        while self.width_seconds.bucket_of(at) >= BUCKETS_MAX {
            self.widen();
        }
        self.width_seconds.bucket_of(at)
    }

    fn widen(&mut self) {
        self.width_seconds.double();
        self.groups.iter_mut().for_each(|it| it.durations.halve());
        for (column, merge) in self.columns() {
            *column = column
                .chunks(2)
                .map(|pair| pair.iter().copied().fold(0, merge))
                .collect();
        }
    }

    fn columns(&mut self) -> Vec<(&mut Vec<u64>, Merge)> {
        let mut columns: Vec<(_, Merge)> = vec![
            (&mut self.synced_again_by, u64::max),
            (&mut self.first_failures, u64::saturating_add),
            (&mut self.last_failures, u64::saturating_add),
        ];
        for (_, column) in self.operations.iter_mut() {
            columns.push((column, u64::max));
        }
        columns
    }
}

fn update(column: &mut Vec<u64>, buckets: Range<usize>, value: u64, merge: Merge) {
    column.resize(column.len().max(buckets.end), 0);
    for stored in &mut column[buckets] {
        *stored = merge(*stored, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::label::Label as _;

    fn recorded(numbers: impl Iterator<Item = u64>) -> SentRequests {
        let mut sent = SentRequests::default();
        for number in numbers {
            let at = Micros::from_seconds(number * number);
            let ending = Ending {
                endpoint: Endpoint::Sync,
                outcome: Outcome::Status5xx,
                status: Some(500 + number as u16),
                origin: Origin::Target,
                reconnected: false,
            };
            sent.register(Micros::from_seconds(7));
            sent.record(ending, at, Micros::from_ms(number));
            sent.record_failing_agent(Micros(at.0 / 2), at, (number % 2 == 0).then_some(at));
            sent.record_operation(Kind::all()[number as usize % 2], at, at);
        }
        sent
    }

    #[test]
    fn shards_of_different_lengths_merge_exactly_in_bounded_memory() {
        let whole = recorded(0..400);
        for parts in [[0..20, 20..100, 100..400], [100..400, 0..20, 20..100]] {
            let mut merged = SentRequests::default();
            for part in parts {
                let text = serde_json::to_string(&recorded(part)).unwrap();
                merged.add(serde_json::from_str(&text).unwrap());
            }
            assert_eq!(merged, whole);
        }
        assert_eq!(whole.groups.len(), 32);
        assert_eq!(whole.width_seconds(), 256);
        assert_eq!(whole.never_synced_again(0..BUCKETS_MAX), 200);
    }
}
