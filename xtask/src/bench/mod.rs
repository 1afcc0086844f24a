//! `cargo xtask bench`: measures the binaries that users install, and writes `docs/benchmarks.md`.
//!
//! Each run of a measurement is a separate process. A measurement's section of the page is updated
//! as soon as it is complete. A figure over its limit is marked as missed and fails the command.

mod measurements;
mod report;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::binaries::{Build, executable_path};
use crate::dist::{OPENSOURCE_AGENT, PBX_AGENT, static_binary};
use crate::project::Project;
use crate::release::{LOADGEN_RELEASE, MOCK_PORTAL_RELEASE};
use crate::report::Provenance;
use crate::test::PRODUCT_PATHS;
use crate::tools;
use measurements::{BACKGROUND_LOAD, MEASUREMENTS, Measurement, Subject};

const PAGE: &str = "docs/benchmarks.md";
/// The machine counts as idle while other programs use at most this share of its CPUs.
const IDLE_PERCENT_MAX: f64 = 5.0;

/// Options of `cargo xtask bench`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Run only these measurements, and keep the other sections of the page.
    #[arg(value_name = "MEASUREMENT", value_parser = names())]
    measurements: Vec<String>,
}

fn names() -> Vec<&'static str> {
    MEASUREMENTS.iter().map(|it| it.name).collect()
}

/// The figures of one run, by name.
type Run = BTreeMap<String, f64>;

/// Runs the selected measurements, prints their results and updates the page.
///
/// # Errors
/// Fails if a measurement fails or a figure exceeds its limit.
pub(crate) fn run(project: &Project, options: &Options, out: &mut dyn Write) -> Result<()> {
    let provenance = Provenance::collect(project, PRODUCT_PATHS)?;
    let is_selected = |it: &&Measurement| {
        options.measurements.is_empty() || options.measurements.iter().any(|name| name == it.name)
    };
    // Everything is built first, so that a build failure does not waste a long measurement.
    let plan = MEASUREMENTS
        .iter()
        .filter(is_selected)
        .map(|it| Ok((it, command(project, it)?)));
    let plan: Vec<(&Measurement, Command)> = plan.collect::<Result<_>>()?;
    let path = project.root.join(PAGE);
    let mut missed = Vec::new();
    for (measurement, mut command) in plan {
        let runs = (0..measurement.runs).map(|_| run_once(&mut command, measurement));
        let runs: Vec<Run> = runs.collect::<Result<_>>()?;
        let section = report::section(measurement, &provenance, &runs);
        write!(out, "{section}{}", report::stage_table(&runs))?;
        let page = fs::read_to_string(&path).unwrap_or_default();
        fs::write(&path, report::with_section(&page, measurement, &section))
            .with_context(|| format!("write {}", path.display()))?;
        missed.extend(report::missed_limits(measurement, &runs));
    }
    ensure!(missed.is_empty(), "limits exceeded: {}", missed.join("; "));
    Ok(())
}

/// Builds and installs what a measurement needs, and returns the command for one run.
fn command(project: &Project, measurement: &Measurement) -> Result<Command> {
    let mut command;
    match measurement.subject {
        Subject::Loadgen => command = loadgen_harness(project, measurement)?,
        Subject::LoadgenAndPeers => {
            command = loadgen_harness(project, measurement)?;
            command.args(tools::peers(project)?);
        }
        Subject::LoadgenPeersAndPortal => {
            tools::nginx(project)?;
            command = loadgen_harness(project, measurement)?;
            command.args(tools::peers(project)?);
            command.arg(MOCK_PORTAL_RELEASE.build(project)?);
        }
        Subject::LoadgenAndValgrind => {
            command = loadgen_harness(project, measurement)?;
            command.arg(tools::valgrind(project)?);
            command.arg(tools::cargo(project, &tools::OHA)?);
        }
        Subject::Node => {
            command = Command::new(harness(project, "node")?);
            command.arg(static_binary(project, &PBX_AGENT)?);
        }
        Subject::Site => {
            tools::containers(project)?;
            command = Command::new(harness(project, "site")?);
            command.arg(static_binary(project, &OPENSOURCE_AGENT)?);
        }
    }
    Ok(command)
}

fn loadgen_harness(project: &Project, measurement: &Measurement) -> Result<Command> {
    let mut command = Command::new(harness(project, "figures")?);
    command
        .arg(measurement.name)
        .arg(LOADGEN_RELEASE.build(project)?);
    Ok(command)
}

/// Builds a benchmark that measures another program. It is not measured itself, so the tests'
/// profile is enough.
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
    eprintln!("xtask: {name} {run:?}");
    let background_percent = run.get(BACKGROUND_LOAD);
    if background_percent.is_some_and(|percent| *percent > IDLE_PERCENT_MAX) {
        eprintln!("xtask: other programs were busy during this run; repeat it on an idle machine");
    }
    Ok(run)
}
