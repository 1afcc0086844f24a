//! Finds requests to one endpoint that are much slower than the rest: those to one address, or of
//! one group of agents.
//!
//! A group consists of the agents that never got a fast response, or of 20 to 80 % of the requests.

use super::comparison::{Period, is_noticeable, poisson_tail_bound, ratio};
use super::history::{History, overlaps};
use super::{Finding, FindingKind};
use crate::base::micros::Micros;
use crate::base::text::grouped;
use crate::recording::traffic::breakdown::NamedRows;
use crate::recording::traffic::latencies::{CompactBins, Row};

/// The ratio of a slow group's median to the others'.
const FACTOR_MIN: f64 = 1.7;
const RESPONSES_MIN: u64 = 10;
/// Slow agents count as a group if so many would occur at random with less than this probability.
const GROUP_PROBABILITY_MAX: f64 = 1e-6;
/// Two response times count as distinct if their peaks would occur at random with less than this
/// probability.
const PEAK_PROBABILITY_MAX: f64 = 1e-4;
/// A response is near a time if it takes between these percentages of it.
const NEAR_PERCENT_MIN: u64 = 82;
const NEAR_PERCENT_MAX: u64 = 122;
/// Two response times must occur together in parts of the run that have about this many responses.
const RESPONSES_PER_PART: f64 = 30.0;

/// The most specific description of a slow group. With a trend, responses also differ by their
/// time, which only names can separate.
pub(super) fn diagnose(history: &History<'_>, has_trend: bool) -> Option<Finding> {
    let quiet = history.intervals.iter().filter(|interval| {
        interval.is_quiet && interval.window.from >= history.observed.window.from
    });
    let quiet = Period::of(quiet);
    let parts = &history.observed.breakdown.endpoints[history.endpoint];
    let noun = history.noun();
    let text = if let Some(slow) = slowest(history, &parts.addresses, &quiet) {
        format!(
            "The median {noun} took {} at the address {}, and {} at the others.",
            slow.median, slow.name, slow.others
        )
    } else if let Some(slow) = slowest(history, &parts.populations, &quiet) {
        format!(
            "The median {noun} took {} in population `{}`, and {} in the others.",
            slow.median, slow.name, slow.others
        )
    } else if has_trend {
        return None;
    } else {
        slow_agents(history, &quiet).or_else(|| slow_share(history))?
    };
    Some(Finding::new(
        FindingKind::SlowPart,
        history.endpoint,
        Vec::new(),
        text,
    ))
}

struct SlowName<'a> {
    name: &'a str,
    median: Micros,
    others: Micros,
}

/// The name whose responses are clearly slower than all others at the same times.
fn slowest<'a>(history: &History<'_>, rows: &'a NamedRows, quiet: &Period) -> Option<SlowName<'a>> {
    let breakdown = history.observed.breakdown;
    let slow_names = rows.0.iter().filter_map(|(name, row)| {
        let mut others = Row::default();
        for (_, other) in rows.0.iter().filter(|(other, _)| *other != name) {
            others.add(other);
        }
        // Populations can arrive at different times.
        let used_by_others = breakdown.used_intervals(&others);
        let mut shared = breakdown.used_intervals(row);
        shared.retain(|it| used_by_others.contains(it) && overlaps(*it, &quiet.windows));
        let own = breakdown.pool(row, |interval| shared.contains(&interval));
        let others = breakdown.pool(&others, |interval| shared.contains(&interval));
        let is_slow = own.count().min(others.count()) >= RESPONSES_MIN
            && own.is_slower_than(&others, FACTOR_MIN, &quiet.lateness);
        is_slow.then(|| SlowName {
            name,
            median: own.median(),
            others: others.median(),
        })
    });
    slow_names.max_by_key(|slow| slow.median)
}

/// A division of the agents by their fastest response.
struct AgentSplit {
    /// An upper bound of the probability that this many agents are slow at random.
    probability: f64,
    slow_agents: u64,
    slow_median: Micros,
    fast_median: Micros,
}

/// A division of the responses by their duration. The order of the fields makes the clearest
/// division the least.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ResponseSplit {
    /// The number of responses near the geometric mean of both medians.
    valley: u64,
    /// The shortest duration that counts as slow.
    limit: Micros,
    fast: Micros,
    slow: Micros,
}

/// Agents that never got a fast response, if they are too many for chance. This finds an instance
/// behind a load balancer.
fn slow_agents(history: &History<'_>, quiet: &Period) -> Option<String> {
    // An agent's fastest response is stored for the whole window, and cannot leave out the time of
    // a fault.
    if history.intervals.iter().any(|interval| interval.is_delayed) {
        return None;
    }

    let by_responses = &history.observed.breakdown.fastest[history.endpoint];
    let fastest = CompactBins::pool(by_responses);

    let splits = fastest.bins().filter_map(|(limit, _)| {
        let slow = fastest.count_from(limit);
        let slow_share = 1.0 - fastest.count().saturating_sub(slow) as f64 / fastest.count() as f64;
        let fast_median = fastest.at((1.0 - slow_share) / 2.0);
        let slow_median = fastest.at(1.0 - slow_share / 2.0);

        // The share of all responses that were this slow gives the probability that all of one
        // agent's were.
        let response_share = quiet.responses.count_from(limit) as f64 / quiet.count().max(1) as f64;
        let expected = by_responses
            .iter()
            .zip(0..)
            .map(|(agents, responses)| agents.count() as f64 * response_share.powi(responses));
        let probability = poisson_tail_bound(slow, expected.sum::<f64>().max(f64::MIN_POSITIVE));
        let is_group = slow >= 2
            && slow < fastest.count()
            && probability < GROUP_PROBABILITY_MAX
            && ratio(slow_median, fast_median) >= FACTOR_MIN
            && is_noticeable(slow_median.since(fast_median), &quiet.lateness);
        is_group.then_some(AgentSplit {
            probability,
            slow_agents: slow,
            slow_median,
            fast_median,
        })
    });

    let AgentSplit {
        slow_agents,
        slow_median,
        fast_median,
        ..
    } = splits.min_by(|one, other| {
        let by_probability = one.probability.total_cmp(&other.probability);
        by_probability.then(other.slow_agents.cmp(&one.slow_agents))
    })?;
    Some(format!(
        "{} of {} agents were slow throughout: their fastest {} typically took {slow_median}, and that of the others {fast_median}.",
        grouped(slow_agents),
        grouped(fastest.count()),
        history.noun(),
    ))
}

/// Two distinct response times that alternate throughout the constant load, as behind a load
/// balancer that alternates instances.
fn slow_share(history: &History<'_>) -> Option<String> {
    let intervals = history.constant_load();
    let all = Period::of(intervals.iter().copied());
    let total = all.count() as f64;
    let share_from = |period: &Period, limit| {
        period.responses.count_from(limit) as f64 / period.count().max(1) as f64
    };

    let splits = all.responses.bins().filter_map(|(limit, _)| {
        let share = share_from(&all, limit);
        let fast = all.responses.at((1.0 - share) / 2.0);
        let slow = all.responses.at(1.0 - share / 2.0);
        let near = |time: Micros| {
            let from = |percent: u64| all.responses.count_from(Micros(time.0 * percent / 100));
            from(NEAR_PERCENT_MIN) - from(NEAR_PERCENT_MAX)
        };
        let valley = near(Micros(((fast.0 as f64) * (slow.0 as f64)).sqrt() as u64));
        let peak = near(fast).min(near(slow));
        let is_split = (0.2..=0.8).contains(&share)
            && ratio(slow, fast) >= FACTOR_MIN
            && slow.since(fast) >= Micros::from_ms(20)
            && is_noticeable(slow.since(fast), &all.lateness)
            && 3 * valley <= peak
            && poisson_tail_bound(peak, (valley + 1) as f64 * 1.5) < PEAK_PROBABILITY_MAX;
        is_split.then_some(ResponseSplit {
            valley,
            limit,
            fast,
            slow,
        })
    });
    let ResponseSplit {
        limit, fast, slow, ..
    } = splits.min()?;
    let share = share_from(&all, limit);

    // Slow spells also give two response times, but not in every part of the run.
    let part_length =
        ((intervals.len() as f64 * RESPONSES_PER_PART / total).ceil() as usize).max(1);
    let mut parts = intervals
        .chunks_exact(part_length)
        .map(|part| Period::of(part.iter().copied()));
    let part_count = parts.len();
    let mixed = parts
        .by_ref()
        .filter(|part| (share / 3.0..=(2.0 + share) / 3.0).contains(&share_from(part, limit)));
    if part_count < 3 || 10 * mixed.count() < 9 * part_count {
        return None;
    }

    Some(format!(
        "Throughout the run, {:.0} % of the {}s took about {slow} and the rest about {fast}, for any agent.",
        100.0 * share,
        history.noun(),
    ))
}
