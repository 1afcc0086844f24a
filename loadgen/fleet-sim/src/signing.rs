//! The signing key of a simulated node. Ed25519 is deterministic (RFC 8032), so every
//! implementation gives the same signatures. The load generator signs for thousands of nodes, so
//! the `fast-signing` feature selects aws-lc, which takes half the time. This module does no
//! verification.

use protocol::sign::{Signature, SigningPublicKey};

/// An Ed25519 private key of a simulated node. `Debug` does not print the secret.
#[derive(Debug)]
pub struct NodeKey(signer::Key);

impl NodeKey {
    /// Derives the key pair from a seed.
    pub fn from_seed(seed: [u8; 32]) -> (Self, SigningPublicKey) {
        let (key, public) = signer::from_seed(seed);
        (Self(key), public)
    }

    /// Signs `bytes` deterministically.
    pub fn sign(&self, bytes: &[u8]) -> Signature {
        signer::sign(&self.0, bytes)
    }
}

#[cfg(feature = "fast-signing")]
mod signer {
    use aws_lc_rs::signature::KeyPair as _;

    use super::{Signature, SigningPublicKey};

    pub(super) type Key = aws_lc_rs::signature::Ed25519KeyPair;

    pub(super) fn from_seed(seed: [u8; 32]) -> (Key, SigningPublicKey) {
        let key =
            Key::from_seed_unchecked(&seed).expect("any 32 bytes are a seed (RFC 8032, 5.1.5)");
        let public = key.public_key().as_ref().try_into();
        let public = public.expect("an Ed25519 public key has 32 bytes (RFC 8032, 5.1.5)");
        (key, SigningPublicKey(public))
    }

    pub(super) fn sign(key: &Key, bytes: &[u8]) -> Signature {
        let signature = key.sign(bytes);
        Signature(
            signature
                .as_ref()
                .try_into()
                .expect("an Ed25519 signature has 64 bytes (RFC 8032, 5.1.6)"),
        )
    }
}

#[cfg(not(feature = "fast-signing"))]
mod signer {
    use protocol::sign::{Signature, SigningKey, SigningPublicKey};

    pub(super) type Key = SigningKey;

    pub(super) fn from_seed(seed: [u8; 32]) -> (Key, SigningPublicKey) {
        let key = SigningKey::from_seed(seed);
        let public = key.public();
        (key, public)
    }

    pub(super) fn sign(key: &Key, bytes: &[u8]) -> Signature {
        key.sign(bytes)
    }
}

#[cfg(test)]
mod tests {
    use protocol::sign::SigningKey;

    use super::*;

    #[test]
    fn signatures_match_reference_implementation() {
        for seed in 0..=u8::MAX {
            let (key, public) = NodeKey::from_seed([seed; 32]);
            let peer = SigningKey::from_seed([seed; 32]);
            assert_eq!(public, peer.public());
            for length in [0, 1, 95, 4096] {
                let bytes = vec![seed.wrapping_mul(31); length];
                assert_eq!(
                    key.sign(&bytes),
                    peer.sign(&bytes),
                    "{seed}, {length} bytes"
                );
            }
        }
    }
}
