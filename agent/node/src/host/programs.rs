//! The agent's own programs: the one that runs, the one before it, and one that was fetched; and the timer that puts the one
//! before back (FILE-4, UPD-1, UPD-2).
//!
//! The timer is an enabled unit on disk; after a reboot, a second timer restarts the countdown. Both run the previous
//! binary, so that a new one that does not run at all is put back, too. Whether a version is on trial is a record of the
//! host's own (`trial.json`), since the program that reads it then may be older than the agent's.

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

use super::download::{DownloadRefused, Downloads};
use super::hash_of;
use super::systemd::{UNITS, UnitRefused, Units};
use crate::child;
use crate::state::{self, Found, StateFolder, Unusable};

/// The agent's own unit (FILE-2).
pub const AGENT_UNIT: &str = "pbx-agent.service";
/// The timer of the way back.
pub const ROLLBACK_TIMER: &str = "pbx-agent-rollback.timer";
/// What it starts.
pub const ROLLBACK_UNIT: &str = "pbx-agent-rollback.service";
/// The deadline in later boots. It is enabled, disabled and stopped together with the timer, also by an older agent.
const BOOT_TIMER: &str = "pbx-agent-rollback.boot.timer";
const WAY_BACK: [&str; 2] = [ROLLBACK_TIMER, ROLLBACK_UNIT];

/// Where the programs are.
pub(crate) const FOLDER: &str = "/var/lib/pbx-agent/bin";
const RUNNING: &str = "pbx-agent";
const PREVIOUS: &str = "pbx-agent.prev";
const NEW: &str = "pbx-agent.new";

const TRIAL: &str = "trial.json";

/// No program of an agent is larger, in bytes.
const PROGRAM_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The programs of a node.
#[derive(Debug)]
pub struct Programs {
    folder: PathBuf,
    units: PathBuf,
}

/// What is noted of a version on trial.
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

/// Why a program is not where it should be.
#[derive(Debug, thiserror::Error)]
pub enum ProgramRefused {
    /// The file system.
    #[error("{}: {what} failed: {error}", .path.display())]
    Io {
        /// The program.
        path: PathBuf,
        /// What was tried.
        what: &'static str,
        /// What the system says.
        error: io::Error,
    },
    /// It cannot be had.
    #[error(transparent)]
    Download(#[from] DownloadRefused),
    /// More than any program has.
    #[error("the binary has {0} bytes; the limit is {PROGRAM_BYTES_MAX}")]
    TooLarge(u64),
    /// The new program does not say what it should.
    #[error("{}: `version` {said}, expected {expected}", .path.display())]
    Says {
        /// The program.
        path: PathBuf,
        /// What it did.
        said: String,
        /// What it should say.
        expected: AgentVersion,
    },
    /// There is none with the hash that the update is about.
    #[error("{}: the hash does not match the downloaded binary", .0.display())]
    NotFetched(PathBuf),
    /// A unit.
    #[error(transparent)]
    Unit(#[from] UnitRefused),
    /// The record of the trial.
    #[error(transparent)]
    Record(#[from] Unusable),
    /// Nothing is on trial.
    #[error("no version is on trial")]
    NoTrial,
}

impl Programs {
    /// Those of a node.
    pub fn of(root: &Root) -> Self {
        Self {
            folder: root.path(FOLDER),
            units: root.path(UNITS),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Fetches a program, if it is not there yet (UPD-1).
    pub(super) async fn fetch(
        &self,
        program: &Program,
        downloads: &Downloads,
    ) -> Result<(), ProgramRefused> {
        if program.size > PROGRAM_BYTES_MAX {
            return Err(ProgramRefused::TooLarge(program.size));
        }
        let new = self.path(NEW);
        if hash_of(&new).ok() == Some(program.sha256) {
            return Ok(());
        }
        let bytes = (downloads.whole(&program.url, program.size, program.sha256)).await?;
        crash_point!("update.fetch.heard");
        fs::create_dir_all(&self.folder).map_err(failed(&self.folder, "creating it"))?;
        replace(&new, 0o700, &bytes, Durability::PowerLoss).map_err(failed(&new, "writing it"))?;
        crash_point!("update.fetch.kept");
        Ok(())
    }

    /// Runs the fetched program to hear its version.
    pub(super) async fn check(&self, version: &AgentVersion) -> Result<(), ProgramRefused> {
        let path = self.path(NEW);
        let says = |said: String| ProgramRefused::Says {
            path: path.clone(),
            said,
            expected: version.clone(),
        };
        let run = child::output(
            Command::new(&path).arg("version").env_clear(),
            child::LINES_MAX,
        )
        .await;
        let output = run.map_err(|error| says(format!("does not run: {error}")))?;
        if !output.status.success() {
            return Err(says(format!("ended with {}", output.status)));
        }
        let text = String::from_utf8_lossy(&output.stdout);
        let said = text.split_whitespace().nth(1).unwrap_or("nothing");
        match said == version.as_str() {
            true => Ok(()),
            false => Err(says(format!(
                "printed {}",
                said.chars().take(80).collect::<String>()
            ))),
        }
    }

    /// Keeps the running program as the previous one.
    pub(super) fn keep(&self) -> Result<(), ProgramRefused> {
        let previous = self.path(PREVIOUS);
        files::link(&self.path(RUNNING), &previous, Durability::PowerLoss)
            .map_err(failed(&previous, "linking it"))?;
        crash_point!("update.keep.kept");
        Ok(())
    }

    /// Notes that a version is on trial, and starts the timer anew.
    pub(super) async fn arm(
        &self,
        version: &AgentVersion,
        after_ms: u64,
        state: &StateFolder,
        units: &Units,
    ) -> Result<(), ProgramRefused> {
        let pending = Trial {
            version: version.clone(),
            state: TrialState::Pending,
        };
        note(state, &pending)?;
        crash_point!("update.arm.noted");
        let seconds = after_ms.div_ceil(1_000);
        let previous = self.path(PREVIOUS);
        // After a reboot it holds the deadline of an earlier attempt.
        units.stop(BOOT_TIMER).await?;
        let service = rollback_unit(&previous);
        units.put(&self.units, ROLLBACK_UNIT, &service).await?;
        (units.put(&self.units, BOOT_TIMER, &boot_timer(seconds))).await?;
        let timer = rollback_timer(units.since_startup().await?.as_secs() + seconds);
        units.put(&self.units, ROLLBACK_TIMER, &timer).await?;
        units.enable(ROLLBACK_TIMER).await?;
        units.restart(ROLLBACK_TIMER).await?;
        crash_point!("update.arm.armed");
        Ok(())
    }

    /// Puts the fetched program in the running one's place.
    pub(super) fn swap(&self, sha256: Sha256Hex) -> Result<(), ProgramRefused> {
        let (running, new) = (self.path(RUNNING), self.path(NEW));
        if hash_of(&running).ok() == Some(sha256) {
            return Ok(());
        }
        if hash_of(&new).ok() != Some(sha256) {
            return Err(ProgramRefused::NotFetched(new));
        }
        files::rename(&new, &running, Durability::PowerLoss)
            .map_err(failed(&running, "replacing it"))?;
        crash_point!("update.swap.swapped");
        Ok(())
    }

    /// Notes that the version on trial stays, and stops the timer.
    pub(super) async fn commit(
        &self,
        state: &StateFolder,
        units: &Units,
    ) -> Result<(), ProgramRefused> {
        let trial = noted(state)?.ok_or(ProgramRefused::NoTrial)?;
        let committed = Trial {
            state: TrialState::Committed,
            ..trial
        };
        note(state, &committed)?;
        crash_point!("update.commit.noted");
        self.disarm(units).await
    }

    async fn disarm(&self, units: &Units) -> Result<(), ProgramRefused> {
        units.take_away(&self.units, WAY_BACK).await?;
        // It does nothing without the other timer.
        let _ = fs::remove_file(self.units.join(BOOT_TIMER));
        Ok(())
    }

    /// The timer has fired: the previous program comes back, unless the new one was to stay (UPD-2). Whether it has.
    ///
    /// The agent is stopped first, so that it cannot decide at the same time; it is started again whatever comes of this. A
    /// crash in between leaves the timer enabled, and it fires again after the next start.
    ///
    /// # Errors
    /// When a file or a unit is not to be had; the timer stays.
    pub async fn roll_back(&self, root: &Root, units: &Units) -> Result<bool, ProgramRefused> {
        units.stop(AGENT_UNIT).await?;
        let done = async {
            let state = StateFolder::open(root)?;
            let trial = noted(&state)?;
            let stays = |trial: &Trial| trial.state == TrialState::Committed;
            if trial.as_ref().is_some_and(stays) {
                return Ok(false);
            }
            let (running, previous) = (self.path(RUNNING), self.path(PREVIOUS));
            files::link(&previous, &running, Durability::PowerLoss)
                .map_err(failed(&running, "restoring it"))?;
            crash_point!("rollback.put_back");
            if let Some(trial) = trial {
                let rolled_back = Trial {
                    state: TrialState::RolledBack,
                    ..trial
                };
                note(&state, &rolled_back)?;
            }
            crash_point!("rollback.noted");
            Ok(true)
        };
        let done: Result<bool, ProgramRefused> = done.await;
        if done.is_ok() {
            self.disarm(units).await?;
        }
        units.start(AGENT_UNIT).await?;
        done
    }
}

/// The version that the timer has put back (UPD-3).
///
/// # Errors
/// When the note cannot be read at all.
pub fn rolled_back_from(state: &StateFolder) -> Result<Option<AgentVersion>, Unusable> {
    let trial = noted(state)?;
    let trial = trial.filter(|trial| trial.state == TrialState::RolledBack);
    Ok(trial.map(|trial| trial.version))
}

/// Only what is whole counts: the note before it is about another trial.
fn noted(state: &StateFolder) -> Result<Option<Trial>, Unusable> {
    let (_, found) = state.record(TRIAL)?;
    Ok(match found {
        Found::Whole(record) => serde_json::from_str(record.get()).ok(),
        Found::Nothing | Found::Previous { .. } | Found::Lost { .. } => None,
    })
}

fn note(state: &StateFolder, trial: &Trial) -> Result<(), Unusable> {
    let (mut file, _) = state.record(TRIAL)?;
    let text = serde_json::to_string(trial).expect("two words are JSON");
    let record = RawValue::from_string(text).expect("it was written as JSON");
    file.write(&record)
}

fn failed(path: &Path, what: &'static str) -> impl FnOnce(io::Error) -> ProgramRefused {
    let path = path.to_owned();
    move |error| ProgramRefused::Io { path, what, error }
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

/// For whoever only looks: the version on trial, or that was put back, in words.
pub(crate) fn told(root: &Root) -> Option<String> {
    let record = state::peek(root, TRIAL)?;
    let trial: Trial = serde_json::from_str(record.get()).ok()?;
    let version = &trial.version;
    match trial.state {
        TrialState::Pending => Some(format!("{version} is on trial")),
        TrialState::Committed => None,
        TrialState::RolledBack => Some(format!("{version} was put back")),
    }
}
