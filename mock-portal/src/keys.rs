//! Generates, reads and writes the private key with which a mock portal signs releases.
//!
//! A key file has one line with the 32 secret bytes in base64. Lines that start with `#` are
//! comments. The public key is compiled into agents and printed in the ready line.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use portal_core::Settings;
use protocol::key_file::{KeyFormatError, MOCK_KEY_HEADING, PemKey, key_file_text};
use protocol::sign::SigningKey;
use rand::TryRng as _;
use rand::rngs::SysRng;
use zeroize::Zeroizing;

/// The text is not a valid key file. The message does not include the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// The file has only comments and blank lines.
    #[error(
        "no key found: expected one line with 32 secret bytes in base64, as `mock-portal keys make` writes it"
    )]
    Empty,
    /// The file has more than one non-comment line.
    #[error("found {0} non-comment lines: expected one, with 32 secret bytes in base64")]
    Several(usize),
    /// The line with this number is not a key.
    #[error("line {0} is not a key: expected 32 secret bytes in base64 with padding")]
    NoKey(usize),
}

/// Parses the contents of a key file.
pub fn read(text: &str) -> Result<SigningKey, KeyFileError> {
    let lines: Vec<(usize, &str)> = text
        .lines()
        .enumerate()
        .map(|(index, line)| (index + 1, line.trim()))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .collect();
    let (number, line) = match lines.as_slice() {
        [] => return Err(KeyFileError::Empty),
        [line] => *line,
        several => return Err(KeyFileError::Several(several.len())),
    };
    let bytes = Zeroizing::new(
        BASE64
            .decode(line)
            .map_err(|_| KeyFileError::NoKey(number))?,
    );
    let seed: [u8; 32] = bytes
        .as_slice()
        .try_into()
        .map_err(|_| KeyFileError::NoKey(number))?;
    Ok(SigningKey::from_seed(seed))
}

/// The text is a private key in neither format.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AnyKeyError {
    #[error(transparent)]
    Own(#[from] KeyFileError),
    #[error(transparent)]
    Pem(#[from] KeyFormatError),
}

/// Like [`read`], and also accepts the PEM and DER files of `pbx-release` and OpenSSL.
pub fn read_any(content: impl AsRef<[u8]>) -> Result<SigningKey, AnyKeyError> {
    let text = &key_file_text(content.as_ref())?;
    if PemKey::recognizes(text) {
        return Ok(PemKey::parse(text)?.into_private()?);
    }
    Ok(read(text)?)
}

/// Returns the contents of a key file for `key`.
pub fn write(key: &SigningKey) -> Zeroizing<String> {
    let seed = Zeroizing::new(BASE64.encode(*key.seed()));
    let id = key.public().key_id();
    Zeroizing::new(format!(
        "{MOCK_KEY_HEADING} {id}. Secret: it signs releases.\n{}\n",
        *seed
    ))
}

/// Generates a key from the system's random source.
pub fn new() -> Result<SigningKey, rand::rngs::SysError> {
    let seed = Zeroizing::new(random()?);
    Ok(SigningKey::from_seed(*seed))
}

/// Returns portal settings whose release key and seed come from the system's random source.
pub fn settings() -> Result<Settings, rand::rngs::SysError> {
    Ok(Settings::new(new()?, random()?))
}

fn random() -> Result<[u8; 32], rand::rngs::SysError> {
    let mut seed = [0; 32];
    SysRng.try_fill_bytes(&mut seed)?;
    Ok(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_file_round_trips() {
        let key = new().unwrap();
        assert_eq!(read(&write(&key)).unwrap().public(), key.public());
        assert_ne!(new().unwrap().public(), key.public());
    }

    #[test]
    fn invalid_key_file_error_does_not_leak_contents() {
        let line = BASE64.encode([7; 32]);
        for (text, expected) in [
            (String::new(), KeyFileError::Empty),
            ("# only a comment\n".to_owned(), KeyFileError::Empty),
            (format!("{line}\n{line}\n"), KeyFileError::Several(2)),
            (format!("# a\n\n{}\n", &line[..40]), KeyFileError::NoKey(3)),
            (line.replace('=', ""), KeyFileError::NoKey(1)),
            (BASE64.encode([7; 33]), KeyFileError::NoKey(1)),
        ] {
            let error = read(&text).unwrap_err();
            assert_eq!(error, expected, "{text:?}");
            assert!(!error.to_string().contains(&line[..8]), "{error}");
        }
    }
}
