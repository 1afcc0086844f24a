//! Copies of k3s's configuration files, to which an undo returns.
//!
//! The files on disk need not be the ones that work: an operator may have changed them since k3s
//! started, for example to set the token of a snapshot. So the agent notes the files of each start.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use agent_drive::files::Durability;
use protocol::id::OperationId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::{Zeroize as _, Zeroizing};

use super::load::list_drop_ins;
use super::settings::{self, Settings};
use super::{
    CONFIG, DROP_INS, ETCD_ONLY, JOINING, K3sFileError, K3sFiles, MEMBERSHIP, SERVER, has_content,
    io_error, remove, write,
};
use crate::host::support::readable_entries;

/// Like the k3s that it describes, this does not survive a reboot.
pub(crate) const RUNNING_CONFIG: &str = "/run/pbx-agent/k3s-config.json";

/// The text of each file by its path on the node, without the drop-ins that follow the desired
/// state.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(in crate::host) struct ConfigFiles(BTreeMap<PathBuf, String>);

impl Drop for ConfigFiles {
    fn drop(&mut self) {
        self.0.values_mut().for_each(String::zeroize);
    }
}

impl ConfigFiles {
    pub(in crate::host) fn settings(&self) -> Settings {
        // The main file sorts before the directory of the drop-ins.
        Settings::new(self.0.values().flat_map(|text| settings::parse(text)))
    }

    /// Makes a server without a datastore join the cluster at `url`.
    pub(in crate::host) fn join(&mut self, url: &str) {
        self.0.remove(Path::new(ETCD_ONLY));
        let text = self.0.entry(MEMBERSHIP.into()).or_default();
        let mut membership = settings::parse(text);
        membership.insert("server".to_owned(), Value::from(url));
        membership.insert("cluster-init".to_owned(), false.into());
        *text = settings::render(&membership);
    }
}

#[derive(Serialize, Deserialize)]
struct RunningConfig {
    invocation: String,
    files: ConfigFiles,
}

impl K3sFiles {
    pub(in crate::host) fn config_files(&self) -> Result<ConfigFiles, K3sFileError> {
        // An undo removes the drop-ins that are not in this copy, so a failed listing must not
        // count as an empty one.
        let drop_ins = list_drop_ins(&self.root.path(CONFIG));
        let drop_ins = drop_ins.map_err(io_error(&self.root.path(DROP_INS)))?;
        let mut files = ConfigFiles::default();
        for file in [self.root.path(CONFIG)].into_iter().chain(drop_ins) {
            let name = file.file_name().unwrap_or_default();
            let path = if file == self.root.path(CONFIG) {
                CONFIG.into()
            } else {
                Path::new(DROP_INS).join(name)
            };
            if !name.to_string_lossy().starts_with("50-pbx-") && file.is_file() {
                let text = fs::read_to_string(&file).map_err(io_error(&file))?;
                files.0.insert(path, text);
            }
        }
        Ok(files)
    }

    /// The files that this invocation of k3s has read, if they were noted.
    pub(in crate::host) fn running_config(&self, invocation: &str) -> Option<ConfigFiles> {
        let recorded: RunningConfig = read_json(&self.root.path(RUNNING_CONFIG)).ok()?;
        (recorded.invocation == invocation).then_some(recorded.files)
    }

    /// Records the files of a k3s that works. For one that has changed since the start, the
    /// previous record is the best guess.
    pub(in crate::host) fn record_running_config(
        &self,
        invocation: &str,
        started_at: SystemTime,
    ) -> Result<(), K3sFileError> {
        let record = self.root.path(RUNNING_CONFIG);
        let mut files = self.config_files()?;
        if let Ok(RunningConfig { files: earlier, .. }) = read_json(&record) {
            files.0.retain(|path, text| {
                let modified = fs::metadata(self.root.path(path)).and_then(|it| it.modified());
                if modified.is_ok_and(|modified| modified <= started_at) {
                    return true;
                }
                let Some(earlier_text) = earlier.0.get(path) else {
                    return false;
                };
                text.clone_from(earlier_text);
                true
            });
        }
        let invocation = invocation.to_owned();
        let recorded = RunningConfig { invocation, files };
        write_json(&record, &recorded, Durability::ProgramEnd)
    }

    fn saved_config(&self, operation: &OperationId) -> PathBuf {
        let name = format!("config-before-{operation}.json");
        self.root.path(SERVER).join(name)
    }

    pub(in crate::host) fn save_config(
        &self,
        operation: &OperationId,
        files: &ConfigFiles,
    ) -> Result<(), K3sFileError> {
        write_json(&self.saved_config(operation), files, Durability::PowerLoss)
    }

    pub(in crate::host) fn config_before(
        &self,
        operation: &OperationId,
    ) -> Result<ConfigFiles, K3sFileError> {
        read_json(&self.saved_config(operation))
    }

    /// The configuration before an operation that an earlier agent version began. It backed up only
    /// two drop-ins.
    pub(in crate::host) fn config_in_backups(&self) -> Result<ConfigFiles, K3sFileError> {
        let mut files = self.config_files()?;
        for path in [MEMBERSHIP, JOINING] {
            let backup = self.root.path(path).with_added_extension("previous");
            files.0.remove(Path::new(path));
            if backup.exists() {
                let text = fs::read_to_string(&backup).map_err(io_error(&backup))?;
                files.0.insert(path.into(), text);
            }
        }
        Ok(files)
    }

    /// Replaces the configuration, and keeps a copy of each changed file other than the agent's own
    /// drop-ins.
    pub(in crate::host) fn revert_config(
        &self,
        operation: &OperationId,
        wanted: &ConfigFiles,
    ) -> Result<(), K3sFileError> {
        let current = self.config_files()?;
        let paths: BTreeSet<_> = current.0.keys().chain(wanted.0.keys()).collect();
        for path in paths {
            let file = self.root.path(path);
            let text = wanted.0.get(path);
            if text.is_some_and(|it| has_content(&file, it.as_bytes())) {
                continue;
            }
            let is_own = [MEMBERSHIP, JOINING, ETCD_ONLY]
                .iter()
                .any(|it| path == Path::new(it));
            let copy = file.with_added_extension(format!("rejected-{operation}"));
            if let Some(rejected) = current.0.get(path).filter(|_| !is_own && !copy.exists()) {
                write(&copy, rejected.as_bytes(), Durability::PowerLoss)?;
            }
            match text {
                Some(text) => write(&file, text.as_bytes(), Durability::PowerLoss)?,
                None => remove(&file)?,
            }
        }
        Ok(())
    }

    /// The names of the copies that [`K3sFiles::revert_config`] has kept.
    pub(in crate::host) fn rejected_config(&self, operation: &OperationId) -> Vec<String> {
        let drop_ins = self.root.path(DROP_INS);
        let entries = drop_ins.ancestors().take(2).flat_map(readable_entries);
        let names = entries.flat_map(|it| it.file_name().into_string());
        let suffix = format!(".rejected-{operation}");
        let names: BTreeSet<_> = names.filter(|it| it.ends_with(&suffix)).collect();
        names.into_iter().collect()
    }
}

pub(super) fn read_json<T: DeserializeOwned>(file: &Path) -> Result<T, K3sFileError> {
    let text = Zeroizing::new(fs::read(file).map_err(io_error(file))?);
    // The parser's message could quote a token.
    serde_json::from_slice(&text).map_err(|_| io_error(file)(io::ErrorKind::InvalidData.into()))
}

pub(super) fn write_json(
    file: &Path,
    value: &impl Serialize,
    durability: Durability,
) -> Result<(), K3sFileError> {
    let text = serde_json::to_vec(value).map_err(|error| io_error(file)(error.into()))?;
    write(file, &Zeroizing::new(text), durability)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::tests::{node, put};
    use super::*;

    // rule OP-14
    #[test]
    fn undo_returns_to_the_files_that_k3s_has_read_and_keeps_the_others() {
        let (_directory, k3s) = node();
        let operation = "op_1".parse().unwrap();
        let [own, desired] = ["70-own.yaml", "50-pbx-a.yaml"].map(|it| format!("{DROP_INS}/{it}"));
        let text = |path: &str| fs::read_to_string(k3s.root.path(path)).ok();
        put(&k3s, CONFIG, "token: old");
        let started_at = fs::metadata(k3s.root.path(CONFIG)).unwrap().modified();
        let started_at = started_at.unwrap();
        k3s.record_running_config("first", started_at).unwrap();

        put(&k3s, CONFIG, "token: new");
        put(&k3s, &own, "debug: true");
        put(&k3s, &desired, "a: 1");
        put(&k3s, MEMBERSHIP, "server: b");
        // All of these changes are newer than the second start too.
        let started_at = started_at - Duration::from_secs(1);
        k3s.record_running_config("second", started_at).unwrap();
        assert!(k3s.running_config("first").is_none());
        let running = k3s.running_config("second").unwrap();
        for _ in 0..2 {
            k3s.revert_config(&operation, &running).unwrap();
        }
        assert_eq!(text(CONFIG).unwrap(), "token: old");
        assert_eq!([text(&own), text(MEMBERSHIP)], [None, None]);
        assert_eq!(text(&desired).unwrap(), "a: 1");
        assert_eq!(
            k3s.rejected_config(&operation),
            ["70-own.yaml.rejected-op_1", "config.yaml.rejected-op_1"]
        );
        let rejected = text(&format!("{CONFIG}.rejected-op_1"));
        assert_eq!(rejected.unwrap(), "token: new");
    }

    #[test]
    fn drop_ins_override_the_main_file() {
        let (_directory, k3s) = node();
        put(&k3s, CONFIG, "cluster-init: true\nserver: a");
        let mut files = k3s.config_files().unwrap();
        files.join("https://b");
        assert_eq!(files.settings().text("server").unwrap(), "https://b");
        assert_eq!(files.settings().switch("cluster-init"), Some(false));
    }

    // rule OP-14
    #[test]
    fn failed_listing_of_drop_ins_is_not_an_empty_one() {
        let (_directory, k3s) = node();
        put(&k3s, CONFIG, "token: a");
        assert_eq!(k3s.config_files().unwrap().0.len(), 1);

        // Even root cannot list a file.
        put(&k3s, DROP_INS, "");
        let error = k3s.config_files().err().unwrap().to_string();
        assert!(error.contains("config.yaml.d"), "{error}");
    }
}
