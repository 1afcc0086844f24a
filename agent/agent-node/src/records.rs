//! Persists the agent's state: its identity, private keys and enrollment in `identity.json`
//! (FILE-5), and the rest in `state.json` (FILE-6).
//!
//! The engine has a single durable record. It is split so that the identity survives the loss of
//! `state.json`. The portal can resend that state, but an agent cannot recover from a lost identity
//! (FILE-13).

use std::fmt;
use std::sync::Arc;

use agent_core::machine::KeyHandle;
use agent_core::pbx::durable::{
    Durable, EnrollStep, Enrollment, Identity, KeyPairs, LoadStateError,
};
use agent_core::pbx::{Correction, EnrollmentSettings};
use agent_drive::files::Root;
use protocol::seal::{Sealed, SealingSecretKey, Secret};
use protocol::sign::{Signature, SigningKey, SigningPublicKey};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use zeroize::Zeroizing;

use crate::state::{self, LoadedRecord, RecordFile, StateDir, StateError, parse_record};

const IDENTITY: &str = "identity.json";
const STATE: &str = "state.json";

/// The open state files.
#[derive(Debug)]
pub struct Records<'a> {
    identity: RecordFile<'a>,
    state: RecordFile<'a>,
    identity_record: IdentityRecord,
    /// Changed enrollment settings, until they are stored.
    new_settings: Option<EnrollmentSettings>,
}

/// The state that an agent starts with.
#[derive(Debug)]
pub struct RecoveredState {
    pub durable: Durable,
    /// A message for each lost record, naming the file that is preserved as evidence (FILE-13).
    pub problems: Vec<String>,
}

/// An error that prevents loading the stored state.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Unusable(#[from] StateError),
    /// A newer agent version wrote the record.
    #[error("{STATE}: {0}")]
    Newer(LoadStateError),
}

/// The content of `identity.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct IdentityRecord {
    identity: Option<Identity>,
    /// Present until the enrollment is complete.
    #[serde(default)]
    enrollment: Option<Box<Enrollment>>,
    /// The settings that the enrollment's rejections were for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    enrollment_settings: Option<EnrollmentSettings>,
    /// Oldest first: retired keys, then the active ones, of which there are two during a rotation
    /// (OP-9).
    keys: Vec<Keys>,
}

/// A signing and a sealing key pair.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Keys {
    signing: Seed,
    sealing: Seed,
    /// Set once the portal has newer keys. Retired keys decrypt stored values, but never incoming
    /// ones (SEAL-3).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_retired: bool,
}

/// A private key's 32 bytes. `Debug` does not show them.
#[derive(Clone)]
struct Seed(Zeroizing<[u8; 32]>);

impl fmt::Debug for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seed(redacted)")
    }
}

impl Serialize for Seed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Seed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <[u8; 32]>::deserialize(deserializer).map(|seed| Self(Zeroizing::new(seed)))
    }
}

impl Keys {
    fn signing(&self) -> SigningKey {
        SigningKey::from_seed(*self.signing.0)
    }

    fn sealing(&self) -> SealingSecretKey {
        SealingSecretKey::from_seed(*self.sealing.0)
    }

    fn handle(&self) -> KeyHandle {
        KeyHandle {
            signing: self.signing().public(),
            sealing: self.sealing().public(),
        }
    }
}

impl IdentityRecord {
    fn holds(&self, handle: &KeyHandle) -> bool {
        self.keys.iter().any(|keys| keys.handle() == *handle)
    }
}

impl<'a> Records<'a> {
    /// Opens both state files and recovers the agent's state.
    ///
    /// # Errors
    /// Fails on an I/O error, or if a newer agent version wrote a file.
    pub fn open(state_dir: &'a StateDir) -> Result<(Self, RecoveredState), RecoveryError> {
        let (identity, identity_record) = state_dir.parsed_record(IDENTITY, parse_record)?;
        let (state, loaded_state) = state_dir.parsed_record(STATE, parse_state)?;
        let is_backup = matches!(identity_record, LoadedRecord::Previous { .. });
        let (identity_record, recovered) = recover(identity_record, loaded_state)?;
        let mut records = Self {
            identity,
            state,
            identity_record,
            new_settings: None,
        };
        if is_backup {
            // Only the backup is left, so write a second copy. If that fails, the next store
            // reports the disk error.
            let _ = records.store_identity(records.identity_record.clone());
        }

        // A crash or an earlier release can have left the keys from before a rotation. The backup
        // stays if the agent has lost its keys or is between two pairs, because it may then have
        // the only copy of those that the portal accepts.
        let identity = recovered.durable.identity.as_ref();
        if identity.is_some_and(|identity| identity.other.is_none())
            && let Err(error) = records.remove_deleted_keys_from_backup()
        {
            tracing::warn!("cannot make sure that {IDENTITY}.1 has no deleted keys: {error}");
        }
        Ok((records, recovered))
    }

    /// Stores the engine's state. The identity is written first, because state without it counts as
    /// a lost identity.
    ///
    /// # Errors
    /// Fails on an I/O error, leaving the previous state in place.
    pub fn store(&mut self, durable: &Durable) -> Result<(), StateError> {
        let stored = (
            &self.identity_record.identity,
            &self.identity_record.enrollment,
        );
        if (&durable.identity, &durable.enrollment) != stored {
            self.store_identity(IdentityRecord {
                identity: durable.identity.clone(),
                enrollment: durable.enrollment.clone(),
                ..self.identity_record.clone()
            })?;
        }
        let text = String::from_utf8(durable.to_json()).expect("JSON is UTF-8");
        let record = RawValue::from_string(text).expect("serde_json produces valid JSON");
        self.state.write(&record)?;
        // The settings come last, so that after a crash they still differ and the enrollment is
        // reopened again.
        if self.new_settings.is_some() {
            self.store_identity(IdentityRecord {
                enrollment_settings: self.new_settings,
                ..self.identity_record.clone()
            })?;
            self.new_settings = None;
        }
        Ok(())
    }

    /// Reopens the enrollment if `settings` differ from the stored ones, and returns whether it did
    /// (ENR-12). The next [`Records::store`] writes the change, and the engine sends no request
    /// before that.
    pub(crate) fn reopen_enrollment(
        &mut self,
        settings: EnrollmentSettings,
        durable: &mut Durable,
    ) -> bool {
        let previous = self.identity_record.enrollment_settings;
        self.new_settings = Some(settings).filter(|it| Some(*it) != previous);
        let correction = settings.reopen(previous.as_ref(), durable);
        if correction == Some(Correction::Credentials) {
            self.identity_record.keys.clear();
        }
        correction.is_some()
    }

    /// Derives key pairs from random seeds and stores them before they are used (ENR-1). On
    /// error, no keys are added.
    pub fn add_keys(
        &mut self,
        signing: [u8; 32],
        sealing: [u8; 32],
    ) -> Result<KeyHandle, StateError> {
        let keys = Keys {
            signing: Seed(Zeroizing::new(signing)),
            sealing: Seed(Zeroizing::new(sealing)),
            is_retired: false,
        };
        let handle = keys.handle();
        let mut identity_record = self.identity_record.clone();
        identity_record.keys.push(keys);
        self.store_identity(identity_record)?;
        Ok(handle)
    }

    /// Deletes the keys that are newer than `last`. On error, no keys are deleted.
    pub(crate) fn forget_keys_after(&mut self, last: &KeyHandle) -> Result<(), StateError> {
        let mut identity_record = self.identity_record.clone();
        if let Some(at) = identity_record
            .keys
            .iter()
            .position(|keys| keys.handle() == *last)
        {
            identity_record.keys.truncate(at + 1);
        }
        self.store_identity(identity_record)
    }

    /// Deletes all keys other than `handle`, except that keys needed to decrypt `still_needed` are
    /// only retired. On error, the backup may still have the deleted keys.
    pub(crate) fn forget_keys_before(
        &mut self,
        handle: &KeyHandle,
        still_needed: &[&Sealed],
    ) -> Result<(), StateError> {
        let mut identity_record = self.identity_record.clone();
        identity_record.keys.retain(|keys| {
            let can_decrypt = |sealed: &&Sealed| keys.sealing().open(sealed).is_ok();
            keys.handle() == *handle || still_needed.iter().any(can_decrypt)
        });
        for keys in &mut identity_record.keys {
            keys.is_retired = keys.handle() != *handle;
        }
        self.store_identity(identity_record)?;
        self.remove_deleted_keys_from_backup()
    }

    /// Writes the record once more if its backup may have other keys, which makes the current
    /// generation the backup.
    fn remove_deleted_keys_from_backup(&mut self) -> Result<(), StateError> {
        let has_deleted_keys = |backup: &IdentityRecord| {
            let mut handles = backup.keys.iter().map(Keys::handle);
            handles.any(|handle| !self.identity_record.holds(&handle))
        };
        if self.identity.has_unwanted_backup(has_deleted_keys)? {
            self.store_identity(self.identity_record.clone())?;
        }
        Ok(())
    }

    /// The oldest keys, if there are any (ENR-11).
    pub fn first_keys(&self) -> Option<KeyHandle> {
        self.identity_record.keys.first().map(Keys::handle)
    }

    /// The keys that a signing key belongs to.
    pub fn keys_of(&self, signing: &SigningPublicKey) -> Option<KeyHandle> {
        let mut handles = self.identity_record.keys.iter().map(Keys::handle);
        handles.find(|handle| handle.signing == *signing)
    }

    /// Whether this node has the private keys for `handle`.
    pub fn holds(&self, handle: &KeyHandle) -> bool {
        self.identity_record.holds(handle)
    }

    /// Signs with the key for `handle`, if this node has it.
    pub fn sign(&self, handle: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        let keys = self
            .identity_record
            .keys
            .iter()
            .find(|keys| keys.handle() == *handle)?;
        Some(keys.signing().sign(bytes))
    }

    /// Whether an incoming value can be decrypted with the current keys or, during a rotation, the
    /// previous ones (SEAL-3).
    pub(crate) fn can_decrypt(&self, sealed: &Sealed) -> bool {
        let mut keys = self
            .identity_record
            .keys
            .iter()
            .filter(|keys| !keys.is_retired);
        keys.any(|keys| keys.sealing().open(sealed).is_ok())
    }

    /// Decrypts a value with any stored key, including retired ones.
    pub(crate) fn open_sealed(&self, sealed: &Sealed) -> Option<Secret> {
        let mut keys = self.identity_record.keys.iter();
        keys.find_map(|keys| keys.sealing().open(sealed).ok())
    }

    fn store_identity(&mut self, identity_record: IdentityRecord) -> Result<(), StateError> {
        let text =
            serde_json::to_string(&identity_record).expect("keys and identity serialize to JSON");
        let record = RawValue::from_string(text).expect("serde_json produces valid JSON");
        self.identity.write(&record)?;
        self.identity_record = identity_record;
        Ok(())
    }
}

/// Like [`Records::open`], but takes no lock and changes no files.
pub fn peek(root: &Root) -> Result<RecoveredState, RecoveryError> {
    let identity_record = state::load_read_only(root, IDENTITY, parse_record)?;
    let loaded_state = state::load_read_only(root, STATE, parse_state)?;
    recover(identity_record, loaded_state).map(|(_, recovered)| recovered)
}

/// Like [`Records::open_sealed`], but takes no lock and changes no files.
pub(crate) fn peek_sealed(root: &Root, sealed: &Sealed) -> Option<Secret> {
    match state::load_read_only(root, IDENTITY, parse_record::<IdentityRecord>).ok()? {
        LoadedRecord::Whole(record) | LoadedRecord::Previous { record, .. } => record
            .keys
            .iter()
            .find_map(|keys| keys.sealing().open(sealed).ok()),
        LoadedRecord::Nothing | LoadedRecord::Lost { .. } => None,
    }
}

/// A record from a newer agent version parses as `Ok(Err(_))`, so that it is not treated as
/// corrupt.
type ParsedState = Result<Durable, LoadStateError>;

fn parse_state(record: &RawValue) -> serde_json::Result<ParsedState> {
    match Durable::read(record.get().as_bytes()) {
        Err(LoadStateError::Unreadable(error)) => Err(error),
        result => Ok(result),
    }
}

/// Recovers the identity and the initial state from the two files.
fn recover(
    identity_record: LoadedRecord<IdentityRecord>,
    state: LoadedRecord<ParsedState>,
) -> Result<(IdentityRecord, RecoveredState), RecoveryError> {
    let mut problems = Vec::new();
    report_loss(&mut problems, IDENTITY, &identity_record);
    let identity_record = match identity_record {
        LoadedRecord::Nothing => Some(IdentityRecord::default()),
        // The backup lacks the newest keys if a rotation had only just generated them.
        LoadedRecord::Whole(identity_record)
        | LoadedRecord::Previous {
            record: identity_record,
            ..
        } => Some(identity_record),
        LoadedRecord::Lost { .. } => None,
    };

    report_loss(&mut problems, STATE, &state);
    let had_identity = identity_record
        .as_ref()
        .is_none_or(|identity_record| identity_record.identity.is_some());
    let identity_record = identity_record.unwrap_or_default();
    let after_loss = || {
        Durable::after_loss(
            identity_record.identity.clone(),
            identity_record.enrollment.clone(),
        )
    };
    let mut durable = match state {
        LoadedRecord::Nothing if had_identity => {
            problems.push(format!(
                "{STATE}: the file is missing, and any work in progress is lost"
            ));
            after_loss()
        }
        LoadedRecord::Nothing => Durable {
            enrollment: identity_record.enrollment.clone(),
            ..Durable::default()
        },
        LoadedRecord::Whole(durable) => durable.map_err(RecoveryError::Newer)?,
        LoadedRecord::Previous {
            record: Ok(backup), ..
        } => monotonic_state(backup, after_loss()),
        LoadedRecord::Previous { .. } | LoadedRecord::Lost { .. } => after_loss(),
    };

    let are_missing = |keys: &KeyPairs| !identity_record.holds(&keys.handle);
    if let Some(identity) = &durable.identity {
        // Without its signing key, the agent has lost its identity regardless of the record.
        if are_missing(&identity.active) {
            let agent = &identity.agent_id;
            problems.push(format!(
                "{IDENTITY}: the private keys of {agent} are missing"
            ));
            durable = Durable::after_loss(None, None);
        }
    } else if let Some(enrollment) = &mut durable.enrollment
        && enrollment.keys.as_ref().is_some_and(are_missing)
    {
        // The token may still be valid for new keys. If it is used up, the portal rejects it.
        enrollment.step = EnrollStep::MakeKeys;
    }
    Ok((identity_record, RecoveredState { durable, problems }))
}

/// Takes only monotonic state from the backup: finished operations, outdated or banned releases,
/// and revocations. Work that was in progress may have finished since.
fn monotonic_state(backup: Durable, after_loss: Durable) -> Durable {
    Durable {
        floor: backup.floor,
        bans: backup.bans,
        finished: Arc::clone(&backup.finished),
        undeliverable: backup.undeliverable,
        days: backup.days,
        revocations: backup.revocations,
        addons: backup.addons,
        ..after_loss
    }
}

fn report_loss<T>(problems: &mut Vec<String>, name: &str, loaded: &LoadedRecord<T>) {
    let (reason, evidence_path) = match loaded {
        LoadedRecord::Nothing | LoadedRecord::Whole(_) => return,
        LoadedRecord::Previous {
            lost: reason,
            kept: evidence_path,
            ..
        }
        | LoadedRecord::Lost {
            lost: reason,
            kept: evidence_path,
        } => (reason, evidence_path),
    };
    let evidence = match evidence_path {
        Some(file) => format!("; it is kept as {}", file.display()),
        None => String::new(),
    };
    problems.push(format!("{name}: {reason}{evidence}"));
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use agent_core::pbx::durable::IdleReason;
    use protocol::time::Timestamp;
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;

    struct Node(tempfile::TempDir);

    impl Node {
        fn state_dir(&self) -> StateDir {
            StateDir::open(&Root::new(self.0.path())).unwrap()
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join("var/lib/pbx-agent").join(name)
        }

        fn restart(&self) -> RecoveredState {
            Records::open(&self.state_dir()).unwrap().1
        }
    }

    fn identity(handle: KeyHandle) -> Identity {
        Identity {
            agent_id: "agt_1".parse().unwrap(),
            active: KeyPairs {
                handle,
                created_at: Timestamp::from_unix_ms(0),
            },
            other: None,
        }
    }

    /// A node whose agent is enrolled and has stored its state twice, with `floor` 1 and then 2.
    fn enrolled() -> Node {
        let node = Node(tempfile::tempdir().unwrap());
        let state_dir = node.state_dir();
        let (mut records, first) = Records::open(&state_dir).unwrap();
        assert!(first.durable.identity.is_none() && !first.durable.is_after_loss);
        let handle = records.add_keys([1; 32], [2; 32]).unwrap();
        for floor in [1, 2] {
            let durable = Durable {
                identity: Some(identity(handle)),
                floor,
                ..Durable::default()
            };
            records.store(&durable).unwrap();
        }
        drop(records);
        drop(state_dir);
        node
    }

    #[test]
    fn file_5_keys_survive_restart_and_are_redacted() {
        let node = enrolled();
        let state_dir = node.state_dir();
        let (records, recovered) = Records::open(&state_dir).unwrap();
        let handle = recovered.durable.identity.unwrap().active.handle;
        assert_eq!(recovered.problems, [""; 0]);
        let signature = SigningKey::from_seed([1; 32]).sign(b"x");
        assert_eq!(records.sign(&handle, b"x"), Some(signature));
        assert!(!format!("{records:?}").contains("1, 1, 1"));
    }

    #[test]
    fn file_6_progress_is_stored_in_state_file() {
        let node = enrolled();
        let file: serde_json::Value =
            serde_json::from_slice(&fs::read(node.path(STATE)).unwrap()).unwrap();
        assert_eq!(file["record"]["floor"], 2);
        assert_eq!(node.restart().durable.floor, 2);
    }

    // rule FILE-13: the portal resends lost state, and monotonic state is recovered from the
    // backup.
    #[test]
    fn file_13_lost_state_preserves_identity() {
        let node = enrolled();
        fs::write(node.path(STATE), "{}").unwrap();
        let RecoveredState { durable, problems } = node.restart();
        assert!(durable.identity.is_some() && durable.is_after_loss);
        assert_eq!((durable.floor, &durable.idle), (1, &None));
        let evidence = node.path("state.json.corrupt-1");
        let expected = format!(
            "state.json: it is not a state file; it is kept as {}",
            evidence.display()
        );
        assert_eq!(problems, [expected]);

        let node = enrolled();
        for name in [STATE, "state.json.1"] {
            fs::remove_file(node.path(name)).unwrap();
        }
        let durable = node.restart().durable;
        assert!(durable.identity.is_some() && durable.is_after_loss);
    }

    /// A node whose agent is enrolling, before or after the portal's response.
    fn enrolling(step: EnrollStep) -> Node {
        let node = Node(tempfile::tempdir().unwrap());
        let state_dir = node.state_dir();
        let (mut records, _) = Records::open(&state_dir).unwrap();
        let new_identity = identity(records.add_keys([1; 32], [2; 32]).unwrap());
        let enrollment = Enrollment {
            step,
            attempt: 1,
            keys: Some(new_identity.active),
            server_id: None,
            refusals: 2,
        };
        let durable = Durable {
            identity: (step > EnrollStep::StoreAnswer).then_some(new_identity),
            enrollment: Some(Box::new(enrollment)),
            ..Durable::default()
        };
        for _ in 0..2 {
            records.store(&durable).unwrap();
        }
        drop(records);
        drop(state_dir);
        node
    }

    // rule ENR-12: a crash neither loses a correction nor grants its attempts twice.
    #[test]
    fn enr_12_settings_are_stored_only_with_the_reopened_enrollment() {
        let node = enrolling(EnrollStep::Ask);
        let hash = protocol::hash::Sha256Hex::of(b"corrected");
        let settings = EnrollmentSettings {
            credentials: hash,
            request: hash,
        };
        // A directory in place of the backup makes the write of `state.json` fail.
        let obstacle = node.path("state.json.1");
        fs::remove_file(&obstacle).unwrap();
        for (is_writable, is_reopened) in [(false, true), (true, true), (true, false)] {
            let state_dir = node.state_dir();
            let (mut records, mut recovered) = Records::open(&state_dir).unwrap();
            let reopened = records.reopen_enrollment(settings, &mut recovered.durable);
            assert_eq!(reopened, is_reopened);
            if !is_writable {
                fs::create_dir(&obstacle).unwrap();
            }
            assert_eq!(records.store(&recovered.durable).is_ok(), is_writable);
            if !is_writable {
                fs::remove_dir(&obstacle).unwrap();
            }
        }
        assert_eq!(node.restart().durable.enrollment.unwrap().refusals, 0);
    }

    // rules FILE-13, ENR-11: the portal does not repeat an enrollment response.
    #[test]
    fn file_13_lost_state_preserves_enrollment_progress() {
        for step in [EnrollStep::Ask, EnrollStep::DropToken, EnrollStep::WaitApi] {
            let node = enrolling(step);
            let before = node.restart().durable;
            fs::write(node.path(STATE), "x").unwrap();
            fs::remove_file(node.path("state.json.1")).unwrap();
            let RecoveredState { durable, problems } = node.restart();
            assert_eq!(durable, before, "{step}");
            assert_eq!(problems.len(), 1, "{problems:?}");
        }
    }

    // rule FILE-13: keys that the portal has not accepted are generated again, because the token is
    // still valid.
    #[test]
    fn file_13_regenerates_lost_keys_before_enrollment() {
        let node = enrolling(EnrollStep::Ask);
        fs::write(node.path(IDENTITY), "x").unwrap();
        fs::remove_file(node.path("identity.json.1")).unwrap();
        let durable = node.restart().durable;
        let enrollment = durable.enrollment.unwrap();
        assert_eq!(
            (durable.idle, enrollment.step, enrollment.refusals),
            (None, EnrollStep::MakeKeys, 2)
        );
    }

    // rule FILE-13: a newer agent wrote the file and was then rolled back (UPD-2).
    #[test]
    fn file_13_unparsable_record_is_preserved_as_evidence() {
        for name in [IDENTITY, STATE] {
            let node = enrolled();
            let state_dir = node.state_dir();
            let (mut file, _) = state_dir.record(name).unwrap();
            let newer = r#"{"schema":1,"identity":{"by":"a newer agent"},"keys":[]}"#;
            let newer = RawValue::from_string(newer.to_owned()).unwrap();
            file.write(&newer).unwrap();
            drop(state_dir);
            let RecoveredState { durable, problems } = node.restart();
            assert!(durable.identity.is_some() && durable.idle.is_none());
            assert!(problems[0].contains("cannot read it"), "{problems:?}");
            let evidence = node.path(&format!("{name}.corrupt-1"));
            assert!(
                fs::read_to_string(evidence)
                    .unwrap()
                    .contains("a newer agent")
            );
        }
    }

    /// The first byte of each signing key in a file.
    fn keys_in(node: &Node, name: &str) -> Vec<u64> {
        let file: serde_json::Value =
            serde_json::from_slice(&fs::read(node.path(name)).unwrap()).unwrap();
        let keys = file["record"]["keys"].as_array().unwrap().iter();
        keys.map(|keys| keys["signing"][0].as_u64().unwrap())
            .collect()
    }

    /// Adds keys and makes them the active ones, as a rotation does before it deletes the others.
    fn activate_keys(records: &mut Records<'_>, byte: u8) -> KeyHandle {
        let handle = records.add_keys([byte; 32], [byte + 1; 32]).unwrap();
        let durable = Durable {
            identity: Some(identity(handle)),
            ..Durable::default()
        };
        records.store(&durable).unwrap();
        handle
    }

    /// A node whose rotation has deleted the old keys from `identity.json` only.
    fn with_deleted_keys_in_backup() -> Node {
        let node = enrolled();
        let state_dir = node.state_dir();
        let (mut records, _) = Records::open(&state_dir).unwrap();
        activate_keys(&mut records, 3);
        let mut record = records.identity_record.clone();
        record.keys.remove(0);
        records.store_identity(record).unwrap();
        assert_eq!(keys_in(&node, "identity.json.1"), [1, 3]);
        drop(records);
        drop(state_dir);
        node
    }

    // rule FILE-5
    #[test]
    fn file_5_rotation_deletes_keys_from_the_backup_unless_they_open_a_secret() {
        let node = enrolled();
        let state_dir = node.state_dir();
        let (mut records, _) = Records::open(&state_dir).unwrap();
        let first = records.first_keys().unwrap();
        let mut rng = StdRng::from_seed([0; 32]);
        let secret = protocol::seal::seal(&first.sealing, b"token", &mut rng);
        for byte in [3, 5] {
            let handle = activate_keys(&mut records, byte);
            records.forget_keys_before(&handle, &[&secret]).unwrap();
        }
        for name in [IDENTITY, "identity.json.1"] {
            assert_eq!(keys_in(&node, name), [1, 5], "{name}");
        }
        drop(records);

        // The backup is a file of its own, and can still replace a damaged record.
        fs::write(node.path(IDENTITY), "x").unwrap();
        let (records, recovered) = Records::open(&state_dir).unwrap();
        assert!(recovered.durable.identity.is_some());
        assert_eq!(records.open_sealed(&secret).unwrap().expose(), b"token");
    }

    // rule FILE-5
    #[test]
    fn file_5_start_deletes_keys_that_only_the_backup_has() {
        for is_backup_cut in [false, true] {
            let node = with_deleted_keys_in_backup();
            if is_backup_cut {
                let text = fs::read(node.path("identity.json.1")).unwrap();
                fs::write(node.path("identity.json.1"), &text[..text.len() - 1]).unwrap();
            }
            assert_eq!(node.restart().problems, [""; 0]);
            assert_eq!(keys_in(&node, "identity.json.1"), [3]);

            let before = fs::read(node.path(IDENTITY)).unwrap();
            node.restart();
            assert_eq!(fs::read(node.path(IDENTITY)).unwrap(), before);
        }
    }

    // rule FILE-5
    #[test]
    fn file_5_backup_with_the_only_copy_of_the_active_keys_stays() {
        let node = with_deleted_keys_in_backup();
        fs::copy(enrolled().path(IDENTITY), node.path(IDENTITY)).unwrap();
        assert!(node.restart().durable.identity.is_none());
        assert_eq!(keys_in(&node, "identity.json.1"), [1, 3]);
    }

    // rule FILE-13: an agent without its keys has no identity and goes idle.
    #[test]
    fn file_13_lost_identity_makes_agent_idle() {
        let node = enrolled();
        for name in [IDENTITY, "identity.json.1"] {
            fs::write(node.path(name), "").unwrap();
        }
        // `peek` returns the same as a starting agent, both before and after the file is set aside.
        let peeked = || peek(&Root::new(node.0.path())).unwrap();
        for RecoveredState { durable, problems } in [peeked(), node.restart(), peeked()] {
            assert_eq!(durable.idle, Some(IdleReason::IdentityLost));
            assert_eq!(problems.len(), 2, "{problems:?}");
        }
    }
}
