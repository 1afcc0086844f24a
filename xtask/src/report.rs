//! What the benchmarks and the extended tests both report: provenance (commit, date and machine)
//! and formatted numbers.

use std::fmt;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::project::Project;

/// The commit and environment that produced a result.
#[derive(Debug, Clone)]
pub(crate) struct Provenance {
    pub(crate) commit: String,
    pub(crate) date: String,
    pub(crate) machine: String,
    pub(crate) system: String,
    pub(crate) compiler: String,
}

impl Provenance {
    /// Describes this machine and the last commit that changed `paths`.
    ///
    /// # Errors
    /// Fails if `paths` have uncommitted changes, because the result would not be reproducible.
    pub(crate) fn collect(project: &Project, paths: &[&str]) -> Result<Self> {
        let stdout_of = |program: &str, arguments: &[&str]| -> Result<String> {
            let output = Command::new(program)
                .args(arguments)
                .current_dir(&project.root)
                .output()
                .with_context(|| format!("start {program}"))?;
            ensure!(
                output.status.success(),
                "{program} {} failed",
                arguments.join(" ")
            );
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        };
        let mut status = vec!["status", "--porcelain", "--"];
        status.extend(paths);
        let changed = stdout_of("git", &status)?;
        ensure!(
            changed.is_empty(),
            "there are uncommitted changes; commit them first\n{changed}"
        );
        Ok(Self {
            commit: {
                // Skip commits that change only other paths, such as documentation.
                let mut last = vec!["rev-list", "-1", "HEAD", "--"];
                last.extend(paths);
                stdout_of("git", &last)?
            },
            date: stdout_of("date", &["-u", "+%Y-%m-%d"])?,
            machine: machine(
                &fs::read_to_string("/proc/cpuinfo").context("read /proc/cpuinfo")?,
                &fs::read_to_string("/proc/meminfo").context("read /proc/meminfo")?,
            ),
            system: stdout_of("uname", &["-sr"])?,
            compiler: stdout_of("rustc", &["--version"])?,
        })
    }

    #[cfg(test)]
    pub(crate) fn example(commit: &str) -> Self {
        Self {
            commit: commit.to_owned(),
            date: "2026-11-30".to_owned(),
            machine: "2 × AMD EPYC".to_owned(),
            system: "Linux 6.18".to_owned(),
            compiler: "rustc 1.95.0".to_owned(),
        }
    }
}

impl fmt::Display for Provenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            date,
            machine,
            system,
            compiler,
            ..
        } = self;
        let compiler = compiler.split(" (").next().unwrap_or(compiler);
        write!(
            f,
            "commit `{}` on {date}, with {machine}, {system} and {compiler}",
            self.commit.get(..7).unwrap_or(&self.commit)
        )
    }
}

/// Describes the machine, such as `2 × AMD EPYC, 24 GiB`, from the contents of `/proc/cpuinfo` and
/// `/proc/meminfo`.
fn machine(cpuinfo: &str, meminfo: &str) -> String {
    let value = |line: &str| {
        line.split_once(':')
            .map(|(_, value)| value.trim().to_owned())
    };
    let models: Vec<String> = cpuinfo
        .lines()
        .filter(|line| line.starts_with("model name"))
        .filter_map(value)
        .collect();
    let model = models.first().map_or("processors", String::as_str);
    let memory = meminfo.lines().find(|line| line.starts_with("MemTotal:"));
    let kib: Option<f64> = memory.and_then(|line| line.split_whitespace().nth(1)?.parse().ok());
    let memory = kib.map_or_else(String::new, |kib| {
        format!(", {:.0} GiB", kib / 1024.0 / 1024.0)
    });
    format!("{} × {model}{memory}", models.len())
}

/// Inserts thousands separators: `18770` becomes `18,770`.
pub(crate) fn group_digits(digits: &str) -> String {
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_is_described_from_proc_files() {
        let cpuinfo =
            "processor\t: 0\nmodel name\t: AMD EPYC\nprocessor\t: 1\nmodel name\t: AMD EPYC\n";
        let meminfo = "MemTotal:       24689764 kB\nMemFree: 1 kB\n";
        assert_eq!(machine(cpuinfo, meminfo), "2 × AMD EPYC, 24 GiB");
        assert_eq!(machine("", ""), "0 × processors");
    }
}
