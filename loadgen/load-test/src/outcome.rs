//! The verdict, the findings and the reports of a finished run.

use std::fmt;
use std::path::{Path, PathBuf};

use agent_drive::secrets::scrub;
use fleet_cli::output::one_line;
use fleet_cli::reports::Format;
use fleet_cli::run::{SavedResult, create_result_directory, result_json, summary_lines};
use protocol::label::Label as _;
use results::{Decision, Exit, RunResult};

use crate::statistics::{Expectation, Requests};
use crate::{Error, ErrorKind};

/// The result of a finished run. `Display` gives the summary that `loadgen run` prints, which ends
/// with the verdict.
#[must_use = "a run that fails is no error; call `assert_passed`, or read the verdict"]
pub struct Outcome {
    result: Box<RunResult>,
    decision: Decision,
}

/// The verdict of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// All expectations were met.
    Pass,
    /// An expectation failed, or an invariant was violated.
    Fail,
    /// There was no data to evaluate, or a part of the scenario was skipped.
    NoData,
    /// The generator could not keep up, so the portal was not evaluated.
    Overloaded,
    /// The run was interrupted, or the portal never responded.
    Aborted,
}

/// A format of [`Outcome::report`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReportFormat {
    /// One page with charts.
    Html,
    /// JUnit XML, with a test case for each expectation.
    Junit,
    /// A summary for a pull request.
    Markdown,
    /// The time series.
    Csv,
}

/// An incident, or a trend in the portal's response times. It does not affect the verdict.
#[derive(Debug, Clone)]
pub struct Finding {
    kind: &'static str,
    text: String,
}

impl Finding {
    /// The pattern, as `result.json` names it.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// assert!(outcome.findings().all(|finding| finding.kind() != "saturation"));
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn kind(&self) -> &str {
        self.kind
    }

    /// What was measured.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// outcome.findings().for_each(|finding| println!("{}", finding.text()));
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl Outcome {
    pub(crate) fn new(result: RunResult, decision: Decision) -> Self {
        Self {
            result: Box::new(result),
            decision,
        }
    }

    /// The verdict.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// assert_eq!(outcome.verdict(), load_test::Verdict::Pass);
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn verdict(&self) -> Verdict {
        match self.decision.exit {
            Exit::Passed => Verdict::Pass,
            Exit::Failed | Exit::Broken => Verdict::Fail,
            Exit::NoData => Verdict::NoData,
            Exit::Overloaded => Verdict::Overloaded,
            Exit::Usage | Exit::Preflight | Exit::Interrupted => Verdict::Aborted,
        }
    }

    /// The reason for the verdict, in one line.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// assert!(outcome.reason().starts_with("10 expectations passed"));
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn reason(&self) -> String {
        one_line(&scrub(&self.decision.reason))
    }

    /// Panics with the summary unless the verdict is [`Verdict::Pass`].
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// outcome.assert_passed();
    /// # Ok::<(), load_test::Error>(())
    /// ```
    #[track_caller]
    pub fn assert_passed(&self) {
        assert!(
            self.verdict() == Verdict::Pass,
            "the load test did not pass:\n{self}"
        );
    }

    /// The patterns in the portal's response times. A simulation has none.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// assert_eq!(outcome.findings().count(), 0);
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        self.result.details.findings.iter().map(|finding| Finding {
            kind: finding.kind.label(),
            text: one_line(&scrub(&finding.text)),
        })
    }

    /// The requests to `enroll`, `sync`, `manifest`, `events`, `rotate-key` or `check-in` in the
    /// whole run, including the warm-up. `None` if there were none.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// let syncs = outcome.requests("sync").unwrap();
    /// assert!(syncs.p99.unwrap().as_millis() < 250);
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn requests(&self, endpoint: &str) -> Option<Requests> {
        let rows = results::requests::whole_run(&self.result);
        rows.iter()
            .find(|row| row.endpoint.label() == endpoint)
            .map(Requests::new)
    }

    /// The result of each expectation, in the order of the scenario.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// assert!(outcome.expectations().all(|it| it.verdict == load_test::Verdict::Pass));
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn expectations(&self) -> impl Iterator<Item = Expectation> {
        self.result
            .expectations
            .iter()
            .map(|evaluation| Expectation::new(evaluation, self.verdict()))
    }

    /// The text of `result.json`, which has every number of the run.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// let result: serde_json::Value = serde_json::from_str(&outcome.to_json()).unwrap();
    /// assert_eq!(result["fleet"]["enrolled"], 10);
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn to_json(&self) -> String {
        result_json(&self.result)
    }

    /// Renders a report.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// assert!(outcome.report(load_test::ReportFormat::Markdown).contains("PASS"));
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn report(&self, format: ReportFormat) -> String {
        let format = match format {
            ReportFormat::Html => Format::Html,
            ReportFormat::Junit => Format::Junit,
            ReportFormat::Markdown => Format::Markdown,
            ReportFormat::Csv => Format::Csv,
        };
        format.render(&self.result)
    }

    /// Writes the files of `loadgen run --out` into a directory, which it creates. Returns the path
    /// of `result.json`, which `loadgen view` and `loadgen compare` read. The files of an earlier
    /// run are renamed.
    ///
    /// ```
    /// # let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// # let directory = tempfile::tempdir().unwrap();
    /// let result = outcome.save(&directory)?;
    /// assert!(result.with_file_name("report.html").exists());
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn save(&self, directory: impl AsRef<Path>) -> Result<PathBuf, Error> {
        create_result_directory(Some(directory.as_ref().to_owned()), "")
            .and_then(|directory| SavedResult::save(&self.result, &directory).file())
            .map_err(|message| Error::new(ErrorKind::Output, &message))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let notes = self.result.notes.iter().map(|note| format!("note: {note}"));
        let lines = summary_lines(&self.result)
            .into_iter()
            .chain(notes)
            .chain(fleet_cli::findings::with_incidents(&self.result.details))
            .chain(self.decision.line());
        for line in lines {
            writeln!(formatter, "{}", one_line(&scrub(&line)))?;
        }
        Ok(())
    }
}

impl fmt::Debug for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Outcome")
            .field("verdict", &self.verdict())
            .field("reason", &self.reason())
            .finish_non_exhaustive()
    }
}
