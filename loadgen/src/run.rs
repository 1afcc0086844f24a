//! `loadgen run`: runs a scenario live, with a dashboard if a terminal is available.

use std::path::Path;
use std::time::Duration;

use agent_drive::secrets::is_secret_label;
use command_line::LogFormat;
use fleet::plan::NotStarted;
use fleet::setup::options::ExternalOptions;
use fleet::worker::Program;
use fleet_cli::Usage;
use fleet_cli::mode::{Mode, Preparer};
use fleet_cli::read::load_for_live_run;
use fleet_cli::run::{Frontend, not_started, run_loaded};
use fleet_conformance::prepare_processes;
use results::{Exit, RunInfo};

use crate::agent_build::BuildArgs;
use crate::cli::{LiveRunOptions, TerminalOptions};
use crate::metrics::Server;
use crate::screen::{self, ScreenConfig};
use crate::version::{COMMIT, NAME, VERSION};
use crate::{repetition, suite};

/// Returns the command that starts a worker process with the same log settings.
pub(crate) fn worker_program(log: &str, format: LogFormat) -> Program {
    let arguments = ["--log", log, "--log-format", format.as_str(), "worker"];
    fleet_cli::worker::program(NAME, &arguments)
}

pub(crate) fn run(
    options: LiveRunOptions,
    terminal: &TerminalOptions,
    program: Program,
) -> Result<Exit, Usage> {
    if let Some(names) = options.suite.of_suite(&options.live.scenario)? {
        return suite::live::run(&names, &options, &program);
    }

    let screen_config = ScreenConfig::new(&options.screen, terminal);
    #[cfg(debug_assertions)]
    let panic_at = options.screen_breaks_at.map(Duration::from_secs);
    #[cfg(not(debug_assertions))]
    let panic_at: Option<Duration> = None;

    let observer = options.observe.observer(&options.live.target)?;
    let is_observing = observer.is_active();
    let mut metrics = match options.metrics.map(Server::bind).transpose() {
        Ok(server) => server,
        Err(problem) => return Ok(not_started(vec![problem], options.live.output.json)),
    };

    let frontend = Frontend {
        version: VERSION,
        commit: COMMIT,
        program,
        keeps_results: true,
        show: |run: &fleet::live::run::Run, out: &_| {
            observer.start(run, fleet_cli::output::print_diagnostic);
            metrics.iter_mut().for_each(|server| server.start(run));
            screen::spawn_live(screen_config, run, out, panic_at)
        },
    };

    let mode = match options.shard.zip(options.start_at) {
        Some((id, at)) => Mode::Shard(id, at),
        None => Mode::Whole {
            abort_on_failure: options.abort_on_failure,
        },
    };
    let scenario = load_for_live_run(&options.live)?.scenario;
    let mut scenario = options.faults.add_to(scenario)?;
    crate::observe::mark_observed(&mut scenario, is_observing, options.shard.is_some());
    let preparer = preparer(*options.build, options.population);
    let at_start = scenario.clone();
    let save_changes = |run: &RunInfo, out: &Path| {
        if run.scenario_toml == at_start.text_without_labels(is_secret_label) {
            Vec::new()
        } else {
            repetition::save(run, out)
        }
    };

    run_loaded(
        scenario,
        preparer,
        mode,
        *options.live,
        frontend,
        save_changes,
    )
}

/// Prepares simulated agents, or with `--command` the user's own.
pub(crate) fn preparer(build: BuildArgs, populations: Vec<String>) -> Preparer {
    if !build.has_command() {
        return Box::new(fleet::live::run::prepare_run);
    }
    let build = build.into();
    Box::new(move |scenario, options, external: &ExternalOptions| {
        reject_dialect(external)?;
        prepare_processes(scenario, options, build, &populations)
    })
}

/// For a run with `--command`.
pub(crate) fn reject_dialect(external: &ExternalOptions) -> Result<(), NotStarted> {
    if external.client.dialect.is_none() {
        return Ok(());
    }
    Err(NotStarted::Usage(vec![
        "--dialect: a run with --command uses the default dialect; \
         check such an agent with `loadgen conformance agent --dialect`"
            .to_owned(),
    ]))
}
