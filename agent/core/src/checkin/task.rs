//! What a run asks of its host. Each task can be done again after it was cut off anywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use protocol::checkin::Service;
use serde::{Deserialize, Serialize};

use super::mailboxes::{Collect, Found};
use super::volumes::Directory;

/// The agent's own user and group, whatever they are called.
pub const AGENT: &str = "root:root";

/// Where a file lies until it replaces another one.
pub fn staged(path: &str) -> String {
    format!("{path}.opensource-agent.staged")
}

/// Where a file lies that was replaced, until what replaced it is in force.
pub fn kept(path: &str) -> String {
    format!("{path}.opensource-agent.before")
}

/// Something for the host to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    /// Says what there is; changes nothing.
    Look(Look),
    /// Makes folders, unless they are there, and gives them their owners and modes.
    MakeFolders(Vec<Folder>),
    /// Writes files beside those that they are to replace.
    Stage(Vec<File>),
    /// Runs a program, which must succeed.
    Run(Vec<String>),
    /// Keeps what lies at these places, and puts the staged files there.
    Replace(Vec<Place>),
    /// Puts back what was kept of these places, as far as anything was; what was not there before goes.
    PutBack(Vec<Place>),
    /// Removes what was staged for these places, and what was kept of them.
    Clear(Vec<Place>),
    /// Has a service take its configuration, or starts it.
    Load(Service, Load),
    /// Starts a service, and has it started at each boot.
    Enable(Service),
    /// Stops a service, and has it started no more.
    Disable(Service),
    /// Says which mailboxes there are, and what is known of those that nobody has an account for; changes nothing.
    ReadMailboxes,
    /// Removes mailboxes, and notes which others wait for it (MAIL-4).
    CollectMailboxes(Collect),
    /// Says what is mounted where: the text of `/proc/self/mountinfo`.
    ReadMounts,
    /// Makes a directory, unless it is there, and gives it its owner and mode, unless it is in use (VOL-2).
    MakeDirectory(Directory),
}

impl Task {
    /// How long it may take, in milliseconds.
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
            // systemd gives a service 90 s to start, and as long to end; a mailbox may have a million files.
            Self::Load(..) | Self::Enable(_) | Self::Disable(_) | Self::CollectMailboxes(_) => {
                100_000
            }
        }
    }
}

/// What a service's files depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Look {
    /// Files and folders as they are.
    pub files: Vec<String>,
    /// Domains whose certificates are wanted.
    pub certificates: BTreeSet<String>,
    /// Whether it matters which nginx there is.
    pub nginx: bool,
    /// URLs of authentication servers, which nginx must be able to resolve.
    pub auth_servers: BTreeSet<String>,
    /// Ports that nginx is to open, each with whether it is UDP.
    pub ports: BTreeSet<(u16, bool)>,
}

/// What came of a [`Look`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    /// The files that are there, by their places.
    pub files: BTreeMap<String, Held>,
    /// What tells a domain's certificate from the one before it, so that a renewed one is loaded.
    pub certificates: BTreeMap<String, String>,
    /// Why a domain's certificate is of no use.
    pub no_certificate: BTreeMap<String, String>,
    /// Files beside which a run that was cut off has left something.
    pub left_over: Vec<String>,
    /// Whether nginx runs, as far as anybody knows.
    pub nginx_runs: bool,
    /// What `nginx -V` says.
    pub nginx_build: String,
    /// The names in nginx's folder of enabled modules.
    pub nginx_modules: Vec<String>,
    /// The directives that the operator's `conf.d` sets for the whole `http` block.
    pub nginx_tuning: BTreeSet<String>,
    /// The authentication servers that nginx cannot use, each with the reason.
    pub bad_auth_servers: BTreeMap<String, String>,
    /// The ports that another program has.
    pub busy_ports: BTreeSet<(u16, bool)>,
    /// The spelling of a domain in its certificate's file name, where it has capitals.
    pub certificate_names: BTreeMap<String, String>,
}

impl Seen {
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
        super::nginx::certificate_files(
            self.certificate_names
                .get(domain)
                .map_or(domain, String::as_str),
        )
    }
}

/// A file or a folder that is there.
#[derive(Clone, PartialEq, Eq)]
pub struct Held {
    /// What is in it; nothing of what is no plain file.
    pub content: Option<Vec<u8>>,
    /// Its permission bits.
    pub mode: u32,
    /// Whose it is: names of a user and a group, as `chown` has them.
    pub owner: String,
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let length = self.content.as_ref().map(Vec::len);
        write!(f, "Held({length:?} bytes, {:o} {})", self.mode, self.owner)
    }
}

/// A folder as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder {
    /// Where it is.
    pub path: String,
    /// Its permission bits.
    pub mode: u32,
    /// Whose it is: names of a user and a group, as `chown` has them.
    pub owner: &'static str,
}

impl Folder {
    /// One that everybody may look into, and the agent has made.
    pub fn open(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            mode: 0o755,
            owner: AGENT,
        }
    }

    /// How it is once it is there.
    pub fn held(&self) -> Held {
        Held {
            content: None,
            mode: self.mode,
            owner: self.owner.to_owned(),
        }
    }

    /// Whether this is what is there.
    pub fn is(&self, held: Option<&Held>) -> bool {
        held.is_some_and(|held| (&*held.owner, held.mode) == (self.owner, self.mode))
    }
}

/// A file as it should be.
#[derive(Clone, PartialEq, Eq)]
pub struct File {
    /// Where it lies.
    pub path: String,
    /// Its permission bits.
    pub mode: u32,
    /// Whose it is: names of a user and a group, as `chown` has them.
    pub owner: &'static str,
    /// What stands in it.
    pub content: String,
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({}, {} bytes)", self.path, self.content.len())
    }
}

impl File {
    /// One that everybody may read, and the agent has written.
    pub fn open(path: impl Into<String>, content: String) -> Self {
        Self {
            path: path.into(),
            mode: 0o644,
            owner: AGENT,
            content,
        }
    }

    /// How it is once it is there.
    pub fn held(&self) -> Held {
        Held {
            content: Some(self.content.clone().into_bytes()),
            mode: self.mode,
            owner: self.owner.to_owned(),
        }
    }

    /// Whether this is what is there.
    pub fn is(&self, held: Option<&Held>) -> bool {
        held.is_some_and(|held| {
            (&*held.owner, held.mode) == (self.owner, self.mode)
                && held.content.as_deref() == Some(self.content.as_bytes())
        })
    }

    /// Whether only some may read it: what stands in it is not shown either.
    pub fn is_secret(&self) -> bool {
        self.mode & 0o004 == 0
    }
}

/// Where a file is replaced, and what has to be there if that is taken back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The file.
    pub path: String,
    /// Whether there was one before.
    pub was_there: bool,
}

/// How a service takes its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Load {
    /// It reloads, and has done so when it shows new processes: an nginx that cannot use its new configuration keeps the old one
    /// and says so to nobody but its log. One that does not run is started.
    Reload,
    /// It reloads by a command of its own that tells how it went. One that does not run is started.
    Command,
    /// It is started anew.
    Restart,
    /// It reads its lists again (SIGHUP); one that does not run is started.
    Hangup,
}

/// What a task came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    /// It is done.
    Plain,
    /// What there is.
    Seen(Box<Seen>),
    /// What is mounted where.
    Mounts(String),
    /// Which mailboxes there are.
    Mailboxes(Found),
}
