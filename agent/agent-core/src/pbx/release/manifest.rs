//! Manifest verification, shared by documents, upgrades and updates after a 426 response (UPD-4,
//! UPD-6).
//!
//! Each caller validates the content that it uses.

use protocol::id::{AgentVersion, Arch, ReleaseVersion};
use protocol::mutant;
use protocol::pbx::release::{Manifest, TemplateEngine};
use protocol::verified::{ManifestRejected, SignedManifest, Verified};

use crate::pbx::state::shared::Shared;

/// The size limit for an agent binary, which is downloaded into memory.
pub const PROGRAM_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Why an agent cannot use a manifest. Messages refer to the manifest or its add-on as "it".
#[derive(Debug, thiserror::Error)]
pub(crate) enum ManifestError {
    #[error(transparent)]
    Rejected(#[from] ManifestRejected),
    #[error("its rollback floor {floor} is below {highest}, the highest seen so far")]
    FloorTooLow { floor: u64, highest: u64 },
    #[error("it contains agent {contained}, but the document requires {required}")]
    OtherAgent {
        contained: AgentVersion,
        required: AgentVersion,
    },
    #[error("its template is written for {engine}, which this agent does not know")]
    UnknownTemplateEngine { engine: String },
}

/// The name that an image's boot entry must have.
pub fn boot_entry(release: &ReleaseVersion, arch: Arch) -> String {
    format!("pbx-{release}-{arch}.efi")
}

/// Verifies that a built-in key signed the manifest, that it is for `release`, and that its
/// rollback floor is not below the highest one seen.
pub(crate) fn verify(
    shared: &Shared,
    release: &ReleaseVersion,
    signed: &SignedManifest,
) -> Result<Verified<Manifest>, ManifestError> {
    let keys = &shared.facts.release_keys;
    let verified = match keys.verify(signed, release) {
        Err(ManifestRejected::OtherRelease { named, .. }) if mutant!("believes-any-release") => {
            keys.verify(signed, &named)
        }
        verified => verified,
    };
    let manifest = verified?;
    check_floor(manifest.floor, shared.journal.floor)?;
    Ok(manifest)
}

pub(crate) fn check_floor(floor: u64, highest: u64) -> Result<(), ManifestError> {
    if floor < highest {
        return Err(ManifestError::FloorTooLow { floor, highest });
    }
    Ok(())
}

pub(crate) fn check_agent_version(
    manifest: &Manifest,
    required: &AgentVersion,
) -> Result<(), ManifestError> {
    let version = &manifest.agent.version;
    if version != required {
        return Err(ManifestError::OtherAgent {
            contained: version.clone(),
            required: required.clone(),
        });
    }
    Ok(())
}

pub(crate) fn check_template_engine(manifest: &Manifest) -> Result<(), ManifestError> {
    if let TemplateEngine::Unknown(engine) = &manifest.template_engine {
        return Err(ManifestError::UnknownTemplateEngine {
            engine: engine.to_string(),
        });
    }
    Ok(())
}
