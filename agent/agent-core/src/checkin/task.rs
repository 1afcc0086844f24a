//! The tasks that the check-in agent asks its host to perform. Each can be repeated safely after an
//! interruption at any point.

use std::fmt;

use protocol::hash::Sha256Hex;
use serde::{Deserialize, Serialize};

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
        write!(
            f,
            "FileState({length:?} bytes, {:o} {})",
            self.mode, self.owner
        )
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReplacement {
    pub path: String,
    /// Whether the file existed before.
    pub was_there: bool,
    /// The hashes of the agent's previous and new content. The host saves a copy of any other
    /// content that it overwrites. Rollback records of releases up to 0.8.0 lack them.
    #[serde(default)]
    pub old_hash: Option<Sha256Hex>,
    #[serde(default)]
    pub new_hash: Option<Sha256Hex>,
}

/// How a service loads its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Load {
    /// Sends SIGHUP and waits for new worker processes, because an nginx that cannot use its new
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
