//! The table as plain text, Markdown, CSV and JUnit XML.

use std::collections::BTreeMap;

use results::MeasuredValue;
use results::Verdict;

use super::columns::{Column, Source};
use super::grid::{Grid, Role, WIDTH_MAX};
use super::run::Run;
use super::{Row, RunTable};
use crate::compare::Statistic;
use crate::junit::{self, Cases};
use crate::{spreadsheet, text};

/// The statistics in the order of their columns, with their headings in CSV.
const STATISTICS: [(Statistic, &str); 5] = [
    (Statistic::Throughput, "syncs_per_second"),
    (Statistic::Errors, "error_share"),
    (Statistic::P50, "p50_us"),
    (Statistic::P95, "p95_us"),
    (Statistic::P99, "p99_us"),
];

impl RunTable {
    /// A line for each run that did not pass, and for each qualification of one that did.
    fn reasons(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for run in self.runs() {
            let reasons = match run.verdict {
                Verdict::Pass => run.qualifications().collect(),
                _ => vec![run.reason.as_str()],
            };
            let line = |reason| {
                format!(
                    "{} {}: {reason}",
                    run.verdict.capitals(),
                    self.columns.label(run)
                )
            };
            lines.extend(reasons.into_iter().map(line));
        }
        lines
    }

    /// The rows of `grid`, with a column for the notes if there are any.
    fn with_notes(&self, grid: &Grid) -> Vec<Vec<String>> {
        let mut rows = grid.rows();
        if self.has_notes() {
            let notes = self.rows.iter().map(|row| row.notes.join("; "));
            for (row, notes) in rows
                .iter_mut()
                .zip(["notes".to_owned()].into_iter().chain(notes))
            {
                row.push(notes);
            }
        }
        rows
    }

    pub(super) fn remarks_on(&self, grid: &Grid) -> Vec<String> {
        let mut remarks = self.remarks();
        if grid.is_abridged {
            remarks.push("`loadgen report --format csv` has all measured values.".to_owned());
        }
        remarks
    }

    pub(super) fn suite_verdict(&self) -> Option<(Verdict, &str)> {
        let decision = self.decision.as_ref()?;
        let verdict = decision.verdict().unwrap_or(Verdict::Aborted);
        Some((verdict, &decision.reason))
    }

    /// Aligned columns for a terminal. The last line of a suite is its verdict.
    pub fn lines(&self) -> Vec<String> {
        let grid = Grid::of(self);
        let is_number = |index: usize| {
            grid.columns
                .get(index)
                .is_some_and(|it| it.role == Role::Number)
        };
        let mut lines = crate::aligned(self.with_notes(&grid), is_number);
        let mut long_notes = Vec::new();
        if lines.iter().any(|line| line.chars().count() > WIDTH_MAX) {
            lines = crate::aligned(grid.rows(), is_number);
            for Row { run, notes } in self.rows.iter().filter(|row| !row.notes.is_empty()) {
                long_notes.push(format!(
                    "note on {}: {}",
                    self.columns.label(run),
                    notes.join("; ")
                ));
            }
        }

        lines.push(String::new());
        lines.extend(self.remarks_on(&grid));
        lines.extend(long_notes);
        lines.extend(self.reasons());
        if let Some((verdict, reason)) = self.suite_verdict() {
            lines.push(format!("{} {reason}", verdict.capitals()));
        }
        lines.iter().map(|line| text::one_line(line)).collect()
    }

    pub fn markdown(&self) -> String {
        let mut page = String::new();
        if let Some((verdict, reason)) = self.suite_verdict() {
            page += &format!("# {}: {}\n\n", verdict.capitals(), text::markdown(reason));
        }

        let grid = Grid::of(self);
        page += &text::markdown_table(&self.with_notes(&grid));

        page += &format!("\n{}\n", text::markdown(&self.remarks_on(&grid).join(" ")));
        let reasons: String = self
            .reasons()
            .iter()
            .map(|line| format!("- {}\n", text::markdown(line)))
            .collect();
        if !reasons.is_empty() {
            page += &format!("\n{reasons}");
        }
        page
    }

    /// The numbers are unformatted, and every row names its scenario, result and start.
    pub fn csv(&self) -> String {
        let columns = self
            .columns
            .with(&[Source::Scenario, Source::Result, Source::Started]);
        let (leading, trailing) = columns.split_at(self.columns.distinguishing.len());

        let heading = |column: &Column| column.heading.clone();
        let mut headings: Vec<_> = leading.iter().map(heading).collect();
        headings.push("verdict".to_owned());
        headings.extend(STATISTICS.map(|(_, heading)| heading.to_owned()));
        headings.extend(["notes", "reason"].map(str::to_owned));
        headings.extend(trailing.iter().map(heading));
        let keys: Vec<_> = self.measured_values().iter().map(|it| it.key()).collect();
        headings.extend(keys.iter().map(|key| format!("{}{key}", junit::MEASURED)));

        let mut records = vec![headings];
        for Row { run, notes } in &self.rows {
            let value = |column: &Column| column.value(run).unwrap_or_default();
            let number = |(statistic, _)| {
                run.estimate(statistic)
                    .map(|it| it.quantity.stored())
                    .unwrap_or_default()
            };
            let mut cells: Vec<_> = leading.iter().map(value).collect();
            cells.push(run.verdict.to_string());
            cells.extend(STATISTICS.map(number));
            cells.extend([notes.join("; "), run.reason.clone()]);
            cells.extend(trailing.iter().map(value));
            let measured = |key: &String| {
                run.measured_as(key)
                    .map(MeasuredValue::stored)
                    .unwrap_or_default()
            };
            cells.extend(keys.iter().map(measured));
            records.push(cells);
        }
        spreadsheet::write(&records)
    }

    /// A test suite for each run. One without a result has only its verdict, as an error.
    pub fn junit(&self) -> String {
        let names: Vec<_> = self.runs().map(|run| self.class_name(run)).collect();
        let mut counts = BTreeMap::<&str, usize>::new();
        for name in &names {
            *counts.entry(name).or_default() += 1;
        }

        let suites = self.runs().zip(&names).map(|(run, name)| {
            // Some CI systems drop tests with a duplicate name.
            let name = match counts[name.as_str()] {
                1 => name.clone(),
                _ => format!("{name} {}", run.name),
            };
            let mut cases = match &run.stored {
                Some(stored) => stored.cases.with_verdict(run.verdict, &run.reason),
                None => Cases::without_result(&run.reason),
            };
            if run.is_earlier {
                cases
                    .properties
                    .insert("attempt".to_owned(), "earlier".to_owned());
            }
            (name, cases)
        });
        junit::render("loadgen", suites)
    }

    /// It has all parameters, so that it does not depend on the other runs of a suite.
    fn class_name(&self, run: &Run) -> String {
        let mut parts = vec![run.scenario.clone()];
        for (name, value) in &run.parameters {
            parts.push(format!("{name}={value}"));
        }
        let columns = self.columns.distinguishing.iter();
        let tags = columns.filter(|column| matches!(column.source, Source::Tag(_)));
        parts.extend(tags.filter_map(|column| column.label(run)));
        parts.join(" ")
    }
}
