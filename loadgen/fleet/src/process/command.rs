//! The user's description of an agent build: its command, binaries and release key.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use mock_portal::keys::AnyKeyError;
use portal_core::Settings;
use protocol::id::AgentVersion;
use protocol::sign::SigningKey;
use results::population::Protocol;

use super::placeholders::{PlaceholderError, expand, is_plain};
use crate::plan::NotStarted;

pub(super) const PBX: &[&str] = &[
    "url",
    "token",
    "cluster",
    "node",
    "metadata_url",
    "release_key",
    "ca_file",
    "dir",
    "config",
    "binary",
    "tempo",
];
pub(super) const CHECK_IN: &[&str] = &[
    "url", "site_id", "api_key", "node", "ca_file", "dir", "binary", "tempo",
];
const BINARY_BYTES_MAX: u64 = 256 << 20;
const KEY_BYTES_MAX: u64 = 4096;

/// An option of a build, or the file that it names, is unusable.
#[derive(Debug, thiserror::Error)]
enum BuildError {
    #[error(transparent)]
    Command(#[from] PlaceholderError),
    #[error("{option} {}: {source}", path.display())]
    Unreadable {
        option: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{option} {}: expected a regular file of at most {bytes_max} bytes", path.display())]
    UnsuitableFile {
        option: &'static str,
        path: PathBuf,
        bytes_max: u64,
    },
    #[error("--signing-key {}: {source}", path.display())]
    InvalidKey { path: PathBuf, source: AnyKeyError },
    #[error("--update: version {version} is given twice")]
    DuplicateUpdate { version: AgentVersion },
}

/// The options of the same names.
#[derive(Debug, Clone, Default)]
pub struct BuildOptions {
    /// `None` if the user starts the agent.
    pub command: Option<String>,
    pub builds: Option<PathBuf>,
    pub install: Option<PathBuf>,
    pub updates: Vec<(AgentVersion, PathBuf)>,
    pub signing_key: Option<PathBuf>,
    pub keep: Option<PathBuf>,
}

/// Validated options, with the content of their files.
pub struct Build {
    pub command: Option<String>,
    pub(super) binary: Option<Vec<u8>>,
    /// The copy of `binary` that agents share if they are offered no update.
    pub(super) shared_binary: OnceLock<PathBuf>,
    pub updates: BTreeMap<AgentVersion, Arc<[u8]>>,
    signing_key: Option<SigningKey>,
    pub keep: Option<PathBuf>,
}

impl BuildOptions {
    /// Fills in the missing options from a directory that `cargo xtask test-agents` has written.
    fn resolve(mut self) -> Result<Self, NotStarted> {
        let Some(directory) = self.builds.take() else {
            return Ok(self);
        };
        let unusable = |error| {
            NotStarted::Usage(vec![format!(
                "--builds {}: {error}; expected the directory that `cargo xtask test-agents` writes",
                directory.display()
            )])
        };
        let first = directory.join("pbx-agent");
        let key = directory.join("release.key");
        first.metadata().and(key.metadata()).map_err(unusable)?;
        for file in fs::read_dir(&directory).map_err(unusable)? {
            let file = file.map_err(unusable)?;
            if let Some(version) = file
                .file_name()
                .to_string_lossy()
                .strip_prefix("pbx-agent-")
                && let Ok(version) = AgentVersion::new(version)
                && self.updates.iter().all(|(given, _)| *given != version)
            {
                self.updates.push((version, file.path()));
            }
        }
        self.command
            .get_or_insert_with(|| "{binary} --root {dir} run".to_owned());
        self.install.get_or_insert(first);
        self.signing_key.get_or_insert(key);
        Ok(self)
    }
    pub fn load(self, protocol: Protocol) -> Result<Build, NotStarted> {
        self.resolve()?
            .read_files(protocol)
            .map_err(|error| NotStarted::Usage(vec![error.to_string()]))
    }

    fn read_files(self, protocol: Protocol) -> Result<Build, BuildError> {
        if let Some(command) = &self.command {
            agent_drive::secrets::add_command(command);
            expand(command, setting_names(protocol), |name| match name {
                "binary" if self.install.is_none() => Err(PlaceholderError::NoBinary),
                _ => Ok(String::new()),
            })?;
        }
        let read_key = |path: PathBuf| {
            let text = read("--signing-key", &path, KEY_BYTES_MAX)?;
            mock_portal::keys::read_any(&text)
                .map_err(|source| BuildError::InvalidKey { path, source })
        };
        let mut updates = BTreeMap::new();
        for (version, path) in self.updates {
            let binary = read("--update", &path, BINARY_BYTES_MAX)?;
            if updates.insert(version.clone(), binary.into()).is_some() {
                return Err(BuildError::DuplicateUpdate { version });
            }
        }
        Ok(Build {
            command: self.command,
            binary: self
                .install
                .map(|path| read("--install", &path, BINARY_BYTES_MAX))
                .transpose()?,
            shared_binary: OnceLock::new(),
            updates,
            signing_key: self.signing_key.map(read_key).transpose()?,
            keep: self.keep,
        })
    }
}

impl Build {
    /// Whether each agent has a copy of its binary, which an update replaces.
    pub fn is_installed(&self) -> bool {
        self.binary.is_some()
    }

    pub fn has_signing_key(&self) -> bool {
        self.signing_key.is_some()
    }

    /// Makes a portal sign its releases with the key that the build trusts.
    pub fn sign_releases(&self, settings: &mut Settings) {
        if let Some(key) = &self.signing_key {
            settings.release_key = SigningKey::from_seed(*key.seed());
        }
    }
}

fn read(option: &'static str, path: &Path, bytes_max: u64) -> Result<Vec<u8>, BuildError> {
    let unreadable = |source| BuildError::Unreadable {
        option,
        path: path.to_owned(),
        source,
    };
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() || metadata.len() > bytes_max {
        return Err(BuildError::UnsuitableFile {
            option,
            path: path.to_owned(),
            bytes_max,
        });
    }
    fs::read(path).map_err(unreadable)
}

pub(super) fn setting_names(protocol: Protocol) -> &'static [&'static str] {
    match protocol {
        Protocol::Pbx => PBX,
        Protocol::CheckIn => CHECK_IN,
    }
}

/// The environment variable of a setting.
pub(super) fn variable(setting: &str) -> String {
    format!("LAB_{}", setting.to_uppercase())
}

/// Quotes an argument for the shell, if necessary.
pub fn quoted(argument: &str) -> String {
    if is_plain(argument) {
        argument.to_owned()
    } else {
        let quoted = shlex::Quoter::new().allow_nul(true).quote(argument);
        quoted.expect("only a NUL is rejected").into_owned()
    }
}
