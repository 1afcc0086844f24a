//! The shape step: serde_json behind a deserializer that takes an object for an object and nothing else, and that knows
//! where it is when something is refused.
//!
//! serde's derived readers also take an array for a struct, member by member; [`Strict`] asks the parser for a map instead
//! wherever a struct is due. Where that is, it notes for a text that is read again because it was refused.

use std::fmt;

use serde::Deserialize;
use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, IgnoredAny, MapAccess, SeqAccess,
    Visitor,
};
use serde_json::value::RawValue;

use super::{JsonRefusal, push_index, push_member};

/// Reads a text, and says whether that has proved its syntax as well: the parser takes what [`super::scan`] takes, but for a
/// member that is there twice where nobody asks for it. Nothing if the text is refused, whatever for.
pub(super) fn read_first<'a, T: Deserialize<'a>>(text: &'a str) -> Option<(T, bool)> {
    let mut syntax = Syntax { is_proved: true };
    let value = noting(text, &mut syntax).ok()?;
    Some((value, syntax.is_proved))
}

/// Reads a text that the syntax step has passed, and says where it is refused.
pub(super) fn read<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, JsonRefusal> {
    let mut place = Place::default();
    noting(text, &mut place).map_err(|error| JsonRefusal::Shape {
        path: place.path,
        why: without_value(&error),
    })
}

fn noting<'a, T: Deserialize<'a>>(text: &'a str, notes: &mut impl Notes) -> serde_json::Result<T> {
    let mut parser = serde_json::Deserializer::from_str(text);
    let value = T::deserialize(Strict {
        inner: &mut parser,
        notes,
    })?;
    parser.end()?;
    Ok(value)
}

/// What a reading notes on its way.
trait Notes {
    /// It comes to a value in which members can be doubled unseen.
    fn members_unseen(&mut self) {}
    /// It has read a member's name.
    fn name(&mut self, _name: &str) {}
    /// It comes to the value of that member.
    fn member(&mut self) {}
    /// It comes to an item of an array.
    fn item(&mut self, _at: usize) {}
    /// How long the path is, for [`Notes::back_to`].
    fn length(&self) -> usize {
        0
    }
    /// It goes back to where the path was so long.
    fn back_to(&mut self, _length: usize) {}
}

/// Whether the reading proves the syntax.
struct Syntax {
    is_proved: bool,
}

impl Notes for Syntax {
    fn members_unseen(&mut self) {
        self.is_proved = false;
    }
}

/// Where the reading is.
#[derive(Default)]
struct Place {
    path: String,
    /// The last name that was read. It belongs to the path only with its value: whoever refuses a name may want it repeated nowhere.
    name: String,
}

impl Notes for Place {
    fn name(&mut self, name: &str) {
        name.clone_into(&mut self.name);
    }

    fn member(&mut self) {
        push_member(&mut self.path, &self.name);
    }

    fn item(&mut self, at: usize) {
        push_index(&mut self.path, at);
    }

    fn length(&self) -> usize {
        self.path.len()
    }

    fn back_to(&mut self, length: usize) {
        self.path.truncate(length);
    }
}

/// The whole number that the outermost object has under this name, if it is one. Stops reading where it finds it.
pub(super) fn outer_number(text: &str, name: &str) -> Option<i128> {
    let mut found = None;
    let outer = OuterNumber {
        name,
        found: &mut found,
    };
    // Stopping early is an error to the parser; what was found before it counts.
    let _stopped = serde_json::Deserializer::from_str(text).deserialize_map(outer);
    found
}

struct OuterNumber<'a> {
    name: &'a str,
    found: &'a mut Option<i128>,
}

impl<'de> Visitor<'de> for OuterNumber<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(name) = members.next_key::<String>()? {
            if name == self.name {
                *self.found = whole_number(members.next_value::<&RawValue>()?.get());
                return Ok(());
            }
            members.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}

/// Reads a whole number of any size; one too large to hold becomes the largest, or the smallest.
fn whole_number(text: &str) -> Option<i128> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let whole = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    let too_large = if text.starts_with('-') {
        i128::MIN
    } else {
        i128::MAX
    };
    whole.then(|| text.parse().unwrap_or(too_large))
}

/// serde_json's message without its line and column (they count from the outermost value's text, which a caller may have
/// cut out of a larger one) and without the value that was refused for its type: it may be a secret.
fn without_value(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let message = match message.rfind(" at line ") {
        Some(end) => &message[..end],
        None => &message,
    };
    for kind in ["invalid type: string ", "invalid value: string "] {
        if let (true, Some(expected)) = (message.starts_with(kind), message.rfind(", expected ")) {
            return format!("{}{}", kind.trim_end(), &message[expected..]);
        }
    }
    message.to_owned()
}

/// A deserializer, seed or visitor of the parser, with what is noted on the way.
struct Strict<'p, T, N> {
    inner: T,
    notes: &'p mut N,
}

macro_rules! pass_on {
    ($($method:ident($($argument:ident: $Kind:ty),*))+) => {
        $(fn $method<V: Visitor<'de>>(self $(, $argument: $Kind)*, visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method($($argument,)* Strict { inner: visitor, notes: self.notes })
        })+
    };
}

/// The same where members can be doubled unseen.
macro_rules! pass_on_unseen {
    ($($method:ident)+) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.notes.members_unseen();
            self.inner.$method(Strict { inner: visitor, notes: self.notes })
        })+
    };
}

impl<'de, D: Deserializer<'de>, N: Notes> Deserializer<'de> for Strict<'_, D, N> {
    type Error = D::Error;

    pass_on! {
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

    pass_on_unseen! { deserialize_any deserialize_map deserialize_ignored_any }

    /// The point of it all (KEY-2): a map-only reading where the parser would take an array as well.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _members: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.inner.deserialize_map(Strict {
            inner: visitor,
            notes: self.notes,
        })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        if name == RAW_VALUE {
            self.notes.members_unseen();
            // The parser hands out raw text under this name; its visitor must reach it unwrapped.
            self.inner.deserialize_newtype_struct(name, visitor)
        } else {
            self.inner.deserialize_newtype_struct(
                name,
                Strict {
                    inner: visitor,
                    notes: self.notes,
                },
            )
        }
    }
}

/// The name by which serde_json's `RawValue` asks its own parser for the raw text.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

macro_rules! visit_on {
    ($($method:ident($Kind:ty))+) => {
        $(fn $method<E: serde::de::Error>(self, value: $Kind) -> Result<V::Value, E> {
            self.inner.$method(value)
        })+
    };
}

impl<'de, V: Visitor<'de>, N: Notes> Visitor<'de> for Strict<'_, V, N> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(formatter)
    }

    visit_on! {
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
            notes: self.notes,
        })
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(Strict {
            inner: value,
            notes: self.notes,
        })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(Items {
            inner: items,
            notes: self.notes,
            next: 0,
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Members {
            inner: members,
            notes: self.notes,
        })
    }

    fn visit_enum<A: EnumAccess<'de>>(self, _: A) -> Result<V::Value, A::Error> {
        // The wire's enums are words and read as strings; serde's form of an enum would also take an object for a word.
        Err(A::Error::custom("an enum of this protocol is a string"))
    }
}

impl<'de, S: DeserializeSeed<'de>, N: Notes> DeserializeSeed<'de> for Strict<'_, S, N> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(Strict {
            inner: deserializer,
            notes: self.notes,
        })
    }
}

/// The items of an array.
struct Items<'p, A, N> {
    inner: A,
    notes: &'p mut N,
    next: usize,
}

impl<'de, A: SeqAccess<'de>, N: Notes> SeqAccess<'de> for Items<'_, A, N> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let length = self.notes.length();
        self.notes.item(self.next);
        let item = self.inner.next_element_seed(Strict {
            inner: seed,
            notes: self.notes,
        })?;
        self.notes.back_to(length);
        self.next += 1;
        Ok(item)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

/// The members of an object.
struct Members<'p, A, N> {
    inner: A,
    notes: &'p mut N,
}

impl<'de, A: MapAccess<'de>, N: Notes> MapAccess<'de> for Members<'_, A, N> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(NameSeed {
            seed,
            notes: self.notes,
        })
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let length = self.notes.length();
        self.notes.member();
        let value = self.inner.next_value_seed(Strict {
            inner: seed,
            notes: self.notes,
        })?;
        self.notes.back_to(length);
        Ok(value)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

/// Reads a member's name, notes it, and hands it to the real seed.
struct NameSeed<'p, S, N> {
    seed: S,
    notes: &'p mut N,
}

impl<'de, S: DeserializeSeed<'de>, N: Notes> DeserializeSeed<'de> for NameSeed<'_, S, N> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de, S: DeserializeSeed<'de>, N: Notes> Visitor<'de> for NameSeed<'_, S, N> {
    type Value = S::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a field name")
    }

    fn visit_str<E: serde::de::Error>(self, name: &str) -> Result<S::Value, E> {
        self.notes.name(name);
        self.seed.deserialize(StrDeserializer::new(name))
    }
}
