//! Ed25519 request signatures (SIGN-2, SIGN-7, SIGN-8) and the rejection of weak keys (KEY-1).
//!
//! [`Dialect::signed_bytes`] builds the signed bytes. A public key is parsed once into a
//! [`VerifyingKey`], which is never weak. The portal, not this module, decides which requests need
//! a signature and when a timestamp is too old.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use curve25519_dalek::constants::EIGHT_TORSION;
use ed25519_dalek::{Signer as _, Verifier as _};
use zeroize::Zeroizing;

use crate::dialect::Dialect;
use crate::hash::Sha256Hex;
use crate::id::KeyId;
use crate::string_enum::serde_as_string;
use crate::time::UnixSeconds;

/// The bytes that a request's signature covers (SIGN-2): the dialect's prefix, then `METHOD "\n"
/// PATH "\n" TIMESTAMP "\n" HEX(SHA256(BODY))` without a trailing newline.
///
/// `path` is relative to the configured base URL and includes any query. It excludes a path prefix
/// within the base URL.
///
/// This is the default layout. [`Dialect::signed_bytes`] also applies a dialect's template and
/// formats.
pub fn canonical(
    dialect: &Dialect,
    method: &str,
    path: &str,
    at: UnixSeconds,
    body_hash: &Sha256Hex,
) -> Vec<u8> {
    let prefix = dialect.signed_prefix();
    // The rest is a timestamp of at most 20 digits, three line feeds and 64 hex digits.
    let mut bytes = Vec::with_capacity(prefix.len() + method.len() + path.len() + 20 + 3 + 64);
    bytes.extend_from_slice(prefix.as_bytes());
    bytes.extend_from_slice(method.as_bytes());
    bytes.push(b'\n');
    bytes.extend_from_slice(path.as_bytes());
    bytes.push(b'\n');
    bytes.extend_from_slice(at.to_string().as_bytes());
    bytes.push(b'\n');
    bytes.extend_from_slice(&body_hash.hex());
    bytes
}

/// The bytes that the new key signs during a rotation to prove possession: the old public signing
/// key followed by the new one.
pub fn rotation_proof_bytes(old: &SigningPublicKey, new: &SigningPublicKey) -> [u8; 64] {
    let mut bytes = [0; 64];
    bytes[..32].copy_from_slice(&old.0);
    bytes[32..].copy_from_slice(&new.0);
    bytes
}

/// An Ed25519 private key. It is zeroized on drop, and `Debug` shows only the ID of its public key.
#[derive(Clone)]
pub struct SigningKey(ed25519_dalek::SigningKey);

impl SigningKey {
    /// Derives the key from a 32-byte seed (RFC 8032, section 5.1.5).
    pub fn from_seed(seed: [u8; 32]) -> Self {
        let seed = Zeroizing::new(seed);
        Self(ed25519_dalek::SigningKey::from_bytes(&seed))
    }

    /// The seed, for writing the key file (FILE-5).
    pub fn seed(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.0.to_bytes())
    }

    /// The corresponding public key.
    pub fn public(&self) -> SigningPublicKey {
        SigningPublicKey(self.0.verifying_key().to_bytes())
    }

    /// Signs `bytes`. Signatures are deterministic (RFC 8032).
    pub fn sign(&self, bytes: &[u8]) -> Signature {
        Signature(self.0.sign(bytes).to_bytes())
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "SigningKey({}, private half redacted)",
            self.public().key_id()
        )
    }
}

/// An unvalidated Ed25519 public key. [`VerifyingKey::parse`] validates it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SigningPublicKey(pub [u8; 32]);

impl SigningPublicKey {
    pub fn key_id(&self) -> KeyId {
        KeyId::of(&self.0)
    }
}

/// The reason that a public key is rejected (KEY-1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum WeakKey {
    /// The bytes do not encode a point on the curve.
    #[error("the 32 bytes are not a point on the curve")]
    NotOnCurve,
    /// The encoding is not canonical. Accepting it would let one key appear as two.
    #[error("the 32 bytes are not the canonical encoding of their point")]
    NotCanonical,
    /// The point has small order, so its signatures can be forged and its shared secrets are
    /// predictable.
    #[error("the key is of small order")]
    SmallOrder,
}

/// A public key that is canonical, on the curve and not of small order (KEY-1, SIGN-7). Store it in
/// this form to avoid parsing it for every request.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct VerifyingKey(ed25519_dalek::VerifyingKey);

impl VerifyingKey {
    /// Parses a public key, and rejects weak keys (KEY-1).
    pub fn parse(public: &SigningPublicKey) -> Result<Self, WeakKey> {
        let key =
            ed25519_dalek::VerifyingKey::from_bytes(&public.0).map_err(|_| WeakKey::NotOnCurve)?;
        if key.is_weak() {
            return Err(WeakKey::SmallOrder);
        }
        // The top bit is the sign of x. It is ambiguous only if x is 0, and such points have small
        // order.
        let mut y = public.0;
        y[31] &= 0x7f;
        if !is_canonical(&y) {
            return Err(WeakKey::NotCanonical);
        }
        Ok(Self(key))
    }

    /// Verifies a signature strictly (SIGN-7): s < L, R is canonical and not of small order, and
    /// the cofactorless equation holds.
    pub fn verify(&self, bytes: &[u8], signature: &Signature) -> bool {
        // Equivalent to `verify_strict`, but without its two order computations. The key is already
        // known not to be weak. R is compared in its canonical encoding, so it has small order only
        // if it is one of eight known values.
        let signature = ed25519_dalek::Signature::from_bytes(&signature.0);
        !SMALL_ORDER.contains(signature.r_bytes()) && self.0.verify(bytes, &signature).is_ok()
    }

    /// The key in its wire form.
    pub fn public(&self) -> SigningPublicKey {
        SigningPublicKey(self.0.to_bytes())
    }

    pub fn key_id(&self) -> KeyId {
        self.public().key_id()
    }
}

/// The canonical encodings of the small-order points.
static SMALL_ORDER: LazyLock<[[u8; 32]; 8]> =
    LazyLock::new(|| EIGHT_TORSION.map(|point| point.compress().0));

/// Whether a little-endian coordinate is canonical, that is, less than p = 2²⁵⁵ − 19 (KEY-1).
pub(crate) fn is_canonical(coordinate: &[u8; 32]) -> bool {
    let upper_bytes_are_max =
        coordinate[31] == 0x7f && coordinate[1..31].iter().all(|byte| *byte == 0xff);
    coordinate[31] <= 0x7f && !(upper_bytes_are_max && coordinate[0] >= 0xed)
}

impl fmt::Debug for VerifyingKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "VerifyingKey({})", self.public())
    }
}

/// A 64-byte signature that serializes as canonical base64 with padding (SIGN-3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Signature(pub [u8; 64]);

/// A string that is not canonical base64 of the expected length (WIRE-6, KEY-2).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is invalid: it must be {length} bytes in standard base64 with padding")]
pub struct InvalidBase64 {
    /// The input, truncated to 80 characters.
    pub value: String,
    /// The expected number of bytes.
    pub length: usize,
}

/// Decodes canonical base64 of exactly `N` bytes.
pub(crate) fn read_base64<const N: usize>(text: &str) -> Result<[u8; N], InvalidBase64> {
    BASE64
        .decode(text)
        .ok()
        .and_then(|bytes| <[u8; N]>::try_from(bytes).ok())
        .ok_or_else(|| InvalidBase64 {
            value: crate::id::truncate_for_error(text).to_owned(),
            length: N,
        })
}

macro_rules! base64_bytes {
    ($Name:ident, $length:literal, $expecting:literal, $pattern:literal) => {
        impl FromStr for $Name {
            type Err = InvalidBase64;

            fn from_str(text: &str) -> Result<Self, InvalidBase64> {
                read_base64::<$length>(text).map(Self)
            }
        }

        impl fmt::Display for $Name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                base64::display::Base64Display::new(&self.0, &BASE64).fmt(formatter)
            }
        }

        impl fmt::Debug for $Name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(formatter, "{}({self})", stringify!($Name))
            }
        }

        serde_as_string!($Name, $expecting);
        crate::string_enum::schema!($Name, schemars::json_schema!({
            "description": concat!("Base64 of ", $length, " bytes."), "type": "string", "pattern": $pattern,
        }));
    };
}

base64_bytes!(
    SigningPublicKey,
    32,
    "a signing key as base64 of 32 bytes",
    "^[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=$"
);
base64_bytes!(
    Signature,
    64,
    "a signature as base64 of 64 bytes",
    "^[A-Za-z0-9+/]{85}[AQgw]==$"
);
pub(crate) use base64_bytes;

#[cfg(test)]
mod tests {
    use super::*;

    fn key(seed: u8) -> SigningKey {
        SigningKey::from_seed([seed; 32])
    }

    fn parse<T: FromStr<Err: fmt::Debug>>(text: &str) -> T {
        text.parse().expect("base64")
    }

    #[test]
    fn signed_bytes_have_four_lines_sign_2() {
        let empty_hash = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        let at = UnixSeconds(1_796_000_523);
        let signed = canonical(
            &Dialect::default(),
            "GET",
            "/agent/v1/releases/1/manifest?",
            at,
            &Sha256Hex::of(b""),
        );
        let expected = format!("GET\n/agent/v1/releases/1/manifest?\n1796000523\n{empty_hash}");
        assert_eq!(String::from_utf8(signed).unwrap(), expected);

        let dialect = serde_json::from_str(r#"{"signed_prefix": "pbx-v1\n"}"#).unwrap();
        let signed = canonical(&dialect, "POST", "/x", UnixSeconds(0), &Sha256Hex::of(b""));
        assert_eq!(
            String::from_utf8(signed).unwrap(),
            format!("pbx-v1\nPOST\n/x\n0\n{empty_hash}")
        );
    }

    #[test]
    fn signature_is_bound_to_key_and_message() {
        let signer = key(1);
        let other = key(2);
        let signature = signer.sign(b"hello");
        let verify = |signing_key: &SigningKey, bytes: &[u8]| {
            VerifyingKey::parse(&signing_key.public())
                .unwrap()
                .verify(bytes, &signature)
        };
        assert!(verify(&signer, b"hello"));
        assert!(!verify(&other, b"hello"));
        assert!(!verify(&signer, b"hello "));
    }

    /// L, the order of the group, little-endian.
    const L: [u8; 32] = [
        0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde,
        0x14, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
    ];

    #[test]
    fn verification_is_strict_sign_7() {
        let verifying = VerifyingKey::parse(&key(1).public()).unwrap();
        let valid = key(1).sign(b"hello");

        let mut s_plus_l = valid;
        let mut carry = 0;
        for (byte, l) in s_plus_l.0[32..].iter_mut().zip(L) {
            let sum = u16::from(*byte) + u16::from(l) + carry;
            *byte = (sum & 0xff) as u8;
            carry = sum >> 8;
        }
        assert!(!verifying.verify(b"hello", &s_plus_l), "s of L or more");

        // Forge a signature with R as the identity. s = k·a satisfies the equation, so only strict
        // verification rejects it.
        use curve25519_dalek::scalar::Scalar;
        use sha2::Digest as _;
        let a = Scalar::from_canonical_bytes(key(1).0.to_scalar().to_bytes()).unwrap();
        let forge = |r: [u8; 32]| {
            let mut hash = sha2::Sha512::new();
            hash.update(r);
            hash.update(key(1).public().0);
            hash.update(b"hello");
            let s = Scalar::from_bytes_mod_order_wide(&hash.finalize().into()) * a;
            let mut signature = [0; 64];
            signature[..32].copy_from_slice(&r);
            signature[32..].copy_from_slice(s.as_bytes());
            signature
        };
        let mut identity = [0; 32];
        identity[0] = 1;
        let small_order_r = forge(identity);
        let non_strict = ed25519_dalek::Verifier::verify(
            &verifying.0,
            b"hello",
            &ed25519_dalek::Signature::from_bytes(&small_order_r),
        );
        assert!(non_strict.is_ok(), "the equation itself holds");
        assert!(
            !verifying.verify(b"hello", &Signature(small_order_r)),
            "R of small order"
        );

        let mut not_canonical = [0xff; 32]; // y = p + 1 is a second encoding of the identity
        (not_canonical[0], not_canonical[31]) = (0xee, 0x7f);
        assert!(
            !verifying.verify(b"hello", &Signature(forge(not_canonical))),
            "R not canonical"
        );
    }

    #[test]
    fn rejects_weak_keys_key_1_sign_7() {
        let key_from = |first: u8, middle: u8, last: u8| {
            let mut bytes = [middle; 32];
            (bytes[0], bytes[31]) = (first, last);
            SigningPublicKey(bytes)
        };
        for (public, expected) in [
            (key_from(1, 0, 0), Some(WeakKey::SmallOrder)), // order 1
            (key_from(0xec, 0xff, 0x7f), Some(WeakKey::SmallOrder)), // order 2
            (key_from(0, 0, 0), Some(WeakKey::SmallOrder)), // order 4
            (key_from(0, 0, 0x80), Some(WeakKey::SmallOrder)), // order 4
            (key_from(0xee, 0xff, 0x7f), Some(WeakKey::SmallOrder)), // order 1, y = p + 1
            (key_from(2, 0, 0), Some(WeakKey::NotOnCurve)),
            (key_from(0xf0, 0xff, 0x7f), Some(WeakKey::NotCanonical)), // y = p + 3
            (key(1).public(), None),
        ] {
            assert_eq!(VerifyingKey::parse(&public).err(), expected, "{public}");
        }
    }

    #[test]
    fn base64_has_one_valid_encoding_wire_6_key_2() {
        let valid = "eF7G5TfdBrKgq2QmI+yRyE/HFa05L4Uk7tU7RKoe9Ac=";
        assert_eq!(parse::<SigningPublicKey>(valid).to_string(), valid);
        for text in [
            &valid[..43],                                   // no padding
            "eF7G5TfdBrKgq2QmI+yRyE/HFa05L4Uk7tU7RKoe9Ad=", // bits beyond the last byte
            "eF7G5TfdBrKgq2QmI-yRyE_HFa05L4Uk7tU7RKoe9Ac=", // URL-safe alphabet
            " eF7G5TfdBrKgq2QmI+yRyE/HFa05L4Uk7tU7RKoe9Ac=",
            "eF7G5TfdBrKgq2QmI+yRyE/HFa05L4Uk7tU7RKoe9AcA", // 33 bytes
            "eF7G5TfdBrKgq2QmI+yRyE/HFa05L4Uk7tU7RKoe9A==", // 31 bytes
            "",
        ] {
            assert!(text.parse::<SigningPublicKey>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn rotation_proof_covers_old_then_new_key() {
        let bytes = rotation_proof_bytes(&key(1).public(), &key(2).public());
        assert_eq!(bytes[..32], key(1).public().0);
        assert_eq!(bytes[32..], key(2).public().0);
    }

    #[test]
    fn debug_redacts_private_key() {
        let seed_as_text = format!("{:?}", [7_u8; 32]);
        let printed = format!("{:?}", key(7));
        assert!(printed.contains(&key(7).public().key_id().to_string()));
        assert!(
            !printed.contains(&seed_as_text) && !printed.contains("070707"),
            "{printed}"
        );
    }
}
