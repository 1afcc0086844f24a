//! Chooses the columns that a person reads: what differs between the runs, what their expectations
//! measured, and the statistics of their requests. It leaves out the least telling ones until the
//! table fits its width.

use std::collections::BTreeSet;

use results::MeasuredValue;
use serde::Serialize;

use super::RunTable;
use super::run::Run;
use crate::compare::Statistic;
use crate::tables::or_dash;

/// The width of the table in a terminal, and about that of a page.
pub(super) const WIDTH_MAX: usize = 120;
const GAP: usize = 2;
/// A run's own measured values get at least this much room, if the runs have different ones.
const MIXED_WIDTH_MIN: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Name,
    Verdict,
    Number,
    Text,
}

/// The order in which columns are left out, from the first to those that always stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    SameInAllRuns,
    Statistic,
    Measured,
    MainStatistic,
    BeyondLimit,
    Required,
}

pub(super) struct GridColumn {
    pub(super) heading: String,
    pub(super) cells: Vec<String>,
    pub(super) role: Role,
    priority: Priority,
}

pub(super) struct Grid {
    pub(super) columns: Vec<GridColumn>,
    /// Whether measured values did not fit.
    pub(super) is_abridged: bool,
}

impl GridColumn {
    fn width(&self) -> usize {
        let texts = self.cells.iter().chain([&self.heading]);
        texts.map(|it| it.chars().count()).max().unwrap_or(0) + GAP
    }
}

impl Grid {
    pub(super) fn of(table: &RunTable) -> Self {
        let mut columns = names(table);
        columns.push(
            table.column("verdict", Role::Verdict, Priority::Required, |run| {
                Some(run.verdict.capitals().to_owned())
            }),
        );
        let first_measured = columns.len();
        let is_mixed = !table.has_common_expectations();
        if !is_mixed {
            columns.extend(
                table
                    .measured_values()
                    .into_iter()
                    .map(|it| measured(table, it)),
            );
        }
        columns.extend(statistics(table));

        let mut grid = Self {
            columns,
            is_abridged: false,
        };
        grid.fit(if is_mixed {
            WIDTH_MAX - MIXED_WIDTH_MIN
        } else {
            WIDTH_MAX
        });
        if is_mixed {
            let room = WIDTH_MAX
                .saturating_sub(grid.width() + GAP)
                .max(MIXED_WIDTH_MIN - GAP);
            let column = table.column("measured", Role::Text, Priority::Required, |run| {
                closest_to_limits(run, room)
            });
            grid.columns.insert(first_measured, column);
            grid.is_abridged = true;
        }
        grid
    }

    pub(super) fn width(&self) -> usize {
        self.columns.iter().map(GridColumn::width).sum::<usize>() - GAP
    }

    fn fit(&mut self, width: usize) {
        while self.width() > width {
            // Of equal ones, `min_by_key` returns the first, so the last column goes.
            let columns = self.columns.iter().enumerate().rev();
            let Some((index, column)) = columns
                .min_by_key(|(_, it)| it.priority)
                .filter(|(_, it)| it.priority < Priority::Required)
            else {
                return;
            };
            self.is_abridged |= !matches!(
                column.priority,
                Priority::Statistic | Priority::MainStatistic
            );
            self.columns.remove(index);
        }
    }

    /// The headings, followed by the rows.
    pub(super) fn rows(&self) -> Vec<Vec<String>> {
        let headings = self.columns.iter().map(|it| it.heading.clone()).collect();
        let row = |index: usize| {
            self.columns
                .iter()
                .map(|it| it.cells[index].clone())
                .collect()
        };
        let rows = (0..self.columns[0].cells.len()).map(row);
        std::iter::once(headings).chain(rows).collect()
    }
}

impl RunTable {
    fn column(
        &self,
        heading: &str,
        role: Role,
        priority: Priority,
        cell: impl Fn(&Run) -> Option<String>,
    ) -> GridColumn {
        GridColumn {
            heading: heading.to_owned(),
            cells: self.runs().map(|run| or_dash(cell(run))).collect(),
            role,
            priority,
        }
    }

    /// The first value with each key.
    pub(super) fn measured_values(&self) -> Vec<&MeasuredValue> {
        let mut keys = BTreeSet::new();
        let values = self.runs().flat_map(Run::measured);
        values.filter(|it| keys.insert(it.key())).collect()
    }

    /// Whether a column for each measured value would be mostly filled.
    fn has_common_expectations(&self) -> bool {
        let measuring = || self.runs().filter(|run| !run.measured().is_empty());
        let scenarios: BTreeSet<_> = measuring().map(|run| &run.scenario).collect();
        let keys = self.measured_values().len();
        scenarios.len() <= 1 || measuring().all(|run| run.measured().len() == keys)
    }
}

/// Parameters that only some scenarios have share one column.
fn names(table: &RunTable) -> Vec<GridColumn> {
    let (complete, sparse): (Vec<_>, Vec<_>) = table.columns.shown.iter().partition(|column| {
        !column.is_setting() || table.runs().all(|run| column.value(run).is_some())
    });
    let own_columns = if sparse.len() > 1 {
        complete
    } else {
        table.columns.shown.iter().collect()
    };

    let mut columns = Vec::new();
    for column in own_columns {
        columns.push(
            table.column(&column.heading, Role::Name, Priority::Required, |run| {
                column.value(run)
            }),
        );
    }
    if sparse.len() > 1 {
        columns.push(table.column("with", Role::Name, Priority::Required, |run| {
            let labels: Vec<_> = sparse.iter().filter_map(|it| it.label(run)).collect();
            (!labels.is_empty()).then(|| labels.join(" "))
        }));
    }
    columns
}

fn measured(table: &RunTable, first: &MeasuredValue) -> GridColumn {
    let key = first.key();
    let values = || table.runs().filter_map(|run| run.measured_as(&key));
    let priority = if values().any(|it| it.strain() > 1.0) {
        Priority::BeyondLimit
    } else if values().any(|it| it.strain() != first.strain() && it.shown() != first.shown()) {
        Priority::Measured
    } else {
        Priority::SameInAllRuns
    };
    table.column(&first.name, Role::Number, priority, |run| {
        run.measured_as(&key).map(MeasuredValue::shown)
    })
}

/// As many of a run's values as fit into `width`, first those with the least margin.
fn closest_to_limits(run: &Run, width: usize) -> Option<String> {
    let mut values: Vec<_> = run.measured().iter().collect();
    values.sort_by(|one, other| other.strain().total_cmp(&one.strain()));
    let mut texts = values
        .iter()
        .map(|it| format!("{} {}", it.name, it.shown()));
    let mut cell = texts.next()?;
    for text in texts {
        if cell.chars().count() + ", ".len() + text.chars().count() > width {
            break;
        }
        cell += &format!(", {text}");
    }
    Some(cell)
}

fn statistics(table: &RunTable) -> Vec<GridColumn> {
    let rate = format!("{}/s", table.requests());
    let mut statistics = vec![
        (Statistic::Throughput, rate.as_str(), Priority::Statistic),
        (Statistic::Errors, "errors", Priority::MainStatistic),
    ];
    if !table.is_virtual() {
        statistics.extend([
            (Statistic::P50, "p50", Priority::Statistic),
            (Statistic::P95, "p95", Priority::MainStatistic),
            (Statistic::P99, "p99", Priority::Statistic),
        ]);
    }
    statistics.retain(|(statistic, ..)| table.runs().any(|run| run.estimate(*statistic).is_some()));

    let column = |(statistic, heading, priority)| {
        table.column(heading, Role::Number, priority, |run| {
            let estimate = run.estimate(statistic)?;
            let is_injected = statistic == Statistic::Errors
                && estimate.value > 0.0
                && run.stored.as_ref()?.are_errors_injected;
            let origin = if is_injected { " injected" } else { "" };
            Some(format!("{}{origin}", estimate.quantity))
        })
    };
    statistics.into_iter().map(column).collect()
}
