//! Keys, sealed secrets and the enrollment record.

use std::sync::Arc;

use agent_core::machine::KeyHandle;
use agent_core::pbx::task::TaskOutput;
use protocol::pbx::enroll::EnrollResponse;
use protocol::seal::{Sealed, SealingSecretKey, Secret};
use protocol::sign::SigningPublicKey;
use protocol::sign::rotation_proof_bytes;
use sha2::{Digest as _, Sha256};

use super::effects::{Effects, Undone};
use super::{Bootstrap, Keys, SimHost};
use crate::boxes;
use crate::signing::NodeKey;

/// Bounds the cache of opened secrets if the agent never opens any, which would replace it.
const REVEALED_MAX: usize = 16;

impl SimHost {
    pub(super) fn make_first_keys(&mut self, effects: &mut Effects) -> Result<TaskOutput, Undone> {
        if self.keys.is_empty() {
            effects.next()?;
            self.make_keys();
        }
        Ok(TaskOutput::Keys {
            handle: self.keys[0].handle,
            proof: None,
        })
    }

    pub(super) fn make_next_keys(
        &mut self,
        old: &SigningPublicKey,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        let kept = (self.keys.iter()).position(|keys| keys.handle.signing == *old);
        let Some(kept) = kept else {
            return Err(format!("there is no key {} on this node", old.key_id()).into());
        };
        effects.next()?;
        self.keys.truncate(kept + 1);
        self.opened.clear();
        let new = self.make_keys();
        let proof = new
            .signing
            .sign(&rotation_proof_bytes(old, &new.handle.signing));
        Ok(TaskOutput::Keys {
            handle: new.handle,
            proof: Some(proof),
        })
    }

    pub(super) fn promote_keys(
        &mut self,
        new: &KeyHandle,
        taken: &[Sealed],
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        if !self.keys.iter().any(|keys| keys.handle == *new) {
            let key = new.signing.key_id();
            return Err(format!("there is no key {key} on this node").into());
        }
        effects.next()?;
        let answer = self.bootstrap.iter().flat_map(Bootstrap::sealed);
        let needed = answer
            .chain(taken)
            .filter_map(|sealed| unseal(self.keys.iter(), sealed));
        let needed: Vec<KeyHandle> = needed.map(|(handle, _)| handle).collect();
        self.keys
            .retain(|keys| keys.handle == *new || needed.contains(&keys.handle));
        for keys in &mut self.keys {
            keys.is_retired = keys.handle != *new;
        }
        self.opened.clear();
        Ok(TaskOutput::Plain)
    }

    pub(super) fn store_bootstrap(
        &mut self,
        answer: &Arc<EnrollResponse>,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        effects.next()?;
        self.bootstrap = Some(Bootstrap::from(&**answer));
        Ok(TaskOutput::Plain)
    }

    pub(super) fn drop_token(&mut self, effects: &mut Effects) -> Result<TaskOutput, Undone> {
        effects.next()?;
        self.token_dropped = true;
        Ok(TaskOutput::Plain)
    }

    pub(super) fn make_keys(&mut self) -> &Keys {
        self.keys_made += 1;
        let seed = |purpose: &[u8]| -> [u8; 32] {
            let mut hash = Sha256::new();
            hash.update(self.server.key_seed.to_le_bytes());
            hash.update(self.keys_made.to_le_bytes());
            hash.update(purpose);
            hash.finalize().into()
        };
        let (signing, public) = NodeKey::from_seed(seed(b"signing"));
        let sealing = SealingSecretKey::from_seed(seed(b"sealing"));
        let handle = KeyHandle {
            signing: public,
            sealing: sealing.public(),
        };
        self.keys.reserve_exact(1);
        self.keys.push(Keys {
            handle,
            signing,
            sealing,
            is_retired: false,
        });
        self.keys.last().expect("one was pushed just now")
    }

    /// Decrypts secrets for an observer; none for one that is sealed to another key.
    ///
    /// The results are cached, so that the agent does not pay for opening the same values again.
    pub fn reveal(&mut self, sealed: &[Sealed]) -> Vec<Option<Arc<Secret>>> {
        let secrets: Vec<_> = (sealed.iter())
            .map(|sealed| self.open_by(sealed, |keys| !keys.is_retired))
            .collect();
        if self.opened.len() > REVEALED_MAX {
            self.opened.clear();
        }
        for (sealed, secret) in sealed.iter().zip(&secrets) {
            if let Some(secret) = secret
                && !self.opened.iter().any(|(known, _)| known == sealed)
            {
                self.opened.push((sealed.clone(), Arc::clone(secret)));
            }
        }
        secrets
    }

    /// All other keys are forgotten, and with them what was opened.
    pub(super) fn open_one(&self, sealed: &Sealed) -> Option<Arc<Secret>> {
        self.open_by(sealed, |_| true)
    }

    pub(super) fn open_by(
        &self,
        sealed: &Sealed,
        with: impl Fn(&&Keys) -> bool + Clone,
    ) -> Option<Arc<Secret>> {
        if let Some((_, secret)) = self.opened.iter().find(|(known, _)| known == sealed) {
            return Some(Arc::clone(secret));
        }
        let newest_first = self.keys.iter().rev().filter(with);
        unseal(newest_first, sealed).map(|(_, secret)| Arc::new(secret))
    }
}

/// Opens a box, and returns the key that did. Every key is tried on a [stand-in box](boxes) first, because a real attempt costs
/// an X25519 multiplication even when it fails.
fn unseal<'a>(
    mut keys: impl Iterator<Item = &'a Keys> + Clone,
    sealed: &Sealed,
) -> Option<(KeyHandle, Secret)> {
    let stand_in = keys
        .clone()
        .find_map(|it| Some((it.handle, boxes::open(&it.handle.sealing, sealed)?)));
    stand_in.or_else(|| keys.find_map(|it| Some((it.handle, it.sealing.open(sealed).ok()?))))
}
