//! Selects the periods that are worth reporting.
//!
//! Slow responses are an incident in any of six cases. Three take 700 ms, and a quarter of the
//! requests at that time are slow. Twenty are slow over at least 5 s, and they are 5 % of the
//! requests. Ten are slow in periods that repeat regularly. At most a quarter of the fleet has ten
//! slow responses, and five for each of those agents. Three take 75 times the usual time, a limit
//! that is kept between 1 s and 15 s. They explain a failed `latency` expectation. New connections
//! are an incident only after a success, and only if connections usually stay open.
//!
//! The scenario's latency limit is a second threshold, if it is the lower one. Responses above it
//! are an incident if they are most of those in their time, or explain a failed expectation.

use super::agents::AffectedAgents;
use super::requests::{Buckets, LONG_WAIT, sum};
use super::symptom_series::{Period, SymptomSeries};
use super::{origin, periods};
use crate::base::micros::Micros;
use crate::recording::traffic::latencies::CompactBins;
use crate::recording::traffic::sent::{Origin, Symptom, Track};

/// The shortest response of a stall. Shorter delays occur on any shared machine.
const STALL_MIN: Micros = Micros::from_ms(700);
/// The fewest responses that show a stall, or an extreme duration.
const SLOW_RESPONSES_MIN: u64 = 3;
/// A stall, or a wave of new connections, affects at least this share of the requests in its time.
const WIDESPREAD_SHARE: f64 = 0.25;
/// Slowness counts as lasting from this many slow responses and this length on.
const LASTING_RESPONSES_MIN: u64 = 20;
const LASTING_MIN: Micros = Micros::from_seconds(5);
/// The fewest slow responses that count if they repeat regularly, or keep affecting the same
/// agents.
const REPEATED_RESPONSES_MIN: u64 = 10;
/// A smaller share of slow responses is the tail that every server has.
const SLOW_SHARE_MIN: f64 = 0.05;
/// Even a few responses count if they take this many times the usual time, or this long.
const EXTREME_FACTOR: u64 = 75;
const EXTREME_MAX: Micros = Micros::from_seconds(15);
/// A failure is as harmful as this many seconds of waiting, or this many new connections.
const FAILURE_SECONDS: f64 = 10.0;
const FAILURE_RECONNECTS: f64 = 50.0;

/// How much a repetition may differ from a typical one, in its affected requests and in their
/// share.
const SIMILAR_FACTOR: f64 = 4.0;

/// The requests of an incident.
pub(super) struct Episode<'a> {
    pub(super) series: &'a SymptomSeries<'a>,
    pub(super) origin: Origin,
    /// Sorted. There is one, unless they repeat regularly.
    pub(super) periods: Vec<Period>,
    pub(super) every: Option<Micros>,
    /// Otherwise it is reported only if it explains a failed expectation.
    pub(super) is_notable: bool,
    /// The indexes of the failed expectations that it explains.
    pub(super) explains: Vec<usize>,
    /// The slowest of its responses, if those went mostly to a few agents although the others did
    /// not.
    pub(super) slowest: Option<Box<Self>>,
}

impl<'a> Episode<'a> {
    fn new(
        series: &'a SymptomSeries<'a>,
        origin: Origin,
        periods: Vec<Period>,
        every: Option<Micros>,
    ) -> Self {
        let mut episode = Self {
            series,
            origin,
            periods,
            every,
            is_notable: false,
            explains: Vec::new(),
            slowest: None,
        };
        episode.is_notable = episode.exceeds_noise();
        episode
    }

    pub(super) fn symptom(&self) -> &'a Symptom {
        &self.series.track.symptom
    }

    pub(super) fn buckets(&self) -> Vec<Buckets> {
        self.periods
            .iter()
            .map(|it| self.series.buckets(it))
            .collect()
    }

    pub(super) fn last_period(&self) -> &Period {
        &self.periods[self.periods.len() - 1]
    }

    /// When the first affected request was sent.
    pub(super) fn first(&self) -> Micros {
        self.series.track.spells[self.periods[0].start].first
    }

    /// When the last one was sent.
    pub(super) fn last(&self) -> Micros {
        self.series.track.spells[self.last_period().end - 1].last
    }

    /// The number of affected requests.
    pub(super) fn count(&self) -> u64 {
        self.periods.iter().map(|it| self.series.count(it)).sum()
    }

    /// The number of all requests in its periods.
    pub(super) fn sent(&self) -> u64 {
        let buckets = self.buckets();
        buckets.iter().map(|it| sum(&self.series.sent, it)).sum()
    }

    pub(super) fn durations(&self) -> CompactBins {
        let mut all = CompactBins::default();
        for buckets in self.buckets() {
            all.add_all(&self.series.durations(&buckets));
        }
        all
    }

    /// Whether its responses are some of the slowest of `other`.
    pub(super) fn is_within(&self, other: &Self) -> bool {
        let outer = other.buckets();
        let is_covered = |inner: &Buckets| {
            outer
                .iter()
                .any(|it| it.start <= inner.start && inner.end <= it.end)
        };
        is_slower(self.series.track, other.series.track) && self.buckets().iter().all(is_covered)
    }

    /// The damage that it did, as an equivalent number of failed requests.
    pub(super) fn harm(&self) -> f64 {
        let each = match self.symptom() {
            Symptom::NoResponse
            | Symptom::Error { .. }
            | Symptom::Document { .. }
            | Symptom::FailedCheck { .. } => 1.0,
            Symptom::Slow { .. } => 0.0,
            Symptom::Reconnect => 1.0 / FAILURE_RECONNECTS,
        };
        each * self.count() as f64 + self.durations().sum_seconds() / FAILURE_SECONDS
    }

    /// Every failure is worth reporting, but not every slow response or new connection.
    fn exceeds_noise(&self) -> bool {
        let requests = self.series.requests;
        let count = self.count();
        let share = count as f64 / self.sent() as f64;
        match self.symptom() {
            Symptom::NoResponse
            | Symptom::Error { .. }
            | Symptom::Document { .. }
            | Symptom::FailedCheck { .. } => true,
            Symptom::Slow { .. } => self.is_notably_slow(share),
            Symptom::Reconnect => {
                let agents = requests.observed.agents;
                let elsewhere = sum(&self.series.normal, &(0..requests.end))
                    .saturating_sub(self.sent().saturating_sub(count));
                // A target that closes every idle connection has a setting, not an incident.
                count >= (agents / 4).max(5) && share >= WIDESPREAD_SHARE && elsewhere >= 3 * agents
            }
        }
    }

    /// `share` is that of the slow requests among all that were sent in its time.
    fn is_notably_slow(&self, share: f64) -> bool {
        let requests = self.series.requests;
        let count = self.count();
        let durations = self.durations();

        // The requests of a stall are few among all those of a wide bucket.
        let is_sudden = self.last().since(self.first()).0 <= requests.time(1).0 / 4;
        let is_stall = durations.count_from(STALL_MIN) >= SLOW_RESPONSES_MIN
            && (share >= WIDESPREAD_SHARE || is_sudden);

        let length = self.buckets().iter().map(ExactSizeIterator::len).sum();
        let is_lasting = count >= LASTING_RESPONSES_MIN
            && requests.time(length) >= LASTING_MIN
            && (share >= SLOW_SHARE_MIN || is_sudden);
        let is_regular = self.every.is_some() && count >= REPEATED_RESPONSES_MIN;
        let usual = requests.usual[self.series.track.endpoint].unwrap_or_default();
        let extreme = Micros(EXTREME_FACTOR * usual.0).clamp(LONG_WAIT, EXTREME_MAX);

        // A few agents are a small share of a large fleet, however slow they are.
        let agents: u64 = self.periods.iter().map(|it| self.series.agents(it)).sum();
        let is_persistent = count >= REPEATED_RESPONSES_MIN
            && count / 5 >= agents
            && 4 * agents <= requests.observed.agents;

        is_stall
            || is_lasting
            || is_regular
            || is_persistent
            || durations.count_from(extreme) >= SLOW_RESPONSES_MIN
    }
}

pub(super) fn find<'a>(all_series: &'a [SymptomSeries<'a>]) -> Vec<Episode<'a>> {
    let mut episodes = Vec::new();
    let mut over_limit = Vec::new();
    for series in all_series {
        let track = series.track;
        let whole = 0..track.spells.len();
        match track.symptom {
            _ if whole.is_empty() => {}
            Symptom::Slow { at_least } if at_least == series.requests.slow_from(track.endpoint) => {
                episodes.extend(slow_episodes(all_series, series, whole));
            }
            Symptom::Slow { at_least } => {
                if Some(at_least) == series.requests.over_limit_from(track.endpoint) {
                    over_limit.extend(divide(series, whole));
                }
            }
            _ => episodes.extend(divide(series, whole)),
        }
    }

    for mut whole in over_limit {
        // A percentile allows some responses above its limit.
        let is_widespread = 2 * whole.count() > whole.sent();
        whole.is_notable &= is_widespread;

        // Of two thresholds for mostly the same responses, the lower one shows when the problem
        // ended.
        let is_same = |it: &mut Episode<'_>| it.is_within(&whole) && 2 * it.count() > whole.count();
        for same in episodes.extract_if(.., is_same).collect::<Vec<_>>() {
            whole.is_notable |= same.is_notable;
            whole.slowest = same.slowest;
        }
        episodes.push(whole);
    }
    episodes
}

/// In a large fleet, every second has some slow responses. A stall among them shows at a higher
/// threshold.
fn slow_episodes<'a>(
    all_series: &'a [SymptomSeries<'a>],
    series: &'a SymptomSeries<'a>,
    whole: Period,
) -> Vec<Episode<'a>> {
    let mut episodes = Vec::new();
    for mut episode in divide(series, whole) {
        let slower = slower_parts(all_series, &episode);
        let stalls = match slower.first() {
            Some((series, period)) if !episode.is_notable => {
                slow_episodes(all_series, series, period.clone())
            }
            _ => Vec::new(),
        };
        if stalls.iter().any(|it| it.is_notable) {
            episodes.extend(stalls);
            continue;
        }
        if !AffectedAgents::of(&episode).are_concentrated(&episode) {
            let part = |(series, period)| Episode::new(series, episode.origin, vec![period], None);
            let mut parts = slower.into_iter().map(part);
            let slowest = parts.find(|it| AffectedAgents::of(it).are_concentrated(it));
            episode.slowest = slowest.map(Box::new);
        }
        episodes.push(episode);
    }
    episodes
}

/// The responses of a single slow period that reach each higher threshold, the lowest threshold
/// first.
fn slower_parts<'a>(
    all_series: &'a [SymptomSeries<'a>],
    episode: &Episode<'a>,
) -> Vec<(&'a SymptomSeries<'a>, Period)> {
    let [period] = &episode.periods[..] else {
        return Vec::new();
    };
    let track = episode.series.track;
    let buckets = episode.series.buckets(period);
    let slower = all_series.iter().filter(|it| is_slower(it.track, track));
    let within = |series: &'a SymptomSeries<'a>| {
        let spells = &series.track.spells;
        let period = spells.partition_point(|it| it.start < buckets.start)
            ..spells.partition_point(|it| it.start < buckets.end);
        (!period.is_empty()).then_some((series, period))
    };
    slower.filter_map(within).collect()
}

/// Whether both tracks count the same slow responses, and `one` has the higher threshold.
fn is_slower(one: &Track, other: &Track) -> bool {
    (one.endpoint, one.origin) == (other.endpoint, other.origin)
        && one.symptom.is_like(&other.symptom)
        && one.symptom > other.symptom
}

/// One episode for the periods that repeat regularly, and one for each other period.
fn divide<'a>(series: &'a SymptomSeries<'a>, whole: Period) -> Vec<Episode<'a>> {
    let single = |period: Period| {
        let origin = origin::of(series, &period);
        Episode::new(series, origin, vec![period], None)
    };
    let mut singles: Vec<_> = periods::divide(series, whole)
        .into_iter()
        .map(single)
        .collect();
    let mut repeating = Vec::new();
    for origin in [Origin::Target, Origin::Injected, Origin::Generator] {
        if let Some(episode) = regular(series, origin, &singles).filter(|it| it.is_notable) {
            singles.retain(|it| !episode.periods.contains(it.last_period()));
            repeating.push(episode);
        }
    }
    // Hiccups count only by their share of the whole time.
    let are_hiccups = |one: &Episode<'_>, next: &Episode<'_>| {
        !one.is_notable
            && !next.is_notable
            && one.origin == next.origin
            && one.last_period().end == next.last_period().start
    };
    let others = singles.chunk_by(are_hiccups).map(|group| {
        let period = group[0].last_period().start..group[group.len() - 1].last_period().end;
        Episode::new(series, group[0].origin, vec![period], None)
    });
    repeating.into_iter().chain(others).collect()
}

fn regular<'a>(
    series: &'a SymptomSeries<'a>,
    origin: Origin,
    singles: &[Episode<'a>],
) -> Option<Episode<'a>> {
    let mut candidates: Vec<_> = singles
        .iter()
        .filter(|it| it.origin == origin && it.count() >= 2)
        .collect();
    // Repetitions are alike. A stall and some stray slow responses can be at regular distances by
    // chance.
    let share = |episode: &Episode<'_>| episode.count() as f64 / episode.sent() as f64;
    let size = |episode: &Episode<'_>| episode.count() as f64;
    for measure in [&share as &dyn Fn(&Episode<'_>) -> f64, &size] {
        let mut values: Vec<_> = candidates.iter().map(|it| measure(it)).collect();
        values.sort_by(f64::total_cmp);
        let median = *values.get(values.len() / 2)?;
        let similar = median / SIMILAR_FACTOR..=median * SIMILAR_FACTOR;
        candidates.retain(|it| similar.contains(&measure(it)));
    }
    let starts: Vec<_> = candidates.iter().map(|it| it.first()).collect();
    let rhythm = periods::rhythm(&starts)?;
    let periods = rhythm
        .indexes
        .iter()
        .map(|it| candidates[*it].last_period().clone());
    Some(Episode::new(
        series,
        origin,
        periods.collect(),
        Some(rhythm.every),
    ))
}
