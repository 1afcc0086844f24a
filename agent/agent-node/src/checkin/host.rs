//! Performs the engine's tasks on a site's host and observes the host's state. [`Task`] documents
//! each task.
//!
//! Under an alternative root, programs are looked up below that root and units are only simulated.

mod ca_file;
mod certificates;
mod copies;
mod daemons;
mod files;
mod health;
mod includes;
mod inspect;
mod leases;
mod local_settings;
mod mail;
mod missing_workers;
mod nginx;
mod ports;
mod probes;
mod relay;
mod reload;
mod servers;
mod start_failure;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use agent_core::checkin::durable::{Durable, Work};
use agent_core::checkin::facts::{BootFacts, Observation};
use agent_core::checkin::mail::dovecot_escape;
use agent_core::checkin::{
    Activity, Agent, HostState, InspectRequest, MANAGED, ManagedService, Task, TaskOutput,
};
use agent_core::journal::Recorded;
use agent_core::machine::{
    Evidence, FieldPath, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::port;
use agent_drive::crash_point;
use agent_drive::files::Root;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use protocol::checkin::Service;
use protocol::checkin::snapshot::RawSnapshot;
use protocol::pbx::sync::UnitState;
use protocol::seal::Sealed;
use tokio::process::Command;

use self::certificates::SuspectedProblem;
use self::daemons::{Marker, Revival, is_switched};
use super::owners::Owners;
use super::records::Records;
use super::secrets::Secrets;
use super::{mailboxes, restart_counter, udp_drops, volumes};
use crate::child;
use crate::host::systemd::{JobKind, UnitError, Units};

/// The search path for programs. As in the original agent, a program that is not in it is reported
/// as missing.
const SEARCH_PATH: [&str; 6] = [
    "/usr/sbin",
    "/usr/bin",
    "/sbin",
    "/bin",
    "/usr/local/sbin",
    "/usr/local/bin",
];
/// The execute permission of the owner, the group and others.
const EXECUTABLE: u32 = 0o111;
const SRS_SECRET: &str = "/etc/postsrsd.secret";
const MOUNTS: &str = "/proc/self/mountinfo";
/// The unit that owns Postfix's processes before Debian 13. On those systems `postfix.service` is
/// always active.
pub(super) const LEGACY_POSTFIX_UNIT: &str = "postfix@-.service";

/// Polling for a state of a daemon that systemd does not signal.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLLS_MAX: u32 = 300;

/// Limit for the error output of a failed program.
const STDERR_CHARS_MAX: usize = 400;

/// A site's host. Clones share the same state.
#[derive(Clone)]
pub struct Host<'a>(Arc<HostInner<'a>>);

struct HostInner<'a> {
    root: Root,
    facts: BootFacts,
    /// Without systemd, services cannot be reloaded, but all other tasks still run (CHK-8).
    units: Result<Units, UnitError>,
    records: Mutex<Records<'a>>,
    /// Secrets that are in neither the facts nor the snapshot.
    secrets: Mutex<Secrets>,
    revivals: Mutex<BTreeMap<&'static str, Revival>>,
    /// The latest result of [`Host::restart_counts`].
    restart_counts: Mutex<BTreeMap<&'static str, u32>>,
}

/// The error message of a failed task.
struct TaskError(String);

impl<E: std::error::Error> From<E> for TaskError {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl<'a> Host<'a> {
    /// Connects to the host's systemd. If that fails, only the tasks that need a unit fail.
    pub async fn open(root: &Root, records: Records<'a>, facts: BootFacts) -> Self {
        let units = Units::of(root).await;
        Self(Arc::new(HostInner {
            root: root.clone(),
            facts,
            units,
            records: Mutex::new(records),
            secrets: Mutex::default(),
            revivals: Mutex::default(),
            restart_counts: Mutex::default(),
        }))
    }

    /// Keeps a secret out of diffs and error messages.
    pub fn conceal(&self, secret: &str) {
        lock(&self.0.secrets).add(secret);
    }

    /// The last stored snapshot.
    pub fn snapshot(&self) -> Option<Arc<RawSnapshot>> {
        self.records().snapshot()
    }

    pub(super) fn secrets(&self) -> Secrets {
        let mut secrets = lock(&self.0.secrets).clone();
        let mail = &self.0.facts.mail;
        for password in mail.postfix_password.iter().chain(&mail.dovecot_password) {
            secrets.add(&password.0);
            secrets.add(&dovecot_escape(&password.0));
        }
        let srs_secret = read_regular_file(&self.path(SRS_SECRET)).unwrap_or_default();
        secrets.add(&String::from_utf8_lossy(&srs_secret));
        if let Some(snapshot) = self.snapshot() {
            secrets.add_snapshot(&snapshot);
        }
        secrets
    }

    pub(super) fn root(&self) -> &Root {
        &self.0.root
    }

    /// How often systemd has restarted each managed unit, as far as it still knows.
    pub async fn restart_counts(&self, durable: &Durable) -> BTreeMap<&'static str, u32> {
        let counts = match &self.0.units {
            Ok(units) => restart_counter::read_all(units, &self.0.facts, durable).await,
            Err(_) => BTreeMap::new(),
        };
        self.known_restart_counts().clone_from(&counts);
        counts
    }

    pub(super) fn known_restart_counts(&self) -> MutexGuard<'_, BTreeMap<&'static str, u32>> {
        lock(&self.0.restart_counts)
    }

    fn path(&self, host_path: &str) -> PathBuf {
        self.0.root.path(host_path)
    }

    fn managed(&self) -> impl Iterator<Item = &'static ManagedService> {
        let enabled = |it: &&ManagedService| self.0.facts.groups.contains(&it.service.group());
        MANAGED.iter().filter(enabled)
    }

    /// The programs that a service needs but that are not installed. The mail helper is detected by
    /// its directory.
    pub(super) fn missing(&self, managed: &ManagedService) -> Vec<String> {
        let missing = managed
            .programs
            .iter()
            .copied()
            .filter(|name| self.program(name).is_none());
        let helper = &self.0.facts.mail.helper;
        let lacks_helper = managed.service == Service::MailHelper
            && !self.path(helper).join("config.json").exists();
        let helper = lacks_helper.then_some(managed.service.as_str());
        missing.chain(helper).map(str::to_owned).collect()
    }

    async fn state(&self, units: &Units, managed: &ManagedService) -> Option<UnitState> {
        if managed.service == Service::Postfix {
            let legacy_state = units.state(LEGACY_POSTFIX_UNIT).await.ok()?;
            let processes = units.processes(managed.unit).await;
            if legacy_state != UnitState::Inactive || processes.is_ok_and(|it| it.is_empty()) {
                return Some(legacy_state);
            }
        }
        units.state(managed.unit).await.ok()
    }

    fn program(&self, name: &str) -> Option<PathBuf> {
        let mut candidates = SEARCH_PATH
            .iter()
            .map(|directory| self.path(directory).join(name));
        candidates.find(|path| {
            let metadata = fs::metadata(path);
            metadata.is_ok_and(|it| it.is_file() && it.mode() & EXECUTABLE != 0)
        })
    }

    fn records(&self) -> MutexGuard<'_, Records<'a>> {
        lock(&self.0.records)
    }

    /// A command for an installed program, with a minimal environment.
    fn command(&self, name: &str) -> Result<Command, TaskError> {
        let program = self
            .program(name)
            .ok_or_else(|| TaskError(format!("{name} is not installed")))?;
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", SEARCH_PATH.join(":"))
            .env("LC_ALL", "C");
        Ok(command)
    }

    /// Runs a program to completion and returns its stderr.
    async fn run(&self, command: &[String]) -> Result<String, TaskError> {
        let (name, arguments) = command
            .split_first()
            .ok_or_else(|| TaskError("there is nothing to run".to_owned()))?;
        let arguments = arguments.iter().map(|argument| {
            if argument.starts_with('/') {
                self.path(argument).into_os_string()
            } else {
                argument.into()
            }
        });
        let output = child::output(self.command(name)?.args(arguments), child::LINES_MAX).await?;
        // Only stderr is used, because stdout may contain the program's configuration, including
        // passwords.
        let stderr = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            return Ok(stderr.into_owned());
        }
        // An error message may quote a line of the configuration.
        let stderr = self.secrets().redact(&stderr);
        let lines: Vec<&str> = stderr
            .split('\n')
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .collect();
        let stderr: String = lines.join("; ").chars().take(STDERR_CHARS_MAX).collect();
        Err(TaskError(if stderr.is_empty() {
            format!("`{}` ended with {}", command.join(" "), output.status)
        } else {
            stderr
        }))
    }

    async fn run_task(&self, task: &Task) -> Result<TaskOutput, TaskError> {
        match task {
            Task::Look(query) => return self.inspect_and_repair(query).await,
            Task::MakeFolders(directories) => self.create_directories(directories)?,
            Task::Stage(files) => self.stage(files)?,
            Task::Run(command) => drop(self.run(command).await?),
            Task::Replace(targets) => self.replace(targets)?,
            Task::PutBack(targets) => self.restore_backups(targets)?,
            Task::Clear(targets) => {
                for temporary in targets
                    .iter()
                    .flat_map(|target| self.temporary_files(&target.path))
                {
                    remove_if_exists(&temporary)?;
                }
            }
            Task::Load(service, method) => return self.load(*service, *method).await,
            Task::Enable(service) => {
                if *service == Service::Postfix {
                    self.load_postsrsd(JobKind::Start).await;
                }
                let unit = ManagedService::of(*service).unit;
                return self.switch_on(JobKind::Start, unit).await;
            }
            Task::Disable(service) => {
                self.switch_off(ManagedService::of(*service).unit).await?;
                if *service == Service::Postfix {
                    self.disable_postsrsd().await?;
                }
            }
            Task::ReadMailboxes => {
                let listing = mailboxes::read(&self.0.root, &self.0.facts.mail)?;
                return Ok(TaskOutput::Mailboxes(listing));
            }
            Task::CollectMailboxes(collect) => {
                mailboxes::collect(&self.0.root, &self.0.facts.mail, collect)?;
            }
            Task::ReleaseLeases(removed_hosts) => return self.release_leases(removed_hosts).await,
            Task::ReadMounts => {
                return Ok(TaskOutput::Mounts(fs::read_to_string(self.path(MOUNTS))?));
            }
            Task::MakeDirectory(directory) => volumes::create(&self.0.root, directory)?,
        }
        Ok(TaskOutput::Plain)
    }

    /// Inspects the host. Also makes room for nginx's workers, starts postsrsd, and removes markers
    /// that an earlier run left.
    async fn inspect_and_repair(&self, query: &InspectRequest) -> Result<TaskOutput, TaskError> {
        let mut udp_full_counter = None;
        let mut udp_drops_error = None;
        let mut nginx_missing_workers = None;
        if query.nginx {
            nginx_missing_workers = self.check_workers(None).await;
            self.cache_nginx_build().await;
            match udp_drops::collect(&self.0.root) {
                Ok(full_counter) => udp_full_counter = full_counter,
                Err(error) => {
                    udp_drops_error = Some(format!(
                        "cannot check whether UDP sessions are at their limit: {error}"
                    ));
                }
            }
        }
        if query.units.iter().any(|unit| is_switched(unit)) {
            self.create_marker_directory()?;
        }

        let mut host_state = HostState {
            udp_full_counter,
            udp_drops_error,
            nginx_missing_workers,
            ..self.inspect_state(query).await?
        };

        self.revive_postsrsd(&mut host_state).await;

        // A run may have ended between starting a unit and removing its marker.
        for (unit, status) in &host_state.units {
            if status.activity == Activity::Running && status.awaits_agent {
                self.unmark(unit, Marker::Paused)?;
            }
        }
        Ok(TaskOutput::Seen(Box::new(host_state)))
    }

    fn units(&self, unit: &str) -> Result<&Units, TaskError> {
        let units = self.0.units.as_ref();
        units.map_err(|reason| TaskError(format!("cannot reload {unit}: {reason}")))
    }

    fn hostname(&self) -> String {
        let root = &self.0.root;
        if !root.is_system_root()
            && let Ok(name) = fs::read_to_string(root.path("/etc/hostname"))
        {
            return name.trim().to_owned();
        }
        let name = rustix::system::uname();
        name.nodename().to_string_lossy().into_owned()
    }
}

/// Reads a regular file. Other file types, such as a FIFO, could block forever.
fn read_regular_file(path: &Path) -> io::Result<Vec<u8>> {
    if fs::metadata(path)?.is_file() {
        fs::read(path)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

/// Unlike `Path::exists`, this is also true for a dangling symlink.
fn entry_exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The first IPv4 address of a non-loopback interface that is up and running.
fn address() -> Option<Ipv4Addr> {
    let interfaces = getifaddrs().ok()?;
    let running = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING;
    let mut external = interfaces.filter(|interface| {
        interface.flags.contains(running) && !interface.flags.contains(InterfaceFlags::IFF_LOOPBACK)
    });
    external.find_map(|it| Some(it.address?.as_sockaddr_in()?.ip()))
}

impl port::Host<Agent> for Host<'_> {
    async fn observe(&self) -> Observation {
        let mut states = BTreeMap::new();
        if let Ok(units) = &self.0.units {
            for managed in self.managed() {
                let state = self.state(units, managed).await;
                states.extend(state.map(|state| (managed.service, state)));
            }
        }
        let missing = self.managed().flat_map(|managed| self.missing(managed));
        Observation {
            hostname: self.hostname(),
            address: address(),
            states,
            missing: missing.collect(),
        }
    }

    async fn open(&self, _: Vec<(FieldPath, Sealed)>) -> Result<(), Unopenable> {
        Ok(())
    }

    async fn perform(
        &self,
        task: &Recorded<Task, Work>,
        _: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<TaskOutput, TaskFailure> {
        self.run_task(task).await.map_err(|error| TaskFailure {
            message: error.0,
            log_tail: Vec::new(),
        })
    }

    /// All tasks are safe to repeat.
    async fn probe(&self, _: &Recorded<Task, Work>) -> Evidence<TaskOutput> {
        Evidence::NotStarted
    }

    async fn lease(&self, call: Infallible) -> Result<Infallible, LeaseFailure> {
        match call {}
    }
}

impl port::Store<Agent> for Host<'_> {
    async fn store(&mut self, durable: Arc<Durable>) -> Result<(), StoreFailure> {
        let stored = self
            .records()
            .store(&durable)
            .map_err(|error| StoreFailure {
                message: error.to_string(),
            });
        crash_point!("site.stored");
        stored
    }
}
