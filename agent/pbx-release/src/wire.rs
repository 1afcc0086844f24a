//! Manifests and envelopes in the form in which a portal sends them.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use protocol::dialect::{Dialect, Message};
use protocol::json::{self, JsonError};
use protocol::limits::BODY_BYTES_MAX;
use protocol::verified::SignedManifest;
use serde::de::DeserializeOwned;

use crate::input;

#[derive(Debug, clap::Args)]
pub(crate) struct DialectOption {
    /// The agents' dialect file, if the portal has another wire format (docs/dialect.md).
    #[arg(long, value_name = "FILE")]
    dialect: Option<PathBuf>,
}

impl DialectOption {
    pub(crate) fn read(&self) -> Result<Dialect> {
        self.dialect
            .as_deref()
            .map_or_else(|| Ok(Dialect::default()), input::toml)
    }
}

pub(crate) fn decode<T: DeserializeOwned>(
    dialect: &Dialect,
    message: Message,
    bytes: &[u8],
) -> Result<T, JsonError> {
    json::parse(&dialect.to_canonical(message, bytes)?)
}

pub(crate) fn encode_envelope(dialect: &Dialect, signed: &SignedManifest) -> Result<Vec<u8>> {
    let mut bytes = dialect.to_wire(Message::ManifestResponse, serde_json::to_vec(signed)?);
    bytes.push(b'\n');
    check_envelope_size(bytes.len())?;
    Ok(bytes)
}

pub(crate) fn check_envelope_size(size: usize) -> Result<()> {
    ensure!(
        size <= BODY_BYTES_MAX,
        "the signed manifest has {size} bytes, and agents accept {BODY_BYTES_MAX}; shorten the templates"
    );
    Ok(())
}
