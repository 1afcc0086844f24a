//! The tasks that the check-in agent asks its host to perform. Each can be repeated safely after an
//! interruption at any point.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use protocol::checkin::Service;
use serde::{Deserialize, Serialize};

use super::certificate::certificate_files;
use super::mailboxes::{CollectionPlan, MailboxScan};
use super::volumes::Directory;

pub use crate::deprecated::in_checkin_task::*;

/// The owner string that stands for the agent's own user and group, regardless of their real names.
pub const AGENT: &str = "root:root";

/// The path at which a file is staged before it replaces `path`.
pub fn staged(path: &str) -> String {
    format!("{path}.opensource-agent.staged")
}

/// The path at which a replaced file is backed up until its replacement has been loaded.
pub fn backup_path(path: &str) -> String {
    format!("{path}.opensource-agent.before")
}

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
    /// Makes a service load its configuration, or starts it.
    Load(Service, Load),
    /// Starts a service and enables it at boot.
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
}

impl Task {
    /// The task's timeout in milliseconds.
    pub fn ms_max(&self) -> u64 {
        match self {
            Self::MakeFolders(_)
            | Self::Stage(_)
            | Self::Replace(_)
            | Self::PutBack(_)
            | Self::Clear(_)
            | Self::ReadMounts
            | Self::ReadMailboxes
            | Self::MakeDirectory(_) => 10_000,
            // nginx builds a TLS context per service whenever it reads its configuration: once for a test, twice for a reload.
            Self::Look(_) | Self::Run(_) => 120_000,
            Self::Load(Service::Nginx, _) => 240_000,
            // systemd allows a service 90 s to start or stop, and a mailbox may have a million
            // files.
            Self::Load(..) | Self::Enable(_) | Self::Disable(_) | Self::CollectMailboxes(_) => {
                100_000
            }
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
    /// Whether to inspect the nginx installation.
    pub nginx: bool,
    /// URLs of authentication servers, which nginx must be able to resolve.
    pub auth_servers: BTreeSet<String>,
    /// Ports that nginx is to open, each with whether it is UDP.
    pub ports: BTreeSet<(u16, bool)>,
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
    /// Files for which an interrupted run left a staged or backup copy.
    pub left_over: Vec<String>,
    /// Whether nginx is known to be running.
    pub nginx_runs: bool,
    /// The output of `nginx -V`.
    pub nginx_build: String,
    /// The file names in nginx's directory of enabled modules.
    pub nginx_modules: Vec<String>,
    /// The directives that the operator's `conf.d` sets for the whole `http` block.
    pub nginx_tuning: BTreeSet<String>,
    /// The authentication servers that nginx cannot use, each with the reason.
    pub bad_auth_servers: BTreeMap<String, String>,
    /// The ports that another process uses.
    pub busy_ports: BTreeSet<(u16, bool)>,
    /// The spelling of a domain in its certificate's file name, where it has capitals.
    pub certificate_names: BTreeMap<String, String>,
}

impl HostState {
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
}

/// The current state of a file or directory.
#[derive(Clone, PartialEq, Eq)]
pub struct FileState {
    /// The content; `None` unless it is a regular file.
    pub content: Option<Vec<u8>>,
    /// Permission bits.
    pub mode: u32,
    /// `user:group`, as for `chown`.
    pub owner: String,
}

impl fmt::Debug for FileState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let length = self.content.as_ref().map(Vec::len);
        write!(f, "Held({length:?} bytes, {:o} {})", self.mode, self.owner)
    }
}

/// The desired state of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectorySpec {
    pub path: String,
    /// Permission bits.
    pub mode: u32,
    /// `user:group`, as for `chown`.
    pub owner: &'static str,
}

impl DirectorySpec {
    /// A world-readable directory owned by the agent.
    pub fn world_readable(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            mode: 0o755,
            owner: AGENT,
        }
    }

    /// The state of the directory once it has been created.
    pub fn expected_state(&self) -> FileState {
        FileState {
            content: None,
            mode: self.mode,
            owner: self.owner.to_owned(),
        }
    }

    /// Whether the actual state matches.
    pub fn matches(&self, actual: Option<&FileState>) -> bool {
        actual.is_some_and(|actual| (&*actual.owner, actual.mode) == (self.owner, self.mode))
    }
}

/// The desired state of a file.
#[derive(Clone, PartialEq, Eq)]
pub struct File {
    pub path: String,
    /// Permission bits.
    pub mode: u32,
    /// `user:group`, as for `chown`.
    pub owner: &'static str,
    pub content: String,
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({}, {} bytes)", self.path, self.content.len())
    }
}

impl File {
    /// A world-readable file owned by the agent.
    pub fn world_readable(path: impl Into<String>, content: String) -> Self {
        Self {
            path: path.into(),
            mode: 0o644,
            owner: AGENT,
            content,
        }
    }

    /// The state of the file once it has been written.
    pub fn expected_state(&self) -> FileState {
        FileState {
            content: Some(self.content.clone().into_bytes()),
            mode: self.mode,
            owner: self.owner.to_owned(),
        }
    }

    /// Whether the actual state matches.
    pub fn matches(&self, actual: Option<&FileState>) -> bool {
        actual.is_some_and(|actual| {
            (&*actual.owner, actual.mode) == (self.owner, self.mode)
                && actual.content.as_deref() == Some(self.content.as_bytes())
        })
    }

    /// Whether the file is not world-readable, in which case its content must not be printed.
    pub fn is_secret(&self) -> bool {
        self.mode & 0o004 == 0
    }
}

/// A file that is being replaced, with the information needed to roll it back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReplacement {
    pub path: String,
    /// Whether the file existed before.
    pub was_there: bool,
}

/// How a service loads its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Load {
    /// Reloads and waits for new worker processes, because an nginx that cannot use its new
    /// configuration keeps the old one and reports that only in its log. Starts the service if it
    /// is not running.
    Reload,
    /// Reloads with the service's own command, which reports failure. Starts the service if it is
    /// not running.
    Command,
    /// Restarts the service.
    Restart,
    /// Sends SIGHUP so that the service rereads its lists. Starts the service if it is not running.
    Hangup,
}

/// The output of a successful task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskOutput {
    Plain,
    Seen(Box<HostState>),
    /// The content of `/proc/self/mountinfo`.
    Mounts(String),
    Mailboxes(MailboxScan),
}
