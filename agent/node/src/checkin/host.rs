//! The host itself: does the engine's tasks, and says how things are. What a task means stands at its type, [`Task`].
//!
//! Beneath another root than the machine's own the programs are those beneath it, and units are noted only.

mod nginx;
mod ports;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_core::checkin::Agent;
use agent_core::checkin::durable::{Durable, Work};
use agent_core::checkin::facts::{BootFacts, Observation};
use agent_core::checkin::nginx::certificate_files;
use agent_core::checkin::services::{MANAGED, ManagedService};
use agent_core::checkin::task::{
    DirectorySpec, File, FileReplacement, FileState, HostState, InspectRequest, Load, Task,
    TaskOutput, backup_path, staged,
};
use agent_core::journal::Recorded;
use agent_core::machine::{
    Evidence, FieldPath, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::port;
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, Root, replace, temp_path};
use agent_drive::tls::key_pair_problem;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use protocol::checkin::{Service, UnitState};
use protocol::hash::Sha256Hex;
use protocol::seal::Sealed;
use tokio::process::Command;

use super::owners::Owners;
use super::records::Records;
use super::{mailboxes, volumes};
use crate::child;
use crate::host::systemd::Units;

/// Where programs are looked for (facts of the original: what it calls missing).
const PROGRAMS: [&str; 6] = [
    "/usr/sbin",
    "/usr/bin",
    "/sbin",
    "/bin",
    "/usr/local/sbin",
    "/usr/local/bin",
];
/// nginx's enabled modules.
const MODULES: &str = "/etc/nginx/modules-enabled";
const MOUNTS: &str = "/proc/self/mountinfo";
/// What has Postfix's processes on systems before Debian 13, where the unit that is called after it is always active.
const POSTFIX_BEFORE: &str = "postfix@-.service";
/// Characters that tell a certificate from the next one.
const MARK_CHARS: usize = 16;

/// How often new processes are looked for after a reload, and how long: nginx tries for 2.5 s to get a port.
const LOOK_EVERY: Duration = Duration::from_millis(20);
const LOOKS_MAX: u32 = 300;

/// Where nginx says what it thinks of a configuration that it was given, and how much of that is read.
const ERROR_LOG: &str = "/var/log/nginx/error.log";
const LOG_BYTES_MAX: u64 = 64 * 1024;

/// How the main file of each service begins.
const OURS: &[u8; 29] = b"# Written by opensource-agent";

/// What a failed program says of itself at most, in characters.
const SAID_CHARS_MAX: usize = 400;

/// The host of a site. A copy is another handle to the same.
#[derive(Clone)]
pub struct Host<'a>(Arc<Parts<'a>>);

struct Parts<'a> {
    root: Root,
    facts: BootFacts,
    /// Without systemd nothing can be loaded, and everything else goes on (CHK-8).
    units: Result<Units, String>,
    records: Mutex<Records<'a>>,
}

/// A task that was not done, in words.
struct Undone(String);

impl<E: std::error::Error> From<E> for Undone {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl<'a> Host<'a> {
    /// Takes a host over.
    pub async fn open(root: &Root, records: Records<'a>, facts: BootFacts) -> Self {
        let units = Units::of(root).await.map_err(|error| error.to_string());
        Self(Arc::new(Parts {
            root: root.clone(),
            facts,
            units,
            records: Mutex::new(records),
        }))
    }

    fn path(&self, of_node: &str) -> PathBuf {
        self.0.root.path(of_node)
    }

    fn managed(&self) -> impl Iterator<Item = &'static ManagedService> {
        let enabled = |it: &&ManagedService| self.0.facts.groups.contains(&it.service.group());
        MANAGED.iter().filter(enabled)
    }

    /// Programs that a service needs and that are not there; the mail's helper is a folder.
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
            let before = units.state(POSTFIX_BEFORE).await.ok()?;
            let processes = units.processes(managed.unit).await;
            if before != UnitState::Inactive || processes.is_ok_and(|it| it.is_empty()) {
                return Some(before);
            }
        }
        units.state(managed.unit).await.ok()
    }

    fn program(&self, name: &str) -> Option<PathBuf> {
        let mut places = PROGRAMS.iter().map(|folder| self.path(folder).join(name));
        places.find(|path| {
            let about = fs::metadata(path);
            about.is_ok_and(|it| it.is_file() && it.mode() & 0o111 != 0)
        })
    }

    /// Where something of a run may lie beside a file, whole or not.
    fn beside(&self, path: &str) -> [PathBuf; 4] {
        let [staged, kept] = [staged(path), backup_path(path)].map(|it| self.path(&it));
        [temp_path(&staged), staged, temp_path(&kept), kept]
    }

    /// Says what there is of what a service's files depend on; changes nothing of it.
    ///
    /// # Errors
    /// When a file that is there cannot be read.
    pub async fn look(&self, look: &InspectRequest) -> io::Result<HostState> {
        let mut seen = HostState::default();
        let owners = Owners::of(&self.0.root);
        for path in &look.files {
            if let Some(held) = held(&self.path(path), &owners)? {
                seen.files.insert(path.clone(), held);
            }
            if self.beside(path).iter().any(|it| is_there(it)) {
                seen.left_over.push(path.clone());
            }
        }
        for domain in &look.certificates {
            seen.certificate_names.extend(
                self.certificate_spelling(domain)
                    .map(|it| (domain.clone(), it)),
            );
            let (certificate, key) = seen.certificate_files(domain);
            let why = match (plain(&self.path(&certificate)), plain(&self.path(&key))) {
                (Ok(certificate), Ok(key)) => match key_pair_problem(&certificate, &key) {
                    Some(why) => why.to_owned(),
                    None => {
                        let mark = Sha256Hex::of(&[certificate, key].concat()).to_string();
                        let mark = mark[..MARK_CHARS].to_owned();
                        seen.certificates.insert(domain.clone(), mark);
                        continue;
                    }
                },
                (Err(error), _) => format!("{certificate}: {error}"),
                (_, Err(error)) => format!("{key}: {error}"),
            };
            seen.no_certificate.insert(domain.clone(), why);
        }
        if look.nginx {
            let nginx = ManagedService::of(Service::Nginx);
            seen.nginx_runs = match &self.0.units {
                Ok(units) => !matches!(
                    self.state(units, nginx).await,
                    Some(UnitState::Inactive | UnitState::Failed)
                ),
                Err(_) => true,
            };
            seen.nginx_build = self.nginx_build().await.unwrap_or_default();
            let modules = fs::read_dir(self.path(MODULES)).into_iter().flatten();
            let modules = modules.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
            seen.nginx_modules = modules.collect();
            self.inspect_nginx(look, &mut seen).await;
        }
        Ok(seen)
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

    /// What nginx says of its build.
    async fn nginx_build(&self) -> Option<String> {
        let program = fs::metadata(self.program("nginx")?).ok()?;
        let kept = self.records().nginx_build(&program);
        match kept {
            Some(said) => Some(said),
            None => {
                let words = ["nginx".to_owned(), "-V".to_owned()];
                self.run(&words).await.ok()
            }
        }
    }

    /// Keeps that: nginx takes as long to say it as all else of a run in which nothing has changed.
    async fn keep_nginx_build(&self) {
        let program = self.program("nginx").and_then(|it| fs::metadata(it).ok());
        let unknown = program.filter(|program| self.records().nginx_build(program).is_none());
        if let Some(program) = unknown
            && let Some(said) = self.nginx_build().await
        {
            self.records().keep_nginx_build(&program, &said);
        }
    }

    fn records(&self) -> MutexGuard<'_, Records<'a>> {
        let records = self.0.records.lock();
        records.unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a program to its end; what it says.
    async fn run(&self, words: &[String]) -> Result<String, Undone> {
        let (name, arguments) = words
            .split_first()
            .ok_or_else(|| Undone("there is nothing to run".to_owned()))?;
        let program = self
            .program(name)
            .ok_or_else(|| Undone(format!("{name} is not installed")))?;
        let arguments = arguments.iter().map(|word| match word.starts_with('/') {
            true => self.path(word).into_os_string(),
            false => word.into(),
        });
        let output = child::output(
            Command::new(program)
                .args(arguments)
                .env_clear()
                .env("PATH", PROGRAMS.join(":"))
                .env("LC_ALL", "C"),
            child::LINES_MAX,
        )
        .await?;
        // What a program finds wrong it says there; the other output may be its configuration, with passwords.
        let said = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            return Ok(said.into_owned());
        }
        let lines: Vec<&str> = said.split('\n').map(str::trim).collect();
        let lines = lines.into_iter().filter(|line| !line.is_empty());
        let said: String = lines.collect::<Vec<_>>().join("; ");
        let said: String = said.chars().take(SAID_CHARS_MAX).collect();
        Err(Undone(match said.is_empty() {
            true => format!("`{}` ended with {}", words.join(" "), output.status),
            false => said,
        }))
    }

    async fn done(&self, task: &Task) -> Result<TaskOutput, Undone> {
        match task {
            Task::Look(look) => {
                if look.nginx {
                    self.keep_nginx_build().await;
                }
                return Ok(TaskOutput::Seen(Box::new(self.look(look).await?)));
            }
            Task::MakeFolders(folders) => self.make(folders)?,
            Task::Stage(files) => self.stage(files)?,
            Task::Run(words) => drop(self.run(words).await?),
            Task::Replace(places) => self.replace(places)?,
            Task::PutBack(places) => self.put_back(places)?,
            Task::Clear(places) => {
                for beside in places.iter().flat_map(|place| self.beside(&place.path)) {
                    gone(&beside)?;
                }
            }
            Task::Load(service, how) => self.load(*service, *how).await?,
            Task::Enable(service) => {
                let unit = ManagedService::of(*service).unit;
                let units = self.units(unit)?;
                units.enable(unit).await?;
                units.start(unit).await?;
            }
            Task::Disable(service) => {
                let unit = ManagedService::of(*service).unit;
                let units = self.units(unit)?;
                units.stop(unit).await?;
                units.disable(unit).await?;
            }
            Task::ReadMailboxes => {
                let found = mailboxes::read(&self.0.root, &self.0.facts.mail)?;
                return Ok(TaskOutput::Mailboxes(found));
            }
            Task::CollectMailboxes(collect) => {
                mailboxes::collect(&self.0.root, &self.0.facts.mail, collect)?;
            }
            Task::ReadMounts => {
                return Ok(TaskOutput::Mounts(fs::read_to_string(self.path(MOUNTS))?));
            }
            Task::MakeDirectory(directory) => volumes::make(&self.0.root, directory)?,
        }
        Ok(TaskOutput::Plain)
    }

    fn make(&self, folders: &[DirectorySpec]) -> Result<(), Undone> {
        let owners = Owners::of(&self.0.root);
        for folder in folders {
            let path = self.path(&folder.path);
            let in_folder = |error: io::Error| Undone(format!("{}: {error}", folder.path));
            let (user, group) = owners.numbers(folder.owner)?;
            let mut make = fs::DirBuilder::new();
            let make = make.recursive(true).mode(0o755);
            make.create(&path).map_err(in_folder)?;
            chown(&path, Some(user.as_raw()), Some(group.as_raw())).map_err(in_folder)?;
            fs::set_permissions(&path, Permissions::from_mode(folder.mode)).map_err(in_folder)?;
        }
        Ok(())
    }

    fn stage(&self, files: &[File]) -> Result<(), Undone> {
        let owners = Owners::of(&self.0.root);
        for file in files {
            let place = self.path(&staged(&file.path));
            let folder = place.parent().unwrap_or(Path::new("/"));
            let in_file = |error: io::Error| Undone(format!("{}: {error}", file.path));
            fs::create_dir_all(folder).map_err(in_file)?;
            // What another run has kept there is none of this one's.
            gone(&self.path(&backup_path(&file.path)))?;
            let bytes = file.content.as_bytes();
            let (user, group) = owners.numbers(file.owner)?;
            replace(&place, file.mode, bytes, Durability::PowerLoss)
                .and_then(|()| chown(&place, Some(user.as_raw()), Some(group.as_raw())))
                .and_then(|()| fs::set_permissions(&place, Permissions::from_mode(file.mode)))
                .map_err(in_file)?;
        }
        crash_point!("site.staged");
        Ok(())
    }

    /// All are kept before the first one goes.
    fn replace(&self, places: &[FileReplacement]) -> Result<(), Undone> {
        let in_file =
            |place: &FileReplacement, error: io::Error| Undone(format!("{}: {error}", place.path));
        for place in places.iter().filter(|place| place.was_there) {
            let (live, kept) = (self.path(&place.path), self.path(&backup_path(&place.path)));
            files::link(&live, &kept, Durability::PowerLoss)
                .and_then(|()| self.keep_original(&place.path))
                .map_err(|error| in_file(place, error))?;
        }
        crash_point!("site.kept");
        for place in places {
            let (live, staged) = (self.path(&place.path), self.path(&staged(&place.path)));
            files::rename(&staged, &live, Durability::PowerLoss)
                .map_err(|error| in_file(place, error))?;
            crash_point!("site.replaced");
        }
        Ok(())
    }

    /// What somebody else has written there, whoever that was, is theirs to have back; and so is what they keep beside it themselves.
    fn keep_original(&self, path: &str) -> io::Result<()> {
        let is_ours = |path: &Path| {
            let mut begins = [0; OURS.len()];
            let read = fs::File::open(path)?.read_exact(&mut begins);
            Ok::<_, io::Error>(read.is_ok() && begins == *OURS)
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
        for place in names.map(|name| self.path(&name)) {
            if !is_there(&place) {
                return files::link(&live, &place, Durability::PowerLoss);
            }
            // A run before has kept it, and gone back.
            if fs::read(&place).is_ok_and(|it| it == content) {
                break;
            }
        }
        Ok(())
    }

    fn put_back(&self, places: &[FileReplacement]) -> Result<(), Undone> {
        for place in places {
            let (live, kept) = (self.path(&place.path), self.path(&backup_path(&place.path)));
            let done = match place.was_there {
                // Where nothing was kept, nothing was replaced.
                true if is_there(&kept) => files::rename(&kept, &live, Durability::PowerLoss),
                true => Ok(()),
                // Nothing has come to its place yet: what is there now is somebody else's.
                false if self.path(&staged(&place.path)).exists() => Ok(()),
                false => gone(&live),
            };
            done.map_err(|error| Undone(format!("{}: {error}", place.path)))?;
            crash_point!("site.put_back");
        }
        Ok(())
    }

    async fn load(&self, service: Service, how: Load) -> Result<(), Undone> {
        let managed = ManagedService::of(service);
        let unit = managed.unit;
        let units = self.units(unit)?;
        match how {
            Load::Restart => units.restart(unit).await?,
            Load::Hangup if units.processes(unit).await?.is_empty() => units.start(unit).await?,
            Load::Hangup => units.hang_up(unit).await?,
            Load::Reload => {
                let log = self.path(ERROR_LOG);
                let before = fs::metadata(&log).map_or(0, |it| it.len());
                if !reload(units, unit).await? {
                    let why = refused_since(&log, before);
                    let why = why.unwrap_or_else(|| format!("see {ERROR_LOG}"));
                    return Err(Undone(format!(
                        "{unit} rejected its new configuration and still uses the old one: {why}"
                    )));
                }
            }
            Load::Command => units.reload_or_start(unit).await?,
        }
        if let Some(words) = managed.after {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            // It may not be up yet, and has nothing to forget then.
            let _ = self.run(&words).await;
        }
        crash_point!("site.loaded");
        Ok(())
    }

    fn units(&self, unit: &str) -> Result<&Units, Undone> {
        let units = self.0.units.as_ref();
        units.map_err(|why| Undone(format!("cannot reload {unit}: {why}")))
    }

    /// The name that the kernel has for this host.
    fn hostname(&self) -> String {
        let name = rustix::system::uname();
        name.nodename().to_string_lossy().into_owned()
    }
}

/// What nginx has found wrong first, after so many bytes of its log. Later lines say that it still is.
fn refused_since(log: &Path, bytes: u64) -> Option<String> {
    let mut log = fs::File::open(log).ok()?;
    log.seek(SeekFrom::Start(bytes)).ok()?;
    let mut said = Vec::new();
    log.take(LOG_BYTES_MAX).read_to_end(&mut said).ok()?;
    let said = String::from_utf8_lossy(&said);
    // `2026/12/21 11:05:40 [emerg] 85#85: bind() to 0.0.0.0:53 failed (98: Address already in use)`
    let (_, why) = said.split_once("[emerg] ")?;
    let (_, why) = why.lines().next()?.split_once(": ")?;
    Some(why.to_owned())
}

/// Whether a unit has taken its configuration. That is so when there are processes that were not there before.
async fn reload(units: &Units, unit: &str) -> Result<bool, Undone> {
    let before = units.processes(unit).await?;
    let began = tokio::time::Instant::now();
    units.reload_or_start(unit).await?;
    // The reload command has parsed the configuration, and the master process needs about as long again.
    let extra = 3 * began.elapsed().as_millis() / LOOK_EVERY.as_millis();
    for _ in 0..u128::from(LOOKS_MAX) + extra {
        if !units.processes(unit).await?.is_subset(&before) {
            return Ok(true);
        }
        wait(LOOK_EVERY).await;
    }
    Ok(false)
}

#[expect(
    clippy::disallowed_methods,
    reason = "systemd does not tell when a unit has new processes"
)]
async fn wait(time: Duration) {
    tokio::time::sleep(time).await;
}

/// What is in a plain file; whatever else is there might keep who reads it for ever.
fn plain(path: &Path) -> io::Result<Vec<u8>> {
    match fs::metadata(path)?.is_file() {
        true => fs::read(path),
        false => Err(io::Error::other("not a regular file")),
    }
}

/// Also where it is a link that leads nowhere.
fn is_there(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

fn gone(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A file or a folder as it is; what is neither belongs to nobody, and so is never what it should be.
fn held(path: &Path, owners: &Owners) -> io::Result<Option<FileState>> {
    let about = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        about => about?,
    };
    Ok(Some(FileState {
        content: about.is_file().then(|| fs::read(path)).transpose()?,
        mode: about.mode() & 0o7777,
        owner: match about.is_file() || about.is_dir() {
            true => owners.name(&about),
            false => String::new(),
        },
    }))
}

/// The first address of an interface that is up, runs, and is not the loopback.
fn address() -> Option<Ipv4Addr> {
    let all = getifaddrs().ok()?;
    let running = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING;
    let mut others = all.filter(|it| {
        it.flags.contains(running) && !it.flags.contains(InterfaceFlags::IFF_LOOPBACK)
    });
    others.find_map(|it| Some(it.address?.as_sockaddr_in()?.ip()))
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
        self.done(task).await.map_err(|undone| TaskFailure {
            message: undone.0,
            log_tail: Vec::new(),
        })
    }

    /// Nothing here destroys anything that could not be done again.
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
