//! `cargo xtask test`: runs the test tiers and prints one summary line for each.
//!
//! A tier's count comes from the output of its tests. A tier that counted no tests fails, and in CI
//! so does a tier that could not run. A failed tier does not stop the others.

mod catalog;
mod changed;
pub(crate) mod count;
mod dist;
mod features;
mod git_dependency;
mod inputs;
mod main_job;
mod passes;
mod pytest;
mod release;
mod schedule;
mod subjects;
mod tiers;

use std::fmt;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use clap::builder::FalseyValueParser;

use crate::project::{Project, Stopwatch, TimeLimit};
use catalog::{Selection, TIERS, Tier};
pub(crate) use changed::{is_a_subject, unmatched_subjects};
use count::Count;
use inputs::Inputs;
use passes::Passes;
use schedule::Group;
pub(crate) use tiers::PRODUCT_PATHS;

/// Options of `cargo xtask test`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Run these tiers only.
    #[arg(value_name = "TIER", value_parser = tier_names())]
    tiers: Vec<String>,
    /// Also run these tiers, which otherwise run only when named.
    #[arg(long, value_name = "TIER,…", value_delimiter = ',', value_parser = tier_names(), conflicts_with = "tiers")]
    with: Vec<String>,
    /// Run the tiers that have not passed with their current inputs, starting with those whose
    /// inputs changed last. With names, consider only those tiers.
    #[arg(long, conflicts_with = "with")]
    due: bool,
    /// Run the lints, `cargo test`, `main-job` and the tiers whose subject differs from REV, unless
    /// they have passed since their subject last changed. With --due, the other due tiers follow
    /// [default: the latest release].
    #[arg(long, value_name = "REV", num_args = 0..=1, default_missing_value = release::RELEASE, conflicts_with = "with")]
    changed: Option<String>,
    /// Leave these tiers out.
    #[arg(long, value_name = "TIER,…", value_delimiter = ',', value_parser = tier_names())]
    skip: Vec<String>,
    /// Stop after this time. A tier that does not fit is named as not run, and stays due.
    #[arg(long, value_name = "N")]
    minutes: Option<u32>,
    /// Directory for the cache of passes [default: ~/.cache/pbx-lab/passes].
    #[arg(long, env = "XTASK_PASSES", value_name = "DIR")]
    passes: Option<PathBuf>,
    /// Fail if a tier lacks a tool or a privilege.
    #[arg(long, env = "CI", value_parser = FalseyValueParser::new())]
    ci: bool,
    /// List all tiers, or those that --changed and --due select, without running them.
    #[arg(long)]
    list: bool,
}

/// The outcome of one tier.
#[derive(Debug, Clone)]
enum Outcome {
    Ran(Count),
    /// A prerequisite is missing.
    NotRun(String),
    /// The time, the host or an external input allowed no result. This is no failure, even in CI.
    Deferred(String),
    /// The tier failed without a usable count.
    Error(String),
}

/// The error of a tier that cannot find or install a tool. Its outcome is [`Outcome::NotRun`].
#[derive(Debug)]
struct MissingTool(anyhow::Error);

impl fmt::Display for MissingTool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for MissingTool {}

/// One tier's line in the summary.
#[derive(Debug)]
struct SummaryLine {
    tier: &'static str,
    outcome: Outcome,
    duration: Duration,
}

/// Runs the tiers and prints the summary. Fails if a tier failed, or if a required tier could not
/// run.
pub(crate) fn run(project: &Project, options: &Options, out: &mut dyn Write) -> Result<()> {
    let project = &Project {
        time_limit: options
            .minutes
            .map(|it| TimeLimit::from_now(Duration::from_mins(it.into()))),
        ..project.clone()
    };
    let passes = Passes::open(options.passes.clone())?;
    let (mut selected, left_out): (Vec<_>, Vec<_>) =
        TIERS.iter().partition(|it| options.selects(it));
    selected.sort_by_key(|it| it.group);
    let mut changes = changed::Changes::default();
    if let Some(revision) = &options.changed {
        changes = changed::select(&project.root, &passes, &selected, revision)?;
        selected.retain(|tier| options.due && changes.reason(tier).is_none());
    }
    let mut cached = Vec::new();
    if options.due {
        (selected, cached) = split_due(project, &passes, selected)?;
    }
    selected.splice(0..0, changes.tiers());
    if options.list {
        for tier in &selected {
            let text = changes.reason(tier).unwrap_or(tier.description);
            writeln!(out, "{:<17} {:>2} min  {text}", tier.name, tier.minutes)?;
        }
        if options.changed.is_some() && !selected.is_empty() {
            let sum: u64 = selected.iter().map(|it| it.minutes).sum();
            let elapsed = schedule::minutes(selected);
            writeln!(out, "about {elapsed} min, or {sum} min one after another")?;
        }
        return Ok(());
    }
    let lines = schedule::run_all(selected, |tier| {
        let clock = Stopwatch::start();
        let outcome = run_tier(project, &passes, tier, options.names(tier));
        let line = SummaryLine {
            tier: tier.name,
            outcome: outcome.unwrap_or_else(|error| Outcome::Error(format!("{error:#}"))),
            duration: clock.elapsed(),
        };
        eprintln!("xtask: {line}");
        line
    });
    let names = |tiers: &[&Tier]| tiers.iter().map(|it| it.name).collect::<Vec<_>>().join(" ");
    if !cached.is_empty() {
        writeln!(
            out,
            "passed earlier with the same inputs: {}",
            names(&cached)
        )?;
    }
    if !changes.passed.is_empty() && !options.due {
        writeln!(
            out,
            "passed since their subject last changed: {}",
            names(&changes.passed)
        )?;
    }
    if !left_out.is_empty() && options.tiers.is_empty() && !options.uses_cache() {
        writeln!(out, "left out; name them to run them: {}", names(&left_out))?;
    }
    if options.tiers.is_empty() && options.uses_cache() {
        let by_name: Vec<_> = left_out
            .into_iter()
            .filter(|tier| tier.selection == Selection::ByName)
            .collect();
        writeln!(out, "run only when named: {}", names(&by_name))?;
    }
    // A tier that was named must run, as in CI.
    let are_required = options.ci || !options.with.is_empty() || !options.tiers.is_empty();
    summary(&lines, are_required, out)
}

impl Options {
    fn uses_cache(&self) -> bool {
        self.due || self.changed.is_some()
    }

    fn names(&self, tier: &Tier) -> bool {
        self.tiers
            .iter()
            .chain(&self.with)
            .any(|it| it == tier.name)
    }

    fn selects(&self, tier: &Tier) -> bool {
        let is_implied = self.tiers.is_empty()
            && match tier.selection {
                Selection::Always => true,
                Selection::WhenDue => self.uses_cache() || self.list,
                Selection::ByName => self.list && !self.uses_cache(),
            };
        (is_implied || self.names(tier)) && !self.skip.iter().any(|it| it == tier.name)
    }
}

/// Returns the due tiers in the order in which to start them, and the others.
fn split_due<'a>(
    project: &Project,
    passes: &Passes,
    tiers: Vec<&'a Tier>,
) -> Result<(Vec<&'a Tier>, Vec<&'a Tier>)> {
    let mut due = Vec::new();
    let mut cached = Vec::new();
    for tier in tiers {
        let inputs = Inputs::resolve(&project.root, tier.inputs)?;
        if passes.contains(tier, inputs.hash()?) {
            cached.push(tier);
        } else {
            due.push((inputs.age()?, tier));
        }
    }
    due.sort_by_key(|(age, tier)| (*age, tier.group, tier.minutes));
    Ok((due.into_iter().map(|(_, tier)| tier).collect(), cached))
}

/// Runs a tier if it fits into the time left, and updates the cache.
fn run_tier(project: &Project, passes: &Passes, tier: &Tier, is_named: bool) -> Result<Outcome> {
    let inputs = Inputs::resolve(&project.root, tier.inputs)?;
    if let Some(variable) = inputs.missing {
        let outcome = if is_named {
            Outcome::NotRun
        } else {
            Outcome::Deferred
        };
        return Ok(outcome(format!("{variable} is not set")));
    }
    if project.time_left() < Duration::from_mins(tier.minutes) {
        return Ok(Outcome::Deferred(format!(
            "it takes about {} min, which did not fit",
            tier.minutes
        )));
    }
    eprintln!("xtask: {} …", tier.name);
    if tier.group == Group::Background {
        // On Linux this affects only the calling thread and the processes that it starts.
        rustix::process::nice(10)?;
    }
    // Logs are named after their command, which several tiers may run.
    let project = Project {
        logs: project.logs.join(tier.name),
        ..project.clone()
    };
    std::fs::create_dir_all(&project.logs)?;
    let hashes = || anyhow::Ok([inputs.hash()?, inputs.subject_hash(tier.subject)?]);
    let before = hashes()?;
    let outcome = match (tier.run)(&project) {
        Err(_) | Ok(Outcome::NotRun(_)) if project.time_left().is_zero() => {
            Outcome::Deferred("cut off at the time limit".to_owned())
        }
        Err(error) if error.is::<MissingTool>() => Outcome::NotRun(error.to_string()),
        Err(error) => Outcome::Error(format!("{error:#}")),
        Ok(outcome) => outcome.require_at_least(tier.min_count),
    };
    for ((part, hash), after) in ["inputs", "subject"].into_iter().zip(before).zip(hashes()?) {
        if hash != after {
            eprintln!(
                "xtask: the {part} of {} changed while it ran, so its result is not cached for the {part}",
                tier.name
            );
        } else if outcome.failed(false) > 0 {
            passes.record(tier, hash, 0)?;
        } else if let Outcome::Ran(count) = &outcome {
            passes.record(tier, hash, count.passed)?;
        }
    }
    Ok(outcome)
}

/// Prints a line for each tier and the totals. Fails if any tier failed.
fn summary(lines: &[SummaryLine], required: bool, out: &mut dyn Write) -> Result<()> {
    let mut passed = 0;
    let mut failed = 0;
    let mut failed_tiers = Vec::new();
    for line in lines {
        writeln!(out, "{line}")?;
        passed += line.outcome.passed();
        failed += line.outcome.failed(required);
        if line.outcome.failed(required) > 0 {
            failed_tiers.push(line.tier);
        }
    }
    writeln!(out, "{passed} passed, {failed} failed")?;
    if !failed_tiers.is_empty() {
        bail!("failed: {}", failed_tiers.join(", "));
    }
    Ok(())
}

impl Outcome {
    /// The outcome of a tier that reports any failure as an error.
    fn all_passed(passed: usize, description: &str) -> Self {
        Self::Ran(Count {
            passed,
            failed: 0,
            description: description.to_owned(),
        })
    }

    /// Turns a count below the minimum into an error, so that tests cannot disappear unnoticed.
    fn require_at_least(self, count: usize) -> Self {
        match self {
            Self::Ran(it) if it.passed + it.failed < count => Self::Error(format!(
                "counted {} {}; expected at least {count} (xtask/src/test/catalog.rs)",
                it.passed + it.failed,
                it.description
            )),
            other => other,
        }
    }

    fn passed(&self) -> usize {
        match self {
            Self::Ran(count) => count.passed,
            Self::NotRun(_) | Self::Deferred(_) | Self::Error(_) => 0,
        }
    }

    /// The number of failures. An error, a count of zero, or a required tier that did not run
    /// counts as one.
    fn failed(&self, required: bool) -> usize {
        match self {
            Self::Ran(Count {
                passed: 0,
                failed: 0,
                ..
            })
            | Self::Error(_) => 1,
            Self::Ran(count) => count.failed,
            Self::NotRun(_) => usize::from(required),
            Self::Deferred(_) => 0,
        }
    }
}

impl fmt::Display for SummaryLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:<17} {:>5} passed {:>4} s  ",
            self.tier,
            self.outcome.passed(),
            self.duration.as_secs()
        )?;
        match &self.outcome {
            Outcome::Ran(Count {
                passed: 0,
                failed: 0,
                ..
            }) => write!(f, "FAILED: counted no test"),
            Outcome::Ran(count) if count.failed > 0 => {
                write!(f, "FAILED: {} failed; {}", count.failed, count.description)
            }
            Outcome::Ran(count) => write!(f, "run: {}", count.description),
            Outcome::NotRun(reason) | Outcome::Deferred(reason) => write!(f, "not run: {reason}"),
            Outcome::Error(reason) => write!(f, "FAILED: {reason}"),
        }
    }
}

fn tier_names() -> Vec<&'static str> {
    TIERS.iter().map(|t| t.name).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn classifies_outcomes_as_failures() {
        let ran = |passed, failed| {
            Outcome::Ran(Count {
                passed,
                failed,
                description: "tests".to_owned(),
            })
        };
        let rows: &[(Outcome, bool, bool, &str)] = &[
            (ran(12, 0), false, false, "12 passed"),
            (ran(12, 1), true, true, "FAILED: 1 failed"),
            (ran(0, 0), true, true, "counted no test"),
            (
                Outcome::NotRun("no python3".to_owned()),
                false,
                true,
                "not run: no python3",
            ),
            (
                Outcome::Error("build error".to_owned()),
                true,
                true,
                "FAILED: build error",
            ),
        ];
        for (outcome, fails_if_optional, fails_if_required, text) in rows {
            assert_eq!(outcome.failed(false) > 0, *fails_if_optional, "{outcome:?}");
            assert_eq!(outcome.failed(true) > 0, *fails_if_required, "{outcome:?}");
            let line = SummaryLine {
                tier: "unit+behaviour",
                outcome: outcome.clone(),
                duration: Duration::from_secs(3),
            };
            assert!(line.to_string().contains(text), "{line}");
        }
    }

    #[test]
    fn tier_is_due_unless_it_last_passed_with_its_current_inputs() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let mut project = Project {
            root: root.into(),
            target: root.into(),
            tools: root.into(),
            logs: root.into(),
            time_limit: None,
            silent_max: Duration::from_mins(12),
        };
        project
            .run("init", Command::new("git").arg("init"))
            .unwrap();
        let passes = Passes::open(Some(root.join("passes"))).unwrap();
        let mut tier = Tier {
            inputs: &[inputs::Input::Files("input")],
            group: Group::Nodes,
            minutes: 0,
            min_count: 1,
            run: |project| {
                project
                    .run("test", Command::new("sh").arg("script"))?
                    .ensure_success("failed")?;
                Ok(Outcome::Ran(Count {
                    passed: 1,
                    failed: 0,
                    description: String::new(),
                }))
            },
            ..TIERS[0]
        };
        // Returns the number of failures, and whether the tier is due afterwards.
        let run = |project: &Project, tier: &Tier, script: &str| {
            std::fs::write(root.join("script"), script).unwrap();
            let outcome = run_tier(project, &passes, tier, false).unwrap();
            std::fs::write(root.join("input"), "original").unwrap();
            let (due, _) = split_due(project, &passes, vec![tier]).unwrap();
            (outcome.failed(true), !due.is_empty())
        };
        assert_eq!(run(&project, &tier, "true"), (0, true), "edited afterwards");
        assert_eq!(
            run(&project, &tier, "echo > input"),
            (0, true),
            "edited meanwhile"
        );
        assert_eq!(run(&project, &tier, "true"), (0, false));
        assert_eq!(run(&project, &tier, "false"), (1, true));
        project.time_limit = Some(TimeLimit::from_now(Duration::from_secs(1)));
        assert_eq!(
            run(&project, &tier, "trap 'exit 0' INT; sleep 600"),
            (0, true),
            "cut off"
        );
        project.time_limit = Some(TimeLimit::from_now(Duration::from_mins(10)));
        assert_eq!(run(&project, &tier, "false"), (1, true), "failed in time");
        tier.minutes = 11;
        assert_eq!(run(&project, &tier, "true"), (0, true), "did not fit");
    }

    #[test]
    fn count_below_minimum_is_an_error() {
        let ran = Outcome::Ran(Count {
            passed: 12,
            failed: 0,
            description: "tests".to_owned(),
        });
        assert!(matches!(ran.clone().require_at_least(12), Outcome::Ran(_)));
        assert!(matches!(ran.require_at_least(13), Outcome::Error(_)));
    }

    #[test]
    fn summary_prints_totals_and_names_failed_tiers() {
        let line = |tier, outcome| SummaryLine {
            tier,
            outcome,
            duration: Duration::ZERO,
        };
        let count = |passed, failed| {
            Outcome::Ran(Count {
                passed,
                failed,
                description: String::new(),
            })
        };
        let mut out = Vec::new();
        let lines = [line("format", count(30, 0)), line("vectors", count(60, 2))];
        let error = summary(&lines, true, &mut out).unwrap_err();
        assert_eq!(error.to_string(), "failed: vectors");
        assert!(
            String::from_utf8(out)
                .unwrap()
                .ends_with("\n90 passed, 2 failed\n")
        );
    }
}
