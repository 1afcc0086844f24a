//! `loadgen run` for a suite: the runs go one after another, with progress lines in place of the
//! dashboard.
//!
//! Each run has its own threads, portal, tokens and `--metrics` listener, which end with it.

use std::os::unix::fs::FileTypeExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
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
use fleet_cli::read::load_source_for_live_run;
use fleet_cli::run::{Frontend, Interrupts, LiveRun, NoResult, SavedResult, create_listener};
use fleet_conformance::check_populations;
use protocol::text::mask_urls;
use results::Exit;
use scenario::Scenario;
use tokio::runtime::Runtime;
use verdict::Ending;

use super::arguments::{Restriction, enforce};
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

pub(crate) fn run(
    names: &[String],
    options: &LiveRunOptions,
    program: &Program,
) -> Result<Exit, Usage> {
    let output = &options.live.output;
    enforce(restrictions(options).into_iter().chain(pipes(options)))?;
    options.observe.observer(&options.live.target)?;
    let load = |arguments: &ScenarioArgs, text: &str| load(options, arguments, text);
    let runs = plan(names, &options.live.scenario, &options.suite.each, load)?;
    check_options(&runs, options)?;

    let mut ledger = Ledger::new(&runs, repeat_commands(&runs), output.json);
    let opened =
        create_listener().and_then(|listener| ledger.open(output.out.clone()).map(|()| listener));
    let mut signals = match opened {
        Ok(listener) => listener,
        Err(problem) => return Ok(ledger.abort(problem)),
    };
    if options.screen.screen == ScreenChoice::On {
        print_diagnostic("note: a suite has no dashboard; `loadgen view` replays each of its runs");
    }

    for (index, (run, directory)) in runs.iter().zip(ledger.directories()).enumerate() {
        // The run listens first, so that no signal falls between the check and its start.
        let listener = create_listener();
        if has_signal(&mut signals) {
            break;
        }
        let label = ledger.label(index);
        print_diagnostic(&format!("run {} of {}: {label}", index + 1, runs.len()));
        ledger.print_notes(index, &run.notes);

        let outcome = match listener {
            Ok(listener) => {
                let perform = || perform(run, directory, options, program, listener);
                catch_unwind(AssertUnwindSafe(perform)).unwrap_or_else(|panic| {
                    Outcome::without_result(Ending::RunPanicked(panic_message(&*panic)).decide())
                })
            }
            Err(problem) => Outcome::aborted(vec![problem]),
        };

        let ended = format!("{label}: ended as {}", verdict(&outcome));
        ledger.record(index, outcome);
        ledger.checkpoint();
        print_diagnostic(&ended);
    }
    Ok(ledger.finish())
}

/// Whether a signal has arrived since the listener was created. Every listener gets each signal.
fn has_signal((interrupts, runtime): &mut (Interrupts, Runtime)) -> bool {
    runtime.block_on(async {
        let next = tokio::time::timeout(SIGNAL_DELIVERY, interrupts.next());
        next.await.is_ok()
    })
}

fn perform(
    run: &PlannedRun,
    directory: PathBuf,
    options: &LiveRunOptions,
    program: &Program,
    listener: (Interrupts, Runtime),
) -> Outcome {
    let observer = match options.observe.observer(&options.live.target) {
        Ok(observer) => observer,
        Err(Usage(problem)) => return Outcome::aborted(vec![problem]),
    };
    let mut metrics = match options.metrics.map(Server::bind).transpose() {
        Ok(server) => server,
        Err(problem) => return Outcome::aborted(vec![problem]),
    };
    // A run's peak memory must not be that of an earlier one.
    fleet::usage::reset_rss_peak();

    let mut live = (*options.live).clone();
    live.output.out = Some(directory);
    let mut scenario = run.scenario.clone();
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
        program: program.clone(),
        keeps_results: true,
        show: |run: &Run, _: &Path| {
            observer.start(run, print_diagnostic);
            metrics.iter_mut().for_each(|server| server.start(run));
            None
        },
    };
    match live_run.perform(frontend, listener, SavedResult::save_in_suite) {
        Ok(finished) => match &finished.saved {
            Some(saved) => Outcome::of_result(&finished.result, saved, finished.decision),
            None => Outcome::without_result(finished.decision),
        },
        Err(NoResult::NotStarted(not_started)) => not_started.into(),
        Err(NoResult::Interrupted) => Outcome::interrupted("interrupted before the run started"),
    }
}

fn restrictions(options: &LiveRunOptions) -> [Restriction; 5] {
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
    let (fleet, external) = live.into_options(in_process_options(VERSION), TokenCommand::default());
    if options.build.has_command() {
        crate::run::reject_dialect(&external)?;
        check_populations(scenario, &options.population)
    } else {
        check_target_options(&fleet, &external, scenario)
    }
}

/// For each run, this process's command line with only that run, and without its credentials.
fn repeat_commands(runs: &[PlannedRun]) -> Vec<String> {
    let is_replaced = |option: &str| matches!(option, "--set" | "--each" | "--out" | "--json");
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
