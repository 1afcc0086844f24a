//! Runs a `loadgen` binary through its command line.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::RunResult;
use tempfile::NamedTempFile;
use toml::Table;

use crate::machine::ProcessTree;

pub(crate) fn start(loadgen: &str, arguments: &[&str], out: &Path) -> Result<Child> {
    let log = fs::File::create(out.join("log"))?;
    let mut command = Command::new(loadgen);
    command.args(arguments).arg("--out").arg(out);
    let started = command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn();
    started.with_context(|| format!("start {loadgen}"))
}

/// The result of a command, which must end with one of the `accepted` exit codes.
pub(crate) fn finish(process: &mut Child, out: &Path, accepted: &[i32]) -> Result<RunResult> {
    let status = process.wait()?;
    ensure!(
        status.code().is_some_and(|code| accepted.contains(&code)),
        "{status}:\n{}",
        fs::read_to_string(out.join("log"))?
    );
    Ok(RunResult::read(&fs::read(out.join("result.json"))?)?)
}

/// Runs a command, and returns its CPU seconds and its result.
pub(crate) fn run(loadgen: &str, arguments: &[&str]) -> Result<(f64, RunResult)> {
    let out = tempfile::tempdir()?;
    let cpu_seconds = || ProcessTree::of(std::process::id()).map(|tree| tree.cpu_seconds);
    let before = cpu_seconds()?;
    let mut process = start(loadgen, arguments, out.path())?;
    process.wait()?;
    Ok((
        cpu_seconds()? - before,
        finish(&mut process, out.path(), &[0])?,
    ))
}

pub(crate) fn syncs(result: &RunResult) -> f64 {
    result.account.endpoint(Endpoint::Sync).ended[Outcome::Ok] as f64
}

pub(crate) fn failed_requests(result: &RunResult) -> f64 {
    let total = result.account.total();
    let failures = total
        .ended
        .iter()
        .filter(|(outcome, _)| !outcome.is_success() && *outcome != Outcome::Aborted);
    failures.map(|(_, count)| *count as f64).sum()
}

/// The generator's peak memory for each agent.
pub(crate) fn agent_kib(result: &RunResult) -> f64 {
    result.generator.rss_bytes_peak as f64 / 1024.0 / result.fleet.agents as f64
}

pub(crate) fn lateness_p99_ms(result: &RunResult) -> Result<f64> {
    let lateness = result.figures.lateness.context("no request was measured")?;
    Ok(lateness.p99.0 as f64 / 1e3)
}

/// A file with `steady` for this number of agents.
pub(crate) fn steady(agents: i64) -> Result<NamedTempFile> {
    modified("steady", "", |scenario| {
        scenario["population"][0]["count"] = agents.into();
    })
}

/// Like [`steady`], but the agents do nothing but sync, every 30 s times `tempo`.
pub(crate) fn only_syncs(agents: i64, tempo: f64) -> Result<NamedTempFile> {
    modified("steady", ONLY_SYNCS, |scenario| {
        scenario.remove("timeline");
        scenario["population"][0]["count"] = agents.into();
        scenario["population"][0]["tempo"] = tempo.into();
    })
}

/// A file with a shipped scenario, after `keys` have replaced its own and `edit` has changed it.
pub(crate) fn modified(
    name: &str,
    keys: &str,
    edit: impl FnOnce(&mut Table),
) -> Result<NamedTempFile> {
    let shipped = scenario::shipped::find(name).map_err(anyhow::Error::msg)?;
    let mut scenario: Table = shipped.text.parse()?;
    scenario.extend(keys.parse::<Table>()?);
    edit(&mut scenario);
    let file = NamedTempFile::new()?;
    fs::write(&file, toml::to_string(&scenario)?)?;
    Ok(file)
}

/// Replaces keys of `steady`.
const ONLY_SYNCS: &str = r#"
warm_up = "0s"
invariants = []
generator = { lateness_p99_at_most = "10s" }
population = [{ name = "nodes", count = 1, tempo = 1.0, arrival = { ramp = { over = "4s" } } }]
expect = [{ enrolled = { exactly = "all" } }, { share = { endpoint = "sync", outcome = "ok", at_least = 0.999 } }]
"#;
