//! The commands of the tiers that have no module of their own, and how their tests are counted.

use std::process::Command;

use anyhow::{Result, bail, ensure};

use super::count::{self, Count};
use super::{MissingTool, Outcome, features, pytest};
use crate::binaries::{Build, LAB_FEATURES, ensure_compiled};
use crate::fuzz::{self, Fuzzer};
use crate::mutants::{MUTANTS, MutantRunner, ensure_compiled_out, mutants_in_binary};
use crate::project::{CommandOutput, Project, parallel_map};
use crate::watchdog::KILLED;
use crate::{dist, manual, test_hooks, tidy, tools};

/// The paths whose changes invalidate the results of benchmarks and extended tests.
pub(crate) const PRODUCT_PATHS: &[&str] = &[
    "protocol",
    "agent",
    "mock-portal",
    "loadgen",
    "support/redaction",
    "scenarios",
    "results",
    "Cargo.lock",
];

pub(super) fn format(project: &Project) -> Result<Outcome> {
    let mut fmt = Command::new("cargo");
    fmt.args(["fmt", "--all", "--check", "--", "--verbose"]);
    let output = project
        .run("format", &mut fmt)?
        .ensure_success("cargo fmt would change files")?;
    let mut example = Command::new("cargo");
    example.args(["fmt", "--check", "--manifest-path", TESTCONTAINERS]);
    project
        .run("format example", &mut example)?
        .ensure_success("cargo fmt would change the testcontainers example")?;
    let passed = output
        .text
        .lines()
        .filter(|l| l.starts_with("Formatting "))
        .count();
    Ok(Outcome::all_passed(passed, "files"))
}

pub(super) fn tidy(project: &Project) -> Result<Outcome> {
    let mut report = Vec::new();
    let result = tidy::run(&project.root, &mut report);
    if result.is_err() {
        eprintln!("{}", String::from_utf8_lossy(&report));
    }
    Ok(Outcome::all_passed(result?, "checks"))
}

pub(super) fn lint(project: &Project) -> Result<Outcome> {
    let clippy = |name, features: &[&str]| {
        let mut clippy = project.checking_cargo();
        clippy
            .args([
                "clippy",
                "--quiet",
                "--workspace",
                "--all-targets",
                "--keep-going",
                "--message-format=json",
            ])
            .args(features)
            .args(["--", "-D", "warnings"]);
        ensure_compiled(project.run(name, &mut clippy)?, "clippy reports warnings")
    };
    let output = clippy("lint", &[])?;
    clippy("lint lab", &LAB_FEATURES)?;
    // The workspace enables features of `fleet` that the released pbx-agent is built without.
    let mut agent = project.checking_cargo();
    agent.args([
        "clippy",
        "--quiet",
        "--package=pbx-agent",
        "--features=no-trace",
        "--message-format=json",
        "--",
        "--deny=warnings",
    ]);
    ensure_compiled(
        project.run("lint pbx-agent", &mut agent)?,
        "clippy reports warnings in pbx-agent on its own",
    )?;
    Ok(artifacts(project, &output, "", "targets"))
}

pub(super) fn macos(project: &Project) -> Result<Outcome> {
    let toolchain = tools::macos(project).map_err(MissingTool)?;
    let mut check = Command::new("sh");
    check
        .args(["-c", r#"PATH=$0:$PATH exec cargo check "$@""#])
        .arg(toolchain)
        .args([
            "--quiet",
            "--keep-going",
            "--message-format=json",
            "--target=aarch64-apple-darwin",
            "--package=loadgen",
            "--package=mock-portal",
        ])
        .env_remove("LD_LIBRARY_PATH")
        .env("CARGO_TARGET_DIR", project.target.join("macos"))
        .env(
            "CC_aarch64_apple_darwin",
            project.root.join("xtask/rustc/macos-cc"),
        )
        .env("AR_aarch64_apple_darwin", "zig ar");
    let output = ensure_compiled(
        project.run("macos", &mut check)?,
        "the code does not compile for macOS",
    )?;
    Ok(artifacts(project, &output, "", "targets"))
}

pub(super) fn doc(project: &Project) -> Result<Outcome> {
    let mut doc = project.checking_cargo();
    doc.args([
        "doc",
        "--quiet",
        "--workspace",
        "--no-deps",
        "--keep-going",
        "--message-format=json",
    ])
    .env("RUSTDOCFLAGS", "-D warnings");
    let output = ensure_compiled(
        project.run("doc", &mut doc)?,
        "cannot build the documentation",
    )?;
    Ok(artifacts(project, &output, ".html", "crates"))
}

pub(super) fn manual(project: &Project) -> Result<Outcome> {
    let tools = tools::manual(project).map_err(MissingTool)?;
    let links = manual::check(project, &tools)?;
    Ok(Outcome::all_passed(links, "links"))
}

pub(super) fn workflows(project: &Project) -> Result<Outcome> {
    const SCRIPTS: [&str; 2] = [".github/release", ".github/start-docker"];
    let linters = tools::workflow_linters(project).map_err(MissingTool)?;
    let shellcheck = linters.join("shellcheck");
    let mut workflows = Vec::new();
    for entry in project.root.join(".github/workflows").read_dir()? {
        workflows.push(entry?.path());
    }
    let mut actionlint = Command::new(linters.join("actionlint"));
    actionlint
        .arg("-shellcheck")
        .arg(&shellcheck)
        .args(&workflows);
    project
        .run("actionlint", &mut actionlint)?
        .ensure_success("actionlint rejects a workflow")?;
    project
        .run("shellcheck", Command::new(shellcheck).args(SCRIPTS))?
        .ensure_success("ShellCheck rejects a script of the workflows")?;
    let files = workflows.len() + SCRIPTS.len();
    Ok(Outcome::all_passed(files, "files"))
}

/// Counts the workspace's artifacts with a file ending in `suffix`, whether rebuilt or already
/// fresh.
fn artifacts(
    project: &Project,
    output: &CommandOutput,
    suffix: &str,
    description: &str,
) -> Outcome {
    let passed = count::own_artifacts(&output.text, &project.root.to_string_lossy(), suffix);
    Outcome::all_passed(passed, description)
}

pub(super) fn deny(project: &Project) -> Result<Outcome> {
    let binary = tools::cargo(project, &tools::CARGO_DENY).map_err(MissingTool)?;
    let mut deny = Command::new(binary);
    deny.args(["check", "bans", "licenses", "sources"]);
    let output = project
        .run("deny", &mut deny)?
        .ensure_success("cargo deny rejects the dependencies")?;
    let verdict = output.text.lines().last().unwrap_or_default();
    let passed = verdict.split(", ").filter(|v| v.ends_with(" ok")).count();

    let mut tree = Command::new("cargo");
    tree.args([
        "tree",
        "--workspace",
        "--exclude",
        "loadgen",
        "--exclude",
        "fleet",
        "--target",
        "all",
        "--invert",
        "aws-lc-rs",
    ]);
    let output = project.run("aws-lc-rs", &mut tree)?;
    if output.success || !output.text.contains("did not match any packages") {
        output.show_tail();
        bail!(
            "a crate other than the load generator depends on aws-lc-rs (see above), or cargo tree failed"
        );
    }
    features::check(project)?;
    let description = format!("{verdict}, aws-lc-rs in the load generator only");
    // The two further checks are those of aws-lc-rs and of the features.
    Ok(Outcome::all_passed(passed + 2, &description))
}

pub(super) fn advisories(project: &Project) -> Result<Outcome> {
    let mut deny = Command::new(tools::cargo(project, &tools::CARGO_DENY)?);
    project
        .run("advisories", deny.args(["check", "advisories"]))?
        .ensure_success("cargo deny found an advisory, or could not fetch the database")?;
    Ok(Outcome::all_passed(1, "check"))
}

pub(super) fn unit_and_behaviour(project: &Project) -> Result<Outcome> {
    let mut test = Command::new("cargo");
    test.args(["test", "--workspace", "--no-fail-fast"]);
    let output = project.run("unit+behaviour", &mut test)?;
    let parsed = count::cargo_test(&output.text);
    if output.success {
        return parsed.map(Outcome::Ran);
    }
    show_failures(&output.text);
    match parsed {
        Ok(parsed) if parsed.failed > 0 => Ok(Outcome::Ran(parsed)),
        _ => {
            output.show_tail();
            bail!("cargo test failed without reporting a failed test");
        }
    }
}

/// Shows every block that a failed test printed, from the log of `cargo test`.
fn show_failures(log: &str) {
    let mut show = false;
    for line in log.lines() {
        if line.starts_with("---- ") {
            show = true;
        } else if line == "failures:" || line.starts_with("test result:") {
            show = false;
        }
        let is_failure = line.ends_with("... FAILED") || line.starts_with(KILLED);
        if show || is_failure || is_hanging(log, line) {
            eprintln!("  | {line}");
        }
    }
}

/// Whether `line` reports a slow test that has no result anywhere in the log.
fn is_hanging(log: &str, line: &str) -> bool {
    let Some((test, _)) = line.split_once(" has been running for over ") else {
        return false;
    };
    !log.contains(&format!("{test} ... "))
}

pub(super) fn vectors(project: &Project) -> Result<Outcome> {
    let python = tools::python(project, &tools::CHECKERS).map_err(MissingTool)?;
    let mut make = Command::new(&python);
    make.args(["protocol/vectors/make.py", "--check"]);
    project
        .run("vectors made", &mut make)?
        .ensure_success("the vectors differ from the output of make.py")?;
    let mut check = Command::new(python);
    check.arg("protocol/vectors/check.py");
    checker_outcome(project.run("vectors", &mut check)?)
}

pub(super) fn python_client(project: &Project) -> Result<Outcome> {
    let python = tools::python(project, &tools::CHECKERS).map_err(MissingTool)?;
    let mut client = Command::new(python);
    client
        .arg("e2e/python/run.py")
        .arg("--portal-binary")
        .arg(Build::Plain.binary(project, "mock-portal")?);
    let outcome = checker_outcome(project.run("python-client", &mut client)?)?;
    let files = ["test_signing.py", "test_verify.py", "test_portal.py"];
    pytest::add_release_tests(project, outcome, "release-tools", &files)
}

pub(super) fn hostile_requests(project: &Project) -> Result<Outcome> {
    let python = tools::python(project, &tools::HOSTILE).map_err(MissingTool)?;
    let mut command = Command::new(python);
    command
        .arg("e2e/python/hostile.py")
        .arg("--portal-binary")
        .arg(Build::Plain.binary(project, "mock-portal")?);
    checker_outcome(project.run("hostile-requests", &mut command)?)
}

/// Evaluates a checker whose output ends with `N passed, N failed`.
fn checker_outcome(output: CommandOutput) -> Result<Outcome> {
    let parsed = count::summary_line(&output.text);
    match parsed {
        Some(parsed) if output.success || parsed.failed > 0 => {
            if parsed.failed > 0 {
                output.show_tail();
            }
            Ok(Outcome::Ran(parsed))
        }
        _ => {
            output.ensure_success("the checker failed")?;
            bail!("the checker's output has no `N passed, N failed` line");
        }
    }
}

/// Fuzzing time per target.
const FUZZ_SECONDS: u32 = 5;

pub(super) fn fuzz(project: &Project) -> Result<Outcome> {
    let fuzzer = Fuzzer::build(project)?;
    let runs = parallel_map(fuzz::TARGETS, |_, target| {
        fuzzer.run(project, target, FUZZ_SECONDS)
    })?;
    let description = format!("targets, {} inputs", runs.iter().sum::<u64>());
    Ok(Outcome::all_passed(runs.len(), &description))
}

/// Seeds per scenario for the runs without a mutant. `cargo xtask prove truth` runs more.
const BASELINE_SEEDS: u64 = 10;

pub(super) fn mutants(project: &Project) -> Result<Outcome> {
    let runner = MutantRunner::build(project)?;
    let included = mutants_in_binary(project, runner.binary())?.len();
    ensure!(
        included == MUTANTS.len(),
        "the mutant build contains only {included} of the mutants"
    );
    ensure_compiled_out(project)?;
    let scenarios = runner.scenarios();
    let mut failures = Vec::new();
    for scenario in scenarios {
        failures.extend(runner.run_baseline(scenario, 1, BASELINE_SEEDS)?);
    }
    let mismatches = parallel_map(MUTANTS, |_, mutant| {
        runner.run_mutant(mutant, mutant.scenario)
    })?;
    failures.extend(mismatches.into_iter().flatten());
    failures
        .iter()
        .for_each(|failure| eprintln!("  | {failure}"));
    let seeds = scenarios.len() * BASELINE_SEEDS as usize;
    Ok(Outcome::Ran(Count {
        passed: (MUTANTS.len() + seeds).saturating_sub(failures.len()),
        failed: failures.len(),
        description: format!("{} mutants, {seeds} runs without a mutant", MUTANTS.len()),
    }))
}

pub(super) fn real_node(project: &Project) -> Result<Outcome> {
    tools::containers(project).map_err(MissingTool)?;
    test_hooks::ensure_present(project)?;
    let mut test = Build::Lab.cargo(project, "test");
    test.args(["--test", "node", "--test", "site", "--no-fail-fast"]);
    // Containers need more CPU time than the tests for which .cargo/config.toml sets the number.
    test.env("RUST_TEST_THREADS", "3");
    let output = project.run("real-node", &mut test)?;
    if !output.success {
        show_failures(&output.text);
    }
    let parsed = count::cargo_test(&(output.text + &testcontainers_example(project)?.text));
    let outcome = Outcome::Ran(parsed?);
    let mut k3s = Build::Plain.cargo(project, "build");
    project
        .run("build k3s example", k3s.args(["--example", "k3s"]))?
        .ensure_success("cannot build the k3s example")?;
    pytest::add_release_tests(project, outcome, "fleet-guide", &["test_guide.py"])
}

/// The manifest of a package outside the workspace.
const TESTCONTAINERS: &str = "e2e/testcontainers/Cargo.toml";

fn testcontainers_example(project: &Project) -> Result<CommandOutput> {
    let agent = Build::Lab.binary(project, "pbx-agent")?;
    let mut test = Command::new("cargo");
    test.args(["test", "--locked", "--manifest-path", TESTCONTAINERS])
        .env("CARGO_TARGET_DIR", project.target.join("testcontainers"))
        .env(
            "PBX_AGENT_PACKAGE",
            dist::test_package(project, &dist::PBX_AGENT, &agent)?,
        )
        .env(
            "MOCK_PORTAL_BINARY",
            Build::Plain.binary(project, "mock-portal")?,
        );
    project
        .run("testcontainers", &mut test)?
        .ensure_success("the testcontainers example failed")
}

/// The environment variable with the directory of recordings of the original agent and Manager.
pub(super) const RECORDINGS: &str = "CHECK_IN_RECORDINGS";

pub(super) fn recordings(project: &Project) -> Result<Outcome> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the recordings are outside the repository, so their path comes from the environment"
    )]
    let Some(dir) = std::env::var_os(RECORDINGS) else {
        return Ok(Outcome::NotRun(format!("{RECORDINGS} is not set")));
    };
    tools::containers(project).map_err(MissingTool)?;
    let python = tools::python(project, &tools::CHECKERS).map_err(MissingTool)?;
    let mut compare = Command::new(python);
    compare
        .arg("e2e/python/recordings.py")
        .arg("--recordings")
        .arg(dir)
        .arg("--portal-binary")
        .arg(Build::Plain.binary(project, "mock-portal")?)
        .arg("--agent-binary")
        .arg(Build::Lab.binary(project, "opensource-agent")?);
    checker_outcome(project.run("recordings", &mut compare)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_hanging_test() {
        let log = "test a has been running for over 60 seconds\n\
                   test b has been running for over 60 seconds\n\
                   test a ... ok\n";
        let hanging: Vec<&str> = log.lines().filter(|line| is_hanging(log, line)).collect();
        assert_eq!(hanging, ["test b has been running for over 60 seconds"]);
    }
}
