//! One table of several runs, as HTML, Markdown, CSV, JUnit XML or plain text.
//!
//! The caller reduces each result to a [`Run`] and drops it, so memory does not grow with the size
//! of the results. [`RunTable::new`] then chooses the columns and finds the differences in load.

mod axis;
mod chart;
mod columns;
mod differences;
mod formats;
mod grid;
mod page;
mod plotted;
mod run;

use std::time::Duration;

use protocol::endpoint::Endpoint;
use results::{Decision, RunInfo};

use self::columns::Columns;
pub use self::run::Run;
use crate::compare::LoadComparison;

/// The functions that need the scenario parser, which this crate cannot use.
#[derive(Debug, Clone, Copy)]
pub struct Parsers {
    pub compare_load: fn(&RunInfo, &RunInfo) -> LoadComparison,
    pub duration: fn(&str) -> Option<Duration>,
}

/// What the caller has read from the scenario of a result.
#[derive(Debug, Clone, Default)]
pub struct ScenarioFacts {
    pub about: String,
    /// Descriptions of the steps of `--fault` and of the dashboard.
    pub added_steps: Vec<String>,
}

/// The runs in the given order, with the columns that distinguish them.
pub struct RunTable {
    rows: Vec<Row>,
    columns: Columns,
    /// The suite's verdict, if the runs are those of one suite.
    decision: Option<Decision>,
    parsers: Parsers,
}

struct Row {
    run: Run,
    /// Why the run's statistics cannot be compared with those of the other rows.
    notes: Vec<String>,
}

impl RunTable {
    pub fn new(runs: Vec<Run>, decision: Option<Decision>, parsers: Parsers) -> Self {
        let columns = Columns::of(&runs, decision.is_some());
        let differences = differences::in_load(&runs, parsers);
        let rows = runs.into_iter().zip(differences).map(|(run, differences)| {
            let mut notes = run.caveats();
            notes.extend(differences);
            Row { run, notes }
        });
        Self {
            rows: rows.collect(),
            columns,
            decision,
            parsers,
        }
    }

    fn runs(&self) -> impl Iterator<Item = &Run> {
        self.rows.iter().map(|row| &row.run)
    }

    fn has_notes(&self) -> bool {
        self.rows.iter().any(|row| !row.notes.is_empty())
    }

    /// Whether all response times are simulated, and so say nothing about a portal.
    fn is_virtual(&self) -> bool {
        let mut stored = self.runs().filter_map(|run| run.stored.as_ref()).peekable();
        stored.peek().is_some() && stored.all(|stored| stored.is_virtual)
    }

    /// The plural of the requests that the statistics describe.
    fn requests(&self) -> &'static str {
        let has = |endpoint| self.runs().any(|run| run.endpoint() == Some(endpoint));
        if has(Endpoint::CheckIn) && !has(Endpoint::Sync) {
            "check-ins"
        } else {
            "syncs"
        }
    }

    /// The sentences below the table.
    fn remarks(&self) -> Vec<String> {
        let requests = self.requests();
        let mut remarks = vec![format!(
            "{requests}/s and the response times cover the successful {requests} after the warm-up; \
             errors is the share that failed."
        )];
        if self.is_virtual() {
            remarks = vec![
                format!(
                    "{requests}/s counts the successful {requests} after the warm-up; errors is the share that failed."
                ),
                "The runs were in virtual time, so the times are simulated.".to_owned(),
            ];
        }
        if let Some(jobs) = self.runs().map(|run| run.jobs).max().filter(|it| *it > 1) {
            remarks.push(format!(
                "Up to {jobs} runs shared the machine, which can make their response times longer."
            ));
        }
        if !self.columns.common.is_empty() {
            remarks.push(format!("All runs have {}.", self.columns.common.join(", ")));
        }
        remarks.extend(differences::in_environment(self.runs()));
        remarks
    }
}
