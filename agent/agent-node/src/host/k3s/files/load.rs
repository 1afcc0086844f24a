//! Computes the settings that k3s would load at its next start, and where its data is then. The
//! rules are those of `pkg/configfilearg`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::settings::{Settings, Source, UnreadableFile, entries_of};
use super::unit::UnitSettings;
use super::{CONFIG, DROP_INS, K3sFileError, K3sFiles, SNAPSHOTS, read_document, read_settings};
use crate::host::support::{if_exists, lock};
use crate::host::systemd::{Launch, UnitError, Units};

pub(in crate::host::k3s) const DATA_DIR: &str = "data-dir";
const DEFAULT_DATA_DIR: &str = "/var/lib/rancher/k3s";
/// `ProtectHome` and `PrivateTmp` hide these from the agent. k3s expands the last three to `/root`.
const HIDDEN: [&str; 8] = [
    "/home",
    "/root",
    "/run/user",
    "/tmp",
    "/var/tmp",
    "~",
    "$HOME",
    "${HOME}",
];

impl K3sFiles {
    /// Reads k3s's unit again, for [`Self::effective`].
    pub(in crate::host) async fn read_unit(&self, units: &Units) -> Result<(), UnitError> {
        self.set_unit(&units.launch(super::UNIT).await?);
        Ok(())
    }

    pub(in crate::host) fn set_unit(&self, launch: &Launch) {
        *lock(&self.unit) = UnitSettings::read(&self.root, launch);
    }

    pub(in crate::host) fn unit(&self) -> UnitSettings {
        lock(&self.unit).clone()
    }

    /// The settings of `config.yaml` and its drop-ins, without the unit.
    pub(in crate::host) fn merged(&self) -> Settings {
        load(&self.root.path(CONFIG))
    }

    /// The settings that k3s would start with.
    pub(in crate::host) fn effective(&self) -> Settings {
        let other = self.other_config_file();
        let main = other.as_ref().map_or(CONFIG, |(path, _)| path);
        self.unit().apply_to(load(&self.root.path(main)))
    }

    /// The file that the unit makes k3s read instead of the one that the agent writes.
    pub(in crate::host) fn other_config_file(&self) -> Option<(String, Source)> {
        let named = self.unit().config_file();
        named.filter(|(path, _)| Path::new(path) != Path::new(CONFIG))
    }

    /// Fails if a file has settings that the agent does not know.
    pub(in crate::host::k3s) fn check_readable(&self) -> Result<(), K3sFileError> {
        let unreadable = self.effective().unreadable.into_iter().next();
        unreadable.map_or(Ok(()), |file| Err(K3sFileError::Unreadable(file)))
    }

    /// Fails if k3s would reject one of its files. It can read those that the agent cannot see.
    pub(in crate::host::k3s) fn check_syntax(&self) -> Result<(), K3sFileError> {
        let mut errors = self
            .files()
            .into_iter()
            .filter_map(|it| read_document(&it).err());
        let invalid = errors.find(|error| matches!(error, K3sFileError::Syntax { .. }));
        invalid.map_or(Ok(()), Err)
    }

    /// The settings in one of the agent's drop-ins. `None` if it does not exist.
    pub(in crate::host::k3s) fn drop_in(&self, name: &str) -> Option<Settings> {
        let path = self.root.path(DROP_INS).join(name);
        let document = read_document(&path).ok()??;
        let mut settings = Settings::default();
        settings.add_file(&path, entries_of(&document));
        Some(settings)
    }

    /// The main file and its drop-ins, in k3s's order.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let main = self.root.path(CONFIG);
        let drop_ins = list_drop_ins(&main).unwrap_or_default();
        [main].into_iter().chain(drop_ins).collect()
    }

    /// The last file that sets a key.
    pub(in crate::host::k3s) fn source_of(&self, key: &str) -> Option<PathBuf> {
        self.files()
            .into_iter()
            .rfind(|file| read_settings(file).contains_key(key))
    }

    /// The `data-dir`, unless it is the default one.
    pub(in crate::host) fn custom_data_directory(&self) -> Option<PathBuf> {
        let directory = self.effective().text(DATA_DIR).map(PathBuf::from);
        directory.filter(|directory| directory != Path::new(DEFAULT_DATA_DIR))
    }

    /// Fails if the agent cannot tell whether k3s has data, or give it manifests.
    pub(in crate::host::k3s) fn check_data_directory(&self) -> Result<(), K3sFileError> {
        let hidden = self.custom_data_directory().filter(|directory| {
            HIDDEN.iter().any(|it| directory.starts_with(it)) && !self.root.path(directory).is_dir()
        });
        hidden.map_or(Ok(()), |it| Err(K3sFileError::HiddenData(it)))
    }

    /// Where k3s keeps the file that is at `default` without a `data-dir`.
    pub(in crate::host) fn data_path(&self, default: impl AsRef<Path>) -> PathBuf {
        let default = default.as_ref();
        let relative = default.strip_prefix(DEFAULT_DATA_DIR);
        match (self.custom_data_directory(), relative) {
            (Some(directory), Ok(relative)) => self.root.path(directory.join(relative)),
            _ => self.root.path(default),
        }
    }

    pub(in crate::host) fn snapshot_directory(&self) -> PathBuf {
        match self.effective().text("etcd-snapshot-dir") {
            Some(directory) => self.resolve(&directory),
            None => self.data_path(SNAPSHOTS),
        }
    }

    /// k3s prunes every snapshot whose name starts with this, like its scheduled ones.
    pub(in crate::host) fn scheduled_snapshot_prefix(&self) -> String {
        let name = self.effective().text("etcd-snapshot-name");
        name.unwrap_or_else(|| "etcd-snapshot".to_owned())
    }

    /// The file that k3s logs to in place of the journal.
    pub(in crate::host::k3s) fn log_file(&self) -> Option<PathBuf> {
        Some(self.resolve(&self.effective().text("log")?))
    }
}

/// The drop-ins of a configuration file, in k3s's order.
pub(super) fn list_drop_ins(main: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let entries = if_exists(fs::read_dir(main.with_added_extension("d")))?;
    for entry in entries.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if (name.ends_with(".yaml") || name.ends_with(".yml")) && !entry.file_type()?.is_dir() {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

fn load(main: &Path) -> Settings {
    let mut settings = Settings::default();
    let drop_ins = list_drop_ins(main).unwrap_or_else(|error| {
        let directory = UnreadableFile::new(&main.with_added_extension("d"), &error);
        settings.unreadable.push(directory);
        Vec::new()
    });

    for path in [main.to_owned()].into_iter().chain(drop_ins) {
        let cause = match read_document(&path) {
            Ok(Some(document)) => {
                settings.add_file(&path, entries_of(&document));
                continue;
            }
            Ok(None) if path.is_symlink() => {
                "the link's target is missing, or the agent's unit hides it".to_owned()
            }
            Ok(None) => continue,
            Err(K3sFileError::Syntax { error, .. }) => error.to_string(),
            Err(K3sFileError::Io { error, .. }) => error.to_string(),
            Err(error) => error.to_string(),
        };
        settings.unreadable.push(UnreadableFile::new(&path, &cause));
    }
    settings
}
