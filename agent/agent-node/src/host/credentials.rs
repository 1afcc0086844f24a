//! The node's keys, and the enrollment response with its sealed secrets.

use std::sync::{Mutex, MutexGuard};

use agent_core::machine::KeyHandle;
use agent_core::pbx::TaskOutput;
use agent_core::pbx::task::KeySlot;
use agent_drive::crash_point;
use agent_drive::files::Root;
use protocol::pbx::enroll::EnrollResponse;
use protocol::seal::{Sealed, Secret};
use protocol::sign::rotation_proof_bytes;
use serde_json::value::RawValue;

use super::support::{lock, random_bytes};
use super::task::{TaskError, task_error};
use crate::records::{self, Records};
use crate::state::{self, LoadedRecord, StateDir};

const BOOTSTRAP: &str = "bootstrap.json";

/// Read access to the node's secrets, without its keys or its stored state.
pub(super) trait SecretSource: Sync {
    fn open_sealed(&self, sealed: &Sealed) -> Option<Secret>;

    /// The stored enrollment response.
    fn bootstrap(&self) -> Result<EnrollResponse, TaskError>;

    /// Whether the portal has accepted the node. It does not read the response.
    fn has_bootstrap(&self) -> bool;
}

pub(super) struct Credentials<'a> {
    state_dir: &'a StateDir,
    records: Mutex<Records<'a>>,
}

impl<'a> Credentials<'a> {
    pub(super) fn new(state_dir: &'a StateDir, records: Records<'a>) -> Self {
        Self {
            state_dir,
            records: Mutex::new(records),
        }
    }

    pub(super) fn records(&self) -> MutexGuard<'_, Records<'a>> {
        lock(&self.records)
    }

    pub(super) fn make_keys(&self, slot: KeySlot) -> Result<TaskOutput, TaskError> {
        let mut records = self.records();
        match slot {
            KeySlot::First => {
                let handle = match records.first_keys() {
                    Some(handle) => handle,
                    None => records.add_keys(random_bytes()?, random_bytes()?)?,
                };
                crash_point!("keys.made");
                Ok(TaskOutput::Keys {
                    handle,
                    proof: None,
                })
            }
            KeySlot::Next { old } => {
                let Some(current) = records.keys_of(&old) else {
                    let key = old.key_id();
                    return Err(TaskError(format!("there is no key {key} on this node")));
                };
                // Any newer keys are left over from an abandoned rotation.
                records.forget_keys_after(&current)?;
                let handle = records.add_keys(random_bytes()?, random_bytes()?)?;
                crash_point!("keys.made");
                let proof = records.sign(&handle, &rotation_proof_bytes(&old, &handle.signing));
                Ok(TaskOutput::Keys { handle, proof })
            }
        }
    }

    pub(super) fn promote_keys(
        &self,
        new: &KeyHandle,
        document_values: &[Sealed],
    ) -> Result<(), TaskError> {
        // If `bootstrap.json` is gone, no keys need to be retained for it. One that cannot be read
        // now may still need them.
        let (_, loaded) = self.state_dir.record(BOOTSTRAP)?;
        let response = match loaded {
            LoadedRecord::Whole(record) | LoadedRecord::Previous { record, .. } => {
                Some(parse_bootstrap(&record)?)
            }
            LoadedRecord::Nothing | LoadedRecord::Lost { .. } => None,
        };
        let response = response.iter().flat_map(EnrollResponse::sealed_values);
        let still_needed: Vec<&Sealed> = response
            .map(|(_, sealed)| sealed)
            .chain(document_values)
            .collect();
        let mut records = self.records();
        if !records.holds(new) {
            let key = new.signing.key_id();
            return Err(TaskError(format!("there is no key {key} on this node")));
        }
        records.forget_keys_before(new, &still_needed)?;
        crash_point!("keys.promoted");
        Ok(())
    }

    pub(super) fn store_bootstrap(&self, response: &EnrollResponse) -> Result<(), TaskError> {
        let (mut file, _) = self.state_dir.record(BOOTSTRAP)?;
        file.write(&serde_json::value::to_raw_value(response)?)?;
        crash_point!("enroll.answer.kept");
        Ok(())
    }
}

impl SecretSource for Credentials<'_> {
    fn open_sealed(&self, sealed: &Sealed) -> Option<Secret> {
        self.records().open_sealed(sealed)
    }

    fn bootstrap(&self) -> Result<EnrollResponse, TaskError> {
        let (_, loaded) = self.state_dir.record(BOOTSTRAP)?;
        required_bootstrap(loaded)
    }

    fn has_bootstrap(&self) -> bool {
        self.state_dir.path().join(BOOTSTRAP).exists()
    }
}

/// The secrets as another process than the agent reads them: without the lock, and without setting
/// a damaged file aside.
pub(super) struct StoredSecrets(Root);

impl StoredSecrets {
    pub(super) fn of(root: &Root) -> Self {
        Self(root.clone())
    }
}

impl SecretSource for StoredSecrets {
    fn open_sealed(&self, sealed: &Sealed) -> Option<Secret> {
        records::peek_sealed(&self.0, sealed)
    }

    fn bootstrap(&self) -> Result<EnrollResponse, TaskError> {
        required_bootstrap(state::load_read_only(&self.0, BOOTSTRAP, |record| {
            Ok(record.to_owned())
        })?)
    }

    fn has_bootstrap(&self) -> bool {
        self.0.path(state::PATH).join(BOOTSTRAP).exists()
    }
}

fn required_bootstrap(loaded: LoadedRecord) -> Result<EnrollResponse, TaskError> {
    match loaded {
        LoadedRecord::Whole(record) | LoadedRecord::Previous { record, .. } => {
            parse_bootstrap(&record)
        }
        LoadedRecord::Nothing => Err(task_error("there is no bootstrap.json")),
        LoadedRecord::Lost { lost: reason, .. } => {
            Err(TaskError(format!("bootstrap.json: {reason}")))
        }
    }
}

fn parse_bootstrap(record: &RawValue) -> Result<EnrollResponse, TaskError> {
    serde_json::from_str(record.get())
        .map_err(|reason| TaskError(format!("bootstrap.json: {reason}")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn rotation_keeps_the_old_keys_while_the_bootstrap_is_unreadable() {
        let directory = tempfile::tempdir().unwrap();
        let state_dir = StateDir::open(&Root::new(directory.path())).unwrap();
        let credentials = Credentials::new(&state_dir, Records::open(&state_dir).unwrap().0);
        let old = credentials.records().add_keys([1; 32], [2; 32]).unwrap();
        let new = credentials.records().add_keys([3; 32], [4; 32]).unwrap();
        let bootstrap = state_dir.path().join(BOOTSTRAP);

        // Even root cannot read a directory as a file.
        fs::create_dir(&bootstrap).unwrap();
        let error = credentials.promote_keys(&new, &[]).unwrap_err();
        assert!(error.0.contains(BOOTSTRAP), "{}", error.0);
        assert!(credentials.records().holds(&old));

        fs::remove_dir(&bootstrap).unwrap();
        credentials.promote_keys(&new, &[]).unwrap();
        assert!(!credentials.records().holds(&old));
    }
}
