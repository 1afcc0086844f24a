//! The mutant matrix: agents and portals that are wrong in one line, each of which must be noticed by name, while the true ones
//! have nothing against them.
//!
//! All of them are in one build (`--cfg mutants`, in a folder of its own), which is told at its start which one it is. Runs
//! are those of `loadgen sim`, with few agents; what is said against one is read from its result. A mutant meets the scenario that
//! is meant for it in `cargo xtask test`, and all others in `cargo xtask prove`.

mod table;

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::programs::Build;
use crate::project::Project;
pub(crate) use table::MUTANTS;
use table::{AGENTS, OTHER_AGENTS};

/// An agent or a portal that is wrong in one line.
#[derive(Debug)]
pub(crate) struct Mutant {
    /// What the code calls it.
    pub(crate) name: &'static str,
    /// The scenario that is meant for it.
    pub(crate) scenario: &'static str,
    /// Who must say no to it there.
    judge: Judge,
    /// Who else may, there and elsewhere, since one thing follows from another.
    also: &'static [Judge],
    /// Who else may in the scenarios that are meant for others.
    elsewhere: &'static [Judge],
}

/// Who says no to a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Judge {
    /// The referee of this number.
    Referee(u8),
    /// What agents and portal have counted does not agree.
    Account,
    /// Identities are not one an agent.
    Identities,
    /// An expectation that has these words.
    Expectation(&'static str),
}

/// What was said against a run.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Complaint {
    Referee(u8),
    Account,
    Identities,
    Expectation(String),
    /// The run came to nothing that could be judged.
    Other(String),
}

impl Judge {
    fn says(self, complaint: &Complaint) -> bool {
        match (self, complaint) {
            (Self::Referee(number), Complaint::Referee(said)) => number == *said,
            (Self::Expectation(words), Complaint::Expectation(text)) => text.contains(words),
            (Self::Account, Complaint::Account) | (Self::Identities, Complaint::Identities) => true,
            _ => false,
        }
    }
}

impl fmt::Display for Judge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Referee(number) => write!(f, "invariant {number}"),
            Self::Account => write!(f, "the request counter check"),
            Self::Identities => write!(f, "the duplicate identity check"),
            Self::Expectation(words) => write!(f, "the expectation `… {words} …`"),
        }
    }
}

impl fmt::Display for Complaint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Referee(number) => write!(f, "invariant {number}"),
            Self::Account => write!(f, "the request counter check"),
            Self::Identities => write!(f, "the duplicate identity check"),
            Self::Expectation(text) => write!(f, "`{text}`"),
            Self::Other(why) => write!(f, "{why}"),
        }
    }
}

impl Mutant {
    /// Why what was said against it in a scenario is not what must be said; none if it is.
    fn misjudged(&self, scenario: &str, said: &[Complaint]) -> Option<String> {
        let Self { name, judge, .. } = self;
        if scenario == self.scenario && !said.iter().any(|complaint| judge.says(complaint)) {
            let said = listed(said);
            return Some(format!(
                "{name} in {scenario}: {judge} did not detect it; {said}"
            ));
        }
        let elsewhere = match scenario == self.scenario {
            true => &[],
            false => self.elsewhere,
        };
        let may = self.also.iter().chain(elsewhere);
        let is_meant = |complaint: &&Complaint| {
            judge.says(complaint) || may.clone().any(|judge| judge.says(complaint))
        };
        let (_, others): (Vec<_>, Vec<_>) = said.iter().partition(is_meant);
        (!others.is_empty()).then(|| {
            let others = listed(others);
            format!("{name} in {scenario}: checks other than {judge} failed unexpectedly; {others}")
        })
    }
}

fn listed<'a>(said: impl IntoIterator<Item = &'a Complaint>) -> String {
    let said: Vec<String> = said.into_iter().map(ToString::to_string).collect();
    match said.is_empty() {
        true => "no check failed".to_owned(),
        false => format!("failed checks: {}", said.join(", ")),
    }
}

/// What was said against a run, from its result.
fn said(result: &Value) -> Vec<Complaint> {
    let list = |name: &str| result[name].as_array().map_or(&[][..], Vec::as_slice);
    let reason = result["reason"].as_str().unwrap_or_default();
    let mut said = Vec::new();
    if reason.contains("request counters are inconsistent") {
        said.push(Complaint::Account);
    }
    if result["fleet"]["duplicate_identities"].as_u64() > Some(0) {
        said.push(Complaint::Identities);
    }
    let broken = list("referees")
        .iter()
        .filter(|it| it["breaches"].as_u64() > Some(0));
    let numbers = broken.filter_map(|it| u8::try_from(it["number"].as_u64()?).ok());
    said.extend(numbers.map(Complaint::Referee));
    let judged = |verdict: &str| {
        let expectations = list("expectations").iter();
        let so = expectations.filter(|it| it["verdict"] == verdict);
        let texts = so.filter_map(|it| it["text"].as_str());
        let said = texts.map(|text| Complaint::Expectation(text.to_owned()));
        said.collect::<Vec<_>>()
    };
    said.extend(judged("fail"));
    if said.is_empty() {
        // Nothing went wrong, but not all that was expected has happened.
        said.extend(judged("no_data"));
    }
    if said.is_empty() && result["verdict"] != "pass" {
        said.push(Complaint::Other(reason.to_owned()));
    }
    said
}

/// The mutants whose names are in a program.
///
/// # Errors
/// When it cannot be searched.
pub(crate) fn named_in(project: &Project, program: &Path) -> Result<BTreeSet<String>> {
    let mut grep = Command::new("grep");
    grep.args(["--text", "--only-matching", "--fixed-strings"]);
    for mutant in MUTANTS {
        grep.args(["-e", mutant.name]);
    }
    let done = project.run("mutants-grep", grep.arg(program))?;
    let named: BTreeSet<String> = done.text.lines().map(str::to_owned).collect();
    ensure!(
        done.success != named.is_empty(),
        "grep cannot read {}",
        program.display()
    );
    Ok(named)
}

/// The load generator that holds all mutants.
#[derive(Debug)]
pub(crate) struct Mutated<'a> {
    project: &'a Project,
    program: PathBuf,
    scenarios: Vec<String>,
}

/// The longest that a command may take, 50 runs of the true ones included, as `timeout` is told it: a mutant may run in circles.
const RUN_SECONDS_MAX: &str = "600";

impl<'a> Mutated<'a> {
    /// Builds it.
    ///
    /// # Errors
    /// When it does not build.
    pub(crate) fn build(project: &'a Project) -> Result<Self> {
        let program = Build::Mutants.program(project, "loadgen")?;
        let mut list = Command::new(&program);
        let done = project.run("mutants-list", list.args(["list", "--json"]))?;
        let done = done.ok("cannot list loadgen's scenarios")?;
        let listed: Value = serde_json::from_str(&done.text).context("loadgen list --json")?;
        let names = listed.as_array().into_iter().flatten();
        let names = names.filter(|it| it["virtual_time"] == true);
        let names = names.filter_map(|it| Some(it["name"].as_str()?.to_owned()));
        Ok(Self {
            project,
            program,
            scenarios: names.collect(),
        })
    }

    /// The program.
    pub(crate) fn program(&self) -> &PathBuf {
        &self.program
    }

    /// The same by a copy of the program.
    pub(crate) fn by(self, program: PathBuf) -> Self {
        Self { program, ..self }
    }

    /// The names of all shipped scenarios that can be run in virtual time.
    pub(crate) fn scenarios(&self) -> &[String] {
        &self.scenarios
    }

    fn sim(&self, scenario: &str) -> Command {
        let other = OTHER_AGENTS.iter().find(|(name, _)| *name == scenario);
        let agents = other.map_or(AGENTS, |(_, agents)| *agents);
        let mut sim = Command::new("timeout");
        sim.arg(RUN_SECONDS_MAX).arg(&self.program);
        sim.args(["sim", scenario, "--agents", &agents.to_string()]);
        sim
    }

    /// Runs a mutant through a scenario; why it is not judged as it must be, if it is not.
    ///
    /// # Errors
    /// When nothing can be run, or the result cannot be read.
    pub(crate) fn meet(&self, mutant: &Mutant, scenario: &str) -> Result<Option<String>> {
        let name = format!("mutant-{}-{scenario}", mutant.name);
        let out = self.project.target.join("mutants/results").join(&name);
        let mut sim = self.sim(scenario);
        sim.args(["--mutant", mutant.name, "--out"]).arg(&out);
        let done = self.project.run(&name, &mut sim)?;
        let said = match fs::read_to_string(out.join("result.json")) {
            Ok(text) => said(&serde_json::from_str(&text).context("read a result")?),
            Err(_) => {
                let last = done.text.lines().last().unwrap_or("the run did not finish");
                vec![Complaint::Other(last.to_owned())]
            }
        };
        // Some hundred results of some hundred kilobytes.
        fs::remove_dir_all(&out).or_else(|error| match out.exists() {
            true => Err(error),
            false => Ok(()),
        })?;
        Ok(mutant.misjudged(scenario, &said))
    }

    /// Runs the true agents and the true portal through seeds of a scenario; what was said against them.
    ///
    /// # Errors
    /// When nothing can be run.
    pub(crate) fn truth(&self, scenario: &str, first: u64, count: u64) -> Result<Vec<String>> {
        let seeds = format!("{first}..{}", first + count - 1);
        let name = format!("truth-{scenario}-{first}");
        let mut sim = self.sim(scenario);
        sim.args(["--json", "--seeds", &seeds, "--out"]);
        sim.arg(self.project.target.join("mutants/results").join(&name));
        let done = self.project.run(&name, &mut sim)?;
        let told = done
            .text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let (held, others): (Vec<_>, Vec<_>) = told.partition(|it| it["exit_code"] == 0);
        let mut against: Vec<String> = others
            .iter()
            .map(|it| format!("{}: {}", it["command"], it["reason"]))
            .collect();
        if held.len() + against.len() != usize::try_from(count)? {
            against.push(format!(
                "{scenario}: not all runs of the seeds {seeds} finished"
            ));
        }
        Ok(against)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MUTANT: Mutant = Mutant {
        name: "m",
        scenario: "its-own",
        judge: Judge::Referee(6),
        also: &[Judge::Expectation("are back within")],
        elsewhere: &[Judge::Identities],
    };

    #[test]
    fn what_is_said_against_a_run_is_read_from_its_result() {
        let result = json!({
            "verdict": "fail",
            "reason": "request counters are inconsistent: sync (and 3 more)",
            "fleet": { "duplicate_identities": 2 },
            "referees": [{ "number": 5, "breaches": 0 }, { "number": 6, "breaches": 7 }],
            "expectations": [
                { "verdict": "pass", "text": "all agents are enrolled" },
                { "verdict": "fail", "text": "100 % of the agents are back within 20 s" },
            ],
        });
        let back = "100 % of the agents are back within 20 s".to_owned();
        let all = [
            Complaint::Account,
            Complaint::Identities,
            Complaint::Referee(6),
            Complaint::Expectation(back),
        ];
        assert_eq!(said(&result), all);
        let nothing = json!({ "verdict": "no_data", "reason": "nothing to judge" });
        assert_eq!(
            said(&nothing),
            [Complaint::Other("nothing to judge".to_owned())]
        );
        assert_eq!(said(&json!({ "verdict": "pass", "reason": "9 held" })), []);
    }

    #[test]
    fn a_mutant_is_noticed_by_name_in_its_scenario_and_passes_the_others() {
        let six = || Complaint::Referee(6);
        let back = || Complaint::Expectation("all are back within 20 s".to_owned());
        for (scenario, said, is_right) in [
            ("its-own", vec![six()], true),
            ("its-own", vec![back(), six()], true),
            ("its-own", vec![], false),
            ("its-own", vec![back()], false),
            ("its-own", vec![six(), Complaint::Account], false),
            ("its-own", vec![six(), Complaint::Identities], false),
            ("another", vec![], true),
            ("another", vec![Complaint::Identities], true),
            ("another", vec![six()], true),
            ("another", vec![Complaint::Referee(1)], false),
        ] {
            let misjudged = MUTANT.misjudged(scenario, &said);
            assert_eq!(misjudged.is_none(), is_right, "{scenario}: {misjudged:?}");
        }
    }
}
