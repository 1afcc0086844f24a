//! `loadgen run` for a suite: the runs go one after another, or with `--jobs` side by side.
//! Progress lines take the place of the dashboard.
//!
//! Each run has its own threads, portal, tokens and `--metrics` listener, which end with it.

use std::collections::VecDeque;
use std::os::unix::fs::FileTypeExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use agent_drive::secrets::{mask_command, redact};
use fleet::live::run::Run;
use fleet::plan::NotStarted;
use fleet::plan::credentials::{TokenCommand, TokenSource};
use fleet::setup::external::check_target_options;
use fleet::worker::Program;
use fleet_cli::Usage;
use fleet_cli::mode::Mode;
use fleet_cli::options::{ScenarioArgs, in_process_options};
use fleet_cli::output::print_diagnostic;
use fleet_cli::output::set_diagnostic_label;
use fleet_cli::read::load_source_for_live_run;
use fleet_cli::run::{Frontend, Interrupts, LiveRun, NoResult, SavedResult, create_listener};
use fleet_conformance::check_populations;
use protocol::text::mask_urls;
use results::Exit;
use results::RunResult;
use scenario::Scenario;
use tokio::runtime::Runtime;
use verdict::Ending;

use super::arguments::{Restriction, enforce};
use super::earlier::Target;
use super::ledger::{Ledger, verdict};
use super::outcome::Outcome;
use super::plan::{Loaded, NOTHING_RAN, PlannedRun, plan};
use crate::cli::{LiveRunOptions, ScreenChoice};
use crate::metrics::Server;
use crate::repetition::given_options;
use crate::sim::panic_message;
use crate::text::quoted_file;
use crate::version::{COMMIT, VERSION};
use fleet::process::command::quoted;

/// Long enough for the runtime to deliver a signal that has already arrived.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(1);
/// As much as the main thread has.
const STACK_BYTES: usize = 8 << 20;

pub(crate) fn run(
    names: &[String],
    options: &LiveRunOptions,
    program: &Program,
) -> Result<Exit, Usage> {
    let output = &options.live.output;
    enforce(restrictions(options).into_iter().chain(pipes(options)))?;
    options.observe.observer(&options.live.target)?;
    let load = |arguments: &ScenarioArgs, text: &str| load(options, arguments, text);
    let runs = plan(
        names,
        &options.live.scenario,
        &options.suite.each,
        None,
        load,
    )?;
    check_options(&runs, options)?;

    let mut ledger = Ledger::new(&runs, repeat_commands(&runs), output.json);
    let target = &options.live.target;
    let target = match target.portal.as_ref().or(target.manager.as_ref()) {
        Some(url) => Target::External { url },
        None => Target::MockPortal,
    };
    let resume = options.suite.only_failed.then_some(target);
    let opened = create_listener()
        .and_then(|listener| ledger.open(output.out.clone(), resume).map(|()| listener));
    let signals = match opened {
        Ok(listener) => listener,
        Err(problem) => return Ok(ledger.abort(problem)),
    };
    if options.screen.screen == ScreenChoice::On {
        print_diagnostic("note: a suite has no dashboard; `loadgen view` replays each of its runs");
    }

    let pending = ledger.pending();
    let workers = Workers {
        runs: &runs,
        directories: ledger.directories(),
        options,
        program,
        jobs: pending.len().min(options.jobs.into()),
        queue: Mutex::new(Queue {
            pending: pending.into(),
            signals,
        }),
        ledger: Mutex::new(ledger),
    };
    thread::scope(|scope| {
        for _ in 1..workers.jobs {
            let worker = thread::Builder::new().stack_size(STACK_BYTES);
            if let Err(error) = worker.spawn_scoped(scope, || workers.work()) {
                print_diagnostic(&format!(
                    "warning: --jobs: fewer runs go side by side, because a thread cannot start: {error}"
                ));
                break;
            }
        }
        workers.work();
    });
    let ledger = workers
        .ledger
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
    Ok(ledger.finish())
}

/// What the threads that perform the runs share.
struct Workers<'a> {
    runs: &'a [PlannedRun],
    directories: Vec<PathBuf>,
    options: &'a LiveRunOptions,
    program: &'a Program,
    /// The most runs at a time.
    jobs: usize,
    queue: Mutex<Queue>,
    ledger: Mutex<Ledger<'a>>,
}

struct Queue {
    /// The indexes of the runs that have not started.
    pending: VecDeque<usize>,
    signals: (Interrupts, Runtime),
}

impl Queue {
    fn next(&mut self) -> Option<usize> {
        if has_signal(&mut self.signals) {
            self.pending.clear();
        }
        self.pending.pop_front()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Workers<'_> {
    fn work(&self) {
        loop {
            // The run listens first, so that no signal falls between the check and its start.
            let listener = create_listener();
            let Some(index) = lock(&self.queue).next() else {
                return;
            };
            let label = lock(&self.ledger).label(index);
            print_diagnostic(&format!(
                "run {} of {}: {label}",
                index + 1,
                self.runs.len()
            ));
            lock(&self.ledger).print_notes(index, &self.runs[index].notes);

            set_diagnostic_label((self.jobs > 1).then(|| label.clone()));
            let outcome = match listener {
                Ok(listener) => catch_unwind(AssertUnwindSafe(|| self.perform(index, listener)))
                    .unwrap_or_else(|panic| {
                        Outcome::without_result(
                            Ending::RunPanicked(panic_message(&*panic)).decide(),
                        )
                    }),
                Err(problem) => Outcome::aborted(vec![problem]),
            };
            set_diagnostic_label(None);

            let ended = format!("{label}: ended as {}", verdict(&outcome));
            let mut ledger = lock(&self.ledger);
            ledger.record(index, outcome);
            ledger.checkpoint();
            print_diagnostic(&ended);
        }
    }

    fn perform(&self, index: usize, listener: (Interrupts, Runtime)) -> Outcome {
        let options = self.options;
        let observer = match options.observe.observer(&options.live.target) {
            Ok(observer) => observer,
            Err(Usage(problem)) => return Outcome::aborted(vec![problem]),
        };
        let mut metrics = match options.metrics.map(Server::bind).transpose() {
            Ok(server) => server,
            Err(problem) => return Outcome::aborted(vec![problem]),
        };
        // A run's peak memory must not be that of an earlier one.
        if self.jobs == 1 {
            fleet::usage::reset_rss_peak();
        }

        let mut live = (*options.live).clone();
        live.output.out = Some(self.directories[index].clone());
        let mut scenario = self.runs[index].scenario.clone();
        scenario.spec.is_observed = observer.is_active();
        let live_run = LiveRun {
            scenario,
            preparer: crate::run::preparer((*options.build).clone(), options.population.clone()),
            mode: Mode::Whole {
                abort_on_failure: options.abort_on_failure,
            },
            options: live,
        };
        let frontend = Frontend {
            version: VERSION,
            commit: COMMIT,
            program: self.program.clone(),
            keeps_results: true,
            show: |run: &Run, _: &Path| {
                observer.start(run, print_diagnostic);
                metrics.iter_mut().for_each(|server| server.start(run));
                None
            },
        };
        match live_run.perform(frontend, listener, |result, out| self.save(result, out)) {
            Ok(finished) => match &finished.saved {
                Some(saved) => Outcome::of_result(&finished.result, saved, finished.decision),
                None => Outcome::without_result(finished.decision),
            },
            Err(NoResult::NotStarted(not_started)) => not_started.into(),
            Err(NoResult::Interrupted) => {
                Outcome::interrupted("interrupted before the run started")
            }
        }
    }

    fn save(&self, result: &RunResult, directory: &Path) -> SavedResult {
        if self.jobs == 1 {
            return SavedResult::save_in_suite(result, directory);
        }
        let mut result = result.clone();
        result.details.jobs = Some(self.jobs as u64);
        result.notes.insert(format!(
            "up to {} runs shared the machine; the generator's CPU time, memory and open files include the others'",
            self.jobs
        ));
        SavedResult::save_in_suite(&result, directory)
    }
}

/// Whether a signal has arrived since the listener was created. Every listener gets each signal.
fn has_signal((interrupts, runtime): &mut (Interrupts, Runtime)) -> bool {
    runtime.block_on(async {
        let next = tokio::time::timeout(SIGNAL_DELIVERY, interrupts.next());
        next.await.is_ok()
    })
}

fn restrictions(options: &LiveRunOptions) -> [Restriction; 7] {
    let target = &options.live.target;
    let has_control = options.live.control.control.is_some();
    [
        Restriction {
            option: "--tokens FILE",
            is_violated: matches!(target.tokens, Some(TokenSource::File(_))),
            reason: "a token enrolls one agent once, so the first run would use up the file; use \
                     --control, or a --tokens command or URL that makes new tokens for each run",
        },
        Restriction {
            option: "--identities",
            is_violated: target.identities.is_some(),
            reason: "each run would inherit the agents of the one before it, with their documents \
                     and revocations; use --control, or a --tokens command or URL",
        },
        Restriction {
            option: "--portal without --control or --tokens",
            is_violated: target.portal.is_some()
                && !has_control
                && target.tokens.is_none()
                && target.identities.is_none(),
            reason: "each run needs new tokens; add --control, or a --tokens command or URL",
        },
        Restriction {
            option: "--jobs with --portal or --manager",
            is_violated: options.jobs > 1 && (target.portal.is_some() || target.manager.is_some()),
            reason: "the runs would load and change the same target at once; remove --jobs",
        },
        Restriction {
            option: "--jobs with --metrics",
            is_violated: options.jobs > 1 && options.metrics.is_some(),
            reason: "only one run can listen at that address; remove one of the two",
        },
        Restriction {
            option: "--shard",
            is_violated: options.shard.is_some(),
            reason: "it selects a part of one run, with one start time; give it one scenario, \
                     without --each",
        },
        Restriction {
            option: "--keep",
            is_violated: options.build.keeps_directories(),
            reason: "its directory holds the agents of one run; give it one scenario, without \
                     --each",
        },
    ]
}

/// Each run reads the files of these options again.
fn pipes(options: &LiveRunOptions) -> Vec<Restriction> {
    let live = &options.live;
    let files = [
        ("--release-key", &live.target.release_key),
        ("--api-key-file", &live.target.api_key_file),
        ("--ca-file", &live.connection.ca_file),
        ("--client-cert", &live.connection.client_cert),
        ("--client-key", &live.connection.client_key),
        ("--dialect", &live.dialect.dialect),
        ("--declarations", &live.declarations.declarations),
    ];
    let headers = [
        ("--header", &live.connection.header),
        ("--control-header", &live.control.control_header),
        ("--observe-header", &options.observe.observe_header),
    ];

    let is_pipe = |path: &Path| path.metadata().is_ok_and(|it| it.file_type().is_fifo());
    let files = files.map(|(option, file)| (option, file.as_deref().is_some_and(is_pipe)));
    let headers = headers.map(|(option, values)| {
        let mut files = values.iter().filter_map(|value| value.strip_prefix('@'));
        (option, files.any(|file| is_pipe(Path::new(file))))
    });
    let restriction = |(option, is_violated)| Restriction {
        option,
        is_violated,
        reason: "its file is a pipe, which only the first run could read; use a regular file",
    };
    files.into_iter().chain(headers).map(restriction).collect()
}

fn load(options: &LiveRunOptions, arguments: &ScenarioArgs, text: &str) -> Result<Loaded, Usage> {
    let mut live = (*options.live).clone();
    live.scenario.clone_from(arguments);
    let (loaded, notes) = load_source_for_live_run(&live, text)?;
    let scenario = options.faults.add_to(loaded.scenario)?;
    Ok(Loaded { scenario, notes })
}

/// Reports the usage errors that the runs' preflight checks would find without the target.
fn check_options(runs: &[PlannedRun], options: &LiveRunOptions) -> Result<(), Usage> {
    let errors: Vec<Vec<String>> = runs
        .iter()
        .map(|run| match check_scenario(&run.scenario, options) {
            Err(NotStarted::Usage(errors)) => errors,
            // The run itself reports a failed preflight check.
            Ok(()) | Err(NotStarted::Preflight(_)) => Vec::new(),
        })
        .collect();

    let mut lines = Vec::new();
    for (run, own) in runs.iter().zip(&errors) {
        for error in own {
            let line = if errors.iter().all(|others| others.contains(error)) {
                error.clone()
            } else {
                format!("{}: {error}", run.arguments.name)
            };
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
    }
    if lines.is_empty() {
        return Ok(());
    }
    lines.push(NOTHING_RAN.to_owned());
    Err(Usage(lines.join("\n")))
}

fn check_scenario(scenario: &Scenario, options: &LiveRunOptions) -> Result<(), NotStarted> {
    let live = (*options.live).clone();
    let (fleet, external) =
        live.into_options(in_process_options(VERSION), TokenCommand::default())?;
    fleet.step_commands.check(scenario)?;
    if options.build.has_command() {
        crate::run::reject_dialect(&external)?;
        check_populations(scenario, &options.population)
    } else {
        check_target_options(&fleet, &external, scenario)
    }
}

/// For each run, this process's command line with only that run, and without its credentials.
fn repeat_commands(runs: &[PlannedRun]) -> Vec<String> {
    let is_replaced = |option: &str| {
        matches!(
            option,
            "--set" | "--each" | "--out" | "--json" | "--jobs" | "--only-failed"
        )
    };
    // A command's credentials are not registered until it runs.
    let mask = |value: &str| redact(&mask_command(value));
    let shared = mask_urls(&given_options(is_replaced, mask).text);
    let command = |run: &PlannedRun| {
        let mut command = format!("loadgen run {}", quoted_file(&run.arguments.name));
        for assignment in &run.arguments.set {
            command += &format!(" --set {}", quoted(&assignment.to_string()));
        }
        command + &shared
    };
    runs.iter().map(command).collect()
}
