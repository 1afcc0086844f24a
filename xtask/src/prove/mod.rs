//! `cargo xtask prove`: runs what takes longer than the test command may, and writes `docs/proofs.md`, which nothing else
//! writes.
//!
//! Each proof is a test of the workspace that is told to go through more than it does by itself, or the matrix of the mutants,
//! cut into parts of less than nine minutes, as many at once as there are processors; only a live fleet lives through an hour in an
//! hour. A part that has held at this commit is not run again, so that an interrupted proof goes on where it was. One that is done has its section of the page at once, with
//! the commit that it is about. What a test has gone through is what it says of itself: a line
//! `proved {"what": …, "counts": {…}}`.

mod page;
mod proofs;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use crate::fuzz::{Fuzzer, TARGETS};
use crate::mutants::{MUTANTS, Mutated};
use crate::page::Origin;
use crate::programs::{Build, built};
use crate::project::{Project, Stopwatch, at_once};
use proofs::{By, HERDS, PROOFS, Part, Profile, Proof, Test};

const PAGE: &str = "docs/proofs.md";
/// The longest that a part may take, as `timeout` is told it.
const PART_SECONDS_MAX: &str = "540";

/// How `cargo xtask prove` runs.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Run only these extended tests, and keep the other sections of docs/proofs.md.
    #[arg(value_name = "PROOF", value_parser = names())]
    proofs: Vec<String>,
    /// Rerun parts that already passed at this commit.
    #[arg(long)]
    again: bool,
    /// List the extended tests with their number of parts and what each checks, without running them.
    #[arg(long)]
    list: bool,
}

fn names() -> Vec<&'static str> {
    PROOFS.iter().map(|proof| proof.name).collect()
}

/// What was counted, by name.
type Counts = BTreeMap<String, u64>;

/// Runs the parts that have not held yet; whatever is proved then is on the page.
///
/// # Errors
/// When a part does not hold.
pub(crate) fn run(project: &Project, options: &Options, out: &mut dyn Write) -> Result<()> {
    if options.list {
        for proof in PROOFS {
            let parts = proof.parts().len();
            writeln!(out, "{:<14} {parts:>3} parts  {}", proof.name, proof.shows)?;
        }
        return Ok(());
    }
    let all = options.proofs.is_empty();
    let chosen = |name: &str| all || options.proofs.iter().any(|wanted| wanted == name);
    let path = project.root.join(PAGE);
    let chosen = PROOFS.iter().filter(|proof| chosen(proof.name));
    let built: Vec<Ready> = chosen
        .map(|proof| Ready::of(project, proof))
        .collect::<Result<_>>()?;
    for ready in &built {
        let parts: Vec<Part> = ready.proof.parts();
        // Whoever mends what one part has found wants to know of the others.
        let ended = at_once(&parts, |at, part| {
            let of = format!("{} ({} of {})", part.name(), at + 1, parts.len());
            Ok(once(project, ready, part, options.again, &of))
        })?;
        let (mut sums, mut against) = (Counts::new(), Vec::new());
        for counted in ended {
            match counted {
                Ok(counts) => {
                    for (name, count) in counts {
                        *sums.entry(name).or_default() += count;
                    }
                }
                Err(why) => against.push(format!("{why:#}")),
            }
        }
        ensure!(against.is_empty(), "{}", against.join("\n"));
        writeln!(out, "{}: {}", ready.proof.name, page::listed(&sums))?;
        let before = fs::read_to_string(&path).unwrap_or_default();
        let section = page::section(ready.proof, &ready.origin, &sums);
        fs::write(&path, page::with(&before, ready.proof, &section))
            .with_context(|| format!("write {}", path.display()))?;
        eprintln!("xtask: updated {PAGE}");
    }
    Ok(())
}

/// Builds the test of a proof.
fn build(project: &Project, test: &Test) -> Result<PathBuf> {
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
    let done = project.run("prove-build", cargo.args(["--test", test.target]))?;
    built(done, test.target)
}

/// A proof that can be run: by copies of programs, so that the sources may change meanwhile.
struct Ready<'a> {
    proof: &'static Proof,
    origin: Origin,
    /// Where its programs are, and what its parts have come to.
    kept: PathBuf,
    by: Built<'a>,
}

enum Built<'a> {
    Test(&'static Test, PathBuf),
    Mutants(Mutated<'a>),
    Truth(Mutated<'a>),
    Fuzz(Fuzzer),
    Live(PathBuf),
}

impl<'a> Ready<'a> {
    fn of(project: &'a Project, proof: &'static Proof) -> Result<Self> {
        let origin = Origin::of(project, proof.about)?;
        let kept = project.target.join("xtask/proved").join(&origin.commit);
        fs::create_dir_all(&kept).with_context(|| format!("create {}", kept.display()))?;
        eprintln!("xtask: building {} …", proof.name);
        let copied = |program: &Path| -> Result<PathBuf> {
            let copy = kept.join(format!("{}.program", proof.name));
            fs::copy(program, &copy).with_context(|| format!("write {}", copy.display()))?;
            Ok(copy)
        };
        let mutated = || -> Result<Mutated<'a>> {
            let mutated = Mutated::build(project)?;
            let copy = copied(mutated.program())?;
            Ok(mutated.by(copy))
        };
        let by = match &proof.by {
            By::Test(test) => Built::Test(test, copied(&build(project, test)?)?),
            By::Mutants => Built::Mutants(mutated()?),
            By::Truth => Built::Truth(mutated()?),
            By::Fuzz => Built::Fuzz(Fuzzer::build(project)?),
            By::Live => Built::Live(copied(&Build::Plain.program(project, "loadgen")?)?),
        };
        Ok(Self {
            proof,
            origin,
            kept,
            by,
        })
    }
}

/// What a part counts: as it was kept, or by running it.
fn once(
    project: &Project,
    ready: &Ready<'_>,
    part: &Part,
    again: bool,
    of: &str,
) -> Result<Counts> {
    let path = ready.kept.join(format!("{}.json", part.name()));
    if let (false, Ok(text)) = (again, fs::read_to_string(&path)) {
        eprintln!("xtask: {of} already passed");
        return serde_json::from_str::<Value>(&text)
            .ok()
            .and_then(|value| counts(&value))
            .with_context(|| {
                format!("the cached result {} is damaged; remove it", path.display())
            });
    }
    eprintln!("xtask: {of} …");
    let clock = Stopwatch::start();
    let counts = match &ready.by {
        Built::Test(test, program) => tested(project, part, test, program)?,
        Built::Mutants(mutated) => mutants_meet(mutated, part)?,
        Built::Truth(mutated) => truth_meets(mutated, part)?,
        Built::Fuzz(fuzzer) => fuzzed(project, fuzzer, part)?,
        Built::Live(loadgen) => lived(project, loadgen, part)?,
    };
    let text = json!({ "counts": counts }).to_string();
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    eprintln!("xtask: {of} passed in {} s", clock.passed().as_secs());
    Ok(counts)
}

/// What a test goes through.
fn tested(project: &Project, part: &Part, test: &Test, program: &Path) -> Result<Counts> {
    let mut command = Command::new("timeout");
    command
        .arg(PART_SECONDS_MAX)
        .arg(program)
        .args(["--exact", test.name]);
    command.envs(test.variable);
    if let Some((first, count)) = part.pieces {
        command.env("PBX_LAB_FIRST_SEED", first.to_string());
        command.env("PBX_LAB_SEEDS", count.to_string());
    }
    let done = project
        .run(&format!("prove-{}", part.name()), &mut command)?
        .ok(&format!(
            "{} failed, or did not finish within {PART_SECONDS_MAX} s",
            part.name()
        ))?;
    said(&done.text).with_context(|| format!("{} did not report its counts", test.name))
}

/// Some mutants meet every scenario.
fn mutants_meet(mutated: &Mutated<'_>, part: &Part) -> Result<Counts> {
    let (first, count) = part.pieces.unwrap_or_default();
    let mutants = MUTANTS.iter().skip(first as usize).take(count as usize);
    let (mut met, mut against) = (0, Vec::new());
    for mutant in mutants {
        for scenario in mutated.scenarios() {
            against.extend(mutated.meet(mutant, scenario)?);
            met += 1;
        }
    }
    ensure!(against.is_empty(), "{}", against.join("\n"));
    Ok(Counts::from([
        ("mutants".to_owned(), count),
        ("runs of a mutant through a scenario".to_owned(), met),
    ]))
}

/// The true ones meet some seeds of every scenario.
fn truth_meets(mutated: &Mutated<'_>, part: &Part) -> Result<Counts> {
    let (first, count) = part.pieces.unwrap_or_default();
    let (mut met, mut against) = (0, Vec::new());
    for scenario in mutated.scenarios() {
        against.extend(mutated.truth(scenario, first, count)?);
        met += count;
    }
    ensure!(against.is_empty(), "{}", against.join("\n"));
    Ok(Counts::from([
        ("seeds".to_owned(), count),
        ("runs of a scenario".to_owned(), met),
    ]))
}

/// What each target is given anything for.
const FUZZ_SECONDS: u32 = 60;

/// A target of `fuzz/` is given anything.
fn fuzzed(project: &Project, fuzzer: &Fuzzer, part: &Part) -> Result<Counts> {
    let (number, _) = part.pieces.unwrap_or_default();
    let target = TARGETS[number as usize];
    let runs = fuzzer.run(project, target, FUZZ_SECONDS)?;
    Ok(Counts::from([(format!("inputs of `{target}`"), runs)]))
}

/// Agents of a herd that is live.
const LIVE_AGENTS: u64 = 1_000;

/// A live fleet comes back, as whoever runs the scenario sees it.
fn lived(project: &Project, loadgen: &Path, part: &Part) -> Result<Counts> {
    let (number, _) = part.pieces.unwrap_or_default();
    let herd = HERDS[number as usize];
    let mut run = Command::new(loadgen);
    run.arg("run")
        .arg(project.root.join(format!("scenarios/herds/{herd}.toml")))
        .args(["--agents", &LIVE_AGENTS.to_string(), "--out"])
        .arg(project.target.join("xtask/live").join(herd));
    project
        .run(&format!("prove-{}", part.name()), &mut run)?
        .ok(&format!("the live run of {herd} failed"))?;
    Ok(Counts::from([
        ("agents".to_owned(), LIVE_AGENTS),
        ("herds".to_owned(), 1),
    ]))
}

/// What a test has said of itself, summed up.
fn said(text: &str) -> Result<Counts> {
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
    fn what_a_test_says_of_itself_is_summed_up() {
        let text = "running 1 test\n\nproved {\"what\":\"x\",\"counts\":{\"seeds\":2,\"agents\":3}}\n.\n\
                    proved {\"what\":\"y\",\"counts\":{\"seeds\":1}}\n";
        let sums = said(text).unwrap();
        assert_eq!(
            sums,
            Counts::from([("seeds".to_owned(), 3), ("agents".to_owned(), 3)])
        );
    }

    #[test]
    fn a_test_that_says_nothing_proves_nothing() {
        for text in [
            "test result: ok. 0 passed",
            "proved {\"counts\":{\"seeds\":0}}",
            "proved {}",
            "proved x",
        ] {
            assert!(said(text).is_err(), "{text}");
        }
    }
}
