//! `loadgen view`: shows a finished run from its result file, in the dashboard or as plain text.
//! Several runs are printed as a table.
//!
//! The result is displayed as stored and is not evaluated again. The exit code therefore says only
//! whether the file could be read. The verdict is in the last line of the output.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fleet::usage::check_thread_capacity;
use fleet_cli::Usage;
use fleet_cli::output::{print_diagnostic, print_line};
use fleet_cli::run::{Interrupts, check_lines};
use results::{Distribution, Exit, RunResult, grouped, replay};
use tokio::runtime::{Builder, Runtime};
use tui::{Screen, Theme};

use crate::cli::{TerminalOptions, ViewOptions};
use crate::result_file::read;
use crate::screen::{ScreenConfig, replay_result};
use crate::table;

const MIB: u64 = 1024 * 1024;

pub(crate) fn view(options: ViewOptions, terminal: &TerminalOptions) -> Result<Exit, Usage> {
    let Some(path) = table::single_result(&options.results) else {
        let lines = table::read(&options.results)?.lines();
        lines.iter().for_each(|line| print_line(line));
        return Ok(Exit::Passed);
    };

    let config = ScreenConfig::new(&options.screen, terminal);
    let result = Arc::new(read(path)?);
    match show_dashboard(config, &result) {
        Ok(Some(exit)) => return Ok(exit),
        Ok(None) => {}
        Err(error) => print_diagnostic(&format!("screen: cannot start: {error}")),
    }
    for line in to_lines(&result, config.style()) {
        print_line(&line);
    }
    verdict(&result).iter().for_each(|line| print_line(line));
    Ok(Exit::Passed)
}

/// Shows the dashboard until the user quits. Returns `None` if the dashboard is disabled or
/// unavailable.
fn show_dashboard(config: ScreenConfig, result: &Arc<RunResult>) -> io::Result<Option<Exit>> {
    check_thread_capacity(1)?;
    let runtime: Runtime = Builder::new_current_thread().enable_all().build()?;
    let mut interrupts = Interrupts::listen(&runtime)?;
    let stop = Arc::new(AtomicBool::new(false));
    let mut screen = {
        let result = Arc::clone(result);
        let stop = Arc::clone(&stop);
        runtime.spawn_blocking(move || {
            let mut log = overview(&result);
            log.extend(check_lines(&result));
            log.extend(verdict(&result));
            replay_result(config, &result, &log, &stop)
        })
    };
    let exit = runtime.block_on(async {
        let outcome = tokio::select! {
            outcome = &mut screen => (outcome, Exit::Passed),
            _ = interrupts.next() => {
                stop.store(true, Ordering::Relaxed);
                (screen.await, Exit::Interrupted)
            }
        };
        match outcome {
            (Ok(true), exit) => Some(exit),
            (Ok(false), _) => None,
            (Err(join_error), _) => std::panic::resume_unwind(join_error.into_panic()),
        }
    });
    Ok(exit)
}

/// Formats the whole result, except the verdict, as plain text.
fn to_lines(result: &RunResult, style: Theme) -> Vec<String> {
    let mut screen = Screen::for_replay(style);
    for snapshot in replay::snapshots(result) {
        screen.update(snapshot);
    }
    let mut lines = overview(result);
    lines.extend(screen.text_summary());
    lines.extend(latencies(result));
    lines.extend(results::summary::sparklines(&result.series));
    lines.extend(results::summary::whole_errors(result));
    lines.extend(results::summary::histories(result));
    lines.extend(check_lines(result));
    lines.extend(result.details.content_violations.lines(&result.referees));
    lines.extend(fleet_cli::findings::with_incidents(&result.details));
    lines
}

/// Response times by endpoint, in the measurement window and, after a warm-up, in the whole run.
fn latencies(result: &RunResult) -> Vec<String> {
    let row = |[name, count, p50, p95, p99, max]: [&str; 6]| {
        format!(" {name:<18}{count:>10}{p50:>10}{p95:>10}{p99:>10}{max:>10}")
    };
    let distribution_row = |name: &str, times: &Distribution| {
        let count = grouped(times.count);
        let [p50, p95, p99, max] =
            [times.p50, times.p95, times.p99, times.max].map(|time| time.to_string());
        row([name, &count, &p50, &p95, &p99, &max])
    };
    let statistics = &result.figures;
    let responses = statistics
        .endpoints
        .iter()
        .filter_map(|(endpoint, endpoint_statistics)| {
            Some(distribution_row(
                endpoint.label(),
                endpoint_statistics.response.as_ref()?,
            ))
        });
    let mut lines = vec![row(["response, window", "ok", "p50", "p95", "p99", "max"])];
    lines.extend(responses);
    let lateness = statistics.lateness.as_ref();
    lines.extend(lateness.map(|times| distribution_row("lateness, window", times)));
    if results::requests::has_warm_up(result) {
        lines.push(row(["response, run", "ok", "p50", "p95", "p99", "max"]));
        lines.extend(results::requests::whole_run(result).iter().map(|requests| {
            let [p50, p95, p99, max] = requests.percentiles();
            row([
                requests.endpoint.label(),
                &grouped(requests.successes),
                &p50,
                &p95,
                &p99,
                &max,
            ])
        }));
    }
    lines
}

/// Describes the run's scenario, target and times, and the generator's resource usage.
fn overview(result: &RunResult) -> Vec<String> {
    let run = &result.run;
    let portal = run.portal.as_deref().unwrap_or("mock portal");
    let overrides = run
        .overrides
        .iter()
        .map(|(option, value)| format!(" {option} {value}"));
    let mut lines = vec![
        format!("run     {}{}", run.scenario, overrides.collect::<String>()),
        format!("seed    {}", run.seed),
        format!("portal  {portal}"),
        format!("from    {} to {}", run.started_at, run.ended_at),
        format!("window  from {} to {}", run.window.from, run.window.until),
    ];
    for (name, value) in &result.details.parameters {
        lines.push(format!("set     {name}={value}"));
    }
    for (name, value) in &result.details.tags {
        lines.push(format!("tag     {name}={value}"));
    }
    let usage = &result.generator;
    lines.push(format!(
        "used    {:.1} s of CPU time, at most {} MiB and {} open files, in {}",
        usage.cpu_us as f64 / 1e6,
        grouped(usage.rss_bytes_peak / MIB),
        grouped(usage.files_peak),
        match usage.processes {
            1 => "1 process".to_owned(),
            count => format!("{} processes", grouped(count)),
        }
    ));
    lines.extend(result.notes.iter().map(|note| format!("note: {note}")));
    lines
}

/// Formats the verdict as the run printed it.
fn verdict(result: &RunResult) -> Vec<String> {
    match &result.details.conclusion {
        Some(conclusion) => conclusion.lines(result.verdict),
        None => vec![format!("{} {}", result.verdict.capitals(), result.reason)],
    }
}
