//! `pbx-release sign`: adds signatures from key files, or one from an HSM or KMS.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use protocol::dialect::{Dialect, Message};
use protocol::limits::MANIFEST_SIGNATURES_MAX;
use protocol::pbx::release::Manifest;
use protocol::sign::{Signature, SigningPublicKey};
use protocol::verified::{ManifestRejected, ManifestSignature, PAYLOAD_TYPE, SignedManifest, pae};

use crate::wire::{self, DialectOption};
use crate::{input, keys};

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("signer").required(true))]
pub(crate) struct Options {
    /// The manifest, signed or not.
    file: PathBuf,
    /// Private key in PKCS#8, as PEM or DER, or - for stdin. Repeatable.
    #[arg(
        long,
        visible_alias = "signing-key",
        value_name = "FILE",
        group = "signer"
    )]
    key: Vec<PathBuf>,
    /// Print the bytes that an HSM or KMS must sign with Ed25519, without hashing them first.
    #[arg(long, group = "signer")]
    print_bytes: bool,
    /// Attach this signature of those bytes: 64 raw bytes, or base64.
    #[arg(long, value_name = "FILE", group = "signer", requires = "public_key")]
    signature: Option<PathBuf>,
    /// The key that must verify --signature, in base64 or as a PEM or DER file.
    #[arg(long, value_name = "KEY", conflicts_with_all = ["key", "print_bytes"])]
    public_key: Option<PathBuf>,
    #[command(flatten)]
    dialect: DialectOption,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let dialect = options.dialect.read()?;
    let mut signed = input::text(&options.file, |text| envelope(&dialect, text.as_bytes()))?;
    let bytes = pae(PAYLOAD_TYPE, &signed.payload);
    if options.print_bytes {
        return crate::print(&bytes);
    }
    for path in &options.key {
        let key = keys::read_private(path)?;
        attach(&mut signed, key.public(), key.sign(&bytes));
    }
    if let (Some(signature), Some(key)) = (&options.signature, &options.public_key) {
        let signature = read_signature(signature)?;
        let key = keys::read_public(key)?;
        ensure!(
            key.verify(&bytes, &signature),
            "the signature does not match key {} and this manifest; sign the output of --print-bytes without hashing it",
            key.key_id()
        );
        attach(&mut signed, key.public(), signature);
    }
    let count = signed.signatures.len();
    ensure!(
        count <= MANIFEST_SIGNATURES_MAX,
        ManifestRejected::TooManySignatures(count)
    );
    crate::print(&wire::encode_envelope(&dialect, &signed)?)
}

/// Parses an envelope, or wraps a manifest in one. A release key signs nothing but manifests.
fn envelope(dialect: &Dialect, bytes: &[u8]) -> Result<SignedManifest> {
    let signed = wire::decode(dialect, Message::ManifestResponse, bytes).unwrap_or_else(|_| {
        SignedManifest {
            payload: bytes.into(),
            payload_type: PAYLOAD_TYPE.to_owned(),
            signatures: Vec::new(),
        }
    });
    ensure!(
        signed.payload_type == PAYLOAD_TYPE,
        "the envelope's payload type is not {PAYLOAD_TYPE}"
    );
    wire::decode::<Manifest>(dialect, Message::Manifest, &signed.payload)
        .context("not a manifest, signed or unsigned")?;
    Ok(signed)
}

fn attach(signed: &mut SignedManifest, key: SigningPublicKey, signature: Signature) {
    if signed.signatures.iter().all(|it| *it.sig != signature.0) {
        signed.signatures.push(ManifestSignature {
            keyid: Some(key.key_id().to_string()),
            sig: signature.0.into(),
        });
    }
}

fn read_signature(path: &Path) -> Result<Signature> {
    input::bytes(path, |bytes| {
        if let Ok(raw) = bytes.try_into() {
            return Ok(Signature(raw));
        }
        let text = String::from_utf8_lossy(bytes);
        let text: String = text
            .trim_start_matches('\u{feff}')
            .split_whitespace()
            .collect();
        // Some key services return URL-safe base64 without padding.
        let standard = text
            .trim_end_matches('=')
            .replace('-', "+")
            .replace('_', "/");
        format!("{standard}==")
            .parse()
            .ok()
            .context("expected an Ed25519 signature: 64 raw bytes, or base64")
    })
}
