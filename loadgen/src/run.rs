//! `loadgen run`: runs a scenario live, with a dashboard if a terminal is available.

use std::time::Duration;

use command_line::LogFormat;
use console::Usage;
use console::mode::Mode;
use console::run::Frontend;
use fleet::internal::prepare_processes;
use fleet::worker::Program;
use record::Exit;

use crate::cli::{LiveRunOptions, TerminalOptions};
use crate::screen::{self, ScreenConfig};
use crate::version::{COMMIT, NAME, VERSION};

/// Returns the command that starts a worker process with the same log settings.
pub(crate) fn worker_program(log: &str, format: LogFormat) -> Program {
    let arguments = ["--log", log, "--log-format", format.as_str(), "worker"];
    console::worker::program(NAME, &arguments)
}

pub(crate) fn run(
    options: LiveRunOptions,
    terminal: &TerminalOptions,
    program: Program,
) -> Result<Exit, Usage> {
    let screen_config = ScreenConfig::new(&options.screen, terminal);
    #[cfg(debug_assertions)]
    let panic_at = options.screen_breaks_at.map(Duration::from_secs);
    #[cfg(not(debug_assertions))]
    let panic_at: Option<Duration> = None;
    let observer = options.observe.observer(&options.run)?;
    let (runtime, listener) = match options.metrics.map(crate::metrics::bind).transpose() {
        Ok(server) => server.unzip(),
        Err(error) => {
            return Ok(console::run::not_started(
                vec![format!("--metrics: {error}; choose another address")],
                options.run.json,
            ));
        }
    };
    let frontend = Frontend {
        version: VERSION,
        commit: COMMIT,
        program,
        keeps_results: true,
        show: |run: &fleet::run::Run, out: &_| {
            observer.start(run, console::output::print_diagnostic);
            if let Some((runtime, listener)) = runtime.as_ref().zip(listener) {
                let server = crate::metrics::serve(listener, run.metrics());
                let panics = run.panic_log();
                runtime.spawn(async move {
                    // This runtime has only one thread.
                    panics.attach();
                    server.await;
                });
            }
            screen::spawn_live(screen_config, run, out, panic_at)
        },
    };
    let mode = match options.shard.zip(options.start_at) {
        Some((id, at)) => Mode::Shard(id, at),
        None => Mode::Whole {
            abort_on_failure: options.abort_on_failure,
        },
    };
    if !options.build.has_command() {
        return console::run::run_at_tempo(mode, options.run, options.pace, frontend);
    }
    let build = (*options.build).into();
    let populations = options.population;
    let prepare = move |scenario, options, external: &fleet::run::ExternalOptions| {
        if external.client.dialect.is_some() {
            return Err(fleet::run::NotStarted::Usage(vec![
                "--dialect: a run with --command uses the default dialect; \
                 check such an agent with `loadgen conformance agent --dialect`"
                    .to_owned(),
            ]));
        }
        prepare_processes(scenario, options, build, &populations)
    };
    console::run::run_prepared_by(Box::new(prepare), mode, options.run, options.pace, frontend)
}
