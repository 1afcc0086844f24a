//! Checks that a new binary accepts its own release. One that does not could never be updated again
//! (UPD-7).
//!
//! For a release with two signatures, the running agent verifies the one whose key it has. Of the
//! other, it can check only that the `keyid` is one that the new binary's `version` prints.

use protocol::id::{KeyId, ReleaseVersion};
use protocol::verified::{ManifestRejected, ReleaseKeys, SignedManifest};

/// A new binary trusts none of the keys that signed its release.
#[derive(Debug, thiserror::Error)]
#[error(
    "the new binary trusts no key that signed its release (trusted: {}; signed by: {}), \
     so it could never be updated; publish a build with a signing key in PBX_RELEASE_KEYS",
    list(.trusted),
    list(.signers)
)]
pub(in crate::pbx) struct NoTrustedSigner {
    trusted: Vec<KeyId>,
    signers: Vec<KeyId>,
}

/// Before the swap: one of the keys that the new binary trusts must have signed the release.
///
/// A binary prints only the IDs of its keys. For a key that is not among `own`, the envelope's key
/// hint therefore stands in for the signature, so that a release with an old and a new signature
/// can replace a key in one step.
pub(in crate::pbx) fn check_new(
    own: &ReleaseKeys,
    trusted: &[KeyId],
    signed: &SignedManifest,
) -> Result<(), NoTrustedSigner> {
    let hints = signed
        .signatures
        .iter()
        .filter_map(|it| it.keyid.as_deref()?.parse::<KeyId>().ok());
    let mut signers = own.signer_ids(signed);
    signers.extend(hints.filter(|hint| own.ids().all(|id| id != *hint)));
    if signers.iter().any(|signer| trusted.contains(signer)) {
        return Ok(());
    }
    Err(NoTrustedSigner {
        trusted: trusted.to_vec(),
        signers,
    })
}

/// Before the commit, by the new binary itself. Its predecessor may have relied on a hint, or been
/// too old to check.
pub(in crate::pbx) fn check_own(
    own: &ReleaseKeys,
    release: &ReleaseVersion,
    signed: Option<&SignedManifest>,
) -> Result<(), ManifestRejected> {
    match signed {
        Some(signed) => own.verify(signed, release).map(drop),
        None if own.is_empty() => Err(ManifestRejected::NoReleaseKeys),
        None => Ok(()),
    }
}

fn list(keys: &[KeyId]) -> String {
    let keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
    if keys.is_empty() {
        "none".to_owned()
    } else {
        keys.join(", ")
    }
}
