//! Macros for enums that are serialized as strings.
//!
//! serde's derive would also accept `{"active": null}` for the value `active`, whereas these enums
//! accept only a string. `closed_enum!` rejects unknown values, and `open_enum!` stores them in
//! `Unknown` (WIRE-5).

use std::fmt;

/// A string that is not a value of the expected enum.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {word:?} is unknown; expected one of {known}", word = crate::id::truncate_for_error(word))]
pub struct UnknownValue {
    /// A description of the enum.
    pub what: &'static str,
    /// The value as received.
    pub word: String,
    /// The valid values, separated by commas.
    pub known: String,
}

/// Passes a string to `read`, and rejects all other types with `expecting` as the expected type.
pub(crate) struct StrVisitor<T, F: FnOnce(&str) -> Result<T, E>, E: fmt::Display> {
    pub(crate) expecting: &'static str,
    pub(crate) read: F,
}

impl<T, F: FnOnce(&str) -> Result<T, E>, E: fmt::Display> serde::de::Visitor<'_>
    for StrVisitor<T, F, E>
{
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.expecting)
    }

    fn visit_str<D: serde::de::Error>(self, text: &str) -> Result<T, D> {
        (self.read)(text).map_err(D::custom)
    }
}

/// Implements `Serialize` with `Display` and `Deserialize` with `FromStr`. Only strings are
/// accepted.
macro_rules! serde_as_string {
    ($Name:ty, $expecting:literal) => {
        impl serde::Serialize for $Name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $Name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str($crate::string_enum::StrVisitor {
                    expecting: $expecting,
                    read: |text: &str| text.parse::<Self>(),
                })
            }
        }
    };
}

/// Standard base64 with padding, canonical, as a regular expression.
pub(crate) const BASE64_PATTERN: &str =
    "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";

/// The JSON Schema for base64-encoded bytes.
pub(crate) fn base64_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"description": "Base64.", "type": "string", "pattern": BASE64_PATTERN})
}

/// Implements `JsonSchema` for a type with a custom serde implementation.
macro_rules! schema {
    ($Name:ident, $schema:expr) => {
        impl schemars::JsonSchema for $Name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($Name).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                $schema
            }
        }
    };
}

/// The trait implementations shared by closed and open enums.
macro_rules! string_enum_impls {
    ($Name:ident, $what:expr) => {
        impl std::fmt::Display for $Name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.write_str(self.as_str())
            }
        }

        impl serde::Serialize for $Name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $Name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str($crate::string_enum::StrVisitor {
                    expecting: $what,
                    read: |text: &str| text.parse::<Self>(),
                })
            }
        }
    };
}

/// Defines a string enum that rejects unknown values.
macro_rules! closed_enum {
    ($(#[$meta:meta])* pub enum $Name:ident ($what:literal) { $($(#[$about:meta])* $Variant:ident = $word:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $Name { $($(#[$about])* $Variant,)+ }

        impl $Name {
            /// Every value, in the order of the protocol specification.
            pub const ALL: &'static [Self] = &[$(Self::$Variant,)+];

            /// The value on the wire.
            pub const fn as_str(&self) -> &'static str {
                match self { $(Self::$Variant => $word,)+ }
            }
        }

        impl std::str::FromStr for $Name {
            type Err = $crate::string_enum::UnknownValue;

            fn from_str(word: &str) -> Result<Self, Self::Err> {
                match word {
                    $($word => Ok(Self::$Variant),)+
                    _ => Err($crate::string_enum::UnknownValue {
                        what: $what,
                        word: word.to_owned(),
                        known: [$($word,)+].join(", "),
                    }),
                }
            }
        }

        $crate::string_enum::string_enum_impls!($Name, $what);
        $crate::string_enum::schema!($Name, schemars::json_schema!({
            "description": concat!("A word: ", $what, "."), "type": "string", "enum": [$($word,)+],
        }));
    };
}

/// Defines a string enum that preserves unknown values (WIRE-5).
macro_rules! open_enum {
    ($(#[$meta:meta])* pub enum $Name:ident ($what:literal) { $($(#[$about:meta])* $Variant:ident = $word:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $Name {
            $($(#[$about])* $Variant,)+
            /// A value that this version does not know, as received (WIRE-5).
            Unknown(String),
        }

        impl $Name {
            /// Every known value, in the order of the protocol specification.
            pub const KNOWN: &'static [Self] = &[$(Self::$Variant,)+];

            /// The value on the wire.
            pub fn as_str(&self) -> &str {
                match self { $(Self::$Variant => $word,)+ Self::Unknown(word) => word }
            }
        }

        impl From<&str> for $Name {
            fn from(word: &str) -> Self {
                match word { $($word => Self::$Variant,)+ _ => Self::Unknown(word.to_owned()) }
            }
        }

        impl std::str::FromStr for $Name {
            type Err = std::convert::Infallible;

            fn from_str(word: &str) -> Result<Self, Self::Err> {
                Ok(Self::from(word))
            }
        }

        $crate::string_enum::string_enum_impls!($Name, $what);
        $crate::string_enum::schema!($Name, schemars::json_schema!({
            "description": concat!("A word: ", $what, ". Other values may be added (WIRE-5)."),
            "type": "string", "examples": [$($word,)+],
        }));
    };
}
pub(crate) use {closed_enum, open_enum, schema, serde_as_string, string_enum_impls};
