//! Plaintext secrets from the operator, held until they are sealed for an agent.
//!
//! Their `Debug` output is redacted, no response type can contain one, and they do not implement
//! `Serialize`. Only a persisted [`Change`](crate::state::Change) writes them, and it opts in explicitly
//! with [`in_clear`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use protocol::seal::Sealed;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Error, MapAccess, Visitor, value::MapAccessDeserializer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

/// The placeholder that is displayed instead of a secret. It is rejected as input, because a client
/// that sends it back does not intend to set it as the secret.
pub(crate) const REDACTED: &str = "(redacted)";

/// Deserializes a secret string and rejects the placeholder.
pub(crate) fn not_redacted<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let secret = String::deserialize(deserializer)?;
    if secret == REDACTED {
        Err(Error::custom(PLACEHOLDER_ERROR))
    } else {
        Ok(secret)
    }
}

/// Serializes the placeholder instead of a secret.
pub(crate) fn redacted<T, S: Serializer>(_: &T, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(REDACTED)
}

const PLACEHOLDER_ERROR: &str = "`(redacted)` is a placeholder; send the secret itself";

/// A plaintext secret, which is zeroed when the last clone is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct ClearSecret(Arc<Zeroizing<String>>);

impl ClearSecret {
    /// The secret, for sealing it.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for ClearSecret {
    fn from(secret: String) -> Self {
        Self(Arc::new(Zeroizing::new(secret)))
    }
}

impl From<&str> for ClearSecret {
    fn from(secret: &str) -> Self {
        secret.to_owned().into()
    }
}

impl fmt::Debug for ClearSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ClearSecret(redacted)")
    }
}

/// A secret in the control API: either plaintext, which is sealed for each agent, or
/// `{"sealed": "<base64>"}`, which is passed through.
#[derive(Clone, PartialEq, Eq)]
pub enum ClearOrSealed {
    Clear(ClearSecret),
    /// Already sealed by the caller.
    Sealed(Sealed),
}

impl From<&str> for ClearOrSealed {
    fn from(secret: &str) -> Self {
        Self::Clear(secret.into())
    }
}

impl fmt::Debug for ClearOrSealed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clear(secret) => secret.fmt(formatter),
            Self::Sealed(sealed) => sealed.fmt(formatter),
        }
    }
}

impl JsonSchema for ClearOrSealed {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "ClearOrSealed".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A plaintext secret, which is sealed for each agent, or an already sealed one.",
            "anyOf": [{"type": "string"}, generator.subschema_for::<Sealed>()],
        })
    }
}

impl<'de> Deserialize<'de> for ClearOrSealed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ClearOrSealedVisitor)
    }
}

struct ClearOrSealedVisitor;

impl<'de> Visitor<'de> for ClearOrSealedVisitor {
    type Value = ClearOrSealed;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(r#"a secret in clear as a string, or {"sealed": "<base64>"}"#)
    }

    fn visit_str<E: Error>(self, secret: &str) -> Result<ClearOrSealed, E> {
        if secret == REDACTED {
            Err(E::custom(PLACEHOLDER_ERROR))
        } else {
            Ok(secret.into())
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<ClearOrSealed, A::Error> {
        Sealed::deserialize(MapAccessDeserializer::new(fields)).map(ClearOrSealed::Sealed)
    }
}

/// Serializes a secret as plaintext. Use this only for the portal's own data files.
pub(crate) fn in_clear<S: Serializer>(
    secret: &ClearOrSealed,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    Plaintext(secret).serialize(serializer)
}

/// Like [`in_clear`], for a map of secrets.
pub(crate) fn all_in_clear<S: Serializer>(
    secrets: &BTreeMap<String, ClearOrSealed>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(
        secrets
            .iter()
            .map(|(name, secret)| (name, Plaintext(secret))),
    )
}

struct Plaintext<'a>(&'a ClearOrSealed);

impl Serialize for Plaintext<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            ClearOrSealed::Clear(secret) => serializer.serialize_str(secret.expose()),
            ClearOrSealed::Sealed(sealed) => sealed.serialize(serializer),
        }
    }
}
