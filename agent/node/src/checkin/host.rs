//! Performs the engine's tasks on a site's host and observes the host's state. [`Task`] documents
//! each task.
//!
//! Under an alternative root, programs are looked up below that root and units are only simulated.

mod certificates;
mod daemons;
mod health;
mod leases;
mod local_settings;
mod mail;
mod nginx;
mod ports;
mod probes;
mod reload;
mod start_failure;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::checkin;
use agent_core::checkin::durable::{Durable, Work};
use agent_core::checkin::facts::{BootFacts, Observation};
use agent_core::checkin::nginx::certificate_files;
use agent_core::checkin::task::{
    DirectorySpec, File, FileReplacement, FileState, backup_path, staged,
};
use agent_core::internal::checkin::{
    Activity, Agent, HostState, InspectRequest, LocalSettings, MANAGED, MANAGED_HEADER,
    ManagedService, Task, TaskOutput, dovecot_escape,
};
use agent_core::internal::{TaskRunner, perform_released, probe_released};
use agent_core::journal::Recorded;
use agent_core::machine::{
    Evidence, FieldPath, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::port;
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, Root, replace, temp_path};
use agent_drive::tls::check_key_pair;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use protocol::checkin::{RawSnapshot, Service, UnitState};
use protocol::hash::Sha256Hex;
use protocol::seal::Sealed;
use tokio::process::Command;

use self::certificates::Doubt;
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
/// nginx's enabled modules.
const MODULES: &str = "/etc/nginx/modules-enabled";
const SRS_SECRET: &str = "/etc/postsrsd.secret";
const MOUNTS: &str = "/proc/self/mountinfo";
/// The unit that owns Postfix's processes before Debian 13. On those systems `postfix.service` is
/// always active.
pub(super) const LEGACY_POSTFIX_UNIT: &str = "postfix@-.service";
/// Length of the hash prefix that identifies a certificate.
const FINGERPRINT_CHARS: usize = 16;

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
        }))
    }

    /// Keeps a secret out of diffs and error messages.
    pub fn conceal(&self, secret: &str) {
        let secrets = self.0.secrets.lock();
        secrets.unwrap_or_else(PoisonError::into_inner).add(secret);
    }

    /// The last stored snapshot.
    pub fn snapshot(&self) -> Option<Arc<RawSnapshot>> {
        self.records().snapshot()
    }

    pub(super) fn secrets(&self) -> Secrets {
        let secrets = self.0.secrets.lock();
        let mut secrets = secrets.unwrap_or_else(PoisonError::into_inner).clone();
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
    #[doc(hidden)]
    pub async fn restart_counts(&self, durable: &Durable) -> BTreeMap<&'static str, u32> {
        match &self.0.units {
            Ok(units) => restart_counter::read_all(units, &self.0.facts, durable).await,
            Err(_) => BTreeMap::new(),
        }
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
        let programs = managed.programs.iter().copied();
        let missing = programs.filter(|name| self.program(name).is_none());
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
            metadata.is_ok_and(|it| it.is_file() && it.mode() & 0o111 != 0)
        })
    }

    /// The staged and backup files that a run may leave next to `path`, including partly written
    /// ones.
    fn temporary_files(&self, path: &str) -> [PathBuf; 4] {
        let [staged, backup] = [staged(path), backup_path(path)].map(|it| self.path(&it));
        [temp_path(&staged), staged, temp_path(&backup), backup]
    }

    /// Inspects the files, certificates and nginx state that a service's configuration depends on,
    /// without changing them.
    ///
    /// # Errors
    /// Fails if an existing file cannot be read.
    pub(crate) async fn inspect_state(&self, query: &InspectRequest) -> io::Result<HostState> {
        let owners = Owners::of(&self.0.root);
        let mut host_state = HostState {
            owner_aliases: owners.aliases(),
            ..HostState::default()
        };
        for path in &query.files {
            let stored_file = if LocalSettings::ALL.iter().any(|it| it.path() == path) {
                self.read_local_settings(path)?
            } else {
                file_state(&self.path(path), &owners)?
            };
            if let Some(stored_file) = stored_file {
                host_state.files.insert(path.clone(), stored_file);
            }
            if self.temporary_files(path).iter().any(|it| entry_exists(it)) {
                host_state.left_over.push(path.clone());
            }
        }
        host_state.probes = self.run_probes(&query.probes).await;
        for unit in &query.units {
            // Without a status, a task that needs the unit reports the error.
            let status = self.unit_status(unit).await.ok();
            host_state.units.extend(status.map(|it| (*unit, it)));
        }
        let mut doubts = BTreeMap::new();
        for domain in &query.certificates {
            host_state.certificate_names.extend(
                self.certificate_spelling(domain)
                    .map(|it| (domain.clone(), it)),
            );
            let (certificate, key) = host_state.certificate_files(domain);
            let paths = [certificate.clone(), key.clone()];
            let reason = match (
                read_regular_file(&self.path(&certificate)),
                read_regular_file(&self.path(&key)),
            ) {
                (Ok(certificate), Ok(key)) => match check_key_pair(&certificate, &key) {
                    Some(reason) if !query.nginx => reason.message().to_owned(),
                    // nginx reads more formats, so it decides below.
                    problem => {
                        let doubt = problem.map(|it| Doubt::new(it, &certificate, &key));
                        doubts.extend(doubt.map(|doubt| (domain.clone(), doubt)));
                        host_state.certificate_details.extend(
                            certificates::details(&certificate).map(|it| (domain.clone(), it)),
                        );
                        // Postfix needs a reordered copy.
                        if !query.nginx && certificates::is_combined(&certificate, &key) {
                            let states = [&certificate, &key].map(|content| FileState {
                                content: Some(content.clone()),
                                mode: 0o600,
                                owner: String::new(),
                            });
                            host_state.files.extend(paths.into_iter().zip(states));
                        }
                        let fingerprint = Sha256Hex::of(&[certificate, key].concat()).to_string();
                        let fingerprint = fingerprint[..FINGERPRINT_CHARS].to_owned();
                        host_state.certificates.insert(domain.clone(), fingerprint);
                        continue;
                    }
                },
                (Err(error), _) if !paths.iter().any(|it| entry_exists(&self.path(it))) => {
                    host_state.absent_certificates.insert(domain.clone());
                    format!("{certificate}: {error}")
                }
                (Err(error), _) => format!("{certificate}: {error}"),
                (_, Err(error)) => format!("{key}: {error}"),
            };
            host_state.no_certificate.insert(domain.clone(), reason);
        }
        if query.nginx {
            let nginx = ManagedService::of(Service::Nginx);
            host_state.nginx_runs = match &self.0.units {
                Ok(units) => !matches!(
                    self.state(units, nginx).await,
                    Some(UnitState::Inactive | UnitState::Failed)
                ),
                Err(_) => true,
            };
            host_state.nginx_build = self.nginx_build().await.unwrap_or_default();
            let modules = fs::read_dir(self.path(MODULES)).into_iter().flatten();
            let modules = modules.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
            host_state.nginx_modules = modules.collect();
            self.inspect_nginx(query, &doubts, &mut host_state).await;
        }
        Ok(host_state)
    }

    /// The name of a certificate file that differs from the lowercase domain only in case, if there is no exact match.
    fn certificate_spelling(&self, domain: &str) -> Option<String> {
        let exact = Some(self.path(&certificate_files(domain).0)).filter(|it| !it.exists())?;
        let names = fs::read_dir(exact.parent()?).ok()?.filter_map(|entry| {
            Some(
                entry
                    .ok()?
                    .file_name()
                    .to_str()?
                    .strip_suffix(".crt")?
                    .to_owned(),
            )
        });
        names.filter(|name| name.eq_ignore_ascii_case(domain)).min()
    }

    /// The output of `nginx -V`, from the cache if possible.
    async fn nginx_build(&self) -> Option<String> {
        let program = fs::metadata(self.program("nginx")?).ok()?;
        let cached = self.records().nginx_build(&program);
        match cached {
            Some(build_info) => Some(build_info),
            None => {
                let command = ["nginx".to_owned(), "-V".to_owned()];
                self.run(&command).await.ok()
            }
        }
    }

    /// Caches the output of `nginx -V`, which takes as long as the whole rest of a run without
    /// changes.
    async fn cache_nginx_build(&self) {
        let program = self.program("nginx").and_then(|it| fs::metadata(it).ok());
        let uncached = program.filter(|program| self.records().nginx_build(program).is_none());
        if let Some(program) = uncached
            && let Some(build_info) = self.nginx_build().await
        {
            self.records().cache_nginx_build(&program, &build_info);
        }
    }

    fn records(&self) -> MutexGuard<'_, Records<'a>> {
        let records = self.0.records.lock();
        records.unwrap_or_else(PoisonError::into_inner)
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
        let lines: Vec<&str> = stderr.split('\n').map(str::trim).collect();
        let lines = lines.into_iter().filter(|line| !line.is_empty());
        let stderr: String = lines.collect::<Vec<_>>().join("; ");
        let stderr: String = stderr.chars().take(STDERR_CHARS_MAX).collect();
        Err(TaskError(if stderr.is_empty() {
            format!("`{}` ended with {}", command.join(" "), output.status)
        } else {
            stderr
        }))
    }

    async fn run_task(&self, task: &Task) -> Result<TaskOutput, TaskError> {
        match task {
            Task::Look(query) => {
                let mut udp_drops_error = None;
                if query.nginx {
                    self.cache_nginx_build().await;
                    udp_drops_error = udp_drops::collect(&self.0.root).err().map(|error| {
                        format!("cannot check whether UDP sessions are at their limit: {error}")
                    });
                }
                if query.units.iter().any(|unit| is_switched(unit)) {
                    self.create_marker_directory()?;
                }
                let host_state = HostState {
                    udp_drops_error,
                    ..self.inspect_state(query).await?
                };
                // A run may have ended between starting a unit and removing its marker.
                for (unit, status) in &host_state.units {
                    if status.activity == Activity::Running && status.awaits_agent {
                        self.unmark(unit, Marker::Paused)?;
                    }
                }
                return Ok(TaskOutput::Seen(Box::new(host_state)));
            }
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
                    self.start_postsrsd(JobKind::Start).await?;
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
            Task::ReleaseLeases => return self.release_leases().await,
            Task::ReadMounts => {
                return Ok(TaskOutput::Mounts(fs::read_to_string(self.path(MOUNTS))?));
            }
            Task::MakeDirectory(directory) => volumes::create(&self.0.root, directory)?,
        }
        Ok(TaskOutput::Plain)
    }

    fn create_directories(&self, directories: &[DirectorySpec]) -> Result<(), TaskError> {
        let owners = Owners::of(&self.0.root);
        for directory in directories {
            let path = self.path(&directory.path);
            let directory_error =
                |error: io::Error| TaskError(format!("{}: {error}", directory.path));
            let (user, group) = owners.ids(directory.owner)?;
            let mut builder = fs::DirBuilder::new();
            let builder = builder.recursive(true).mode(0o755);
            builder.create(&path).map_err(directory_error)?;
            chown(&path, Some(user.as_raw()), Some(group.as_raw())).map_err(directory_error)?;
            fs::set_permissions(&path, Permissions::from_mode(directory.mode))
                .map_err(directory_error)?;
        }
        Ok(())
    }

    fn stage(&self, files: &[File]) -> Result<(), TaskError> {
        let owners = Owners::of(&self.0.root);
        for file in files {
            let staged_path = self.path(&staged(&file.path));
            let directory = staged_path.parent().unwrap_or(Path::new("/"));
            let file_error = |error: io::Error| TaskError(format!("{}: {error}", file.path));
            fs::create_dir_all(directory).map_err(file_error)?;
            // A backup from an earlier run must not be mistaken for this run's.
            remove_if_exists(&self.path(&backup_path(&file.path)))?;
            let bytes = file.content.as_bytes();
            let (user, group) = owners.ids(file.owner)?;
            replace(&staged_path, file.mode, bytes, Durability::PowerLoss)
                .and_then(|()| chown(&staged_path, Some(user.as_raw()), Some(group.as_raw())))
                .and_then(|()| fs::set_permissions(&staged_path, Permissions::from_mode(file.mode)))
                .map_err(file_error)?;
        }
        crash_point!("site.staged");
        Ok(())
    }

    /// Backs up all the files before replacing the first.
    fn replace(&self, targets: &[FileReplacement]) -> Result<(), TaskError> {
        let file_error = |target: &FileReplacement, error: io::Error| {
            TaskError(format!("{}: {error}", target.path))
        };
        for target in targets.iter().filter(|target| target.was_there) {
            let live = self.path(&target.path);
            let backup = self.path(&backup_path(&target.path));
            files::link(&live, &backup, Durability::PowerLoss)
                .and_then(|()| self.preserve_original(&target.path))
                .map_err(|error| file_error(target, error))?;
        }
        crash_point!("site.kept");
        for target in targets {
            let live = self.path(&target.path);
            let staged = self.path(&staged(&target.path));
            files::rename(&staged, &live, Durability::PowerLoss)
                .map_err(|error| file_error(target, error))?;
            crash_point!("site.replaced");
        }
        Ok(())
    }

    /// Preserves a file that the agent did not write as `.original`, without overwriting an
    /// existing file of that name.
    fn preserve_original(&self, path: &str) -> io::Result<()> {
        let is_ours = |path: &Path| {
            let mut header = [0; MANAGED_HEADER.len()];
            let read = fs::File::open(path)?.read_exact(&mut header);
            Ok::<_, io::Error>(read.is_ok() && header == MANAGED_HEADER.as_bytes())
        };
        let live = self.path(path);
        if is_ours(&live)? || !is_ours(&self.path(&staged(path)))? {
            return Ok(());
        }
        let content = fs::read(&live)?;
        let names = (1..).map(|number| match number {
            1 => format!("{path}.original"),
            _ => format!("{path}.original-{number}"),
        });
        for backup in names.map(|name| self.path(&name)) {
            if !entry_exists(&backup) {
                return files::link(&live, &backup, Durability::PowerLoss);
            }
            // An earlier run saved this content and then rolled back.
            if fs::read(&backup).is_ok_and(|it| it == content) {
                break;
            }
        }
        Ok(())
    }

    fn restore_backups(&self, targets: &[FileReplacement]) -> Result<(), TaskError> {
        for target in targets {
            let live = self.path(&target.path);
            let backup = self.path(&backup_path(&target.path));
            let result = match target.was_there {
                // Without a backup, the file was never replaced.
                true if entry_exists(&backup) => {
                    files::rename(&backup, &live, Durability::PowerLoss)
                }
                true => Ok(()),
                // The staged file was never moved into place, so any file there is not the agent's.
                false if self.path(&staged(&target.path)).exists() => Ok(()),
                false => remove_if_exists(&live),
            };
            result.map_err(|error| TaskError(format!("{}: {error}", target.path)))?;
            crash_point!("site.put_back");
        }
        Ok(())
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

#[expect(
    clippy::disallowed_methods,
    reason = "systemd sends no signal when a unit has new processes"
)]
async fn wait(time: Duration) {
    tokio::time::sleep(time).await;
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

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The state of a file or directory. Other file types get an empty owner, so they never match the
/// desired state.
fn file_state(path: &Path, owners: &Owners) -> io::Result<Option<FileState>> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        metadata => metadata?,
    };
    Ok(Some(FileState {
        content: metadata.is_file().then(|| fs::read(path)).transpose()?,
        mode: metadata.mode() & 0o7777,
        owner: if metadata.is_file() || metadata.is_dir() {
            owners.name(&metadata)
        } else {
            String::new()
        },
    }))
}

/// The first IPv4 address of a non-loopback interface that is up and running.
fn address() -> Option<Ipv4Addr> {
    let interfaces = getifaddrs().ok()?;
    let running = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING;
    let mut external = interfaces.filter(|it| {
        it.flags.contains(running) && !it.flags.contains(InterfaceFlags::IFF_LOOPBACK)
    });
    external.find_map(|it| Some(it.address?.as_sockaddr_in()?.ip()))
}

#[doc(hidden)]
impl TaskRunner<Agent> for Host<'_> {
    async fn perform_task(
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
    async fn probe_task(&self, _: &Recorded<Task, Work>) -> Evidence<TaskOutput> {
        Evidence::NotStarted
    }
}

#[expect(clippy::disallowed_types, reason = "the port has the released tasks")]
impl port::Host<checkin::Agent> for Host<'_> {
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
        task: &Recorded<checkin::task::Task, Work>,
        lines: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<checkin::task::TaskOutput, TaskFailure> {
        perform_released(self, task, lines).await
    }

    async fn probe(
        &self,
        task: &Recorded<checkin::task::Task, Work>,
    ) -> Evidence<checkin::task::TaskOutput> {
        probe_released(self, task).await
    }

    async fn lease(&self, call: Infallible) -> Result<Infallible, LeaseFailure> {
        match call {}
    }
}

impl port::Store<checkin::Agent> for Host<'_> {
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
