//! Decides whether the scenario or the generator caused a period's symptom. Nothing else is ever
//! named as a cause.

use std::collections::BTreeSet;

use protocol::problem::ProblemCode;

use super::agents;
use super::requests::sum;
use super::symptom_series::{Period, SymptomSeries};
use crate::base::micros::{Micros, Window};
use crate::diagnosis::Cause;
use crate::recording::traffic::sent::{Origin, Symptom};
use protocol::outcome::Outcome;

/// A step's time is that of its end, and a fault also hits the requests in flight.
const SLACK: Micros = Micros::from_ms(500);

pub(super) fn of(series: &SymptomSeries<'_>, period: &Period) -> Origin {
    if series.track.origin != Origin::Target {
        series.track.origin
    } else if is_injected(series, period) {
        Origin::Injected
    } else if was_generator_late(series, period) {
        Origin::Generator
    } else {
        Origin::Target
    }
}

/// The faults and steps that can have given some requests of these periods their symptom.
pub(super) fn causes<'a>(series: &SymptomSeries<'a>, periods: &[Period]) -> Vec<&'a Cause> {
    let mut names = BTreeSet::new();
    let mut causes = Vec::new();
    for period in periods {
        let windows = sending_times(series, period);
        let reaches = |reach: Window| windows.iter().any(|it| overlap(*it, reach));
        let mut possible = possible_causes(series, period);
        possible.retain(|(_, reach)| reaches(*reach));

        // The tolerances that keep the target from being blamed must not add a neighbouring or a
        // weaker fault to a better one.
        let fits = |(cause, reach): &(&Cause, Window)| {
            let exact = Window {
                from: cause.window.from,
                until: reach.until.since(SLACK + Micros(1)),
            };
            reaches(exact) && is_slow_enough(series, cause)
        };
        if possible.iter().any(fits) {
            possible.retain(fits);
        }

        for (cause, _) in possible {
            if names.insert((cause.is_active_at_end, &cause.name)) {
                causes.push(cause);
            }
        }
    }
    causes
}

/// The positions of those [`causes`] that are no side effects, among the run's causes.
pub(super) fn cause_positions(series: &SymptomSeries<'_>, periods: &[Period]) -> Vec<usize> {
    let all = series.requests.observed.causes;
    let position = |cause: &Cause| all.iter().position(|other| other == cause);
    causes(series, periods)
        .into_iter()
        .filter_map(position)
        .collect()
}

/// Whether the cause's delay alone can make a usual response slow. True for other symptoms.
fn is_slow_enough(series: &SymptomSeries<'_>, cause: &Cause) -> bool {
    let Symptom::Slow { at_least } = series.track.symptom else {
        return true;
    };
    let usual = series.requests.usual[series.track.endpoint].unwrap_or_default();
    cause.delay + usual + usual >= at_least
}

/// Whether all affected requests were sent while the scenario could cause their symptom.
fn is_injected(series: &SymptomSeries<'_>, period: &Period) -> bool {
    let causes = possible_causes(series, period);
    let spells = series.spells(period);
    // These times are exact, however wide the buckets are.
    let edges = spells.iter().flat_map(|it| [it.first, it.last]);
    let instants = edges.map(|at| Window {
        from: at,
        until: at,
    });
    let mut windows = sending_times(series, period).into_iter().chain(instants);
    let covers_times = windows.all(|sent| causes.iter().any(|(_, reach)| overlap(sent, *reach)));

    let names = agents::names(series, std::slice::from_ref(period));
    let is_reached = |name: &String| causes.iter().any(|(it, _)| it.reaches_population(name));
    covers_times && names.populations.first().iter().all(is_reached)
}

/// For each bucket with affected requests, the time in which they were sent.
fn sending_times(series: &SymptomSeries<'_>, period: &Period) -> Vec<Window> {
    let mut windows = Vec::new();
    for spell in series.spells(period) {
        windows.extend(spell.buckets().map(|bucket| Window {
            from: series.requests.time(bucket).max(spell.first),
            until: series.requests.time(bucket + 1).min(spell.last),
        }));
    }
    windows
}

fn overlap(one: Window, other: Window) -> bool {
    one.from <= other.until && other.from <= one.until
}

/// The causes that can have this effect, each with the time in which the requests that it affects
/// are sent.
fn possible_causes<'a>(series: &SymptomSeries<'a>, period: &Period) -> Vec<(&'a Cause, Window)> {
    let track = series.track;
    let observed = series.requests.observed;
    let median = series.durations(&series.buckets(period)).median();
    let names = agents::names(series, std::slice::from_ref(period));
    let has_effect = |cause: &Cause| match &track.symptom {
        Symptom::NoResponse => cause.outcomes.contains(&Outcome::TimedOutAnswer),
        Symptom::Error { outcome, status } => {
            cause.outcomes.contains(outcome)
                && (cause.statuses.is_empty()
                    || status.is_some_and(|it| cause.statuses.contains(&it)))
        }
        Symptom::Slow { .. } => cause.delay.0 >= median.0 / 4,
        Symptom::Reconnect => cause.outcomes.contains(&Outcome::Reset),
        Symptom::Document { .. } => cause.alters_documents,
        Symptom::FailedCheck { .. } => false,
    };
    // A closed connection is not marked, because the agent notices it only with its next request.
    let is_excluded = |cause: &Cause| {
        cause.is_marked && track.origin != Origin::Injected && track.symptom != Symptom::Reconnect
    };
    let reaches_agents = |cause: &Cause| {
        let populations = names.populations.all();
        cause.populations.is_empty()
            || populations.is_none_or(|all| all.iter().any(|it| cause.reaches_population(it)))
    };

    let two_intervals = series.requests.interval + series.requests.interval;
    let lag = |cause: &Cause| match track.symptom {
        Symptom::Reconnect => two_intervals,
        // An agent that has followed a wrong clock must correct itself again. It follows one only
        // after a rejection, at any endpoint.
        Symptom::Error {
            outcome: Outcome::Problem(ProblemCode::ClockSkew),
            ..
        } if occurred_during(series, cause.window) => two_intervals,
        _ => Micros::ZERO,
    };
    let reach = |cause: &Cause| Window {
        from: cause.window.from.since(SLACK),
        until: cause.window.until + lag(cause) + SLACK,
    };
    let causes = observed.causes.iter().chain(observed.side_effects);
    causes
        .filter(|it| it.endpoint.is_none_or(|only| only == track.endpoint))
        .filter(|it| has_effect(it) && !is_excluded(it) && reaches_agents(it))
        .map(|it| (it, reach(it)))
        .collect()
}

/// Whether a request to any endpoint had the symptom of this series in `window`.
fn occurred_during(series: &SymptomSeries<'_>, window: Window) -> bool {
    let tracks = series.requests.observed.sent.tracks().iter();
    let alike = tracks.filter(|track| track.symptom == series.track.symptom);
    let mut spells = alike.flat_map(|track| &track.spells);
    spells.any(|spell| {
        let sent = Window {
            from: spell.first,
            until: spell.last,
        };
        overlap(sent, window)
    })
}

/// Whether the generator was late for a third of the wait of most affected requests. One that does
/// not run cannot read a response either, and a request needs it several times.
fn was_generator_late(series: &SymptomSeries<'_>, period: &Period) -> bool {
    if !matches!(
        series.track.symptom,
        Symptom::Slow { .. } | Symptom::NoResponse
    ) {
        return false;
    }
    let buckets = series.spells(period).iter().flat_map(|it| it.buckets());
    let late = buckets.map(|it| it..it + 1).filter(|bucket| {
        let wait = series.durations(bucket).median();
        3 * series.requests.lateness(bucket, wait).0 >= wait.0
    });
    let delayed: u64 = late.map(|bucket| sum(&series.affected, &bucket)).sum();
    delayed > series.count(period) / 2
}
