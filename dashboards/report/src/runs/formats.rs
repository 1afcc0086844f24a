//! The table as plain text, Markdown, CSV and JUnit XML.

use std::collections::BTreeMap;

use results::{Quantity, Verdict};

use super::columns::{Column, Source};
use super::run::Run;
use super::{Row, RunTable};
use crate::compare::Statistic;
use crate::junit::{self, Cases};
use crate::tables::or_dash;
use crate::{spreadsheet, text};

/// The statistics in the order of their columns, with their headings in CSV.
const STATISTICS: [(Statistic, &str); 5] = [
    (Statistic::Throughput, "syncs_per_second"),
    (Statistic::Errors, "error_share"),
    (Statistic::P50, "p50_us"),
    (Statistic::P95, "p95_us"),
    (Statistic::P99, "p99_us"),
];

/// The cells of the statistics, formatted as by `compare`.
pub(super) fn statistics(run: &Run) -> [String; STATISTICS.len()] {
    STATISTICS.map(|(statistic, _)| or_dash(run.estimate(statistic).map(|it| it.quantity)))
}

impl RunTable {
    pub(super) fn statistic_headings(&self) -> [String; STATISTICS.len()] {
        STATISTICS.map(|(statistic, _)| match statistic {
            Statistic::Throughput => format!("{}/s", self.requests()),
            _ => statistic.name().to_owned(),
        })
    }

    /// The headings, followed by the rows.
    fn grid(&self) -> Vec<Vec<String>> {
        let columns = &self.columns.distinguishing;
        let has_notes = self.has_notes();

        let mut headings: Vec<_> = columns.iter().map(|it| it.heading.clone()).collect();
        headings.push("verdict".to_owned());
        headings.extend(self.statistic_headings());
        headings.extend(has_notes.then(|| "notes".to_owned()));

        let mut grid = vec![headings];
        for Row { run, notes } in &self.rows {
            let mut cells: Vec<_> = columns.iter().map(|it| or_dash(it.value(run))).collect();
            cells.push(run.verdict.capitals().to_owned());
            cells.extend(statistics(run));
            cells.extend(has_notes.then(|| notes.join("; ")));
            grid.push(cells);
        }
        grid
    }

    /// A line for each run that did not pass.
    fn reasons(&self) -> impl Iterator<Item = String> {
        let runs = self.runs().filter(|run| run.verdict != Verdict::Pass);
        runs.map(|run| {
            let label = self.columns.label(run);
            format!("{} {label}: {}", run.verdict.capitals(), run.reason)
        })
    }

    pub(super) fn suite_verdict(&self) -> Option<(Verdict, &str)> {
        let decision = self.decision.as_ref()?;
        let verdict = decision.verdict().unwrap_or(Verdict::Aborted);
        Some((verdict, &decision.reason))
    }

    /// Aligned columns for a terminal. The last line of a suite is its verdict.
    pub fn lines(&self) -> Vec<String> {
        let first_number = self.columns.distinguishing.len() + 1;
        let numbers = first_number..first_number + STATISTICS.len();

        let mut lines = crate::aligned(self.grid(), |column| numbers.contains(&column));

        lines.push(String::new());
        lines.extend(self.remarks());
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

        for (index, row) in self.grid().iter().enumerate() {
            let cells: Vec<_> = row.iter().map(|cell| text::markdown(cell)).collect();
            page += &format!("| {} |\n", cells.join(" | "));
            if index == 0 {
                page += &format!("|{}\n", "---|".repeat(cells.len()));
            }
        }

        page += &format!("\n{}\n", text::markdown(&self.remarks().join(" ")));
        let reasons: String = self
            .reasons()
            .map(|line| format!("- {}\n", text::markdown(&line)))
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

        let mut records = vec![headings];
        for Row { run, notes } in &self.rows {
            let value = |column: &Column| column.value(run).unwrap_or_default();
            let number = |(statistic, _)| match run.estimate(statistic) {
                Some(estimate) => match estimate.quantity {
                    Quantity::Micros(time) => time.0.to_string(),
                    _ => estimate.value.to_string(),
                },
                None => String::new(),
            };
            let mut cells: Vec<_> = leading.iter().map(value).collect();
            cells.push(run.verdict.to_string());
            cells.extend(STATISTICS.map(number));
            cells.extend([notes.join("; "), run.reason.clone()]);
            cells.extend(trailing.iter().map(value));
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
            let cases = match &run.stored {
                Some(stored) => stored.cases.with_verdict(run.verdict, &run.reason),
                None => Cases::without_result(&run.reason),
            };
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
