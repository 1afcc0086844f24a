//! Ten thousand hosts that check in at their real pace, their Managers and all on this machine, by the program that people run.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow, ensure};
use record::RunResult;
use scenario::shipped;
use toml::{Table, Value};

use crate::Figures;
use crate::ten_thousand::failed;

const HOSTS: i64 = 10_000;

pub(crate) fn measure(loadgen: &str) -> Result<Figures> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("hosts.toml");
    fs::write(&file, scenario()?)?;
    let run = Command::new(loadgen)
        .args(["run", "--screen", "off", "--out"])
        .args([folder.path(), &file])
        .stdout(Stdio::null())
        .output()
        .with_context(|| format!("start {loadgen}"))?;
    let result = fs::read(folder.path().join("result.json"));
    let result = result.with_context(|| String::from_utf8_lossy(&run.stderr).into_owned())?;
    let result = RunResult::read(&result)?;
    let errors = result.counter_errors();
    ensure!(
        errors.is_empty(),
        "request counters are inconsistent: {errors:?}"
    );
    let failed = failed(&result);
    ensure!(failed.is_empty(), "calls failed: {failed:?}");
    ensure!(
        run.status.success(),
        "{}",
        String::from_utf8_lossy(&run.stderr)
    );
    let lateness = result.figures.lateness.context("no call was made")?;
    Ok([
        ("lateness_p99_ms", lateness.p99.0 as f64 / 1e3),
        ("lateness_p50_ms", lateness.p50.0 as f64 / 1e3),
    ]
    .into())
}

/// What `check-in-fleet` has, with more hosts and at the real pace. All have their configuration before anything is counted.
fn scenario() -> Result<String> {
    let fleet = shipped::find("check-in-fleet").map_err(|why| anyhow!(why))?;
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
