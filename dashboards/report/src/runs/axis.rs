//! Divides the runs into groups that share a horizontal axis, and places them on it.
//!
//! Each scenario with several runs gets its own group, against the number that differs, else the
//! start times, else the given order. The remaining runs form a last group in the given order.

use std::collections::BTreeSet;

use super::columns::{Column, Source};
use super::{Parsers, Row, RunTable};

/// From this ratio of the largest number to the smallest, the axis is logarithmic.
const LOGARITHMIC_RATIO: f64 = 30.0;
/// Runs within a shorter period are labelled with their time of day.
const DAY_MS: f64 = 86_400_000.0;
const DATE_LENGTH: usize = "2027-01-15".len();

pub(super) enum Axis<'a> {
    Number {
        column: &'a Column,
        is_logarithmic: bool,
    },
    Start,
    Order,
}

pub(super) struct Point<'a> {
    pub(super) row: &'a Row,
    /// The position from 0 to 1.
    pub(super) at: f64,
    pub(super) tick: String,
}

pub(super) struct Group<'a> {
    /// `None` if the runs have several.
    pub(super) scenario: Option<&'a str>,
    pub(super) axis: Axis<'a>,
    /// From left to right.
    pub(super) points: Vec<Point<'a>>,
}

/// The groups of the runs that have a result. One without syncs keeps its place on the axis, so
/// that no line hides it.
pub(super) fn groups(table: &RunTable) -> Vec<Group<'_>> {
    let measured = || table.rows.iter().filter(|row| row.run.stored.is_some());
    let mut scenarios = BTreeSet::new();
    let mut groups: Vec<Group<'_>> = Vec::new();
    for first in measured().filter(|row| scenarios.insert(&row.run.scenario)) {
        let rows: Vec<_> = measured()
            .filter(|row| row.run.scenario == first.run.scenario)
            .collect();
        if rows.len() > 1 {
            let group = by_number(table, &rows).or_else(|| by_start(&rows));
            groups.push(group.unwrap_or_else(|| in_order(table, &rows)));
        }
    }

    let points = groups.iter().flat_map(|group| &group.points);
    let placed: BTreeSet<_> = points.map(|point| &point.row.run.name).collect();
    let remaining: Vec<_> = measured()
        .filter(|row| !placed.contains(&row.run.name))
        .collect();
    if !remaining.is_empty() {
        groups.push(in_order(table, &remaining));
    }
    groups
}

impl<'a> Group<'a> {
    /// Scales the positions of `points` to the range from 0 to 1.
    fn new(axis: Axis<'a>, mut points: Vec<Point<'a>>) -> Self {
        points.sort_by(|one, other| one.at.total_cmp(&other.at));
        let first = points.first().map_or(0.0, |point| point.at);
        let span = points.last().map_or(0.0, |point| point.at - first);
        for point in &mut points {
            point.at = if span > 0.0 {
                (point.at - first) / span
            } else {
                0.5
            };
        }

        let mut scenarios = points.iter().map(|point| point.row.run.scenario.as_str());
        let scenario = scenarios.next();
        let scenario = scenario.filter(|first| scenarios.all(|other| other == *first));
        Self {
            scenario,
            axis,
            points,
        }
    }
}

/// Uses the column with the most different numbers. It leaves out the runs without a value.
fn by_number<'a>(table: &'a RunTable, rows: &[&'a Row]) -> Option<Group<'a>> {
    let columns = table.columns.distinguishing.iter();
    // A seed only names a run, so no line leads from one to the next.
    let seed = Source::Parameter(results::SEED_PARAMETER.to_owned());
    let candidates = columns
        .filter(|it| it.is_setting() && it.source != seed)
        .filter_map(|column| {
            let (rows, texts): (Vec<&Row>, Vec<String>) = rows
                .iter()
                .filter_map(|row| Some((*row, column.value(&row.run)?)))
                .unzip();
            let numbers = numbers(&texts, table.parsers)?;
            let distinct: BTreeSet<_> = numbers.iter().map(|number| number.to_bits()).collect();
            let points = rows.into_iter().zip(numbers).zip(texts);
            let points: Vec<_> = points
                .map(|((row, at), tick)| Point { row, at, tick })
                .collect();
            (distinct.len() > 1).then_some((distinct.len(), column, points))
        });
    // Of equal candidates, `max_by_key` returns the last.
    let (_, column, mut points) = candidates.rev().max_by_key(|(distinct, ..)| *distinct)?;

    let numbers = || points.iter().map(|point| point.at);
    let smallest = numbers().fold(f64::INFINITY, f64::min);
    let largest = numbers().fold(0.0, f64::max);
    let is_logarithmic = smallest > 0.0 && largest / smallest >= LOGARITHMIC_RATIO;
    if is_logarithmic {
        for point in &mut points {
            point.at = point.at.ln();
        }
    }
    let axis = Axis::Number {
        column,
        is_logarithmic,
    };
    Some(Group::new(axis, points))
}

/// The values of texts that are all durations, or all numbers with the same unit, such as `%`.
fn numbers(texts: &[String], parsers: Parsers) -> Option<Vec<f64>> {
    let seconds = |text: &String| match text.strip_prefix('-') {
        _ if text == "0" => Some(0.0),
        Some(text) => Some(-(parsers.duration)(text)?.as_secs_f64()),
        None => Some((parsers.duration)(text.trim_start_matches('+'))?.as_secs_f64()),
    };
    let is_unit = |c: char| c.is_alphabetic() || "%/ ".contains(c);
    let first = texts.first()?;
    let unit = &first[first.trim_end_matches(is_unit).len()..];
    let with_unit = |text: &String| {
        let number = text.strip_suffix(unit)?;
        // Rust would also parse a commit hash such as `12e4567`.
        let is_decimal = number
            .chars()
            .all(|c| c.is_ascii_digit() || "+-.".contains(c));
        let number: f64 = number.parse().ok()?;
        (is_decimal && number.is_finite()).then_some(number)
    };

    let durations: Option<Vec<_>> = texts.iter().map(seconds).collect();
    durations.or_else(|| texts.iter().map(with_unit).collect())
}

/// `None` unless all runs were live, and started at different times.
fn by_start<'a>(rows: &[&'a Row]) -> Option<Group<'a>> {
    let point = |&row: &&'a Row| {
        let (unix_ms, tick) = row.run.start()?;
        let at = unix_ms as f64;
        Some(Point { row, at, tick })
    };
    let mut points: Vec<_> = rows.iter().map(point).collect::<Option<_>>()?;
    let times = || points.iter().map(|point| point.at);
    let span = times().reduce(f64::max)? - times().reduce(f64::min)?;

    for point in &mut points {
        let (date, time) = point.tick.split_at_checked(DATE_LENGTH)?;
        point.tick = if span < DAY_MS { time.trim() } else { date }.to_owned();
    }
    (span > 0.0).then(|| Group::new(Axis::Start, points))
}

fn in_order<'a>(table: &RunTable, rows: &[&'a Row]) -> Group<'a> {
    let columns = table.columns.shown.iter();
    let differs = |column: &&Column| {
        let values: BTreeSet<_> = rows.iter().map(|row| column.value(&row.run)).collect();
        column.source != Source::Started && (rows.len() == 1 || values.len() > 1)
    };
    let mut columns: Vec<_> = columns.filter(differs).collect();
    let scenarios: BTreeSet<_> = rows.iter().map(|row| &row.run.scenario).collect();
    if rows.len() > 1 && scenarios.len() == rows.len() {
        columns.retain(|column| column.source == Source::Scenario);
    }

    let point = |(index, &row): (usize, &&'a Row)| {
        let parts: Vec<_> = columns.iter().filter_map(|it| it.label(&row.run)).collect();
        Point {
            row,
            at: index as f64,
            tick: if parts.is_empty() {
                row.run.name.clone()
            } else {
                parts.join(" ")
            },
        }
    };
    Group::new(Axis::Order, rows.iter().enumerate().map(point).collect())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::compare::LoadComparison;

    fn parse(texts: &str) -> Option<Vec<f64>> {
        let parsers = Parsers {
            compare_load: |_, _| LoadComparison::Differences(Vec::new()),
            duration: |text| match text {
                "1m" => Some(Duration::from_mins(1)),
                "1h" => Some(Duration::from_hours(1)),
                _ => None,
            },
        };
        let texts: Vec<_> = texts.split(',').map(str::to_owned).collect();
        numbers(&texts, parsers)
    }

    #[test]
    fn numbers_need_a_common_unit() {
        assert_eq!(parse("4,0.5,-2"), Some(vec![4.0, 0.5, -2.0]));
        assert_eq!(parse("0,1h,-1m"), Some(vec![0.0, 3_600.0, -60.0]));
        assert_eq!(parse("5%,30%"), Some(vec![5.0, 30.0]));
        assert_eq!(parse("64 MiB,512 MiB"), Some(vec![64.0, 512.0]));
        for texts in [
            "512MB,1GB",
            "1m,5",
            "12e4567,1234567",
            "inf,1",
            "1.4.0,1.5.0",
            "a,b",
        ] {
            assert_eq!(parse(texts), None, "{texts}");
        }
    }
}
