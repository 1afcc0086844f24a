//! The targets of `fuzz/`: whatever reads what others have written, given anything.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::programs::Build;
use crate::project::Project;

/// What is tried: the folders of `fuzz/corpus/`.
pub(crate) const TARGETS: &[&str] = &[
    "sync-answer",
    "manifest",
    "config",
    "state",
    "identity",
    "retry-after",
    "snapshot",
    "site-state",
    "mountinfo",
];

/// The program that does it.
#[derive(Debug)]
pub(crate) struct Fuzzer {
    program: PathBuf,
    /// Where it keeps what it has found.
    found: PathBuf,
}

impl Fuzzer {
    /// Builds it.
    ///
    /// # Errors
    /// When it does not build.
    pub(crate) fn build(project: &Project) -> Result<Self> {
        Ok(Self {
            program: Build::Fuzz.program(project, "fuzz")?,
            found: project.target.join("xtask/fuzz"),
        })
    }

    /// Gives a target anything for so long; how often it was given something.
    ///
    /// # Errors
    /// With the input that it does not bear.
    pub(crate) fn run(&self, project: &Project, target: &str, seconds: u32) -> Result<u64> {
        let found = self.found.join(target);
        fs::create_dir_all(&found).with_context(|| format!("create {}", found.display()))?;
        let mut fuzz = Command::new(&self.program);
        fuzz.env("FUZZ_TARGET", target)
            .arg(format!("-max_total_time={seconds}"))
            .arg(format!(
                "-artifact_prefix={}/{target}-",
                self.found.display()
            ))
            .args(["-print_final_stats=1", "-timeout=10", "-max_len=16384"])
            .arg(&found)
            .arg(project.root.join("fuzz/corpus").join(target));
        let done = project
            .run(&format!("fuzz-{target}"), &mut fuzz)?
            .ok(&format!(
                "fuzz target {target} failed on the input named above"
            ))?;
        let runs = done
            .text
            .lines()
            .find_map(|line| line.strip_prefix("stat::number_of_executed_units:"));
        let runs = runs.and_then(|runs| runs.trim().parse().ok());
        runs.with_context(|| format!("fuzz target {target} did not report its number of runs"))
    }
}
