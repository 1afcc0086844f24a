//! Decides whether the fleet recovered from an incident. Either claim needs requests that show it.
//!
//! A recovery needs so many normal requests that their probability would be below 0.1 % if the
//! symptom had gone on. If the symptom was a failure, or kept affecting the same agents, each
//! affected agent needs a normal request. A regular incident must have missed a repetition. The row
//! itself shows only what was measured: see [`Later`].

use super::Recovery;
use super::agents::AffectedAgents;
use super::episodes::Episode;
use super::periods::{Counts, SIGNIFICANCE_LEVEL};
use super::requests::{Buckets, sum};
use super::symptom_series::SymptomSeries;
use crate::base::micros::{Micros, Window};
use crate::recording::traffic::sent::{ABORTED_WAIT_MIN, Ending, Symptom};
use protocol::outcome::Outcome;

/// The fewest requests that show a recovery, or its absence.
const REQUESTS_MIN: u64 = 5;
/// The fewest agents whose last request shows that the symptom went on, unless it affected fewer.
const AGENTS_MIN: u64 = 3;
/// An incident goes on if the last request of the run is within this many of the mean distances
/// between its affected ones.
const DISTANCES_MAX: u64 = 4;
/// From this share of affected requests on, a single normal one may be the end of an incident.
const TOTAL_SHARE: f64 = 0.9;
/// The run ended in a queue if this many requests were still waiting for each normal one that was
/// sent at the same time.
const WAITING_PER_NORMAL_MIN: u64 = 3;

pub(super) struct Aftermath {
    pub(super) recovery: Recovery,
    /// Whether the symptom still occurred when the run ended.
    pub(super) is_ongoing: bool,
    /// After a recovery, the time until the endpoint's next incident, unless one was already in
    /// progress.
    pub(super) normal: Option<Buckets>,
}

impl Aftermath {
    pub(super) fn of(episode: &Episode<'_>, agents: &AffectedAgents, all: &[Episode<'_>]) -> Self {
        let series = episode.series;
        let last = series.buckets(episode.last_period());
        let neighbours = || {
            all.iter()
                .filter(|it| it.series.track.endpoint == series.track.endpoint)
        };

        let recurrence = neighbours()
            .filter(|it| it.symptom().is_like(episode.symptom()))
            .flat_map(Episode::buckets)
            .filter(|it| it.end > last.end)
            .map(|it| it.start.max(last.end))
            .min();
        let after = last.end..recurrence.unwrap_or(series.requests.end);
        let during = series.counts(&last);
        let later = sum(&series.normal, &after);

        let is_absent = later >= REQUESTS_MIN
            && during.gap_probability(later) < SIGNIFICANCE_LEVEL
            && has_missed_repetition(episode, &after);
        // A slow agent needs no later request to count as recovered. A failed one does, because it
        // may have given up.
        let awaits_agents = agents.unrecovered > 0
            && (episode.symptom().is_failure() || agents.are_concentrated(episode));
        if is_absent && !awaits_agents {
            let others = neighbours().flat_map(Episode::buckets);
            let next = others.filter(|it| it.end > last.end).map(|it| it.start);
            let start = first_request(series, last.end).unwrap_or(last.end);
            let normal = start..next.min().unwrap_or(series.requests.end);
            return Self {
                recovery: Recovery::Recovered,
                is_ongoing: false,
                normal: (sum(&series.normal, &normal) >= REQUESTS_MIN).then_some(normal),
            };
        }

        let is_ongoing = recurrence.is_none()
            && episode.every.is_none()
            && reaches_end(episode, agents, during, later);
        // A request that hangs shows the symptom for as long as it waits.
        let seen_until = episode.last() + episode.durations().median();
        let run_end = series.requests.observed.window.until;
        let length = seen_until.min(run_end).since(episode.first());
        let is_shown = is_ongoing
            && during.affected >= REQUESTS_MIN
            && agents.unrecovered >= AGENTS_MIN.min(agents.count)
            && length.0 / 2 >= series.requests.interval.0;
        Self {
            recovery: if is_shown {
                Recovery::NotRecovered
            } else {
                Recovery::Unknown
            },
            is_ongoing,
            normal: None,
        }
    }
}

/// The requests that followed an incident at its endpoint, from the first of them until its
/// symptom's next incident.
pub(super) struct Later {
    pub(super) buckets: Buckets,
    pub(super) sent: u64,
    /// The successes with the right content.
    pub(super) ok: u64,
    /// That of all successes.
    pub(super) median: Option<Micros>,
}

impl Later {
    /// `None` if no request followed. `from` is the bucket after the incident.
    pub(super) fn of(episode: &Episode<'_>, from: usize, all: &[Episode<'_>]) -> Option<Self> {
        let series = episode.series;
        let requests = series.requests;
        let endpoint = series.track.endpoint;

        let start = first_request(series, from)?;
        let recurrences = all
            .iter()
            .filter(|it| it.series.track.endpoint == endpoint)
            .filter(|it| it.symptom().is_like(episode.symptom()))
            .flat_map(Episode::buckets)
            .map(|it| it.start);
        let end = recurrences.filter(|it| *it > start).min();
        let buckets = start..end.unwrap_or(requests.end);

        // A response can fail several checks, but has only one document.
        let is_wrong = |symptom: &Symptom| match episode.symptom() {
            own @ Symptom::FailedCheck { .. } => symptom == own,
            _ => matches!(symptom, Symptom::Document { .. }),
        };
        let is_success = |it: Ending| it.endpoint == endpoint && it.outcome.is_success();
        let successes = requests.durations(&buckets, &is_success);
        Some(Self {
            sent: sum(&series.sent, &buckets) - series.undecided(&buckets),
            ok: sum(&requests.successes_without(endpoint, &is_wrong), &buckets),
            median: (successes.count() > 0).then(|| successes.median()),
            buckets,
        })
    }
}

/// The first bucket from `from` on that has a request with a known end. Agents can wait for a long
/// time after a failure.
fn first_request(series: &SymptomSeries<'_>, from: usize) -> Option<usize> {
    (from..series.requests.len).find(|&bucket| {
        let sent = series.sent[bucket];
        sent > 0 && sent > series.undecided(&(bucket..bucket + 1))
    })
}

/// Whether a regular incident would have come again in this time. True for any other.
fn has_missed_repetition(episode: &Episode<'_>, after: &Buckets) -> bool {
    episode.every.is_none_or(|every| {
        let requests = episode.series.requests;
        let until = requests.time(after.end).min(requests.observed.window.until);
        until.since(episode.last()).0 > every.0 + every.0 / 4
    })
}

/// Whether nothing suggests that the symptom had ended before the run did. `later` counts the
/// normal requests in later buckets.
fn reaches_end(episode: &Episode<'_>, agents: &AffectedAgents, during: Counts, later: u64) -> bool {
    let series = episode.series;
    let requests = series.requests;
    let last = episode.last();
    let length = last.since(episode.first());
    let rest = requests.observed.window.until.since(last);
    // Agents that wait for a response send nothing, and neither do those that back off.
    let pause = Micros(length.0 / 4).max(episode.durations().at(1.0) + requests.interval);
    if rest > pause {
        return false;
    }
    if agents.unrecovered >= agents.count && (agents.are_concentrated(episode) || later == 0) {
        return true;
    }

    let distance = length.0 / during.affected.max(1);
    let last_sent = requests.observed.sent.last_sent(series.track.endpoint);
    let is_recent = last_sent.since(last).0 / DISTANCES_MAX <= distance;
    // By Little's law, several slow requests were still waiting at the end. An unfair lock lets a
    // few others overtake such a queue.
    let wait = episode.durations().median();
    let has_queue = matches!(episode.symptom(), Symptom::Slow { .. })
        && wait >= rest
        && wait.0 / REQUESTS_MIN >= distance;
    if is_recent && has_queue || ends_in_queue(series) {
        return true;
    }

    if during.share() >= TOTAL_SHARE && agents.recovered_by_us > last {
        return false;
    }
    is_recent && during.gap_probability(later) >= 10.0 * SIGNIFICANCE_LEVEL
}

/// Whether most of the last requests were already slow when the end of the run aborted them.
///
/// They have no response, so they do not count as affected. But they outweigh the few requests that
/// an unfair lock lets overtake its queue.
fn ends_in_queue(series: &SymptomSeries<'_>) -> bool {
    let Symptom::Slow { at_least } = series.track.symptom else {
        return false;
    };
    let requests = series.requests;
    let until = requests.observed.window.until;
    let last_seconds = requests.buckets(Window {
        from: until.since(ABORTED_WAIT_MIN),
        until,
    });
    let is_aborted = |ending: Ending| {
        ending.endpoint == series.track.endpoint && ending.outcome == Outcome::Aborted
    };
    let aborted = requests.durations(&last_seconds, &is_aborted);
    let waiting = aborted.count_from(at_least);
    let normal = sum(&series.normal, &last_seconds);
    waiting >= REQUESTS_MIN && waiting / WAITING_PER_NORMAL_MIN >= normal
}
