//! Keys, sealed secrets and the enrollment record.

use std::sync::Arc;

use agent_core::machine::KeyHandle;
use agent_core::pbx::TaskOutput;
use protocol::pbx::enroll::EnrollResponse;
use protocol::seal::{Sealed, SealingPublicKey, Secret};
use protocol::sign::SigningPublicKey;
use protocol::sign::rotation_proof_bytes;
use sha2::{Digest as _, Sha256};

use super::effects::{EffectCounter, TaskError};
use super::{Bootstrap, Keys, SimHost};
use crate::boxes;
use crate::sealing::SealingKey;
use crate::signing::NodeKey;

/// How many secrets stay cached besides those of the enrollment and of the latest message.
const OLDER_SECRETS_MAX: usize = 8;

impl SimHost {
    pub(super) fn make_first_keys(
        &mut self,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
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
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let old_index = self
            .keys
            .iter()
            .position(|keys| keys.handle.signing == *old);
        let Some(old_index) = old_index else {
            return Err(format!("there is no key {} on this node", old.key_id()).into());
        };
        effects.next()?;
        self.keys.truncate(old_index + 1);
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
        stored_values: &[Sealed],
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        if !self.holds(new) {
            let key = new.signing.key_id();
            return Err(format!("there is no key {key} on this node").into());
        }
        effects.next()?;
        let bootstrap_values = self.bootstrap.iter().flat_map(Bootstrap::sealed);
        let needed = bootstrap_values
            .chain(stored_values)
            .filter_map(|sealed| self.decrypt(sealed));
        let needed: Vec<KeyHandle> = needed.map(|(keys, _)| keys.handle).collect();
        self.keys
            .retain(|keys| keys.handle == *new || needed.contains(&keys.handle));
        for keys in &mut self.keys {
            keys.is_retired = keys.handle != *new;
        }
        Ok(TaskOutput::Plain)
    }

    pub(super) fn store_bootstrap(
        &mut self,
        response: &Arc<EnrollResponse>,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        self.bootstrap = Some(Bootstrap::from(&**response));
        Ok(TaskOutput::Plain)
    }

    pub(super) fn drop_token(
        &mut self,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        self.token_dropped = true;
        Ok(TaskOutput::Plain)
    }

    pub(super) fn make_keys(&mut self) -> &Keys {
        self.keys_generated += 1;
        let seed = |purpose: &[u8]| -> [u8; 32] {
            let mut hash = Sha256::new();
            hash.update(self.server.key_seed.to_le_bytes());
            hash.update(self.keys_generated.to_le_bytes());
            hash.update(purpose);
            hash.finalize().into()
        };
        let (signing, public) = NodeKey::from_seed(seed(b"signing"));
        let sealing = SealingKey::from_seed(seed(b"sealing"));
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
        self.keys.last().expect("a key was just pushed")
    }

    /// Decrypts secrets for an observer. A secret that is sealed to another key yields `None`.
    ///
    /// The results are cached, so that the agent does not pay for opening the same values again.
    pub fn reveal(&mut self, sealed: &[Sealed]) -> Vec<Option<Arc<Secret>>> {
        self.open_new(sealed)
    }

    /// Decrypts and caches the secrets of one message. A retired key opens none of them (SEAL-3).
    pub(super) fn open_new<'a>(
        &mut self,
        values: impl IntoIterator<Item = &'a Sealed>,
    ) -> Vec<Option<Arc<Secret>>> {
        let cached = self.decrypted.len();
        let secrets: Vec<_> = values
            .into_iter()
            .map(|sealed| {
                let (keys, secret) = self.decrypt(sealed)?;
                let key = keys.handle.sealing;
                let is_retired = keys.is_retired;
                self.decrypted.retain(|it| it.sealed != *sealed);
                self.decrypted.reserve_exact(1);
                self.decrypted.push(Decrypted {
                    sealed: sealed.clone(),
                    secret: Arc::clone(&secret),
                    key,
                });
                (!is_retired).then_some(secret)
            })
            .collect();
        if self.decrypted.len() > cached {
            let older = self
                .decrypted
                .len()
                .saturating_sub(secrets.len() + OLDER_SECRETS_MAX);
            let enrolled = self.bootstrap.as_ref().map(Bootstrap::sealed);
            self.decrypted
                .extract_if(..older, |entry| {
                    !enrolled.is_some_and(|all| all.contains(&&entry.sealed))
                })
                .for_each(drop);
        }
        secrets
    }

    /// Decrypts with any of the node's keys, including retired ones.
    pub(super) fn open_one(&self, sealed: &Sealed) -> Option<Arc<Secret>> {
        self.decrypt(sealed).map(|(_, secret)| secret)
    }

    /// Returns the secret with the keys that open it. A cached one counts only while the node has
    /// those.
    fn decrypt(&self, sealed: &Sealed) -> Option<(&Keys, Arc<Secret>)> {
        let mut keys = self.keys.iter().rev();
        match self.decrypted.iter().find(|it| it.sealed == *sealed) {
            Some(cached) => Some((
                keys.find(|it| it.handle.sealing == cached.key)?,
                Arc::clone(&cached.secret),
            )),
            None => unseal(keys, sealed).map(|(keys, secret)| (keys, Arc::new(secret))),
        }
    }
}

/// A sealed value with its content and its recipient.
#[derive(Debug)]
pub(super) struct Decrypted {
    sealed: Sealed,
    secret: Arc<Secret>,
    key: SealingPublicKey,
}

/// Opens a box and returns the key that opened it. Every key is tried on a [fake box](boxes) first,
/// because a real attempt costs an X25519 multiplication even when it fails.
fn unseal<'a>(
    mut keys: impl Iterator<Item = &'a Keys> + Clone,
    sealed: &Sealed,
) -> Option<(&'a Keys, Secret)> {
    let fake = keys
        .clone()
        .find_map(|it| Some((it, boxes::open(&it.handle.sealing, sealed)?)));
    fake.or_else(|| keys.find_map(|it| Some((it, it.sealing.open(sealed).ok()?))))
}
