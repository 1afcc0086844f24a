//! Divides the occurrences of one symptom into periods.
//!
//! Distances are measured in normal requests instead of seconds, because a fleet that hangs or
//! backs off sends nothing. A period is divided where its requests would be unlikely if the symptom
//! occurred at random. So a steady error rate is one period, each stall has its own, and a stray
//! slow response is not part of a stall.
//!
//! Occurrences in the same or adjacent intervals are one period. A burst with four times the
//! frequency before or after it gets its own row; if no interval without the symptom separates it,
//! a note says `Worst from …` instead. Three or more similar periods at a regular distance, within
//! 10 % or 1.5 s, are one row. Beside other periods of the same symptom, that takes four.

use std::ops::Range;

use super::symptom_series::{Period, SymptomSeries};
use crate::base::micros::Micros;

/// A pattern counts as real if it would occur at random with less than this probability.
pub(super) const SIGNIFICANCE_LEVEL: f64 = 1e-3;
/// A burst has this many times the symptom's usual frequency.
const BURST_FACTOR: f64 = 4.0;
/// The fewest normal requests between two short stalls.
const STALL_GAP_MIN: u64 = 20;
/// The first two repetitions of a rhythm are sought among this many periods.
const RHYTHM_STARTS_MAX: usize = 8;
/// The least tolerance for the distance between repetitions, unless that is more than a quarter of
/// the distance.
const TOLERANCE_MIN: Micros = Micros::from_ms(1_500);

/// The requests of a time window.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) affected: u64,
    pub(super) normal: u64,
}

impl Counts {
    fn total(parts: &[Self]) -> Self {
        parts.iter().fold(Self::default(), |total, it| Self {
            affected: total.affected.saturating_add(it.affected),
            normal: total.normal.saturating_add(it.normal),
        })
    }

    pub(super) fn share(self) -> f64 {
        self.affected as f64 / (self.affected as f64 + self.normal as f64).max(1.0)
    }

    /// The logarithm of the probability of these requests, if each is affected as often as they
    /// were.
    fn log_likelihood(self) -> f64 {
        let term = |count: u64, share: f64| {
            if count == 0 {
                0.0
            } else {
                count as f64 * share.ln()
            }
        };
        term(self.affected, self.share()) + term(self.normal, 1.0 - self.share())
    }

    /// The probability of `gap` normal requests in a row, if each is affected as often as these
    /// were.
    pub(super) fn gap_probability(self, gap: u64) -> f64 {
        let normal = self.normal as f64 + 1.0;
        (normal / (self.affected as f64 + normal)).powf(gap as f64)
    }
}

/// The periods within `whole`, in their order.
pub(super) fn divide(series: &SymptomSeries<'_>, whole: Period) -> Vec<Period> {
    let mut pending = vec![whole];
    let mut periods = Vec::new();
    while let Some(period) = pending.pop() {
        let parts = spells_and_gaps(series, &period);
        let burst = burst(&parts).map(|it| [it.start / 2, it.end.div_ceil(2)]);
        let candidates = burst.into_iter().flatten().chain(unlikely_gap(&parts));
        let boundary = candidates
            .map(|offset| period.start + offset)
            .filter(|it| period.start < *it && *it < period.end)
            .find(|it| !continues_in(series, &(period.start..*it), &(*it..period.end)));
        match boundary {
            Some(index) => pending.extend([index..period.end, period.start..index]),
            None => periods.push(period),
        }
    }
    periods
}

/// The spells at the even indexes, and the gaps between them at the odd ones.
fn spells_and_gaps(series: &SymptomSeries<'_>, period: &Period) -> Vec<Counts> {
    let edges: Vec<_> = series
        .spells(period)
        .iter()
        .flat_map(|it| [it.start, it.buckets().end])
        .collect();
    let counts = |pair: &[usize]| series.counts(&(pair[0]..pair[1]));
    edges.windows(2).map(counts).collect()
}

/// Whether most agents of `earlier` still had the symptom in `later`. Their backoff makes it rarer,
/// but has not ended it.
fn continues_in(series: &SymptomSeries<'_>, earlier: &Period, later: &Period) -> bool {
    let carried_over = series.carried_over(earlier, later);
    let still_waiting = series.spells(earlier).iter().map(|it| it.unrecovered);
    let unrecovered = still_waiting.fold(carried_over, u64::saturating_add);
    carried_over > 0 && unrecovered > series.agents(earlier) / 2
}

/// The consecutive parts in which the symptom was most frequent, if it was clearly rarer in the
/// others.
pub(super) fn burst(parts: &[Counts]) -> Option<Range<usize>> {
    let all = Counts::total(parts);
    let split = |range: &Range<usize>| {
        let inside = Counts::total(&parts[range.clone()]);
        let outside = Counts {
            affected: all.affected - inside.affected,
            normal: all.normal - inside.normal,
        };
        (inside, outside)
    };
    // A stray request near the burst exceeds the overall share too, but not a share between the
    // burst's and the others'.
    let (inside, outside) = split(&greatest_excess(parts, all.share())?);
    let range = greatest_excess(parts, (2.0 * outside.share() + inside.share()) / 3.0)?;
    let (inside, outside) = split(&range);
    let evidence = inside.log_likelihood() + outside.log_likelihood() - all.log_likelihood();
    let is_burst = outside.affected > 0
        && inside.share() >= BURST_FACTOR * outside.share()
        && evidence > (parts.len() as f64 / SIGNIFICANCE_LEVEL).ln();
    is_burst.then_some(range)
}

/// The consecutive parts with the most affected requests beyond `share` of their requests.
fn greatest_excess(parts: &[Counts], share: f64) -> Option<Range<usize>> {
    let mut best = None;
    let mut best_excess = 0.0;
    let mut start = 0;
    let mut excess = 0.0;
    for (index, part) in parts.iter().enumerate() {
        if excess <= 0.0 {
            start = index;
            excess = 0.0;
        }
        excess += (1.0 - share) * part.affected as f64 - share * part.normal as f64;
        if excess > best_excess {
            best = Some(start..index + 1);
            best_excess = excess;
        }
    }
    best
}

/// The number of spells before the longest gap, if that is too long for chance.
fn unlikely_gap(parts: &[Counts]) -> Option<usize> {
    let all = Counts::total(parts);
    let gaps = parts.iter().skip(1).step_by(2).map(|it| it.normal);
    let (gap, spells_before) = gaps.zip(1..).max()?;
    let is_unlikely = all.affected as f64 * all.gap_probability(gap) < SIGNIFICANCE_LEVEL;
    // A few short stalls have too few requests for that test, but hit most of those in their
    // spells.
    let spells: Vec<_> = parts.iter().step_by(2).copied().collect();
    let in_spells = Counts::total(&spells);
    let are_stalls =
        gap >= STALL_GAP_MIN && all.affected >= 2 * spells.len() as u64 && in_spells.share() >= 0.5;
    (is_unlikely || are_stalls).then_some(spells_before)
}

/// Some times that follow each other at a regular distance.
pub(super) struct Rhythm {
    /// Indexes into the times.
    pub(super) indexes: Vec<usize>,
    pub(super) every: Micros,
}

/// The longest rhythm among sorted times. Three times suffice if there are no others, and otherwise
/// it takes four and half of all.
pub(super) fn rhythm(times: &[Micros]) -> Option<Rhythm> {
    let starts = times.len().min(RHYTHM_STARTS_MAX);
    let pairs = (0..starts).flat_map(|first| (first + 1..starts).map(move |it| (first, it)));
    let longest = pairs
        .filter_map(|(first, second)| follow(times, first, second))
        .max_by_key(|it| it.indexes.len())?;
    let needed = times.len().clamp(3, 4).max(times.len().div_ceil(2));
    (longest.indexes.len() >= needed).then_some(longest)
}

/// Continues the distance between two times as far as possible.
fn follow(times: &[Micros], first: usize, second: usize) -> Option<Rhythm> {
    let mut indexes = vec![first, second];
    let mut last = second;
    let every = loop {
        let every = times[last].since(times[first]).0 / (indexes.len() as u64 - 1);
        let deviation = |index: &usize| times[*index].since(times[last]).0.abs_diff(every);
        match (last + 1..times.len()).min_by_key(deviation) {
            Some(next) if deviation(&next) <= 2 * tolerance(every) => last = next,
            _ => break every,
        }
        indexes.push(last);
    };
    let mut distances = indexes
        .windows(2)
        .map(|it| times[it[1]].since(times[it[0]]));
    let is_regular = distances.all(|it| it.0.abs_diff(every) <= tolerance(every));
    is_regular.then_some(Rhythm {
        indexes,
        every: Micros(every),
    })
}

/// How far the distance between two repetitions may be from their mean distance, in microseconds.
fn tolerance(every: u64) -> u64 {
    (every / 10).max(TOLERANCE_MIN.0).min(every / 4)
}
