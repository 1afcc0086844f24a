//! Takes TLS key exchanges and SHA-256 from AWS-LC, which the generator links for its signatures
//! anyway.
//!
//! rustls has an AWS-LC provider, but cargo would enable that feature for the agents of a workspace
//! build too. With two providers, rustls no longer selects a default one for kube and reqwest.

use aws_lc_rs::agreement::{PrivateKey, PublicKey, UnparsedPublicKey, X25519, agree};
use aws_lc_rs::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::crypto::{ActiveKeyExchange, GetRandomFailed, SharedSecret, SupportedKxGroup};
use rustls::ffdhe_groups::FfdheGroup;
use rustls::{Error, NamedGroup, PeerMisbehaved};

/// Applies to the whole process, an embedded portal included. Call it before the first run.
pub fn accelerate_cryptography() {
    agent_drive::tls::replace_key_exchange(&X25519Group);
    if lacks_sha_instructions() {
        protocol::hash::replace_sha256(sha256);
    }
}

/// `sha2` uses the processor's SHA instructions, but has no vector code for an x86 processor
/// without them.
fn lacks_sha_instructions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return !is_x86_feature_detected!("sha");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    let hash = digest(&SHA256, bytes);
    hash.as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

#[derive(Debug)]
struct X25519Group;

impl SupportedKxGroup for X25519Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        // AWS-LC's own generator would first collect entropy for milliseconds, and delay a measured
        // request.
        let mut seed = [0; 32];
        SystemRandom::new()
            .fill(&mut seed)
            .map_err(|_| GetRandomFailed)?;
        let private = PrivateKey::from_private_key(&X25519, &seed).map_err(|_| GetRandomFailed)?;
        let public = private.compute_public_key().map_err(|_| GetRandomFailed)?;
        Ok(Box::new(KeyExchange { private, public }))
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

struct KeyExchange {
    private: PrivateKey,
    public: PublicKey,
}

impl ActiveKeyExchange for KeyExchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let invalid = PeerMisbehaved::InvalidKeyShare;
        // AWS-LC also reads keys in X.509 form, which TLS does not allow.
        if peer.len() != self.pub_key().len() {
            return Err(invalid.into());
        }
        let peer = UnparsedPublicKey::new(&X25519, peer);
        agree(&self.private, peer, invalid.into(), |secret| {
            Ok(SharedSecret::from(secret))
        })
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

#[cfg(test)]
mod tests {
    use rustls::crypto::ring::kx_group::X25519 as RING;

    use super::*;

    #[test]
    fn hash_matches_ring() {
        for length in (0..=130).chain([900, 70_000]) {
            let bytes: Vec<_> = (0..length).map(|index| index as u8).collect();
            let expected = ring::digest::digest(&ring::digest::SHA256, &bytes);
            assert_eq!(sha256(&bytes), expected.as_ref(), "{length} bytes");
        }
    }

    #[test]
    fn key_exchange_agrees_with_ring_and_uses_new_keys() {
        let ours = X25519Group.start().unwrap();
        assert_ne!(ours.pub_key(), X25519Group.start().unwrap().pub_key());
        let theirs = RING.start_and_complete(ours.pub_key()).unwrap();
        let secret = ours.complete(&theirs.pub_key).unwrap();
        assert_eq!(secret.secret_bytes(), theirs.secret.secret_bytes());
    }

    #[test]
    fn key_exchange_rejects_the_shares_that_ring_rejects() {
        let valid = RING.start().unwrap().pub_key().to_vec();
        let x509 = [
            b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x6e\x03\x21\x00",
            &valid[..],
        ]
        .concat();
        let order_four = [&[1][..], &[0; 31]].concat();
        for share in [&[][..], &valid[1..], &[0; 32], &order_four, &x509] {
            let error = X25519Group.start_and_complete(share).err();
            assert!(error.is_some(), "{share:?}");
            assert_eq!(error, RING.start_and_complete(share).err(), "{share:?}");
        }
    }
}
