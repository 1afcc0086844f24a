//! Controls systemd units over D-Bus.
//!
//! Calls wait for systemd's job to finish, limited only by the task's deadline. Under an
//! alternative root there is no systemd. Unit states are then simulated with files, so that a whole
//! agent can run in a directory without touching anything else (FILE-14).

mod history;
mod proxies;

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use agent_drive::crash_point;
use agent_drive::files::{Durability, Root, replace};
use futures_util::StreamExt as _;
use protocol::pbx::sync::UnitState;
use rustix::time::{ClockId, clock_gettime};
use tokio::process::Command;
use zbus::proxy::CacheProperties;

use self::proxies::{ManagerProxy, UnitProxy, list_unit, service};
use crate::child;
pub use crate::deprecated::in_host_systemd::*;

/// The directory for unit files written by an administrator or the agent.
pub const UNITS: &str = "/etc/systemd/system";

/// The directory for simulated unit states.
const SIMULATED_UNITS: &str = "/run/pbx-agent/units";

const REBOOT: &str = "reboot.target";
/// With the mode `replace`, any unit that starts during the shutdown would cancel the reboot and leave the node half stopped.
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

#[derive(Debug, Clone, Copy)]
pub(crate) enum JobKind {
    Start,
    Stop,
    Restart,
    Reload,
}

impl JobKind {
    fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Reload => "reload",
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

    /// Reloads a unit's configuration, or starts the unit if it is not running.
    pub async fn reload_or_start(&self, unit: &str) -> Result<(), UnitError> {
        self.job(JobKind::Reload, unit).await
    }

    /// Sends SIGHUP to a unit's main process. Fails if there is none.
    pub async fn hang_up(&self, unit: &str) -> Result<(), UnitError> {
        match self {
            Self::Systemd(bus) => {
                let manager = ManagerProxy::new(bus).await?;
                let signal = rustix::process::Signal::HUP.as_raw();
                Ok(manager.kill_unit(unit, "main", signal).await?)
            }
            Self::Noted(_) => self.job(JobKind::Restart, unit).await,
        }
    }

    /// The IDs of a unit's processes.
    pub async fn processes(&self, unit: &str) -> Result<BTreeSet<u32>, UnitError> {
        match self {
            Self::Systemd(bus) => {
                let manager = ManagerProxy::new(bus).await?;
                let processes = manager.get_unit_processes(unit).await?;
                Ok(processes.into_iter().map(|(_, pid, _)| pid).collect())
            }
            Self::Noted(directory) => {
                let count = fs::read_to_string(directory.join(unit));
                // The count of starts serves as the process ID, because it changes with each restart.
                let pid = count.ok().and_then(|count| count.parse().ok());
                Ok(pid.into_iter().collect())
            }
        }
    }

    /// Enables a unit at boot. Fails if it does not exist.
    pub async fn enable(&self, unit: &str) -> Result<(), UnitError> {
        if let Self::Systemd(bus) = self {
            let manager = ManagerProxy::new(bus).await?;
            manager.enable_unit_files(&[unit], false, false).await?;
            // Like `systemctl enable`, reload so that the new links take effect.
            manager.reload().await?;
        }
        Ok(())
    }

    /// Disables a unit at boot. A missing unit is not an error.
    pub async fn disable(&self, unit: &str) -> Result<(), UnitError> {
        self.remove_links(unit).await?;
        self.reload().await
    }

    async fn remove_links(&self, unit: &str) -> Result<(), UnitError> {
        if let Self::Systemd(bus) = self {
            let manager = ManagerProxy::new(bus).await?;
            unless_missing(manager.disable_unit_files(&[unit], false).await)?;
        }
        Ok(())
    }

    /// Clears a unit's failed state. systemd lists a failed unit even after its file is removed.
    pub(crate) async fn reset_failed(&self, unit: &str) -> Result<(), UnitError> {
        if let Self::Systemd(bus) = self {
            unless_missing(ManagerProxy::new(bus).await?.reset_failed_unit(unit).await)?;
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
    pub async fn reload(&self) -> Result<(), UnitError> {
        match self {
            Self::Systemd(bus) => Ok(ManagerProxy::new(bus).await?.reload().await?),
            Self::Noted(_) => Ok(()),
        }
    }

    /// Writes a unit file to `directory` and reloads systemd.
    pub async fn install(&self, directory: &Path, unit: &str, text: &str) -> Result<(), UnitError> {
        let path = directory.join(unit);
        let written = fs::create_dir_all(directory)
            .and_then(|()| replace(&path, 0o644, text.as_bytes(), Durability::PowerLoss))
            // The agent's umask makes the file private, and systemd would warn about that on every
            // load.
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)));
        written.map_err(|error| UnitError::File { path, error })?;
        crash_point!("unit.written");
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
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(UnitError::File { path, error });
                }
                _ => {}
            }
        }
        self.forget_removed().await;
        Ok(())
    }

    /// A unit's state. An unknown unit is inactive.
    pub async fn state(&self, unit: &str) -> Result<UnitState, UnitError> {
        match self {
            Self::Systemd(bus) => {
                let manager = ManagerProxy::new(bus).await?;
                let listing = list_unit(&manager, unit).await?;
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
    pub async fn invocation_id(&self, unit: &str) -> Result<Option<String>, UnitError> {
        match self {
            Self::Systemd(bus) => {
                let path = ManagerProxy::new(bus).await?.load_unit(unit).await?;
                // Caching would subscribe to property changes, which costs six more requests.
                let unit = UnitProxy::builder(bus).path(path);
                let unit = unit.cache_properties(CacheProperties::No).build().await?;
                let id = unit.invocation_id().await?;
                let hex = id.iter().map(|byte| format!("{byte:02x}"));
                Ok(Some(hex.collect::<String>()).filter(|id| !id.is_empty()))
            }
            // The count starts again after a stop, so the time distinguishes the runs.
            Self::Noted(directory) => {
                let mut file = directory.join(unit);
                // A stopped unit keeps its ID in systemd. A stand-in for the operator does that by renaming the file.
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
        let service = service(bus, unit).await?;
        let commands = service.exec_start().await?;
        Ok(Launch {
            command_line: commands
                .into_iter()
                .flat_map(|(_program, arguments, ..)| arguments)
                .collect(),
            environment: service.environment().await?,
            environment_files: service.environment_files().await?,
        })
    }

    /// When a running service's process started.
    pub(super) async fn started_at(&self, unit: &str) -> Result<SystemTime, UnitError> {
        match self {
            Self::Systemd(bus) => {
                let service = service(bus, unit).await?;
                let micros = service.exec_main_start_timestamp().await?;
                Ok(SystemTime::UNIX_EPOCH + Duration::from_micros(micros))
            }
            Self::Noted(directory) => {
                let path = directory.join(unit);
                let started = fs::metadata(&path).and_then(|it| it.modified());
                started.map_err(|error| UnitError::File { path, error })
            }
        }
    }

    /// When the process of a failed service exited. `None` if the service has not failed, or its last start ran no process.
    pub(super) async fn failed_at(&self, unit: &str) -> Result<Option<SystemTime>, UnitError> {
        let (Self::Systemd(bus), UnitState::Failed) = (self, self.state(unit).await?) else {
            return Ok(None);
        };
        let micros = service(bus, unit).await?.exec_main_exit_timestamp().await?;
        Ok((micros > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_micros(micros)))
    }

    /// How often systemd has restarted a service by itself. A requested start or restart is not counted, and resets the number.
    pub(crate) async fn automatic_restarts(&self, unit: &str) -> Result<u32, UnitError> {
        match self {
            Self::Systemd(bus) => Ok(service(bus, unit).await?.automatic_restarts().await?),
            Self::Noted(_) => Ok(0),
        }
    }

    /// Whether systemd also ran in the initrd of this boot.
    pub(super) async fn ran_in_initrd(&self) -> Result<bool, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(false);
        };
        let manager = ManagerProxy::builder(bus).cache_properties(CacheProperties::No);
        Ok(manager.build().await?.initrd_timestamp_monotonic().await? > 0)
    }

    /// The time since systemd started, from which `OnStartupSec` counts.
    pub(super) async fn since_startup(&self) -> Result<Duration, UnitError> {
        let Self::Systemd(bus) = self else {
            return Ok(Duration::ZERO);
        };
        let manager = ManagerProxy::builder(bus).cache_properties(CacheProperties::No);
        let started = manager
            .build()
            .await?
            .userspace_timestamp_monotonic()
            .await?;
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
            Self::Systemd(bus) => job(bus, verb, unit, mode).await,
            Self::Noted(directory) => {
                simulate_job(directory, verb, unit).map_err(|error| UnitError::Noted {
                    unit: unit.to_owned(),
                    error,
                })
            }
        }
    }
}

/// Queues a reboot without logind. `systemctl` uses systemd's private socket, which also works in emergency mode and after D-Bus has stopped.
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
    matches!(error, zbus::Error::MethodError(name, ..) if NAMES.contains(&name.as_str()))
}

fn unless_missing<T>(result: zbus::Result<T>) -> zbus::Result<()> {
    match result {
        Err(error) if !is_missing(&error) => Err(error),
        _ => Ok(()),
    }
}

async fn job(
    bus: &zbus::Connection,
    verb: JobKind,
    unit: &str,
    mode: &str,
) -> Result<(), UnitError> {
    let manager = ManagerProxy::new(bus).await?;
    // Only subscribers receive signals. Subscribing twice fails, but is harmless.
    let _ = manager.subscribe().await;
    // Listen before queuing the job, or its completion could be missed.
    let mut finished_jobs = manager.receive_job_removed().await?;
    let job = match verb {
        JobKind::Start => manager.start_unit(unit, mode).await?,
        JobKind::Stop => manager.stop_unit(unit, mode).await?,
        JobKind::Restart => manager.restart_unit(unit, mode).await?,
        JobKind::Reload => manager.reload_or_restart_unit(unit, mode).await?,
    };
    while let Some(signal) = finished_jobs.next().await {
        let finished = signal.args()?;
        if finished.job().as_str() == job.as_str() {
            return match finished.result() {
                &"done" => Ok(()),
                result => Err(UnitError::Job {
                    unit: unit.to_owned(),
                    verb: verb.name(),
                    result: (*result).to_owned(),
                }),
            };
        }
    }
    Err(UnitError::Job {
        unit: unit.to_owned(),
        verb: verb.name(),
        result: "unknown: systemd has closed the connection".to_owned(),
    })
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
        let reply = |name: &str| {
            let call = zbus::Message::method_call("/", "StartUnit");
            let name = name.try_into().unwrap();
            UnitError::Bus(zbus::Error::MethodError(
                name,
                None,
                call.build(&()).unwrap(),
            ))
        };
        let exited = UnitError::Job {
            unit: "k3s.service".to_owned(),
            verb: "start",
            result: "failed".to_owned(),
        };
        assert!(reply("org.freedesktop.DBus.Error.NoReply").is_failed_request());
        assert!(!reply("org.freedesktop.systemd1.UnitMasked").is_failed_request());
        assert!(!reply("org.freedesktop.systemd1.NoSuchUnit").is_failed_request());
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
