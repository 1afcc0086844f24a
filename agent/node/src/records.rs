//! What an agent knows after a start: who it is, with its private keys and the enrollment that makes it so, in `identity.json`
//! (FILE-5), and all the rest in `state.json` (FILE-6).
//!
//! The engine has one durable record; here it is in two files, since the one outlives the other: what is in `state.json` the
//! portal can give again, and a lost identity ends an agent (FILE-13).

use std::fmt;
use std::sync::Arc;

use agent_core::machine::KeyHandle;
use agent_core::pbx::durable::{
    Durable, EnrollStep, Enrollment, Identity, KeyPairs, LoadStateError,
};
use agent_drive::files::Root;
use protocol::seal::{Sealed, SealingSecretKey, Secret};
use protocol::sign::{Signature, SigningKey, SigningPublicKey};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use zeroize::Zeroizing;

use crate::state::{self, Found, RecordFile, StateFolder, Unusable, parsed};

const IDENTITY: &str = "identity.json";
const STATE: &str = "state.json";

/// Both files, open.
#[derive(Debug)]
pub struct Records<'a> {
    identity: RecordFile<'a>,
    state: RecordFile<'a>,
    who: Who,
}

/// What an agent starts with.
#[derive(Debug)]
pub struct Remembered {
    /// The engine's record.
    pub durable: Durable,
    /// What was lost, in words, with the file that is kept as evidence (FILE-13).
    pub problems: Vec<String>,
}

/// Why an agent cannot start with what is there.
#[derive(Debug, thiserror::Error)]
pub enum NotRemembered {
    /// The directory or a file in it.
    #[error(transparent)]
    Unusable(#[from] Unusable),
    /// A newer program has written the record.
    #[error("{STATE}: {0}")]
    Newer(LoadStateError),
}

/// What is in `identity.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Who {
    identity: Option<Identity>,
    /// Until it is through.
    #[serde(default)]
    enrollment: Option<Box<Enrollment>>,
    /// In the order in which they were made: those in use, two during a rotation (OP-9), and before them retired ones.
    keys: Vec<Keys>,
}

/// A signing and a sealing key pair.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Keys {
    signing: Seed,
    sealing: Seed,
    /// The portal knows later ones. These open what the node keeps, and nothing that comes (SEAL-3).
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

impl Who {
    fn holds(&self, handle: &KeyHandle) -> bool {
        self.keys.iter().any(|keys| keys.handle() == *handle)
    }
}

impl<'a> Records<'a> {
    /// Opens both files of a state directory, and tells what an agent starts with.
    ///
    /// # Errors
    /// When a file cannot be read at all, or a newer program has written it.
    pub fn open(folder: &'a StateFolder) -> Result<(Self, Remembered), NotRemembered> {
        let (identity, who) = folder.record_of(IDENTITY, parsed)?;
        let (state, found) = folder.record_of(STATE, durable)?;
        let is_before = matches!(who, Found::Previous { .. });
        let (who, remembered) = remember(who, found)?;
        let mut records = Self {
            identity,
            state,
            who,
        };
        if is_before {
            // One copy is none. A disk that does not take it is told with the next record.
            let _ = records.replace_who(records.who.clone());
        }
        Ok((records, remembered))
    }

    /// Keeps the engine's record. Who the agent is comes first: a state without it is a lost identity.
    ///
    /// # Errors
    /// As the file system has it; the record before is there then.
    pub fn store(&mut self, durable: &Durable) -> Result<(), Unusable> {
        let known = (&self.who.identity, &self.who.enrollment);
        if (&durable.identity, &durable.enrollment) != known {
            self.replace_who(Who {
                identity: durable.identity.clone(),
                enrollment: durable.enrollment.clone(),
                keys: self.who.keys.clone(),
            })?;
        }
        let text = String::from_utf8(durable.to_json()).expect("JSON is text");
        let record = RawValue::from_string(text).expect("it was written as JSON");
        self.state.write(&record)
    }

    /// Keeps new key pairs of these random bytes, before anybody hears of them (ENR-1, R5).
    ///
    /// # Errors
    /// As the file system has it; then there are none.
    pub fn add_keys(
        &mut self,
        signing: [u8; 32],
        sealing: [u8; 32],
    ) -> Result<KeyHandle, Unusable> {
        let keys = Keys {
            signing: Seed(Zeroizing::new(signing)),
            sealing: Seed(Zeroizing::new(sealing)),
            is_retired: false,
        };
        let handle = keys.handle();
        let mut who = self.who.clone();
        who.keys.push(keys);
        self.replace_who(who)?;
        Ok(handle)
    }

    /// Forgets the keys that were made after these.
    ///
    /// # Errors
    /// As the file system has it; then none is forgotten.
    pub fn forget_keys_after(&mut self, last: &KeyHandle) -> Result<(), Unusable> {
        let mut who = self.who.clone();
        if let Some(at) = who.keys.iter().position(|keys| keys.handle() == *last) {
            who.keys.truncate(at + 1);
        }
        self.replace_who(who)
    }

    /// Forgets the keys that were made before these, but for those that some of this is sealed to.
    ///
    /// # Errors
    /// As the file system has it; then none is forgotten.
    pub fn forget_keys_before(
        &mut self,
        handle: &KeyHandle,
        kept: &[&Sealed],
    ) -> Result<(), Unusable> {
        let mut who = self.who.clone();
        who.keys.retain(|keys| {
            let opens = |sealed: &&Sealed| keys.sealing().open(sealed).is_ok();
            keys.handle() == *handle || kept.iter().any(opens)
        });
        for keys in &mut who.keys {
            keys.is_retired = keys.handle() != *handle;
        }
        self.replace_who(who)
    }

    /// The first keys that were made, if there are any (ENR-11).
    pub fn first_keys(&self) -> Option<KeyHandle> {
        self.who.keys.first().map(Keys::handle)
    }

    /// The keys that a signing key belongs to.
    pub fn keys_of(&self, signing: &SigningPublicKey) -> Option<KeyHandle> {
        let mut handles = self.who.keys.iter().map(Keys::handle);
        handles.find(|handle| handle.signing == *signing)
    }

    /// Whether the private halves of a handle are here.
    pub fn holds(&self, handle: &KeyHandle) -> bool {
        self.who.holds(handle)
    }

    /// Signs with a key that is here.
    pub fn sign(&self, handle: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        let keys = self.who.keys.iter().find(|keys| keys.handle() == *handle)?;
        Some(keys.signing().sign(bytes))
    }

    /// Whether something that comes opens: with the keys that the portal knows, or during a rotation those before (SEAL-3).
    pub fn opens(&self, sealed: &Sealed) -> bool {
        let mut keys = self.who.keys.iter().filter(|keys| !keys.is_retired);
        keys.any(|keys| keys.sealing().open(sealed).is_ok())
    }

    /// Opens what was sealed to any key that is here.
    pub fn open_sealed(&self, sealed: &Sealed) -> Option<Secret> {
        let mut keys = self.who.keys.iter();
        keys.find_map(|keys| keys.sealing().open(sealed).ok())
    }

    fn replace_who(&mut self, who: Who) -> Result<(), Unusable> {
        let text = serde_json::to_string(&who).expect("keys and an identity are JSON");
        let record = RawValue::from_string(text).expect("it was written as JSON");
        self.identity.write(&record)?;
        self.who = who;
        Ok(())
    }
}

/// What an agent would start with, for whoever only looks.
///
/// # Errors
/// As [`Records::open`].
pub(crate) fn peek(root: &Root) -> Result<Remembered, NotRemembered> {
    let who = state::look(root, IDENTITY, parsed)?;
    let found = state::look(root, STATE, durable)?;
    remember(who, found).map(|(_, remembered)| remembered)
}

/// What a newer program has written is none of this one's business, and no broken record.
type Kept = Result<Durable, LoadStateError>;

fn durable(record: &RawValue) -> serde_json::Result<Kept> {
    match Durable::read(record.get().as_bytes()) {
        Err(LoadStateError::Unreadable(why)) => Err(why),
        read => Ok(read),
    }
}

/// Who an agent is and what it starts with, by what is in its files.
fn remember(who: Found<Who>, state: Found<Kept>) -> Result<(Who, Remembered), NotRemembered> {
    let mut problems = Vec::new();
    told(&mut problems, IDENTITY, &who);
    let who = match who {
        Found::Nothing => Some(Who::default()),
        // The keys of the record before were in force until the last rotation, and the portal still knows them or says so.
        Found::Whole(who) | Found::Previous { record: who, .. } => Some(who),
        Found::Lost { .. } => None,
    };
    told(&mut problems, STATE, &state);
    let was_known = who.as_ref().is_none_or(|who| who.identity.is_some());
    let who = who.unwrap_or_default();
    let after_loss = || Durable::after_loss(who.identity.clone(), who.enrollment.clone());
    let mut durable = match state {
        Found::Nothing if was_known => {
            problems.push(format!(
                "{STATE}: the file is missing, and any work in progress is lost"
            ));
            after_loss()
        }
        Found::Nothing => Durable {
            enrollment: who.enrollment.clone(),
            ..Durable::default()
        },
        Found::Whole(durable) => durable.map_err(NotRemembered::Newer)?,
        Found::Previous {
            record: Ok(before), ..
        } => what_only_grows(before, after_loss()),
        Found::Previous { .. } | Found::Lost { .. } => after_loss(),
    };
    let are_gone = |keys: &KeyPairs| !who.holds(&keys.handle);
    if let Some(known) = &durable.identity {
        // Who cannot sign is nobody, whatever the record says.
        if are_gone(&known.active) {
            let agent = &known.agent_id;
            problems.push(format!(
                "{IDENTITY}: the private keys of {agent} are missing"
            ));
            durable = Durable::after_loss(None, None);
        }
    } else if let Some(enrollment) = &mut durable.enrollment
        && enrollment.keys.as_ref().is_some_and(are_gone)
    {
        // The token may be good for others still; if it is spent, the portal says so.
        enrollment.step = EnrollStep::MakeKeys;
    }
    Ok((who, Remembered { durable, problems }))
}

/// Of the record before a lost one counts what is never taken back: which operations have ended, which releases are too old or
/// left alone, whose access stays revoked. What was under way by then may be over.
fn what_only_grows(before: Durable, after_loss: Durable) -> Durable {
    Durable {
        floor: before.floor,
        bans: before.bans,
        finished: Arc::clone(&before.finished),
        undeliverable: before.undeliverable,
        days: before.days,
        revocations: before.revocations,
        addons: before.addons,
        ..after_loss
    }
}

fn told<T>(problems: &mut Vec<String>, name: &str, found: &Found<T>) {
    let (lost, kept) = match found {
        Found::Nothing | Found::Whole(_) => return,
        Found::Previous { lost, kept, .. } | Found::Lost { lost, kept } => (lost, kept),
    };
    let evidence = match kept {
        Some(file) => format!("; it is kept as {}", file.display()),
        None => String::new(),
    };
    problems.push(format!("{name}: {lost}{evidence}"));
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use agent_core::pbx::durable::IdleReason;
    use protocol::time::Timestamp;

    use super::*;

    struct Node(tempfile::TempDir);

    impl Node {
        fn folder(&self) -> StateFolder {
            StateFolder::open(&Root::new(self.0.path())).unwrap()
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join("var/lib/pbx-agent").join(name)
        }

        fn starts(&self) -> Remembered {
            Records::open(&self.folder()).unwrap().1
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

    /// A node whose agent is enrolled and has written its record twice, with floor 1 and then 2.
    fn enrolled() -> Node {
        let node = Node(tempfile::tempdir().unwrap());
        let folder = node.folder();
        let (mut records, first) = Records::open(&folder).unwrap();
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
        drop(folder);
        node
    }

    #[test]
    fn file_5_keys_outlive_a_start_and_are_shown_nowhere() {
        let node = enrolled();
        let folder = node.folder();
        let (records, remembered) = Records::open(&folder).unwrap();
        let handle = remembered.durable.identity.unwrap().active.handle;
        assert_eq!(remembered.problems, [""; 0]);
        let signed = SigningKey::from_seed([1; 32]).sign(b"x");
        assert_eq!(records.sign(&handle, b"x"), Some(signed));
        assert!(!format!("{records:?}").contains("1, 1, 1"));
    }

    #[test]
    fn file_6_what_an_agent_was_at_is_in_its_state_file() {
        let node = enrolled();
        let file: serde_json::Value =
            serde_json::from_slice(&fs::read(node.path(STATE)).unwrap()).unwrap();
        assert_eq!(file["record"]["floor"], 2);
        assert_eq!(node.starts().durable.floor, 2);
    }

    // rule FILE-13: a lost state comes from the portal again, and what is never taken back from the record before.
    #[test]
    fn file_13_a_lost_state_keeps_who_the_agent_is() {
        let node = enrolled();
        fs::write(node.path(STATE), "{}").unwrap();
        let Remembered { durable, problems } = node.starts();
        assert!(durable.identity.is_some() && durable.is_after_loss);
        assert_eq!((durable.floor, &durable.idle), (1, &None));
        let evidence = node.path("state.json.corrupt-1");
        let told = format!(
            "state.json: it is not a state file; it is kept as {}",
            evidence.display()
        );
        assert_eq!(problems, [told]);

        let node = enrolled();
        for name in [STATE, "state.json.1"] {
            fs::remove_file(node.path(name)).unwrap();
        }
        let durable = node.starts().durable;
        assert!(durable.identity.is_some() && durable.is_after_loss);
    }

    /// A node whose agent is being enrolled, before or after the portal's answer.
    fn enrolling(step: EnrollStep) -> Node {
        let node = Node(tempfile::tempdir().unwrap());
        let folder = node.folder();
        let (mut records, _) = Records::open(&folder).unwrap();
        let known = identity(records.add_keys([1; 32], [2; 32]).unwrap());
        let enrollment = Enrollment {
            step,
            attempt: 1,
            keys: Some(known.active),
            server_id: None,
            refusals: 2,
        };
        let durable = Durable {
            identity: (step > EnrollStep::StoreAnswer).then_some(known),
            enrollment: Some(Box::new(enrollment)),
            ..Durable::default()
        };
        for _ in 0..2 {
            records.store(&durable).unwrap();
        }
        drop(records);
        drop(folder);
        node
    }

    // rules FILE-13, ENR-11: the portal does not give an enrollment again that it has answered.
    #[test]
    fn file_13_a_lost_state_keeps_how_far_the_enrollment_has_come() {
        for step in [EnrollStep::Ask, EnrollStep::DropToken, EnrollStep::WaitApi] {
            let node = enrolling(step);
            let before = node.starts().durable;
            fs::write(node.path(STATE), "x").unwrap();
            fs::remove_file(node.path("state.json.1")).unwrap();
            let Remembered { durable, problems } = node.starts();
            assert_eq!(durable, before, "{step}");
            assert_eq!(problems.len(), 1, "{problems:?}");
        }
    }

    // rule FILE-13: keys that no portal has taken are made anew; the token is good for them.
    #[test]
    fn file_13_lost_keys_that_no_portal_knows_are_made_anew() {
        let node = enrolling(EnrollStep::Ask);
        fs::write(node.path(IDENTITY), "x").unwrap();
        fs::remove_file(node.path("identity.json.1")).unwrap();
        let durable = node.starts().durable;
        let enrollment = durable.enrollment.unwrap();
        assert_eq!(
            (durable.idle, enrollment.step, enrollment.refusals),
            (None, EnrollStep::MakeKeys, 2)
        );
    }

    // rule FILE-13: a newer agent was here, and was put back (UPD-2).
    #[test]
    fn file_13_a_whole_record_that_says_nothing_to_this_program_is_kept_as_evidence() {
        for name in [IDENTITY, STATE] {
            let node = enrolled();
            let folder = node.folder();
            let (mut file, _) = folder.record(name).unwrap();
            let newer = r#"{"schema":1,"identity":{"by":"a newer agent"},"keys":[]}"#;
            let newer = RawValue::from_string(newer.to_owned()).unwrap();
            file.write(&newer).unwrap();
            drop(folder);
            let Remembered { durable, problems } = node.starts();
            assert!(durable.identity.is_some() && durable.idle.is_none());
            assert!(problems[0].contains("cannot read it"), "{problems:?}");
            let kept = node.path(&format!("{name}.corrupt-1"));
            assert!(fs::read_to_string(kept).unwrap().contains("a newer agent"));
        }
    }

    // rule FILE-13: without its keys an agent is nobody, and idles.
    #[test]
    fn file_13_a_lost_identity_idles() {
        let node = enrolled();
        for name in [IDENTITY, "identity.json.1"] {
            fs::write(node.path(name), "").unwrap();
        }
        // Whoever looks is told the same as the agent that starts, before and after it has set the file aside.
        let looked = || peek(&Root::new(node.0.path())).unwrap();
        for Remembered { durable, problems } in [looked(), node.starts(), looked()] {
            assert_eq!(durable.idle, Some(IdleReason::IdentityLost));
            assert_eq!(problems.len(), 2, "{problems:?}");
        }
    }
}
