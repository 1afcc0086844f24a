//! The operator's CA certificates. Authentication servers and the mail relay are verified with them
//! and with the system's.

use protocol::hash::Sha256Hex;

/// The variable that names the file.
pub const CA_FILE_VARIABLE: &str = "AGENT_CA_FILE";

/// A file with at least one certificate, and no damaged one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaFile {
    pub path: String,
    /// Its certificates, without any keys or comments that the file also has.
    pub pem: String,
}

impl CaFile {
    /// A managed file that names the path must include this, so that new content causes a reload.
    pub fn fingerprint(&self) -> Sha256Hex {
        Sha256Hex::of(self.pem.as_bytes())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use {path} ({CA_FILE_VARIABLE}): {reason}; correct the file or the setting")]
pub struct CaFileError {
    pub path: String,
    pub reason: String,
}
