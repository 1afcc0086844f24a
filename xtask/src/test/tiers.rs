//! The tiers: what each runs, and where its count comes from.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::count::{self, Count};
use super::{Ending, api, pytest};
use crate::fuzz::{self, Fuzzer};
use crate::mutants::{MUTANTS, Mutated, named_in};
use crate::programs::{Build, compiled};
use crate::project::{Finished, KILLED, Project, at_once};
use crate::{tidy, tools};

/// One tier of tests.
pub(super) struct Tier {
    pub(super) name: &'static str,
    pub(super) proves: &'static str,
    /// How many there were when somebody last looked, or a little less.
    pub(super) at_least: usize,
    pub(super) run: fn(&Project) -> Result<Ending>,
}

/// The tier that wraps `cargo test --workspace`. It runs only when it is named.
pub(super) const CARGO_TEST: &str = "unit+behaviour";

/// Tiers that need root or Docker. They run only when they are named.
pub(super) const PRIVILEGED: [&str; 6] = [
    "kubelet",
    "kubelet-smoke",
    "firmware-smoke",
    "firmware",
    "real-node",
    "recordings",
];

/// All tiers, quick ones first.
pub(super) const TIERS: &[Tier] = &[
    Tier {
        name: "format",
        proves: "every file is formatted",
        at_least: 450,
        run: format,
    },
    Tier {
        name: "tidy",
        proves: "the constraints of ARCHITECTURE.md are met, and documentation links resolve",
        at_least: 5,
        run: tidy,
    },
    Tier {
        name: "lint",
        proves: "clippy reports no warnings",
        at_least: 60,
        run: lint,
    },
    Tier {
        name: "python-lint",
        proves: "ruff and mypy accept the Python under e2e, except the older client",
        at_least: 6,
        run: pytest::lint,
    },
    Tier {
        name: "deny",
        proves: "licences, bans, sources; one TLS provider",
        at_least: 4,
        run: deny,
    },
    Tier {
        name: "doc",
        proves: "the documentation builds, and its links resolve",
        at_least: 15,
        run: doc,
    },
    Tier {
        name: "api",
        proves: "no library crate breaks the API of the latest release",
        at_least: 16,
        run: api::check,
    },
    Tier {
        name: CARGO_TEST,
        proves: "`cargo test --workspace` passes (runs only when named)",
        at_least: 1400,
        run: unit_and_behaviour,
    },
    Tier {
        name: "vectors",
        proves: "another language computes the published vectors",
        at_least: 550,
        run: vectors,
    },
    Tier {
        name: "python-client",
        proves: "a client in another language enrolls and syncs",
        at_least: 170,
        run: python_client,
    },
    Tier {
        name: "hostile-requests",
        proves: "the portal follows its OpenAPI documents under generated requests",
        at_least: 5,
        run: hostile_requests,
    },
    Tier {
        name: "own-portal",
        proves: "loadgen passes an independent portal behind nginx and fails its wrong variants",
        at_least: 190,
        run: pytest::own_portal,
    },
    Tier {
        name: "dashboards",
        proves: "reports, the portal page and metrics work in Chromium and Prometheus",
        at_least: 14,
        run: pytest::dashboards,
    },
    Tier {
        name: "fuzz",
        proves: "a short fuzzing run finds no failure in the parsers of external input",
        at_least: 9,
        run: fuzz,
    },
    Tier {
        name: "mutants",
        proves: "scenarios catch deliberate defects and pass without them",
        at_least: 550,
        run: mutants,
    },
    Tier {
        name: "cluster",
        proves: "pbx-agent and `loadgen kubernetes` work against real Kubernetes, etcd and S3",
        at_least: 50,
        run: pytest::cluster,
    },
    Tier {
        name: "kubelet",
        proves: "drains, Helm errors and `loadgen kubernetes` work with a real kubelet and scheduler (needs root)",
        at_least: 7,
        run: pytest::kubelet,
    },
    Tier {
        name: "kubelet-smoke",
        proves: "one drain of the `kubelet` tier (needs root)",
        at_least: 1,
        run: pytest::kubelet_smoke,
    },
    Tier {
        name: "firmware-smoke",
        proves: "pbx-agent upgrades a virtual machine with OVMF and systemd-boot (needs root)",
        at_least: 1,
        run: pytest::firmware_smoke,
    },
    Tier {
        name: "firmware",
        proves: "that machine returns from broken images and agents, and survives power cuts (needs root)",
        at_least: 9,
        run: pytest::firmware,
    },
    Tier {
        name: "real-node",
        proves: "both agents survive crashes, disk failures and power cuts under systemd (needs root and Docker)",
        at_least: 23,
        run: real_node,
    },
    Tier {
        name: "recordings",
        proves: "the check-in agent and Manager match recordings of the originals (needs Docker)",
        at_least: 380,
        run: recordings,
    },
    Tier {
        name: "main-job",
        proves: "`loadgen run steady` ends in PASS",
        at_least: 5,
        run: main_job,
    },
];

/// What benchmarks and proofs are about.
pub(crate) const MEASURED: &[&str] = &[
    "protocol",
    "agent",
    "mock-portal",
    "loadgen",
    "scenarios",
    "record",
    "Cargo.lock",
];

fn format(project: &Project) -> Result<Ending> {
    let mut fmt = Command::new("cargo");
    fmt.args(["fmt", "--all", "--check", "--", "--verbose"]);
    let done = project
        .run("format", &mut fmt)?
        .ok("cargo fmt would change files")?;
    let passed = done
        .text
        .lines()
        .filter(|l| l.starts_with("Formatting "))
        .count();
    Ok(Ending::Ran(Count {
        passed,
        failed: 0,
        what: "files".to_owned(),
    }))
}

fn tidy(project: &Project) -> Result<Ending> {
    let mut report = Vec::new();
    let result = tidy::run(&project.root, &mut report);
    if result.is_err() {
        eprintln!("{}", String::from_utf8_lossy(&report));
    }
    Ok(Ending::Ran(Count {
        passed: result?,
        failed: 0,
        what: "checks".to_owned(),
    }))
}

fn lint(project: &Project) -> Result<Ending> {
    let mut clippy = Command::new("cargo");
    clippy.args([
        "clippy",
        "--quiet",
        "--workspace",
        "--all-targets",
        "--keep-going",
        "--message-format=json",
        "--",
        "-D",
        "warnings",
    ]);
    let done = compiled(project.run("lint", &mut clippy)?, "clippy reports warnings")?;
    Ok(artifacts(project, &done, "", "targets"))
}

fn doc(project: &Project) -> Result<Ending> {
    let mut doc = Command::new("cargo");
    doc.args([
        "doc",
        "--quiet",
        "--workspace",
        "--no-deps",
        "--message-format=json",
    ])
    .env("RUSTDOCFLAGS", "-D warnings");
    let done = compiled(
        project.run("doc", &mut doc)?,
        "cannot build the documentation",
    )?;
    Ok(artifacts(project, &done, ".html", "crates"))
}

/// Counts the files of our own crates, with a certain ending, that a command made or found fresh.
fn artifacts(project: &Project, done: &Finished, ending: &str, what: &str) -> Ending {
    let passed = count::own_artifacts(&done.text, &project.root.to_string_lossy(), ending);
    Ending::Ran(Count {
        passed,
        failed: 0,
        what: what.to_owned(),
    })
}

fn deny(project: &Project) -> Result<Ending> {
    let program = match tools::cargo_deny(project) {
        Ok(program) => program,
        Err(why) => return Ok(Ending::NotRun(format!("{why:#}"))),
    };
    let mut deny = Command::new(program);
    deny.args(["check", "bans", "licenses", "sources"]);
    let done = project
        .run("deny", &mut deny)?
        .ok("cargo deny rejects the dependencies")?;
    let verdict = done.text.lines().last().unwrap_or_default();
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
    let done = project.run("aws-lc-rs", &mut tree)?;
    if done.success || !done.text.contains("did not match any packages") {
        done.show_tail();
        bail!(
            "aws-lc-rs is in more than the load generator (its users are above), or cargo tree could not look for it"
        );
    }
    Ok(Ending::Ran(Count {
        passed: passed + 1,
        failed: 0,
        what: format!("{verdict}, aws-lc-rs in the load generator only"),
    }))
}

fn unit_and_behaviour(project: &Project) -> Result<Ending> {
    let mut test = Command::new("cargo");
    test.args(["test", "--workspace", "--no-fail-fast"]);
    let done = project.run("unit+behaviour", &mut test)?;
    let counted = count::cargo_test(&done.text);
    if done.success {
        return counted.map(Ending::Ran).map_err(anyhow::Error::msg);
    }
    show_failures(&done.text);
    match counted {
        Ok(counted) if counted.failed > 0 => Ok(Ending::Ran(counted)),
        _ => {
            done.show_tail();
            bail!("cargo test failed before it could count");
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
        let ends = line.ends_with("... FAILED") || line.starts_with(KILLED);
        if show || ends || is_hanging(log, line) {
            eprintln!("  | {line}");
        }
    }
}

/// Whether a line tells of a test that runs for long, and whose end no other line tells.
fn is_hanging(log: &str, line: &str) -> bool {
    let Some((test, _)) = line.split_once(" has been running for over ") else {
        return false;
    };
    !log.contains(&format!("{test} ... "))
}

fn vectors(project: &Project) -> Result<Ending> {
    let python = match tools::python(project, &tools::CHECKERS) {
        Ok(python) => python,
        Err(why) => return Ok(Ending::NotRun(format!("{why:#}"))),
    };
    let mut make = Command::new(&python);
    make.args(["protocol/vectors/make.py", "--check"]);
    project
        .run("vectors made", &mut make)?
        .ok("the vectors differ from the output of make.py")?;
    let mut check = Command::new(python);
    check.arg("protocol/vectors/check.py");
    checked(project.run("vectors", &mut check)?)
}

fn python_client(project: &Project) -> Result<Ending> {
    let python = match tools::python(project, &tools::CHECKERS) {
        Ok(python) => python,
        Err(why) => return Ok(Ending::NotRun(format!("{why:#}"))),
    };
    let mut client = Command::new(python);
    client
        .arg("e2e/python/run.py")
        .arg("--portal-binary")
        .arg(Build::Plain.program(project, "mock-portal")?);
    checked(project.run("python-client", &mut client)?)
}

fn hostile_requests(project: &Project) -> Result<Ending> {
    let python = match tools::python(project, &tools::HOSTILE) {
        Ok(python) => python,
        Err(why) => return Ok(Ending::NotRun(format!("{why:#}"))),
    };
    let mut hunt = Command::new(python);
    hunt.arg("e2e/python/hostile.py")
        .arg("--portal-binary")
        .arg(Build::Plain.program(project, "mock-portal")?);
    checked(project.run("hostile-requests", &mut hunt)?)
}

/// Judges a checker that closes with `N passed, N failed`.
fn checked(done: Finished) -> Result<Ending> {
    let counted = count::closing_line(&done.text);
    match counted {
        Some(counted) if done.success || counted.failed > 0 => {
            if counted.failed > 0 {
                done.show_tail();
            }
            Ok(Ending::Ran(counted))
        }
        _ => {
            done.ok("the checker failed")?;
            bail!("the checker did not close with `N passed, N failed`");
        }
    }
}

/// What each target is given anything for.
const FUZZ_SECONDS: u32 = 5;

fn fuzz(project: &Project) -> Result<Ending> {
    let fuzzer = Fuzzer::build(project)?;
    let runs = at_once(fuzz::TARGETS, |_, target| {
        fuzzer.run(project, target, FUZZ_SECONDS)
    })?;
    Ok(Ending::Ran(Count {
        passed: runs.len(),
        failed: 0,
        what: format!("targets, {} inputs", runs.iter().sum::<u64>()),
    }))
}

/// Seeds of each scenario that the true ones go through.
const TRUE_SEEDS: u64 = 50;

fn mutants(project: &Project) -> Result<Ending> {
    let mutated = Mutated::build(project)?;
    let held = named_in(project, mutated.program())?.len();
    ensure!(
        held == MUTANTS.len(),
        "the build of the mutants holds {held} of them"
    );
    for program in ["loadgen", "mock-portal", "pbx-agent", "opensource-agent"] {
        let named = named_in(project, &Build::Plain.program(project, program)?)?;
        ensure!(named.is_empty(), "{program} holds mutants: {named:?}");
    }
    let scenarios = mutated.scenarios();
    let mut against = Vec::new();
    for scenario in scenarios {
        against.extend(mutated.truth(scenario, 1, TRUE_SEEDS)?);
    }
    let met = at_once(MUTANTS, |_, mutant| mutated.meet(mutant, mutant.scenario))?;
    against.extend(met.into_iter().flatten());
    against.iter().for_each(|why| eprintln!("  | {why}"));
    let seeds = scenarios.len() * TRUE_SEEDS as usize;
    Ok(Ending::Ran(Count {
        passed: (MUTANTS.len() + seeds).saturating_sub(against.len()),
        failed: against.len(),
        what: format!("{} mutants, {seeds} runs without a mutant", MUTANTS.len()),
    }))
}

/// Programs of nodes, with words that only those of a lab hold.
const LAB_WORDS: [(&str, &[&str]); 2] = [
    (
        "pbx-agent",
        &["PBX_CRASH_ONCE", "PBX_AGENT_TEMPO", "enroll.answer.kept"],
    ),
    ("opensource-agent", &["PBX_CRASH_ONCE", "site.replaced"]),
];

fn real_node(project: &Project) -> Result<Ending> {
    if let Err(why) = tools::containers(project) {
        return Ok(Ending::NotRun(format!("{why:#}")));
    }
    for (name, words) in LAB_WORDS {
        for (build, is_lab) in [(Build::Lab, true), (Build::Plain, false)] {
            let program = build.program(project, name)?;
            let bytes =
                fs::read(&program).with_context(|| format!("read {}", program.display()))?;
            for word in words {
                let mut pieces = bytes.windows(word.len());
                let holds = pieces.any(|piece| piece == word.as_bytes());
                ensure!(holds == is_lab, "{}: {word}: {holds}", program.display());
            }
        }
    }
    let mut test = Build::Lab.cargo(project, "test");
    test.args(["--test", "node", "--test", "site", "--no-fail-fast"]);
    let done = project.run("real-node", &mut test)?;
    let counted = count::cargo_test(&done.text);
    if !done.success {
        show_failures(&done.text);
    }
    counted.map(Ending::Ran).map_err(anyhow::Error::msg)
}

/// Where recordings of the original agent and its Manager are.
const RECORDINGS: &str = "CHECK_IN_RECORDINGS";

fn recordings(project: &Project) -> Result<Ending> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the recordings are no part of the project, so somebody has to say where they are"
    )]
    let Some(folder) = std::env::var_os(RECORDINGS) else {
        return Ok(Ending::NotRun(format!("{RECORDINGS} is not set")));
    };
    if let Err(why) = tools::containers(project) {
        return Ok(Ending::NotRun(format!("{why:#}")));
    }
    let python = match tools::python(project, &tools::CHECKERS) {
        Ok(python) => python,
        Err(why) => return Ok(Ending::NotRun(format!("{why:#}"))),
    };
    let mut compare = Command::new(python);
    compare
        .arg("e2e/python/recordings.py")
        .arg("--recordings")
        .arg(folder)
        .arg("--portal-binary")
        .arg(Build::Plain.program(project, "mock-portal")?)
        .arg("--agent-binary")
        .arg(Build::Lab.program(project, "opensource-agent")?);
    checked(project.run("recordings", &mut compare)?)
}

fn main_job(project: &Project) -> Result<Ending> {
    let out = project.target.join("xtask/main-job");
    let mut run = Command::new(Build::Plain.program(project, "loadgen")?);
    run.args(["run", "steady", "--out"]).arg(&out);
    let done = project
        .run("main-job", &mut run)?
        .ok("the main job did not pass")?;
    let last = done.text.lines().last().unwrap_or_default();
    ensure!(
        last.starts_with("PASS"),
        "the main job exited 0 and its last line is {last:?}"
    );
    let path = out.join("result.json");
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let result: Value =
        serde_json::from_str(&text).with_context(|| format!("read {}", path.display()))?;
    let judged = result["expectations"].as_array().map_or(0, Vec::len);
    Ok(Ending::Ran(Count {
        passed: judged,
        failed: 0,
        what: format!("expectations; {last}"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_that_hangs_is_named() {
        let log = "test a has been running for over 60 seconds\n\
                   test b has been running for over 60 seconds\n\
                   test a ... ok\n";
        let hanging: Vec<&str> = log.lines().filter(|line| is_hanging(log, line)).collect();
        assert_eq!(hanging, ["test b has been running for over 60 seconds"]);
    }
}
