//! The chart of failed requests, with a line for each HTTP status and code.

use std::cmp::Reverse;

use results::traffic::RequestError;
use results::{Quantity, grouped, pluralize};

use super::charts::without_idle_periods;
use crate::labels;
use crate::text::{column_width, fit_width, format_rate};
use crate::theme::Tone;
use crate::trend::Interval;
use crate::views::Scene;
use crate::views::chart::{Series, TimeChart, Unit};

/// Green is left for successes.
const TONES: [Tone; 6] = [
    Tone::Bad,
    Tone::Pending,
    Tone::Info,
    Tone::Fault,
    Tone::Accent,
    Tone::Plain,
];
const SYMBOLS: [char; 10] = ['x', '+', '*', '#', 'o', '%', '@', '&', '=', '~'];
/// Reserved for the rate, so that the chart does not move every second.
const RATE_WIDTH: usize = 5;

/// The errors of one line.
struct Group {
    name: String,
    errors: Vec<RequestError>,
    total: u64,
}

impl Group {
    fn rate(&self, interval: &Interval) -> f64 {
        interval.error_rate(|it| self.errors.contains(&it))
    }
}

/// One group for each error, in the order of first appearance, so that each keeps its colour.
fn groups(scene: &Scene<'_>) -> Vec<Group> {
    let statuses = &scene.details.error_statuses;
    let totals = statuses.divide(&scene.now.account.total().ended);
    let mut totals: Vec<_> = totals.into_iter().collect();
    totals.sort_by_key(|(error, _)| scene.trend.order_of(*error));
    let group = |(error, total)| Group {
        name: labels::error(error, statuses.code(error)),
        errors: vec![error],
        total,
    };
    totals.into_iter().map(group).collect()
}

/// Joins the rarest groups until there are `limit`. An error that no longer occurs within the chart
/// counts as rare.
fn limited(scene: &Scene<'_>, groups: Vec<Group>, limit: usize) -> Vec<Group> {
    if groups.len() <= limit {
        return groups;
    }
    let mut ranked: Vec<_> = groups.into_iter().enumerate().collect();
    ranked.sort_by_cached_key(|(_, group)| {
        let is_charted = scene.trend.intervals().any(|it| group.rate(it) > 0.0);
        Reverse((is_charted, group.total))
    });
    let rare = ranked.split_off(limit.saturating_sub(1));
    ranked.sort_by_key(|(position, _)| *position);
    let others = Group {
        name: format!("{} others (key 2)", rare.len()),
        total: rare
            .iter()
            .map(|(_, group)| group.total)
            .fold(0, u64::saturating_add),
        errors: rare
            .into_iter()
            .flat_map(|(_, group)| group.errors)
            .collect(),
    };
    ranked
        .into_iter()
        .map(|(_, group)| group)
        .chain([others])
        .collect()
}

/// At most `rows` lines. Each legend has the name, the total and the current rate, in at most
/// `width` columns.
pub(super) fn chart(scene: &Scene<'_>, rows: usize, width: usize) -> TimeChart {
    let groups = limited(scene, groups(scene), rows);
    let cells = |group: &Group| {
        let rate = format_rate(scene.trend.latest().map(|it| group.rate(it)));
        [group.name.clone(), grouped(group.total), rate]
    };
    let cells: Vec<[String; 3]> = groups.iter().map(cells).collect();
    let name_width = column_width(cells.iter().map(|[name, _, _]| name));
    let total_width = column_width(cells.iter().map(|[_, total, _]| total));
    let rate_width = column_width(cells.iter().map(|[_, _, rate]| rate));
    let rate_width = rate_width.max(RATE_WIDTH);
    let name_width = name_width.min(width.saturating_sub(total_width + rate_width + 2));
    let series = |(index, (group, [name, total, rate])): (usize, (&Group, &[String; 3]))| {
        let name = fit_width(scene.theme, name, name_width);
        Series {
            legend: format!("{name} {total:>total_width$} {rate:>rate_width$}"),
            tone: TONES[index % TONES.len()],
            symbol: SYMBOLS[index % SYMBOLS.len()],
            points: without_idle_periods(scene, |it| group.rate(it)),
        }
    };
    TimeChart {
        title: "Errors/s".to_owned(),
        unit: Unit::Count,
        series: groups.iter().zip(&cells).enumerate().map(series).collect(),
    }
}

/// Such as `14 of 11,614 requests failed (0.12 %)`.
pub(super) fn total(scene: &Scene<'_>) -> String {
    let counters = scene.now.account.total();
    let ended = counters.ended.total();
    match ended.saturating_sub(counters.successes()) {
        0 => format!("no errors in {}", pluralize(ended, "request")),
        failed => format!(
            "{} of {} failed ({})",
            grouped(failed),
            pluralize(ended, "request"),
            Quantity::Share(failed as f64 / ended as f64)
        ),
    }
}
