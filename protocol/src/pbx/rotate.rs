//! `POST /rotate-key`: registers new keys in a request signed with the old key (OP-9).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::KeyId;
use crate::seal::SealingPublicKey;
use crate::sign::{Signature, SigningPublicKey};

/// New public keys, with proof of possession of the new signing key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct RotateKeyRequest {
    /// The new signing key (KEY-1).
    pub signing_key: SigningPublicKey,
    /// The new sealing key (KEY-1).
    pub sealing_key: SealingPublicKey,
    /// The new key's signature over the 32 bytes of the old public signing key followed by those of
    /// the new one.
    pub proof: Signature,
}

/// The response to a key rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RotateKeyAnswer")]
#[serde(expecting = "struct RotateKeyAnswer")]
pub struct RotateKeyResponse {
    /// The ID of the new signing key.
    pub active_key_id: KeyId,
}
