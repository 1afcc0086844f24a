//! Fake sealed boxes, which a simulated node with the right key opens without any curve operation.
//!
//! Enrolling a thousand agents seals and opens twenty thousand boxes, which costs more than hours
//! of their other work. Virtual time already trusts the holder of a key to have signed with it, and
//! this module extends that to decryption. A fake box has the length of a real one and hides its
//! content from scans for leaked secrets. It provides no security.

use protocol::seal::{OVERHEAD_BYTES, Sealed, SealingPublicKey, Secret};
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::Rng as _;
use sha2::{Digest as _, Sha256};

/// The nonce takes the place of a real box's ephemeral key.
const NONCE_BYTES: usize = 32;
const TAG_BYTES: usize = OVERHEAD_BYTES - NONCE_BYTES;

/// Creates a fake box. Has the signature of [`portal_core::Settings::seal`].
pub fn seal(recipient: &SealingPublicKey, secret: &[u8], rng: &mut ChaCha20Rng) -> Sealed {
    let mut sealed = vec![0; OVERHEAD_BYTES + secret.len()];
    rng.fill_bytes(&mut sealed[..NONCE_BYTES]);
    let (nonce, rest) = sealed.split_at_mut(NONCE_BYTES);
    let (tag, ciphertext) = rest.split_at_mut(TAG_BYTES);
    ciphertext.copy_from_slice(secret);
    tag.copy_from_slice(&tag_of(recipient, nonce, secret));
    apply_keystream(recipient, nonce, ciphertext);
    Sealed::from_bytes(sealed)
}

/// Opens a fake box. Returns `None` if it was sealed to another key or is a real box.
pub(crate) fn open(recipient: &SealingPublicKey, sealed: &Sealed) -> Option<Secret> {
    let (nonce, rest) = sealed.as_bytes().split_at_checked(NONCE_BYTES)?;
    let (tag, ciphertext) = rest.split_at_checked(TAG_BYTES)?;
    let mut secret = ciphertext.to_vec();
    apply_keystream(recipient, nonce, &mut secret);
    (tag == tag_of(recipient, nonce, &secret)).then(|| secret.into())
}

fn tag_of(recipient: &SealingPublicKey, nonce: &[u8], secret: &[u8]) -> [u8; TAG_BYTES] {
    let hash = Sha256::new()
        .chain_update(recipient.0)
        .chain_update(nonce)
        .chain_update(secret);
    let hash: [u8; 32] = hash.finalize().into();
    std::array::from_fn(|index| hash[index])
}

/// XORs `text` with a keystream. Applying it twice restores the text.
fn apply_keystream(recipient: &SealingPublicKey, nonce: &[u8], text: &mut [u8]) {
    for (counter, block) in (0_u64..).zip(text.chunks_mut(32)) {
        let keystream = Sha256::new()
            .chain_update(counter.to_le_bytes())
            .chain_update(nonce)
            .chain_update(recipient.0);
        for (byte, key_byte) in block.iter_mut().zip(keystream.finalize()) {
            *byte ^= key_byte;
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::seal::SealingSecretKey;
    use rand_chacha::rand_core::SeedableRng as _;

    use super::*;

    #[test]
    fn only_key_holder_opens_fake_box() {
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let [owner, other] = [1, 2].map(|seed| SealingSecretKey::from_seed([seed; 32]).public());
        for secret in [&b""[..], b"a", &[b'x'; 100]] {
            let sealed = seal(&owner, secret, &mut rng);
            let real: Sealed = protocol::seal::seal(&owner, secret, &mut rng);
            assert_eq!(sealed.as_bytes().len(), real.as_bytes().len());
            assert_eq!(open(&owner, &sealed).unwrap().expose(), secret);
            assert!(open(&other, &sealed).is_none());
            assert!(open(&owner, &real).is_none());
            let mut changed = sealed.as_bytes().to_vec();
            *changed.last_mut().unwrap() ^= 1;
            assert!(open(&owner, &Sealed::from_bytes(changed)).is_none());
        }
        let secret = [b'x'; 100];
        let sealed_text = seal(&owner, &secret, &mut rng);
        assert!(
            !sealed_text
                .as_bytes()
                .windows(4)
                .any(|part| part == &secret[..4])
        );
    }
}
