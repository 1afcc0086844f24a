//! Controls systemd units over D-Bus.
//!
//! Calls wait for systemd's job to finish, limited only by the task's deadline. Under an
//! alternative root there is no systemd. Unit states are then simulated with files, so that a whole
//! agent can run in a directory without touching anything else (FILE-14).

mod bus;
mod history;
mod jobs;
mod proxies;

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use agent_drive::crash_point;
use agent_drive::files::{Durability, Root, replace};
use protocol::pbx::sync::UnitState;
use rustix::time::{ClockId, clock_gettime};
use tokio::process::Command;
use tokio::time::timeout;

pub(super) use self::bus::is_reply;
use self::bus::{with_reconnect, with_reconnect_for};
use self::jobs::Job;
pub(crate) use self::jobs::JobKind;
use self::proxies::{list_unit, manager, service, unit_at};
use super::support::if_exists;
use crate::child;

/// The directory for unit files written by an administrator or the agent.
pub const UNITS: &str = "/etc/systemd/system";

/// The directory for simulated unit states.
const SIMULATED_UNITS: &str = "/run/pbx-agent/units";

const PING_TIMEOUT: Duration = Duration::from_secs(5);

const REBOOT: &str = "reboot.target";
/// With the mode `replace`, any unit that starts during the shutdown would cancel the reboot and
/// leave the node half stopped.
pub(super) const REBOOT_ARGUMENTS: [&str; 4] = [
    "start",
    "--no-block",
    "--job-mode=replace-irreversibly",
    REBOOT,
];

/// A node's service manager.
#[derive(Debug, Clone)]
pub enum Units {
    Systemd(zbus::Connection),
    /// Simulates units with files in this directory.
    Noted(PathBuf),
}

/// How systemd starts a service.
#[derive(Default)]
pub(super) struct Launch {
    /// The words of `ExecStart`, with its variables unexpanded.
    pub(super) command_line: Vec<String>,
    /// As `NAME=VALUE`.
    pub(super) environment: Vec<String>,
    /// Each path, and whether the file may be missing.
    pub(super) environment_files: Vec<(String, bool)>,
}

/// A failed operation on a unit.
#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    /// systemd is unreachable or rejected the request.
    #[error("systemd: {0}")]
    Bus(#[from] zbus::Error),
    /// The job ran and failed.
    #[error("{unit}: {verb} ended as `{result}`; see `journalctl -u {unit}`")]
    Job {
        unit: String,
        /// The job type, such as `start`, `stop` or `restart`.
        verb: &'static str,
        /// systemd's result for the job.
        result: String,
    },
    /// A unit file cannot be written or removed.
    #[error("{}: {error}", .path.display())]
    File { path: PathBuf, error: io::Error },
    /// The state of a simulated unit cannot be written.
    #[error("cannot record the state of {unit}: {error}")]
    Noted { unit: String, error: io::Error },
}

impl UnitError {
    /// Whether systemd may never have queued the job, although the unit exists and is not masked.
    pub(super) fn is_failed_request(&self) -> bool {
        match self {
            Self::Bus(error) => !is_missing(error),
            Self::File { .. } | Self::Noted { .. } => true,
            Self::Job { .. } => false,
        }
    }
}

impl Units {
    /// Connects to systemd, or simulates units under an alternative root.
    pub async fn of(root: &Root) -> Result<Self, UnitError> {
        if !root.is_system_root() {
            return Ok(Self::Noted(root.path(SIMULATED_UNITS)));
        }
        Ok(Self::Systemd(zbus::Connection::system().await?))
    }

    /// Fails unless systemd responds within a few seconds. The other methods wait much longer for
    /// an outage to end.
    pub(super) async fn ping(&self) -> Result<(), UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(());
        };
        let read = |bus| async move { manager(&bus).await?.userspace_timestamp_monotonic().await };
        // The outer limit is for a bus that hangs.
        let reply = timeout(
            2 * PING_TIMEOUT,
            with_reconnect_for(PING_TIMEOUT, bus, read),
        )
        .await;
        reply.map_err(|_| zbus::Error::Failure("no response over D-Bus".to_owned()))??;
        Ok(())
    }

    /// Starts a unit and waits until it is up. Does nothing if it is already running.
    pub async fn start(&self, unit: &str) -> Result<(), UnitError> {
        self.job(JobKind::Start, unit).await
    }

    /// Stops a unit, if it exists, and waits until it is down.
    pub async fn stop(&self, unit: &str) -> Result<(), UnitError> {
        match self.job(JobKind::Stop, unit).await {
            Err(UnitError::Bus(error)) if is_missing(&error) => Ok(()),
            stopped => stopped,
        }
    }

    /// Restarts a unit, or starts it if it is not running.
    pub async fn restart(&self, unit: &str) -> Result<(), UnitError> {
        self.job(JobKind::Restart, unit).await
    }

    /// Sends SIGHUP to a unit's main process. Fails if there is none.
    pub async fn hang_up(&self, unit: &str) -> Result<(), UnitError> {
        match self {
            Self::Systemd(bus) => {
                let signal = rustix::process::Signal::HUP.as_raw();
                let send =
                    |bus| async move { manager(&bus).await?.kill_unit(unit, "main", signal).await };
                // A daemon that gets the signal twice only reads its files twice.
                Ok(with_reconnect(bus, send).await?)
            }
            Self::Noted(_) => self.job(JobKind::Restart, unit).await,
        }
    }

    /// The IDs of a unit's processes.
    pub async fn processes(&self, unit: &str) -> Result<BTreeSet<u32>, UnitError> {
        match self {
            Self::Systemd(bus) => {
                let read = |bus| async move { manager(&bus).await?.get_unit_processes(unit).await };
                let processes = with_reconnect(bus, read).await?;
                Ok(processes.into_iter().map(|(_, pid, _)| pid).collect())
            }
            Self::Noted(directory) => {
                let count = fs::read_to_string(directory.join(unit));
                // The count of starts serves as the process ID, because it changes with each
                // restart.
                let pid = count.ok().and_then(|count| count.parse().ok());
                Ok(pid.into_iter().collect())
            }
        }
    }

    /// Enables a unit at boot. Fails if it does not exist.
    pub(crate) async fn enable(&self, unit: &str) -> Result<(), UnitError> {
        if let Self::Systemd(bus) = self {
            with_reconnect(bus, |bus| async move {
                manager(&bus)
                    .await?
                    .enable_unit_files(&[unit], false, false)
                    .await
            })
            .await?;
        }
        // Like `systemctl enable`, reload so that the new links take effect.
        self.reload().await
    }

    /// Disables a unit at boot. A missing unit is not an error.
    pub(crate) async fn disable(&self, unit: &str) -> Result<(), UnitError> {
        self.remove_links(unit).await?;
        self.reload().await
    }

    async fn remove_links(&self, unit: &str) -> Result<(), UnitError> {
        if let Self::Systemd(bus) = self {
            let disable = |bus| async move {
                manager(&bus)
                    .await?
                    .disable_unit_files(&[unit], false)
                    .await
            };
            unless_missing(with_reconnect(bus, disable).await)?;
        }
        Ok(())
    }

    /// Clears a unit's failed state. systemd lists a failed unit even after its file is removed.
    pub(crate) async fn reset_failed(&self, unit: &str) -> Result<(), UnitError> {
        if let Self::Systemd(bus) = self {
            let reset = |bus| async move { manager(&bus).await?.reset_failed_unit(unit).await };
            unless_missing(with_reconnect(bus, reset).await)?;
        }
        Ok(())
    }

    /// Stops and disables a unit and clears its failed state, so that its file can be removed.
    pub(crate) async fn deactivate(&self, unit: &str) -> Result<(), UnitError> {
        self.stop(unit).await?;
        self.remove_links(unit).await?;
        self.reset_failed(unit).await
    }

    /// Makes systemd forget removed units. It rejects the reload while `/run` is nearly full, but a
    /// deactivated unit does no harm until the next one.
    pub(crate) async fn forget_removed(&self) {
        if let Err(error) = self.reload().await {
            tracing::warn!("cannot reload systemd after removing units: {error}");
        }
    }

    /// Reloads all unit files, like `systemctl daemon-reload`.
    pub(crate) async fn reload(&self) -> Result<(), UnitError> {
        if let Self::Systemd(bus) = self {
            with_reconnect(
                bus,
                |bus| async move { manager(&bus).await?.reload().await },
            )
            .await?;
        }
        Ok(())
    }

    /// Writes a unit file to `directory` and reloads systemd.
    pub async fn install(&self, directory: &Path, unit: &str, text: &str) -> Result<(), UnitError> {
        self.install_all(directory, &[(unit, text)]).await
    }

    /// Like `install`, for several names and texts. A reload can take seconds, so they share one.
    pub(crate) async fn install_all(
        &self,
        directory: &Path,
        units: &[(&str, &str)],
    ) -> Result<(), UnitError> {
        for (unit, text) in units {
            let path = directory.join(unit);
            let written = fs::create_dir_all(directory)
                .and_then(|()| replace(&path, 0o644, text.as_bytes(), Durability::PowerLoss))
                // The agent's umask makes the file private, and systemd would warn about that on
                // every load.
                .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)));
            written.map_err(|error| UnitError::File { path, error })?;
            crash_point!("unit.written");
        }
        self.reload().await
    }

    /// Stops and disables the first unit, which triggers the second, and removes the files and
    /// failed states of both. For a single unit, pass its name twice.
    pub async fn uninstall(&self, directory: &Path, units: [&str; 2]) -> Result<(), UnitError> {
        let [trigger, triggered] = units;
        self.deactivate(trigger).await?;
        self.reset_failed(triggered).await?;
        crash_point!("unit.disabled");
        for unit in units {
            let path = directory.join(unit);
            if_exists(fs::remove_file(&path)).map_err(|error| UnitError::File { path, error })?;
        }
        self.forget_removed().await;
        Ok(())
    }

    /// A unit's state. An unknown unit is inactive.
    pub async fn state(&self, unit: &str) -> Result<UnitState, UnitError> {
        match self {
            Self::Systemd(bus) => {
                let read = |bus| async move { list_unit(&bus, unit).await };
                let listing = with_reconnect(bus, read).await?;
                let state = listing.and_then(|listing| listing.active_state.parse().ok());
                Ok(state.unwrap_or(UnitState::Inactive))
            }
            Self::Noted(directory) => Ok(if directory.join(unit).exists() {
                UnitState::Active
            } else {
                UnitState::Inactive
            }),
        }
    }

    /// A unit's invocation ID, which changes at each start. `None` if it has none.
    pub(crate) async fn invocation_id(&self, unit: &str) -> Result<Option<String>, UnitError> {
        match self {
            Self::Systemd(bus) => {
                let read = |bus| async move {
                    let path = manager(&bus).await?.load_unit(unit).await?;
                    unit_at(&bus, path).await?.invocation_id().await
                };
                let id = with_reconnect(bus, read).await?;
                let hex = id.iter().map(|byte| format!("{byte:02x}"));
                Ok(Some(hex.collect::<String>()).filter(|id| !id.is_empty()))
            }
            // The count starts again after a stop, so the time distinguishes the runs.
            Self::Noted(directory) => {
                let mut file = directory.join(unit);
                // A stopped unit keeps its ID in systemd. A stand-in for the operator does that by
                // renaming the file.
                if !file.exists() {
                    file = directory.join(format!("{unit}.stopped"));
                }
                let started = fs::metadata(&file).and_then(|it| it.modified()).ok();
                Ok(fs::read_to_string(file)
                    .ok()
                    .map(|count| format!("{count} {started:?}")))
            }
        }
    }

    pub(super) async fn launch(&self, unit: &str) -> Result<Launch, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(Launch::default());
        };
        let read = |bus| async move {
            let service = service(&bus, unit).await?;
            let commands = service.exec_start().await?;
            Ok(Launch {
                command_line: commands
                    .into_iter()
                    .flat_map(|(_program, arguments, ..)| arguments)
                    .collect(),
                environment: service.environment().await?,
                environment_files: service.environment_files().await?,
            })
        };
        Ok(with_reconnect(bus, read).await?)
    }

    /// When a running service's process started.
    pub(super) async fn started_at(&self, unit: &str) -> Result<SystemTime, UnitError> {
        match self {
            Self::Systemd(bus) => {
                let read = |bus| async move {
                    service(&bus, unit).await?.exec_main_start_timestamp().await
                };
                let micros = with_reconnect(bus, read).await?;
                Ok(SystemTime::UNIX_EPOCH + Duration::from_micros(micros))
            }
            Self::Noted(directory) => {
                let path = directory.join(unit);
                let started = fs::metadata(&path).and_then(|it| it.modified());
                started.map_err(|error| UnitError::File { path, error })
            }
        }
    }

    /// When the process of a failed service exited. `None` if the service has not failed, or its
    /// last start ran no process.
    pub(super) async fn failed_at(&self, unit: &str) -> Result<Option<SystemTime>, UnitError> {
        let (Self::Systemd(bus), UnitState::Failed) = (self, self.state(unit).await?) else {
            return Ok(None);
        };
        let read = |bus| async move { service(&bus, unit).await?.exec_main_exit_timestamp().await };
        let micros = with_reconnect(bus, read).await?;
        Ok((micros > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_micros(micros)))
    }

    /// How often systemd has restarted a service by itself. A requested start or restart is not
    /// counted, and resets the number.
    pub(crate) async fn automatic_restarts(&self, unit: &str) -> Result<u32, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(0);
        };
        let read = |bus| async move { service(&bus, unit).await?.automatic_restarts().await };
        Ok(with_reconnect(bus, read).await?)
    }

    /// Whether systemd also ran in the initrd of this boot.
    pub(super) async fn ran_in_initrd(&self) -> Result<bool, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(false);
        };
        let read = |bus| async move { manager(&bus).await?.initrd_timestamp_monotonic().await };
        Ok(with_reconnect(bus, read).await? > 0)
    }

    /// The time since systemd started, from which `OnStartupSec` counts.
    pub(super) async fn since_startup(&self) -> Result<Duration, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(Duration::ZERO);
        };
        let read = |bus| async move { manager(&bus).await?.userspace_timestamp_monotonic().await };
        let started = with_reconnect(bus, read).await?;
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        Ok(now.saturating_sub(Duration::from_micros(started)))
    }

    pub(crate) async fn job(&self, verb: JobKind, unit: &str) -> Result<(), UnitError> {
        self.job_in_mode(verb, unit, "replace").await
    }

    /// Runs a job without starting the units that this one wants or requires.
    pub(crate) async fn job_alone(&self, verb: JobKind, unit: &str) -> Result<(), UnitError> {
        self.job_in_mode(verb, unit, "ignore-requirements").await
    }

    async fn job_in_mode(&self, verb: JobKind, unit: &str, mode: &str) -> Result<(), UnitError> {
        match self {
            Self::Systemd(bus) => {
                let job = Job {
                    bus,
                    kind: verb,
                    unit,
                    mode,
                };
                Box::pin(job.run()).await
            }
            Self::Noted(directory) => {
                simulate_job(directory, verb, unit).map_err(|error| UnitError::Noted {
                    unit: unit.to_owned(),
                    error,
                })
            }
        }
    }
}

/// Queues a reboot without logind. `systemctl` uses systemd's private socket, which also works in
/// emergency mode and after D-Bus has stopped.
pub(super) async fn reboot(root: &Root) -> Result<(), UnitError> {
    if !root.is_system_root() {
        return Units::Noted(root.path(SIMULATED_UNITS)).start(REBOOT).await;
    }
    let result = match systemctl(&REBOOT_ARGUMENTS).await {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => format!("cannot run systemctl: {error}"),
    };
    Err(UnitError::Job {
        unit: REBOOT.to_owned(),
        verb: JobKind::Start.name(),
        result,
    })
}

pub(super) async fn is_shutting_down(root: &Root) -> bool {
    root.is_system_root()
        && systemctl(&["is-system-running"])
            .await
            .is_ok_and(|output| output.stdout.trim_ascii() == b"stopping")
}

async fn systemctl(arguments: &[&str]) -> io::Result<std::process::Output> {
    child::output(Command::new("systemctl").args(arguments), child::LINES_MAX).await
}

/// Whether systemd rejected a request because the unit does not exist or is masked.
fn is_missing(error: &zbus::Error) -> bool {
    const NAMES: [&str; 3] = [
        "org.freedesktop.systemd1.NoSuchUnit",
        "org.freedesktop.systemd1.UnitMasked",
        "org.freedesktop.DBus.Error.FileNotFound",
    ];
    is_reply(error, &NAMES)
}

fn unless_missing<T>(result: zbus::Result<T>) -> zbus::Result<()> {
    match result {
        Err(error) if !is_missing(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Simulates a job. The unit's file holds a counter that each start increments.
fn simulate_job(directory: &PathBuf, verb: JobKind, unit: &str) -> io::Result<()> {
    let file = directory.join(unit);
    let before = fs::read_to_string(&file).ok();
    match (verb, &before) {
        (JobKind::Start, Some(_)) | (JobKind::Stop, None) => return Ok(()),
        (JobKind::Stop, Some(_)) => return fs::remove_file(file),
        (JobKind::Start, None) | (JobKind::Restart | JobKind::Reload, _) => {}
    }
    fs::create_dir_all(directory)?;
    let count = before
        .and_then(|count| count.parse::<u64>().ok())
        .unwrap_or(0)
        + 1;
    replace(
        &file,
        0o600,
        count.to_string().as_bytes(),
        Durability::ProgramEnd,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_request_differs_from_failed_job_and_masked_unit() {
        let reply = |name| UnitError::Bus(bus::reply(name));
        let exited = UnitError::Job {
            unit: "k3s.service".to_owned(),
            verb: "start",
            result: "failed".to_owned(),
        };
        assert!(reply("org.freedesktop.DBus.Error.NoReply").is_failed_request());
        assert!(!reply("org.freedesktop.systemd1.UnitMasked").is_failed_request());
        assert!(!reply("org.freedesktop.systemd1.NoSuchUnit").is_failed_request());
        assert!(!reply("org.freedesktop.DBus.Error.FileNotFound").is_failed_request());
        assert!(!exited.is_failed_request());
    }

    // rule FILE-14
    #[tokio::test]
    async fn simulates_units_under_alternative_root() {
        let temp_dir = tempfile::tempdir().unwrap();
        let units = Units::of(&Root::new(temp_dir.path())).await.unwrap();
        assert_eq!(
            units.state("k3s.service").await.unwrap(),
            UnitState::Inactive
        );
        units.start("k3s.service").await.unwrap();
        let first = units.invocation_id("k3s.service").await.unwrap();
        assert_eq!(units.state("k3s.service").await.unwrap(), UnitState::Active);
        units.start("k3s.service").await.unwrap();
        assert_eq!(units.invocation_id("k3s.service").await.unwrap(), first);
        units.restart("k3s.service").await.unwrap();
        assert_ne!(units.invocation_id("k3s.service").await.unwrap(), first);
        units.stop("k3s.service").await.unwrap();
        assert_eq!(
            units.state("k3s.service").await.unwrap(),
            UnitState::Inactive
        );
    }
}
