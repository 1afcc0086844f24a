//! Measures how many mutants `loadgen explore` finds without a scenario written for them, and the
//! size of the shrunk scenarios.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{MUTANTS, MutantRunner, RUN_SECONDS_MAX};

/// A fleet with clusters of one and of two servers. Its timeline and expectations are not used.
const FLEET: [&str; 3] = ["operations-mix", "--agents", "6"];
/// The number of schedules for each mutant.
const BUDGET: u64 = 50;
/// The number of schedules for the unmodified code.
const BASELINE_BUDGET: u64 = 1_000;

/// Explores the unmodified code and each mutant. Each shrunk scenario must fail with its mutant and
/// not without it.
pub(crate) fn measure(runner: &MutantRunner<'_>) -> Result<BTreeMap<String, u64>> {
    let baseline = explore(runner, None, BASELINE_BUDGET)?;
    ensure!(
        baseline["exit_code"] == 0,
        "explore failed without a mutant: {baseline}"
    );
    let mut sizes = Vec::new();
    for mutant in MUTANTS {
        let name = mutant.name;
        let report = explore(runner, Some(name), BUDGET)?;
        if report["exit_code"] == 0 {
            eprintln!("xtask: explore did not find {name}");
            continue;
        }
        let finding = &report["findings"][0];
        let file = finding["file"]
            .as_str()
            .with_context(|| format!("{name}: {report}"))?;
        let fails = |mutant| -> Result<bool> {
            Ok(loadgen(runner, &["sim", file], mutant)?["verdict"] == "fail")
        };
        ensure!(fails(Some(name))?, "{file} does not fail with {name}");
        ensure!(!fails(None)?, "{file} also fails without {name}");
        sizes.push(finding["shrunk"].clone());
    }
    ensure!(
        2 * sizes.len() > MUTANTS.len(),
        "explore found only {} mutants",
        sizes.len()
    );
    let mut counts = size_statistics(&sizes);
    for (name, count) in [
        ("mutants", MUTANTS.len() as u64),
        ("mutants found", sizes.len() as u64),
        ("schedules for each mutant, at most", BUDGET),
        ("schedules without a mutant", BASELINE_BUDGET),
    ] {
        counts.insert(name.to_owned(), count);
    }
    Ok(counts)
}

fn explore(runner: &MutantRunner<'_>, mutant: Option<&str>, budget: u64) -> Result<Value> {
    let budget = budget.to_string();
    let arguments = [&["explore"][..], &FLEET, &["--runs", &budget]].concat();
    loadgen(runner, &arguments, mutant)
}

/// Runs a command and returns its JSON output.
fn loadgen(runner: &MutantRunner<'_>, arguments: &[&str], mutant: Option<&str>) -> Result<Value> {
    let name = format!("explore-{}", mutant.unwrap_or("baseline"));
    let mut command = Command::new("timeout");
    command.arg(RUN_SECONDS_MAX).arg(&runner.binary);
    command.args(arguments).args(["--json", "--out"]);
    command.arg(runner.project.target.join("mutants/results").join(&name));
    if let Some(mutant) = mutant {
        command.args(["--mutant", mutant]);
    }
    let output = runner.project.run(&name, &mut command)?;
    let mut lines = output.text.lines().filter(|line| line.starts_with('{'));
    let report = lines.find_map(|line| serde_json::from_str(line).ok());
    report.with_context(|| format!("{name} printed no verdict: {}", output.text))
}

/// The median and the maximum of each dimension of the shrunk scenarios.
fn size_statistics(sizes: &[Value]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for key in ["agents", "steps", "seconds"] {
        let mut values: Vec<u64> = sizes.iter().filter_map(|it| it[key].as_u64()).collect();
        values.sort_unstable();
        if let (Some(median), Some(most)) = (values.get(values.len() / 2), values.last()) {
            counts.insert(format!("{key} in a shrunk scenario, median"), *median);
            counts.insert(format!("{key} in a shrunk scenario, maximum"), *most);
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sizes_are_summarized_by_median_and_maximum() {
        let counts = size_statistics(&[9, 1, 2].map(|steps| json!({ "steps": steps })));
        assert_eq!(counts["steps in a shrunk scenario, median"], 2);
        assert_eq!(counts["steps in a shrunk scenario, maximum"], 9);
        assert_eq!(counts.len(), 2);
    }
}
