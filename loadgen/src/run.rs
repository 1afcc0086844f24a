//! `loadgen run`: a run at the command line, with a screen where there is a terminal for it.

use std::time::Duration;

use command_line::LogFormat;
use console::Usage;
use console::mode::Mode;
use console::run::Frontend;
use fleet::worker::Program;
use record::Exit;

use crate::cli::{ShownRunOptions, TerminalOptions};
use crate::screen::{self, Show};

/// What this program is, for a result.
pub(crate) const VERSION: (&str, &str) = (env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"));
/// The commit that it was built from, where that is known.
pub(crate) const COMMIT: Option<&str> = option_env!("LOADGEN_COMMIT");

/// How a run starts this program as a part of itself: it logs as the run does.
pub(crate) fn part(log: &str, format: LogFormat) -> Program {
    let words = ["--log", log, "--log-format", format.as_str(), "worker"];
    console::worker::program(VERSION.0, &words)
}

pub(crate) fn run(
    options: ShownRunOptions,
    terminal: &TerminalOptions,
    part: Program,
) -> Result<Exit, Usage> {
    let show = Show::of(&options.screen, terminal);
    #[cfg(debug_assertions)]
    let breaks_at = options.screen_breaks_at.map(Duration::from_secs);
    #[cfg(not(debug_assertions))]
    let breaks_at: Option<Duration> = None;
    let (runtime, listener) = match options.metrics.map(crate::metrics::bind).transpose() {
        Ok(server) => server.unzip(),
        Err(error) => {
            return Ok(console::run::not_started(
                vec![format!("--metrics: {error}; choose another address")],
                options.run.json,
            ));
        }
    };
    let face = Frontend {
        version: VERSION,
        commit: COMMIT,
        program: part,
        keeps_results: true,
        show: |run: &fleet::run::Run, out: &_| {
            if let Some((runtime, listener)) = runtime.as_ref().zip(listener) {
                runtime.spawn(crate::metrics::serve(listener, run.metrics()));
            }
            screen::show(show, run, out, breaks_at)
        },
    };
    let mode = match options.shard.zip(options.start_at) {
        Some((id, at)) => Mode::Shard(id, at),
        None => Mode::Whole {
            abort_on_failure: options.abort_on_failure,
        },
    };
    console::run::run_as(mode, options.run, face)
}
