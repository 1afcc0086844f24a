//! Manages the agent's binaries (running, previous and downloaded) and the rollback timer (FILE-4,
//! UPD-1, UPD-2).
//!
//! The timer is an enabled unit on disk; after a reboot, a second timer restarts the countdown.
//! Both run the previous binary, so that the rollback works even if the new one cannot start. The
//! trial state has its own file, `trial.json`, because the binary that reads it may be older than
//! the one that wrote the agent's state.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use agent_core::pbx::task::Program;
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, Root, replace};
use protocol::hash::Sha256Hex;
use protocol::id::AgentVersion;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::process::Command;

use super::download::{DownloadError, Downloads};
use super::hash_file;
use super::systemd::{UNITS, UnitError, Units};
use crate::child;
use crate::state::{self, LoadedRecord, StateDir, StateError};

/// The agent's own unit (FILE-2).
pub const AGENT_UNIT: &str = "pbx-agent.service";
/// The timer that rolls back an uncommitted update.
pub const ROLLBACK_TIMER: &str = "pbx-agent-rollback.timer";
/// The service that the rollback timer starts.
pub const ROLLBACK_UNIT: &str = "pbx-agent-rollback.service";
/// The deadline in later boots. It is enabled, disabled and stopped together with the timer, also by an older agent.
const BOOT_TIMER: &str = "pbx-agent-rollback.boot.timer";
const ROLLBACK_UNITS: [&str; 2] = [ROLLBACK_TIMER, ROLLBACK_UNIT];

pub(crate) const DIRECTORY: &str = "/var/lib/pbx-agent/bin";
const RUNNING: &str = "pbx-agent";
const PREVIOUS: &str = "pbx-agent.prev";
const NEW: &str = "pbx-agent.new";

const TRIAL: &str = "trial.json";

const PROGRAM_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The agent binaries on a node.
#[derive(Debug)]
pub struct AgentBinaries {
    directory: PathBuf,
    units: PathBuf,
}

/// The content of `trial.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Trial {
    version: AgentVersion,
    state: TrialState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum TrialState {
    Pending,
    Committed,
    RolledBack,
}

/// A failed step of a self-update or rollback.
#[derive(Debug, thiserror::Error)]
pub enum BinaryError {
    #[error("{}: {what} failed: {error}", .path.display())]
    Io {
        path: PathBuf,
        /// The action that failed.
        what: &'static str,
        error: io::Error,
    },
    #[error(transparent)]
    Download(#[from] DownloadError),
    #[error("the binary has {0} bytes; the limit is {PROGRAM_BYTES_MAX}")]
    TooLarge(u64),
    /// The new binary does not report the expected version.
    #[error("{}: `version` {said}, expected {expected}", .path.display())]
    Says {
        path: PathBuf,
        /// A description of the actual result.
        said: String,
        expected: AgentVersion,
    },
    /// Neither the running nor the downloaded binary has the expected hash.
    #[error("{}: the hash does not match the downloaded binary", .0.display())]
    NotFetched(PathBuf),
    #[error(transparent)]
    Unit(#[from] UnitError),
    /// `trial.json` cannot be read or written.
    #[error(transparent)]
    Record(#[from] StateError),
    #[error("no version is on trial")]
    NoTrial,
}

impl AgentBinaries {
    pub fn of(root: &Root) -> Self {
        Self {
            directory: root.path(DIRECTORY),
            units: root.path(UNITS),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Downloads a binary, unless it is already present (UPD-1).
    pub(super) async fn fetch(
        &self,
        binary: &Program,
        downloads: &Downloads,
    ) -> Result<(), BinaryError> {
        if binary.size > PROGRAM_BYTES_MAX {
            return Err(BinaryError::TooLarge(binary.size));
        }
        let new = self.path(NEW);
        if hash_file(&new).ok() == Some(binary.sha256) {
            return Ok(());
        }
        let bytes = (downloads.fetch_verified(&binary.url, binary.size, binary.sha256)).await?;
        crash_point!("update.fetch.heard");
        fs::create_dir_all(&self.directory).map_err(io_error(&self.directory, "creating it"))?;
        replace(&new, 0o700, &bytes, Durability::PowerLoss)
            .map_err(io_error(&new, "writing it"))?;
        crash_point!("update.fetch.kept");
        Ok(())
    }

    /// Runs the downloaded binary and checks the version that it prints.
    pub(super) async fn check(&self, version: &AgentVersion) -> Result<(), BinaryError> {
        let path = self.path(NEW);
        let version_error = |outcome: String| BinaryError::Says {
            path: path.clone(),
            said: outcome,
            expected: version.clone(),
        };
        let result = child::output(
            Command::new(&path).arg("version").env_clear(),
            child::LINES_MAX,
        )
        .await;
        let output = result.map_err(|error| version_error(format!("does not run: {error}")))?;
        if !output.status.success() {
            return Err(version_error(format!("ended with {}", output.status)));
        }
        let text = String::from_utf8_lossy(&output.stdout);
        let printed = text.split_whitespace().nth(1).unwrap_or("nothing");
        match printed == version.as_str() {
            true => Ok(()),
            false => Err(version_error(format!(
                "printed {}",
                printed.chars().take(80).collect::<String>()
            ))),
        }
    }

    /// Saves the running binary as the previous one.
    pub(super) fn save_previous(&self) -> Result<(), BinaryError> {
        let previous = self.path(PREVIOUS);
        files::link(&self.path(RUNNING), &previous, Durability::PowerLoss)
            .map_err(io_error(&previous, "linking it"))?;
        crash_point!("update.keep.kept");
        Ok(())
    }

    /// Records that a version is on trial, and restarts the rollback timer.
    pub(super) async fn arm(
        &self,
        version: &AgentVersion,
        after_ms: u64,
        state: &StateDir,
        units: &Units,
    ) -> Result<(), BinaryError> {
        let pending = Trial {
            version: version.clone(),
            state: TrialState::Pending,
        };
        write_trial(state, &pending)?;
        crash_point!("update.arm.noted");
        let seconds = after_ms.div_ceil(1_000);
        let previous = self.path(PREVIOUS);
        // After a reboot, this timer still has the deadline of an earlier attempt.
        units.stop(BOOT_TIMER).await?;
        let service = rollback_unit(&previous);
        units.install(&self.units, ROLLBACK_UNIT, &service).await?;
        (units.install(&self.units, BOOT_TIMER, &boot_timer(seconds))).await?;
        let timer = rollback_timer(units.since_startup().await?.as_secs() + seconds);
        units.install(&self.units, ROLLBACK_TIMER, &timer).await?;
        units.enable(ROLLBACK_TIMER).await?;
        units.restart(ROLLBACK_TIMER).await?;
        crash_point!("update.arm.armed");
        Ok(())
    }

    /// Replaces the running binary with the downloaded one.
    pub(super) fn swap(&self, sha256: Sha256Hex) -> Result<(), BinaryError> {
        let (running, new) = (self.path(RUNNING), self.path(NEW));
        if hash_file(&running).ok() == Some(sha256) {
            return Ok(());
        }
        if hash_file(&new).ok() != Some(sha256) {
            return Err(BinaryError::NotFetched(new));
        }
        files::rename(&new, &running, Durability::PowerLoss)
            .map_err(io_error(&running, "replacing it"))?;
        crash_point!("update.swap.swapped");
        Ok(())
    }

    /// Records that the version on trial is committed, and stops the rollback timer.
    pub(super) async fn commit(&self, state: &StateDir, units: &Units) -> Result<(), BinaryError> {
        let trial = read_trial(state)?.ok_or(BinaryError::NoTrial)?;
        let committed = Trial {
            state: TrialState::Committed,
            ..trial
        };
        write_trial(state, &committed)?;
        crash_point!("update.commit.noted");
        self.disarm(units).await
    }

    async fn disarm(&self, units: &Units) -> Result<(), BinaryError> {
        units.uninstall(&self.units, ROLLBACK_UNITS).await?;
        // It does nothing without the other timer.
        let _ = fs::remove_file(self.units.join(BOOT_TIMER));
        Ok(())
    }

    /// Handles the rollback timer: restores the previous binary unless the new one was committed
    /// (UPD-2). Returns whether it rolled back.
    ///
    /// The agent is stopped first, so that it cannot commit concurrently, and is started again even
    /// if the rollback fails. After a crash in between, the timer is still enabled and fires again
    /// after the next boot.
    ///
    /// # Errors
    /// Fails if a file or unit operation fails. The timer then stays enabled.
    pub async fn roll_back(&self, root: &Root, units: &Units) -> Result<bool, BinaryError> {
        units.stop(AGENT_UNIT).await?;
        let result = async {
            let state = StateDir::open(root)?;
            let trial = read_trial(&state)?;
            let is_committed = |trial: &Trial| trial.state == TrialState::Committed;
            if trial.as_ref().is_some_and(is_committed) {
                return Ok(false);
            }
            let (running, previous) = (self.path(RUNNING), self.path(PREVIOUS));
            files::link(&previous, &running, Durability::PowerLoss)
                .map_err(io_error(&running, "restoring it"))?;
            crash_point!("rollback.put_back");
            if let Some(trial) = trial {
                let rolled_back = Trial {
                    state: TrialState::RolledBack,
                    ..trial
                };
                write_trial(&state, &rolled_back)?;
            }
            crash_point!("rollback.noted");
            Ok(true)
        };
        let result: Result<bool, BinaryError> = result.await;
        if result.is_ok() {
            self.disarm(units).await?;
        }
        units.start(AGENT_UNIT).await?;
        result
    }
}

/// The version that the timer rolled back, if any (UPD-3).
pub fn rolled_back_from(state: &StateDir) -> Result<Option<AgentVersion>, StateError> {
    let trial = read_trial(state)?;
    let trial = trial.filter(|trial| trial.state == TrialState::RolledBack);
    Ok(trial.map(|trial| trial.version))
}

/// Ignores the file's previous generation, which may describe another trial.
fn read_trial(state: &StateDir) -> Result<Option<Trial>, StateError> {
    let (_, loaded) = state.record(TRIAL)?;
    Ok(match loaded {
        LoadedRecord::Whole(record) => serde_json::from_str(record.get()).ok(),
        LoadedRecord::Nothing | LoadedRecord::Previous { .. } | LoadedRecord::Lost { .. } => None,
    })
}

fn write_trial(state: &StateDir, trial: &Trial) -> Result<(), StateError> {
    let (mut file, _) = state.record(TRIAL)?;
    let text = serde_json::to_string(trial).expect("a trial serializes to JSON");
    let record = RawValue::from_string(text).expect("serde_json produces valid JSON");
    file.write(&record)
}

fn io_error(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> BinaryError {
    let path = path.to_owned();
    move |error| BinaryError::Io {
        path,
        what: action,
        error,
    }
}

fn rollback_unit(previous: &Path) -> String {
    format!(
        "\
[Unit]
Description=Roll back an uncommitted pbx-agent update

[Service]
Type=oneshot
ExecStart={} rollback
",
        previous.display()
    )
}

/// The deadline counts from systemd's start, because each `daemon-reload` would restart the count of `OnActiveSec`.
fn rollback_timer(seconds_after_startup: u64) -> String {
    format!(
        "\
[Unit]
Description=Deadline for committing a pbx-agent update

[Timer]
OnStartupSec={seconds_after_startup}s
AccuracySec=1s

[Install]
WantedBy=timers.target
Also={BOOT_TIMER}
"
    )
}

fn boot_timer(seconds: u64) -> String {
    format!(
        "\
[Unit]
Description=Deadline for committing a pbx-agent update after a reboot
BindsTo={ROLLBACK_TIMER}
After={ROLLBACK_TIMER}

[Timer]
Unit={ROLLBACK_UNIT}
OnStartupSec={seconds}s
AccuracySec=1s

[Install]
WantedBy=timers.target
"
    )
}

/// Describes a pending or rolled-back update for `status`, without taking the lock.
pub(crate) fn describe_trial(root: &Root) -> Option<String> {
    let record = state::peek(root, TRIAL)?;
    let trial: Trial = serde_json::from_str(record.get()).ok()?;
    let version = &trial.version;
    match trial.state {
        TrialState::Pending => Some(format!("{version} is on trial")),
        TrialState::Committed => None,
        TrialState::RolledBack => Some(format!("{version} was put back")),
    }
}
