//! `cargo xtask bench`: runs the benchmarks and writes `docs/component-benchmarks.md`, or
//! `docs/benchmarks.md` with `--commands`.
//!
//! Each measurement runs several times in separate processes, and the median is reported. Runs with
//! high background load are repeated while the time budget allows, and the quietest runs are used.
//! A metric over its limit is marked as missed and fails the command. Third-party load generators
//! are installed on demand; one that cannot be installed or run is marked as not measured.
//!
//! Results are cached in the target directory by commit and machine, so an interrupted run can
//! resume.

mod cache;
mod commands;
mod measurements;
mod report;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::binaries::{Build, executable_path};
use crate::dist::{OPENSOURCE_AGENT, PBX_AGENT, static_binary};
use crate::project::{Project, Stopwatch};
use crate::release::{LOADGEN, ReleaseBuild};
use crate::report::Provenance;
use crate::test::PRODUCT_PATHS;
use crate::tools::containers;
use cache::ResultCache;
use measurements::{BACKGROUND_LOAD, MEASUREMENTS, Measurement, Subject};
use report::MeasurementResult;

/// Time budget for all measurements, excluding builds and installation. A slow machine exceeds it
/// and repeats no noisy runs.
const TIME_MAX: Duration = Duration::from_mins(47);
/// Maximum attempts per required run, so that on a busy machine the first measurement cannot use up
/// the whole budget.
const ATTEMPTS_PER_RUN: usize = 3;
/// A run is repeated, if time allows, when other processes used more than this share of the CPUs.
const BACKGROUND_LOAD_PERCENT_MAX: f64 = 5.0;
const PAGE: &str = "docs/component-benchmarks.md";
/// The benchmark harness. It contains `loadgen`'s code and is compiled like the released `loadgen`.
const HARNESS: ReleaseBuild = ReleaseBuild {
    name: "figures",
    package: "fleet",
    cargo_args: &[
        "bench",
        "--no-run",
        "--profile",
        "dist-speed",
        "--bench",
        "figures",
    ],
    training_runs: &[&["hour"], &["faults"], &["sync"]],
};

/// Options of `cargo xtask bench`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Run only these measurements, and print their results without changing the page.
    #[arg(value_name = "MEASUREMENT", value_parser = names())]
    measurements: Vec<String>,
    /// Also repeat measurements that were already made at this commit.
    #[arg(long)]
    again: bool,
    /// Also add these measurements to the page, above those of the last complete run.
    #[arg(long, requires = "measurements")]
    renew: bool,
    /// Measure this build of loadgen through its command line, and write docs/benchmarks.md.
    #[arg(long, value_name = "BUILD", conflicts_with_all = ["measurements", "again", "renew"])]
    commands: Option<commands::Build>,
}

fn names() -> Vec<&'static str> {
    MEASUREMENTS.iter().map(|m| m.name).collect()
}

/// Runs the selected measurements and prints the results. Updates the page after a complete run or
/// with `--renew`.
///
/// # Errors
/// Fails if a measurement fails or a metric exceeds its limit.
pub(crate) fn run(project: &Project, options: &Options, out: &mut dyn Write) -> Result<()> {
    if let Some(build) = options.commands {
        return commands::run(project, build, out);
    }
    let all = options.measurements.is_empty();
    let provenance = Provenance::collect(project, PRODUCT_PATHS);
    // Results for uncommitted sources are printed but not cached.
    let provenance = if all || options.renew {
        Some(provenance?)
    } else {
        provenance.ok()
    };
    let cache = provenance
        .as_ref()
        .map(|provenance| ResultCache::open(project, provenance));
    let cache = cache.transpose()?;
    let is_selected =
        |m: &&Measurement| all || options.measurements.iter().any(|name| name == m.name);
    let reusable_cache = cache.as_ref().filter(|_| all && !options.again);
    let plan = MEASUREMENTS.iter().filter(is_selected).map(|measurement| {
        let cached = reusable_cache.and_then(|cache| cache.read(measurement));
        cached.ok_or(measurement)
    });
    let plan: Vec<Result<MeasurementResult<'_>, &Measurement>> = plan.collect();
    let pending: Vec<&Measurement> = plan
        .iter()
        .filter_map(|it| it.as_ref().err().copied())
        .collect();
    let harness_path = match pending.iter().all(|m| measures_agent(m)) {
        true => PathBuf::new(),
        false => HARNESS.build_with_pgo(project)?,
    };
    let commands = pending.iter().map(|m| command(project, &harness_path, m));
    let mut commands = commands.collect::<Result<Vec<_>>>()?.into_iter();
    let mut remaining_seconds: u64 = pending.iter().map(|m| m.seconds * m.runs as u64).sum();
    let clock = Stopwatch::start();
    let mut results = Vec::new();
    for planned in plan {
        let measurement = match planned {
            Ok(cached) => {
                results.push(cached);
                continue;
            }
            Err(measurement) => measurement,
        };
        remaining_seconds -= measurement.seconds * measurement.runs as u64;
        let deadline = TIME_MAX.saturating_sub(Duration::from_secs(remaining_seconds));
        let command = commands
            .next()
            .context("no command was prepared for the measurement")?;
        // Only this measurement needs Docker.
        let needs_containers = measurement.subject == Some(Subject::Site);
        let _engine = needs_containers.then(|| containers(project)).transpose()?;
        let runs =
            command.and_then(|mut command| runs(&mut command, measurement, &clock, deadline));
        let is_peer = matches!(measurement.subject, Some(Subject::Peer(_)));
        results.push(match runs {
            Ok(runs) => {
                let result = MeasurementResult::from_runs(measurement, runs);
                if let Some(cache) = &cache {
                    cache.write(&result)?;
                }
                result
            }
            Err(error) if is_peer => {
                eprintln!("xtask: skipping {}: {error:#}", measurement.name);
                MeasurementResult::missing(measurement, format!("{error:#}"))
            }
            Err(error) => return Err(error),
        });
    }
    let text = report::render(provenance.as_ref().filter(|_| all), &results);
    writeln!(out, "{text}")?;
    let path = project.root.join(PAGE);
    let page = match &provenance {
        _ if all => Some(text),
        Some(provenance) if options.renew => {
            let previous = fs::read_to_string(&path);
            let previous = previous.with_context(|| format!("read {}", path.display()))?;
            Some(report::with_newer_results(&previous, provenance, &results))
        }
        _ => None,
    };
    if let Some(page) = page {
        fs::write(&path, page).with_context(|| format!("write {}", path.display()))?;
        eprintln!("xtask: updated {PAGE}");
    }
    check_limits(&results)
}

fn check_limits(results: &[MeasurementResult<'_>]) -> Result<()> {
    let missed: Vec<&str> = results
        .iter()
        .flat_map(MeasurementResult::exceeded_limits)
        .map(|metric| metric.label)
        .collect();
    ensure!(missed.is_empty(), "limits exceeded: {}", missed.join("; "));
    Ok(())
}

/// Whether the measurement's subject is one of the two agents.
fn measures_agent(measurement: &Measurement) -> bool {
    matches!(measurement.subject, Some(Subject::Node | Subject::Site))
}

/// Prepares the command for one run. The inner error means that a third-party tool is unavailable.
fn command(
    project: &Project,
    harness_path: &Path,
    measurement: &Measurement,
) -> Result<Result<Command>> {
    let mut command = Command::new(harness_path);
    command.arg(measurement.name);
    match measurement.subject {
        None => {}
        Some(Subject::Loadgen) => {
            command.arg(LOADGEN.build(project)?);
        }
        Some(subject @ (Subject::Node | Subject::Site)) => {
            let (name, agent) = match subject {
                Subject::Node => ("node", &PBX_AGENT),
                _ => ("site", &OPENSOURCE_AGENT),
            };
            command = Command::new(harness(project, name)?);
            command.arg(static_binary(project, agent)?);
        }
        Some(Subject::Peer(peer)) => match peer.install(project) {
            Ok((binary, libraries)) => {
                command.arg(binary);
                if let Some(libraries) = libraries {
                    command.env("LD_LIBRARY_PATH", libraries);
                }
            }
            Err(error) => return Ok(Err(error)),
        },
    }
    Ok(Ok(command))
}

/// Builds a benchmark that measures another program. It is not measured itself, so the tests' profile is enough.
fn harness(project: &Project, name: &str) -> Result<PathBuf> {
    let mut bench = Build::Plain.cargo(project, "test");
    bench.args([
        "--quiet",
        "--no-run",
        "--message-format=json",
        "--bench",
        name,
    ]);
    executable_path(project.run(&format!("build-{name}"), &mut bench)?, name)
}

/// The metrics of one run, by name.
type Run = BTreeMap<String, f64>;

/// Repeats a measurement until it has enough quiet runs, or the attempts or the time run out.
fn runs(
    command: &mut Command,
    measurement: &Measurement,
    clock: &Stopwatch,
    deadline: Duration,
) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    loop {
        let quiet = runs.iter().filter(|run| is_quiet(run)).count();
        let next_run_end = clock.elapsed() + Duration::from_secs(measurement.seconds);
        let out_of_attempts = runs.len() >= ATTEMPTS_PER_RUN * measurement.runs;
        let out_of_time = runs.len() >= measurement.runs && next_run_end > deadline;
        if quiet >= measurement.runs || out_of_attempts || out_of_time {
            break;
        }
        let run = run_once(command, measurement)?;
        eprintln!(
            "xtask: {:>3} s  {} {run:?}",
            clock.elapsed().as_secs(),
            measurement.name
        );
        runs.push(run);
    }
    runs.sort_by(|a, b| background_load(a).total_cmp(&background_load(b)));
    runs.truncate(measurement.runs);
    Ok(runs)
}

fn background_load(run: &Run) -> f64 {
    run.get(BACKGROUND_LOAD).copied().unwrap_or(0.0)
}

fn is_quiet(run: &Run) -> bool {
    background_load(run) <= BACKGROUND_LOAD_PERCENT_MAX
}

fn run_once(command: &mut Command, measurement: &Measurement) -> Result<Run> {
    let name = measurement.name;
    let output = command
        .output()
        .with_context(|| format!("start {}", command.get_program().display()))?;
    ensure!(
        output.status.success(),
        "measurement {name} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    let run: Run = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("the output of {name} is not a JSON object of numbers"))?;
    for metric in measurement.metrics {
        ensure!(
            run.contains_key(metric.name),
            "{name} did not report {}",
            metric.name
        );
    }
    Ok(run)
}
