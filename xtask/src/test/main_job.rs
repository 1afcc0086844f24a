//! The `main-job` tier: the README's first command.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use super::Outcome;
use crate::binaries::Build;
use crate::project::Project;

const ATTEMPTS: usize = 3;

pub(super) fn check(project: &Project) -> Result<Outcome> {
    let loadgen = Build::Plain.binary(project, "loadgen")?;
    let out = project.target.join("xtask/main-job");
    repeat_if_overloaded(|| {
        super::release::recreate(&out)?;
        let mut run = Command::new(&loadgen);
        let output = project.run("main-job", run.args(["run", "steady", "--out"]).arg(&out))?;
        if !output.success {
            output.show_tail();
        }
        let text = fs::read(out.join("result.json")).context("the run left no result")?;
        let result: Value = serde_json::from_slice(&text).context("read result.json")?;
        let last = output.text.lines().last().unwrap_or_default();
        ensure!(
            result["verdict"] != "pass" || output.success && last.starts_with("PASS"),
            "the run passed, but its exit code or its last line ({last:?}) disagrees"
        );
        Ok(result)
    })
}

/// `run` returns a `result.json`. An overload counts as a failure only if a busy host does not
/// explain it.
fn repeat_if_overloaded(mut run: impl FnMut() -> Result<Value>) -> Result<Outcome> {
    let mut reason = String::new();
    let mut was_always_busy = true;
    for _ in 0..ATTEMPTS {
        let result = run()?;
        reason = result["reason"].as_str().unwrap_or_default().to_owned();
        match result["verdict"].as_str() {
            Some("pass") => {
                let passed = result["expectations"].as_array().map_or(0, Vec::len);
                let description = format!("expectations; PASS {reason}");
                return Ok(Outcome::all_passed(passed, &description));
            }
            Some("overloaded") if result["details"]["panics"].is_null() => {
                let cause = result["details"]["cpu_pressure"][0]["cause"].as_str();
                was_always_busy &= matches!(cause, Some("other_programs" | "hypervisor"));
            }
            _ => bail!("the run did not pass: {reason}"),
        }
    }
    let message = format!("OVERLOADED {ATTEMPTS} times: {reason}");
    ensure!(was_always_busy, message);
    Ok(Outcome::Deferred(message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn panic_is_not_repeated() {
        let panicked = json!({"verdict": "overloaded", "details": {"panics": [{}]}});
        let mut results = [panicked, json!({"verdict": "pass"})].into_iter();
        assert!(repeat_if_overloaded(|| Ok(results.next().unwrap())).is_err());
    }

    #[test]
    fn repeats_only_an_overload_and_excuses_only_a_busy_host() {
        let outcome = |runs: &[(&str, &str)]| {
            let mut runs = runs.iter();
            repeat_if_overloaded(|| {
                let (verdict, cause) = runs.next().unwrap();
                Ok(json!({"verdict": verdict, "details": {"cpu_pressure": [{"cause": cause}]}}))
            })
        };
        let [own, others, stolen] =
            ["generator", "other_programs", "hypervisor"].map(|it| ("overloaded", it));
        assert!(matches!(
            outcome(&[own, stolen, ("pass", "")]),
            Ok(Outcome::Ran(_))
        ));
        assert!(matches!(
            outcome(&[others, stolen, others]),
            Ok(Outcome::Deferred(_))
        ));
        assert!(outcome(&[others, own, others]).is_err());
        assert!(outcome(&[("fail", "hypervisor"), ("pass", "")]).is_err());
    }
}
