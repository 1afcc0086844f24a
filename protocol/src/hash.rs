//! SHA-256 hashes, encoded as exactly 64 lower-case hex digits (WIRE-6, KEY-2).

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use sha2::{Digest, Sha256};

use crate::string_enum::{schema, serde_as_string};

/// A SHA-256 hash that serializes as 64 lower-case hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sha256Hex([u8; 32]);

/// A string that is not 64 lower-case hex digits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a SHA-256: it must be exactly 64 lower-case hex digits")]
pub struct InvalidHash(pub String);

/// An implementation of SHA-256.
type HashFunction = fn(&[u8]) -> [u8; 32];

static REPLACEMENT: OnceLock<HashFunction> = OnceLock::new();

/// Makes this process compute [`Sha256Hex::of`] with another library. Only the first call has an
/// effect.
pub fn replace_sha256(function: HashFunction) {
    REPLACEMENT.get_or_init(|| function);
}

impl Sha256Hex {
    /// Hashes `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        match REPLACEMENT.get() {
            Some(function) => Self(function(bytes)),
            None => Self(Sha256::digest(bytes).into()),
        }
    }

    /// Wraps a precomputed hash.
    pub const fn from_bytes(hash: [u8; 32]) -> Self {
        Self(hash)
    }

    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The 64 hex digits, as ASCII.
    pub fn hex(&self) -> [u8; 64] {
        let mut hex = [0; 64];
        write_hex(&self.0, &mut hex);
        hex
    }
}

impl FromStr for Sha256Hex {
    type Err = InvalidHash;

    fn from_str(text: &str) -> Result<Self, InvalidHash> {
        let mut hash = [0; 32];
        if read_hex(text, &mut hash) {
            Ok(Self(hash))
        } else {
            Err(InvalidHash(crate::id::truncate_for_error(text).to_owned()))
        }
    }
}

impl fmt::Display for Sha256Hex {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(ascii(&self.hex()))
    }
}

impl fmt::Debug for Sha256Hex {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Sha256Hex({self})")
    }
}

serde_as_string!(Sha256Hex, "a SHA-256 as 64 lower-case hex digits");
schema!(
    Sha256Hex,
    schemars::json_schema!({
        "description": "A SHA-256 in lower-case hex.", "type": "string", "pattern": "^[0-9a-f]{64}$",
    })
);

/// Writes bytes as lower-case hex, two digits per byte.
pub(crate) fn write_hex(bytes: &[u8], hex: &mut [u8]) {
    base16ct::lower::encode(bytes, hex).expect("the buffer has two digits for each byte");
}

/// Converts a buffer of ASCII bytes to a string.
pub(crate) fn ascii(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("digits and punctuation are UTF-8")
}

/// Decodes lower-case hex into exactly `output.len()` bytes. Returns false for any other input
/// (KEY-2).
pub(crate) fn read_hex(text: &str, output: &mut [u8]) -> bool {
    text.len() == 2 * output.len() && base16ct::lower::decode(text, output).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY_HASH: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn hash_has_one_valid_encoding_wire_6_key_2() {
        let hash = Sha256Hex::of(b"");
        assert_eq!(hash.to_string(), EMPTY_HASH);
        assert_eq!(hash.hex(), EMPTY_HASH.as_bytes());
        assert_eq!(EMPTY_HASH.parse(), Ok(hash));
        for text in [
            &EMPTY_HASH.to_uppercase(),
            &EMPTY_HASH[1..],
            &format!("{EMPTY_HASH}0"),
            &EMPTY_HASH.replace('e', "g"),
        ] {
            assert!(text.parse::<Sha256Hex>().is_err(), "{text}");
        }
    }
}
