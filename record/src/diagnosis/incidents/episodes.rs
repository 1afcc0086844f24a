//! Finds the periods of each symptom, and joins the symptoms that belong to one incident.
//!
//! Gaps are measured in normal requests instead of seconds, because a fleet that hangs or backs off sends nothing. A period is split
//! at a gap that would be unlikely if its symptom struck at random. So a steady error rate is one period, and each stall has its own.

use protocol::endpoint::Endpoint;

use super::requests::{Batch, Buckets, LONG_WAIT, Requests, Symptom};
use crate::latencies::CompactBins;
use crate::micros::Micros;
use crate::sent::Origin;

/// The probability below which a gap is not put down to chance.
const CHANCE_MAX: f64 = 1e-3;
/// Any shared machine has shorter hiccups than this.
const STALL_MIN: Micros = Micros::from_ms(700);
/// A smaller share of slow responses is the tail that every server has.
const SLOW_SHARE_MIN: f64 = 0.05;
/// Even a few responses count if they take this many times the usual time, or this long.
const EXTREME_FACTOR: u64 = 75;
const EXTREME_MAX: Micros = Micros::from_seconds(15);

#[derive(Debug, Clone)]
pub(super) struct Episode {
    pub(super) origin: Origin,
    /// The most harmful first.
    pub(super) symptoms: Vec<Symptom>,
    pub(super) endpoints: Vec<Endpoint>,
    /// Sorted, and never empty.
    pub(super) periods: Vec<Buckets>,
    /// The buckets from one period to the next, if that is regular.
    pub(super) every: Option<f64>,
    pub(super) harm: f64,
}

impl Episode {
    pub(super) fn span(&self) -> Buckets {
        span(&self.periods)
    }

    /// Whether these requests count towards its total.
    pub(super) fn covers(&self, batch: &Batch) -> bool {
        self.endpoints.contains(&batch.endpoint)
            && (batch.origin != Origin::Injected || self.origin == Origin::Injected)
    }

    /// Whether these requests have one of its symptoms.
    pub(super) fn affects(&self, batch: &Batch) -> bool {
        batch.origin == self.origin && batch.symptom.is_some_and(|it| self.symptoms.contains(&it))
    }

    pub(super) fn durations(&self, requests: &Requests<'_>) -> CompactBins {
        requests.durations(&self.periods, &|it| self.affects(it))
    }

    /// Whether the normal requests in `gap` are too many for the symptoms to have gone on as in `period`.
    pub(super) fn is_absent(
        &self,
        requests: &Requests<'_>,
        period: &Buckets,
        gap: Buckets,
    ) -> bool {
        let affected = requests.count(period.clone(), &|it| self.affects(it));
        let normal =
            |buckets| requests.count(buckets, &|it| self.covers(it) && it.symptom.is_none());
        chance_of_gap(affected, normal(period.clone()), normal(gap)) < 10.0 * CHANCE_MAX
    }

    /// The same symptoms in other periods.
    fn during(&self, requests: &Requests<'_>, periods: Vec<Buckets>) -> Self {
        let mut episode = Self {
            periods,
            endpoints: Vec::new(),
            harm: 0.0,
            ..self.clone()
        };
        for batch in episode
            .periods
            .iter()
            .flat_map(|it| requests.batches(it.clone()))
        {
            if let Some(symptom) = batch.symptom.filter(|_| self.affects(batch)) {
                episode.harm += symptom.harm(&batch.durations);
                if let Err(index) = episode.endpoints.binary_search(&batch.endpoint) {
                    episode.endpoints.insert(index, batch.endpoint);
                }
            }
        }
        episode
    }

    /// The buckets of all its periods.
    fn length(&self) -> usize {
        self.periods.iter().map(ExactSizeIterator::len).sum()
    }

    /// Every failure is worth reporting, but not every slow response or new connection.
    fn is_notable(&self, requests: &Requests<'_>) -> bool {
        let durations = self.durations(requests);
        let count = durations.count();
        let share = count as f64
            / requests
                .durations(&self.periods, &|it| self.covers(it))
                .count() as f64;
        match self.symptoms[0] {
            Symptom::NoResponse | Symptom::Error(..) => true,
            Symptom::Slow => {
                let is_stall = durations.count_from(STALL_MIN) >= 3 && share >= 0.25;
                let is_lasting =
                    count >= 20 && requests.seconds(self.length()) >= 5 && share >= SLOW_SHARE_MIN;
                let is_regular = self.every.is_some() && count >= 10;
                let usual = self
                    .endpoints
                    .iter()
                    .filter_map(|it| requests.usual[*it])
                    .max();
                let extreme = Micros(EXTREME_FACTOR * usual.unwrap_or_default().0)
                    .clamp(LONG_WAIT, EXTREME_MAX);
                is_stall || is_lasting || is_regular || durations.count_from(extreme) >= 3
            }
            Symptom::Reconnect => count >= (requests.observed.agents / 4).max(5) && share >= 0.25,
        }
    }

    /// Returns one episode for both, if the less harmful `other` is part of the same incident.
    fn join(&self, other: &Self, requests: &Requests<'_>) -> Option<Self> {
        let ours = self.span();
        let theirs = other.span();
        if self.origin != other.origin || ours.end + 2 < theirs.start || theirs.end + 2 < ours.start
        {
            return None;
        }
        let both = ours.start.min(theirs.start)..ours.end.max(theirs.end);
        let are_single = self.periods.len() == 1 && other.periods.len() == 1;
        // Requests in a queue succeed late or time out, depending on its length.
        let is_one_queue = [self, other]
            .iter()
            .all(|it| it.durations(requests).median() >= LONG_WAIT);
        // Slow responses around an outage must not blur its times.
        let are_simultaneous = (other.symptoms[0].is_failure() || !self.symptoms[0].is_failure())
            && 2 * ours.len().min(theirs.len()) > both.len()
            && ours.len() + theirs.len() > both.len() + 1;
        let shared = self.periods.iter().flat_map(|one| {
            other
                .periods
                .iter()
                .map(|it| one.start.max(it.start)..one.end.min(it.end))
        });
        let inside: u64 = shared
            .map(|period| requests.count(period, &|it| other.affects(it)))
            .sum();
        let is_contained = 10 * inside >= 8 * other.durations(requests).count();
        let is_minor = self.symptoms[0].is_failure() && 5.0 * other.harm <= self.harm;
        let periods = if are_single && (is_one_queue || are_simultaneous) {
            vec![both]
        } else if is_contained && (is_minor || 2 * other.length() >= self.length()) {
            self.periods.clone()
        } else {
            return None;
        };
        let mut joined = self.clone();
        joined.symptoms.extend(
            other
                .symptoms
                .iter()
                .filter(|it| !self.symptoms.contains(it)),
        );
        Some(joined.during(requests, periods))
    }
}

/// The periods with slow responses that no fault explains.
pub(super) fn slow_periods(requests: &Requests<'_>) -> Vec<Buckets> {
    let slow =
        requests.by_bucket(&|it| it.origin == Origin::Target && it.symptom == Some(Symptom::Slow));
    split(&slow, &requests.by_bucket(&|it| it.symptom.is_none()))
}

pub(super) fn find(requests: &Requests<'_>) -> Vec<Episode> {
    let run = 0..requests.len();
    let mut kinds = Vec::new();
    for batch in requests.batches(run.clone()) {
        if let Some(symptom) = batch.symptom
            && !kinds.contains(&(batch.origin, symptom))
        {
            kinds.push((batch.origin, symptom));
        }
    }
    let mut episodes = Vec::new();
    for (origin, symptom) in kinds {
        let kind = Episode {
            origin,
            symptoms: vec![symptom],
            endpoints: Vec::new(),
            periods: Vec::new(),
            every: None,
            harm: 0.0,
        };
        episodes.extend(divide(requests, &kind.during(requests, vec![run.clone()])));
    }
    episodes.retain(|it| it.is_notable(requests));
    episodes.sort_by(|one, other| other.harm.total_cmp(&one.harm));
    let mut index = 0;
    while index < episodes.len() {
        let joined = (index + 1..episodes.len())
            .find_map(|other| Some((other, episodes[index].join(&episodes[other], requests)?)));
        match joined {
            Some((other, episode)) => {
                episodes[index] = episode;
                episodes.remove(other);
            }
            None => index += 1,
        }
    }
    episodes
}

/// Divides all occurrences of one symptom into episodes.
fn divide(requests: &Requests<'_>, whole: &Episode) -> Vec<Episode> {
    let affected = requests.by_bucket(&|it| whole.affects(it));
    // A request that failed in another way does not show that this symptom had ended.
    let others =
        requests.by_bucket(&|it| whole.covers(it) && !whole.affects(it) && it.outcome.is_success());
    let periods = split(&affected, &others);
    let symptom = whole.symptoms[0];
    if symptom == Symptom::Reconnect {
        // A target that closes every idle connection has a setting, not an incident.
        let inside: u64 = periods.iter().map(|it| sum(&others, it)).sum();
        if others.iter().sum::<u64>() - inside < 3 * requests.observed.agents {
            return Vec::new();
        }
    }
    if whole.origin != Origin::Target {
        let every = rhythm(&periods);
        return vec![Episode {
            every,
            ..whole.during(requests, periods)
        }];
    }
    let single = |period: &Buckets| whole.during(requests, vec![period.clone()]);
    let worst = periods.iter().map(|it| single(it).harm).fold(0.0, f64::max);
    let (mut large, mut small): (Vec<_>, Vec<_>) = periods
        .into_iter()
        .partition(|it| sum(&affected, it) >= 2 && single(it).harm >= worst / 6.0);
    let every = rhythm(&large);
    if symptom.is_failure() && every.is_none() {
        // An outage often announces itself with a few failures.
        for period in &mut large {
            let reach = 3 * requests.cycle;
            while let Some(index) = small
                .iter()
                .rposition(|it| it.end <= period.start && period.start <= it.end + reach)
            {
                period.start = small.remove(index).start;
            }
        }
        large.sort_by_key(|it| it.start);
        large.dedup_by(|later, first| {
            let overlaps = later.start < first.end;
            if overlaps {
                first.end = first.end.max(later.end);
            }
            overlaps
        });
    }
    let mut episodes = Vec::new();
    for (mut periods, every) in [(large, every), (small, None)] {
        if every.is_none() && periods.iter().any(|it| single(it).is_notable(requests)) {
            periods.retain(|it| single(it).is_notable(requests));
        } else if every.is_none() && periods.len() > 1 {
            // Hiccups count only by their share of the whole time.
            let all = span(&periods);
            let is_taken = episodes
                .iter()
                .any(|it: &Episode| it.span().start < all.end && all.start < it.span().end);
            periods = Vec::from_iter((!is_taken).then_some(all));
        }
        if periods.len() > 2 {
            episodes.push(Episode {
                every,
                ..whole.during(requests, periods)
            });
        } else {
            episodes.extend(periods.iter().map(single));
        }
    }
    episodes
}

/// The periods that begin and end with an affected bucket, and have no unlikely gap.
fn split(affected: &[u64], others: &[u64]) -> Vec<Buckets> {
    let buckets = Vec::from_iter((0..affected.len()).filter(|it| affected[*it] > 0));
    let mut pending = vec![&buckets[..]];
    let mut periods = Vec::new();
    while let Some(part) = pending.pop().filter(|it| !it.is_empty()) {
        let period = part[0]..part[part.len() - 1] + 1;
        let gaps = (1..part.len()).map(|it| (sum(others, &(part[it - 1] + 1..part[it])), it));
        let count = sum(affected, &period);
        match gaps.max() {
            Some((gap, index))
                if count as f64 * chance_of_gap(count, sum(others, &period), gap) < CHANCE_MAX =>
            {
                pending.extend([&part[index..], &part[..index]]);
            }
            // A few short stalls have too few requests for that test, but hit most of those in their buckets.
            Some((gap, index)) if gap >= 20 && is_clustered(part, count, others) => {
                pending.extend([&part[index..], &part[..index]]);
            }
            _ => periods.push(period),
        }
    }
    periods
}

fn is_clustered(buckets: &[usize], affected: u64, others: &[u64]) -> bool {
    let beside: u64 = buckets.iter().map(|it| others[*it]).sum();
    let all = sum(others, &(buckets[0]..buckets[buckets.len() - 1] + 1));
    affected >= 2 * buckets.len() as u64 && all >= 4 * beside
}

/// The probability of `gap` normal requests in a row, if each is affected as often as these were.
fn chance_of_gap(affected: u64, normal: u64, gap: u64) -> f64 {
    ((normal + 1) as f64 / (affected + normal + 1) as f64).powf(gap as f64)
}

/// The distance between the periods, if there are at least three and it is regular.
fn rhythm(periods: &[Buckets]) -> Option<f64> {
    let [first, _, ..] = periods else { return None };
    let last = periods.last().filter(|_| periods.len() >= 3)?;
    let mean = (last.start - first.start) as f64 / (periods.len() - 1) as f64;
    let lengths = periods.iter().map(ExactSizeIterator::len);
    if lengths.max()? as f64 > mean {
        return None;
    }
    let tolerance = (0.1 * mean).max(1.5).min(0.25 * mean);
    let mut distances = periods
        .windows(2)
        .map(|it| (it[1].start - it[0].start) as f64);
    distances
        .all(|it| (it - mean).abs() <= tolerance)
        .then_some(mean)
}

fn span(periods: &[Buckets]) -> Buckets {
    periods[0].start..periods[periods.len() - 1].end
}

fn sum(counts: &[u64], buckets: &Buckets) -> u64 {
    counts[buckets.clone()].iter().sum()
}
