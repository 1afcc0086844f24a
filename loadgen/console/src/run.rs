//! A run: from a scenario to a verdict, a result file and an exit code.
//!
//! While it runs, a live screen where its program has one, else a plain line every five seconds on stderr; the verdict
//! is the last line on stdout. Ctrl-C ends the run gently, a second one at once, and a terminal that hangs up ends it
//! gently; all leave a report. Before the run has begun there is nothing to report, and it ends at once.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use agent_drive::files::{Durability, replace, set_aside};
use fleet::foreign::TokenCommand;
use fleet::run::{ExternalOptions, NotStarted, Options, Run};
use fleet::usage::check_thread_capacity;
use fleet::worker::Program;
use record::capacity::Capacity;
use record::evaluation::Quantity;
use record::micros::Window;
use record::statistics::Peak;
use record::timeline::{Step, StepStatus};
use record::{Decision, Exit, Findings, Micros, RunResult, decide, summary};
use scenario::Scenario;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

use crate::Usage;
pub use crate::interrupts::{Interrupts, Wanted, end};
use crate::mode::Mode;
use crate::options::{RunOptions, fleet_options};
pub use crate::preparation::{prepare, unless_interrupted};
use crate::read::scenario;
use crate::reports;
use crate::told::{self, answer, one_line, tell};

/// How wide the load of a run is drawn.
const LOAD_COLUMNS: usize = 60;
/// Where results go if nobody says where.
pub const RESULTS: &str = "loadgen-results";
/// The file that everything else is made from.
pub const RESULT: &str = "result.json";
/// What the result of the run before is called, once another one is asked for.
const RESULT_BEFORE: &str = "result-before.json";

/// What a program adds to a run.
#[derive(Debug)]
pub struct Face<S> {
    /// Its name and its version.
    pub version: (&'static str, &'static str),
    /// The commit that it was built from, where that is known.
    pub commit: Option<&'static str>,
    /// How the run starts it as a part of itself.
    pub program: Program,
    /// Whether a result goes to a folder of its own where none is named; else it is written only where one is.
    pub keeps_results: bool,
    /// Shows a run whose result goes to this folder, where that is wanted and can be; plain lines do it else.
    pub show: S,
}

/// Runs a scenario, and says what comes of it.
///
/// # Errors
/// When what was asked for cannot be meant.
pub fn run<S>(options: RunOptions, face: Face<S>) -> Result<Exit, Usage>
where
    S: FnOnce(&Run, &Path) -> Option<JoinHandle<()>>,
{
    run_as(
        Mode::Whole {
            abort_on_failure: false,
        },
        options,
        face,
    )
}

/// Like [`run()`], for any kind of live run.
///
/// # Errors
/// If the options or the scenario are invalid.
pub fn run_as<S>(mode: Mode, mut options: RunOptions, face: Face<S>) -> Result<Exit, Usage>
where
    S: FnOnce(&Run, &Path) -> Option<JoinHandle<()>>,
{
    let scenario = scenario(&options.scenario)?;
    let token_command = TokenCommand::default();
    let (json, out) = (options.json, options.out.take());
    let base = fleet_options(face.version, face.commit, face.program);
    let (fleet_options, external) = options.into_options(base, token_command.clone());
    let onlooker = match onlooker() {
        Ok(onlooker) => onlooker,
        Err(missing) => return Ok(not_started(vec![missing], json)),
    };
    let results = match (out, face.keeps_results) {
        (Some(out), _) => Results::In(out),
        (None, true) => Results::Beside,
        (None, false) => Results::Nowhere,
    };
    let starting = move || start(mode, scenario, fleet_options, &external, results);
    let Some((started, (mut interrupts, runtime))) = prepare(onlooker, &token_command, starting)
    else {
        return Ok(interrupted_before_start(json));
    };
    let (run, out) = match started {
        Ok(started) => started,
        Err(NotStarted::Usage(mistakes)) => return Err(Usage(mistakes.join("\n"))),
        Err(NotStarted::Preflight(missing)) => return Ok(not_started(missing, json)),
    };
    let screen = out.as_deref().and_then(|out| (face.show)(&run, out));
    runtime.block_on(look_on(mode, &run, &mut interrupts));
    let (result, decision) = run.wait();
    // Before the screen leaves: a terminal that takes nothing any more may hold it up for good.
    let kept = out.as_deref().map(|out| Kept::of(&result, out));
    if let Some(screen) = screen {
        // A panic of it was told when it came, and the run is none the worse for it.
        let _ = screen.join();
    }
    Ok(conclude(&result, kept, decision, json))
}

/// Prints a run's summary and verdict, or with `json` one object.
pub fn conclude(result: &RunResult, kept: Option<Kept>, decision: Decision, json: bool) -> Exit {
    if !json {
        return report(result, kept, decision);
    }
    let file = kept.as_ref().and_then(Kept::path).map(Path::to_owned);
    let decision = told_beside(result, kept, decision);
    let mut output = in_json(&decision, file.as_deref());
    if let Some(capacity) = &result.capacity {
        output["capacity"] = json!(capacity);
    }
    answer(&output.to_string());
    decision.exit
}

/// Where the result of a run goes.
enum Results {
    /// To this folder.
    In(PathBuf),
    /// To a folder of its own among those of other runs.
    Beside,
    Nowhere,
}

/// What it takes to look on at a run.
///
/// # Errors
/// When the system gives no room for it.
pub fn onlooker() -> Result<(Interrupts, Runtime), String> {
    let onlooker = check_thread_capacity(1)
        .and_then(|()| Builder::new_current_thread().enable_all().build())
        .and_then(|runtime| Ok((Interrupts::listen(&runtime)?, runtime)));
    onlooker.map_err(|error| format!("cannot start the progress display: {error}"))
}

/// Starts the run once it can be had and there is a place for its result.
fn start(
    mode: Mode,
    scenario: Scenario,
    options: Options,
    external: &ExternalOptions,
    results: Results,
) -> Result<(Run, Option<PathBuf>), NotStarted> {
    let missing = |missing| NotStarted::Preflight(vec![missing]);
    let name = scenario.name.clone();
    match &results {
        Results::In(out) => {
            can_be_made(out).map_err(missing)?;
            set_result_aside(out);
        }
        Results::Beside => can_be_made(Path::new(RESULTS)).map_err(missing)?,
        Results::Nowhere => {}
    }
    let prepared = mode.prepare(scenario, options, external)?;
    let out = match results {
        Results::In(out) => Some(place(Some(out), &name).map_err(missing)?),
        Results::Beside => Some(place(None, &name).map_err(missing)?),
        Results::Nowhere => None,
    };
    Ok((prepared.start()?, out))
}

/// Renames an earlier run's files, so that they cannot be taken for this run's.
pub fn set_result_aside(out: &Path) {
    // The JUnit file loses its extension, because CI systems collect `*.xml`.
    for (name, aside) in [
        (RESULT, RESULT_BEFORE),
        (reports::HTML, "report-before.html"),
        (reports::JUNIT, "junit.xml.before"),
    ] {
        let before = out.join(name);
        if let Err(error) = set_aside(&before, &out.join(aside)) {
            tell(&format!(
                "{}: cannot move the previous result aside; it will be overwritten: {error}",
                before.display()
            ));
        }
    }
}

/// A folder that a result can be written to; without a word where, one that no run before has used.
///
/// # Errors
/// There is none: why, and what to do.
pub fn place(out: Option<PathBuf>, name: &str) -> Result<PathBuf, String> {
    let folder = match out {
        Some(out) => {
            fs::create_dir_all(&out).map_err(|error| unmade(&out, &error))?;
            out
        }
        None => own_folder(name).map_err(|error| {
            format!("{RESULTS}: cannot create the result directory: {error} (--out)")
        })?,
    };
    takes_result(&folder)?;
    Ok(folder)
}

/// Whether the folder of a result can be had, found out before anything is started for the run. It makes no folder for
/// that: another run, started at the same moment, may be about to use it.
///
/// # Errors
/// It cannot; why.
pub fn can_be_made(folder: &Path) -> Result<(), String> {
    if folder.is_dir() {
        return takes_result(folder);
    }
    let above = folder.ancestors().map(|above| match above {
        nameless if nameless.as_os_str().is_empty() => Path::new("."),
        above => above,
    });
    let nearest = above.into_iter().find(|it| it.symlink_metadata().is_ok());
    let made = tempfile::tempfile_in(nearest.unwrap_or(folder));
    made.map(drop).map_err(|error| unmade(folder, &error))
}

fn unmade(folder: &Path, error: &io::Error) -> String {
    format!(
        "--out {}: cannot create the directory: {error}",
        folder.display()
    )
}

/// Whether a result can be written to this folder, over the one that may be there.
fn takes_result(folder: &Path) -> Result<(), String> {
    let file = folder.join(RESULT);
    let writable = match file.is_dir() {
        true => Err(io::ErrorKind::IsADirectory.into()),
        // A file without a name: another run's probe or result is not met.
        false => tempfile::tempfile_in(folder).map(drop),
    };
    writable.map_err(|error| format!("{}: cannot write: {error}", file.display()))
}

/// Made here and now, so that two runs at once do not take the same one.
fn own_folder(name: &str) -> io::Result<PathBuf> {
    fs::create_dir_all(RESULTS)?;
    let mut number = 1;
    loop {
        let folder = Path::new(RESULTS).join(format!("{name}-{number}"));
        match fs::create_dir(&folder) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            made => return made.map(|()| folder),
        }
    }
}

/// Tells why a run cannot be had; how it ends.
pub fn not_started(missing: Vec<String>, json: bool) -> Exit {
    for line in &missing {
        tell(line);
    }
    let findings = Findings {
        preflight: missing,
        ..Findings::default()
    };
    over(findings, json)
}

/// Prints the verdict of a run that was interrupted before it had a result.
pub fn interrupted(reason: &str, json: bool) -> Exit {
    let findings = Findings {
        interrupted: vec![reason.to_owned()],
        ..Findings::default()
    };
    over(findings, json)
}

/// Prints the verdict of a run that was interrupted while it was being prepared.
pub fn interrupted_before_start(json: bool) -> Exit {
    interrupted("interrupted before the run started", json)
}

/// The end of what did not run.
fn over(findings: Findings, json: bool) -> Exit {
    let decision = decide(&findings);
    match json {
        true => answer(&in_json(&decision, None).to_string()),
        false => verdict(&decision),
    }
    decision.exit
}

/// What came of a run, for a program; with the file of its result, if there is one.
pub fn in_json(decision: &Decision, result: Option<&Path>) -> Value {
    json!({
        "verdict": decision.verdict(),
        "exit_code": decision.exit.code(),
        "reason": decision.reason,
        "result": result,
    })
}

/// Tells the progress where no screen shows it, and listens to Ctrl-C, until the run ends.
async fn look_on(mode: Mode, run: &Run, interrupts: &mut Interrupts) {
    let mut snapshots = run.snapshots();
    let interrupt = run.interrupt();
    let mut next_line = mode.line_interval();
    let mut steps_told = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            () = interrupts.forward(&interrupt) => {}
            changed = snapshots.changed() => {
                if changed.is_err() {
                    return;
                }
                let snapshot = snapshots.borrow_and_update();
                tell_steps(&snapshot.timeline, &mut steps_told);
                if snapshot.at >= next_line {
                    told::progress(&mode.progress_line(&snapshot));
                    next_line = next_line + mode.line_interval();
                }
            }
        }
    }
}

/// Tells the steps of the time line that were done since the last time, in the order in which they were.
pub fn tell_steps(timeline: &[Step], told: &mut BTreeSet<usize>) {
    let mut new = Vec::new();
    for (number, step) in timeline.iter().enumerate() {
        if let StepStatus::Done(done) = &step.became
            && told.insert(number)
        {
            // One that waits for a condition comes when that is met.
            let at = match done.at.since(step.due) >= Micros::from_seconds(1) {
                true => done.at,
                false => step.due,
            };
            new.push((at, format!("{}: {done}", step.what)));
        }
    }
    new.sort_by_key(|(at, _)| *at);
    for (at, what) in new {
        tell(&format!("timeline, {}: {what}", at.format_elapsed()));
    }
}

/// The file that everything else is made from, once it was to be written.
#[derive(Debug)]
pub struct Kept {
    file: PathBuf,
    written: io::Result<()>,
}

impl Kept {
    /// Writes it to this folder.
    pub fn of(result: &RunResult, out: &Path) -> Self {
        let file = out.join(RESULT);
        // One that has come since this run began is of a run beside it.
        set_result_aside(out);
        let text = result.to_text() + "\n";
        let written = replace(&file, 0o666, text.as_bytes(), Durability::PowerLoss);
        if written.is_ok()
            && let Err(error) = reports::write(result, out)
        {
            tell(&format!(
                "{}: cannot write {error}; create it with `loadgen report`",
                out.display()
            ));
        }
        Self { file, written }
    }

    /// Where it is; none if it was not written.
    pub fn path(&self) -> Option<&Path> {
        self.written.is_ok().then_some(&self.file)
    }

    /// Where it is.
    ///
    /// # Errors
    /// It was not written; where it was to be, and why.
    pub fn file(self) -> Result<PathBuf, String> {
        match self.written {
            Ok(()) => Ok(self.file),
            Err(error) => Err(format!("{}: {error}", self.file.display())),
        }
    }
}

/// Says what came of a run.
pub fn report(result: &RunResult, kept: Option<Kept>, decision: Decision) -> Exit {
    let requests = match result.capacity {
        None => summary::requests(result),
        Some(_) => summary::errors(result),
    };
    for line in requests.iter().chain(&judged(result)) {
        answer(line);
    }
    let decision = told_beside(result, kept, decision);
    verdict(&decision);
    decision.exit
}

/// Tells what is no answer: the notes, and where the result is. The verdict, if it is still that then.
pub fn told_beside(result: &RunResult, kept: Option<Kept>, decision: Decision) -> Decision {
    for note in &result.notes {
        tell(&one_line(&format!("note: {note}")));
    }
    // Of all that is drawn, the warm-up too.
    let whole = Window {
        from: Micros::ZERO,
        until: result.series.bucket_start(result.series.len()),
    };
    if let Some(peak) = Peak::of(whole, whole, &result.series) {
        let busiest = Quantity::PerSecond(peak.per_second);
        tell(&format!(
            "load: {}  peak {busiest}, at {}",
            result.series.sparkline(LOAD_COLUMNS),
            peak.at
        ));
    }
    match kept {
        None => decision,
        Some(Kept {
            file,
            written: Ok(()),
        }) => {
            tell(&format!("result: {}", file.display()));
            decision
        }
        Some(Kept {
            file,
            written: Err(error),
        }) => unwritten("result", &file, &error, decision),
    }
}

/// The steps of a capacity search, a line for each expectation, and the invariants.
pub fn judged(result: &RunResult) -> Vec<String> {
    let expectations = result.expectations.iter().map(ToString::to_string);
    let steps = result.capacity.iter().flat_map(Capacity::table);
    steps
        .chain(expectations)
        .chain(summary::invariants(result))
        .collect()
}

/// A pass that nobody can look into is none. What is worse than that stays what it is.
pub fn unwritten(what: &str, file: &Path, error: &io::Error, decision: Decision) -> Decision {
    let lost = format!("{}: the {what} was not written: {error}", file.display());
    tell(&lost);
    match decision.exit {
        Exit::Held => decide(&Findings {
            preflight: vec![format!("{lost}; {}", decision.reason)],
            ..Findings::default()
        }),
        _ => decision,
    }
}

/// The last line: the verdict and why.
pub fn verdict(decision: &Decision) {
    if let Some(line) = decision.line() {
        answer(&line);
    }
}
