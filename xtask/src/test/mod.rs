//! `cargo xtask test`: runs the test tiers and prints one summary line for each.
//!
//! A tier's count comes from the output of its tests. A tier that counted no tests fails, and in CI
//! so does a tier that could not run. A failed tier does not stop the others.

mod api;
pub(crate) mod count;
mod features;
mod pytest;
mod released;
mod tiers;

use std::fmt;
use std::io::Write;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use clap::builder::FalseyValueParser;

use crate::project::{Project, Stopwatch};
use count::Count;
pub(crate) use tiers::PRODUCT_PATHS;
use tiers::{
    API, BACKGROUND, CARGO_TEST, MACOS, OWN_AGENT, PRIVILEGED, RELEASED, SHIPPED_SCENARIOS, TIERS,
    Tier, WAITING,
};

/// Options of `cargo xtask test`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Run these tiers only.
    #[arg(value_name = "TIER", value_parser = tier_names())]
    tiers: Vec<String>,
    /// Also run these tiers, which otherwise run only when named.
    #[arg(long, value_name = "TIER,…", value_delimiter = ',', value_parser = tier_names(), conflicts_with = "tiers")]
    with: Vec<String>,
    /// Fail if a tier cannot run.
    #[arg(long, env = "CI", value_parser = FalseyValueParser::new())]
    ci: bool,
    /// List the tiers without running them.
    #[arg(long)]
    list: bool,
}

/// The outcome of one tier.
#[derive(Debug, Clone)]
enum Outcome {
    Ran(Count),
    /// A prerequisite is missing.
    NotRun(String),
    /// The tier failed without a usable count.
    Error(String),
}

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
    if options.list {
        for tier in TIERS {
            writeln!(out, "{:<17} {}", tier.name, tier.description)?;
        }
        return Ok(());
    }
    let is_selected = |name: &str| match options.tiers.is_empty() {
        true => {
            !([
                API,
                CARGO_TEST,
                MACOS,
                OWN_AGENT,
                RELEASED,
                SHIPPED_SCENARIOS,
            ]
            .contains(&name)
                || PRIVILEGED.contains(&name))
                || options.with.iter().any(|t| t == name)
        }
        false => options.tiers.iter().any(|t| t == name),
    };
    let (selected, left_out): (Vec<_>, Vec<_>) = TIERS.iter().partition(|t| is_selected(t.name));
    let lines = run_all(project, selected)?;
    if options.tiers.is_empty() || options.ci {
        let names = Vec::from_iter(left_out.iter().map(|t| t.name));
        writeln!(out, "left out; name them to run them: {}", names.join(" "))?;
    }
    // A tier that was named must run, as in CI.
    summary(
        &lines,
        options.ci || !options.with.is_empty() || !options.tiers.is_empty(),
        out,
    )
}

/// Runs the tiers that can share the machine side by side, and then the others.
fn run_all(project: &Project, mut tiers: Vec<&Tier>) -> Result<Vec<SummaryLine>> {
    let mut take =
        |names: &[&str]| Vec::from_iter(tiers.extract_if(.., |t| names.contains(&t.name)));
    let (background, [clusters, nodes]) = (take(&BACKGROUND), WAITING.map(&mut take));
    let run_group = |name: &str, tiers: &[&Tier], niceness: i32| -> Result<Vec<SummaryLine>> {
        // On Linux this affects only the calling thread and the processes that it starts.
        rustix::process::nice(niceness)?;
        // Logs are named after their command, which several groups may run.
        let project = Project {
            logs: project.logs.join(name),
            ..project.clone()
        };
        std::fs::create_dir_all(&project.logs)?;
        Ok(run_in_sequence(&project, tiers))
    };
    let groups = std::thread::scope(|scope| {
        [
            scope.spawn(|| run_group("background", &background, 10)),
            scope.spawn(|| run_group("clusters", &clusters, 0)),
            scope.spawn(|| run_group("nodes", &nodes, 0)),
        ]
        .map(|group| {
            group
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    });
    let mut lines = Vec::new();
    for group in groups {
        lines.extend(group?);
    }
    lines.extend(run_in_sequence(project, &tiers));
    Ok(lines)
}

fn run_in_sequence(project: &Project, tiers: &[&Tier]) -> Vec<SummaryLine> {
    let mut lines = Vec::new();
    for tier in tiers {
        eprintln!("xtask: {} …", tier.name);
        let clock = Stopwatch::start();
        let outcome = match (tier.run)(project) {
            Ok(outcome) => outcome.require_at_least(tier.min_count),
            Err(error) => Outcome::Error(format!("{error:#}")),
        };
        let line = SummaryLine {
            tier: tier.name,
            outcome,
            duration: clock.elapsed(),
        };
        eprintln!("xtask: {line}");
        lines.push(line);
    }
    lines
}

/// Prints a line for each tier and the totals. Fails if any tier failed.
fn summary(lines: &[SummaryLine], required: bool, out: &mut dyn Write) -> Result<()> {
    let (mut passed, mut failed, mut failed_tiers) = (0, 0, Vec::new());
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
    /// Turns a count below the minimum into an error, so that tests cannot disappear unnoticed.
    fn require_at_least(self, count: usize) -> Self {
        match self {
            Self::Ran(it) if it.passed + it.failed < count => Self::Error(format!(
                "counted {} {}; expected at least {count} (xtask/src/test/tiers.rs)",
                it.passed + it.failed,
                it.description
            )),
            other => other,
        }
    }

    fn passed(&self) -> usize {
        match self {
            Self::Ran(count) => count.passed,
            Self::NotRun(_) | Self::Error(_) => 0,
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
            Outcome::NotRun(reason) => write!(f, "not run: {reason}"),
            Outcome::Error(reason) => write!(f, "FAILED: {reason}"),
        }
    }
}

fn tier_names() -> Vec<&'static str> {
    TIERS.iter().map(|t| t.name).collect()
}

#[cfg(test)]
mod tests {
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
