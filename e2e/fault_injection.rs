//! Fault injection for lifecycle tests of the agent binaries. Builds for the `real-node` tier
//! contain the injection points (`agent/agent-drive/src/crash.rs`).

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

/// The fault to inject at every point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The process is killed.
    Crash,
    /// A step of replacing a file fails.
    DiskFailure,
}

/// The fault injection of one lifecycle run.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    pub(crate) kind: FaultKind,
    /// Selects the visits of a point that trigger. Without a seed, the first visit does.
    seed: Option<u64>,
    /// A directory with one file per visited point.
    visit_dir: PathBuf,
}

impl FaultInjector {
    /// Creates `visit_dir`, in which visits are counted.
    pub(crate) fn new(kind: FaultKind, seed: Option<u64>, visit_dir: PathBuf) -> Self {
        fs::create_dir(&visit_dir).unwrap();
        Self {
            kind,
            seed,
            visit_dir,
        }
    }

    /// Enables the injection for a command.
    pub(crate) fn apply_to(&self, command: &mut Command) {
        let variable = match self.kind {
            FaultKind::Crash => "PBX_CRASH_ONCE",
            FaultKind::DiskFailure => "PBX_FAIL_ONCE",
        };
        command.env(variable, &self.visit_dir);
        if let Some(seed) = self.seed {
            command.env("PBX_TROUBLE_SEED", seed.to_string());
        }
    }

    /// The points visited so far.
    pub(crate) fn visited(&self) -> BTreeSet<String> {
        let entries = fs::read_dir(&self.visit_dir).unwrap();
        entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect()
    }

    /// The most recently visited point.
    pub(crate) fn visited_last(&self) -> Option<String> {
        let entries = fs::read_dir(&self.visit_dir).unwrap().map(Result::unwrap);
        let last = entries.max_by_key(|entry| entry.metadata().unwrap().modified().unwrap())?;
        last.file_name().into_string().ok()
    }
}

/// The seeds to run: those set by `cargo xtask prove`, or a single unseeded run by default.
#[expect(
    clippy::disallowed_methods,
    reason = "`cargo xtask prove` sets the seeds"
)]
pub(crate) fn seeds() -> Vec<Option<u64>> {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().unwrap())
    };
    match (number("PBX_LAB_FIRST_SEED"), number("PBX_LAB_SEEDS")) {
        (Some(first), Some(count)) => (first..first + count).map(Some).collect(),
        _ => vec![None],
    }
}

/// Runs `lifecycle` for each seed and prints the totals. It returns the points visited and the
/// number of agent starts.
pub(crate) fn run_lifecycles(
    lifecycle: impl Fn(Option<u64>) -> (BTreeSet<String>, usize),
) -> Vec<BTreeSet<String>> {
    let mut visited = Vec::new();
    let mut starts = 0;
    for seed in seeds() {
        eprintln!("seed {seed:?}");
        let (points, start_count) = lifecycle(seed);
        visited.push(points);
        starts += start_count;
    }
    let points: usize = visited.iter().map(BTreeSet::len).sum();
    let counts = json!({"counts": {"lifecycles": visited.len(), "crash points": points, "agent starts": starts}});
    writeln!(std::io::stdout().lock(), "\nproved {counts}").unwrap();
    visited
}
