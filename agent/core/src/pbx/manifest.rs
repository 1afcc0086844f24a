//! Manifest verification, shared by documents, upgrades and updates after a 426 response (UPD-4,
//! UPD-6).
//!
//! Each caller validates the content that it uses.

use protocol::id::ReleaseVersion;
use protocol::mutant;
use protocol::pbx::release::Manifest;
use protocol::verified::{ManifestRejected, SignedManifest, Verified};

use super::shared::Shared;

/// Verifies that a built-in key signed the manifest, that it is for `release`, and that its
/// rollback floor is not below the highest one seen. The error is a message for users.
pub(super) fn verify(
    shared: &Shared,
    release: &ReleaseVersion,
    signed: &SignedManifest,
) -> Result<Verified<Manifest>, String> {
    let keys = &shared.facts.release_keys;
    let verified = match keys.verify(signed, release) {
        Err(ManifestRejected::OtherRelease { named, .. }) if mutant!("believes-any-release") => {
            keys.verify(signed, &named)
        }
        verified => verified,
    };
    let manifest = verified.map_err(|rejected| rejected.to_string())?;
    let (floor, highest) = (manifest.floor, shared.journal.floor);
    if floor < highest {
        return Err(format!(
            "its rollback floor {floor} is below {highest}, the highest seen so far"
        ));
    }
    Ok(manifest)
}
