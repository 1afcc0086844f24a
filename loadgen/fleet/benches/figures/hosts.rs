//! Runs the `loadgen` binary with 10,000 hosts that check in at real-time intervals, with their
//! Managers on the same machine.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow, ensure};
use record::RunResult;
use scenario::shipped;
use toml::{Table, Value};

use crate::Measurements;
use crate::ten_thousand::failed_requests;

const HOSTS: i64 = 10_000;

pub(crate) fn measure(loadgen: &str) -> Result<Measurements> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("hosts.toml");
    fs::write(&file, scenario()?)?;
    let run = Command::new(loadgen)
        .args(["run", "--screen", "off", "--out"])
        .args([directory.path(), &file])
        .stdout(Stdio::null())
        .output()
        .with_context(|| format!("start {loadgen}"))?;
    let result = fs::read(directory.path().join("result.json"));
    let result = result.with_context(|| String::from_utf8_lossy(&run.stderr).into_owned())?;
    let result = RunResult::read(&result)?;
    let errors = result.counter_errors();
    ensure!(
        errors.is_empty(),
        "request counters are inconsistent: {errors:?}"
    );
    let failures = failed_requests(&result);
    ensure!(failures.is_empty(), "requests failed: {failures:?}");
    ensure!(
        run.status.success(),
        "{}",
        String::from_utf8_lossy(&run.stderr)
    );
    let lateness = result.figures.lateness.context("no request was measured")?;
    Ok([
        ("lateness_p99_ms", lateness.p99.0 as f64 / 1e3),
        ("lateness_p50_ms", lateness.p50.0 as f64 / 1e3),
    ]
    .into())
}

/// Returns `check-in-fleet` with more hosts and in real time. The warm-up lasts until every host
/// has its configuration.
fn scenario() -> Result<String> {
    let fleet = shipped::find("check-in-fleet").map_err(|error| anyhow!(error))?;
    let mut scenario: Table = fleet.text.parse()?;
    let mut set = |name: &str, value: Value| scenario.insert(name.to_owned(), value);
    set("name", "ten-thousand-hosts".into());
    set("warm_up", "80s".into());
    set("duration", "140s".into());
    let enrolled: Table = "enrolled = { exactly = \"all\" }".parse()?;
    set("expect", vec![Value::Table(enrolled)].into());
    let populations = scenario.get_mut("population").and_then(Value::as_array_mut);
    let population = populations.and_then(|all| all.first_mut()?.as_table_mut());
    let population = population.context("the scenario `check-in-fleet` has a population")?;
    population.insert("count".to_owned(), HOSTS.into());
    population.insert("tempo".to_owned(), Value::Float(1.0));
    let arrival: Table = "ramp = { over = \"40s\" }".parse()?;
    population.insert("arrival".to_owned(), Value::Table(arrival));
    Ok(toml::to_string(&scenario)?)
}
