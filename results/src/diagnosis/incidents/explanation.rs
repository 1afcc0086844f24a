//! Finds the incidents that explain a failed expectation. It is not enough that both happened in
//! one run: the incident must affect what the expectation measures, in its time and among its
//! agents, and be large enough to account for the failure.
//!
//! The citation of an incident adds `among other incidents` if the others account for more than a
//! tenth.

use std::cmp::Reverse;

use protocol::endpoint::Endpoint;

use super::agents::AffectedAgents;
use super::description;
use super::episodes::Episode;
use super::requests::{Buckets, Requests, is_periodic, sum};
use crate::base::micros::{Micros, Window};
use crate::diagnosis::Citation;
use crate::recording::traffic::sent::{Ending, Symptom};
use protocol::outcome::Outcome;

/// The most incidents that are marked for one expectation. Each has at least a quarter of the first
/// one's weight.
const MARKED_MAX: usize = 3;
const MARKED_FRACTION: u64 = 4;

/// An expectation or a check that failed.
#[derive(Debug, Clone, PartialEq)]
pub struct FailedExpectation {
    /// Its index among the result's expectations.
    pub index: usize,
    pub measure: Measure,
    /// `None` for all.
    pub endpoint: Option<Endpoint>,
    pub window: Window,
    /// `None` for the whole fleet.
    pub population: Option<String>,
    /// The agents that violated it, if all of them are known.
    pub violators: Vec<String>,
}

/// What there was too much of.
#[derive(Debug, Clone, PartialEq)]
pub enum Measure {
    /// Requests that failed.
    Failures,
    /// Requests with this outcome.
    Outcome(Outcome),
    /// Requests with one of these outcomes.
    AnyOutcomeOf(Vec<Outcome>),
    /// Requests with any other outcome.
    OtherOutcomes(Outcome),
    /// Requests that took longer than `limit`. `None` selects all outcomes.
    Slower {
        limit: Micros,
        outcome: Option<Outcome>,
    },
    /// Responses that failed the check with this name.
    FailedCheck(String),
    /// Time without a successful sync: at least `length` for one agent, and at least `share` of the
    /// whole fleet's time.
    Absence { length: Micros, share: f64 },
    /// Agents that lacked a new document for `length`: this `share` of them.
    LateDocuments { length: Micros, share: f64 },
}

impl Measure {
    fn counts(&self, outcome: Outcome) -> bool {
        match *self {
            Self::Failures => !outcome.is_success() && outcome != Outcome::Aborted,
            Self::Outcome(only) => outcome == only,
            Self::AnyOutcomeOf(ref outcomes) => outcomes.contains(&outcome),
            Self::OtherOutcomes(expected) => outcome != expected && outcome != Outcome::Aborted,
            Self::Slower { outcome: only, .. } => only.is_none_or(|it| it == outcome),
            Self::FailedCheck(_) | Self::Absence { .. } | Self::LateDocuments { .. } => false,
        }
    }

    /// The shortest duration of a request that it counts.
    fn duration_min(&self) -> Micros {
        match *self {
            Self::Slower { limit, .. } => limit,
            _ => Micros::ZERO,
        }
    }
}

/// Marks the episodes that explain `failed`, and cites them by their position, the largest first.
pub(super) fn explain(
    requests: &Requests<'_>,
    failed: &FailedExpectation,
    episodes: &mut [Episode<'_>],
) -> Vec<Citation> {
    let mut weights = Vec::new();
    let mut of_other_agents = 0;
    for (index, episode) in episodes.iter().enumerate() {
        let endpoint = episode.series.track.endpoint;
        let is_counted_twice = episodes.iter().any(|it| counts_better(failed, it, episode));
        if failed.endpoint.is_some_and(|it| it != endpoint) || is_counted_twice {
            continue;
        }
        let agents = AffectedAgents::of(episode);
        match weight(failed, episode, &agents) {
            0 => {}
            weight if agents.may_include(failed.population.as_ref(), &failed.violators) => {
                weights.push((weight, index));
            }
            weight => of_other_agents += weight,
        }
    }

    let populations = requests.observed.populations.iter();
    let scope = populations.filter(|it| failed.population.as_ref().is_none_or(|n| *n == it.name));
    let agents = scope.map(|it| it.agent_count()).sum::<u64>() as f64;
    let needed = match failed.measure {
        Measure::Absence { share, .. } => (share * agents * failed.window.length().0 as f64) as u64,
        Measure::LateDocuments { share, .. } => (share * agents) as u64,
        _ => counted_requests(requests, failed).saturating_sub(of_other_agents),
    };
    let total = weights
        .iter()
        .map(|(weight, _)| *weight)
        .fold(0, u64::saturating_add);
    // An agent that is absent after two incidents was last held back by the later one.
    weights.sort_by_key(|&(weight, index)| Reverse((weight, episodes[index].last())));
    let greatest = match weights.first() {
        Some(&(weight, _)) if total >= needed.div_ceil(2) => weight,
        _ => return Vec::new(),
    };
    weights.truncate(MARKED_MAX);
    weights.retain(|(weight, _)| *weight >= greatest / MARKED_FRACTION);
    for &(_, index) in &weights {
        episodes[index].explains.push(failed.index);
    }

    let cite = |(weight, index): (u64, usize)| {
        let names_endpoint = failed.endpoint.is_none();
        let mut text = description::citation(&episodes[index], episodes, names_endpoint);
        if total - weight > total / 10 {
            text += ", among other incidents";
        }
        Citation {
            expectation: failed.index,
            incident: index,
            text,
        }
    };
    weights.into_iter().map(cite).collect()
}

/// Whether `one` and `other` have two thresholds for the same slow responses, and that of `one`
/// suits the expectation.
fn counts_better(failed: &FailedExpectation, one: &Episode<'_>, other: &Episode<'_>) -> bool {
    let has_all = |episode: &Episode<'_>| match (episode.symptom(), &failed.measure) {
        (Symptom::Slow { at_least }, Measure::Slower { limit, .. }) => at_least <= limit,
        _ => true,
    };
    one.is_within(other) && has_all(one) || other.is_within(one) && !has_all(other)
}

/// The requests of the whole fleet that count against the expectation.
fn counted_requests(requests: &Requests<'_>, failed: &FailedExpectation) -> u64 {
    let selects = |ending: Ending| {
        failed.endpoint.is_none_or(|only| only == ending.endpoint)
            && failed.measure.counts(ending.outcome)
    };
    let durations = requests.durations(&requests.buckets(failed.window), &selects);
    durations.count_from(failed.measure.duration_min())
}

/// How much an episode contributes: in requests, for late documents in agents, and for an absence
/// in microseconds of all its agents.
fn weight(failed: &FailedExpectation, episode: &Episode<'_>, agents: &AffectedAgents) -> u64 {
    let series = episode.series;
    if let Measure::Absence { length, .. } = failed.measure {
        return absence(failed.window, length, episode, agents);
    }
    if let Measure::LateDocuments { length, .. } = failed.measure {
        // A document can be set an interval before a sync, and arrives an interval after the last
        // stale one.
        let interval = series.requests.interval;
        let lasted = episode.last().since(episode.first()) + interval + interval;
        let explains = episode.symptom().is_stale_document() && lasted >= length;
        return if explains { agents.count } else { 0 };
    }

    let is_counted = match episode.symptom() {
        Symptom::NoResponse => [Outcome::TimedOutAnswer, Outcome::TimedOutConnect]
            .into_iter()
            .any(|it| failed.measure.counts(it)),
        Symptom::Error { outcome, .. } => failed.measure.counts(*outcome),
        Symptom::Slow { .. } => matches!(
            failed.measure,
            Measure::Slower { outcome, .. } if outcome.is_none_or(Outcome::is_success)
        ),
        Symptom::FailedCheck { name } => failed.measure == Measure::FailedCheck(name.clone()),
        Symptom::Reconnect | Symptom::Document { .. } => false,
    };
    if !is_counted || episode.last() < failed.window.from || episode.first() >= failed.window.until
    {
        return 0;
    }
    let measured = series.requests.buckets(failed.window);
    let count = |buckets: &Buckets| {
        let shared = buckets.start.max(measured.start)..buckets.end.min(measured.end);
        match failed.measure {
            Measure::Slower { limit, .. } if !matches!(episode.symptom(), Symptom::Slow { at_least } if *at_least > limit) => {
                series.durations(&shared).count_from(limit)
            }
            _ => sum(&series.affected, &shared),
        }
    };
    episode.buckets().iter().map(count).sum()
}

/// The longest time in `window` for which the episode can have kept its agents from syncing, summed
/// over them.
fn absence(window: Window, length: Micros, episode: &Episode<'_>, agents: &AffectedAgents) -> u64 {
    let requests = episode.series.requests;
    let endpoint = episode.series.track.endpoint;
    let delays_syncs = episode.symptom().is_failure()
        || matches!(episode.symptom(), Symptom::Slow { .. })
            && episode.durations().median() >= requests.interval;
    if !delays_syncs || !is_periodic(endpoint) && endpoint != Endpoint::Enroll {
        return 0;
    }
    let until = if agents.unrecovered > 0 {
        requests.observed.window.until
    } else {
        agents.recovered_by_us
    };
    // An agent's last sync was up to an interval before its first failure.
    if until.since(episode.first()) + requests.interval < length {
        return 0;
    }
    let shared = until
        .min(window.until)
        .since(episode.first().max(window.from));
    shared.0.saturating_mul(agents.count)
}
