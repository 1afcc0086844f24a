//! Ed25519 key files in PEM, as in RFC 8410. No error quotes a file's content.

use pkcs8::der::Decode as _;
use pkcs8::der::asn1::OctetStringRef;
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};

use crate::sign::{SigningKey, SigningPublicKey};

/// The start of a key file from `mock-portal keys make`.
pub const MOCK_KEY_HEADING: &str = "# A mock portal's release key";

/// The content of a key file.
#[derive(Debug)]
pub enum PemKey {
    Private(Box<SigningKey>),
    Public(SigningPublicKey),
}

/// A file that has no usable key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyFormatError {
    #[error("not a complete PEM file")]
    NotPem,
    #[error("damaged key")]
    Damaged,
    #[error("not an Ed25519 key; create one with `pbx-release keygen`")]
    OtherAlgorithm,
    #[error("the key is encrypted; decrypt it with `openssl pkey -in FILE`")]
    Encrypted,
    /// The format that the file has.
    #[error("not a PKCS#8 private key, but {0}; create one with `pbx-release keygen`")]
    OtherFormat(&'static str),
    #[error(
        "this is a private key from `mock-portal keys make`; its public half is in release.json"
    )]
    MockPortal,
}

impl PemKey {
    pub const ALGORITHM: AlgorithmIdentifierRef<'static> = AlgorithmIdentifierRef {
        oid: ObjectIdentifier::new_unwrap("1.3.101.112"),
        parameters: None,
    };

    /// Whether [`Self::parse`] knows the format of `text`, even if only to name it.
    pub fn recognizes(text: &str) -> bool {
        text.contains("-----BEGIN ") || text.starts_with("ssh-")
    }

    pub fn parse(text: &str) -> Result<Self, KeyFormatError> {
        let Ok(pem) = pem::parse(text) else {
            return Err(if text.starts_with("ssh-") {
                KeyFormatError::OtherFormat("an OpenSSH public key")
            } else if text.starts_with(MOCK_KEY_HEADING) {
                KeyFormatError::MockPortal
            } else {
                KeyFormatError::NotPem
            });
        };
        let format = match pem.tag() {
            "PRIVATE KEY" => return private_key(pem.contents()),
            "PUBLIC KEY" => return public_key(pem.contents()),
            "ENCRYPTED PRIVATE KEY" => return Err(KeyFormatError::Encrypted),
            "OPENSSH PRIVATE KEY" => "an OpenSSH private key",
            "RSA PRIVATE KEY" | "RSA PUBLIC KEY" => "an RSA key",
            "EC PRIVATE KEY" | "EC PARAMETERS" => "an ECDSA key",
            "CERTIFICATE" => "a certificate",
            _ => "another kind of PEM file",
        };
        Err(KeyFormatError::OtherFormat(format))
    }

    pub fn public(&self) -> SigningPublicKey {
        match self {
            Self::Private(key) => key.public(),
            Self::Public(key) => *key,
        }
    }

    pub fn into_private(self) -> Result<SigningKey, KeyFormatError> {
        match self {
            Self::Private(key) => Ok(*key),
            Self::Public(_) => Err(KeyFormatError::OtherFormat("a public key")),
        }
    }
}

fn key_bytes(
    algorithm: AlgorithmIdentifierRef<'_>,
    bytes: &[u8],
) -> Result<[u8; 32], KeyFormatError> {
    let bytes = bytes
        .try_into()
        .ok()
        .filter(|_| algorithm == PemKey::ALGORITHM);
    bytes.ok_or(KeyFormatError::OtherAlgorithm)
}

fn public_key(der: &[u8]) -> Result<PemKey, KeyFormatError> {
    let info = SubjectPublicKeyInfoRef::from_der(der).map_err(|_| KeyFormatError::Damaged)?;
    let bytes = key_bytes(info.algorithm, info.subject_public_key.raw_bytes())?;
    Ok(PemKey::Public(SigningPublicKey(bytes)))
}

fn private_key(der: &[u8]) -> Result<PemKey, KeyFormatError> {
    let info = PrivateKeyInfoRef::from_der(der).map_err(|_| KeyFormatError::Damaged)?;
    if info.algorithm != PemKey::ALGORITHM {
        return Err(KeyFormatError::OtherAlgorithm);
    }
    let seed = <&OctetStringRef>::from_der(info.private_key.as_bytes())
        .map_err(|_| KeyFormatError::Damaged)?;
    let seed = key_bytes(info.algorithm, seed.as_bytes())?;
    Ok(PemKey::Private(Box::new(SigningKey::from_seed(seed))))
}
