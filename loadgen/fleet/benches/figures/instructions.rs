//! Counts the instructions of a sync and of an enrollment with Callgrind. The counts vary far less
//! than CPU times.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use fleet::usage::ThreadGroup;
use tempfile::NamedTempFile;

use crate::callgrind::{by_stage, header};
use crate::loadgen::{finish, only_syncs, start, steady, syncs};
use crate::noop_server::NoopServer;
use crate::peers::oha_arguments;
use crate::stages::{BODY_HASH, SIGNATURE};
use crate::{Measurements, named};

/// As many as share a portal in virtual time.
const VIRTUAL_AGENTS: i64 = 100;
/// Few enough that Valgrind keeps their pace.
const LIVE_AGENTS: i64 = 30;
const EXTRA_ENROLLMENTS: i64 = 50;

/// Syncs, and the instructions by stage of the generator and of the portal.
#[derive(Default)]
struct Counts {
    syncs: f64,
    stages: [Measurements; 2],
}

impl Counts {
    fn plus(mut self, factor: f64, other: &Self) -> Self {
        self.syncs += factor * other.syncs;
        for (stages, other) in self.stages.iter_mut().zip(&other.stages) {
            for (stage, count) in other {
                *stages.entry(stage.clone()).or_default() += factor * count;
            }
        }
        self
    }

    fn divided_by(&self, divisor: f64) -> Self {
        Self::default().plus(divisor.recip(), self)
    }

    fn per_sync(&self) -> Self {
        self.divided_by(self.syncs)
    }

    fn totals(&self) -> [f64; 2] {
        self.stages.each_ref().map(|it| it.values().sum())
    }
}

/// Returns the totals, and each stage as `COLUMN/STAGE`.
pub(crate) fn measure(loadgen: &str, valgrind: &str, oha: &str) -> Result<Measurements> {
    let run = |command: &[&str], scenario: NamedTempFile| {
        let path = scenario.path().to_string_lossy();
        count(valgrind, &[&[loadgen], command, &[&path]].concat())
    };
    let sim = |duration| run(&["sim", "--duration", duration], steady(VIRTUAL_AGENTS)?);
    // The live runs are equally long, so that the progress reports of each second mostly cancel
    // out.
    let live = |agents, tempo| {
        run(
            &["run", "--shards=1", "--duration=60s"],
            only_syncs(agents, tempo)?,
        )
    };
    let oha = oha_request(valgrind, oha)?;
    let [simulated, _] = sim("130m")?.plus(-1.0, &sim("10m")?).per_sync().totals();
    let sync = live(LIVE_AGENTS, 0.02)?
        .plus(-1.0, &live(LIVE_AGENTS, 0.1)?)
        .per_sync();
    let extra = live(LIVE_AGENTS + EXTRA_ENROLLMENTS, 0.2)?.plus(-1.0, &live(LIVE_AGENTS, 0.2)?);
    let agent = extra.divided_by(EXTRA_ENROLLMENTS as f64);
    let later_syncs = agent.syncs - 1.0;
    let enrollment = agent.plus(-later_syncs, &sync);

    let stage = |name| {
        sync.stages[0].get(name).with_context(|| {
            format!("no function belongs to `{name}`; {loadgen} needs its symbols")
        })
    };
    let floor = oha + stage(SIGNATURE)? + stage(BODY_HASH)?;
    let [generator, portal] = sync.totals();
    let enrollments = enrollment.totals();
    let mut measurements = named([
        ("virtual_instructions", simulated),
        ("live_instructions", generator),
        ("portal_instructions", portal),
        ("oha_instructions", oha),
        ("floor_instructions", floor),
        ("floor_ratio", generator / floor),
        ("enrollment_instructions", enrollments[0]),
        ("portal_enrollment_instructions", enrollments[1]),
    ]);
    for (request, counts) in [("Sync", sync), ("Enrollment", enrollment)] {
        for (side, stages) in ["`loadgen`", "portal"].into_iter().zip(counts.stages) {
            for (stage, count) in stages {
                measurements.insert(format!("{request}, {side}/{stage}"), count);
            }
        }
    }
    Ok(measurements)
}

fn callgrind_options(profiles: &Path) -> [String; 4] {
    [
        "--tool=callgrind".to_owned(),
        "--trace-children=yes".to_owned(),
        // Otherwise a busy thread can keep the one that ends the run waiting for minutes.
        "--fair-sched=yes".to_owned(),
        format!("--callgrind-out-file={}/%p", profiles.display()),
    ]
}

fn count(valgrind: &str, command: &[&str]) -> Result<Counts> {
    let profiles = tempfile::tempdir()?;
    let out = tempfile::tempdir()?;
    let options = callgrind_options(profiles.path());
    let arguments = [&options.each_ref().map(String::as_str), command].concat();
    let mut process = start(valgrind, &arguments, out.path())?;
    // Enrollments under Valgrind can make a run OVERLOADED, which does not change the cost of a
    // sync.
    let result = finish(&mut process, out.path(), &[0, 3])?;
    read_profiles(profiles.path(), syncs(&result))
}

fn read_profiles(directory: &Path, syncs: f64) -> Result<Counts> {
    let mut counts = Counts {
        syncs,
        ..Counts::default()
    };
    for file in fs::read_dir(directory)? {
        let profile = fs::read_to_string(file?.path())?;
        let is_portal = header(&profile, "cmd:")?
            .split_whitespace()
            .any(|it| it == ThreadGroup::Portal.thread_name());
        for (stage, count) in by_stage(&profile)? {
            *counts.stages[usize::from(is_portal)]
                .entry(stage)
                .or_default() += count;
        }
    }
    Ok(counts)
}

/// The instructions that oha needs to post a report.
fn oha_request(valgrind: &str, oha: &str) -> Result<f64> {
    let directory = tempfile::tempdir()?;
    let mut server = NoopServer::start(directory.path())?;
    let mut run = |requests: &str| {
        let profiles = tempfile::tempdir()?;
        let before = server.stats()?;
        let output = Command::new(valgrind)
            .args(callgrind_options(profiles.path()))
            .args([oha, "-n", requests, "-c", &LIVE_AGENTS.to_string()])
            .args(oha_arguments(directory.path(), before.port))
            .output()?;
        let received = server.stats()?.requests - before.requests;
        ensure!(
            output.status.success() && received.to_string() == requests,
            "oha sent {received} of {requests} requests: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        read_profiles(profiles.path(), received as f64)
    };
    let [instructions, _] = run("6000")?.plus(-1.0, &run("1000")?).per_sync().totals();
    server.stop()?;
    Ok(instructions)
}
