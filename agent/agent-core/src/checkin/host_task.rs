//! The tasks that the check-in agent asks its host to perform, and their outputs.

use std::collections::{BTreeMap, BTreeSet};

use protocol::checkin::Service;
use protocol::time::Timestamp;

use super::ca_file::{CaFile, CaFileError};
use super::certificate::certificate_files;
use super::mailboxes::{CollectionPlan, MailboxScan};
use super::nginx::capacity::{FullCounter, UdpDrop};
use super::nginx::includes::IncludedFiles;
use super::nginx::workers::MissingWorkers;
use super::probe::{Probe, ProbeFailure};
use super::task::{DirectorySpec, File, FileReplacement, FileState, Load};
use super::unit::{Suspension, UnitStatus};
use super::volumes::Directory;

const FILE_TASK_MS_MAX: u64 = 10_000;
/// nginx builds a TLS context per service whenever it reads its configuration: for the test, for a
/// reload, and twice for a start.
const CHECK_MS_MAX: u64 = 120_000;
const NGINX_LOAD_MS_MAX: u64 = 2 * CHECK_MS_MAX;
/// systemd allows a service 90 s to start or stop, and a mailbox may have a million files.
const SERVICE_TASK_MS_MAX: u64 = 100_000;

/// A task for the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Inspects the host without changing it.
    Look(InspectRequest),
    /// Creates missing directories and sets their owners and modes.
    MakeFolders(Vec<DirectorySpec>),
    /// Writes files to their staging paths.
    Stage(Vec<File>),
    /// Runs a command, which must succeed.
    Run(Vec<String>),
    /// Backs up these files and moves the staged files into place.
    Replace(Vec<FileReplacement>),
    /// Restores the backups that exist, and removes files that did not exist before.
    PutBack(Vec<FileReplacement>),
    /// Removes the staged and backup copies of these files.
    Clear(Vec<FileReplacement>),
    /// Makes a service load its configuration, or starts it unless it is suspended.
    Load(Service, Load),
    /// Starts a service and enables it at boot, unless it is suspended.
    Enable(Service),
    /// Stops a service and disables it at boot.
    Disable(Service),
    /// Lists the mailboxes and reads the record of those without an account. Changes nothing.
    ReadMailboxes,
    /// Removes expired mailboxes and writes the record of the remaining unclaimed ones (MAIL-4).
    CollectMailboxes(CollectionPlan),
    /// Reads `/proc/self/mountinfo`.
    ReadMounts,
    /// Creates a directory if it is missing, and sets its owner and mode unless it is in use
    /// (VOL-2).
    MakeDirectory(Directory),
    /// Stops dnsmasq, removes the leases that block a reservation, removes these names from the
    /// others, and starts it again.
    ReleaseLeases(BTreeSet<String>),
}

impl Task {
    /// The task's timeout in milliseconds.
    pub(crate) fn ms_max(&self) -> u64 {
        match self {
            Self::MakeFolders(_)
            | Self::Stage(_)
            | Self::Replace(_)
            | Self::PutBack(_)
            | Self::Clear(_)
            | Self::ReadMounts
            | Self::ReadMailboxes
            | Self::MakeDirectory(_) => FILE_TASK_MS_MAX,
            Self::Look(_) | Self::Run(_) => CHECK_MS_MAX,
            Self::Load(Service::Nginx, _) => NGINX_LOAD_MS_MAX,
            Self::Load(..)
            | Self::ReleaseLeases(_)
            | Self::Enable(_)
            | Self::Disable(_)
            | Self::CollectMailboxes(_) => SERVICE_TASK_MS_MAX,
        }
    }
}

/// The host inputs that a service's files depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InspectRequest {
    /// The paths of the files and directories to read.
    pub files: Vec<String>,
    /// The domains whose certificates are needed.
    pub certificates: BTreeSet<String>,
    /// The path of the operator's CA certificates, if they are needed.
    pub ca_file: Option<String>,
    /// Whether to inspect the nginx installation.
    pub nginx: bool,
    /// URLs of authentication servers, which nginx must be able to resolve.
    pub auth_servers: BTreeSet<String>,
    /// Ports that nginx is to open, each with whether it is UDP.
    pub ports: BTreeSet<(u16, bool)>,
    /// The checks to perform. They are independent, and share one deadline.
    pub probes: Vec<Probe>,
    /// The systemd units to query.
    pub units: Vec<&'static str>,
}

/// The result of an [`InspectRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostState {
    /// The existing files, by path.
    pub files: BTreeMap<String, FileState>,
    /// A fingerprint of each domain's certificate, so that a renewal causes a reload.
    pub certificates: BTreeMap<String, String>,
    /// The domains without a usable certificate, each with the reason.
    pub no_certificate: BTreeMap<String, String>,
    /// `None` unless the request names the file.
    pub ca_file: Option<Result<CaFile, CaFileError>>,
    /// Files for which an interrupted run left a staged or backup copy.
    pub left_over: Vec<String>,
    /// Whether nginx is known to be running.
    pub nginx_runs: bool,
    /// The number of workers that still serve connections from before a reload.
    pub nginx_old_workers: usize,
    pub nginx_missing_workers: Option<MissingWorkers>,
    /// The output of `nginx -V`.
    pub nginx_build: String,
    /// The file names in nginx's directory of enabled modules.
    pub nginx_modules: Vec<String>,
    /// The files that the template and the operator's settings include.
    pub nginx_includes: IncludedFiles,
    /// The authentication servers that nginx cannot use, each with the reason.
    pub bad_auth_servers: BTreeMap<String, String>,
    /// The ports that another process uses.
    pub busy_ports: BTreeSet<(u16, bool)>,
    /// The spelling of a domain in its certificate's file name, where it has capitals.
    pub certificate_names: BTreeMap<String, String>,
    /// The result of each probe that the host could perform.
    pub probes: BTreeMap<Probe, Result<(), ProbeFailure>>,
    /// The details of each certificate that the host could parse.
    pub certificate_details: BTreeMap<String, CertificateDetails>,
    /// The domains in `no_certificate` that have neither a certificate file nor a key file.
    pub absent_certificates: BTreeSet<String>,
    /// The status of each unit that the host could query.
    pub units: BTreeMap<&'static str, UnitStatus>,
    pub owner_aliases: OwnerAliases,
    /// The number of workers that nginx starts by default; 0 if it is unknown.
    pub cpus: u64,
    /// The highest limit of open files that a process can get.
    pub open_files_max: Option<u64>,
    /// Where nginx has recently dropped datagrams at its session limit.
    pub udp_drops: BTreeSet<UdpDrop>,
    pub udp_full_counter: Option<FullCounter>,
    /// The size of `net.ipv4.ip_local_port_range`.
    pub local_ports: Option<u64>,
    /// Why newer drops are unknown.
    pub udp_drops_error: Option<String>,
}

/// The users and groups that share their ID with another, each with the name under which the host
/// reports that ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnerAliases {
    pub users: BTreeMap<String, String>,
    pub groups: BTreeMap<String, String>,
}

impl OwnerAliases {
    /// The `user:group` that the host reports for a file of `owner`.
    fn resolve(&self, owner: &str) -> String {
        let (user, group) = owner.split_once(':').unwrap_or((owner, owner));
        let user = self.users.get(user).map_or(user, String::as_str);
        let group = self.groups.get(group).map_or(group, String::as_str);
        format!("{user}:{group}")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateDetails {
    /// Its DNS names in lower case, which may start with `*.`.
    pub names: Vec<String>,
    pub expired_at: Option<Timestamp>,
}

impl HostState {
    /// Whether the file exists with its content, mode and owner.
    pub fn has_file(&self, file: &File) -> bool {
        let actual = self.entry_with(&file.path, file.mode, file.owner);
        actual.is_some_and(|it| it.content.as_deref() == Some(file.content.as_bytes()))
    }

    /// Whether the directory exists with its mode and owner.
    pub(super) fn has_directory(&self, directory: &DirectorySpec) -> bool {
        self.entry_with(&directory.path, directory.mode, directory.owner)
            .is_some()
    }

    fn entry_with(&self, path: &str, mode: u32, owner: &str) -> Option<&FileState> {
        let entry = self.files.get(path)?;
        (entry.mode == mode && entry.owner == self.owner_aliases.resolve(owner)).then_some(entry)
    }

    /// A file's content; empty if there is none.
    pub fn text(&self, path: &str) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(
            self.files
                .get(path)
                .and_then(|it| it.content.as_deref())
                .unwrap_or_default(),
        )
    }

    /// The paths of a domain's certificate and key.
    pub fn certificate_files(&self, domain: &str) -> (String, String) {
        certificate_files(
            self.certificate_names
                .get(domain)
                .map_or(domain, String::as_str),
        )
    }

    /// The path of a domain's certificate.
    pub(super) fn certificate_path(&self, domain: &str) -> String {
        let (certificate, _) = self.certificate_files(domain);
        certificate
    }

    /// Describes a certificate that has expired.
    pub(super) fn expiry(&self, domain: &str) -> Option<String> {
        let at = self.certificate_details.get(domain)?.expired_at?;
        Some(format!(
            "{} expired at {at}, and is served until you renew it",
            self.certificate_path(domain)
        ))
    }

    /// The operator's decision that keeps a unit down.
    pub fn suspension(&self, unit: &'static str) -> Option<Suspension> {
        self.units.get(unit)?.suspension(unit)
    }

    pub(super) fn has_ipv6(&self) -> bool {
        !matches!(self.probes.get(&Probe::Ipv6), Some(Err(_)))
    }

    pub(super) fn probe_result(&self, probe: &Probe) -> Option<Result<(), ProbeFailure>> {
        self.probes.get(probe).cloned()
    }
}

/// The output of a successful task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskOutput {
    Plain,
    Seen(Box<HostState>),
    /// The content of `/proc/self/mountinfo`.
    Mounts(String),
    Mailboxes(MailboxScan),
    /// The task left its unit down.
    Suspended(Suspension),
    /// nginx has loaded its configuration, but could not start all workers.
    MissingWorkers(MissingWorkers),
}
