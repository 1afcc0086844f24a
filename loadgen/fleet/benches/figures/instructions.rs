//! Counts the instructions of one sync with Valgrind. Unlike CPU time, the count does not depend on what else the machine does.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use fleet::usage::ThreadGroup;

use crate::loadgen::{only_syncs, run, steady, syncs};
use crate::{Measurements, named};

/// As many as share a portal in virtual time.
const AGENTS: i64 = 100;

/// The instructions of a sync, live and in virtual time.
pub(crate) fn measure(loadgen: &str, valgrind: &str) -> Result<Measurements> {
    let per_sync = |command: &[&str], scenario: &Path, durations: [&str; 2]| -> Result<[f64; 2]> {
        let scenario = scenario.to_string_lossy();
        let [short, long] = durations.map(|duration| {
            let arguments = [&[loadgen], command, &[&scenario, "--duration", duration]];
            count(valgrind, &arguments.concat())
        });
        let ((short_syncs, short), (long_syncs, long)) = (short?, long?);
        Ok([0, 1].map(|part| (long[part] - short[part]) / (long_syncs - short_syncs)))
    };
    let [simulated, _] = per_sync(&["sim"], steady(AGENTS)?.path(), ["10m", "130m"])?;
    // At a smaller tempo, agents under Valgrind would overrun their Leases.
    let live = ["run", "--shards=1"];
    let [generator, portal] = per_sync(&live, only_syncs(AGENTS, 0.2)?.path(), ["40s", "160s"])?;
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
    let (_, result) = run(valgrind, &[&options, command].concat())?;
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
