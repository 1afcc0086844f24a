//! `cargo xtask prove`: runs the tests that are too slow for `cargo xtask test`.
//!
//! Most extended tests are workspace tests with more seeds or cases, or the full mutant matrix.
//! They are split into parts of under nine minutes, which run in parallel, one per CPU. Live fleets
//! are the exception: they run in real time, for up to an hour. Parts that passed at this commit
//! are cached, so an interrupted run can resume.
//!
//! A test reports its coverage by printing a line `proved {"what": …, "counts": {…}}`.

mod catalog;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use crate::binaries::{Build, executable_path};
use crate::fuzz::{Fuzzer, TARGETS};
use crate::mutants::{MUTANTS, MutantRunner, explore};
use crate::project::{Project, Stopwatch, parallel_map};
use crate::report::{Provenance, group_digits};
use catalog::{CargoTest, CaseRange, EXTENDED_TESTS, ExtendedTest, HERDS, Part, Profile, Workload};

/// The `timeout` for one part.
const PART_SECONDS_MAX: &str = "540";

/// Options of `cargo xtask prove`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Run only these extended tests.
    #[arg(value_name = "TEST", value_parser = names())]
    tests: Vec<String>,
    /// Rerun parts that already passed at this commit.
    #[arg(long)]
    again: bool,
    /// Run only the first N parts of each test.
    #[arg(long, value_name = "N")]
    parts: Option<NonZeroUsize>,
    /// List the extended tests with their number of parts and their purpose, without running them.
    #[arg(long)]
    list: bool,
}

fn names() -> Vec<&'static str> {
    EXTENDED_TESTS
        .iter()
        .map(|extended_test| extended_test.name)
        .collect()
}

/// Counts of the items tested, such as seeds, by name.
type Counts = BTreeMap<String, u64>;

/// Runs the parts that have not passed yet, and prints what each test has covered.
pub(crate) fn run(project: &Project, options: &Options, out: &mut dyn Write) -> Result<()> {
    if options.list {
        for extended_test in EXTENDED_TESTS {
            let parts = extended_test.parts().len();
            writeln!(
                out,
                "{:<14} {parts:>3} parts  {}",
                extended_test.name, extended_test.description
            )?;
        }
        return Ok(());
    }

    let all = options.tests.is_empty();
    let is_selected = |name: &str| all || options.tests.iter().any(|requested| requested == name);
    let selected = EXTENDED_TESTS
        .iter()
        .filter(|extended_test| is_selected(extended_test.name));
    let prepared_tests: Vec<PreparedTest> = selected
        .map(|extended_test| PreparedTest::new(project, extended_test))
        .collect::<Result<_>>()?;

    for prepared in &prepared_tests {
        let sums = run_parts(project, prepared, options)?;
        writeln!(out, "{} passed", prepared.extended_test.name)?;
        for (name, count) in &sums {
            writeln!(out, "  {name}: {}", group_digits(&count.to_string()))?;
        }
    }
    Ok(())
}

/// Runs a test's parts, and returns the sums of their counts.
fn run_parts(project: &Project, prepared: &PreparedTest<'_>, options: &Options) -> Result<Counts> {
    let mut parts: Vec<Part> = prepared.extended_test.parts();
    parts.truncate(options.parts.map_or(usize::MAX, NonZeroUsize::get));
    // A failed part does not stop the others, so that one run reports all failures.
    let results = parallel_map(&parts, |index, part| {
        let label = format!("{} ({} of {})", part.name(), index + 1, parts.len());
        Ok(run_part(project, prepared, part, options.again, &label))
    })?;

    let mut sums = Counts::new();
    let mut failures = Vec::new();
    for result in results {
        match result {
            Ok(counts) => {
                for (name, count) in counts {
                    *sums.entry(name).or_default() += count;
                }
            }
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(sums)
}

/// Builds a test executable and returns its path.
fn build(project: &Project, test: &CargoTest) -> Result<PathBuf> {
    let mut cargo = match test.profile {
        Profile::Release => {
            let mut cargo = Command::new("cargo");
            cargo.args(["test", "--profile", "dist-speed", "--package", test.package]);
            cargo
        }
        Profile::Plain => Build::Plain.cargo(project, "test"),
        Profile::Lab => Build::Lab.cargo(project, "test"),
    };
    cargo.args(["--quiet", "--no-run", "--message-format=json"]);
    let output = project.run("prove-build", cargo.args(["--test", test.target]))?;
    executable_path(output, test.target)
}

/// An extended test that is ready to run. It uses copies of the binaries, so the sources may change
/// during the run.
struct PreparedTest<'a> {
    extended_test: &'static ExtendedTest,
    /// The directory for the copied binaries and the results of passed parts.
    cache_dir: PathBuf,
    executor: Executor<'a>,
}

enum Executor<'a> {
    Test(&'static CargoTest, PathBuf),
    Mutants(MutantRunner<'a>),
    Baseline(MutantRunner<'a>),
    Explore(MutantRunner<'a>),
    Fuzz(Fuzzer),
    Live(PathBuf),
}

impl<'a> PreparedTest<'a> {
    fn new(project: &'a Project, extended_test: &'static ExtendedTest) -> Result<Self> {
        let provenance = Provenance::collect(project, extended_test.paths)?;
        let cache_dir = project.target.join("xtask/proved").join(&provenance.commit);
        fs::create_dir_all(&cache_dir)
            .with_context(|| format!("create {}", cache_dir.display()))?;
        eprintln!("xtask: building {} …", extended_test.name);
        let copy_binary = |binary: &Path| -> Result<PathBuf> {
            let copy = cache_dir.join(format!("{}.program", extended_test.name));
            fs::copy(binary, &copy).with_context(|| format!("write {}", copy.display()))?;
            Ok(copy)
        };
        let build_runner = || -> Result<MutantRunner<'a>> {
            let runner = MutantRunner::build(project)?;
            let copy = copy_binary(runner.binary())?;
            Ok(runner.with_binary(copy))
        };
        let executor = match &extended_test.workload {
            Workload::Test(test) => Executor::Test(test, copy_binary(&build(project, test)?)?),
            Workload::Mutants => Executor::Mutants(build_runner()?),
            Workload::Baseline => Executor::Baseline(build_runner()?),
            Workload::Explore => Executor::Explore(build_runner()?),
            Workload::Fuzz => Executor::Fuzz(Fuzzer::build(project)?),
            Workload::Live => {
                Executor::Live(copy_binary(&Build::Plain.binary(project, "loadgen")?)?)
            }
        };
        Ok(Self {
            extended_test,
            cache_dir,
            executor,
        })
    }
}

/// Returns a part's counts from the cache, or runs the part.
fn run_part(
    project: &Project,
    prepared: &PreparedTest<'_>,
    part: &Part,
    again: bool,
    label: &str,
) -> Result<Counts> {
    let path = prepared.cache_dir.join(format!("{}.json", part.name()));
    if !again && let Ok(text) = fs::read_to_string(&path) {
        eprintln!("xtask: {label} already passed");
        return serde_json::from_str::<Value>(&text)
            .ok()
            .and_then(|value| counts(&value))
            .with_context(|| {
                format!("the cached result {} is damaged; remove it", path.display())
            });
    }
    eprintln!("xtask: {label} …");
    let clock = Stopwatch::start();
    let counts = match &prepared.executor {
        Executor::Test(test, binary) => run_cargo_test(project, part, test, binary)?,
        Executor::Mutants(runner) => run_mutants(runner, part)?,
        Executor::Baseline(runner) => run_baseline(runner, part)?,
        Executor::Explore(runner) => explore::measure(runner)?,
        Executor::Fuzz(fuzzer) => run_fuzzer(project, fuzzer, part)?,
        Executor::Live(loadgen) => run_live(project, loadgen, part)?,
    };
    let text = json!({ "counts": counts }).to_string();
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    eprintln!("xtask: {label} passed in {} s", clock.elapsed().as_secs());
    Ok(counts)
}

/// Runs a workspace test. A filter that matches no test prints no counts, and therefore fails.
fn run_cargo_test(
    project: &Project,
    part: &Part,
    test: &CargoTest,
    binary: &Path,
) -> Result<Counts> {
    let mut command = Command::new("timeout");
    command
        .arg(PART_SECONDS_MAX)
        .arg(binary)
        .args(["--exact", test.name]);
    command.envs(test.env_var);
    if let Some(CaseRange { first, count }) = part.cases {
        command.env("PBX_LAB_FIRST_SEED", first.to_string());
        command.env("PBX_LAB_SEEDS", count.to_string());
    }
    let output = project
        .run(&format!("prove-{}", part.name()), &mut command)?
        .ensure_success(&format!(
            "{} failed, or did not finish within {PART_SECONDS_MAX} s",
            part.name()
        ))?;
    parse_counts(&output.text).with_context(|| format!("{} did not report its counts", test.name))
}

/// Runs the part's mutants in every scenario.
fn run_mutants(runner: &MutantRunner<'_>, part: &Part) -> Result<Counts> {
    let CaseRange { first, count } = part.cases.unwrap_or_default();
    let mutants = MUTANTS.iter().skip(first as usize).take(count as usize);
    let mut runs = 0;
    let mut failures = Vec::new();
    for mutant in mutants {
        for scenario in runner.scenarios() {
            failures.extend(runner.run_mutant(mutant, scenario)?);
            runs += 1;
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(Counts::from([
        ("mutants".to_owned(), count),
        ("runs of a mutant through a scenario".to_owned(), runs),
    ]))
}

/// Runs every scenario without a mutant, for the part's seeds.
fn run_baseline(runner: &MutantRunner<'_>, part: &Part) -> Result<Counts> {
    let CaseRange { first, count } = part.cases.unwrap_or_default();
    let mut runs = 0;
    let mut failures = Vec::new();
    for scenario in runner.scenarios() {
        failures.extend(runner.run_baseline(scenario, first, count)?);
        runs += count;
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(Counts::from([
        ("seeds".to_owned(), count),
        ("runs of a scenario".to_owned(), runs),
    ]))
}

/// Fuzzing time per target.
const FUZZ_SECONDS: u32 = 60;

fn run_fuzzer(project: &Project, fuzzer: &Fuzzer, part: &Part) -> Result<Counts> {
    let number = part.cases.unwrap_or_default().first;
    let target = TARGETS[number as usize];
    let runs = fuzzer.run(project, target, FUZZ_SECONDS)?;
    Ok(Counts::from([(format!("inputs of `{target}`"), runs)]))
}

/// The fleet size for live runs.
const LIVE_AGENTS: u64 = 1_000;

/// Runs one scenario of `scenarios/herds/` with `loadgen run`.
fn run_live(project: &Project, loadgen: &Path, part: &Part) -> Result<Counts> {
    let number = part.cases.unwrap_or_default().first;
    let herd = HERDS[number as usize];
    let mut run = Command::new(loadgen);
    run.arg("run")
        .arg(project.root.join(format!("scenarios/herds/{herd}.toml")))
        .args(["--agents", &LIVE_AGENTS.to_string(), "--out"])
        .arg(project.target.join("xtask/live").join(herd));
    project
        .run(&format!("prove-{}", part.name()), &mut run)?
        .ensure_success(&format!("the live run of {herd} failed"))?;
    Ok(Counts::from([
        ("agents".to_owned(), LIVE_AGENTS),
        ("scenarios".to_owned(), 1),
    ]))
}

/// Sums the counts in a test's `proved` lines. Fails unless at least one count is positive.
fn parse_counts(text: &str) -> Result<Counts> {
    let mut sums = Counts::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("proved ")) {
        let value: Value =
            serde_json::from_str(line).context("a `proved` line is not valid JSON")?;
        let counts = counts(&value).context("a `proved` line has no counts")?;
        for (name, count) in counts {
            *sums.entry(name).or_default() += count;
        }
    }
    ensure!(
        sums.values().any(|count| *count > 0),
        "no `proved` line has a count above zero"
    );
    Ok(sums)
}

fn counts(value: &Value) -> Option<Counts> {
    let counts = value.get("counts")?.as_object()?;
    counts
        .iter()
        .map(|(name, count)| Some((name.clone(), count.as_u64()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_counts_are_summed() {
        let text = "running 1 test\n\nproved {\"what\":\"x\",\"counts\":{\"seeds\":2,\"agents\":3}}\n.\n\
                    proved {\"what\":\"y\",\"counts\":{\"seeds\":1}}\n";
        let sums = parse_counts(text).unwrap();
        assert_eq!(
            sums,
            Counts::from([("seeds".to_owned(), 3), ("agents".to_owned(), 3)])
        );
    }

    #[test]
    fn output_without_counts_is_an_error() {
        for text in [
            "test result: ok. 0 passed",
            "proved {\"counts\":{\"seeds\":0}}",
            "proved {}",
            "proved x",
        ] {
            assert!(parse_counts(text).is_err(), "{text}");
        }
    }
}
