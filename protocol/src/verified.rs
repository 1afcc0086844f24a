//! Signed release manifests in a DSSE envelope, and their verification (SYNC-4, UPD-4).
//!
//! DSSE is the Dead Simple Signing Envelope, version 1. Signatures cover its pre-authentication
//! encoding ([`pae`]). Only [`ReleaseKeys::verify`] can construct a [`Verified`], so code that
//! takes one cannot receive an unverified manifest. The agent checks the rollback floor and the
//! agent version (the rest of UPD-6), because those checks need stored state.

use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::dialect::{Dialect, Message};
use crate::id::{KeyId, ReleaseVersion};
use crate::json::{self, JsonError};
use crate::limits::{MANIFEST_SIGNATURES_MAX, RELEASE_KEYS_MAX};
use crate::pbx::release::Manifest;
use crate::sign::{Signature, SigningKey, VerifyingKey};

/// The payload type of a release manifest.
pub const PAYLOAD_TYPE: &str = "application/vnd.pbx.release+json";

/// A DSSE envelope. Its content is untrusted until a signature has been verified.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct SignedManifest {
    /// The manifest's bytes, in base64 on the wire.
    #[serde(with = "dsse_base64")]
    #[schemars(schema_with = "crate::string_enum::base64_schema")]
    pub payload: Arc<[u8]>,
    /// The payload's declared media type.
    #[serde(rename = "payloadType")]
    pub payload_type: String,
    /// The signatures. One valid signature is enough.
    pub signatures: Vec<ManifestSignature>,
}

/// One signature of an envelope.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ManifestSignature {
    /// An unauthenticated key hint. Every trusted key is tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyid: Option<String>,
    /// The signature. Any length other than 64 bytes is ignored.
    #[serde(with = "dsse_base64")]
    #[schemars(schema_with = "crate::string_enum::base64_schema")]
    pub sig: Arc<[u8]>,
}

/// The release keys compiled into an agent, at most two (UPD-4). Without keys, every manifest is
/// rejected.
#[derive(Debug, Default)]
pub struct ReleaseKeys {
    keys: Vec<VerifyingKey>,
    /// Set if payloads need translating.
    dialect: Option<Dialect>,
    /// Caches the last verified envelope and its manifest, because the same envelope is verified
    /// repeatedly.
    last: Mutex<Option<(SignedManifest, Verified<Manifest>)>>,
}

/// More release keys than an agent may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} release keys; an agent has at most {RELEASE_KEYS_MAX}")]
pub struct TooManyKeys(pub usize);

/// The reason that a manifest failed verification. Reported as `manifest_rejected` (SYNC-4, UPD-4,
/// UPD-6).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestRejected {
    /// No release key is built in.
    #[error("no release key is built into this agent, so it rejects every manifest")]
    NoReleaseKeys,
    /// The envelope declares a different payload type.
    #[error("the envelope's payload type is {0:?}, not {PAYLOAD_TYPE}")]
    PayloadType(String),
    /// The envelope exceeds the signature limit.
    #[error("the envelope has {0} signatures; the limit is {MANIFEST_SIGNATURES_MAX}")]
    TooManySignatures(usize),
    /// No signature matches a release key.
    #[error("no signature matches a release key built into this agent")]
    Signature,
    /// The signature is valid, but the payload is not a manifest.
    #[error("the signed payload is not a manifest: {0}")]
    Payload(JsonError),
    /// The signature is valid, but the manifest is for another release (UPD-6).
    #[error("the manifest of release {expected} names release {named}")]
    OtherRelease {
        /// The requested release.
        expected: ReleaseVersion,
        /// The release that the manifest names.
        named: ReleaseVersion,
    },
}

impl ReleaseKeys {
    /// An empty key set, which rejects every manifest.
    pub const fn none() -> Self {
        Self::from_keys(Vec::new())
    }

    const fn from_keys(keys: Vec<VerifyingKey>) -> Self {
        Self {
            keys,
            dialect: None,
            last: Mutex::new(None),
        }
    }

    /// Creates a key set. Fails with more than `RELEASE_KEYS_MAX` keys.
    pub fn new(keys: impl IntoIterator<Item = VerifyingKey>) -> Result<Self, TooManyKeys> {
        let keys: Vec<_> = keys.into_iter().collect();
        if keys.len() > RELEASE_KEYS_MAX {
            Err(TooManyKeys(keys.len()))
        } else {
            Ok(Self::from_keys(keys))
        }
    }

    /// Reads payloads in this dialect. A payload is translated only after its signature was
    /// verified, so a stored envelope can be verified again.
    #[must_use]
    pub fn with_dialect(self, dialect: &Dialect) -> Self {
        Self {
            dialect: dialect
                .translates(Message::Manifest)
                .then(|| dialect.clone()),
            ..Self::from_keys(self.keys)
        }
    }

    /// The key IDs, in order (CMD-4).
    pub fn ids(&self) -> impl Iterator<Item = KeyId> + '_ {
        self.keys.iter().map(VerifyingKey::key_id)
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the manifest if a release key signed it and it is for the `expected` release. The
    /// payload is parsed only after its signature has been verified.
    pub fn verify(
        &self,
        signed: &SignedManifest,
        expected: &ReleaseVersion,
    ) -> Result<Verified<Manifest>, ManifestRejected> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let manifest = match &*last {
            Some((cached, manifest)) if cached == signed => manifest.clone(),
            _ => {
                let manifest = self.open(signed)?;
                *last = Some((signed.clone(), manifest.clone()));
                manifest
            }
        };
        if manifest.version != *expected {
            return Err(ManifestRejected::OtherRelease {
                expected: expected.clone(),
                named: manifest.version.clone(),
            });
        }
        Ok(manifest)
    }

    /// The IDs of the release keys with a valid signature on the envelope.
    pub fn signer_ids(&self, signed: &SignedManifest) -> Vec<KeyId> {
        let bytes = pae(&signed.payload_type, &signed.payload);
        let has_signed = |key: &&VerifyingKey| {
            signed
                .signatures
                .iter()
                .take(MANIFEST_SIGNATURES_MAX)
                .filter_map(|signature| <[u8; 64]>::try_from(&*signature.sig).ok())
                .any(|signature| key.verify(&bytes, &Signature(signature)))
        };
        let signers = self.keys.iter().filter(has_signed);
        signers.map(VerifyingKey::key_id).collect()
    }

    /// Verifies the envelope's signature and parses its payload.
    fn open(&self, signed: &SignedManifest) -> Result<Verified<Manifest>, ManifestRejected> {
        if self.is_empty() {
            return Err(ManifestRejected::NoReleaseKeys);
        }
        if signed.payload_type != PAYLOAD_TYPE {
            return Err(ManifestRejected::PayloadType(
                crate::id::truncate_for_error(&signed.payload_type).to_owned(),
            ));
        }
        if signed.signatures.len() > MANIFEST_SIGNATURES_MAX {
            return Err(ManifestRejected::TooManySignatures(signed.signatures.len()));
        }
        let bytes = pae(&signed.payload_type, &signed.payload);
        let mut signatures = signed
            .signatures
            .iter()
            .filter_map(|signature| <[u8; 64]>::try_from(&*signature.sig).ok());
        let is_signed = signatures.any(|signature| {
            let signature = Signature(signature);
            self.keys.iter().any(|key| key.verify(&bytes, &signature))
        });
        if !is_signed {
            return Err(ManifestRejected::Signature);
        }
        let manifest = match &self.dialect {
            Some(dialect) => dialect
                .to_canonical(Message::Manifest, &signed.payload)
                .and_then(|payload| json::parse(&payload)),
            None => json::parse(&signed.payload),
        };
        Ok(Verified(Arc::new(
            manifest.map_err(ManifestRejected::Payload)?,
        )))
    }
}

impl Clone for ReleaseKeys {
    fn clone(&self) -> Self {
        Self {
            dialect: self.dialect.clone(),
            ..Self::from_keys(self.keys.clone())
        }
    }
}

impl PartialEq for ReleaseKeys {
    fn eq(&self, other: &Self) -> bool {
        self.keys == other.keys && self.dialect == other.dialect
    }
}

impl Eq for ReleaseKeys {}

/// A value signed by a release key. Only [`ReleaseKeys::verify`] creates one. Cloning is cheap.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Verified<T>(Arc<T>);

impl<T> Deref for Verified<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> Clone for Verified<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// Wraps a payload in an envelope with one signature. The payload is not validated, so that tests
/// can sign invalid manifests.
pub fn sign_manifest(key: &SigningKey, payload: impl Into<Arc<[u8]>>) -> SignedManifest {
    let payload = payload.into();
    let signature = key.sign(&pae(PAYLOAD_TYPE, &payload));
    SignedManifest {
        payload,
        payload_type: PAYLOAD_TYPE.to_owned(),
        signatures: vec![ManifestSignature {
            keyid: Some(key.public().key_id().to_string()),
            sig: Arc::from(signature.0),
        }],
    }
}

/// DSSE's pre-authentication encoding: `DSSEv1 SP len(type) SP type SP len(payload) SP payload`.
/// Lengths are decimal byte counts.
pub fn pae(payload_type: &str, payload: &[u8]) -> Vec<u8> {
    let mut bytes = format!(
        "DSSEv1 {} {payload_type} {} ",
        payload_type.len(),
        payload.len()
    )
    .into_bytes();
    bytes.extend_from_slice(payload);
    bytes
}

/// DSSE lets a signer choose either base64 alphabet, and requires a verifier to accept both
/// (WIRE-6). Padding is optional too. Output is always standard and padded, which is all that
/// agents up to 0.5.0 read.
mod dsse_base64 {
    use base64::alphabet;
    use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

    pub(super) use super::base64_text::serialize;
    use super::*;

    const ANY_PADDING: GeneralPurposeConfig =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, ANY_PADDING);
    const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, ANY_PADDING);

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<[u8]>, D::Error> {
        deserializer.deserialize_str(crate::string_enum::StrVisitor {
            expecting: "standard or URL-safe base64",
            read: |text: &str| {
                STANDARD
                    .decode(text)
                    .or_else(|_| URL_SAFE.decode(text))
                    .map(Arc::from)
                    .map_err(|_| "not standard or URL-safe base64")
            },
        })
    }
}

/// Serializes bytes as canonical standard base64 with padding (WIRE-6, KEY-2).
pub(crate) mod base64_text {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(
        bytes: &Arc<[u8]>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<[u8]>, D::Error> {
        deserializer.deserialize_str(crate::string_enum::StrVisitor {
            expecting: "standard base64 with padding",
            read: |text: &str| {
                BASE64
                    .decode(text)
                    .map(Arc::from)
                    .map_err(|_| "not standard base64 with padding, canonical")
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn key(seed: u8) -> SigningKey {
        SigningKey::from_seed([seed; 32])
    }

    fn keys(seeds: &[u8]) -> ReleaseKeys {
        let keys = seeds
            .iter()
            .map(|seed| VerifyingKey::parse(&key(*seed).public()).unwrap());
        ReleaseKeys::new(keys).unwrap()
    }

    fn payload(version: &str) -> Vec<u8> {
        let manifest = json!({
            "version": version, "created_at": "2026-11-30T01:02:03Z", "floor": 12, "template_engine": "minijinja",
            "agent": {"version": "1.4.0", "artifacts": []}, "image": {"k3s_version": "v1.34.1+k3s1", "artifacts": []},
            "addons": [],
        });
        serde_json::to_vec(&manifest).unwrap()
    }

    fn release() -> ReleaseVersion {
        "2026.11.1".parse().unwrap()
    }

    #[test]
    fn accepts_only_manifests_signed_by_release_key_upd_4_upd_6_sync_4() {
        let valid = sign_manifest(&key(1), payload("2026.11.1"));
        let changed = |change: fn(&mut SignedManifest)| {
            let mut signed = valid.clone();
            change(&mut signed);
            signed
        };
        use ManifestRejected::{
            NoReleaseKeys, OtherRelease, Payload, PayloadType, Signature, TooManySignatures,
        };
        type Rejected = fn(&ManifestRejected) -> bool;
        let cases: &[(&str, &[u8], SignedManifest, Option<Rejected>)] = &[
            ("by the first key", &[1, 2], valid.clone(), None),
            ("by the second key", &[2, 1], valid.clone(), None),
            (
                "no key built in",
                &[],
                valid.clone(),
                Some(|error| *error == NoReleaseKeys),
            ),
            (
                "by another key",
                &[2, 3],
                valid.clone(),
                Some(|error| *error == Signature),
            ),
            (
                "an unknown key hint",
                &[1],
                changed(|signed| signed.signatures[0].keyid = Some("0000000000000000".into())),
                None,
            ),
            (
                "without a hint",
                &[1],
                changed(|signed| signed.signatures[0].keyid = None),
                None,
            ),
            (
                "an additional signature of another algorithm",
                &[1],
                changed(|signed| {
                    signed.signatures.insert(
                        0,
                        ManifestSignature {
                            keyid: None,
                            sig: Arc::from([1, 2, 3]),
                        },
                    );
                }),
                None,
            ),
            (
                "no signature",
                &[1],
                changed(|signed| signed.signatures.clear()),
                Some(|error| *error == Signature),
            ),
            (
                "too many signatures",
                &[1],
                changed(|signed| signed.signatures = vec![signed.signatures[0].clone(); 17]),
                Some(|error| *error == TooManySignatures(17)),
            ),
            (
                "another payload type",
                &[1],
                changed(|signed| signed.payload_type = "application/json".into()),
                Some(|error| matches!(error, PayloadType(_))),
            ),
            (
                "a modified payload",
                &[1],
                changed(|signed| {
                    let mut payload = signed.payload.to_vec();
                    payload.push(b' ');
                    signed.payload = payload.into();
                }),
                Some(|error| *error == Signature),
            ),
            (
                "a signed payload that is not a manifest",
                &[1],
                sign_manifest(&key(1), *b"{\"version\": \"2026.11.1\"}"),
                Some(|error| matches!(error, Payload(JsonError::Shape { .. }))),
            ),
            (
                "a signed payload with a duplicate field",
                &[1],
                sign_manifest(&key(1), *b"{\"floor\": 1, \"floor\": 2}"),
                Some(|error| matches!(error, Payload(JsonError::Syntax(_)))),
            ),
            (
                "a signed manifest for another release",
                &[1],
                sign_manifest(&key(1), payload("2026.10.9")),
                Some(|error| matches!(error, OtherRelease { .. })),
            ),
        ];
        for (label, key_seeds, signed, rejected) in cases {
            match (keys(key_seeds).verify(signed, &release()), rejected) {
                (Ok(manifest), None) => assert_eq!(manifest.floor, 12, "{label}"),
                (Err(error), Some(is_expected)) => assert!(is_expected(&error), "{label}: {error}"),
                (result, _) => panic!("{label}: {result:?}"),
            }
        }
    }

    #[test]
    fn signature_covers_payload_type() {
        let bare = key(1).sign(&payload("2026.11.1"));
        let mut signed = sign_manifest(&key(1), payload("2026.11.1"));
        signed.signatures[0].sig = Arc::from(bare.0);
        assert_eq!(
            keys(&[1]).verify(&signed, &release()),
            Err(ManifestRejected::Signature)
        );
        // The example from the DSSE specification.
        assert_eq!(
            pae("http://example.com/HelloWorld", b"hello world"),
            b"DSSEv1 29 http://example.com/HelloWorld 11 hello world"
        );
    }

    #[test]
    fn at_most_two_release_keys_upd_4() {
        let three = [1, 2, 3].map(|seed| VerifyingKey::parse(&key(seed).public()).unwrap());
        assert_eq!(ReleaseKeys::new(three), Err(TooManyKeys(3)));
        let ids: Vec<_> = keys(&[2, 1]).ids().collect();
        assert_eq!(ids, [key(2).public().key_id(), key(1).public().key_id()]);
        assert!(ReleaseKeys::none().is_empty());
    }

    #[test]
    fn envelope_is_read_in_either_alphabet_and_written_in_the_standard_one_wire_6() {
        let parse = |payload: &str, sig: &str| {
            let envelope =
                json!({"payloadType": "t", "payload": payload, "signatures": [{"sig": sig}]});
            json::parse::<SignedManifest>(envelope.to_string().as_bytes())
        };
        let canonical =
            json!({"payloadType": "t", "payload": "+/8=", "signatures": [{"sig": "+/8="}]});
        let spellings = ["+/8=", "+/8", "-_8=", "-_8"];
        for payload in spellings {
            for sig in spellings {
                let signed = parse(payload, sig).unwrap();
                assert_eq!(serde_json::to_value(signed).unwrap(), canonical);
            }
        }
        for invalid in ["+_8=", "+/9=", "+/8==", "+/ 8", "+"] {
            assert!(parse(invalid, "+/8=").is_err(), "{invalid}");
            assert!(parse("+/8=", invalid).is_err(), "{invalid}");
        }
    }
}
