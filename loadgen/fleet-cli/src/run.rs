//! Runs a scenario, and produces a verdict, a result file and an exit code.
//!
//! During the run, the binary's dashboard shows the progress if it has one. Otherwise a line goes
//! to stderr every five seconds. The verdict is the last line on stdout. Ctrl-C or a hangup stops
//! the run gracefully, and a second Ctrl-C immediately; all of these leave a report. Before the run
//! has started there is nothing to report, so a signal ends the process at once.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use agent_drive::files::{Durability, replace};
use agent_drive::secrets::add_own_path;
use fleet::live::run::Run;
use fleet::plan::NotStarted;
use fleet::plan::credentials::TokenCommand;
use fleet::setup::options::{ExternalOptions, Options};
use fleet::usage::check_thread_capacity;
use fleet::worker::Program;
use results::capacity::Capacity;
use results::run::{Panic, REQUESTS_FILE, RequestFile, Step, StepStatus};
use results::{Decision, Exit, Micros, RunInfo, RunResult, summary};
use scenario::Scenario;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use verdict::Ending;

pub use crate::interrupts::{Interrupts, SignalEffect, raise_interrupt};
use crate::mode::Mode;
use crate::mode::Preparer;
use crate::options::fleet_options;
use crate::options::live::LiveArgs;
use crate::output::{
    self, print_diagnostic, print_line, print_wrapped_diagnostic, print_wrapped_line,
};
pub use crate::preparation::{prepare, unless_interrupted};
use crate::read::load_for_live_run;
use crate::reports::{self, Junit};
use crate::result_directory::{self, DirectoryError, set_result_aside};
pub use crate::result_directory::{previous_suite, set_suite_aside};
use crate::result_redaction::without_credentials;
use crate::summary::print_summary;
use crate::{Usage, findings};

/// The default parent directory for results.
pub const RESULTS: &str = "loadgen-results";
/// The result file, from which all reports are generated.
pub const RESULT: &str = "result.json";
/// The name to which a previous run's result file is moved.
pub const PREVIOUS_RESULT: &str = "result-before.json";
/// How many of the first executions of a repeated step are printed.
const REPETITIONS_SHOWN: usize = 3;

/// The settings that differ between the binaries that run scenarios.
#[derive(Debug)]
pub struct Frontend<S> {
    /// The binary's name and version.
    pub version: (&'static str, &'static str),
    /// The commit that the binary was built from, if known.
    pub commit: Option<&'static str>,
    /// How to start the binary as a worker process.
    pub program: Program,
    /// Whether to write the result to a new directory if `--out` is not given.
    pub keeps_results: bool,
    /// Starts a dashboard for a run with this result directory. If it returns `None`, progress
    /// lines are printed instead.
    pub show: S,
}

/// Loads a scenario, runs it with simulated agents, and prints its verdict.
///
/// # Errors
/// If the options or the scenario are invalid.
pub fn load_and_run<S>(mode: Mode, options: LiveArgs, frontend: Frontend<S>) -> Result<Exit, Usage>
where
    S: FnOnce(&Run, &Path) -> Option<JoinHandle<()>>,
{
    let scenario = load_for_live_run(&options)?.scenario;
    let preparer = Box::new(fleet::live::run::prepare_run);
    let save_more = |_: &_, _: &_| Vec::new();
    run_loaded(scenario, preparer, mode, options, frontend, save_more)
}

/// Like [`load_and_run`], for a scenario that the caller has loaded. `save_more` can write
/// further files into the result directory, and returns the lines that describe them.
pub fn run_loaded<S>(
    scenario: Scenario,
    preparer: Preparer,
    mode: Mode,
    options: LiveArgs,
    frontend: Frontend<S>,
    save_more: impl FnOnce(&RunInfo, &Path) -> Vec<String>,
) -> Result<Exit, Usage>
where
    S: FnOnce(&Run, &Path) -> Option<JoinHandle<()>>,
{
    let json = options.output.json;
    let listener = match create_listener() {
        Ok(listener) => listener,
        Err(problem) => return Ok(not_started(vec![problem], json)),
    };

    let run = LiveRun {
        scenario,
        preparer,
        mode,
        options,
    };
    let save = |result: &RunResult, out: &Path| {
        let mut saved = SavedResult::save(result, out);
        saved.further_lines = save_more(&result.run, out);
        saved
    };
    match run.perform(frontend, listener, save) {
        Ok(run) => Ok(conclude_run(&run.result, run.saved, run.decision, json)),
        Err(NoResult::Interrupted) => Ok(interrupted_before_start(json)),
        Err(NoResult::NotStarted(NotStarted::Usage(errors))) => Err(Usage(errors.join("\n"))),
        Err(NoResult::NotStarted(NotStarted::Preflight(problems))) => {
            Ok(not_started(problems, json))
        }
    }
}

/// A live run that has not been prepared yet.
pub struct LiveRun {
    pub scenario: Scenario,
    pub preparer: Preparer,
    pub mode: Mode,
    pub options: LiveArgs,
}

/// A live run whose verdict has not been printed yet.
#[derive(Debug)]
pub struct FinishedRun {
    pub result: RunResult,
    pub decision: Decision,
    /// `None` if the run has no result directory.
    pub saved: Option<SavedResult>,
}

/// Why a live run has no result.
#[derive(Debug)]
pub enum NoResult {
    NotStarted(NotStarted),
    /// A signal arrived during the preparation. That is still running, so the process must exit.
    Interrupted,
}

impl LiveRun {
    /// Prepares the run, shows its progress, and has `save` write its result.
    pub fn perform<S>(
        mut self,
        frontend: Frontend<S>,
        listener: (Interrupts, Runtime),
        save: impl FnOnce(&RunResult, &Path) -> SavedResult,
    ) -> Result<FinishedRun, NoResult>
    where
        S: FnOnce(&Run, &Path) -> Option<JoinHandle<()>>,
    {
        let writes_requests = self.options.output.requests;
        let destination = match (self.options.output.out.take(), frontend.keeps_results) {
            (Some(out), _) => Destination::Explicit(out),
            (None, true) => Destination::Generated,
            (None, false) if writes_requests => {
                let reason = "--requests: this run has no result directory; add --out DIR";
                let usage = NotStarted::Usage(vec![reason.to_owned()]);
                return Err(NoResult::NotStarted(usage));
            }
            (None, false) => Destination::Discard,
        };
        let mode = self.mode;
        let token_command = TokenCommand::default();
        let base = fleet_options(frontend.version, frontend.commit, frontend.program);
        let (fleet_options, external) = self
            .options
            .into_options(base, token_command.clone())
            .map_err(NoResult::NotStarted)?;

        let clusters = external.clusters.clone();
        let label = output::diagnostic_label();
        let starting = move || {
            output::set_diagnostic_label(label);
            start(
                self.preparer,
                mode,
                self.scenario,
                fleet_options,
                &external,
                destination,
                writes_requests,
            )
        };
        let prepared = prepare(listener, &token_command, starting);
        if !matches!(prepared, Some((Ok(_), _)))
            && let Some(note) = clusters.remainder_note()
        {
            print_diagnostic(&note);
        }
        let (started, (mut interrupts, runtime)) = prepared.ok_or(NoResult::Interrupted)?;
        let (run, out) = started.map_err(NoResult::NotStarted)?;

        let screen = out.as_deref().and_then(|out| (frontend.show)(&run, out));
        runtime.block_on(observe(mode, &run, &mut interrupts));
        let (result, decision) = run.wait_for_result();

        // Save before joining the dashboard thread, which a stalled terminal may block forever.
        let saved = out.as_deref().map(|out| SavedResult {
            was_quit: result.interrupted && screen.is_some() && !interrupts.has_ended_run(),
            ..save(&result, out)
        });
        if let Some(screen) = screen {
            // A panic in the dashboard has already been printed.
            let _ = screen.join();
        }
        Ok(FinishedRun {
            result,
            decision,
            saved,
        })
    }
}

/// Prints a run's summary and verdict, or with `json` one object.
pub fn conclude_run(
    result: &RunResult,
    saved: Option<SavedResult>,
    decision: Decision,
    json: bool,
) -> Exit {
    if !json {
        return print_summary(result, saved, decision);
    }
    let (output, exit) = summary_json(result, saved, decision);
    print_line(&output.to_string());
    exit
}

/// Prints the notes and the findings to stderr, and returns the object for `--json`.
pub fn summary_json(
    result: &RunResult,
    saved: Option<SavedResult>,
    decision: Decision,
) -> (Value, Exit) {
    let file = saved
        .as_ref()
        .and_then(SavedResult::path)
        .map(Path::to_owned);
    let decision = print_notes_and_paths(result, saved, decision);
    let mut output = decision_json(&decision, file.as_deref());
    if let Some(capacity) = &result.capacity {
        output["capacity"] = json!(capacity);
    }
    if !result.details.findings.is_empty() {
        output["findings"] = json!(result.details.findings);
    }
    for line in findings::with_incidents(&result.details) {
        print_diagnostic(&line);
    }
    (output, decision.exit)
}

/// Where a run's result is written.
enum Destination {
    /// The directory given by `--out`.
    Explicit(PathBuf),
    /// A new directory under [`RESULTS`].
    Generated,
    Discard,
}

/// Creates the signal listener and the runtime that observe a run.
///
/// # Errors
/// If the system lacks the resources, such as threads.
pub fn create_listener() -> Result<(Interrupts, Runtime), String> {
    let listener = check_thread_capacity(1)
        .and_then(|()| Builder::new_current_thread().enable_all().build())
        .and_then(|runtime| Ok((Interrupts::listen(&runtime)?, runtime)));
    listener.map_err(|error| format!("cannot start the progress display: {error}"))
}

/// Starts the run after its preflight checks have passed and its result directory exists.
fn start(
    preparer: Preparer,
    mode: Mode,
    scenario: Scenario,
    options: Options,
    external: &ExternalOptions,
    destination: Destination,
    writes_requests: bool,
) -> Result<(Run, Option<PathBuf>), NotStarted> {
    let preflight_error = |error: DirectoryError| NotStarted::Preflight(vec![error.to_string()]);
    let name = scenario.name.clone();
    match &destination {
        Destination::Explicit(out) => {
            result_directory::check(out).map_err(preflight_error)?;
            set_result_aside(out);
        }
        Destination::Generated => {
            result_directory::check(Path::new(RESULTS)).map_err(preflight_error)?;
        }
        Destination::Discard => {}
    }
    let mut prepared = mode.prepare(preparer, scenario, options, external)?;
    let out = match destination {
        Destination::Explicit(out) => {
            Some(result_directory::create(Some(out), &name).map_err(preflight_error)?)
        }
        Destination::Generated => {
            Some(result_directory::create(None, &name).map_err(preflight_error)?)
        }
        Destination::Discard => None,
    };
    if writes_requests && let Some(out) = &out {
        prepared.write_requests_into(out);
    }
    Ok((prepared.start()?, out))
}

/// Creates a writable result directory: `out`, or by default one that no earlier run has used.
pub fn create_result_directory(out: Option<PathBuf>, name: &str) -> Result<PathBuf, String> {
    result_directory::create(out, name).map_err(|error| error.to_string())
}

/// Checks that the result directory can be used, before anything is started. It does not create and
/// remove the directory, because a concurrent run may be about to use it.
pub fn check_result_directory(directory: &Path) -> Result<(), String> {
    result_directory::check(directory).map_err(|error| error.to_string())
}

/// Prints the failed preflight checks and the verdict.
pub fn not_started(problems: Vec<String>, json: bool) -> Exit {
    for line in &problems {
        print_diagnostic(line);
    }
    finish_without_result(Ending::NotStarted(&problems), json)
}

/// Prints the verdict of a run that was interrupted before it had a result.
pub fn interrupted(reason: &str, json: bool) -> Exit {
    finish_without_result(Ending::Interrupted(reason), json)
}

/// Prints the verdict of a run that was interrupted while it was being prepared.
pub fn interrupted_before_start(json: bool) -> Exit {
    interrupted("interrupted before the run started", json)
}

/// Prints the verdict of a check whose outcomes a panic has made unreliable.
pub fn panicked(panics: &[Panic], json: bool) -> Exit {
    finish_without_result(Ending::GeneratorPanicked(panics), json)
}

/// Prints the verdict of a run that has no result.
fn finish_without_result(ending: Ending<'_>, json: bool) -> Exit {
    let decision = ending.decide();
    if json {
        print_line(&decision_json(&decision, None).to_string());
    } else {
        print_verdict(&decision);
    }
    decision.exit
}

/// The verdict as JSON, with the path of the result file if there is one.
pub fn decision_json(decision: &Decision, result: Option<&Path>) -> Value {
    json!({
        "verdict": decision.verdict(),
        "exit_code": decision.exit.code(),
        "reason": decision.reason,
        "result": result,
    })
}

/// Prints progress unless a dashboard shows it, and forwards signals, until the run ends.
async fn observe(mode: Mode, run: &Run, interrupts: &mut Interrupts) {
    let mut snapshots = run.snapshots();
    let interrupt = run.interrupt();
    let mut next_line = mode.line_interval();
    let mut printed_steps = BTreeSet::new();
    let mut is_overloaded = false;
    loop {
        tokio::select! {
            biased;
            () = interrupts.forward(&interrupt) => {}
            changed = snapshots.changed() => {
                if changed.is_err() {
                    return;
                }
                // A blocked stderr must not keep the run from publishing its next snapshot.
                let snapshot = snapshots.borrow_and_update().clone();
                print_steps(&snapshot.timeline, &mut printed_steps);
                if snapshot.at >= next_line {
                    let period = run.take_progress_period();
                    output::progress(&mode.progress_line(&snapshot, &period));
                    if !is_overloaded && let Some(reason) = &period.generator().overload {
                        is_overloaded = true;
                        print_diagnostic(&mode.overload_notice(reason));
                    }
                }
                while next_line <= snapshot.at {
                    next_line = next_line + mode.line_interval();
                }
            }
        }
    }
}

/// Prints the timeline steps that completed since the last call, in order of completion.
/// Of a repeated step, it prints the first three, the last, and those that missed some targets.
pub fn print_steps(timeline: &[Step], printed: &mut BTreeSet<usize>) {
    let mut new = Vec::new();
    let mut repetitions = BTreeMap::<_, Vec<_>>::new();
    for (number, step) in timeline.iter().enumerate() {
        repetitions.entry(&step.what).or_default().push(number);
    }
    for (number, step) in timeline.iter().enumerate() {
        if let StepStatus::Done(execution) = &step.became
            && printed.insert(number)
        {
            // A step with a condition may run later than scheduled, so show its actual time.
            let at = if execution.at.since(step.due) >= Micros::from_seconds(1) {
                execution.at
            } else {
                step.due
            };
            // "Done" would be wrong for a fault that has only begun.
            let hit_only_target = execution.meant == 1 && execution.refused == 0;
            let mut description = if hit_only_target && execution.struck.is_none() {
                step.what.clone()
            } else {
                format!("{}: {execution}", step.what)
            };
            let equal = &repetitions[&step.what];
            let earlier = equal.partition_point(|other| *other < number);
            let later = equal.len() - earlier - 1;
            if earlier + 1 == REPETITIONS_SHOWN && later > 1 {
                description.push_str(&format!(" (repeats {later} more times)"));
            } else if earlier >= REPETITIONS_SHOWN && later > 0 && execution.refused == 0 {
                continue;
            }
            new.push((at, description));
        }
    }
    new.sort_by_key(|(at, _)| *at);
    for (at, description) in new {
        print_wrapped_diagnostic(&format!("timeline, {}: {description}", at.format_elapsed()));
    }
}

/// The content of `result.json`.
pub fn result_json(result: &RunResult) -> String {
    without_credentials(result.to_text()) + "\n"
}

/// The outcome of writing the result file.
#[derive(Debug)]
pub struct SavedResult {
    file: PathBuf,
    written: io::Result<()>,
    has_reports: bool,
    har_files: Vec<PathBuf>,
    request_file: Option<Box<RequestFile>>,
    further_lines: Vec<String>,
    /// Whether a key of the dashboard ended the run. The result does not store that.
    pub(crate) was_quit: bool,
}

impl SavedResult {
    /// Writes the result file and its reports to `out`.
    pub fn save(result: &RunResult, out: &Path) -> Self {
        Self::save_with(result, out, Junit::Own)
    }

    /// Like [`Self::save`], without `junit.xml`.
    pub fn save_in_suite(result: &RunResult, out: &Path) -> Self {
        Self::save_with(result, out, Junit::OfSuite)
    }

    fn save_with(result: &RunResult, out: &Path, junit: Junit) -> Self {
        let file = out.join(RESULT);
        add_own_path(&file);
        // A result that appeared since this run started belongs to a concurrent run.
        let request_file = result.details.request_file.as_ref();
        match request_file {
            Some(_) => result_directory::set_reports_aside(out),
            None => set_result_aside(out),
        }
        let text = result_json(result);
        let written = replace(
            &file,
            reports::FILE_MODE,
            text.as_bytes(),
            Durability::PowerLoss,
        );
        let mut har_files = Vec::new();
        let mut has_reports = written.is_ok();
        if has_reports && let Err(error) = reports::write(result, out, junit, &mut har_files) {
            has_reports = false;
            print_diagnostic(&format!(
                "{}: cannot write {error}; create it with `loadgen report`",
                out.display()
            ));
        }
        Self {
            file,
            written,
            has_reports,
            har_files,
            request_file: request_file.cloned().map(Box::new),
            further_lines: Vec::new(),
            was_quit: false,
        }
    }

    pub(crate) fn print_evidence(&self) {
        for file in &self.har_files {
            print_diagnostic(&format!("evidence: {}", file.display()));
        }
    }

    /// Returns the decision, which changes if the result was not written.
    pub(crate) fn print_paths(&self, decision: Decision) -> Decision {
        for line in &self.further_lines {
            print_diagnostic(line);
        }
        if let Some(rows) = &self.request_file {
            let file = self.file.with_file_name(REQUESTS_FILE);
            add_own_path(&file);
            print_diagnostic(&format!(
                "requests: {} ({})",
                file.display(),
                rows.describe()
            ));
        }
        if self.written.is_err() {
            return self.report_failure(decision);
        }
        if self.has_reports {
            print_diagnostic(&format!(
                "report: {}",
                self.file.with_file_name(reports::HTML).display()
            ));
        }
        print_diagnostic(&format!("result: {}", self.file.display()));
        decision
    }

    /// Prints the error if the result was not written, and returns the decision that follows.
    pub fn report_failure(&self, decision: Decision) -> Decision {
        match &self.written {
            Ok(()) => decision,
            Err(error) => report_write_failure("result", &self.file, error, decision),
        }
    }

    /// The file's path, or `None` if writing it failed.
    pub fn path(&self) -> Option<&Path> {
        self.written.is_ok().then_some(&self.file)
    }

    /// The file's path, or an error message if writing it failed.
    pub fn file(self) -> Result<PathBuf, String> {
        match self.written {
            Ok(()) => Ok(self.file),
            Err(error) => Err(format!("{}: {error}", self.file.display())),
        }
    }
}

/// The requests, the histories and the evaluations of a run.
pub fn summary_lines(result: &RunResult) -> Vec<String> {
    let requests = match result.capacity {
        None => summary::request_tables(result),
        Some(_) => Vec::new(),
    };
    [
        requests,
        summary::whole_errors(result),
        result.details.clients.lines(),
        summary::brief_histories(result),
        check_lines(result),
        result.details.content_violations.lines(&result.referees),
    ]
    .concat()
}

/// Prints the notes, the sparklines and the result's path to stderr. Returns the decision, which
/// changes if the result was not written.
pub(crate) fn print_notes_and_paths(
    result: &RunResult,
    saved: Option<SavedResult>,
    decision: Decision,
) -> Decision {
    for note in &result.notes {
        print_wrapped_diagnostic(&format!("note: {note}"));
    }
    for line in summary::sparklines(&result.series) {
        print_diagnostic(&line);
    }
    match saved {
        None => decision,
        Some(saved) => {
            saved.print_evidence();
            saved.print_paths(decision)
        }
    }
}

/// The steps of a capacity search, a line for each expectation, and the invariants.
pub fn check_lines(result: &RunResult) -> Vec<String> {
    let steps = result.capacity.iter().flat_map(Capacity::table);
    steps
        .chain(summary::expectations(result))
        .chain(summary::invariants(result))
        .collect()
}

/// Reports a file that could not be written. This turns a pass into a failure, because it cannot be
/// inspected. Other verdicts are unchanged.
pub fn report_write_failure(
    kind: &str,
    file: &Path,
    error: &io::Error,
    decision: Decision,
) -> Decision {
    add_own_path(file);
    let message = format!("{}: the {kind} was not written: {error}", file.display());
    print_diagnostic(&message);
    match decision.exit {
        Exit::Passed => Ending::PassNotStored {
            error: &message,
            reason: &decision.reason,
        }
        .decide(),
        _ => decision,
    }
}

/// Prints the last line: the verdict and its reason.
pub fn print_verdict(decision: &Decision) {
    if let Some(line) = decision.line() {
        print_wrapped_line(&line);
    }
}
