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
use std::process::ExitStatus;
use std::time::Duration;

use agent_core::pbx::release::PROGRAM_BYTES_MAX;
use agent_core::pbx::task::Program;
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, Root, replace};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, KeyId};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::timeout;

use crate::child;
use crate::host::download::{DownloadError, Downloads};
use crate::host::support::hash_file;
use crate::host::systemd::{UNITS, UnitError, Units};
use crate::state::{self, LoadedRecord, StateDir, StateError};

/// The agent's own unit (FILE-2).
pub(crate) const AGENT_UNIT: &str = "pbx-agent.service";
/// The timer that rolls back an uncommitted update.
pub const ROLLBACK_TIMER: &str = "pbx-agent-rollback.timer";
/// The service that the rollback timer starts.
pub(crate) const ROLLBACK_UNIT: &str = "pbx-agent-rollback.service";
/// The deadline in later boots. It is enabled, disabled and stopped together with the timer, also
/// by an older agent.
pub(super) const BOOT_TIMER: &str = "pbx-agent-rollback.boot.timer";
const ROLLBACK_UNITS: [&str; 2] = [ROLLBACK_TIMER, ROLLBACK_UNIT];

pub(crate) const DIRECTORY: &str = "/var/lib/pbx-agent/bin";
const RUNNING: &str = "pbx-agent";
const PREVIOUS: &str = "pbx-agent.prev";
const NEW: &str = "pbx-agent.new";

const TRIAL: &str = "trial.json";

/// A binary that hangs must not hold up its rollback.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);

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
    #[error("{}: `version` {outcome}, expected {expected}", .path.display())]
    Says {
        path: PathBuf,
        /// A description of the actual result.
        outcome: String,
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

    pub(in crate::host) fn downloaded(&self) -> PathBuf {
        self.path(NEW)
    }

    /// Downloads a binary, unless it is already present (UPD-1).
    pub(in crate::host) async fn fetch(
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
        let bytes = downloads
            .fetch_verified(&binary.url, binary.size, binary.sha256)
            .await?;
        crash_point!("update.fetch.heard");
        fs::create_dir_all(&self.directory).map_err(io_error(&self.directory, "creating it"))?;
        replace(&new, 0o700, &bytes, Durability::PowerLoss)
            .map_err(io_error(&new, "writing it"))?;
        crash_point!("update.fetch.kept");
        Ok(())
    }

    /// Runs the downloaded binary, checks the version that it prints, and returns its release keys.
    pub(in crate::host) async fn check(
        &self,
        version: &AgentVersion,
    ) -> Result<Vec<KeyId>, BinaryError> {
        let path = self.path(NEW);
        let version_error = |outcome: String| BinaryError::Says {
            path: path.clone(),
            outcome,
            expected: version.clone(),
        };
        let printed = printed_version(&path)
            .await
            .map_err(|error| version_error(error.to_string()))?;
        if printed.version == version.as_str() {
            Ok(printed.keys)
        } else {
            Err(version_error(format!("printed {:.80}", printed.version)))
        }
    }

    /// Saves the running binary as the previous one.
    pub(in crate::host) fn save_previous(&self) -> Result<(), BinaryError> {
        let previous = self.path(PREVIOUS);
        files::link(&self.path(RUNNING), &previous, Durability::PowerLoss)
            .map_err(io_error(&previous, "linking it"))?;
        crash_point!("update.keep.kept");
        Ok(())
    }

    /// Records that a version is on trial, and restarts the rollback timer.
    pub(in crate::host) async fn arm(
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
        let timer = rollback_timer(units.since_startup().await?.as_secs() + seconds);
        let files = [
            (ROLLBACK_UNIT, service.as_str()),
            (BOOT_TIMER, &boot_timer(seconds)),
            (ROLLBACK_TIMER, &timer),
        ];
        units.install_all(&self.units, &files).await?;
        units.enable(ROLLBACK_TIMER).await?;
        units.restart(ROLLBACK_TIMER).await?;
        crash_point!("update.arm.armed");
        Ok(())
    }

    /// Replaces the running binary with the downloaded one.
    pub(in crate::host) fn swap(&self, sha256: Sha256Hex) -> Result<(), BinaryError> {
        let running = self.path(RUNNING);
        let new = self.path(NEW);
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
    pub(in crate::host) async fn commit(
        &self,
        state: &StateDir,
        units: &Units,
    ) -> Result<(), BinaryError> {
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

    /// The version of a working binary that was installed by other means during a trial.
    async fn installed_during(&self, trial: &Trial) -> Option<AgentVersion> {
        let running = self.path(RUNNING);
        let printed = timeout(VERSION_TIMEOUT, printed_version(&running)).await;
        let version: AgentVersion = printed.ok()?.ok()?.version.parse().ok()?;
        let previous = hash_file(&self.path(PREVIOUS)).ok();
        let is_other = |path: &Path| hash_file(path).is_ok_and(|hash| Some(hash) != previous);
        // The swap consumes the download. An interrupted rollback leaves the previous binary there.
        let is_on_trial = version == trial.version && !is_other(&self.path(NEW));
        (!is_on_trial && is_other(&running)).then_some(version)
    }

    /// Ends a pending trial whose binary was replaced by an installation, and returns whether it
    /// did.
    async fn end_if_abandoned(&self, state: &StateDir) -> Result<bool, BinaryError> {
        let pending = read_trial(state)?.filter(|trial| trial.state == TrialState::Pending);
        let Some(trial) = pending else {
            return Ok(false);
        };
        let Some(version) = self.installed_during(&trial).await else {
            return Ok(false);
        };
        tracing::info!(
            "{version} was installed during the trial of {}; ending the trial",
            trial.version
        );
        let installed = Trial {
            version,
            state: TrialState::Committed,
        };
        write_trial(state, &installed)?;
        Ok(true)
    }

    /// Removes the timer of an abandoned trial. The timer makes the same check, unless the previous
    /// binary, which it runs, is too old for that.
    pub(in crate::host) async fn disarm_if_abandoned(
        &self,
        state: &StateDir,
        units: &Units,
    ) -> Result<(), BinaryError> {
        if self.end_if_abandoned(state).await? {
            self.disarm(units).await
        } else {
            Ok(())
        }
    }

    /// Handles the rollback timer: restores the previous binary unless the trial has ended (UPD-2).
    /// Returns whether it rolled back.
    ///
    /// The agent is stopped first, so that it cannot commit concurrently, and is started again
    /// whatever fails. After a crash in between, the timer is still enabled and fires again after
    /// the next boot.
    ///
    /// # Errors
    /// Fails if a file or unit operation fails. The timer may then stay enabled.
    pub async fn roll_back(&self, root: &Root, units: &Units) -> Result<bool, BinaryError> {
        let result: Result<bool, BinaryError> = async {
            units.stop(AGENT_UNIT).await?;
            let is_restored = self.restore_previous(&StateDir::open(root)?).await?;
            self.disarm(units).await?;
            Ok(is_restored)
        }
        .await;
        units.start(AGENT_UNIT).await?;
        result
    }

    async fn restore_previous(&self, state: &StateDir) -> Result<bool, BinaryError> {
        self.end_if_abandoned(state).await?;
        let trial = read_trial(state)?;
        if trial
            .as_ref()
            .is_some_and(|it| it.state != TrialState::Pending)
        {
            return Ok(false);
        }
        let running = self.path(RUNNING);
        let previous = self.path(PREVIOUS);
        files::link(&previous, &running, Durability::PowerLoss)
            .map_err(io_error(&running, "restoring it"))?;
        crash_point!("rollback.put_back");
        if let Some(trial) = trial {
            let rolled_back = Trial {
                state: TrialState::RolledBack,
                ..trial
            };
            write_trial(state, &rolled_back)?;
        }
        crash_point!("rollback.noted");
        Ok(true)
    }
}

/// The parts of the output of `pbx-agent version` that are the same in every release.
struct PrintedVersion {
    version: String,
    keys: Vec<KeyId>,
}

impl PrintedVersion {
    fn parse(text: &str) -> Self {
        let keys = text.lines().find_map(|it| it.strip_prefix("release keys:"));
        let keys = keys.unwrap_or_default().split(',');
        Self {
            version: text
                .split_whitespace()
                .nth(1)
                .unwrap_or("nothing")
                .to_owned(),
            keys: keys.filter_map(|it| it.trim().parse().ok()).collect(),
        }
    }
}

/// Why `pbx-agent version` printed no version.
#[derive(Debug, thiserror::Error)]
enum VersionError {
    #[error("does not run: {error}")]
    NotStarted { error: io::Error },
    #[error("ended with {status}")]
    Failed { status: ExitStatus },
}

async fn printed_version(binary: &Path) -> Result<PrintedVersion, VersionError> {
    let mut command = Command::new(binary);
    // A test build takes its keys from the environment, as it will when it runs. Published builds
    // ignore the variable.
    let keys = std::env::vars_os().filter(|(name, _)| name == "PBX_RELEASE_KEYS");
    command.arg("version").env_clear().envs(keys);
    let result = child::output(&mut command, child::LINES_MAX).await;
    let output = result.map_err(|error| VersionError::NotStarted { error })?;
    if !output.status.success() {
        return Err(VersionError::Failed {
            status: output.status,
        });
    }
    Ok(PrintedVersion::parse(&String::from_utf8_lossy(
        &output.stdout,
    )))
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
    let record = serde_json::value::to_raw_value(trial).expect("a trial serializes to JSON");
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

/// `OnFailure` starts the agent if the rollback is killed after it stopped the agent.
fn rollback_unit(previous: &Path) -> String {
    format!(
        "\
[Unit]
Description=Roll back an uncommitted pbx-agent update
OnFailure={AGENT_UNIT}

[Service]
Type=oneshot
ExecStart={} rollback
",
        previous.display()
    )
}

/// The deadline counts from systemd's start, because each `daemon-reload` would restart the count
/// of `OnActiveSec`.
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

/// Describes a pending update for `status`, without taking the lock. The record of a rollback stays
/// until the next update, so it is described only if `is_current` accepts its version.
pub(crate) fn describe_trial(
    root: &Root,
    is_current: impl FnOnce(&AgentVersion) -> bool,
) -> Option<String> {
    let record = state::peek(root, TRIAL)?;
    let trial: Trial = serde_json::from_str(record.get()).ok()?;
    let version = &trial.version;
    match trial.state {
        TrialState::Pending => Some(format!("{version} is on trial")),
        TrialState::RolledBack if is_current(version) => Some(format!("{version} was rolled back")),
        TrialState::RolledBack | TrialState::Committed => None,
    }
}

#[cfg(test)]
mod tests {
    use protocol::pbx::sync::UnitState;

    use super::*;

    struct Node {
        _directory: tempfile::TempDir,
        root: Root,
        binaries: AgentBinaries,
        units: Units,
    }

    impl Node {
        /// A node with 1.4.0 that has armed the timer for 1.5.0.
        async fn armed() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let root = Root::new(directory.path());
            let state = StateDir::open(&root).unwrap();
            fs::create_dir_all(root.path(DIRECTORY)).unwrap();
            let node = Self {
                binaries: AgentBinaries::of(&root),
                units: Units::of(&root).await.unwrap(),
                root,
                _directory: directory,
            };
            node.install(RUNNING, "echo pbx-agent 1.4.0");
            node.install(NEW, "echo pbx-agent 1.5.0");
            node.binaries.save_previous().unwrap();
            let version = "1.5.0".parse().unwrap();
            node.binaries
                .arm(&version, 1, &state, &node.units)
                .await
                .unwrap();
            node
        }

        /// A child writes the file. If this process did, another test's child could inherit the
        /// open file and make it impossible to execute.
        fn install(&self, name: &str, command: &str) {
            let script = r#"rm -f "$0"; printf '#!/bin/sh\n%s' "$1" > "$0"; chmod +x "$0""#;
            let mut shell = std::process::Command::new("sh");
            shell
                .args(["-c", script])
                .arg(self.binaries.path(name))
                .arg(command);
            assert!(shell.status().unwrap().success());
        }

        fn swap(&self) {
            self.binaries
                .swap(hash_file(&self.binaries.path(NEW)).unwrap())
                .unwrap();
        }

        async fn is_active(&self, unit: &str) -> bool {
            self.units.state(unit).await.unwrap() == UnitState::Active
        }

        async fn assert_timer_leaves(&self, version: &str) {
            self.binaries
                .roll_back(&self.root, &self.units)
                .await
                .unwrap();
            let printed = printed_version(&self.binaries.path(RUNNING)).await;
            assert_eq!(printed.unwrap().version, version);
            assert!(self.is_active(AGENT_UNIT).await && !self.is_active(ROLLBACK_TIMER).await);
        }
    }

    // rule UPD-7
    #[test]
    fn reads_the_keys_that_released_binaries_print() {
        for (keys, count) in [
            (
                "none: it believes no release, and never updates itself or the node",
                0,
            ),
            (
                "none; this build rejects every release, and never updates itself or the node\nbuild 0123456789abcdef",
                0,
            ),
            ("0123456789abcdef", 1),
            (
                "0123456789abcdef, fedcba9876543210\nbuild 0123456789abcdef",
                2,
            ),
        ] {
            let printed =
                PrintedVersion::parse(&format!("pbx-agent 1.4.0\nrelease keys: {keys}\n"));
            assert_eq!((&*printed.version, printed.keys.len()), ("1.4.0", count));
        }
    }

    // rule UPD-2
    #[tokio::test]
    async fn installed_binary_ends_the_trial() {
        for (is_swapped, installed, expected) in [
            (true, None, "1.4.0"),
            (false, None, "1.4.0"),
            (true, Some("exit 1"), "1.4.0"),
            (true, Some("echo pbx-agent 1.6.0"), "1.6.0"),
            (false, Some("echo pbx-agent 1.5.0"), "1.5.0"),
        ] {
            for agent_starts in [false, true] {
                let node = Node::armed().await;
                if is_swapped {
                    node.swap();
                }
                if let Some(command) = installed {
                    node.install(RUNNING, command);
                }
                let stays_on_trial = expected == "1.4.0";
                if agent_starts {
                    let state = StateDir::open(&node.root).unwrap();
                    node.binaries
                        .disarm_if_abandoned(&state, &node.units)
                        .await
                        .unwrap();
                    assert_eq!(node.is_active(ROLLBACK_TIMER).await, stays_on_trial);
                }
                node.assert_timer_leaves(expected).await;
                assert_eq!(
                    describe_trial(&node.root, |_| true).is_some(),
                    stays_on_trial
                );
            }
        }
    }

    // rule UPD-2
    #[tokio::test]
    async fn failed_cleanup_starts_the_agent_and_does_not_repeat_the_rollback() {
        let node = Node::armed().await;
        node.swap();
        // A directory in the place of this file cannot be removed.
        let unit = node.root.path(UNITS).join(ROLLBACK_UNIT);
        fs::remove_file(&unit)
            .and_then(|()| fs::create_dir(&unit))
            .unwrap();
        node.binaries
            .roll_back(&node.root, &node.units)
            .await
            .unwrap_err();
        assert!(node.is_active(AGENT_UNIT).await);

        fs::remove_dir(&unit).unwrap();
        node.install(RUNNING, "echo pbx-agent 1.6.0");
        node.assert_timer_leaves("1.6.0").await;
    }
}
