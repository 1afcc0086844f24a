//! Puts a search into words: its result in one line, and what limits the portal.

use results::capacity::{Capacity, LimitedBy, Purpose};
use results::diagnosis::{Finding, FindingKind};
use results::{Micros, Quantity, grouped, pluralize};

use super::history::{Condition, History, Step};
use super::median::{Median, SAMPLES_MIN, is_slower};

/// A last step that is this many times as slow as an earlier one of at least its size is reported,
/// even if both passed.
const MUCH_SLOWER: f64 = 3.0;

/// The result of a search in one line.
pub(super) fn summary(capacity: &Capacity, history: &History<'_>) -> String {
    let bound = capacity.upper_bound.and_then(|it| history.trial(it));
    let above = bound.map(|it| grouped(it.agents)).unwrap_or_default();
    let reason = bound.map_or("", |it| &it.measurement.reason);
    let subject = match capacity.outage {
        None => "capacity".to_owned(),
        Some(outage) => format!("capacity after an outage of {outage}"),
    };

    let Some(limit) = capacity.limited_by else {
        return match history.bracket().lower {
            Some(agents) => format!(
                "the search did not finish; {} passed, unconfirmed",
                pluralize(agents, "agent")
            ),
            None => "the search did not finish; no fleet size has passed".to_owned(),
        };
    };

    // Without a baseline, nothing shows whether the paused agents caused this failure.
    let doubt = bound
        .filter(|it| history.baseline().is_none() && it.agents < it.enrolled)
        .map(|step| {
            format!(
                " while {} are enrolled ({reason}); to learn whether enrolled agents matter, search again on an empty database with a \
                 smaller --start",
                grouped(step.enrolled)
            )
        });
    let Some(count) = capacity.agents else {
        return match (history.best(), limit, doubt) {
            (None, LimitedBy::Generator, _) => {
                format!("the generator cannot run a single agent ({reason})")
            }
            (None, _, None) => format!("not even a single agent passes ({reason})"),
            (None, _, Some(doubt)) => format!("not even a single agent passes{doubt}"),
            (Some(best), ..) => unstable(history, best),
        };
    };

    let agents = pluralize(count, "agent");
    let is_confirmed = history
        .trial(count)
        .is_some_and(|it| it.purpose == Purpose::Confirm && it.passed());
    let is_range = !is_confirmed || history.bracket().upper != capacity.upper_bound;
    match (limit, doubt) {
        (LimitedBy::Maximum, _) => {
            format!("{subject} is at least {agents}; raise --agents to search further")
        }
        (LimitedBy::Generator, _) => {
            format!("{subject} is at least {agents}; the generator cannot run {above} ({reason})")
        }
        (LimitedBy::Portal, Some(doubt)) => {
            format!("{subject} is at least {agents}; {above} do not pass{doubt}")
        }
        (LimitedBy::Portal, None) if is_range => format!(
            "{subject} is between {} and {above} agents; {above} do not pass ({reason})",
            grouped(count)
        ),
        (LimitedBy::Portal, None) => {
            format!("{subject} is {agents}; {above} do not pass ({reason})")
        }
    }
}

/// The bounds of a search in which a size passed, but none could be confirmed.
fn unstable(history: &History<'_>, best: Step<'_>) -> String {
    let larger = if history.enrolled > best.agents {
        format!(" and one of {} did not", grouped(history.enrolled))
    } else {
        String::new()
    };
    let later = history.failure().map_or_else(String::new, |step| {
        let fleet = match step.agents {
            1 => "a single agent".to_owned(),
            agents => pluralize(agents, "agent"),
        };
        if step.verdict == results::Verdict::Overloaded {
            format!(
                ", but later the generator could not run {fleet} ({})",
                step.reason
            )
        } else {
            format!(", but later {fleet} did not pass ({})", step.reason)
        }
    });
    format!(
        "no stable capacity: a fleet of {} passed{larger}{later}",
        grouped(best.agents)
    )
}

/// What the search shows about the portal: a clause for the verdict, and the finding in full.
pub(super) struct Cause {
    pub(super) clause: Option<String>,
    pub(super) finding: Finding,
}

pub(super) fn cause(capacity: &Capacity, history: &History<'_>) -> Option<Cause> {
    let compared = history.baseline().zip(history.last_control());
    match (history.condition(), compared) {
        (Condition::FleetGrowth, Some((baseline, control))) => {
            fleet_growth(history, baseline, control)
        }
        (Condition::Drift, Some((baseline, control))) => Some(drift(baseline, control)),
        (Condition::Degraded, Some((baseline, control))) => Some(change(baseline, control)),
        _ => match history.contradiction().or_else(|| late_slowdown(history)) {
            Some([earlier, later]) => Some(change(earlier, later)),
            None if capacity.limited_by == Some(LimitedBy::Portal) => {
                let (baseline, control) = compared?;
                saturation(history, history.trial(capacity.agents?)?, baseline, control)
            }
            None => None,
        },
    }
}

fn fleet_growth(history: &History<'_>, baseline: Step<'_>, control: Step<'_>) -> Option<Cause> {
    let before = baseline.response?.p50;
    let after = control.response?.p50;
    let added = control.enrolled - baseline.enrolled;
    let cost = Micros(after.since(before).0.saturating_mul(1000) / added.max(1));
    let mut text = format!(
        "Each thousand enrolled agents add {cost} to the median response: {} took {before} with {} enrolled, and {after} with {}.",
        pluralize(baseline.agents, "running agent"),
        grouped(baseline.enrolled),
        grouped(control.enrolled),
    );
    if let Some(loaded) = history.trial(control.enrolled).and_then(|it| it.response) {
        text += &format!(
            " The requests of all {} add {}.",
            grouped(control.enrolled),
            loaded.p50.since(after)
        );
    }
    text += " Look for a query that reads all agents or clusters, such as one without an index.";
    let may_be_drift = !history.drift_test().is_some_and(|it| it.excludes_drift());
    if may_be_drift {
        text += " Data that grows with each request could look the same; a long `loadgen run` at one size would show that.";
    }
    Some(Cause {
        clause: Some(format!(
            "each thousand enrolled agents add {cost} to a response"
        )),
        finding: Finding {
            alternative: may_be_drift.then_some(FindingKind::Drift),
            ..finding(FindingKind::FleetGrowth, text, baseline, control)
        },
    })
}

fn saturation(
    history: &History<'_>,
    confirmed: Step<'_>,
    baseline: Step<'_>,
    control: Step<'_>,
) -> Option<Cause> {
    let mut text = format!(
        "The running agents limit the portal, at a request rate of {}. Enrolled agents have no clear cost: the median of {} was {} with {} \
         enrolled, and {} with {}. Look for a full pool of workers or connections, a lock, a rate limit or a busy CPU.",
        Quantity::PerSecond(confirmed.requests_per_second),
        pluralize(baseline.agents, "running agent"),
        baseline.response?.p50,
        grouped(baseline.enrolled),
        control.response?.p50,
        grouped(control.enrolled),
    );
    if let Some([during, after]) = history.backlog() {
        text += &format!(
            " An overload leaves a backlog: {}, and recovered by {}.",
            describe(during),
            after.window.from
        );
    }
    Some(Cause {
        clause: None,
        finding: finding(FindingKind::Saturation, text, baseline, control),
    })
}

fn drift(earlier: Step<'_>, later: Step<'_>) -> Cause {
    let clause = slowdown(earlier, later);
    let text = format!(
        "The portal kept slowing down while no agent enrolled: {}, but {}. Look for data that grows with each request; a long \
         `loadgen run` at one size shows the trend.",
        describe(earlier),
        describe(later)
    );
    Cause {
        clause: Some(clause),
        finding: finding(FindingKind::Drift, text, earlier, later),
    }
}

/// A change whose cause the steps do not show.
fn change(earlier: Step<'_>, later: Step<'_>) -> Cause {
    let clause = slowdown(earlier, later);
    let has_grown = later.enrolled > earlier.enrolled;
    let mut text = format!(
        "The portal changed during the search: {}, but {}. Look for data that grows with each request, or lasting damage from an \
         overload; a long `loadgen run` at one size shows the first.",
        describe(earlier),
        describe(later)
    );
    if has_grown {
        text += &format!(
            " The enrolled fleet also grew from {} to {}; if that is the cause, a search with a smaller --agents on an empty database \
             stays fast.",
            grouped(earlier.enrolled),
            grouped(later.enrolled)
        );
    }
    Cause {
        clause: Some(clause),
        finding: Finding {
            alternative: has_grown.then_some(FindingKind::FleetGrowth),
            ..finding(FindingKind::Drift, text, earlier, later)
        },
    }
}

/// A pass that was much faster than the last trial although its fleet was no smaller, and that
/// trial.
fn late_slowdown<'a>(history: &History<'a>) -> Option<[Step<'a>; 2]> {
    let median = |step: &Step<'a>| {
        Median::of(step).filter(|_| step.response.is_some_and(|it| it.count >= SAMPLES_MIN))
    };
    let (last, trials) = history.trials.split_last()?;
    let after = median(last).filter(|_| last.passed())?;
    let earlier = trials.iter().find(|step| {
        step.passed()
            && step.agents >= last.agents
            && median(step).is_some_and(|before| after.exceeds(before, MUCH_SLOWER))
    })?;
    Some([*earlier, *last])
}

fn slowdown(earlier: Step<'_>, later: Step<'_>) -> String {
    let has_slowed = is_slower(&later, &earlier, 1.0);
    let change = if has_slowed {
        "slowed down"
    } else {
        "degraded"
    };
    format!(
        "the portal {change} during the search: {}, but {}",
        describe(earlier),
        describe(later)
    )
}

fn describe(step: Step<'_>) -> String {
    let outcome = if step.passed() {
        "passed"
    } else {
        "did not pass"
    };
    let median = step
        .response
        .map(|it| format!(" with a median of {}", it.p50));
    format!(
        "{} {outcome} at {}{}",
        pluralize(step.agents, "agent"),
        step.window.from,
        median.unwrap_or_default()
    )
}

fn finding(kind: FindingKind, text: String, earlier: Step<'_>, later: Step<'_>) -> Finding {
    Finding {
        kind,
        text,
        endpoint: None,
        periods: vec![earlier.window, later.window],
        alternative: None,
    }
}
