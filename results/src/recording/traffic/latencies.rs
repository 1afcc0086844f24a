//! Request durations over time, in bounded memory. The charts of a finished run are drawn from
//! them.
//!
//! Each time bucket has a small histogram for each kind of duration. Its bins are log-linear, eight
//! per power of two, so values are accurate to 6.25 %. The live dashboard uses the same bins. After
//! 512 time buckets, their width doubles. Buckets are sums, so shards merge exactly in any order
//! and at any width.
//!
//! Expectations are evaluated on [`samples`](crate::recording::traffic::samples). This data is used to find the second
//! in which one was violated.

use std::fmt;
use std::ops::Range;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::base::histogram::{LONGEST, log_linear};
use crate::base::label::ByLabel;
use crate::base::micros::{Micros, Window};
use crate::recording::traffic::bucket::Bucket;
use crate::recording::traffic::recent::Percentiles;
use crate::recording::traffic::series::Width;

/// The maximum number of time buckets. Beyond it, their width doubles.
pub(crate) const BUCKETS_MAX: usize = 512;

/// Request durations, by the second in which they ended.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Latencies {
    /// Seconds that one bucket of time spans: a power of two.
    width_seconds: Width,
    /// Delay from scheduled to actual start, for all requests.
    lateness: Row,
    /// Response time of successful requests.
    response: ByLabel<Endpoint, Row>,
    /// Time from the first byte sent to the last byte received, for successful requests.
    service: ByLabel<Endpoint, Row>,
}

/// Selects a kind of duration. An endpoint of `None` means all endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LatencyKind {
    /// Delay from scheduled to actual start, for all requests.
    Lateness,
    /// Time from scheduled start to last byte received, for successful requests.
    Response(Option<Endpoint>),
    /// Time from first byte sent to last byte received, for successful requests.
    Service(Option<Endpoint>),
}

/// One kind of duration, by time bucket. Omitted trailing buckets are empty.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub(crate) struct Row(Vec<CompactBins>);

/// A compact histogram that stores only the range from the first to the last non-empty bin.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<u64>", into = "Vec<u64>")]
pub(crate) struct CompactBins {
    first: usize,
    counts: Vec<u32>,
}

/// A histogram with a counter for every bin, for fast recording.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DenseBins {
    counts: Box<[u32; BIN_COUNT]>,
    /// One bit for each group of [`BINS_PER_BIT`] bins, set if the group has any samples.
    touched: u64,
}

const BINS_PER_BIT: usize = BIN_COUNT.div_ceil(u64::BITS as usize);

impl Latencies {
    /// Adds the durations from a bucket of the series, which is never wider than the buckets here.
    pub(crate) fn add_bucket(&mut self, source: &Bucket) {
        let bucket = self.bucket(source.start());
        self.lateness.add_dense(bucket, &source.lateness);
        for (endpoint, metrics) in source.endpoints() {
            self.response[endpoint].add_dense(bucket, &metrics.response);
            self.service[endpoint].add_dense(bucket, &metrics.service);
        }
    }

    /// Merges `other` exactly. The result has the larger of the two bucket widths.
    pub fn add(&mut self, other: &Latencies) {
        let mut other = other.clone();
        while self.width_seconds < other.width_seconds {
            self.widen();
        }
        while other.width_seconds < self.width_seconds {
            other.widen();
        }
        self.lateness.add(&other.lateness);
        self.response.add_with(&other.response, Row::add);
        self.service.add_with(&other.service, Row::add);
    }

    /// The width of a time bucket.
    pub fn width_seconds(&self) -> u64 {
        self.width_seconds.seconds()
    }

    /// The lateness in the bucket that contains `at`, if it has samples.
    pub fn lateness(&self, at: Micros) -> Option<Percentiles> {
        self.percentiles_at(&self.lateness, at)
    }

    /// The response time in the bucket that contains `at`, if it has samples.
    pub fn response(&self, endpoint: Endpoint, at: Micros) -> Option<Percentiles> {
        self.percentiles_at(&self.response[endpoint], at)
    }

    /// The service time in the bucket that contains `at`, if it has samples.
    pub fn service(&self, endpoint: Endpoint, at: Micros) -> Option<Percentiles> {
        self.percentiles_at(&self.service[endpoint], at)
    }

    /// The duration at `quantile` (0 to 1) over the buckets that are entirely inside `window`.
    /// Returns `None` without samples.
    pub fn quantile(&self, kind: LatencyKind, window: Window, quantile: f64) -> Option<Micros> {
        self.during(kind, window).quantile(quantile)
    }

    /// The durations in the buckets that are entirely inside `window`.
    pub(crate) fn during(&self, kind: LatencyKind, window: Window) -> CompactBins {
        let rows: Vec<&Row> = match kind {
            LatencyKind::Lateness => vec![&self.lateness],
            LatencyKind::Response(Some(endpoint)) => vec![&self.response[endpoint]],
            LatencyKind::Response(None) => self.response.values().collect(),
            LatencyKind::Service(Some(endpoint)) => vec![&self.service[endpoint]],
            LatencyKind::Service(None) => self.service.values().collect(),
        };
        let buckets = self.width_seconds.buckets(window, BUCKETS_MAX);
        CompactBins::pool(rows.into_iter().flat_map(|row| row.within(&buckets)))
    }

    /// The time buckets that are entirely inside `window`.
    pub fn steps(&self, window: Window) -> impl Iterator<Item = Window> {
        self.width_seconds.steps(window, BUCKETS_MAX)
    }

    fn percentiles_at(&self, row: &Row, at: Micros) -> Option<Percentiles> {
        row.0.get(self.width_seconds.bucket_of(at))?.percentiles()
    }

    /// Returns the index of the bucket for `at`, widening the buckets until it is in range.
    fn bucket(&mut self, at: Micros) -> usize {
        while self.width_seconds.bucket_of(at) >= BUCKETS_MAX {
            self.widen();
        }
        self.width_seconds.bucket_of(at)
    }

    fn widen(&mut self) {
        self.width_seconds.double();
        self.rows_mut().for_each(Row::halve);
    }

    fn rows_mut(&mut self) -> impl Iterator<Item = &mut Row> {
        let by_endpoint = self.response.values_mut().chain(self.service.values_mut());
        std::iter::once(&mut self.lateness).chain(by_endpoint)
    }
}

impl Row {
    fn add_dense(&mut self, bucket: usize, dense: &DenseBins) {
        if dense.occupied_range().is_some() {
            self.at_mut(bucket).add_dense(dense);
        }
    }

    pub(crate) fn buckets(&self) -> &[CompactBins] {
        &self.0
    }

    /// Those of `buckets` that are stored.
    pub(crate) fn within(&self, buckets: &Range<usize>) -> &[CompactBins] {
        let end = buckets.end.min(self.0.len());
        self.0.get(buckets.start..end).unwrap_or_default()
    }

    pub(crate) fn at_mut(&mut self, bucket: usize) -> &mut CompactBins {
        if self.0.len() <= bucket {
            self.0.resize_with(bucket + 1, CompactBins::default);
        }
        &mut self.0[bucket]
    }

    pub(crate) fn add(&mut self, other: &Row) {
        for (bucket, theirs) in other.0.iter().enumerate() {
            self.at_mut(bucket).add_all(theirs);
        }
    }

    /// Merges each pair of adjacent buckets.
    pub(crate) fn halve(&mut self) {
        self.0 = self.0.chunks(2).map(CompactBins::pool).collect();
    }
}

impl DenseBins {
    #[inline]
    pub(crate) fn record(&mut self, duration: Micros) {
        let bin = bin_of(duration);
        // A time bucket never has four billion requests, so this cannot overflow.
        self.counts[bin] += 1;
        self.touched |= 1 << (bin / BINS_PER_BIT);
    }

    pub(crate) fn clear(&mut self) {
        if let Some(Range { start, end }) = self.occupied_range() {
            self.counts[start..end].fill(0);
            self.touched = 0;
        }
    }

    /// The range from the first to the last non-empty bin.
    fn occupied_range(&self) -> Option<Range<usize>> {
        let is_nonzero = |bin: &usize| self.counts[*bin] > 0;
        let from = self.touched.trailing_zeros() as usize * BINS_PER_BIT;
        let to = (u64::BITS - self.touched.leading_zeros()) as usize * BINS_PER_BIT;
        let first = (from..to).find(is_nonzero)?;
        let last = (from..to.min(BIN_COUNT)).rev().find(is_nonzero)?;
        Some(first..last + 1)
    }
}

impl Default for DenseBins {
    fn default() -> Self {
        DenseBins {
            counts: Box::new([0; BIN_COUNT]),
            touched: 0,
        }
    }
}

impl CompactBins {
    /// The durations of all `parts` together.
    pub(crate) fn pool<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.add_all(part);
        }
        all
    }

    pub(crate) fn record(&mut self, duration: Micros) {
        self.add(bin_of(duration), 1);
    }

    /// The durations in the bin of `limit` and in all higher ones.
    pub(crate) fn at_least(&self, limit: Micros) -> Self {
        let mut selected = Self::default();
        for (bin, &count) in (self.first..).zip(&self.counts) {
            if count > 0 && bin >= bin_of(limit) {
                selected.add(bin, count);
            }
        }
        selected
    }

    /// The midpoint and the count of each non-empty bin, in ascending order.
    pub(crate) fn bins(&self) -> impl DoubleEndedIterator<Item = (Micros, u64)> {
        self.counts
            .iter()
            .enumerate()
            .filter(|(_, count)| **count > 0)
            .map(|(offset, count)| (midpoint(self.first + offset), u64::from(*count)))
    }

    /// Like [`Self::quantile`], but assumes that the durations are spread evenly within their bin.
    /// Zero without samples.
    pub(crate) fn interpolated(&self, quantile: f64) -> Micros {
        let mut rank = quantile * self.count() as f64;
        for (midpoint, count) in self.bins() {
            if rank <= count as f64 {
                let width = (1_u64 << midpoint.0.max(1).ilog2().saturating_sub(BITS)) - 1;
                let offset = (rank / count as f64 - 0.5) * width as f64;
                return Micros((midpoint.0 as f64 + offset) as u64);
            }
            rank -= count as f64;
        }
        Micros::ZERO
    }

    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().map(|count| u64::from(*count)).sum()
    }

    fn add(&mut self, bin: usize, count: u32) {
        self.extend_to(bin);
        let counter = &mut self.counts[bin - self.first];
        *counter = counter.saturating_add(count);
    }

    /// Extends the stored range to include `bin`.
    fn extend_to(&mut self, bin: usize) {
        if self.counts.is_empty() {
            self.first = bin;
        }
        if bin < self.first {
            let more = self.first - bin;
            self.counts.splice(0..0, std::iter::repeat_n(0, more));
            self.first = bin;
        }
        let offset = bin - self.first;
        if self.counts.len() <= offset {
            self.counts.resize(offset + 1, 0);
        }
    }

    pub(crate) fn add_all(&mut self, other: &CompactBins) {
        for (offset, count) in other.counts.iter().enumerate().filter(|(_, n)| **n > 0) {
            self.add(other.first + offset, *count);
        }
    }

    pub(crate) fn add_dense(&mut self, dense: &DenseBins) {
        let Some(Range { start, end }) = dense.occupied_range() else {
            return;
        };
        if self.counts.is_empty() {
            // Copy in one step. This is the common case, because every second starts empty.
            self.first = start;
            self.counts = dense.counts[start..end].to_vec();
            return;
        }
        self.extend_to(start);
        self.extend_to(end - 1);
        let ours = &mut self.counts[start - self.first..];
        for (ours, theirs) in ours.iter_mut().zip(&dense.counts[start..end]) {
            *ours = ours.saturating_add(*theirs);
        }
    }

    /// Returns `None` without samples.
    pub(crate) fn percentiles(&self) -> Option<Percentiles> {
        Some(Percentiles {
            p50: self.quantile(0.5)?,
            p95: self.quantile(0.95)?,
            p99: self.quantile(0.99)?,
        })
    }

    /// The duration at `quantile` (0 to 1). Returns `None` without samples.
    pub(crate) fn quantile(&self, quantile: f64) -> Option<Micros> {
        let rank = ((quantile * self.count() as f64).ceil() as u64).max(1);
        let mut cumulative = 0;
        let offset = self.counts.iter().position(|count| {
            cumulative += u64::from(*count);
            cumulative >= rank
        })?;
        Some(midpoint(self.first + offset))
    }
}

/// Whether two durations fall into different bins. Durations in the same bin are treated as equal.
pub fn are_distinguishable(one: Micros, other: Micros) -> bool {
    bin_of(one) != bin_of(other)
}

/// The number of bins per power of two. Below 8 µs, each microsecond has its own bin.
const BINS_PER_OCTAVE: usize = 8;
/// The number of bits that select a bin within a power of two.
const BITS: u32 = BINS_PER_OCTAVE.ilog2();
/// The number of bins up to [`LONGEST`].
const BIN_COUNT: usize = bin_of(LONGEST) + 1;

/// The bin of a duration. Durations are capped at [`LONGEST`].
#[inline]
const fn bin_of(duration: Micros) -> usize {
    log_linear::<BITS>(duration)
}

/// The midpoint of a bin.
const fn midpoint(bin: usize) -> Micros {
    if bin < BINS_PER_OCTAVE {
        return Micros(bin as u64);
    }
    let octave = bin / BINS_PER_OCTAVE - 1;
    let lower_bound = ((BINS_PER_OCTAVE + bin % BINS_PER_OCTAVE) as u64) << octave;
    Micros(lower_bound + ((1 << octave) - 1) / 2)
}

impl From<CompactBins> for Vec<u64> {
    fn from(bins: CompactBins) -> Self {
        if bins.counts.is_empty() {
            Vec::new()
        } else {
            std::iter::once(bins.first as u64)
                .chain(bins.counts.into_iter().map(u64::from))
                .collect()
        }
    }
}

impl TryFrom<Vec<u64>> for CompactBins {
    type Error = String;

    fn try_from(numbers: Vec<u64>) -> Result<Self, Self::Error> {
        let Some((first, counts)) = numbers.split_first() else {
            return Ok(CompactBins::default());
        };
        let first = usize::try_from(*first).unwrap_or(BIN_COUNT);
        if counts.len() > BIN_COUNT || first > BIN_COUNT - counts.len() {
            return Err(format!(
                "durations beyond the last bucket, {}",
                BIN_COUNT - 1
            ));
        }
        // Normalize by dropping leading and trailing zeros.
        let mut bins = CompactBins::default();
        for (offset, count) in counts.iter().enumerate().filter(|(_, n)| **n > 0) {
            let count =
                u32::try_from(*count).map_err(|_| format!("{count} durations in one bucket"))?;
            bins.add(first + offset, count);
        }
        Ok(bins)
    }
}

impl JsonSchema for CompactBins {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Sizes".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "array",
            "items": { "type": "integer", "minimum": 0 },
            "description": "The index of the first bucket, followed by the counts of consecutive buckets; empty without samples. Buckets 0 to \
             7 are that many µs. Bucket 8·o + s (o from 1, s from 0 to 7) begins at (8 + s)·2^(o - 1) µs.",
        })
    }
}

impl fmt::Debug for CompactBins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{:?}", self.first, self.counts)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::recording::traffic::samples::Sample;
    use crate::recording::traffic::samples::tests::any_sample;
    use protocol::outcome::Outcome;

    impl Latencies {
        fn record(&mut self, sample: &Sample) {
            self.add_bucket(&Bucket::from_sample(sample));
        }
    }

    /// A sync with the given scheduled, start and end times in milliseconds.
    fn sync(outcome: Outcome, scheduled: u64, started: u64, ended: u64) -> Sample {
        Sample {
            endpoint: Endpoint::Sync,
            outcome,
            intended: Micros::from_ms(scheduled),
            started: Micros::from_ms(started),
            first_byte_out: Some(Micros::from_ms(started)),
            ended: Micros::from_ms(ended),
            connect: None,
        }
    }

    #[test]
    fn latencies_are_bucketed_by_end_time() {
        let mut latencies = Latencies::default();
        latencies.record(&sync(Outcome::Ok, 900, 910, 1_010));
        latencies.record(&sync(Outcome::Reset, 1_000, 1_500, 1_600));
        let ms = |percentiles: Option<Percentiles>| {
            percentiles.map(|all| (all.p50.0 as f64 / 1_000.0).round() as u64)
        };
        let before = Micros::from_ms(900);
        let within = Micros::from_ms(1_999);
        assert_eq!(latencies.response(Endpoint::Sync, before), None);
        assert_eq!(ms(latencies.response(Endpoint::Sync, within)), Some(111));
        assert_eq!(ms(latencies.service(Endpoint::Sync, within)), Some(102));
        let late = latencies.lateness(within).unwrap();
        assert_eq!((late.p50.0 / 1_000, late.p99.0 / 1_000), (9, 507));
    }

    #[test]
    fn quantiles_cover_only_requested_window() {
        let mut latencies = Latencies::default();
        for second in 0..100 {
            let at = second * 1_000;
            let duration = if second < 50 { 10 } else { 500 };
            latencies.record(&sync(Outcome::Ok, at, at + 1, at + duration));
        }
        let window = |from, until| Window {
            from: Micros::from_seconds(from),
            until: Micros::from_seconds(until),
        };
        let quantile_ms = |kind, (from, until), quantile| {
            let reported = latencies.quantile(kind, window(from, until), quantile);
            reported.map(|reported| (reported.0 as f64 / 1_000.0).round() as u64)
        };
        let response = LatencyKind::Response(Some(Endpoint::Sync));
        assert_eq!(quantile_ms(response, (0, 50), 1.0), Some(10));
        assert_eq!(quantile_ms(response, (0, 51), 1.0), Some(508));
        assert_eq!(
            quantile_ms(LatencyKind::Service(None), (0, 51), 0.9),
            Some(9)
        );
        assert_eq!(quantile_ms(LatencyKind::Lateness, (0, 100), 0.5), Some(1));
        assert_eq!(
            quantile_ms(LatencyKind::Response(Some(Endpoint::Enroll)), (0, 100), 0.5),
            None
        );
        assert_eq!(quantile_ms(response, (200, 300), 0.5), None);
        let ms = Micros::from_ms;
        assert!(are_distinguishable(ms(250), ms(300)) && !are_distinguishable(ms(250), ms(251)));
    }

    #[test]
    fn day_long_run_stays_compact() {
        let mut latencies = Latencies::default();
        for second in 0..86_400 {
            let at = second * 1_000;
            latencies.record(&sync(Outcome::Ok, at, at + 1, at + 3 + second % 40));
        }
        assert_eq!(latencies.width_seconds(), 256);
        assert!(latencies.rows_mut().all(|row| row.0.len() <= BUCKETS_MAX));
        let text = serde_json::to_string(&latencies).unwrap();
        assert!(text.len() < 100_000, "{} bytes", text.len());
    }

    #[test]
    fn rejects_out_of_range_bins() {
        for (text, ok) in [
            ("[]", true),
            ("[313,1]", true),
            ("[314,1]", false),
            ("[313,1,1]", false),
            ("[3,4294967296]", false),
            ("[18446744073709551615,1]", false),
        ] {
            let parsed = serde_json::from_str::<CompactBins>(text);
            assert_eq!(parsed.is_ok(), ok, "{text}: {parsed:?}");
        }
    }

    proptest! {
        #[test]
        fn bin_midpoint_is_within_a_sixteenth(bits in 0..42_u32, noise in any::<u64>()) {
            let us = ((1 << bits) + noise % (1 << bits)).min(LONGEST.0);
            let reported = midpoint(bin_of(Micros(us))).0;
            prop_assert!(reported.abs_diff(us) as f64 <= us as f64 / 16.0, "{us} is reported as {reported}");
            prop_assert!(bin_of(Micros(us)) <= bin_of(Micros(us + 1)));
        }

        #[test]
        fn shards_of_any_width_merge_exactly(
            rows in prop::collection::vec((any_sample(), 0..3_usize, 0..3_000_u64), 0..60),
        ) {
            let mut whole = Latencies::default();
            let mut shards = vec![Latencies::default(); 3];
            for (sample, shard, seconds) in &rows {
                let mut sample = *sample;
                sample.ended = sample.ended + Micros::from_seconds(*seconds);
                whole.record(&sample);
                shards[*shard].record(&sample);
            }
            let mut forwards = Latencies::default();
            shards.iter().for_each(|shard| forwards.add(shard));
            let mut backwards = Latencies::default();
            shards.iter().rev().for_each(|shard| backwards.add(shard));
            prop_assert_eq!(&forwards, &whole);
            prop_assert_eq!(&backwards, &whole);

            let text = serde_json::to_string(&whole).unwrap();
            let parsed: Latencies = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(parsed, whole);
        }
    }
}
