//! The node's directory. Only a directory with a [`NodeRecord`] is ever changed, and no state of an
//! agent is deleted.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use agent_drive::files::{Durability, replace};
use anyhow::{Context as _, anyhow};
use mock_portal::node_services::layout::{
    AGENT_CONFIG, DATASTORE, EXACT_NAMES, K3S_FILES, KUBECONFIG, config_line, kubeconfig,
};
use mock_portal::node_services::{Folder, METADATA_PATH};
use protocol::id::{NodeName, ServerId};
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde::{Deserialize, Serialize};

use super::portal::{Connection, TrialBuild};
use crate::program::{Failure, usage};

const RECORD: &str = "mock-portal-node.json";
/// The agent locks this directory while it runs.
const AGENT_STATE: &str = "var/lib/pbx-agent";
const CA: &str = "etc/pbx-agent/portal-ca.pem";
/// `cargo xtask trial-agent` compiles the contents of these two files into [`TRIAL_AGENT`]. No
/// agent reads them.
const RELEASE_KEYS: &str = "release-keys";
const AGENT_VERSION: &str = "agent-version";
pub(super) const TRIAL_AGENT: &str = "pbx-agent";
const BOOT_ENTRY: &str = "stand-in.efi";
/// The EFI variable in which systemd-boot names the booted entry.
const SELECTED_ENTRY: &str =
    "sys/firmware/efi/efivars/LoaderEntrySelected-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
/// What belongs to one enrollment. The agent's state is last, so that an interrupted move is
/// repeated.
const ENROLLMENT_FILES: [&str; 5] = ["etc", "run", "bucket", DATASTORE, "var"];
/// Leaves room for a number within the limits of node names and cluster IDs.
const BASE_NAME_BYTES_MAX: usize = 40;

/// What `mock-portal node` stores about a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NodeRecord {
    /// The name of the node, and of its cluster.
    pub name: NodeName,
    /// Random, so that it identifies the node at any portal.
    pub server_id: ServerId,
    /// The port of the stand-ins on 127.0.0.1.
    pub port: u16,
}

impl NodeRecord {
    pub(super) fn stand_ins_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The place of the node's snapshots in the stand-in bucket.
    pub(super) fn folder(&self) -> Folder {
        Folder {
            bucket: "snapshots".to_owned(),
            prefix: self.name.to_string(),
            key_id: "stand-in-access-key".to_owned(),
        }
    }
}

/// While this exists, no agent that has run in the directory can start again.
pub(super) struct AgentLock {
    _state: Option<File>,
}

/// A node's directory, locked against a second `mock-portal node`.
pub(super) struct Directory {
    /// Absolute, and without symbolic links.
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Rejects anything but a missing directory, an empty one and a node's.
    pub(super) fn check(path: &Path) -> Result<(), Failure> {
        let shown = path.display();
        let absolute = fs::canonicalize(path)
            .or_else(|_| std::path::absolute(path))
            .map_err(|error| usage(format!("`{shown}` is not a directory's path: {error}")))?;
        if absolute
            .to_str()
            .is_none_or(|text| text.contains(char::is_control))
        {
            return Err(usage(format!(
                "{shown}: the path has characters that cannot be printed in a command; choose another directory"
            )));
        }
        let is_empty = match fs::read_dir(path) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            Err(error) => {
                return Err(usage(format!(
                    "{shown}: {error}; name a new or empty directory"
                )));
            }
        };
        // With `--root /`, the agent would manage this machine.
        let is_node = absolute.parent().is_some() && path.join(RECORD).is_file();
        if is_empty || is_node {
            Ok(())
        } else {
            Err(usage(format!(
                "{shown} has other files, and was not prepared by `mock-portal node`; name a new or empty directory"
            )))
        }
    }

    /// Creates the directory if it is missing.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let shown = path.display();
        let lock = create_directory(path)
            .and_then(|()| File::open(path))
            .with_context(|| format!("cannot create {shown}"))?;
        if !try_lock(&lock).with_context(|| format!("cannot lock {shown}"))? {
            return Err(anyhow!(
                "another `mock-portal node` already serves {shown}; use that one, or name another directory for a second node"
            )
            .into());
        }
        // A path such as `new/..` shows its content only now.
        Self::check(path)?;
        Ok(Self {
            path: fs::canonicalize(path).with_context(|| shown.to_string())?,
            _lock: lock,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory's name, as far as a node and a cluster can have it.
    pub(super) fn base_name(&self) -> NodeName {
        base_name(&self.path.file_name().unwrap_or_default().to_string_lossy())
    }

    /// `None` in a new directory.
    pub(super) fn read_record(&self) -> anyhow::Result<Option<NodeRecord>> {
        let file = self.path.join(RECORD);
        let record = match fs::read(&file) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::from),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => Err(error),
        };
        record.map(Some).map_err(|error| {
            anyhow!(
                "cannot read {}: {error}; name a new directory",
                file.display()
            )
        })
    }

    pub(super) fn create_record(&self, port: u16) -> anyhow::Result<NodeRecord> {
        let random = SysRng
            .try_next_u32()
            .context("the system's random source failed")?;
        let record = NodeRecord {
            name: self.base_name(),
            server_id: ServerId(u64::from(random) + 1),
            port,
        };
        self.write_record(&record)?;
        Ok(record)
    }

    pub(super) fn write_record(&self, record: &NodeRecord) -> anyhow::Result<()> {
        self.write(RECORD, 0o600, &serde_json::to_string(record)?)
    }

    pub(super) fn has_agent_state(&self) -> bool {
        self.path.join(AGENT_STATE).exists()
    }

    /// `None` while an agent runs in the directory.
    pub(super) fn lock_agent(&self) -> anyhow::Result<Option<AgentLock>> {
        let path = self.path.join(AGENT_STATE);
        let lock = match File::open(&path) {
            Ok(state) => try_lock(&state).map(|is_ours| {
                is_ours.then_some(AgentLock {
                    _state: Some(state),
                })
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Ok(Some(AgentLock { _state: None }))
            }
            Err(error) => Err(error),
        };
        lock.with_context(|| format!("cannot check whether an agent uses {}", path.display()))
    }

    /// Moves the files of an earlier enrollment into a new subdirectory, and returns that. `None`
    /// if no agent has run here.
    pub(super) fn set_aside(&self) -> anyhow::Result<Option<PathBuf>> {
        if !self.path.join("var").exists() {
            return Ok(None);
        }
        let destination = (1_u64..)
            .map(|number| self.path.join(format!("earlier-{number}")))
            .find(|destination| !destination.exists())
            .context("no name is free")?;
        let move_files = || -> io::Result<()> {
            create_directory(&destination)?;
            for name in ENROLLMENT_FILES {
                agent_drive::files::set_aside(&self.path.join(name), &destination.join(name))?;
            }
            Ok(())
        };
        move_files().with_context(|| {
            format!("cannot move the node's files to {}", destination.display())
        })?;
        Ok(Some(destination))
    }

    pub(super) fn write_stand_in_files(&self, record: &NodeRecord) -> anyhow::Result<()> {
        for file in K3S_FILES {
            self.write(file.path, file.mode, file.content)?;
        }
        // Earlier versions wrote this file.
        self.remove(EXACT_NAMES)?;
        self.write("etc/hostname", 0o644, &format!("{}\n", record.name))?;
        self.write(KUBECONFIG, 0o600, &kubeconfig(&record.stand_ins_url()))?;

        let image = format!("efi/EFI/Linux/{BOOT_ENTRY}");
        self.write(&image, 0o644, "A stand-in for a boot image.\n")?;
        // Four bytes of attributes precede the value, which is in UTF-16LE.
        let value: String = BOOT_ENTRY.chars().flat_map(|it| [it, '\0']).collect();
        self.write(SELECTED_ENTRY, 0o644, &format!("\x06\0\0\0{value}\0\0"))
    }

    /// Also deletes a trial build for other keys, which would reject every document.
    pub(super) fn write_trial_settings(&self, build: &TrialBuild) -> anyhow::Result<()> {
        let stored = fs::read_to_string(self.path.join(RELEASE_KEYS));
        if stored.is_ok_and(|it| it != build.release_keys) {
            self.remove(TRIAL_AGENT)?;
        }
        self.write(AGENT_VERSION, 0o644, &build.agent_version)?;
        self.write(RELEASE_KEYS, 0o644, &build.release_keys)
    }

    pub(super) fn write_config(
        &self,
        record: &NodeRecord,
        connection: &Connection,
        token: &str,
    ) -> anyhow::Result<()> {
        let metadata_url = format!("{}{METADATA_PATH}", record.stand_ins_url());
        let lines = [
            config_line("cluster_id", record.name.as_str()),
            config_line("node_name", record.name.as_str()),
            config_line("enrollment_token", token),
            config_line("metadata_url", &metadata_url),
        ];
        self.write_config_with(&lines.concat(), connection)
    }

    /// Changes only the portal's address and CA in the agent's configuration.
    pub(super) fn update_connection(&self, connection: &Connection) -> anyhow::Result<()> {
        let file = self.path.join(AGENT_CONFIG);
        let text = fs::read_to_string(&file).map_err(|error| {
            anyhow!(
                "cannot read {}: {error}; name a new directory",
                file.display()
            )
        })?;
        let others: String = text
            .split_inclusive('\n')
            .filter(|line| !line.starts_with("portal:") && !line.starts_with("ca_file:"))
            .collect();
        self.write_config_with(&others, connection)
    }

    fn write_config_with(&self, other_lines: &str, connection: &Connection) -> anyhow::Result<()> {
        let mut text = config_line("portal", &connection.agents_url);
        if let Some(pem) = &connection.ca_pem {
            self.write(CA, 0o600, pem)?;
            text += &config_line("ca_file", &format!("/{CA}"));
        }
        self.write(AGENT_CONFIG, 0o600, &(text + other_lines))
    }

    fn remove(&self, name: &str) -> anyhow::Result<()> {
        let file = self.path.join(name);
        match fs::remove_file(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot delete {}", file.display())),
        }
    }

    fn write(&self, name: &str, mode: u32, content: &str) -> anyhow::Result<()> {
        let file = self.path.join(name);
        file.parent()
            .map_or(Ok(()), create_directory)
            .and_then(|()| replace(&file, mode, content.as_bytes(), Durability::PowerLoss))
            .with_context(|| format!("cannot write {}", file.display()))
    }
}

/// A node has tokens and keys, so its directories are private.
fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Whether the lock was free.
fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn base_name(directory_name: &str) -> NodeName {
    let words: Vec<&str> = directory_name
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    let mut name = words.join("-").to_ascii_lowercase();
    name.truncate(BASE_NAME_BYTES_MAX);
    name.trim_end_matches('-')
        .parse()
        .or_else(|_| "node".parse())
        .expect("`node` is a valid name")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_directory_name_gives_a_valid_node_name() {
        let long = format!("{} b", "a".repeat(39));
        let rows = [
            ("node1", "node1"),
            ("My Node's.dir", "my-node-s-dir"),
            ("-x-", "x"),
            ("ü", "node"),
            (long.as_str(), &long[..39]),
        ];
        for (directory, name) in rows {
            assert_eq!(base_name(directory).as_str(), name);
        }
    }
}
