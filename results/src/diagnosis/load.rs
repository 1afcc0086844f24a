//! Compares the whole fleet with the first agents, and the requests that were served with those
//! that were due.
//!
//! During the arrival, the enrolled agents and the request rate grow together. Only a capacity
//! search varies one without the other.
//!
//! For `fleet_growth`, the whole fleet must still be 1.3 times as slow as the first agents in the
//! last quarter of its time.

use super::comparison::{Period, from_seconds, is_noticeable, per_second, ratio};
use super::drift::Drift;
use super::history::History;
use super::{Finding, FindingKind, server_timing};
use crate::base::micros::{Micros, Window};
use crate::base::text::pluralize;

const RESPONSES_MIN: u64 = 12;
const GROWTH_MIN: f64 = 1.7;
/// The jitter of the agents' intervals explains a smaller shortfall.
const SERVED_SHARE_MAX: f64 = 0.9;
/// With fewer agents waiting for a response, something else kept them from syncing.
const WAITING_SHARE_MIN: f64 = 0.25;
/// The throughput counts as steady if that of the two halves differs by at most this factor.
const STEADY_FACTOR_MAX: f64 = 1.25;

/// Reports a portal that steadily served fewer requests than were due.
pub(super) fn saturation(history: &History<'_>) -> Option<Finding> {
    let observed = history.observed;
    let intervals = history.constant_load();
    let full = Period::of(intervals.iter().copied());
    let (first_half, second_half) = intervals.split_at(intervals.len() / 2);
    let early = Period::of(first_half.iter().copied()).throughput();
    let late = Period::of(second_half.iter().copied()).throughput();
    let due = observed.sent.due_rate() * full.active / observed.agents as f64;
    let is_saturated = !history.has_both_protocols()
        && full.count() >= 2 * RESPONSES_MIN
        && early.max(late) < SERVED_SHARE_MAX * due
        && early.max(late) <= STEADY_FACTOR_MAX * early.min(late)
        && full.concurrency() >= WAITING_SHARE_MIN * full.active
        && !history.was_fast_again(Micros::ZERO, &full);
    if !is_saturated {
        return None;
    }
    let times = match small_fleet(history, &full).filter(|it| full.is_slower_than(it, GROWTH_MIN)) {
        Some(small) => increase(history, &small, &full),
        None => format!("The median took {}", full.median()),
    };
    let text = format!(
        "Throughput stopped at {}, while {due:.1} were due. {times}.",
        per_second(full.throughput(), history.noun())
    );
    Some(Finding::new(
        FindingKind::Saturation,
        history.endpoint,
        vec![full.span()],
        text,
    ))
}

/// Reports responses that became slower while the fleet arrived, by more than `drift` explains.
pub(super) fn growth(history: &History<'_>, drift: Option<&Drift>) -> Option<Finding> {
    let mut intervals = history.full_load();
    let latest = Period::of(intervals[3 * intervals.len() / 4..].iter().copied());
    intervals.retain(|it| it.epoch == history.arrival_epoch());
    let all = Period::of(intervals.iter().copied());

    // A later change has nothing to do with the arrival.
    let mut full = Period::of(intervals[..intervals.len() / 4].iter().copied());
    let is_endless_ramp = full.count() < RESPONSES_MIN;
    if is_endless_ramp {
        let ramp = history.ramp();
        full = Period::of(ramp[3 * ramp.len() / 4..].iter().copied());
    }
    let small = small_fleet(history, &full)?;

    let aging = from_seconds(drift.map_or(0.0, |it| it.slope() * (full.time - small.time)));
    let unexplained = full.median().since(aging);
    let has_grown = full.is_slower_than(&small, GROWTH_MIN)
        && (is_endless_ramp || all.is_slower_than(&small, GROWTH_MIN))
        && ratio(unexplained, small.median()) >= GROWTH_MIN
        && unexplained.since(small.median()) > aging
        && is_noticeable(unexplained.since(small.median()), &full.lateness);
    // Then the fleet's size was not what made it slow.
    let was_fast_again = latest.count() >= RESPONSES_MIN
        && ratio(latest.median(), small.median()) < GROWTH_MIN.sqrt();
    if !has_grown || was_fast_again || history.was_fast_again(small.median(), &full) {
        return None;
    }

    let text = format!(
        "{}. `loadgen capacity` shows whether the enrolled agents, the request rate or the elapsed time caused that.",
        increase(history, &small, &full)
    );
    let period = Window {
        from: small.span().from,
        until: full.span().until,
    };
    let alternative = if is_endless_ramp {
        FindingKind::Drift
    } else {
        FindingKind::Saturation
    };
    Some(Finding {
        alternative: Some(alternative),
        ..Finding::new(
            FindingKind::FleetGrowth,
            history.endpoint,
            vec![period],
            text,
        )
    })
}

/// The start of the arrival, if it has enough responses before half of the fleet is there.
fn small_fleet(history: &History<'_>, full: &Period) -> Option<Period> {
    let ramp = history.ramp();
    (1..=ramp.len())
        .map(|length| Period::of(ramp[..length].iter().copied()))
        .find(|it| it.count() >= RESPONSES_MIN && it.enrolled >= full.enrolled / 16.0)
        .filter(|it| it.enrolled <= full.enrolled / 2.0)
}

fn increase(history: &History<'_>, small: &Period, full: &Period) -> String {
    let describe = |period: &Period| {
        let agents = (period.enrolled.round() as u64).max(1);
        format!("{} with {}", period.median(), pluralize(agents, "agent"))
    };
    let before = describe(small);
    let after = describe(full);
    let timing = server_timing::growth(
        history.observed.breakdown,
        history.endpoint,
        &small.windows,
        &full.windows,
    );
    format!(
        "The median {} rose from {before} to {after}{timing}",
        history.noun()
    )
}
