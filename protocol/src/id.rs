//! Identifier types that are validated on construction.
//!
//! IDs assigned by the portal match `[A-Za-z0-9_-]{1,64}` (FILE-8, SIGN-7). Names that are used in
//! paths or as object names match `[A-Za-z0-9][A-Za-z0-9._-]{0,62}` and do not contain `..`
//! (FILE-18). Both are reference-counted, so cloning is cheap.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use schemars::{JsonSchema, json_schema};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::string_enum::{schema, serde_as_string};

/// An invalid ID or name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {value:?} is invalid: it must be {alphabet}")]
pub struct InvalidId {
    /// The kind of identifier, such as `agent ID` or `release version`.
    pub what: &'static str,
    /// The input, truncated to 80 characters.
    pub value: String,
    /// A description of the valid format.
    pub alphabet: &'static str,
}

/// The format of IDs assigned by the portal (FILE-8, SIGN-7).
const ID_ALPHABET: &str = "1 to 64 of A-Z a-z 0-9 _ -";
/// The format of names that are used in paths or as object names (FILE-18).
const NAME_ALPHABET: &str =
    "1 to 63 of A-Z a-z 0-9 . _ -, beginning with a letter or digit, without \"..\"";
/// The format of a bootstrap manifest's name. The prefix protects k3s's own manifests in the same
/// directory (FILE-11).
const MANIFEST_ALPHABET: &str = "pbx-….yaml, 63 at most of A-Z a-z 0-9 . _ -, without \"..\"";
/// The format of a snapshot name. It is longer than FILE-18 allows, because k3s appends the node
/// name and a timestamp.
const SNAPSHOT_ALPHABET: &str =
    "1 to 200 of A-Z a-z 0-9 . _ -, beginning with a letter or digit, without \"..\"";

const ID_BYTES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 63;
const SNAPSHOT_NAME_BYTES_MAX: usize = 200;
const TOKEN_CHARS_MAX: usize = 512;
/// The length to which an error message cuts the input that it quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// Truncates a value for use in an error message.
pub(crate) fn truncate_for_error(value: &str) -> &str {
    match value.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => &value[..end],
        None => value,
    }
}

/// [`ID_ALPHABET`] as a regular expression.
const ID_PATTERN: &str = "^[A-Za-z0-9_-]{1,64}$";
/// [`NAME_ALPHABET`] as a regular expression, without the `..` check.
const NAME_PATTERN: &str = "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$";
/// [`MANIFEST_ALPHABET`] as a regular expression, without the `..` check.
const MANIFEST_PATTERN: &str = "^pbx-[A-Za-z0-9._-]{0,54}[.]yaml$";
/// [`SNAPSHOT_ALPHABET`] as a regular expression, without the `..` check.
const SNAPSHOT_PATTERN: &str = "^[A-Za-z0-9][A-Za-z0-9._-]{0,199}$";

fn is_id(text: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&text.len())
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
}

fn is_name_within(text: &str, length_max: usize) -> bool {
    (1..=length_max).contains(&text.len())
        && text.as_bytes()[0].is_ascii_alphanumeric()
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'))
        && !text.contains("..")
}

pub(crate) fn is_name(text: &str) -> bool {
    is_name_within(text, NAME_BYTES_MAX)
}

fn is_manifest_name(text: &str) -> bool {
    is_name(text) && text.starts_with("pbx-") && text.ends_with(".yaml")
}

fn is_snapshot_name(text: &str) -> bool {
    is_name_within(text, SNAPSHOT_NAME_BYTES_MAX)
}

macro_rules! text_newtype {
    ($(#[$meta:meta])* $Name:ident, $what:literal, $check:ident, $alphabet:ident, $pattern:ident) => {
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, Hash)]
        pub struct $Name(Arc<str>);

        impl Ord for $Name {
            /// Compares the strings. A lookup key is usually a clone of the stored key, so pointer
            /// equality is checked first.
            fn cmp(&self, other: &Self) -> Ordering {
                if Arc::ptr_eq(&self.0, &other.0) {
                    Ordering::Equal
                } else {
                    self.0.cmp(&other.0)
                }
            }
        }

        impl PartialOrd for $Name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $Name {
            /// Validates `text`. The error includes the value and the valid format.
            pub fn new(text: impl AsRef<str>) -> Result<Self, InvalidId> {
                let text = text.as_ref();
                if $check(text) {
                    Ok(Self(Arc::from(text)))
                } else {
                    Err(InvalidId {
                        what: $what,
                        value: truncate_for_error(text).to_owned(),
                        alphabet: $alphabet,
                    })
                }
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $Name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                Self::new(text)
            }
        }

        impl fmt::Display for $Name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.pad(&self.0)
            }
        }

        impl fmt::Debug for $Name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(formatter, "{}({})", stringify!($Name), self.0)
            }
        }

        impl AsRef<str> for $Name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl Borrow<str> for $Name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl Serialize for $Name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $Name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(crate::string_enum::StrVisitor {
                    expecting: $what,
                    read: |text: &str| Self::new(text),
                })
            }
        }

        schema!($Name, json_schema!({
            "description": format!("The {}: {}.", $what, $alphabet), "type": "string", "pattern": $pattern,
            "not": {"pattern": "[.][.]"},
        }));
    };
}

text_newtype!(
    /// The ID that the portal assigned to an agent at enrollment (SIGN-7).
    AgentId, "agent ID", is_id, ID_ALPHABET, ID_PATTERN
);
text_newtype!(
    /// The ID of an operation. It is validated because it is used as a log file name (FILE-8).
    OperationId, "operation ID", is_id, ID_ALPHABET, ID_PATTERN
);
text_newtype!(
    /// The ID of a cluster.
    ClusterId, "cluster ID", is_id, ID_ALPHABET, ID_PATTERN
);
text_newtype!(
    /// The name of a node in Kubernetes and in the portal (FILE-18).
    NodeName, "node name", is_name, NAME_ALPHABET, NAME_PATTERN
);
text_newtype!(
    /// The version of a release: `2026.11.1` (FILE-18).
    ReleaseVersion, "release version", is_name, NAME_ALPHABET, NAME_PATTERN
);
text_newtype!(
    /// The version of an agent binary: `1.4.0` (FILE-18).
    AgentVersion, "agent version", is_name, NAME_ALPHABET, NAME_PATTERN
);
text_newtype!(
    /// The name of an add-on (FILE-18).
    AddonName, "add-on name", is_name, NAME_ALPHABET, NAME_PATTERN
);
text_newtype!(
    /// The name of a boot entry: `pbx-2026.11.1-amd64.efi` (FILE-18).
    EntryName, "boot entry name", is_name, NAME_ALPHABET, NAME_PATTERN
);
text_newtype!(
    /// The name of a bootstrap manifest: `pbx-hcloud-ccm.yaml` (FILE-11, FILE-18).
    ManifestName, "manifest name", is_manifest_name, MANIFEST_ALPHABET, MANIFEST_PATTERN
);
text_newtype!(
    /// The name of a snapshot. It follows FILE-18 but may have up to 200 characters, because k3s
    /// appends the node name and a timestamp, and `cluster.restore` uses the full name.
    SnapshotName, "snapshot name", is_snapshot_name, SNAPSHOT_ALPHABET, SNAPSHOT_PATTERN
);

crate::string_enum! {
    /// A CPU architecture for which binaries and images are built.
    pub enum Arch ("architecture") {
        /// 64-bit x86.
        Amd64 = "amd64",
        /// 64-bit ARM.
        Arm64 = "arm64",
    }
}

macro_rules! number_newtype {
    ($(#[$meta:meta])* $Name:ident) => {
        $(#[$meta])*
        #[derive(
            Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
        )]
        #[serde(transparent)]
        pub struct $Name(pub u64);

        impl fmt::Display for $Name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(formatter)
            }
        }
    };
}

number_newtype!(
    /// The cloud provider's server ID (ENR-2).
    ServerId
);
number_newtype!(
    /// A document's increasing version number; 0 means none yet (SYNC-7).
    Generation
);

/// A public key's ID: the first 16 hex digits of SHA-256 of its 32 bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId([u8; 8]);

impl KeyId {
    /// The ID of a public key.
    pub fn of(public: &[u8; 32]) -> Self {
        let hash = crate::hash::Sha256Hex::of(public);
        let mut id = [0; 8];
        id.copy_from_slice(&hash.as_bytes()[..8]);
        Self(id)
    }
}

impl FromStr for KeyId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let mut id = [0; 8];
        if crate::hash::read_hex(text, &mut id) {
            Ok(Self(id))
        } else {
            Err(InvalidId {
                what: "key ID",
                value: truncate_for_error(text).to_owned(),
                alphabet: "16 lower-case hex digits",
            })
        }
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut hex = [0; 16];
        crate::hash::write_hex(&self.0, &mut hex);
        formatter.pad(crate::hash::ascii(&hex))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "KeyId({self})")
    }
}

serde_as_string!(KeyId, "a key ID");
schema!(
    KeyId,
    json_schema!({
        "description": "The ID of a public key: the first 16 hex digits of SHA-256 of its 32 bytes.",
        "type": "string", "pattern": "^[0-9a-f]{16}$",
    })
);

/// A single-use enrollment token: 1 to 512 characters without control characters, opaque to the
/// agent.
///
/// The token is secret. `Debug` redacts it, it is serialized only for the wire, and it is zeroized
/// on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct EnrollmentToken(Zeroizing<String>);

/// An invalid enrollment token. The error does not include the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the enrollment token is invalid: it must be 1 to 512 characters without control characters"
)]
pub struct InvalidEnrollmentToken;

impl EnrollmentToken {
    /// Validates `text`. The error does not include it.
    pub fn new(text: impl Into<String>) -> Result<Self, InvalidEnrollmentToken> {
        let text = Zeroizing::new(text.into());
        let is_valid = (1..=TOKEN_CHARS_MAX).contains(&text.chars().count())
            && !text.chars().any(char::is_control);
        if is_valid {
            Ok(Self(text))
        } else {
            Err(InvalidEnrollmentToken)
        }
    }

    /// The secret value, for sending it and for the portal's lookup.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl Hash for EnrollmentToken {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.expose().hash(state);
    }
}

impl FromStr for EnrollmentToken {
    type Err = InvalidEnrollmentToken;

    fn from_str(text: &str) -> Result<Self, InvalidEnrollmentToken> {
        Self::new(text)
    }
}

impl fmt::Debug for EnrollmentToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("EnrollmentToken(redacted)")
    }
}

impl Serialize for EnrollmentToken {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for EnrollmentToken {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(crate::string_enum::StrVisitor {
            expecting: "a token",
            read: |text: &str| Self::new(text),
        })
    }
}

schema!(
    EnrollmentToken,
    json_schema!({
        "description": "An enrollment token, without control characters.",
        "type": "string", "minLength": 1, "maxLength": 512, "not": {"pattern": "[\\x00-\\x1f\\x7f-\\x9f]"},
    })
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_portal_ids_file_8_sign_7() {
        let longest = "x".repeat(64);
        let too_long = "x".repeat(65);
        for (text, is_id) in [
            ("agt_01J9", true),
            ("-", true),
            (longest.as_str(), true),
            ("", false),
            (too_long.as_str(), false),
            ("op.1", false),
            ("../../etc/passwd", false),
            ("op/1", false),
            ("op 1", false),
            ("op\n", false),
            ("öp", false),
        ] {
            assert_eq!(
                OperationId::new(text).is_ok(),
                is_id,
                "{text:?} as an operation ID"
            );
            assert_eq!(AgentId::new(text).is_ok(), is_id, "{text:?} as an agent ID");
        }
    }

    #[test]
    fn validates_names_used_in_paths_file_18() {
        let longest = "x".repeat(63);
        let too_long = "x".repeat(64);
        for (text, is_name) in [
            ("2026.11.1", true),
            ("pbx-2026.11.1-amd64.efi", true),
            (longest.as_str(), true),
            ("", false),
            (too_long.as_str(), false),
            (".hidden", false),
            ("-rf", false),
            ("a..b", false),
            ("a/b", false),
            ("a\\b", false),
            ("a\0", false),
            ("ä", false),
        ] {
            let results = [
                ReleaseVersion::new(text).is_ok(),
                AgentVersion::new(text).is_ok(),
                NodeName::new(text).is_ok(),
                AddonName::new(text).is_ok(),
                EntryName::new(text).is_ok(),
                SnapshotName::new(text).is_ok() && text.len() <= 63,
            ];
            assert_eq!(results, [is_name; 6], "{text:?}");
        }
        assert!(SnapshotName::new("x".repeat(200)).is_ok());
        assert!(SnapshotName::new("x".repeat(201)).is_err());
    }

    // rule FILE-11: k3s stores its own manifests in the same directory.
    #[test]
    fn file_11_bootstrap_manifest_name_requires_agent_prefix() {
        for (text, is_name) in [
            ("pbx-hcloud-ccm.yaml", true),
            ("traefik.yaml", false),
            ("pbx-hcloud-ccm.yaml.skip", false),
            ("pbx-a..b.yaml", false),
            ("pbx-/../traefik.yaml", false),
        ] {
            assert_eq!(ManifestName::new(text).is_ok(), is_name, "{text:?}");
        }
    }

    #[test]
    fn error_truncates_long_values() {
        let error = AddonName::new("../".repeat(1000)).unwrap_err();
        assert_eq!(error.value.len(), 80);
        let text = error.to_string();
        assert!(
            text.starts_with("add-on name \"../../") && text.contains("A-Z a-z 0-9"),
            "{text}"
        );
    }

    #[test]
    fn key_id_is_hash_prefix() {
        let id = KeyId::of(&[0; 32]);
        assert_eq!(id.to_string(), "66687aadf862bd77"); // prefix of the SHA-256 of 32 zero bytes
        assert_eq!("66687aadf862bd77".parse(), Ok(id));
        for text in [
            "66687AADF862BD77",
            "66687aadf862bd7",
            "66687aadf862bd770",
            "",
        ] {
            assert!(text.parse::<KeyId>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn token_is_serialized_but_never_printed() {
        let token = EnrollmentToken::new("pbxe_geheim").unwrap();
        assert!(!format!("{token:?}").contains("geheim"));
        assert_eq!(serde_json::to_string(&token).unwrap(), r#""pbxe_geheim""#);
        let error = serde_json::from_str::<EnrollmentToken>("\"pbxe_geheim\\u0000\"").unwrap_err();
        assert!(!error.to_string().contains("geheim"), "{error}");
    }
}
