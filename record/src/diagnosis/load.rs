//! Compares the arrival of the fleet with the full load, to find saturation and growth with the fleet.
//!
//! The enrolled agents and the request rate grow together, so the shape of the increase has to separate them. More work for each
//! request slows the fastest responses too, from the start and at most in proportion to the fleet. A queue leaves the fastest responses
//! alone until it never empties, makes neighbouring requests slow together, and then grows much faster than the fleet.

use super::comparison::{
    Period, WAITING_SHARE_MIN, from_seconds, is_noticeable, per_second, ratio,
};
use super::drift::Drift;
use super::history::{History, Interval};
use super::{Finding, FindingKind, server_timing};
use crate::latencies::LatencyKind;
use crate::micros::{Micros, Window};
use crate::plural::pluralize;

/// The arrival is divided into at most this many levels of fleet size.
const LEVELS: f64 = 8.0;
const LEVEL_RESPONSES_MIN: u64 = 8;
/// The lowest level has some agents already, so a latency that doubles over the whole arrival shows less than that.
const GROWTH_MIN: f64 = 1.4;
/// The ratio of the median to the time of the work from which requests count as waiting.
const WAITING_MIN: f64 = 1.7;
/// The share of failed requests from which the portal counts as shedding load.
const SHED_SHARE_MIN: f64 = 0.1;
/// The requests in flight at a single worker that is busy for 60 % of the time.
const BUSY_CONCURRENCY: f64 = 1.5;

const SATURATION_CAUSES: &str = "a pool of workers or connections that is too small, a row that every request locks, and a busy CPU or disk";
const WAITING_OR_WORK: &str = "This run cannot tell waiting (a small pool, a hot row) from a cost of each enrolled agent (a missing \
    index); with the same agents at half the request rate (`--tempo`), only the latter remains.";

/// The response times at several fleet sizes.
struct Curve<'a> {
    history: &'a History<'a>,
    /// The fastest level with at most half of the fleet.
    low: Period,
    /// The levels between `low` and `full`.
    between: Vec<Period>,
    /// Those of them that lie in the first third of the way, together.
    middle: Period,
    /// The constant load, or without one the end of the arrival.
    full: Period,
    /// Whether the load was constant for long enough to show a drift of the same size.
    excludes_drift: bool,
}

pub(super) fn diagnose(history: &History<'_>, drift: Option<&Drift>) -> Vec<Finding> {
    let full_load = history.full_load().into_iter();
    // With drift, only the start of the full load is comparable with the arrival.
    let until = drift.map_or(Micros(u64::MAX), |drift| drift.early.span().until);
    let full = Period::of(full_load.filter(|interval| {
        interval.epoch == history.arrival_epoch() && interval.window.until <= until
    }));
    let Some(curve) = Curve::new(history, &full) else {
        let finding = saturation_without_ramp(history, &full);
        return Vec::from_iter(finding.or_else(|| busy_queue(history, &full)));
    };
    let aging = drift.map_or(0.0, |drift| {
        drift.slope() * (curve.full.time - curve.low.time)
    });
    let mut findings = curve.findings(from_seconds(aging));
    if !findings.iter().any(|it| it.kind == FindingKind::Saturation) {
        findings.extend(curve.shedding());
    }
    if findings.is_empty() && drift.is_none() {
        findings.extend(busy_queue(history, &full));
    }
    findings
}

/// Divides the arrival into levels of similar width that have enough responses.
fn levels<'a>(ramp: &[&'a Interval]) -> Vec<Vec<&'a Interval>> {
    let peak = ramp.iter().map(|it| it.enrolled).fold(0.0, f64::max);
    let mut levels = Vec::new();
    let mut level = Vec::new();
    let mut responses = 0;
    let mut enrolled_before = 0.0;
    for interval in ramp.iter().skip_while(|it| it.responses.count() == 0) {
        level.push(*interval);
        responses += interval.responses.count();
        if responses >= LEVEL_RESPONSES_MIN && interval.enrolled - enrolled_before >= peak / LEVELS
        {
            levels.push(std::mem::take(&mut level));
            responses = 0;
            enrolled_before = interval.enrolled;
        }
    }
    levels
}

impl<'a> Curve<'a> {
    /// Returns `None` if the fleet arrived too quickly to measure a small one.
    fn new(history: &'a History<'a>, full: &Period) -> Option<Self> {
        let mut levels = levels(&history.ramp());
        let has_constant_load = full.count() + full.shed >= 2 * LEVEL_RESPONSES_MIN;
        let full = if has_constant_load {
            full.clone()
        } else {
            let last = levels.split_off(levels.len().saturating_sub(2));
            Period::of(last.concat())
        };
        let periods = Vec::from_iter(levels.iter().map(|level| Period::of(level.iter().copied())));
        let small = periods.iter().enumerate();
        let (index, low) = small
            .filter(|(_, level)| level.enrolled <= full.enrolled / 2.0)
            .min_by_key(|(_, level)| level.median())?;
        let limit = low.enrolled + 0.4 * (full.enrolled - low.enrolled);
        let middle = (index + 1..levels.len())
            .filter(|number| *number == index + 1 || periods[*number].enrolled <= limit)
            .flat_map(|number| levels[number].iter().copied());
        Some(Self {
            history,
            low: low.clone(),
            middle: Period::of(middle),
            between: periods[index + 1..].to_vec(),
            full,
            excludes_drift: Period::of(history.constant_load()).seconds
                >= Period::of(history.ramp()).seconds,
        })
    }

    /// `aging` is the part of the increase that drift explains.
    fn findings(&self, aging: Micros) -> Vec<Finding> {
        let before = self.low.median();
        let after = self.full.median().since(aging);
        let increase = after.since(before);
        let has_queue = self.full.has_queue();
        let is_slower = has_queue || self.full.is_slower_than(&self.low, GROWTH_MIN);
        let is_aging = increase < aging && self.full.waiting_share() < WAITING_SHARE_MIN;
        if !is_slower
            || is_aging
            || ratio(after, before) < GROWTH_MIN
            || !is_noticeable(increase, &self.full.lateness)
        {
            return Vec::new();
        }
        let work = self.work_at_full_load().since(aging).clamp(before, after);
        let work_share = ratio(work.since(before), increase);
        let limits_rate = self.full.waiting_share() >= WAITING_SHARE_MIN;
        // A short queue does not slow the fastest responses.
        let is_work = if has_queue {
            !limits_rate && work_share >= 0.6
        } else {
            ratio(after, work) < WAITING_MIN && work_share >= 0.4
        };
        if is_work {
            let may_be_queue = has_queue || limits_rate || work_share < 0.6;
            return vec![self.fleet_growth(&self.full, aging, may_be_queue)];
        }
        // Growth with the fleet can lead to saturation. It then shows before any request waits.
        let has_grown = self.middle.waiting_share() < WAITING_SHARE_MIN
            && ratio(self.middle.floor(), before) >= GROWTH_MIN
            && self.middle.is_slower_than(&self.low, GROWTH_MIN)
            && self.is_proportional(&self.middle);
        let mut findings =
            Vec::from_iter(has_grown.then(|| self.fleet_growth(&self.middle, Micros::ZERO, false)));
        // Some waiting is normal under load.
        if ratio(after, before) >= WAITING_MIN {
            let work = if has_grown { work } else { before };
            let may_be_work = !(has_grown || (has_queue && limits_rate)) && work_share > 0.25;
            findings.push(self.saturation(work, may_be_work));
        }
        findings
    }

    /// Whether the median of `level` has grown no faster than the fleet, give or take chance.
    fn is_proportional(&self, level: &Period) -> bool {
        ratio(level.median(), self.low.median()) <= 1.5 * self.fleet_ratio(level)
    }

    fn fleet_ratio(&self, level: &Period) -> f64 {
        (level.enrolled + 1.0) / self.low.enrolled.max(1.0)
    }

    /// The median that the full load would have if no request waited.
    fn work_at_full_load(&self) -> Micros {
        if !self.full.may_queue() {
            return self.full.median();
        }
        if self.middle.count() > 0 && !self.is_proportional(&self.middle) {
            return self.low.median();
        }
        let before = self.low.median().as_seconds();
        let by_floor = before * ratio(self.full.floor(), self.low.floor());
        let mut work = by_floor.min(1.25 * before * self.fleet_ratio(&self.full));
        if self.middle.count() > 0 {
            // Medians of few responses scatter, so the line through them is only a rough limit.
            let scatter = 2.0 / (self.middle.count().min(self.low.count()) as f64).sqrt();
            let increase = (1.0 + scatter) * self.middle.median().as_seconds() - before;
            let stretch = (self.full.enrolled - self.low.enrolled)
                / (self.middle.enrolled - self.low.enrolled).max(1.0);
            work = work.min(before + 1.3 * stretch * increase);
        }
        from_seconds(work)
    }

    /// `level` is the largest fleet whose requests did not wait.
    fn fleet_growth(&self, level: &Period, aging: Micros, may_be_queue: bool) -> Finding {
        let noun = self.history.noun();
        let before = self.low.median();
        let after = level.median();
        let cost = after.since(before + aging).as_seconds()
            / (level.enrolled - self.low.enrolled).max(1.0);
        let cost = from_seconds(1e3 * cost);
        let few = agents(self.low.enrolled);
        let many = agents(level.enrolled);
        let timing = server_timing::growth(self.history, &self.low.windows, &level.windows);
        let (alternative, causes) = if !self.excludes_drift {
            let causes = "The load was not constant for long enough to tell a cost of each agent (a missing index) from data that grows \
                 with time; a run that lasts twice as long as its ramp after the last agent has arrived can.";
            (Some(FindingKind::Drift), causes)
        } else if may_be_queue {
            (Some(FindingKind::Saturation), WAITING_OR_WORK)
        } else {
            (
                None,
                "The usual causes are a missing index, and a query or loop over all agents.",
            )
        };
        let text = format!(
            "Each {noun} takes {cost} longer per thousand enrolled agents: the median rose from {before} with {few} to {after} with \
             {many}{timing}. {causes}"
        );
        let arrival = Window {
            from: self.low.span().from,
            until: self.between.last().unwrap_or(&self.full).span().until,
        };
        Finding {
            alternative,
            ..Finding::new(
                FindingKind::FleetGrowth,
                self.history.endpoint,
                vec![arrival],
                text,
            )
        }
    }

    /// `work` is the median that the full load would have if no request waited.
    fn saturation(&self, work: Micros, may_be_work: bool) -> Finding {
        let noun = self.history.noun();
        let before = self.low.median();
        let after = self.full.median();
        let waits = |level: &&Period| {
            let progress =
                (level.enrolled - self.low.enrolled) / (self.full.enrolled - self.low.enrolled);
            let expected = before + from_seconds(progress * work.since(before).as_seconds());
            ratio(level.median(), expected) >= WAITING_MIN
        };
        let waiting_levels = self.between.iter().rev().take_while(waits);
        let knee = waiting_levels.last().unwrap_or(&self.full);
        let throughput = per_second(self.full.throughput(), noun);
        let first = agents(knee.active);
        // A portal that is never idle delays even its fastest responses.
        let limit = if ratio(self.full.floor(), work) >= WAITING_MIN {
            format!("Throughput stopped at {throughput}, and requests waited from about {first} on")
        } else {
            format!(
                "The portal is close to its limit at {throughput}, and requests waited from about {first} on"
            )
        };
        let few = agents(self.low.active);
        let many = agents(self.full.active);
        let timing = server_timing::growth(self.history, &self.low.windows, &self.full.windows);
        let causes = if may_be_work {
            WAITING_OR_WORK.to_owned()
        } else {
            format!("The usual causes are {SATURATION_CAUSES}.")
        };
        let text = format!(
            "{limit}: the median {noun} rose from {before} with {few} to {after} with {many}{timing}. {causes}"
        );
        let period = Window {
            from: knee.span().from,
            until: self.full.span().until,
        };
        Finding {
            alternative: may_be_work.then_some(FindingKind::FleetGrowth),
            ..Finding::new(
                FindingKind::Saturation,
                self.history.endpoint,
                vec![period],
                text,
            )
        }
    }

    /// A portal that rejects what it cannot serve stays fast.
    fn shedding(&self) -> Option<Finding> {
        let requests = |level: &Period| (level.shed + level.count()) as f64;
        let shed_share = |level: &Period| level.shed as f64 / requests(level).max(1.0);
        let share = shed_share(&self.full);
        // An error rate that does not depend on the load would have hit the small fleets too.
        let is_spared = |levels: &[&Period]| {
            let expected: f64 = levels.iter().map(|level| share * requests(level)).sum();
            let shed: f64 = levels.iter().map(|level| level.shed as f64).sum();
            2.0 * shed <= expected && expected - shed >= 3.0 * expected.sqrt()
        };
        if share < SHED_SHARE_MIN
            || !(is_spared(&[&self.low]) || is_spared(&[&self.low, &self.middle]))
        {
            return None;
        }
        let mut levels = self.between.iter();
        let knee = levels
            .find(|level| shed_share(level) >= share / 3.0)
            .unwrap_or(&self.full);
        let text = format!(
            "Throughput stopped at {}: from about {} on, the portal rejected requests or let them time out, {:.0} % of them with {}. \
             The usual causes are a rate limit, a full queue in a proxy, and a pool of workers or connections that is too small.",
            per_second(self.full.throughput(), self.history.noun()),
            agents(knee.active),
            100.0 * share,
            agents(self.full.active),
        );
        let period = Window {
            from: knee.span().from,
            until: self.full.span().until,
        };
        Some(Finding::new(
            FindingKind::Saturation,
            self.history.endpoint,
            vec![period],
            text,
        ))
    }
}

/// Without a ramp, only a portal that holds back a large part of the fleet, and was fast at least once, shows its limit.
fn saturation_without_ramp(history: &History<'_>, full: &Period) -> Option<Finding> {
    let undelayed = Period::of(history.intervals.iter().filter(|it| !it.is_delayed));
    let latencies = history.observed.series.latencies();
    let windows = undelayed.windows.iter();
    let fastest = windows
        .filter_map(|window| latencies.quantile(LatencyKind::Service(None), *window, 0.0))
        .min()?;
    let waiting_share = full.waiting_share();
    let is_saturated = full.count() >= 2 * LEVEL_RESPONSES_MIN
        && waiting_share >= WAITING_SHARE_MIN
        && (full.has_queue() || ratio(full.floor(), fastest) >= 10.0)
        && ratio(full.median(), fastest) >= 2.0
        && is_noticeable(full.median().since(fastest), &full.lateness);
    if !is_saturated {
        return None;
    }
    let noun = history.noun();
    let text = format!(
        "Throughput stayed at {}, while {:.0} % of the agents waited for a response: the median {noun} took {}, and the fastest request {fastest}. \
         The fleet arrived too quickly to tell saturation ({SATURATION_CAUSES}) from a cost of each enrolled agent; a `ramp` over {} can.",
        per_second(full.throughput(), noun),
        100.0 * waiting_share,
        full.median(),
        Micros::from_seconds((5.0 * history.cycle.as_seconds()).ceil() as u64),
    );
    Some(Finding {
        alternative: Some(FindingKind::FleetGrowth),
        ..Finding::new(
            FindingKind::Saturation,
            history.endpoint,
            vec![full.span()],
            text,
        )
    })
}

/// A quick arrival loads the portal as much as the whole fleet does. Its queue then shows only against the requests that found it empty.
fn busy_queue(history: &History<'_>, full: &Period) -> Option<Finding> {
    let median = full.median();
    let floor = full.floor();
    let is_busy = full.has_queue()
        && full.concurrency() >= BUSY_CONCURRENCY
        && ratio(median, floor) >= 2.0
        && is_noticeable(median.since(floor), &full.lateness);
    if !is_busy {
        return None;
    }
    let noun = history.noun();
    let text = format!(
        "The portal is close to its limit at {}: most requests waited behind others, so that the median {noun} took {median}, and the \
         fastest tenth {floor}{}. The usual causes are {SATURATION_CAUSES}.",
        per_second(full.throughput(), noun),
        server_timing::largest(history.observed.breakdown, history.endpoint, &full.windows),
    );
    Some(Finding::new(
        FindingKind::Saturation,
        history.endpoint,
        vec![full.span()],
        text,
    ))
}

fn agents(count: f64) -> String {
    pluralize((count.round() as u64).max(1), "agent")
}
