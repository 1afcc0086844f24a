//! The shape step: a wrapper around serde_json that accepts only objects for structs and tracks the
//! path of an error.
//!
//! serde's derived implementations also accept an array for a struct. [`Strict`] prevents this by
//! requesting a map from the parser. The path is tracked only when rejected input is parsed a
//! second time.

use std::fmt;

use serde::Deserialize;
use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, IgnoredAny, MapAccess, SeqAccess,
    Visitor,
};
use serde_json::value::RawValue;

use super::{JsonError, push_field, push_index};

/// Deserializes without a prior syntax check. Returns `None` on any error.
///
/// The flag is true if this pass also validated the syntax. The parser accepts the same input as
/// [`super::scan`], except that it cannot detect duplicates among fields that the type does not
/// declare.
pub(super) fn read_single_pass<'a, T: Deserialize<'a>>(text: &'a str) -> Option<(T, bool)> {
    let mut syntax = SyntaxTracker { is_validated: true };
    let value = deserialize_tracked(text, &mut syntax).ok()?;
    Some((value, syntax.is_validated))
}

/// Deserializes text that passed the syntax step, and reports the path of any error.
pub(super) fn read<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, JsonError> {
    let mut tracker = PathTracker::default();
    deserialize_tracked(text, &mut tracker).map_err(|error| JsonError::Shape {
        path: tracker.path,
        why: without_value(&error),
    })
}

fn deserialize_tracked<'a, T: Deserialize<'a>>(
    text: &'a str,
    tracker: &mut impl Tracker,
) -> serde_json::Result<T> {
    let mut parser = serde_json::Deserializer::from_str(text);
    let value = T::deserialize(Strict {
        inner: &mut parser,
        tracker,
    })?;
    parser.end()?;
    Ok(value)
}

/// Callbacks for the progress of deserialization.
trait Tracker {
    /// Called before a value in which duplicate fields would go undetected.
    fn enter_unchecked(&mut self) {}
    /// Called after a field name is read.
    fn record_name(&mut self, _name: &str) {}
    /// Called before that field's value is read.
    fn enter_field(&mut self) {}
    /// Called before an array item is read.
    fn enter_item(&mut self, _index: usize) {}
    /// The current path length, for [`Tracker::truncate_path`].
    fn path_length(&self) -> usize {
        0
    }
    /// Restores the path to an earlier length.
    fn truncate_path(&mut self, _length: usize) {}
}

/// Tracks whether deserialization alone has validated the syntax.
struct SyntaxTracker {
    is_validated: bool,
}

impl Tracker for SyntaxTracker {
    fn enter_unchecked(&mut self) {
        self.is_validated = false;
    }
}

/// Tracks the path of the current value.
#[derive(Default)]
struct PathTracker {
    path: String,
    /// The last field name. It is added to the path only when its value is read, because a rejected
    /// name may be secret.
    name: String,
}

impl Tracker for PathTracker {
    fn record_name(&mut self, name: &str) {
        name.clone_into(&mut self.name);
    }

    fn enter_field(&mut self) {
        push_field(&mut self.path, &self.name);
    }

    fn enter_item(&mut self, index: usize) {
        push_index(&mut self.path, index);
    }

    fn path_length(&self) -> usize {
        self.path.len()
    }

    fn truncate_path(&mut self, length: usize) {
        self.path.truncate(length);
    }
}

/// Returns the top-level field `name` if it is an integer. Parsing stops at that field.
pub(super) fn outer_number(text: &str, name: &str) -> Option<i128> {
    let mut number = None;
    let outer = OuterNumber {
        name,
        number: &mut number,
    };
    // The parser treats an early stop as an error, but the result has already been stored.
    let _stopped = serde_json::Deserializer::from_str(text).deserialize_map(outer);
    number
}

struct OuterNumber<'a> {
    name: &'a str,
    number: &'a mut Option<i128>,
}

impl<'de> Visitor<'de> for OuterNumber<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            if name == self.name {
                *self.number = parse_integer(fields.next_value::<&RawValue>()?.get());
                return Ok(());
            }
            fields.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}

/// Parses an integer of any size, saturating at the bounds of `i128`.
fn parse_integer(text: &str) -> Option<i128> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_integer = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    let saturated = if text.starts_with('-') {
        i128::MIN
    } else {
        i128::MAX
    };
    is_integer.then(|| text.parse().unwrap_or(saturated))
}

/// Returns serde_json's message without the rejected value, which may be a secret. Also removes the
/// line and column, because the text may be an excerpt of a larger document.
fn without_value(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let message = match message.rfind(" at line ") {
        Some(end) => &message[..end],
        None => &message,
    };
    for kind in ["invalid type: string ", "invalid value: string "] {
        if message.starts_with(kind)
            && let Some(expected) = message.rfind(", expected ")
        {
            return format!("{}{}", kind.trim_end(), &message[expected..]);
        }
    }
    message.to_owned()
}

/// Wraps a deserializer, seed or visitor, and reports progress to a [`Tracker`].
struct Strict<'p, T, N> {
    inner: T,
    tracker: &'p mut N,
}

macro_rules! forward_deserialize {
    ($($method:ident($($argument:ident: $Kind:ty),*))+) => {
        $(fn $method<V: Visitor<'de>>(self $(, $argument: $Kind)*, visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method($($argument,)* Strict { inner: visitor, tracker: self.tracker })
        })+
    };
}

/// Like `forward_deserialize!`, for methods that cannot detect duplicate fields.
macro_rules! forward_unchecked {
    ($($method:ident)+) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.tracker.enter_unchecked();
            self.inner.$method(Strict { inner: visitor, tracker: self.tracker })
        })+
    };
}

impl<'de, D: Deserializer<'de>, N: Tracker> Deserializer<'de> for Strict<'_, D, N> {
    type Error = D::Error;

    forward_deserialize! {
        deserialize_bool()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_f32() deserialize_f64() deserialize_char() deserialize_str() deserialize_string()
        deserialize_bytes() deserialize_byte_buf() deserialize_option() deserialize_unit()
        deserialize_unit_struct(name: &'static str) deserialize_seq() deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
        deserialize_identifier()
    }

    forward_unchecked! { deserialize_any deserialize_map deserialize_ignored_any }

    /// Requests a map, because the parser would also accept an array for a struct (KEY-2).
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.inner.deserialize_map(Strict {
            inner: visitor,
            tracker: self.tracker,
        })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        if name == RAW_VALUE {
            self.tracker.enter_unchecked();
            // The parser returns raw text for this name, and needs the unwrapped visitor to do so.
            self.inner.deserialize_newtype_struct(name, visitor)
        } else {
            self.inner.deserialize_newtype_struct(
                name,
                Strict {
                    inner: visitor,
                    tracker: self.tracker,
                },
            )
        }
    }
}

/// The name that serde_json's `RawValue` uses to request raw text from the parser.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

macro_rules! forward_visit {
    ($($method:ident($Kind:ty))+) => {
        $(fn $method<E: serde::de::Error>(self, value: $Kind) -> Result<V::Value, E> {
            self.inner.$method(value)
        })+
    };
}

impl<'de, V: Visitor<'de>, N: Tracker> Visitor<'de> for Strict<'_, V, N> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(formatter)
    }

    forward_visit! {
        visit_bool(bool) visit_i64(i64) visit_i128(i128) visit_u64(u64) visit_u128(u128) visit_f64(f64)
        visit_char(char) visit_str(&str) visit_borrowed_str(&'de str) visit_string(String)
        visit_bytes(&[u8]) visit_borrowed_bytes(&'de [u8]) visit_byte_buf(Vec<u8>)
    }

    fn visit_none<E: serde::de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_unit<E: serde::de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(Strict {
            inner: value,
            tracker: self.tracker,
        })
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(Strict {
            inner: value,
            tracker: self.tracker,
        })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(ItemAccess {
            inner: items,
            tracker: self.tracker,
            next: 0,
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(FieldAccess {
            inner: fields,
            tracker: self.tracker,
        })
    }

    fn visit_enum<A: EnumAccess<'de>>(self, _: A) -> Result<V::Value, A::Error> {
        // Protocol enums are deserialized as strings. serde's enum representation would also accept
        // an object.
        Err(A::Error::custom("an enum of this protocol is a string"))
    }
}

impl<'de, S: DeserializeSeed<'de>, N: Tracker> DeserializeSeed<'de> for Strict<'_, S, N> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(Strict {
            inner: deserializer,
            tracker: self.tracker,
        })
    }
}

/// Tracks the index while visiting an array.
struct ItemAccess<'p, A, N> {
    inner: A,
    tracker: &'p mut N,
    next: usize,
}

impl<'de, A: SeqAccess<'de>, N: Tracker> SeqAccess<'de> for ItemAccess<'_, A, N> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let length = self.tracker.path_length();
        self.tracker.enter_item(self.next);
        let item = self.inner.next_element_seed(Strict {
            inner: seed,
            tracker: self.tracker,
        })?;
        self.tracker.truncate_path(length);
        self.next += 1;
        Ok(item)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

/// Tracks the field name while visiting an object.
struct FieldAccess<'p, A, N> {
    inner: A,
    tracker: &'p mut N,
}

impl<'de, A: MapAccess<'de>, N: Tracker> MapAccess<'de> for FieldAccess<'_, A, N> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(NameSeed {
            seed,
            tracker: self.tracker,
        })
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let length = self.tracker.path_length();
        self.tracker.enter_field();
        let value = self.inner.next_value_seed(Strict {
            inner: seed,
            tracker: self.tracker,
        })?;
        self.tracker.truncate_path(length);
        Ok(value)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

/// Reads a field name, reports it to the tracker and passes it to the inner seed.
struct NameSeed<'p, S, N> {
    seed: S,
    tracker: &'p mut N,
}

impl<'de, S: DeserializeSeed<'de>, N: Tracker> DeserializeSeed<'de> for NameSeed<'_, S, N> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de, S: DeserializeSeed<'de>, N: Tracker> Visitor<'de> for NameSeed<'_, S, N> {
    type Value = S::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a field name")
    }

    fn visit_str<E: serde::de::Error>(self, name: &str) -> Result<S::Value, E> {
        self.tracker.record_name(name);
        self.seed.deserialize(StrDeserializer::new(name))
    }
}
