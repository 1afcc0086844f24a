//! Runs the fuzz targets in `xtask/fuzz/`, which cover the parsers of external input.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::binaries::Build;
use crate::project::Project;

/// The fuzz targets. Each has a directory in `xtask/fuzz/corpus/`.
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

/// The built libFuzzer binary.
#[derive(Debug)]
pub(crate) struct Fuzzer {
    binary: PathBuf,
    /// The directory for generated corpora and failing inputs.
    output_dir: PathBuf,
}

impl Fuzzer {
    pub(crate) fn build(project: &Project) -> Result<Self> {
        Ok(Self {
            binary: Build::Fuzz.binary(project, "fuzz")?,
            output_dir: project.target.join("xtask/fuzz"),
        })
    }

    /// Fuzzes a target for `seconds` and returns the number of inputs tried. On failure, prints the
    /// end of the log, which names the failing input.
    pub(crate) fn run(&self, project: &Project, target: &str, seconds: u32) -> Result<u64> {
        let corpus_dir = self.output_dir.join(target);
        fs::create_dir_all(&corpus_dir)
            .with_context(|| format!("create {}", corpus_dir.display()))?;
        let mut fuzz = with_own_memory_peak(&self.binary);
        fuzz.env("FUZZ_TARGET", target)
            .arg(format!("-max_total_time={seconds}"))
            .arg(format!(
                "-artifact_prefix={}/{target}-",
                self.output_dir.display()
            ))
            .args(["-print_final_stats=1", "-timeout=10", "-max_len=16384"])
            .arg(&corpus_dir)
            .arg(project.root.join("xtask/fuzz/corpus").join(target));
        let output = project
            .run(&format!("fuzz-{target}"), &mut fuzz)?
            .ensure_success(&format!(
                "fuzz target {target} failed on the input named above"
            ))?;
        let runs = output
            .text
            .lines()
            .find_map(|line| line.strip_prefix("stat::number_of_executed_units:"));
        let runs = runs.and_then(|runs| runs.trim().parse().ok());
        runs.with_context(|| format!("fuzz target {target} did not report its number of runs"))
    }
}

/// A command that runs `program` as the child of a shell.
///
/// libFuzzer compares its memory limit with `ru_maxrss`. On Linux, that value starts at the memory
/// of the parent process, which may exceed the limit.
fn with_own_memory_peak(program: &Path) -> Command {
    let mut shell = Command::new("sh");
    // Without `exit`, the shell would replace itself with the program, which would keep the peak.
    shell.args(["-c", r#""$0" "$@"; exit $?"#]).arg(program);
    shell
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_is_not_a_child_of_xtask() {
        let mut command = with_own_memory_peak(Path::new("sh"));
        let output = command.args(["-c", "echo $PPID"]).output().unwrap();
        let parent = str::from_utf8(&output.stdout).unwrap().trim();
        assert_ne!(parent.parse::<u32>().unwrap(), std::process::id());
    }

    #[test]
    fn arguments_and_exit_code_pass_through_the_shell() {
        let mut command = with_own_memory_peak(Path::new("sh"));
        command.args(["-c", r#"printf %s "$0"; exit 71"#, "a  b $HOME *"]);
        let output = command.output().unwrap();
        assert_eq!(output.stdout, b"a  b $HOME *");
        assert_eq!(output.status.code(), Some(71));
    }
}
