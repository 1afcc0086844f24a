//! The units of a node: systemd, asked over D-Bus.
//!
//! A job that systemd takes is waited for to its end; how long, the task's deadline says. Beneath another root than the
//! node's own there is no systemd: what was enabled and started there is noted in a folder, so that a whole agent can run
//! over a directory and touch nothing else (FILE-14).

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_drive::crash_point;
use agent_drive::files::{Durability, Root, replace};
use futures_util::StreamExt as _;
use protocol::pbx::sync::UnitState;
use rustix::time::{ClockId, clock_gettime};
use tokio::process::Command;
use zbus::proxy::CacheProperties;
use zbus::{ObjectPath, OwnedObjectPath};

use crate::child;

/// The folder of units that an administrator or an agent has written.
pub const UNITS: &str = "/etc/systemd/system";

/// Where units are noted that no systemd looks after.
const NOTED: &str = "/run/pbx-agent/units";

const REBOOT: &str = "reboot.target";
/// With the mode `replace`, any unit that starts during the shutdown would cancel the reboot and leave the node half stopped.
pub(super) const REBOOT_ARGUMENTS: [&str; 4] = [
    "start",
    "--no-block",
    "--job-mode=replace-irreversibly",
    REBOOT,
];

/// Whoever looks after the units of a node.
#[derive(Debug, Clone)]
pub enum Units {
    /// systemd.
    Systemd(zbus::Connection),
    /// Nobody: what is wanted is noted in this folder.
    Noted(PathBuf),
}

/// Why a unit is not as it was to be.
#[derive(Debug, thiserror::Error)]
pub enum UnitRefused {
    /// systemd cannot be asked, or says no.
    #[error("systemd: {0}")]
    Bus(#[from] zbus::Error),
    /// systemd has tried.
    #[error("{unit}: {verb} ended as `{result}`; see `journalctl -u {unit}`")]
    Job {
        /// The unit.
        unit: String,
        /// What was to be done: start, stop, restart.
        verb: &'static str,
        /// What systemd calls the end of its job.
        result: String,
    },
    /// A unit's file.
    #[error("{}: {error}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// Of the folder, where there is no systemd.
    #[error("cannot record the state of {unit}: {error}")]
    Noted {
        /// The unit.
        unit: String,
        /// What the system says.
        error: io::Error,
    },
}

/// A unit as systemd lists it: name, description, whether it is loaded, whether it is active, what it calls that, the unit that it
/// follows, its path, and its job: number, type, path.
type Listed = (
    String,
    String,
    String,
    String,
    String,
    String,
    OwnedObjectPath,
    u32,
    String,
    OwnedObjectPath,
);

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Manager {
    fn start_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn stop_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn restart_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn reload_or_restart_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn kill_unit(&self, name: &str, whom: &str, signal: i32) -> zbus::Result<()>;
    fn get_unit_processes(&self, name: &str) -> zbus::Result<Vec<(String, u32, String)>>;
    fn load_unit(&self, name: &str) -> zbus::Result<OwnedObjectPath>;
    fn list_units_by_names(&self, names: &[&str]) -> zbus::Result<Vec<Listed>>;
    fn enable_unit_files(
        &self,
        files: &[&str],
        runtime: bool,
        force: bool,
    ) -> zbus::Result<(bool, Vec<(String, String, String)>)>;
    fn disable_unit_files(
        &self,
        files: &[&str],
        runtime: bool,
    ) -> zbus::Result<Vec<(String, String, String)>>;
    fn reload(&self) -> zbus::Result<()>;
    fn subscribe(&self) -> zbus::Result<()>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn userspace_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(signal)]
    fn job_removed(
        &self,
        id: u32,
        job: ObjectPath<'_>,
        unit: &str,
        result: &str,
    ) -> zbus::Result<()>;
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Unit",
    default_service = "org.freedesktop.systemd1",
    assume_defaults = false
)]
trait Unit {
    #[zbus(property(emits_changed_signal = "false"), name = "InvocationID")]
    fn invocation_id(&self) -> zbus::Result<Vec<u8>>;
}

/// What a job is to do.
#[derive(Debug, Clone, Copy)]
enum Verb {
    Start,
    Stop,
    Restart,
    Reload,
}

impl Verb {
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
    /// Those of the node, or of a directory in its place.
    ///
    /// # Errors
    /// When systemd does not answer.
    pub async fn of(root: &Root) -> Result<Self, UnitRefused> {
        if !root.is_system_root() {
            return Ok(Self::Noted(root.path(NOTED)));
        }
        Ok(Self::Systemd(zbus::Connection::system().await?))
    }

    /// Starts a unit, and waits until it is up. One that runs stays as it is.
    ///
    /// # Errors
    /// When it does not come up.
    pub async fn start(&self, unit: &str) -> Result<(), UnitRefused> {
        self.job(Verb::Start, unit).await
    }

    /// Stops a unit, if it exists, and waits until it is down.
    ///
    /// # Errors
    /// When it does not end.
    pub async fn stop(&self, unit: &str) -> Result<(), UnitRefused> {
        match self.job(Verb::Stop, unit).await {
            Err(UnitRefused::Bus(error)) if is_missing(&error) => Ok(()),
            stopped => stopped,
        }
    }

    /// Stops a unit, if it runs, and starts it.
    ///
    /// # Errors
    /// When it does not come up again.
    pub async fn restart(&self, unit: &str) -> Result<(), UnitRefused> {
        self.job(Verb::Restart, unit).await
    }

    /// Has a unit take its configuration again; one that does not run is started.
    ///
    /// # Errors
    /// When it says that it cannot, or does not come up.
    pub async fn reload_or_start(&self, unit: &str) -> Result<(), UnitRefused> {
        self.job(Verb::Reload, unit).await
    }

    /// Sends SIGHUP to the main process of a unit.
    ///
    /// # Errors
    /// When it has none.
    pub async fn hang_up(&self, unit: &str) -> Result<(), UnitRefused> {
        match self {
            Self::Systemd(bus) => {
                let manager = ManagerProxy::new(bus).await?;
                let signal = rustix::process::Signal::HUP.as_raw();
                Ok(manager.kill_unit(unit, "main", signal).await?)
            }
            Self::Noted(_) => self.job(Verb::Restart, unit).await,
        }
    }

    /// The processes of a unit.
    ///
    /// # Errors
    /// When systemd does not answer.
    pub async fn processes(&self, unit: &str) -> Result<BTreeSet<u32>, UnitRefused> {
        match self {
            Self::Systemd(bus) => {
                let manager = ManagerProxy::new(bus).await?;
                let processes = manager.get_unit_processes(unit).await?;
                Ok(processes.into_iter().map(|(_, pid, _)| pid).collect())
            }
            Self::Noted(folder) => {
                let run = fs::read_to_string(folder.join(unit));
                Ok(run
                    .ok()
                    .and_then(|run| run.parse().ok())
                    .into_iter()
                    .collect())
            }
        }
    }

    /// Has a unit started at each boot.
    ///
    /// # Errors
    /// When there is no such unit.
    pub async fn enable(&self, unit: &str) -> Result<(), UnitRefused> {
        if let Self::Systemd(bus) = self {
            let manager = ManagerProxy::new(bus).await?;
            manager.enable_unit_files(&[unit], false, false).await?;
            // As `systemctl enable` does: the links that were made count only then.
            manager.reload().await?;
        }
        Ok(())
    }

    /// Has a unit no longer started at a boot; also one that is gone.
    ///
    /// # Errors
    /// When systemd does not answer.
    pub async fn disable(&self, unit: &str) -> Result<(), UnitRefused> {
        if let Self::Systemd(bus) = self {
            let manager = ManagerProxy::new(bus).await?;
            match manager.disable_unit_files(&[unit], false).await {
                Err(error) if !is_missing(&error) => return Err(error.into()),
                _ => {}
            }
            manager.reload().await?;
        }
        Ok(())
    }

    /// Has unit files read again.
    ///
    /// # Errors
    /// When systemd does not answer.
    pub async fn reload(&self) -> Result<(), UnitRefused> {
        match self {
            Self::Systemd(bus) => Ok(ManagerProxy::new(bus).await?.reload().await?),
            Self::Noted(_) => Ok(()),
        }
    }

    /// Writes a unit into this folder of them, and has all read again.
    ///
    /// # Errors
    /// When it cannot be written, or systemd does not answer.
    pub async fn put(&self, folder: &Path, unit: &str, text: &str) -> Result<(), UnitRefused> {
        let path = folder.join(unit);
        let written = fs::create_dir_all(folder)
            .and_then(|()| replace(&path, 0o644, text.as_bytes(), Durability::PowerLoss))
            // The program's umask has closed it, of which systemd warns at each look.
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)));
        written.map_err(|error| UnitRefused::File { path, error })?;
        crash_point!("unit.written");
        self.reload().await
    }

    /// Ends units that somebody has put there, and takes their files away. The first one is what starts the others.
    ///
    /// # Errors
    /// When one does not end, or a file does not go.
    pub async fn take_away(&self, folder: &Path, units: [&str; 2]) -> Result<(), UnitRefused> {
        self.stop(units[0]).await?;
        self.disable(units[0]).await?;
        crash_point!("unit.disabled");
        for unit in units {
            let path = folder.join(unit);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(UnitRefused::File { path, error });
                }
                _ => {}
            }
        }
        self.reload().await
    }

    /// How a unit is; one that nobody knows is inactive.
    ///
    /// # Errors
    /// When systemd does not answer.
    pub async fn state(&self, unit: &str) -> Result<UnitState, UnitRefused> {
        match self {
            Self::Systemd(bus) => {
                let manager = ManagerProxy::new(bus).await?;
                let listed = manager.list_units_by_names(&[unit]).await?;
                let listed = listed.into_iter().next();
                let state = listed.and_then(|(_, _, _, active, ..)| active.parse().ok());
                Ok(state.unwrap_or(UnitState::Inactive))
            }
            Self::Noted(folder) => Ok(match folder.join(unit).exists() {
                true => UnitState::Active,
                false => UnitState::Inactive,
            }),
        }
    }

    /// Names this run of a unit: another one after each start. None while it has none.
    ///
    /// # Errors
    /// When systemd does not answer.
    pub async fn run_of(&self, unit: &str) -> Result<Option<String>, UnitRefused> {
        match self {
            Self::Systemd(bus) => {
                let path = ManagerProxy::new(bus).await?.load_unit(unit).await?;
                // To keep what it says would mean to follow its changes, in six more questions.
                let unit = UnitProxy::builder(bus).path(path);
                let unit = unit.cache_properties(CacheProperties::No).build().await?;
                let id = unit.invocation_id().await?;
                let hex = id.iter().map(|byte| format!("{byte:02x}"));
                Ok(Some(hex.collect::<String>()).filter(|id| !id.is_empty()))
            }
            // The count starts again after a stop, so the time distinguishes the runs.
            Self::Noted(folder) => {
                let file = folder.join(unit);
                let started = fs::metadata(&file).and_then(|it| it.modified()).ok();
                Ok(fs::read_to_string(file)
                    .ok()
                    .map(|count| format!("{count} {started:?}")))
            }
        }
    }

    /// The time since systemd started, from which `OnStartupSec` counts.
    pub(super) async fn since_startup(&self) -> Result<Duration, UnitRefused> {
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

    async fn job(&self, verb: Verb, unit: &str) -> Result<(), UnitRefused> {
        match self {
            Self::Systemd(bus) => job(bus, verb, unit).await,
            Self::Noted(folder) => note(folder, verb, unit).map_err(|error| UnitRefused::Noted {
                unit: unit.to_owned(),
                error,
            }),
        }
    }
}

/// Queues a reboot. `systemctl` uses systemd's private socket, which also works in emergency mode and after D-Bus has stopped.
pub(super) async fn reboot(root: &Root) -> Result<(), UnitRefused> {
    if !root.is_system_root() {
        return Units::Noted(root.path(NOTED)).start(REBOOT).await;
    }
    let result = match systemctl(&REBOOT_ARGUMENTS).await {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => format!("cannot run systemctl: {error}"),
    };
    Err(UnitRefused::Job {
        unit: REBOOT.to_owned(),
        verb: Verb::Start.name(),
        result,
    })
}

pub(super) async fn is_shutting_down(root: &Root) -> bool {
    root.is_system_root()
        && (systemctl(&["is-system-running"]).await)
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

async fn job(bus: &zbus::Connection, verb: Verb, unit: &str) -> Result<(), UnitRefused> {
    let manager = ManagerProxy::new(bus).await?;
    // Signals are for subscribers only. Who is one already is refused, and stays one.
    let _ = manager.subscribe().await;
    // Before the job, whose end may come first otherwise.
    let mut ended = manager.receive_job_removed().await?;
    let job = match verb {
        Verb::Start => manager.start_unit(unit, "replace").await?,
        Verb::Stop => manager.stop_unit(unit, "replace").await?,
        Verb::Restart => manager.restart_unit(unit, "replace").await?,
        Verb::Reload => manager.reload_or_restart_unit(unit, "replace").await?,
    };
    while let Some(signal) = ended.next().await {
        let told = signal.args()?;
        if told.job().as_str() == job.as_str() {
            return match told.result() {
                &"done" => Ok(()),
                result => Err(UnitRefused::Job {
                    unit: unit.to_owned(),
                    verb: verb.name(),
                    result: (*result).to_owned(),
                }),
            };
        }
    }
    Err(UnitRefused::Job {
        unit: unit.to_owned(),
        verb: verb.name(),
        result: "unknown: systemd has closed the connection".to_owned(),
    })
}

/// Each start is another run, so it gets the next number.
fn note(folder: &PathBuf, verb: Verb, unit: &str) -> io::Result<()> {
    let file = folder.join(unit);
    let before = fs::read_to_string(&file).ok();
    match (verb, &before) {
        (Verb::Start, Some(_)) | (Verb::Stop, None) => return Ok(()),
        (Verb::Stop, Some(_)) => return fs::remove_file(file),
        (Verb::Start, None) | (Verb::Restart | Verb::Reload, _) => {}
    }
    fs::create_dir_all(folder)?;
    let run = before.and_then(|run| run.parse::<u64>().ok()).unwrap_or(0) + 1;
    replace(
        &file,
        0o600,
        run.to_string().as_bytes(),
        Durability::ProgramEnd,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule FILE-14
    #[tokio::test]
    async fn beneath_another_root_units_are_noted_and_nothing_is_started() {
        let folder = tempfile::tempdir().unwrap();
        let units = Units::of(&Root::new(folder.path())).await.unwrap();
        assert_eq!(
            units.state("k3s.service").await.unwrap(),
            UnitState::Inactive
        );
        units.start("k3s.service").await.unwrap();
        let first = units.run_of("k3s.service").await.unwrap();
        assert_eq!(units.state("k3s.service").await.unwrap(), UnitState::Active);
        units.start("k3s.service").await.unwrap();
        assert_eq!(units.run_of("k3s.service").await.unwrap(), first);
        units.restart("k3s.service").await.unwrap();
        assert_ne!(units.run_of("k3s.service").await.unwrap(), first);
        units.stop("k3s.service").await.unwrap();
        assert_eq!(
            units.state("k3s.service").await.unwrap(),
            UnitState::Inactive
        );
    }
}
