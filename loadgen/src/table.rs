//! Reads several results, one at a time, into one table.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use agent_drive::files::{Durability, replace};
use agent_drive::secrets::{add_own_path, scrub};
use fleet_cli::Usage;
use fleet_cli::reports::{HTML, JUNIT};
use report::runs::ScenarioFacts;
use report::runs::{Parsers, Run, RunTable};
use results::{Exit, SUITE_FILE, Suite, SuiteRun, Verdict};
use scenario::Scenario;

use crate::compare::compare_load;
use crate::result_file::{self, suite_directory};

/// The permissions of the reports, before the umask applies.
const FILE_MODE: u32 = 0o666;
const PARSERS: Parsers = Parsers {
    compare_load,
    duration: |text| scenario::read_duration(text).ok(),
};

/// The path of the one result that the arguments name, unless they ask for a table.
pub(crate) fn single_result(paths: &[PathBuf]) -> Option<&Path> {
    match paths {
        [path] if suite_directory(path).is_none() => Some(path),
        _ => None,
    }
}

/// Reads the results and suites of a command line. Links are relative to the working directory.
pub(crate) fn read(paths: &[PathBuf]) -> Result<RunTable, Usage> {
    check_arguments(paths)?;
    let mut reader = Reader::default();
    let mut decision = None;
    for path in paths {
        let Some(directory) = suite_directory(path) else {
            reader.add_result(path);
            continue;
        };
        match result_file::read_suite(directory) {
            Ok(suite) => {
                let suite = reader.add_suite(directory, directory, suite);
                decision = (paths.len() == 1).then(|| suite.decision());
            }
            Err(Usage(error)) => reader.errors.push(error),
        }
    }

    if reader.errors.is_empty() {
        return Ok(RunTable::new(reader.runs, decision, PARSERS));
    }
    reader.errors.push(
        "no table was made, because it would be incomplete; name only results that can be read, \
         each once"
            .to_owned(),
    );
    Err(Usage(reader.errors.join("\n")))
}

/// Rejects `out/*` in a suite's directory, which also matches its reports and the runs of earlier
/// suites.
fn check_arguments(paths: &[PathBuf]) -> Result<(), Usage> {
    for list in paths.iter().filter(|path| path.ends_with(SUITE_FILE)) {
        let is_sibling = |path: &PathBuf| path != list && path.parent() == list.parent();
        if let Some(directory) = suite_directory(list)
            && paths.iter().any(is_sibling)
        {
            return Err(Usage(format!(
                "{}: this is a suite's directory; name the directory itself instead of its files",
                Path::new(".").join(directory).display()
            )));
        }
    }
    Ok(())
}

/// The runs of a suite that have been read, by their directory.
pub(crate) type KnownRuns = BTreeMap<String, Run>;

/// Writes `report.html` and `junit.xml` of the suite in `directory`, and returns the page's path.
/// It reads the results that are not `known`, and adds them.
///
/// # Errors
/// If a file cannot be written, or a listed result cannot be read. In the second case, both files
/// are written and show that run as aborted.
pub(crate) fn write_suite_reports(
    directory: &Path,
    suite: &Suite,
    known: &mut KnownRuns,
) -> io::Result<PathBuf> {
    let mut reader = Reader {
        known: Some(known),
        ..Reader::default()
    };
    let suite = reader.add_suite(directory, Path::new(""), suite.clone());
    let table = RunTable::new(reader.runs, Some(suite.decision()), PARSERS);

    let write = |name: &str, text: String| {
        let file = directory.join(name);
        add_own_path(&file);
        let text = scrub(&text);
        match replace(&file, FILE_MODE, text.as_bytes(), Durability::ProgramEnd) {
            Ok(()) => Ok(file),
            Err(error) => Err(io::Error::new(error.kind(), format!("{name}: {error}"))),
        }
    };
    write(JUNIT, table.junit())?;
    let page = write(HTML, table.html())?;
    match reader.errors.into_iter().next() {
        None => Ok(page),
        Some(error) => Err(io::Error::other(error)),
    }
}

#[derive(Default)]
struct Reader<'a> {
    known: Option<&'a mut KnownRuns>,
    runs: Vec<Run>,
    errors: Vec<String>,
    /// The name under which each file was read, by its canonical path.
    files: BTreeMap<PathBuf, PathBuf>,
}

impl Reader<'_> {
    fn add_result(&mut self, path: &Path) {
        match self.read_run(path, path) {
            Ok(run) => self.runs.push(run),
            Err(Usage(error)) => self.errors.push(error),
        }
    }

    /// The table calls the suite's directory `shown`. In the returned suite, a run whose result is
    /// unreadable has not passed.
    fn add_suite(&mut self, directory: &Path, shown: &Path, mut suite: Suite) -> Suite {
        for listed in &mut suite.runs {
            let name = shown.join(listed.directory.clone().unwrap_or_else(|| listed.label()));
            let result = self.read_listed(directory, &name, listed);
            let result = result.unwrap_or_else(|Usage(error)| {
                listed.exit = Exit::worst([listed.exit, Exit::Preflight]);
                listed.reason = format!("cannot read the result: {error}");
                self.errors.push(error);
                None
            });
            let name = name.display().to_string();
            self.runs.push(Run::of_suite(name, listed, result));
        }
        suite
    }

    fn read_listed(
        &mut self,
        directory: &Path,
        shown: &Path,
        listed: &SuiteRun,
    ) -> Result<Option<Run>, Usage> {
        let list_error = |problem: &str| {
            let file = directory.join(SUITE_FILE);
            Usage(format!("{}: {}: {problem}", file.display(), listed.label()))
        };
        match &listed.directory {
            None if listed.exit == Exit::Passed => Err(list_error("it passed, but has no result")),
            None => Ok(None),
            Some(name) if Path::new(name).file_name() != Some(OsStr::new(name)) => {
                Err(list_error("its directory is not inside the suite's"))
            }
            Some(name) => {
                if let Some(run) = self.known.as_ref().and_then(|known| known.get(name)) {
                    return Ok(Some(run.clone()));
                }
                let run = self.read_run(&directory.join(name), shown)?;
                if listed.exit == Exit::Passed && run.verdict() != Verdict::Pass {
                    return Err(list_error(
                        "it passed, but another run has replaced its result",
                    ));
                }
                if let Some(known) = &mut self.known {
                    known.insert(name.clone(), run.clone());
                }
                Ok(Some(run))
            }
        }
    }

    fn read_run(&mut self, path: &Path, shown: &Path) -> Result<Run, Usage> {
        let file = result_file::file_of(path);
        // A pipe has no canonical path.
        if let Ok(canonical) = file.canonicalize()
            && let Some(earlier) = self.files.insert(canonical, path.to_owned())
        {
            return Err(Usage(format!(
                "{}: this is the same result as {}",
                path.display(),
                earlier.display()
            )));
        }

        let result = result_file::read(path)?;
        if let Some(shard) = &result.shard {
            return Err(Usage(format!(
                "{}: this is only shard {} of a run; first join the shards with `loadgen merge`",
                path.display(),
                shard.id
            )));
        }

        // The table notes a scenario that this version cannot read, if its text differs.
        let facts = Scenario::of_run(&result.run).map(|it| ScenarioFacts {
            added_steps: it.added_step_texts(),
            about: it.about,
        });
        let name = shown.display().to_string();
        let mut run = Run::of_result(name, &result, facts.unwrap_or_default());

        let is_run_directory = file.ends_with(fleet_cli::run::RESULT);
        if is_run_directory && file.with_file_name(HTML).is_file() {
            let report = if path.is_dir() {
                shown.join(HTML)
            } else {
                shown.with_file_name(HTML)
            };
            // A leading `//` would name a host.
            let report: PathBuf = report.components().collect();
            add_own_path(&report);
            run.link = report.to_str().map(str::to_owned);
        }
        Ok(run)
    }
}
