//! Ed25519 key files as in RFC 8410. No error quotes a file's content.

use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use pem::{EncodeConfig, LineEnding, Pem};
use pkcs8::PrivateKeyInfoRef;
use pkcs8::der::Encode as _;
use pkcs8::der::asn1::OctetStringRef;
use protocol::key_file::{KeyFormatError, PemKey, key_file_text};
use protocol::sign::{SigningKey, SigningPublicKey, VerifyingKey};
use zeroize::Zeroizing;

use crate::input;

const PRIVATE: &str = "PRIVATE KEY";
/// The permission bits for everyone but a file's owner.
const GROUP_AND_OTHERS: u32 = 0o077;

/// Whether text has the PEM label of a private key, or the fixed start of an Ed25519 key's base64.
pub(crate) fn contains_private_key(text: &str) -> bool {
    text.contains("PRIVATE KEY-----") || text.contains("MC4CAQAwBQYDK2Vw")
}

/// Creates a private key file, which appears only once it is complete.
pub(crate) fn generate(path: &Path) -> Result<SigningPublicKey> {
    ensure!(path != "-", "a private key is never printed; name a file");
    let mut seed = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *seed)
        .map_err(|error| anyhow!("the system's random source failed: {error}"))?;
    let inner = Zeroizing::new(OctetStringRef::new(&*seed)?.to_der()?);
    // OpenSSL 3.0 cannot read the second version of the format, which includes the public key.
    let der = PrivateKeyInfoRef::new(PemKey::ALGORITHM, OctetStringRef::new(&inner)?).to_der()?;
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    let text = Zeroizing::new(pem::encode_config(&Pem::new(PRIVATE, der), config));
    match create_private(path, text.as_bytes()) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{} already exists; choose another name", path.display())
        }
        result => result.with_context(|| format!("cannot write {}", path.display()))?,
    }
    Ok(SigningKey::from_seed(*seed).public())
}

fn create_private(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path);
    // A temporary file has mode 0600.
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist_noclobber(&path)?;
    std::fs::File::open(directory)?.sync_all()
}

pub(crate) fn read_private(path: &Path) -> Result<SigningKey> {
    let key = input::bytes(path, |content| {
        Ok(parse_pem(&key_file_text(content)?)?.into_private()?)
    })?;
    let is_exposed = path
        .metadata()
        .is_ok_and(|it| it.is_file() && it.permissions().mode() & GROUP_AND_OTHERS != 0);
    if is_exposed {
        crate::report(&format!(
            "warning: other users have access to {}; run `chmod 600` on it",
            path.display()
        ));
    }
    Ok(key)
}

/// Reads a public key in base64, or a file with that or with either half in PEM or DER.
pub(crate) fn read_public(key_or_path: &Path) -> Result<VerifyingKey> {
    let key = match parse_public(key_or_path.as_os_str().as_encoded_bytes()) {
        Ok(key) => key,
        Err(_) => input::bytes(key_or_path, parse_public)
            .context("expected a public key in base64, or a key file")?,
    };
    VerifyingKey::parse(&key).with_context(|| format!("unusable key {}", key_or_path.display()))
}

fn parse_public(content: &[u8]) -> Result<SigningPublicKey> {
    let text = key_file_text(content)?;
    match text.trim().parse() {
        Ok(key) => Ok(key),
        Err(_) => Ok(parse_pem(&text)?.public()),
    }
}

fn parse_pem(text: &str) -> Result<PemKey> {
    match PemKey::parse(text) {
        Err(KeyFormatError::Encrypted) => {
            bail!("the key is encrypted; pipe `openssl pkey -in FILE` in, and name the file -")
        }
        result => Ok(result?),
    }
}
