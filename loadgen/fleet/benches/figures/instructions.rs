//! Counts the instructions of one sync with Valgrind. Unlike CPU time, the count does not depend on what else the machine does.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use fleet::usage::ThreadGroup;

use crate::loadgen::{finish, only_syncs, start, steady, syncs};
use crate::{Measurements, named};

/// As many as share a portal in virtual time.
const VIRTUAL_AGENTS: i64 = 100;
/// Few enough that Valgrind keeps their pace.
const LIVE_AGENTS: i64 = 30;

/// The instructions of a sync, live and in virtual time.
pub(crate) fn measure(loadgen: &str, valgrind: &str) -> Result<Measurements> {
    let per_sync = |command: &[&str], runs: [(&Path, &str); 2]| -> Result<[f64; 2]> {
        let [few, many] = runs.map(|(scenario, duration)| {
            let scenario = scenario.to_string_lossy();
            let arguments = [&[loadgen], command, &[&scenario, "--duration", duration]];
            count(valgrind, &arguments.concat())
        });
        let ((few_syncs, few), (many_syncs, many)) = (few?, many?);
        Ok([0, 1].map(|part| (many[part] - few[part]) / (many_syncs - few_syncs)))
    };
    let steady = steady(VIRTUAL_AGENTS)?;
    let [simulated, _] = per_sync(&["sim"], [(steady.path(), "10m"), (steady.path(), "130m")])?;
    // The live runs are equally long, so that the progress reports of each second cancel out.
    let (slow, fast) = (
        only_syncs(LIVE_AGENTS, 0.1)?,
        only_syncs(LIVE_AGENTS, 0.02)?,
    );
    let runs = [(slow.path(), "60s"), (fast.path(), "60s")];
    let [generator, portal] = per_sync(&["run", "--shards=1"], runs)?;
    Ok(named([
        ("virtual_instructions", simulated),
        ("live_instructions", generator),
        ("portal_instructions", portal),
    ]))
}

/// Runs a command. Returns its syncs, and the instructions of its other processes and of its portal processes.
fn count(valgrind: &str, command: &[&str]) -> Result<(f64, [f64; 2])> {
    let reports = tempfile::tempdir()?;
    let report_option = format!("--cachegrind-out-file={}/%p", reports.path().display());
    let options = [
        "--tool=cachegrind",
        "--cache-sim=no",
        "--trace-children=yes",
        &report_option,
    ];
    let out = tempfile::tempdir()?;
    let process = start(valgrind, &[&options, command].concat(), out.path())?;
    // Enrollments under Valgrind can make a run OVERLOADED, which does not change the cost of a sync.
    let result = finish(process, out.path(), &[0, 3])?;
    let mut instructions = [0.0; 2];
    for report in fs::read_dir(&reports)? {
        let report = fs::read_to_string(report?.path())?;
        let field = |name: &str| {
            let value = report.lines().find_map(|line| line.strip_prefix(name));
            value.with_context(|| format!("Valgrind's report has no `{name}`"))
        };
        let mut arguments = field("cmd:")?.split_whitespace();
        let is_portal = arguments.any(|it| it == ThreadGroup::Portal.thread_name());
        instructions[usize::from(is_portal)] += field("summary:")?.trim().parse::<f64>()?;
    }
    Ok((syncs(&result), instructions))
}
