//! Per-second time series in bounded memory.
//!
//! Each counter has a column with one bucket per second. After two hours, the bucket width doubles
//! as often as necessary, so a day uses buckets of 16 s. Every column stores the *sum* over each
//! bucket. This includes gauges, which are read once per second, so a gauge's value is its sum
//! divided by the width. Widening buckets and merging shards are therefore exact and can happen in
//! any order.

use std::fmt;
use std::ops::Range;

use protocol::string_enum;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::base::label::ByLabel;
use crate::base::micros::{Micros, Window};
use crate::recording::traffic::bucket::Bucket;
use crate::recording::traffic::counters::{EndpointCounters, RequestCounters};
use crate::recording::traffic::latencies::Latencies;
use protocol::outcome::Outcome;

/// The longest run that is stored with a resolution of one second.
pub const FULL_RESOLUTION_MAX: Micros = Micros::from_seconds(7_200);

/// The maximum number of buckets before their width doubles. The extra minute is for responses that
/// arrive after the end of a two-hour run.
pub(crate) const BUCKETS_MAX: usize = 7_200 + 60;

string_enum! {
    /// A count of agents. Each agent is in exactly one of [`Gauge::STATES`].
    pub enum Gauge ("gauge") {
        /// Not started yet.
        Waiting = "waiting",
        /// Started, not yet enrolled.
        Enrolling = "enrolling",
        /// Enrolled, and the last request succeeded.
        Healthy = "healthy",
        /// Healthy, with a self-update in progress (UPD-1).
        Updating = "updating",
        /// Waiting after a failure.
        BackingOff = "backing_off",
        /// Waiting for a delay that the portal requested (ANS-7).
        // The portal "tells" an agent to wait by rate limiting it. The dashboard shows this state
        // as `rate limited`.
        ToldToWait = "told_to_wait",
        /// Sending no requests, after being revoked or giving up.
        Idle = "idle",
        /// Crashed or stopped by the scenario.
        Down = "down",
        /// Agents with an open connection.
        Connected = "connected",
        /// Agents with a request in flight.
        InFlight = "in_flight",
        /// Agents with a running operation.
        Operating = "operating",
        /// Agents that have applied the newest document.
        Converged = "converged",
        /// Agents with an identity that they have not abandoned after rejections from the portal.
        Enrolled = "enrolled",
    }
}

/// Per-second time series.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Series {
    /// Seconds that one bucket spans: a power of two.
    width_seconds: Width,
    /// The number of buckets.
    len: usize,
    /// Requests by the second in which they were due.
    planned: ByLabel<Endpoint, Column>,
    /// Requests by the second in which they were started.
    started: ByLabel<Endpoint, Column>,
    /// Requests by outcome and by the second in which they ended. Empty in older files.
    #[serde(default)]
    ended: ByLabel<Endpoint, ByLabel<Outcome, Column>>,
    /// Readings of each gauge, one a second, added up over the bucket and over the shards.
    gauges: ByLabel<Gauge, Column>,
    /// Request durations over time. Empty in older files.
    #[serde(default)]
    latencies: Latencies,
}

/// Values by time bucket. Omitted trailing buckets are zero.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
struct Column(Vec<u64>);

/// The width of a bucket in seconds, always a power of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64")]
pub(crate) struct Width(u64);

impl Series {
    /// Creates an empty series with one-second buckets.
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts a request scheduled for `at`.
    pub fn planned(&mut self, endpoint: Endpoint, at: Micros) {
        let bucket = self.bucket(at);
        self.planned[endpoint].add_at(bucket, 1);
    }

    /// Adds the counts of a bucket, which must not be wider than the series' buckets.
    pub(crate) fn add_bucket(&mut self, source: &Bucket) {
        let bucket = self.bucket(source.start());
        for (endpoint, metrics) in source.endpoints() {
            self.planned[endpoint].add_at(bucket, metrics.counters.planned);
            self.started[endpoint].add_at(bucket, metrics.counters.started);
            for (outcome, count) in metrics.counters.ended.counted() {
                self.ended[endpoint][outcome].add_at(bucket, count);
            }
        }
        self.latencies.add_bucket(source);
    }

    /// Records this second's reading of a gauge. Call it once per second and shard, because
    /// readings are summed.
    pub fn gauge(&mut self, gauge: Gauge, at: Micros, reading: u64) {
        let bucket = self.bucket(at);
        self.gauges[gauge].add_at(bucket, reading);
    }

    /// Merges `other` exactly. The result has the larger of the two bucket widths.
    pub fn add(&mut self, other: &Series) {
        let mut other = other.clone();
        while self.width_seconds < other.width_seconds {
            self.widen();
        }
        while other.width_seconds < self.width_seconds {
            other.widen();
        }
        self.len = self.len.max(other.len);
        let theirs: Vec<&Column> = other.columns().collect();
        for (ours, theirs) in self.columns_mut().zip(theirs) {
            ours.add(theirs);
        }
        self.latencies.add(&other.latencies);
    }

    /// The width of a bucket.
    pub fn width_seconds(&self) -> u64 {
        self.width_seconds.0
    }

    pub(crate) fn width(&self) -> Width {
        self.width_seconds
    }

    /// The number of buckets so far.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The length of the longest column. It exceeds `len` only in an invalid file.
    pub(crate) fn stored_len(&self) -> usize {
        let columns = self.columns().map(|column| column.0.len());
        columns.max().unwrap_or(0)
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The start time of a bucket.
    pub(crate) fn bucket_start(&self, bucket: usize) -> Micros {
        Micros::from_seconds((bucket as u64).saturating_mul(self.width_seconds.0))
    }

    /// Requests that were scheduled in a bucket.
    pub(crate) fn planned_in(&self, bucket: usize, endpoint: Endpoint) -> u64 {
        self.planned[endpoint].get(bucket)
    }

    /// Requests that were started in a bucket.
    pub fn started_in(&self, bucket: usize, endpoint: Endpoint) -> u64 {
        self.started[endpoint].get(bucket)
    }

    /// Requests that finished in a bucket with this outcome.
    pub fn ended_in(&self, bucket: usize, endpoint: Endpoint, outcome: Outcome) -> u64 {
        self.ended[endpoint][outcome].get(bucket)
    }

    /// Counts outcomes in the buckets that are entirely inside `window`. An endpoint of `None`
    /// means all endpoints.
    pub fn ended_during(
        &self,
        window: Window,
        endpoint: Option<Endpoint>,
    ) -> ByLabel<Outcome, u64> {
        let buckets = self.width_seconds.buckets(window, self.len);
        let mut sums: ByLabel<Outcome, u64> = ByLabel::default();
        let ended = self.ended.iter();
        for (_, outcomes) in
            ended.filter(|(candidate, _)| endpoint.is_none_or(|selected| selected == *candidate))
        {
            for (outcome, column) in outcomes.iter() {
                sums[outcome] += column.sum(buckets.clone());
            }
        }
        sums
    }

    /// Counts started requests, for all endpoints, in the buckets that are entirely inside
    /// `window`.
    pub fn started_during(&self, window: Window) -> u64 {
        let buckets = self.width_seconds.buckets(window, self.len);
        buckets.map(|bucket| self.all_started_in(bucket)).sum()
    }

    /// The buckets that are entirely inside `window`.
    pub fn steps(&self, window: Window) -> impl Iterator<Item = Window> {
        self.width_seconds.steps(window, self.len)
    }

    /// The request counters of one bucket. `dropped` is always 0, because the time of a drop is not
    /// stored.
    pub(crate) fn counters_in(&self, bucket: usize) -> RequestCounters {
        let endpoint_counters = |endpoint: Endpoint| EndpointCounters {
            planned: self.planned_in(bucket, endpoint),
            started: self.started_in(bucket, endpoint),
            dropped: 0,
            ended: ByLabel::from_fn(|outcome| self.ended_in(bucket, endpoint, outcome)),
        };
        Endpoint::ALL
            .iter()
            .map(|endpoint| (*endpoint, endpoint_counters(*endpoint)))
            .collect()
    }

    /// Whether the series records when requests finished, which older files do not. Every started
    /// request finishes by the end of the run.
    pub(crate) fn has_end_times(&self) -> bool {
        let is_used = |column: &Column| !column.0.is_empty();
        let mut ended = self.ended.values().flat_map(ByLabel::values);
        ended.any(is_used) || !self.started.values().any(is_used)
    }

    /// Request durations over time.
    pub fn latencies(&self) -> &Latencies {
        &self.latencies
    }

    /// The mean of a gauge's readings in a bucket, summed over all shards.
    pub fn gauge_in(&self, bucket: usize, gauge: Gauge) -> f64 {
        self.gauges[gauge].get(bucket) as f64 / self.width_seconds.0 as f64
    }

    /// A gauge's share of the fleet, for each bucket that is entirely inside `window` and has
    /// readings. `Connected` yields nothing for a run without connections, such as any run in
    /// virtual time.
    pub fn shares_during(&self, window: Window, gauge: Gauge) -> impl Iterator<Item = f64> {
        let is_known = gauge != Gauge::Connected || !self.gauges[gauge].0.is_empty();
        let buckets = self.width_seconds.buckets(window, self.len);
        let buckets = buckets.filter(move |_| is_known);
        buckets.filter_map(move |bucket| {
            // Each agent is in exactly one state, so this sum is the fleet size times the number of
            // readings.
            let all: u64 = Gauge::STATES
                .iter()
                .map(|state| self.gauges[*state].get(bucket))
                .sum();
            (all > 0).then(|| self.gauges[gauge].get(bucket) as f64 / all as f64)
        })
    }

    /// Draws the started requests as a sparkline of at most `columns` characters, to make bursts
    /// visible. The highest level is the busiest bucket, and a space means no requests.
    pub fn sparkline(&self, columns: usize) -> String {
        let started: Vec<u64> = (0..self.len)
            .map(|bucket| self.all_started_in(bucket))
            .collect();
        let columns = started.chunks(self.len.div_ceil(columns.max(1)).max(1));
        let peaks = columns.filter_map(|buckets| buckets.iter().copied().max());
        crate::base::text::sparkline(&peaks.collect::<Vec<_>>())
    }

    /// Requests of all endpoints that were started in a bucket.
    pub(crate) fn all_started_in(&self, bucket: usize) -> u64 {
        self.started.values().map(|column| column.get(bucket)).sum()
    }

    /// Returns the index of the bucket for `at`, extending or widening the series as needed.
    fn bucket(&mut self, at: Micros) -> usize {
        loop {
            let bucket = self.width_seconds.bucket_of(at);
            if bucket < BUCKETS_MAX {
                self.len = self.len.max(bucket + 1);
                return bucket;
            }
            self.widen();
        }
    }

    fn widen(&mut self) {
        self.width_seconds.double();
        self.len = self.len.div_ceil(2);
        self.columns_mut().for_each(Column::halve);
    }

    fn columns(&self) -> impl Iterator<Item = &Column> {
        let ended = self.ended.values().flat_map(ByLabel::values);
        self.planned
            .values()
            .chain(self.started.values())
            .chain(ended)
            .chain(self.gauges.values())
    }

    fn columns_mut(&mut self) -> impl Iterator<Item = &mut Column> {
        let ended = self.ended.values_mut().flat_map(ByLabel::values_mut);
        self.planned
            .values_mut()
            .chain(self.started.values_mut())
            .chain(ended)
            .chain(self.gauges.values_mut())
    }
}

impl Gauge {
    /// The mutually exclusive agent states.
    pub const STATES: [Gauge; 8] = [
        Gauge::Waiting,
        Gauge::Enrolling,
        Gauge::Healthy,
        Gauge::Updating,
        Gauge::BackingOff,
        Gauge::ToldToWait,
        Gauge::Idle,
        Gauge::Down,
    ];
}

impl Column {
    fn get(&self, bucket: usize) -> u64 {
        self.0.get(bucket).copied().unwrap_or(0)
    }

    fn sum(&self, buckets: Range<usize>) -> u64 {
        let end = buckets.end.min(self.0.len());
        let counts = self.0.get(buckets.start..end).unwrap_or_default();
        counts.iter().fold(0, |sum, n| sum.saturating_add(*n))
    }

    fn add_at(&mut self, bucket: usize, count: u64) {
        if count == 0 {
            return;
        }
        if self.0.len() <= bucket {
            self.0.resize(bucket + 1, 0);
        }
        self.0[bucket] = self.0[bucket].saturating_add(count);
    }

    fn add(&mut self, other: &Column) {
        for (bucket, count) in other.0.iter().enumerate() {
            self.add_at(bucket, *count);
        }
    }

    /// Merges each pair of adjacent buckets.
    fn halve(&mut self) {
        self.0 = self
            .0
            .chunks(2)
            .map(|pair| pair.iter().fold(0, |sum: u64, n| sum.saturating_add(*n)))
            .collect();
    }
}

impl fmt::Debug for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Width {
    pub(crate) const fn seconds(self) -> u64 {
        self.0
    }

    /// The index of the bucket that contains `at`.
    pub(crate) const fn bucket_of(self, at: Micros) -> usize {
        ((at.0 / 1_000_000) >> self.0.trailing_zeros()) as usize
    }

    /// The buckets, among the first `len`, that are entirely inside `window`. A partly covered
    /// bucket is excluded, because its counts may be from outside the window.
    pub(crate) fn buckets(self, window: Window, len: usize) -> Range<usize> {
        let width = Micros::from_seconds(self.0).0;
        let first = window.from.0.div_ceil(width) as usize;
        first..self.bucket_of(window.until).min(len).max(first)
    }

    /// The same buckets as [`Self::buckets`], as time windows.
    pub(crate) fn steps(self, window: Window, len: usize) -> impl Iterator<Item = Window> {
        let bucket_start =
            move |bucket: usize| Micros::from_seconds((bucket as u64).saturating_mul(self.0));
        self.buckets(window, len).map(move |bucket| Window {
            from: bucket_start(bucket),
            until: bucket_start(bucket + 1),
        })
    }

    pub(crate) const fn double(&mut self) {
        self.0 *= 2;
    }
}

impl Default for Width {
    fn default() -> Self {
        Width(1)
    }
}

impl TryFrom<u64> for Width {
    type Error = String;

    fn try_from(seconds: u64) -> Result<Self, Self::Error> {
        if seconds.is_power_of_two() {
            Ok(Width(seconds))
        } else {
            Err(format!(
                "a bucket of {seconds} s: its width is a power of two"
            ))
        }
    }
}

impl JsonSchema for Width {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Width".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "integer", "minimum": 1, "description": "a power of two" })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::recording::traffic::samples::Sample;

    impl Series {
        fn started(&mut self, endpoint: Endpoint, at: Micros) {
            let mut bucket = Bucket::default();
            bucket.reset_to(at, Width::default());
            bucket.started(endpoint);
            self.add_bucket(&bucket);
        }

        fn ended(&mut self, sample: &Sample) {
            self.add_bucket(&Bucket::from_sample(sample));
        }
    }

    fn seconds(s: u64) -> Micros {
        Micros::from_seconds(s)
    }

    fn ended(endpoint: Endpoint, outcome: Outcome, at: Micros) -> Sample {
        Sample {
            endpoint,
            outcome,
            intended: at,
            started: at,
            first_byte_out: None,
            ended: at,
            connect: None,
        }
    }

    #[test]
    fn detects_files_without_end_times() {
        let mut series = Series::new();
        assert!(series.has_end_times());
        series.started(Endpoint::Sync, seconds(1));
        assert!(!series.has_end_times());
        let mut file = serde_json::to_value(&series).unwrap();
        file.as_object_mut().unwrap().remove("latencies");
        file.as_object_mut().unwrap().remove("ended");
        // Earlier versions wrote this field instead.
        file["done"] = serde_json::json!({ "sync": { "refused": [0, 1] } });
        let old: Series = serde_json::from_value(file).unwrap();
        assert_eq!(old, series);
        series.ended(&ended(Endpoint::Sync, Outcome::Aborted, seconds(2)));
        assert!(series.has_end_times());
    }

    #[test]
    fn sparkline_shows_bursts() {
        let mut series = Series::new();
        for (second, requests) in [(0, 1), (1, 8), (3, 4), (4, 3), (5, 2)] {
            (0..requests).for_each(|_| series.started(Endpoint::Sync, seconds(second)));
        }
        assert_eq!(series.sparkline(60), ".@ =-:");
        assert_eq!(series.sparkline(3), "@=-");
        assert_eq!(Series::new().sparkline(60), "");
    }

    #[test]
    fn events_are_counted_in_their_second() {
        let mut series = Series::new();
        series.planned(Endpoint::Sync, Micros(999_999));
        series.started(Endpoint::Sync, seconds(1));
        series.ended(&ended(Endpoint::Sync, Outcome::Ok, seconds(1)));
        series.ended(&ended(Endpoint::Sync, Outcome::BrokenAnswer, seconds(2)));
        series.gauge(Gauge::Connected, seconds(2), 7);
        assert_eq!(series.len(), 3);
        assert_eq!(series.planned_in(0, Endpoint::Sync), 1);
        assert_eq!(series.started_in(1, Endpoint::Sync), 1);
        assert_eq!(series.all_started_in(1), 1);
        assert_eq!(series.ended_in(1, Endpoint::Sync, Outcome::Ok), 1);
        assert_eq!(series.ended_in(2, Endpoint::Sync, Outcome::BrokenAnswer), 1);
        assert_eq!(series.gauge_in(2, Gauge::Connected), 7.0);
        assert_eq!(series.gauge_in(9, Gauge::Connected), 0.0);
    }

    #[test]
    fn window_includes_only_whole_buckets() {
        let mut series = Series::new();
        for second in 0..10 {
            series.ended(&ended(Endpoint::Sync, Outcome::Ok, seconds(second)));
        }
        series.ended(&ended(Endpoint::Events, Outcome::Reset, seconds(5)));
        let window = |from_ms, until_ms| Window {
            from: Micros::from_ms(from_ms),
            until: Micros::from_ms(until_ms),
        };
        let rows = [
            ((0, 10_000), 10, 1),
            ((2_000, 5_000), 3, 0),
            ((2_500, 6_001), 3, 1),
            ((2_500, 2_900), 0, 0),
            ((5_000, 5_000), 0, 0),
            ((9_000, 90_000), 1, 0),
            ((50_000, 90_000), 0, 0),
        ];
        for ((from, until), ok, reset) in rows {
            let window = window(from, until);
            let all_outcomes = series.ended_during(window, None);
            assert_eq!(
                (all_outcomes[Outcome::Ok], all_outcomes[Outcome::Reset]),
                (ok, reset)
            );
            let sync_outcomes = series.ended_during(window, Some(Endpoint::Sync));
            assert_eq!(
                (sync_outcomes[Outcome::Ok], sync_outcomes[Outcome::Reset]),
                (ok, 0)
            );
        }
        let steps: Vec<Window> = series.steps(window(2_500, 4_100)).collect();
        let expected = [(3_000, 4_000)];
        assert_eq!(steps, expected.map(|(from, until)| window(from, until)));
        assert_eq!(series.steps(window(50_000, 90_000)).count(), 0);
    }

    #[test]
    fn day_fits_in_wider_buckets_without_loss() {
        let mut series = Series::new();
        for second in 0..86_400 {
            series.started(Endpoint::Sync, seconds(second));
            series.gauge(Gauge::Healthy, seconds(second), 1_000);
        }
        assert_eq!(series.width_seconds(), 16);
        assert_eq!(series.len(), 5_400);
        let started: u64 = (0..series.len()).map(|b| series.all_started_in(b)).sum();
        assert_eq!(started, 86_400);
        assert!((0..series.len()).all(|b| series.gauge_in(b, Gauge::Healthy) == 1_000.0));
        assert_eq!(series.bucket_start(5_399), seconds(86_384));
    }

    #[test]
    fn late_responses_do_not_widen_two_hour_run() {
        let mut series = Series::new();
        let end = FULL_RESOLUTION_MAX + seconds(30);
        series.ended(&ended(Endpoint::Sync, Outcome::Ok, end));
        assert_eq!(series.width_seconds(), 1);
    }

    #[test]
    fn maximum_time_stays_within_bucket_limit() {
        let mut series = Series::new();
        series.started(Endpoint::Sync, Micros(u64::MAX));
        assert!(series.len() <= BUCKETS_MAX);
    }

    #[test]
    fn rejects_width_that_is_not_power_of_two() {
        let text = serde_json::to_string(&Series::new())
            .unwrap()
            .replace("\"width_seconds\":1", "\"width_seconds\":3");
        let error = serde_json::from_str::<Series>(&text).unwrap_err();
        assert!(error.to_string().contains("power of two"), "{error}");
    }

    /// (column, second, shard). The seconds span four bucket widths.
    type Event = (usize, u64, usize);

    fn record(series: &mut Series, (kind, second, _): &Event) {
        let at = seconds(*second);
        match kind {
            0 => series.planned(Endpoint::Sync, at),
            1 => series.started(Endpoint::Enroll, at),
            2 => series.ended(&ended(Endpoint::Sync, Outcome::Ok, at)),
            3 => series.ended(&ended(Endpoint::Events, Outcome::TimedOutAnswer, at)),
            _ => series.gauge(Gauge::BackingOff, at, 3),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn shards_of_any_width_merge_exactly(
            events in prop::collection::vec((0..5_usize, 0..40_000_u64, 0..3_usize), 0..60),
        ) {
            let mut whole = Series::new();
            let mut shards = vec![Series::new(); 3];
            for event in &events {
                record(&mut whole, event);
                record(&mut shards[event.2], event);
            }
            let mut forwards = Series::new();
            shards.iter().for_each(|shard| forwards.add(shard));
            let mut backwards = Series::new();
            shards.iter().rev().for_each(|shard| backwards.add(shard));
            prop_assert_eq!(&forwards, &whole);
            prop_assert_eq!(&backwards, &whole);

            let text = serde_json::to_string(&whole).unwrap();
            let parsed: Series = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(parsed, whole);
        }
    }
}
