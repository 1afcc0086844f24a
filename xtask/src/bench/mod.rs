//! `cargo xtask bench`: measures the product and writes `docs/component-benchmarks.md`, or with
//! `--commands` `docs/benchmarks.md`.
//!
//! Each measurement is made several times, each time in a process of its own, and the median counts. Where others take
//! much of the machine meanwhile, a measurement is made again, as long as the time for the whole allows it, and the
//! quietest count. A figure over its bound is written down as missed, and the command fails.
//! Programs that others make are installed for it; one that cannot be had or run is written down as not measured.
//!
//! What was measured at a commit on this machine is kept beside what was built: a whole that was interrupted goes on where it was.

mod commands;
mod figures;
mod kept;
mod page;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::dist::{OPENSOURCE_AGENT, PBX_AGENT, static_program};
use crate::page::Origin;
use crate::programs::{Build, built};
use crate::project::{Project, Stopwatch};
use crate::release::{LOADGEN, Release};
use crate::test::MEASURED;
use crate::tools::containers;
use figures::{MEASUREMENTS, Measurement, OTHERS, Program};
use kept::Kept;
use page::Measured;

/// How long the whole is to take, building and installing not counted. A slow machine takes longer, and measures nothing twice.
const TIME_MAX: Duration = Duration::from_mins(47);
/// How often a measurement is made at most, for each time that counts: on a busy machine the first must not take the
/// time of all.
const TRIES_A_RUN: usize = 3;
/// A run in which others took a larger share of the processors is made again if there is time.
const OTHERS_PERCENT_MAX: f64 = 5.0;
const PAGE: &str = "docs/component-benchmarks.md";
/// What measures. The code of `loadgen` is in it, and is compiled as in the `loadgen` that is given away.
const FIGURES: Release = Release {
    name: "figures",
    package: "fleet",
    cargo: &[
        "bench",
        "--no-run",
        "--profile",
        "dist-speed",
        "--bench",
        "figures",
    ],
    work: &[&["hour"], &["faults"], &["sync"]],
};

/// How `cargo xtask bench` runs.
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

/// Measures, prints the page or the figures that were asked for, and writes the page if it is whole.
///
/// # Errors
/// When something could not be measured, or a figure misses its bound.
pub(crate) fn run(project: &Project, options: &Options, out: &mut dyn Write) -> Result<()> {
    if let Some(build) = options.commands {
        return commands::run(project, build, out);
    }
    let all = options.measurements.is_empty();
    let origin = Origin::of(project, MEASURED);
    // What is tried out while the sources change is printed, and not kept.
    let origin = if all || options.renew {
        Some(origin?)
    } else {
        origin.ok()
    };
    let kept = origin.as_ref().map(|origin| Kept::of(project, origin));
    let kept = kept.transpose()?;
    let chosen = |m: &&Measurement| all || options.measurements.iter().any(|name| name == m.name);
    let known = kept.as_ref().filter(|_| all && !options.again);
    let plan = MEASUREMENTS.iter().filter(chosen).map(|measurement| {
        let measured = known.and_then(|kept| kept.read(measurement));
        measured.ok_or(measurement)
    });
    let plan: Vec<Result<Measured<'_>, &Measurement>> = plan.collect();
    let to_make: Vec<&Measurement> = plan
        .iter()
        .filter_map(|it| it.as_ref().err().copied())
        .collect();
    let figures = match to_make.iter().all(|m| is_of_node(m)) {
        true => PathBuf::new(),
        false => FIGURES.profiled(project)?,
    };
    let commands = to_make.iter().map(|m| command(project, &figures, m));
    let mut commands = commands.collect::<Result<Vec<_>>>()?.into_iter();
    let mut left: u64 = to_make.iter().map(|m| m.seconds * m.runs as u64).sum();
    let clock = Stopwatch::start();
    let mut measured = Vec::new();
    for planned in plan {
        let measurement = match planned {
            Ok(known) => {
                measured.push(known);
                continue;
            }
            Err(measurement) => measurement,
        };
        left -= measurement.seconds * measurement.runs as u64;
        let until = TIME_MAX.saturating_sub(Duration::from_secs(left));
        let command = commands.next().context("each has its command")?;
        // It would take its part of the processors from the others.
        let needs_containers = measurement.program == Some(Program::Site);
        let _engine = needs_containers.then(|| containers(project)).transpose()?;
        let runs = command.and_then(|mut command| runs(&mut command, measurement, &clock, until));
        let of_peer = matches!(measurement.program, Some(Program::Peer(_)));
        measured.push(match runs {
            Ok(runs) => {
                let made = Measured::made(measurement, runs);
                if let Some(kept) = &kept {
                    kept.write(&made)?;
                }
                made
            }
            Err(why) if of_peer => {
                eprintln!("xtask: {} is not measured: {why:#}", measurement.name);
                Measured::missing(measurement, format!("{why:#}"))
            }
            Err(why) => return Err(why),
        });
    }
    let text = page::write(origin.as_ref().filter(|_| all), &measured);
    writeln!(out, "{text}")?;
    let path = project.root.join(PAGE);
    let page = match &origin {
        _ if all => Some(text),
        Some(origin) if options.renew => {
            let before = fs::read_to_string(&path);
            let before = before.with_context(|| format!("read {}", path.display()))?;
            Some(page::renewed(&before, origin, &measured))
        }
        _ => None,
    };
    if let Some(page) = page {
        fs::write(&path, page).with_context(|| format!("write {}", path.display()))?;
        eprintln!("xtask: {PAGE} is written");
    }
    check_limits(&measured)
}

fn check_limits(measured: &[Measured<'_>]) -> Result<()> {
    let missed: Vec<&str> = measured
        .iter()
        .flat_map(Measured::misses)
        .map(|figure| figure.what)
        .collect();
    ensure!(missed.is_empty(), "missed: {}", missed.join("; "));
    Ok(())
}

/// Whether the program that is measured is one that nodes are given.
fn is_of_node(measurement: &Measurement) -> bool {
    matches!(measurement.program, Some(Program::Node | Program::Site))
}

/// What makes a measurement once. A peer's program that cannot be had is the inner error.
fn command(
    project: &Project,
    figures: &Path,
    measurement: &Measurement,
) -> Result<Result<Command>> {
    let mut command = Command::new(figures);
    command.arg(measurement.name);
    match measurement.program {
        None => {}
        Some(Program::Loadgen) => {
            command.arg(LOADGEN.build(project)?);
        }
        Some(program @ (Program::Node | Program::Site)) => {
            let (name, agent) = match program {
                Program::Node => ("node", &PBX_AGENT),
                _ => ("site", &OPENSOURCE_AGENT),
            };
            command = Command::new(harness(project, name)?);
            command.arg(static_program(project, agent)?);
        }
        Some(Program::Peer(peer)) => match peer.installed(project) {
            Ok((program, libraries)) => {
                command.arg(program);
                if let Some(libraries) = libraries {
                    command.env("LD_LIBRARY_PATH", libraries);
                }
            }
            Err(why) => return Ok(Err(why)),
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
    built(project.run(&format!("build-{name}"), &mut bench)?, name)
}

/// One run's figures by name.
type Run = BTreeMap<String, f64>;

/// Makes a measurement until there are enough quiet runs, or no time for more.
fn runs(
    command: &mut Command,
    measurement: &Measurement,
    clock: &Stopwatch,
    until: Duration,
) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    loop {
        let quiet = runs.iter().filter(|run| is_quiet(run)).count();
        let one_more = clock.passed() + Duration::from_secs(measurement.seconds);
        let is_tried_enough = runs.len() >= TRIES_A_RUN * measurement.runs;
        let has_no_time = runs.len() >= measurement.runs && one_more > until;
        if quiet >= measurement.runs || is_tried_enough || has_no_time {
            break;
        }
        let run = once(command, measurement)?;
        eprintln!(
            "xtask: {:>3} s  {} {run:?}",
            clock.passed().as_secs(),
            measurement.name
        );
        runs.push(run);
    }
    runs.sort_by(|a, b| others(a).total_cmp(&others(b)));
    runs.truncate(measurement.runs);
    Ok(runs)
}

fn others(run: &Run) -> f64 {
    run.get(OTHERS).copied().unwrap_or(0.0)
}

fn is_quiet(run: &Run) -> bool {
    others(run) <= OTHERS_PERCENT_MAX
}

fn once(command: &mut Command, measurement: &Measurement) -> Result<Run> {
    let name = measurement.name;
    let done = command
        .output()
        .with_context(|| format!("start {}", command.get_program().display()))?;
    ensure!(
        done.status.success(),
        "{name} could not be measured: {}",
        String::from_utf8_lossy(&done.stderr).trim()
    );
    let run: Run = serde_json::from_slice(&done.stdout)
        .with_context(|| format!("{name} printed something else than figures"))?;
    for figure in measurement.figures {
        ensure!(
            run.contains_key(figure.name),
            "{name} printed no {}",
            figure.name
        );
    }
    Ok(run)
}
