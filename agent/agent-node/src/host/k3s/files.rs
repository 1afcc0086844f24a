//! The files that k3s reads: its configuration, drop-ins and first-start manifests (FILE-9,
//! FILE-10, FILE-11).
//!
//! The agent writes only its own file names, so that files from the image stay untouched.

mod document;
mod enrollment;
mod flags;
mod load;
mod settings;
mod tokens;
mod unit;
mod versions;
mod written;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use self::document::{Document, SyntaxError};
pub(super) use self::enrollment::{S3, S3_SECRET, S3_SECRET_NAME};
pub(super) use self::load::DATA_DIR;
pub(in crate::host) use self::settings::Settings;
pub(super) use self::settings::{Source, UnreadableFile};
pub(in crate::host) use self::tokens::{InvalidToken, OUTDATED_TOKEN, Token};
use self::unit::UnitSettings;
pub(in crate::host) use self::versions::ConfigFiles;
pub(crate) use self::versions::RUNNING_CONFIG;
use agent_core::pbx::task::DropIns;
use agent_drive::crash_point;
use agent_drive::files::{Durability, Root, replace};
use protocol::id::{AddonName, ManifestName};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use crate::host::support::if_exists;

pub(in crate::host) const UNIT: &str = "k3s.service";

pub(in crate::host) const ENCRYPTION: &str = "secrets-encryption";

pub(in crate::host) const SERVER: &str = "/var/lib/rancher/k3s/server";
pub(super) const SNAPSHOTS: &str = "/var/lib/rancher/k3s/server/db/snapshots";
pub(super) const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
const DROP_INS: &str = "/etc/rancher/k3s/config.yaml.d";
/// The settings of the cluster that the server has joined or restored since its enrollment.
const MEMBERSHIP: &str = "/etc/rancher/k3s/config.yaml.d/60-pbx-join.yaml";
/// Overrides `disable` for the start at which a server joins.
pub(super) const JOINING: &str = "/etc/rancher/k3s/config.yaml.d/99-pbx-joining.yaml";
/// Reduces k3s to its etcd member. Without a `server`, it cannot join again once that is removed.
const ETCD_ONLY: &str = "/etc/rancher/k3s/config.yaml.d/zz-pbx-etcd-only.yaml";
const ETCD_ONLY_SETTINGS: &str = "\
disable-agent: true
disable-apiserver: true
disable-controller-manager: true
disable-scheduler: true
kube-cloud-controller-manager-arg: []
server: \"\"
";
const MANIFESTS: &str = "/var/lib/rancher/k3s/server/manifests";
/// Holds the ID of the k3s invocation that predates the current drop-ins. Like that invocation, it
/// does not survive a reboot.
const UNREAD: &str = "/run/pbx-agent/drop-ins-unread-by";

#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum K3sFileError {
    #[error("{}: {error}", .path.display())]
    Io { path: PathBuf, error: io::Error },
    /// A token is sealed to a key that this node does not have.
    #[error("k3s.{0} in bootstrap.json cannot be decrypted")]
    Undecryptable(&'static str),
    #[error("{} sets `{key}`, which the operation must change; remove it there", .path.display())]
    Overridden { path: PathBuf, key: &'static str },
    #[error("{} is unreadable, empty or not valid YAML", .0.display())]
    Invalid(PathBuf),
    #[error("{}: {error}; correct the file, which the agent has not changed", .path.display())]
    Syntax { path: PathBuf, error: SyntaxError },
    #[error("{0}; correct or remove the file, which the agent has not changed")]
    Unreadable(UnreadableFile),
    #[error(
        "k3s's `data-dir` is {}, which the agent's unit hides; move it out of /home, /root and /tmp",
        .0.display()
    )]
    HiddenData(PathBuf),
}

/// k3s's files on a node. Clones share what was last read from k3s's unit, which can move files.
#[derive(Clone)]
pub(in crate::host) struct K3sFiles {
    root: Root,
    unit: Arc<Mutex<UnitSettings>>,
}

impl K3sFiles {
    pub(in crate::host) fn of(root: &Root) -> Self {
        Self {
            root: root.clone(),
            unit: Arc::default(),
        }
    }

    pub(in crate::host) fn root(&self) -> &Root {
        &self.root
    }

    /// Fails if the main file yields no settings, so that a missing `server` would mean nothing.
    pub(super) fn check_main_file(&self) -> Result<(), K3sFileError> {
        if read_settings(&self.root.path(CONFIG)).is_empty() {
            return Err(K3sFileError::Invalid(self.root.path(CONFIG)));
        }
        Ok(())
    }

    pub(super) fn main_file_sets(&self, key: &str) -> bool {
        Settings::new(read_settings(&self.root.path(CONFIG))).is_set(key)
    }

    /// Sets `secrets-encryption` in the main file, and keeps the rest of it.
    pub(super) fn set_encryption(&self, is_on: bool) -> Result<(), K3sFileError> {
        self.record_written_key(ENCRYPTION, &is_on.into())?;
        write_setting(&self.root.path(CONFIG), ENCRYPTION, &is_on.into())
    }

    /// Fails if [`K3sFiles::set_membership`] would have no effect, because a later drop-in has
    /// another value.
    pub(in crate::host) fn check_membership(
        &self,
        settings: &[(&'static str, Value)],
    ) -> Result<(), K3sFileError> {
        let own = self.root.path(MEMBERSHIP);
        let current = self.merged();
        for (key, value) in settings {
            if let Some(path) = self.source_of(key)
                && path.parent() == own.parent()
                && path > own
                && path != self.root.path(ETCD_ONLY)
                && current.text(key)
                    != Settings::new([((*key).to_owned(), value.clone())]).text(key)
            {
                return Err(K3sFileError::Overridden { path, key });
            }
        }
        Ok(())
    }

    /// Stores settings of the server's cluster, and keeps the earlier ones.
    pub(in crate::host) fn set_membership(
        &self,
        settings: &[(&'static str, Value)],
    ) -> Result<(), K3sFileError> {
        let path = self.root.path(MEMBERSHIP);
        let mut merged = read_settings(&path);
        merged.extend(
            settings
                .iter()
                .map(|(key, value)| ((*key).to_owned(), value.clone())),
        );
        write_if_changed(&path, Zeroizing::new(settings::render(&merged)).as_bytes())?;
        self.set_etcd_only(false)
    }

    pub(in crate::host) fn is_etcd_only(&self) -> bool {
        self.root.path(ETCD_ONLY).exists()
    }

    pub(in crate::host) fn set_etcd_only(&self, is_on: bool) -> Result<(), K3sFileError> {
        let path = self.root.path(ETCD_ONLY);
        if is_on {
            write_if_changed(&path, ETCD_ONLY_SETTINGS.as_bytes())
        } else if path.exists() {
            remove(&path)
        } else {
            Ok(())
        }
    }

    pub(in crate::host) fn supervisor_port(&self) -> Option<u16> {
        let port = self.effective().text("supervisor-port")?.parse().ok();
        port.filter(|port| *port != 0)
    }

    /// Makes the next start of k3s use the cluster's ServiceLB setting, without which it cannot
    /// join.
    pub(in crate::host) fn adopt_servicelb(&self, is_disabled: bool) -> Result<(), K3sFileError> {
        const SERVICELB: &str = "servicelb";
        let mut disabled = self.merged().list("disable");
        if disabled.iter().any(|it| it == SERVICELB) == is_disabled {
            return Ok(());
        }
        disabled.retain(|it| it != SERVICELB);
        disabled.extend(is_disabled.then(|| SERVICELB.to_owned()));
        let text = format!("disable: {}\n", Value::from(disabled));
        write(
            &self.root.path(JOINING),
            text.as_bytes(),
            Durability::PowerLoss,
        )
    }

    pub(in crate::host) fn is_joining(&self) -> bool {
        self.root.path(JOINING).exists()
    }

    /// Returns to the server's own settings, which k3s compares only when it joins. `invocation`
    /// then needs a restart (SYNC-5).
    pub(in crate::host) fn end_join(&self, invocation: Option<&str>) -> Result<(), K3sFileError> {
        let path = self.root.path(JOINING);
        if !path.exists() {
            return Ok(());
        }
        if let Some(invocation) = invocation {
            write(
                &self.root.path(UNREAD),
                invocation.as_bytes(),
                Durability::ProgramEnd,
            )?;
        }
        fs::remove_file(&path).map_err(|error| K3sFileError::Io { path, error })
    }

    /// Whether k3s has run with a datastore outside its default directory.
    pub(in crate::host) fn has_datastore_elsewhere(&self) -> bool {
        let is_external = self.effective().text("datastore-endpoint").is_some();
        (is_external || self.custom_data_directory().is_some()) && self.stored_token().is_some()
    }

    /// Whether k3s was configured.
    pub(super) fn is_configured(&self) -> bool {
        self.root.path(CONFIG).exists()
    }

    /// Writes the drop-ins that differ (FILE-16). `invocation` identifies the running k3s, which
    /// will not have read them.
    pub(in crate::host) fn write_drop_ins(
        &self,
        drop_ins: &DropIns,
        invocation: Option<&str>,
    ) -> Result<(), K3sFileError> {
        let directory = self.root.path(DROP_INS);
        for drop_in in drop_ins.files() {
            let file = directory.join(drop_in.name);
            if has_content(&file, drop_in.content.as_bytes()) {
                continue;
            }
            // Record the pending restart first, so that a crash cannot lose it.
            if let Some(invocation) = invocation {
                let unread = self.root.path(UNREAD);
                write(&unread, invocation.as_bytes(), Durability::ProgramEnd)?;
            }
            crash_point!("k3s.drop_in.noted");
            write(&file, drop_in.content.as_bytes(), Durability::PowerLoss)?;
        }
        Ok(())
    }

    /// Whether this invocation of k3s predates a change to the drop-ins (SYNC-5).
    pub(in crate::host) fn needs_restart(&self, invocation: Option<&str>) -> bool {
        let recorded = fs::read_to_string(self.root.path(UNREAD)).ok();
        recorded.is_some() && recorded.as_deref() == invocation
    }

    /// Writes a `.skip` file next to each add-on's first-start manifest. Returns whether any was
    /// new (FILE-11).
    pub(in crate::host) fn skip_manifests(
        &self,
        addons: &[AddonName],
    ) -> Result<bool, K3sFileError> {
        let names = addons.iter().map(|addon| format!("pbx-{addon}.yaml"));
        let directory = self.data_path(MANIFESTS);
        self.skip(names.filter(|name| directory.join(name).exists()))
    }

    /// Keeps this server's first-start manifests from overwriting the objects of a cluster that it
    /// restores or rejoins.
    pub(in crate::host) fn skip_all_manifests(&self) -> Result<(), K3sFileError> {
        let path = self.data_path(MANIFESTS);
        let names = fs::read_dir(&path).and_then(|entries| {
            let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
            names.collect::<io::Result<Vec<_>>>()
        });
        let names = if_exists(names).map_err(io_error(&path))?;
        let names = names.into_iter().flatten();
        self.skip(names.filter(|name| ManifestName::new(name.as_str()).is_ok()))
            .map(drop)
    }

    /// Writes the `.skip` files of these manifests, and returns whether any was new.
    pub(in crate::host) fn skip(
        &self,
        manifests: impl Iterator<Item = impl AsRef<str>>,
    ) -> Result<bool, K3sFileError> {
        let mut created_any = false;
        for manifest in manifests {
            let skip = self.skip_file(manifest.as_ref());
            if !skip.exists() {
                write(&skip, b"", Durability::PowerLoss)?;
                created_any = true;
            }
        }
        Ok(created_any)
    }

    /// Removes the `.skip` files of these manifests.
    pub(super) fn unskip<'a>(
        &self,
        manifests: impl Iterator<Item = &'a str>,
    ) -> Result<(), K3sFileError> {
        manifests
            .map(|manifest| self.skip_file(manifest))
            .filter(|skip| skip.exists())
            .try_for_each(|skip| remove(&skip))
    }

    fn skip_file(&self, manifest: &str) -> PathBuf {
        self.data_path(MANIFESTS).join(format!("{manifest}.skip"))
    }
}

/// Empty if the file is unreadable, which [`K3sFiles::effective`] reports.
fn read_settings(file: &Path) -> Map<String, Value> {
    let document = read_document(file).ok().flatten();
    settings::entries_of(&document.unwrap_or_default())
}

/// `None` if the file does not exist.
fn read_document(file: &Path) -> Result<Option<Document>, K3sFileError> {
    let Some(content) = if_exists(fs::read(file)).map_err(io_error(file))? else {
        return Ok(None);
    };
    let content = Zeroizing::new(content);
    let text = str::from_utf8(&content).map_err(|_| SyntaxError::Encoding);
    match text.and_then(Document::parse) {
        Ok(document) => Ok(Some(document)),
        Err(error) => Err(K3sFileError::Syntax {
            path: file.to_owned(),
            error,
        }),
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> K3sFileError {
    let path = path.to_owned();
    move |error| K3sFileError::Io { path, error }
}

/// Removes a file durably.
fn remove(file: &Path) -> Result<(), K3sFileError> {
    let directory = file.parent().unwrap_or(file);
    fs::remove_file(file)
        .and_then(|()| fs::File::open(directory)?.sync_all())
        .map_err(io_error(file))
}

fn has_content(file: &Path, content: &[u8]) -> bool {
    fs::read(file).is_ok_and(|current| current == content)
}

fn write_if_changed(file: &Path, content: &[u8]) -> Result<(), K3sFileError> {
    if has_content(file, content) {
        Ok(())
    } else {
        write(file, content, Durability::PowerLoss)
    }
}

/// A symbolic link stays one.
fn write(file: &Path, content: &[u8], durability: Durability) -> Result<(), K3sFileError> {
    let file = &fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    let created = file.parent().map_or(Ok(()), fs::create_dir_all);
    let written = created.and_then(|()| replace(file, 0o600, content, durability));
    written.map_err(io_error(file))
}

/// Sets one key in an existing file, and keeps the rest of it.
fn write_setting(file: &Path, key: &str, value: &Value) -> Result<(), K3sFileError> {
    let document = read_document(file)?;
    let mut document = document.ok_or_else(|| K3sFileError::Invalid(file.to_owned()))?;
    document.set(key, value.into());
    write_if_changed(file, Zeroizing::new(document.text()).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(in crate::host) fn node() -> (tempfile::TempDir, K3sFiles) {
        let directory = tempfile::tempdir().unwrap();
        let k3s = K3sFiles::of(&Root::new(directory.path()));
        (directory, k3s)
    }

    pub(in crate::host) fn put(k3s: &K3sFiles, path: &str, text: &str) {
        write(
            &k3s.root.path(path),
            text.as_bytes(),
            Durability::ProgramEnd,
        )
        .unwrap();
    }

    // rule OP-12
    #[test]
    fn membership_keeps_earlier_settings() {
        let (_directory, k3s) = node();
        let text = || fs::read_to_string(k3s.root.path(MEMBERSHIP)).ok();
        let joined = "server: \"https://n-2:6443\"\ntoken: \"a\\\"b\"\n";
        k3s.set_membership(&[
            ("server", "https://n-2:6443".into()),
            ("token", "a\"b".into()),
        ])
        .unwrap();
        assert_eq!(text().unwrap(), joined);
        k3s.set_membership(&[("server", "".into())]).unwrap();
        assert_eq!(text().unwrap(), "server: \"\"\ntoken: \"a\\\"b\"\n");
    }

    #[test]
    fn later_drop_in_with_another_value_is_named() {
        let (_directory, k3s) = node();
        let check = |value: bool| k3s.check_membership(&[(ENCRYPTION, value.into())]);
        for earlier in [CONFIG, &format!("{DROP_INS}/10-image.yaml")] {
            put(&k3s, earlier, "secrets-encryption: true");
            check(false).unwrap();
        }
        put(
            &k3s,
            &format!("{DROP_INS}/70-own.yaml"),
            "secrets-encryption: true",
        );
        check(true).unwrap();
        let error = check(false).unwrap_err().to_string();
        assert!(
            error.contains("70-own.yaml sets `secrets-encryption`"),
            "{error}"
        );
    }
}
