//! Records which keys of k3s's main file the agent wrote, so that a later enrollment can tell them
//! from the operator's (FILE-19).
//!
//! The record is beside that file, where it survives an uninstall. It has only hashes of values,
//! and nothing of the tokens, which every enrollment of an emptied server replaces.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use agent_core::pbx::k3s::{INGRESS_DROP_IN, SNAPSHOTS_DROP_IN};
use agent_drive::files::Durability;
use protocol::hash::Sha256Hex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use super::document::Yaml;
use super::enrollment::{TOKENS, log_change};
use super::load::list_drop_ins;
use super::settings::{Settings, Source};
use super::versions::{read_json, write_json};
use super::{
    CONFIG, DROP_INS, ETCD_ONLY, JOINING, K3sFileError, K3sFiles, MEMBERSHIP, io_error,
    read_document, remove, write_if_changed,
};

const RECORD: &str = "/etc/rancher/k3s/pbx-written-keys.json";
const SERVER: &str = "server";

#[derive(Serialize, Deserialize)]
struct Record {
    /// Identifies the latest enrollment, whose steps can be repeated.
    enrollment: Sha256Hex,
    /// A key can have two values here, because the record is written before the file.
    keys: BTreeSet<WrittenKey>,
    /// A `server` that is older than the record, so that the agent may have written it.
    unattributed_server: Option<WrittenKey>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct WrittenKey {
    key: String,
    value_sha256: Sha256Hex,
}

impl WrittenKey {
    fn new(key: &str, value: &Value) -> Self {
        let text = Zeroizing::new(value.to_string());
        Self {
            key: key.to_owned(),
            value_sha256: Sha256Hex::of(text.as_bytes()),
        }
    }
}

impl K3sFiles {
    /// Starts the record of an enrollment. On a server without any data of k3s, it first removes
    /// what earlier enrollments wrote.
    pub(in crate::host::k3s) fn begin_enrollment(
        &self,
        enrollment: Sha256Hex,
        is_emptied: bool,
    ) -> Result<(), K3sFileError> {
        let record = match self.record()? {
            Some(record) if record.enrollment == enrollment => return Ok(()),
            Some(mut record) => {
                if is_emptied {
                    self.remove_written_keys(&record.keys)?;
                    self.remove_own_drop_ins()?;
                    record.keys.clear();
                }
                Record {
                    enrollment,
                    ..record
                }
            }
            None => {
                // With data, the `server` of the agent's drop-in is that of a rejoin.
                let files: &[&str] = if is_emptied {
                    &[CONFIG, MEMBERSHIP]
                } else {
                    &[CONFIG]
                };
                Record {
                    enrollment,
                    keys: BTreeSet::new(),
                    unattributed_server: self.server_in(&self.merged(), files),
                }
            }
        };
        self.store_record(&record)
    }

    fn remove_written_keys(&self, written: &BTreeSet<WrittenKey>) -> Result<(), K3sFileError> {
        let path = self.root.path(CONFIG);
        let mut document = read_document(&path)?.unwrap_or_default();
        let (unchanged, own): (Vec<_>, Vec<_>) = document
            .entries()
            .map(|(key, value)| WrittenKey::new(key, &value.to_json()))
            .partition(|entry| written.contains(entry));
        // The operator can have repeated a key.
        let has_key = |entries: &[WrittenKey], key: &str| entries.iter().any(|it| it.key == key);
        let removed = document.remove(|key| has_key(&unchanged, key) && !has_key(&own, key));
        if removed.is_empty() {
            return Ok(());
        }

        let keys = removed.join(", ");
        log_change(&path, &format!("removing {keys} of an earlier enrollment"))?;
        write_if_changed(&path, Zeroizing::new(document.text()).as_bytes())
    }

    fn remove_own_drop_ins(&self) -> Result<(), K3sFileError> {
        let directory = self.root.path(DROP_INS);
        let own = [
            MEMBERSHIP,
            JOINING,
            ETCD_ONLY,
            &format!("{DROP_INS}/{SNAPSHOTS_DROP_IN}"),
            &format!("{DROP_INS}/{INGRESS_DROP_IN}"),
        ]
        .map(|path| self.root.path(path));
        let drop_ins = list_drop_ins(&self.root.path(CONFIG)).map_err(io_error(&directory))?;
        for path in drop_ins.iter().filter(|path| own.contains(path)) {
            log_change(path, "removing this file of an earlier enrollment")?;
            remove(path)?;
        }
        Ok(())
    }

    /// Call it before writing the keys. An enrollment that an earlier release began gets no record,
    /// because that would make its keys look like the operator's.
    pub(super) fn record_written_keys<'a>(
        &self,
        keys: impl Iterator<Item = (&'a str, &'a Yaml)>,
    ) -> Result<(), K3sFileError> {
        let Some(mut record) = self.record()? else {
            return Ok(());
        };
        let keys = keys.filter(|(key, _)| !TOKENS.contains(key));
        record
            .keys
            .extend(keys.map(|(key, value)| WrittenKey::new(key, &value.to_json())));
        self.store_record(&record)
    }

    pub(super) fn record_written_key(&self, key: &str, value: &Value) -> Result<(), K3sFileError> {
        self.record_written_keys([(key, &value.into())].into_iter())
    }

    pub(in crate::host::k3s) fn has_key_record(&self) -> bool {
        self.root.path(RECORD).exists()
    }

    /// Whether k3s would get a `server` that an enrollment has written, or may have.
    pub(in crate::host::k3s) fn may_have_written_server(&self, settings: &Settings) -> bool {
        let in_main_file = self.server_in(settings, &[CONFIG]);
        let Ok(Some(record)) = self.record() else {
            return in_main_file.is_some();
        };
        let server = self.server_in(settings, &[CONFIG, MEMBERSHIP]);
        in_main_file.is_some_and(|server| record.keys.contains(&server))
            || (server.is_some() && server == record.unattributed_server)
    }

    /// The `server` that counts, if one of these files sets it.
    fn server_in(&self, settings: &Settings, files: &[&str]) -> Option<WrittenKey> {
        let source = settings.source(SERVER)?;
        let mut files = files.iter().map(|file| Source::File(self.root.path(file)));
        let server = settings
            .text(SERVER)
            .filter(|_| files.any(|it| it == *source))?;
        Some(WrittenKey::new(SERVER, &server.into()))
    }

    /// A damaged record proves nothing, like a missing one.
    fn record(&self) -> Result<Option<Record>, K3sFileError> {
        match read_json(&self.root.path(RECORD)) {
            Err(K3sFileError::Io { error, .. })
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) =>
            {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn store_record(&self, record: &Record) -> Result<(), K3sFileError> {
        write_json(&self.root.path(RECORD), record, Durability::PowerLoss)
    }
}
