//! Real sealed boxes for simulated nodes and the embedded portal, with the same bytes as
//! [`protocol::seal`].
//!
//! X25519 is a large part of an enrollment's cost on both sides. The `fast-signing` feature takes
//! it from aws-lc. Whatever that does not accept is left to `protocol`, so errors are those of a
//! real node.

use protocol::seal::{Sealed, SealingPublicKey, SealingSecretKey, Secret, Unopenable};
use rand_chacha::ChaCha20Rng;

/// Creates a box. Has the signature of [`portal_core::Settings::seal`].
pub fn seal(recipient: &SealingPublicKey, secret: &[u8], rng: &mut ChaCha20Rng) -> Sealed {
    #[cfg(feature = "fast-signing")]
    if let Some(sealed) = fast::seal(recipient, secret, rng) {
        return sealed;
    }
    protocol::seal::seal(recipient, secret, rng)
}

/// A simulated node's [`SealingSecretKey`].
#[derive(Debug)]
pub(crate) struct SealingKey {
    key: SealingSecretKey,
    #[cfg(feature = "fast-signing")]
    fast: Option<fast::KeyPair>,
}

impl SealingKey {
    pub(crate) fn from_seed(seed: [u8; 32]) -> Self {
        Self {
            key: SealingSecretKey::from_seed(seed),
            #[cfg(feature = "fast-signing")]
            fast: fast::KeyPair::new(&seed),
        }
    }

    pub(crate) fn public(&self) -> SealingPublicKey {
        #[cfg(feature = "fast-signing")]
        if let Some(pair) = &self.fast {
            return SealingPublicKey(pair.public);
        }
        self.key.public()
    }

    pub(crate) fn open(&self, sealed: &Sealed) -> Result<Secret, Unopenable> {
        #[cfg(feature = "fast-signing")]
        if let Some(secret) = self.fast.as_ref().and_then(|it| it.open(sealed)) {
            return Ok(secret);
        }
        self.key.open(sealed)
    }
}

#[cfg(feature = "fast-signing")]
mod fast {
    use aws_lc_rs::agreement::{PrivateKey, UnparsedPublicKey, X25519, agree};
    use blake2::{Blake2b, Digest as _};
    use crypto_secretbox::aead::Aead as _;
    use crypto_secretbox::consts::U24;
    use crypto_secretbox::{Kdf as _, Key, KeyInit as _, Nonce, XSalsa20Poly1305};
    use rand_chacha::rand_core::Rng as _;

    use super::ChaCha20Rng;
    use protocol::seal::{Sealed, SealingPublicKey, Secret};

    pub(super) fn seal(
        recipient: &SealingPublicKey,
        secret: &[u8],
        rng: &mut ChaCha20Rng,
    ) -> Option<Sealed> {
        let mut seed = [0; 32];
        rng.fill_bytes(&mut seed);
        let ephemeral = KeyPair::new(&seed)?;
        let cipher = ephemeral.cipher(&recipient.0)?;
        let ciphertext = cipher
            .encrypt(&nonce(&ephemeral.public, &recipient.0), secret)
            .ok()?;
        Some(Sealed::from_bytes(
            [&ephemeral.public[..], &ciphertext].concat(),
        ))
    }

    #[derive(Debug)]
    pub(super) struct KeyPair {
        private: PrivateKey,
        pub(super) public: [u8; 32],
    }

    impl KeyPair {
        pub(super) fn new(seed: &[u8; 32]) -> Option<Self> {
            let private = PrivateKey::from_private_key(&X25519, seed).ok()?;
            Some(Self {
                public: private
                    .compute_public_key()
                    .ok()?
                    .as_ref()
                    .try_into()
                    .ok()?,
                private,
            })
        }

        pub(super) fn open(&self, sealed: &Sealed) -> Option<Secret> {
            let (ephemeral, ciphertext) = sealed.as_bytes().split_first_chunk()?;
            let cipher = self.cipher(ephemeral)?;
            let secret = cipher.decrypt(&nonce(ephemeral, &self.public), ciphertext);
            secret.ok().map(Secret::from)
        }

        /// The cipher that this key shares with `peer`.
        fn cipher(&self, peer: &[u8; 32]) -> Option<XSalsa20Poly1305> {
            let peer = UnparsedPublicKey::new(&X25519, peer);
            let cipher = agree(&self.private, peer, (), |shared| {
                let key = XSalsa20Poly1305::kdf(Key::from_slice(shared), &[0; 16].into());
                Ok(XSalsa20Poly1305::new(&key))
            });
            cipher.ok()
        }
    }

    fn nonce(ephemeral: &[u8; 32], recipient: &[u8; 32]) -> Nonce {
        Blake2b::<U24>::new()
            .chain_update(ephemeral)
            .chain_update(recipient)
            .finalize()
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::rand_core::SeedableRng as _;

    use super::*;

    #[test]
    fn boxes_match_reference_implementation() {
        for seed in 0..32 {
            let key = SealingKey::from_seed([seed; 32]);
            assert_eq!(
                key.public(),
                SealingSecretKey::from_seed([seed; 32]).public()
            );
            let secret = vec![seed; usize::from(seed) * 7];
            let rng = || ChaCha20Rng::from_seed([!seed; 32]);
            let reference = protocol::seal::seal(&key.public(), &secret, &mut rng());
            assert_eq!(seal(&key.public(), &secret, &mut rng()), reference);
            assert_eq!(key.open(&reference).unwrap().expose(), secret);
            #[cfg(feature = "fast-signing")]
            assert!(
                key.fast.as_ref().unwrap().open(&reference).is_some()
                    && fast::seal(&key.public(), &secret, &mut rng()).is_some()
            );
        }
    }

    #[test]
    fn invalid_boxes_have_the_errors_of_a_real_node() {
        let key = SealingKey::from_seed([1; 32]);
        let other = SealingSecretKey::from_seed([2; 32]).public();
        for (sealed, error) in [
            (
                seal(&other, b"x", &mut ChaCha20Rng::from_seed([3; 32])),
                Unopenable::Authentication,
            ),
            (Sealed::from_bytes(vec![0; 64]), Unopenable::LowOrder),
            (Sealed::from_bytes(vec![9; 40]), Unopenable::TooShort),
        ] {
            assert_eq!(key.open(&sealed).unwrap_err(), error);
        }
    }
}
