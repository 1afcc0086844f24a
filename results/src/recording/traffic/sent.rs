//! What became of every request, by the time at which it was sent.
//!
//! The [series](crate::recording::traffic::series) count a request when it ends, which for a timeout is 30 s after the
//! problem began, and have durations only for successes. Here, every request has its duration.
//! After [`BUCKETS_MAX`] buckets their width doubles. Each value is a sum or a maximum, so shards
//! merge exactly in any order. A request that went wrong is also counted in the [`track`] of each
//! of its symptoms.

pub(crate) mod recorder;
pub(crate) mod symptom;
mod track;

use std::ops::Range;

use protocol::endpoint::Endpoint;
use protocol::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use self::symptom::{ABORTED_WAIT_MIN, SLOW_LEVELS};
pub(crate) use self::symptom::{Symptom, WrongResponses};
pub(crate) use self::track::{AgentCount, Ranking, Spell, SpellNames, Track};
use crate::base::label::ByLabel;
use crate::base::micros::{Micros, Window};
use crate::recording::population::fleet::Kind;
use crate::recording::traffic::latencies::{CompactBins, Row};
use crate::recording::traffic::series::Width;
use protocol::label::Label as _;
use protocol::outcome::{Class, Outcome};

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
    /// Whether it succeeded on a new connection, although the agent's previous request had
    /// succeeded too.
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
    /// The time in microseconds by which the agents that were failing in a bucket had synced again,
    /// of those that did.
    synced_again_by: Vec<u64>,
    /// The agents that never synced again, by their first failed request.
    first_failures: Vec<u64>,
    /// The same agents, by their last failed request.
    last_failures: Vec<u64>,
    /// 1 if an agent ran an operation of this kind.
    operations: ByLabel<Kind, Vec<u64>>,
    /// When the last request that was not aborted was sent, in microseconds.
    #[serde(skip_serializing_if = "crate::is_default")]
    last_sent: ByLabel<Endpoint, Micros>,
    /// The requests that went wrong, sorted by endpoint, origin and symptom. Empty in the results
    /// of 0.5.0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    symptoms: Vec<Track>,
    /// The shortest durations that exceed the scenario's latency limits, in microseconds and
    /// ascending. Each has its own slow symptom.
    #[serde(skip_serializing_if = "crate::is_default")]
    over_limits: ByLabel<Endpoint, Vec<Micros>>,
}

/// What became of the agents that had a symptom.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Return {
    /// Those that had no normal request after their last affected one.
    pub missing: u64,
    /// When the last of the others had finished one.
    pub back_by: Micros,
}

/// How two values of a column merge.
type Merge = fn(u64, u64) -> u64;

impl SentRequests {
    /// Adds an agent that has to sync once in each `interval`.
    pub fn register(&mut self, interval: Micros) {
        self.due_millionths += 1_000_000_000_000 / interval.0.max(1);
    }

    /// Also counts the successes that take longer than `limit` as slow. Call this before recording
    /// any request.
    pub fn add_latency_limit(&mut self, endpoint: Endpoint, limit: Micros) {
        self.add_slow_level(endpoint, limit + Micros(1));
    }

    fn add_slow_level(&mut self, endpoint: Endpoint, level: Micros) {
        let levels = &mut self.over_limits[endpoint];
        if let Err(index) = levels.binary_search(&level)
            && level < ABORTED_WAIT_MIN
            && !SLOW_LEVELS.contains(&level)
        {
            levels.insert(index, level);
        }
    }

    #[inline]
    fn record(&mut self, ending: Ending, sent_at: Micros, duration: Micros) {
        if ending.outcome != Outcome::Aborted {
            let last = &mut self.last_sent[ending.endpoint];
            *last = sent_at.max(*last);
        }
        let bucket = self.bucket(sent_at);
        self.row(ending).at_mut(bucket).record(duration);
    }

    /// Records an agent whose requests failed from `first` to `last`, and the time of its next
    /// sync, if it had one.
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
        for (endpoint, theirs) in other.last_sent.iter() {
            self.last_sent[endpoint] = self.last_sent[endpoint].max(*theirs);
        }
        for (endpoint, levels) in other.over_limits.iter() {
            for level in levels {
                self.add_slow_level(endpoint, *level);
            }
        }
        for theirs in std::mem::take(&mut other.symptoms) {
            let position = self
                .symptoms
                .binary_search_by(|it| it.key().cmp(&theirs.key()));
            match position {
                Ok(index) => {
                    self.symptoms[index].spells.extend(theirs.spells);
                    self.symptoms[index].ranking.add(theirs.ranking);
                    self.symptoms[index].normalize();
                }
                Err(index) => self.symptoms.insert(index, theirs),
            }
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

    /// For each name of an outcome, such as `HTTP 502`, the number of requests in each of
    /// `windows`. A sync with a wrong or stale document counts as that, and not as `ok`. A failed
    /// check has a count of its own, in addition to the request's outcome.
    pub fn counts_by_outcome(&self, windows: &[Window]) -> Vec<(String, Vec<u64>)> {
        let mut outcomes: Vec<(String, Vec<u64>)> = Vec::new();
        for group in &self.groups {
            let name = group.ending.name();
            let index = outcomes
                .iter()
                .position(|(known, _)| *known == name)
                .unwrap_or_else(|| {
                    outcomes.push((name, vec![0; windows.len()]));
                    outcomes.len() - 1
                });
            let (_, counts) = &mut outcomes[index];
            for (count, window) in counts.iter_mut().zip(windows) {
                let during = self.during(group, *window);
                *count += during.iter().map(CompactBins::count).sum::<u64>();
            }
        }
        for track in &self.symptoms {
            if let Some(label) = track.symptom.content_label() {
                self.count_content(track, label, windows, &mut outcomes);
            }
        }
        outcomes
    }

    fn count_content(
        &self,
        track: &Track,
        label: &str,
        windows: &[Window],
        outcomes: &mut Vec<(String, Vec<u64>)>,
    ) {
        if outcomes.iter().all(|(name, _)| name != label) {
            outcomes.push((label.to_owned(), vec![0; windows.len()]));
        }
        let affected = track.by_bucket(BUCKETS_MAX);
        let replaces_ok = matches!(track.symptom, Symptom::Document { .. });
        for (name, counts) in outcomes {
            for (count, window) in counts.iter_mut().zip(windows) {
                let buckets = self.width_seconds.buckets(*window, BUCKETS_MAX);
                let during = affected.get(buckets).unwrap_or_default();
                let during = during.iter().copied().fold(0, u64::saturating_add);
                if name == label {
                    *count = count.saturating_add(during);
                } else if replaces_ok && name == Outcome::Ok.label() {
                    *count = count.saturating_sub(during);
                }
            }
        }
    }

    /// The responses with wrong content up to the end of each bucket that has any, in a run that
    /// ended at `end`.
    pub(crate) fn wrong_responses_over_time(&self, end: Micros) -> Vec<(Micros, WrongResponses)> {
        let by_track: Vec<_> = self
            .symptoms
            .iter()
            .map(|track| (&track.symptom, track.by_bucket(BUCKETS_MAX)))
            .collect();
        let mut total = WrongResponses::default();
        let mut totals = Vec::new();
        for bucket in 0..BUCKETS_MAX {
            let before = total;
            for (symptom, counts) in &by_track {
                total.count(symptom, counts[bucket]);
            }
            if total != before {
                let seconds = self.width_seconds().saturating_mul(bucket as u64 + 1);
                totals.push((Micros::from_seconds(seconds).min(end), total));
            }
        }
        totals
    }

    /// How long the requests that were sent in `window` waited, at `quantile`, whatever their
    /// outcome.
    pub fn quantile(&self, window: Window, quantile: f64) -> Option<Micros> {
        let parts = self.groups.iter().flat_map(|it| self.during(it, window));
        CompactBins::pool(parts).quantile(quantile)
    }

    fn during<'a>(&self, group: &'a Group, window: Window) -> &'a [CompactBins] {
        let buckets = self.width_seconds.buckets(window, BUCKETS_MAX);
        group.durations.within(&buckets)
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

    pub(crate) fn tracks(&self) -> &[Track] {
        &self.symptoms
    }

    /// What became of the agents that had this symptom at any time.
    pub fn return_after(&self, endpoint: Endpoint, symptom: &Symptom) -> Return {
        let mut agents = Return::default();
        let tracks = self.symptoms.iter();
        for track in tracks.filter(|it| it.endpoint == endpoint && it.symptom == *symptom) {
            let spells = || track.spells.iter();
            // An agent can be in the tracks of several origins.
            agents.missing = agents.missing.max(spells().map(|it| it.unrecovered).sum());
            agents.back_by = spells()
                .map(|it| it.recovered_by)
                .fold(agents.back_by, Micros::max);
        }
        agents
    }

    /// The shortest durations that exceed the scenario's latency limits, ascending.
    pub(crate) fn over_limits(&self, endpoint: Endpoint) -> &[Micros] {
        &self.over_limits[endpoint]
    }

    /// When the last request that was not aborted was sent.
    pub(crate) fn last_sent(&self, endpoint: Endpoint) -> Micros {
        self.last_sent[endpoint]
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
        self.symptoms.iter_mut().for_each(Track::halve);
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
    use crate::recording::population::agents::AgentName;
    use crate::recording::traffic::sent::recorder::{Sender, SentRecorder};

    const AGENTS: u64 = 40;

    /// The agents send at growing distances for 44 hours, and each stops at another time.
    fn recorded(agents: Range<u64>) -> SentRequests {
        let mut recorder = SentRecorder::default();
        for (index, agent) in agents.enumerate() {
            let name = || AgentName {
                cluster: format!("c-{}", agent / 3),
                node: format!("n-{agent}"),
            };
            recorder.set_population(index, if agent < 7 { "few" } else { "many" });
            recorder.requests_mut().register(Micros::from_seconds(7));
            for number in 0..10 * (agent + 1) {
                let at = Micros::from_seconds(number * number + agent);
                let has_failed = (number * 7 + agent * agent) % 11 < 3;
                let status = has_failed.then_some(464 + (number % 2) as u16);
                let ending = Ending {
                    endpoint: Endpoint::Sync,
                    outcome: status.map_or(Outcome::Ok, Outcome::of_status),
                    status,
                    origin: Origin::Target,
                    reconnected: false,
                };
                let sender = Sender { index, name: &name };
                recorder.record(sender, ending, None, at, Micros::from_ms(number));
                let requests = recorder.requests_mut();
                requests.record_failing_agent(Micros(at.0 / 2), at, has_failed.then_some(at));
                requests.record_operation(Kind::all()[number as usize % 2], at, at);
            }
        }
        recorder.finish()
    }

    #[test]
    fn shards_of_different_lengths_merge_exactly_in_bounded_memory() {
        let whole = recorded(0..AGENTS);
        for parts in [[0..2, 2..10, 10..AGENTS], [10..AGENTS, 0..2, 2..10]] {
            let mut merged = SentRequests::default();
            for part in parts {
                let text = serde_json::to_string(&recorded(part)).unwrap();
                merged.add(serde_json::from_str(&text).unwrap());
            }
            assert_eq!(merged, whole);
        }
        assert_eq!(whole.width_seconds(), 256);
        assert_eq!(whole.groups.len(), 3);
        // Two statuses, and two levels of slowness.
        assert_eq!(whole.symptoms.len(), 4);
    }
}
