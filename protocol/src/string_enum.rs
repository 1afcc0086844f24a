//! Types that are serialized as strings, and the macro that declares every string enum of the
//! workspace.
//!
//! serde's derive would also accept `{"active": null}` for the value `active`, whereas these enums
//! accept only a string.

use std::fmt;
use std::str::FromStr;

use serde::Deserializer;

/// A closed enum of [`string_enum!`](crate::string_enum!), for code that is generic over them.
pub trait StringEnum: Copy + PartialEq + 'static {
    /// The name of the set, for error messages.
    const NOUN: &'static str;
    /// The enum's documentation.
    const ABOUT: &'static str;
    /// All values, in the order of their declaration.
    const VALUES: &'static [Self];
    /// Their strings.
    const NAMES: &'static [&'static str];
    /// Their documentation.
    const DESCRIPTIONS: &'static [&'static str];

    /// The value's position in these lists.
    fn position(self) -> usize;
}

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
pub struct StrVisitor<T, F: FnOnce(&str) -> Result<T, E>, E: fmt::Display> {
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
                deserializer.deserialize_str($crate::StrVisitor {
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

pub(crate) use {schema, serde_as_string};

/// Parses a string, and rejects all other types.
pub fn deserialize_string<'de, T: FromStr<Err: fmt::Display>, D: Deserializer<'de>>(
    deserializer: D,
    expecting: &'static str,
) -> Result<T, D::Error> {
    let read = str::parse::<T>;
    deserializer.deserialize_str(StrVisitor { expecting, read })
}

/// Declares an enum whose values are strings, with `Display`, `FromStr`, serde and `JsonSchema`.
///
/// It rejects other strings. If its variants are followed by `..`, it stores them in `Unknown`
/// instead (WIRE-5).
#[macro_export]
macro_rules! string_enum {
    (
        $(#[doc = $about:literal])*
        $vis:vis enum $Name:ident ($what:literal) { $($(#[doc = $help:literal])* $Variant:ident = $word:literal,)+ }
    ) => {
        $(#[doc = $about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $vis enum $Name { $($(#[doc = $help])* $Variant,)+ }

        impl $Name {
            /// Every value, in the order of its declaration.
            $vis const ALL: &'static [Self] = &[$(Self::$Variant,)+];

            /// The value's string.
            $vis const fn as_str(&self) -> &'static str {
                match self { $(Self::$Variant => $word,)+ }
            }
        }

        impl $crate::StringEnum for $Name {
            const NOUN: &'static str = $what;
            // Each line of a comment starts with a space, so the lines join into one paragraph.
            const ABOUT: &'static str = concat!($($about),*).trim_ascii();
            const VALUES: &'static [Self] = Self::ALL;
            const NAMES: &'static [&'static str] = &[$($word,)+];
            const DESCRIPTIONS: &'static [&'static str] = &[$(concat!($($help),*).trim_ascii(),)+];

            fn position(self) -> usize {
                self as usize
            }
        }

        impl std::str::FromStr for $Name {
            type Err = $crate::UnknownValue;

            fn from_str(word: &str) -> Result<Self, Self::Err> {
                match word {
                    $($word => Ok(Self::$Variant),)+
                    _ => Err($crate::UnknownValue {
                        what: $what,
                        word: word.to_owned(),
                        known: [$($word,)+].join(", "),
                    }),
                }
            }
        }

        $crate::string_enum!(@traits $Name, $what, {
            "description": concat!("The ", $what, "."), "type": "string", "enum": [$($word,)+],
        });
    };
    (
        $(#[doc = $about:literal])*
        $vis:vis enum $Name:ident ($what:literal) { $($(#[doc = $help:literal])* $Variant:ident = $word:literal,)+ .. }
    ) => {
        $(#[doc = $about])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $vis enum $Name {
            $($(#[doc = $help])* $Variant,)+
            /// A value that this version does not know, as received (WIRE-5).
            Unknown(String),
        }

        impl $Name {
            /// Every known value, in the order of its declaration.
            $vis const KNOWN: &'static [Self] = &[$(Self::$Variant,)+];

            /// The value's string.
            $vis fn as_str(&self) -> &str {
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

        $crate::string_enum!(@traits $Name, $what, {
            "description": concat!("The ", $what, ". Other values may be added (WIRE-5)."),
            "type": "string", "examples": [$($word,)+],
        });
    };
    (@traits $Name:ident, $what:literal, $schema:tt) => {
        impl std::fmt::Display for $Name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.pad(self.as_str())
            }
        }

        impl serde::Serialize for $Name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $Name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::deserialize_string(deserializer, $what)
            }
        }

        impl schemars::JsonSchema for $Name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($Name).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!($schema)
            }
        }
    };
}
