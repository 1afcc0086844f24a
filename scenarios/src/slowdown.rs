//! Detects a portal that slows down over time although its load does not grow.

use record::capacity::Measurement;
use record::evaluation::grouped;
use record::latencies::LatencyKind;
use record::micros::Window;
use record::series::Gauge;
use record::{Endpoint, Micros, RunResult, Verdict};

use crate::periods::FaultPeriod;

/// The shortest period that can show a trend.
const PERIOD_MIN: Micros = Micros::from_seconds(18);
/// The fewest responses whose median is compared.
const SAMPLES_MIN: u64 = 20;
/// A smaller increase of the median is ignored, regardless of its ratio.
const INCREASE_MIN: Micros = Micros::from_ms(5);
/// Two loads within this factor count as the same.
const SAME_LOAD: f64 = 1.25;

/// Describes the slowdown in a run, if there is one.
pub(crate) fn in_run(result: &RunResult, faults: &[FaultPeriod]) -> Option<String> {
    let steps = steady_steps(result, faults);
    [Endpoint::Sync, Endpoint::CheckIn]
        .into_iter()
        .find_map(|endpoint| trend(result, endpoint, &steps))
}

/// The longest run of time buckets after the warm-up with the full fleet and without an injected delay.
fn steady_steps(result: &RunResult, faults: &[FaultPeriod]) -> Vec<Window> {
    let series = &result.series;
    let steps: Vec<_> = series.latencies().steps(result.run.window).collect();
    let started = |step: &Window| {
        1.0 - series
            .shares_during(*step, Gauge::Waiting)
            .next()
            .unwrap_or(1.0)
    };
    let max_started = steps.iter().map(started).fold(0.0, f64::max);
    let is_delayed = |step: &Window| {
        faults
            .iter()
            .any(|it| it.delays && it.window.from < step.until && step.from < it.window.until)
    };
    let steady = steps.split(|step| started(step) < 0.9 * max_started || is_delayed(step));
    steady
        .max_by_key(|it| it.len())
        .unwrap_or_default()
        .to_vec()
}

/// Compares the first and the last third of `steps`.
fn trend(result: &RunResult, endpoint: Endpoint, steps: &[Window]) -> Option<String> {
    let (series, sixth) = (&result.series, steps.len() / 6);
    let span = |steps: &[Window]| {
        Some(Window {
            from: steps.first()?.from,
            until: steps.last()?.until,
        })
    };
    let thirds = [&steps[..2 * sixth], &steps[steps.len() - 2 * sixth..]];
    let (early, late) = (span(thirds[0])?, span(thirds[1])?);
    let successes = |window| -> u64 {
        let outcomes = series.ended_during(window, Some(endpoint));
        outcomes
            .counted()
            .filter(|(it, _)| it.is_success())
            .map(|(_, count)| count)
            .sum()
    };
    if span(steps)?.length() < PERIOD_MIN
        || successes(early).min(successes(late)) < SAMPLES_MIN
        || series.started_during(late) as f64 > SAME_LOAD * series.started_during(early) as f64
    {
        return None;
    }
    let at = |window, quantile| {
        series
            .latencies()
            .quantile(LatencyKind::Response(Some(endpoint)), window, quantile)
    };
    let (before, after) = (at(early, 0.5)?, at(late, 0.5)?);
    // Three standard errors of the median's rank.
    let margin = |window| 1.5 / (successes(window) as f64).sqrt();
    let is_significant = at(late, 0.5 - margin(late))? > at(early, 0.5 + margin(early))?;
    // A single slow period is not a trend: both halves of the last third must be slower than both
    // of the first.
    let halves = |third: &[Window]| -> Option<Vec<Micros>> {
        third.chunks(sixth).map(|it| at(span(it)?, 0.5)).collect()
    };
    let is_sustained = halves(thirds[1])?.iter().min()?.0 as f64
        >= 1.5 * halves(thirds[0])?.iter().max()?.0 as f64;
    let lateness = series
        .latencies()
        .quantile(LatencyKind::Lateness, late, 0.5);
    (is_slower(before, after, 2, lateness) && is_significant && is_sustained).then(|| {
        format!(
            "the portal slowed down: the median {endpoint} took {before} from {} to {}, and {after} from {} to {}",
            early.from, early.until, late.from, late.until
        )
    })
}

/// Whether a median grew by `factor`, and by far more than the generator's `lateness` explains.
fn is_slower(before: Micros, after: Micros, factor: u64, lateness: Option<Micros>) -> bool {
    let increase = after.since(before);
    after.0 / factor >= before.0
        && increase >= INCREASE_MIN
        && increase.0 / 4 >= lateness.unwrap_or_default().0
}

/// Describes how the portal degraded during a capacity search, if it did.
///
/// Near the limit, a size can pass once and fail once, and its latency varies widely. The evidence is therefore the failure of a
/// clearly smaller fleet than one that passed, or a last measurement three times as slow as an earlier one that was no smaller.
pub(crate) fn in_search(steps: &[Measurement]) -> Option<String> {
    let passed_before = |index: usize| steps[..index].iter().filter(|it| it.passed());
    let failure = steps.iter().enumerate().rev().find_map(|(index, later)| {
        let earlier = passed_before(index).max_by_key(|it| it.agents)?;
        (later.verdict == Verdict::Fail && earlier.agents as f64 >= SAME_LOAD * later.agents as f64)
            .then_some((earlier, later))
    });
    let median = |step: &Measurement| {
        step.response
            .filter(|it| it.count >= SAMPLES_MIN)
            .map(|it| it.p50)
    };
    let (earlier, later) = failure.or_else(|| {
        let last = steps
            .last()
            .filter(|it| it.verdict != Verdict::Overloaded)?;
        let after = median(last)?;
        let earlier = passed_before(steps.len() - 1).find(|it| {
            it.agents >= last.agents
                && median(it).is_some_and(|before| is_slower(before, after, 3, last.lateness_p99))
        })?;
        Some((earlier, last))
    })?;
    // Without an earlier and faster fleet of about that size, the failure may have another cause than latency.
    let was_faster = |it: &Measurement| {
        let medians = it.response.zip(later.response);
        it.window.from < later.window.from
            && SAME_LOAD * it.agents as f64 >= later.agents as f64
            && medians.is_some_and(|(before, after)| is_slower(before.p50, after.p50, 2, None))
    };
    let change = match steps.iter().any(was_faster) {
        true => "slowed down",
        false => "degraded",
    };
    Some(format!(
        "the portal {change} during the search: {}, but {}",
        describe(earlier),
        describe(later)
    ))
}

fn describe(step: &Measurement) -> String {
    format!(
        "{} {} {} at {}{}",
        grouped(step.agents),
        if step.agents == 1 { "agent" } else { "agents" },
        if step.passed() {
            "passed"
        } else {
            "did not pass"
        },
        step.window.from,
        step.response
            .map(|it| format!(" with a median of {}", it.p50))
            .unwrap_or_default()
    )
}
