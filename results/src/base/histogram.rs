//! An HDR histogram of durations from 1 µs to 31 days, the longest possible run, with three
//! significant digits.
//!
//! All histograms have the same layout, so merging adds their counters and is exact in any order.
//! Counters are allocated in pages, because a run can have thousands of histograms with few
//! samples. There is no correction for coordinated omission: requests that a stalled agent did not
//! send appear as lateness and as a sync deficit.
//!
//! Recording is implemented here for speed, because every request records three samples. Quantiles
//! and serialization use the `hdrhistogram` crate.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram as Hdr;
use hdrhistogram::serialization::{
    DeserializeError, Deserializer as HdrReader, Serializer as _, V2DeflateSerializeError,
    V2DeflateSerializer,
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserialize, Deserializer};
use serde::ser::{self, Serialize, Serializer};

use crate::base::label::nonzero_entries;
use crate::base::micros::Micros;

/// A distribution of durations, in µs.
///
/// It serializes as the base64 of the deflated HDR V2 format, which HdrHistogram can read in any
/// language.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The counters in order, up to the last page that has a sample.
    pages: Vec<Option<Box<Page>>>,
}

const PAGE_COUNTERS: usize = 128;
type Page = [u64; PAGE_COUNTERS];

/// The longest duration that can be recorded, equal to the maximum length of a run.
pub(crate) const LONGEST: Micros = Micros::from_seconds(31 * 86_400);

const DIGITS: u8 = 3;

/// The reason why a text is not a stored histogram.
#[derive(Debug, thiserror::Error)]
enum DecodeError {
    #[error(transparent)]
    Base64(#[from] base64::DecodeError),
    #[error(transparent)]
    Format(#[from] DeserializeError),
    #[error(
        "its range is {low} to {high} with {digits} digits; this version keeps 1 to {longest} µs with {DIGITS}",
        longest = LONGEST.0
    )]
    Layout { low: u64, high: u64, digits: u8 },
}

/// The number of counters per power of two in HDR's layout for three significant digits.
const COUNTERS_PER_OCTAVE: usize = 1 << BITS;
const BITS: u32 = 10;

const COUNTER_COUNT: usize = counter_index(LONGEST) + 1;

/// The index of a duration's counter. Durations are capped at [`LONGEST`].
#[inline]
const fn counter_index(duration: Micros) -> usize {
    log_linear::<BITS>(duration)
}

/// Maps a duration to a log-linear index with 2^`BITS` steps per power of two. Below 2^`BITS` µs,
/// each microsecond has its own index. Durations are capped at [`LONGEST`].
#[inline]
pub(crate) const fn log_linear<const BITS: u32>(duration: Micros) -> usize {
    let us = if duration.0 < LONGEST.0 {
        duration.0
    } else {
        LONGEST.0
    };
    if us < 1 << BITS {
        return us as usize;
    }
    // The exponent and top mantissa bits of a float are exactly this index. Counting leading zeros
    // instead is several times slower on some CPUs.
    let raw_index = (us as f64).to_bits() >> (f64::MANTISSA_DIGITS - 1 - BITS);
    let bias = (f64::MAX_EXP as u64 - 2 + BITS as u64) << BITS;
    (raw_index - bias) as usize
}

/// The lower bound of a counter, in µs.
const fn lower_bound(index: usize) -> u64 {
    match index / COUNTERS_PER_OCTAVE {
        0 => index as u64,
        octaves => ((COUNTERS_PER_OCTAVE + index % COUNTERS_PER_OCTAVE) as u64) << (octaves - 1),
    }
}

impl Histogram {
    /// Creates an empty histogram. It grows with the range of its samples, to at most about 260
    /// KiB.
    pub const fn new() -> Self {
        Self { pages: Vec::new() }
    }

    /// Records one duration, capped at `LONGEST`.
    #[inline]
    pub fn record(&mut self, value: Micros) {
        // Overflowing a counter by single increments would take centuries.
        *self.counter_mut(counter_index(value)) += 1;
    }

    /// Merges `other` into this histogram without loss.
    pub fn add(&mut self, other: &Histogram) {
        for (number, theirs) in other.allocated_pages() {
            for (ours, theirs) in self.page_mut(number).iter_mut().zip(theirs) {
                *ours = ours.saturating_add(*theirs);
            }
        }
    }

    #[inline]
    fn counter_mut(&mut self, index: usize) -> &mut u64 {
        &mut self.page_mut(index / PAGE_COUNTERS)[index % PAGE_COUNTERS]
    }

    #[inline]
    fn page_mut(&mut self, number: usize) -> &mut Page {
        if self.pages.len() <= number {
            self.pages.resize(number + 1, None);
        }
        self.pages[number].get_or_insert_with(|| Box::new([0; PAGE_COUNTERS]))
    }

    fn allocated_pages(&self) -> impl Iterator<Item = (usize, &Page)> {
        self.pages
            .iter()
            .enumerate()
            .filter_map(|(number, page)| Some((number, page.as_deref()?)))
    }

    fn sum_below(&self, end: usize) -> u64 {
        self.nonzero_counters()
            .take_while(|(index, _)| *index < end)
            .fold(0, |sum, (_, count)| sum.saturating_add(count))
    }

    /// The index and count of each non-zero counter, in ascending order.
    fn nonzero_counters(&self) -> impl Iterator<Item = (usize, u64)> {
        self.allocated_pages().flat_map(|(number, page)| {
            nonzero_entries(page).map(move |(index, count)| (number * PAGE_COUNTERS + index, count))
        })
    }

    pub fn count(&self) -> u64 {
        self.sum_below(COUNTER_COUNT)
    }

    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// The duration at `quantile` (0 to 1). Returns `None` if the histogram is empty.
    pub fn quantile(&self, quantile: f64) -> Option<Micros> {
        let [value] = self.quantiles([quantile])?;
        Some(value)
    }

    /// Computes several quantiles with one conversion.
    pub fn quantiles<const N: usize>(&self, quantiles: [f64; N]) -> Option<[Micros; N]> {
        let hdr = self.to_hdr_if_nonempty()?;
        Some(quantiles.map(|quantile| Micros(hdr.value_at_quantile(quantile.clamp(0.0, 1.0)))))
    }

    /// The `rank`-th shortest duration, counting from 1. Returns `None` if there are fewer samples.
    pub fn at_rank(&self, rank: u64) -> Option<Micros> {
        if rank == 0 {
            return None;
        }
        let hdr = self.to_hdr_if_nonempty()?;
        let mut cumulative = 0;
        hdr.iter_recorded()
            .find(|step| {
                cumulative += step.count_at_value();
                cumulative >= rank
            })
            .map(|step| Micros(hdr.highest_equivalent(step.value_iterated_to())))
    }

    /// The number of samples of at most `limit`, to three significant digits.
    pub fn count_within(&self, limit: Micros) -> u64 {
        self.sum_below(counter_index(limit) + 1)
    }

    /// The samples above `limit`, to three significant digits.
    #[must_use]
    pub fn above(&self, limit: Micros) -> Self {
        let mut above = Self::new();
        for (index, count) in self.nonzero_counters() {
            if index > counter_index(limit) {
                *above.counter_mut(index) = count;
            }
        }
        above
    }

    /// The number of samples below `limit`, to three significant digits.
    pub(crate) fn count_below(&self, limit: Micros) -> u64 {
        self.sum_below(counter_index(limit))
    }

    /// The longest duration. Returns `None` if the histogram is empty.
    pub fn max(&self) -> Option<Micros> {
        Some(Micros(self.to_hdr_if_nonempty()?.max()))
    }

    /// Converts to the library's type, unless the histogram is empty.
    fn to_hdr_if_nonempty(&self) -> Option<Hdr<u64>> {
        (!self.is_empty()).then(|| self.to_hdr())
    }

    fn to_hdr(&self) -> Hdr<u64> {
        let mut hdr = Hdr::new_with_bounds(1, LONGEST.0, DIGITS)
            .expect("the bounds are constants that the constructor accepts");
        for (index, count) in self.nonzero_counters() {
            hdr.saturating_record_n(lower_bound(index), count);
        }
        hdr
    }

    fn from_text(text: &str) -> Result<Self, DecodeError> {
        let hdr: Hdr<u64> = from_text(text)?;
        // Merging a different layout would not be exact. A lower maximum is compatible, and earlier
        // versions used one hour.
        if (hdr.low(), hdr.sigfig()) != (1, DIGITS) || hdr.high() > LONGEST.0 {
            return Err(DecodeError::Layout {
                low: hdr.low(),
                high: hdr.high(),
                digits: hdr.sigfig(),
            });
        }
        let mut histogram = Histogram::new();
        for step in hdr.iter_recorded() {
            let index = counter_index(Micros(step.value_iterated_to()));
            *histogram.counter_mut(index) = step.count_at_value();
        }
        Ok(histogram)
    }
}

/// Encodes as the base64 of the deflated HDR V2 format.
fn to_text(histogram: &Hdr<u64>) -> Result<String, V2DeflateSerializeError> {
    let mut bytes = Vec::new();
    V2DeflateSerializer::new().serialize(histogram, &mut bytes)?;
    Ok(STANDARD.encode(bytes))
}

/// The inverse of [`to_text`].
fn from_text(text: &str) -> Result<Hdr<u64>, DecodeError> {
    let bytes = STANDARD.decode(text)?;
    Ok(HdrReader::new().deserialize(&mut bytes.as_slice())?)
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Histogram")
            .field("count", &self.count())
            .field("p50", &self.quantile(0.5))
            .field("p99", &self.quantile(0.99))
            .field("max", &self.max())
            .finish()
    }
}

impl Serialize for Histogram {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&to_text(&self.to_hdr()).map_err(ser::Error::custom)?)
    }
}

impl<'de> Deserialize<'de> for Histogram {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Histogram::from_text(&text).map_err(|error| {
            de::Error::custom(format_args!("not a histogram of this tool: {error}"))
        })
    }
}

impl JsonSchema for Histogram {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Histogram".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "contentEncoding": "base64",
            "description": "HDR histogram in µs, V2 compressed form, 1 µs to 31 days with three significant digits",
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn histogram_of(values: &[u64]) -> Histogram {
        let mut histogram = Histogram::new();
        for value in values {
            histogram.record(Micros(*value));
        }
        histogram
    }

    #[test]
    fn few_samples_take_few_kilobytes() {
        let mut histogram = Histogram::new();
        histogram.record(Micros::from_seconds(45));
        let bytes = size_of_val(&histogram.pages[..])
            + histogram.allocated_pages().count() * size_of::<Page>();
        assert!(bytes < 3_000, "{bytes}");
    }

    #[test]
    fn empty_histogram_has_no_quantiles() {
        let empty = Histogram::new();
        assert_eq!(empty.quantile(0.99), None);
        assert_eq!(empty.max(), None);
        assert_eq!(empty.at_rank(1), None);
        assert_eq!(empty.count_within(LONGEST), 0);
    }

    #[test]
    fn quantiles_are_within_three_digits() {
        let thousand: Vec<u64> = (1..=1_000).map(|ms| ms * 1_000).collect();
        let histogram = histogram_of(&thousand);
        for (quantile, ms) in [(0.0, 1), (0.5, 500), (0.95, 950), (0.99, 990), (1.0, 1_000)] {
            let value = histogram.quantile(quantile).unwrap().0 as f64;
            let expected = f64::from(ms) * 1_000.0;
            assert!(
                (value - expected).abs() <= expected / 1_000.0,
                "p{quantile}: {value} instead of {expected}"
            );
        }
        assert_eq!(histogram.at_rank(1_000), histogram.max());
        assert_eq!(histogram.at_rank(1_001), None);
        assert_eq!(histogram.count_within(Micros::from_ms(250)), 250);
        assert_eq!(histogram.count_below(Micros::from_ms(250)), 249);
    }

    #[test]
    fn durations_are_capped_at_longest() {
        let histogram = histogram_of(&[u64::MAX, 0]);
        assert_eq!(histogram.count(), 2);
        let longest = histogram.max().unwrap().0 as f64;
        assert!((longest - LONGEST.0 as f64).abs() <= LONGEST.0 as f64 / 1_000.0);
        assert_eq!(histogram.quantile(0.0), Some(Micros(0)));
    }

    // There is no interpolation, so a long wait is one sample.
    // See https://github.com/scylladb/scylla-bench/issues/46
    // See https://github.com/wg/wrk/issues/438
    #[test]
    fn one_recording_is_one_sample() {
        let mut histogram = histogram_of(&[10; 99]);
        histogram.record(Micros::from_seconds(30));
        assert_eq!(histogram.count(), 100);
        assert_eq!(histogram.quantile(0.99), Some(Micros(10)));
    }

    #[test]
    fn reads_older_one_hour_range() {
        let mut old = Hdr::<u64>::new_with_bounds(1, 3_600_000_000, DIGITS).unwrap();
        old.record(30_000_000).unwrap();
        let text = serde_json::to_string(&to_text(&old).unwrap()).unwrap();
        let parsed: Histogram = serde_json::from_str(&text).unwrap();
        assert_eq!(parsed, histogram_of(&[30_000_000]));
    }

    #[test]
    fn rejects_different_layout() {
        let mut bytes = Vec::new();
        V2DeflateSerializer::new()
            .serialize(
                &Hdr::<u64>::new_with_bounds(1, 1_000, 2).unwrap(),
                &mut bytes,
            )
            .unwrap();
        let text = serde_json::to_string(&STANDARD.encode(bytes)).unwrap();
        let error = serde_json::from_str::<Histogram>(&text).unwrap_err();
        assert!(error.to_string().contains("with 2 digits"), "{error}");
        for broken in ["\"\"", "\"%\"", "\"AAAA\"", "7"] {
            assert!(
                serde_json::from_str::<Histogram>(broken).is_err(),
                "{broken}"
            );
        }
    }

    proptest! {
        #[test]
        fn counter_layout_matches_hdr(bits in 0..42_u32, noise in any::<u64>()) {
            let hdr = Histogram::new().to_hdr();
            let us = ((1 << bits) + noise % (1 << bits)).min(LONGEST.0);
            prop_assert_eq!(lower_bound(counter_index(Micros(us))), hdr.lowest_equivalent(us));
            prop_assert_eq!(counter_index(Micros(hdr.lowest_equivalent(us))), counter_index(Micros(us)));
        }

        #[test]
        fn serialization_round_trips(values in prop::collection::vec(0..3_000_000_000_000_u64, 0..200)) {
            let histogram = histogram_of(&values);
            let text = serde_json::to_string(&histogram).unwrap();
            let parsed: Histogram = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(&parsed, &histogram);
            prop_assert_eq!(parsed.max(), histogram.max());
            prop_assert_eq!(serde_json::to_string(&parsed).unwrap(), text);
        }

        #[test]
        fn merged_halves_equal_whole(
            values in prop::collection::vec((0..3_000_000_000_000_u64, any::<bool>()), 0..200),
        ) {
            let side = |left: bool| -> Vec<u64> {
                values.iter().filter(|(_, l)| *l == left).map(|(v, _)| *v).collect()
            };
            let whole = histogram_of(&values.iter().map(|(v, _)| *v).collect::<Vec<_>>());
            let mut one = histogram_of(&side(true));
            let other = histogram_of(&side(false));
            let reversed = {
                let mut sum = other.clone();
                sum.add(&one);
                sum
            };
            one.add(&other);
            prop_assert_eq!(&one, &whole);
            prop_assert_eq!(&reversed, &whole);
        }
    }
}
