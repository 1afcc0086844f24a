//! Closed sets of labels, and tables indexed by them.
//!
//! A label is an enum variant, never a string from run-time data. Memory use is therefore fixed
//! before the run, and an agent or operation ID cannot become a label. A table is an array in
//! memory. It serializes as a map in label order, without default values.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Index, IndexMut};

use protocol::label::Label;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, SerializeMap, Serializer};

/// A table with one value for each label.
#[derive(Clone, PartialEq, Eq)]
pub struct ByLabel<K, V> {
    values: Box<[V]>,
    labels: PhantomData<K>,
}

impl<K: Label, V> ByLabel<K, V> {
    /// Computes the value of each label, in the order of the set.
    pub(crate) fn from_fn(value: impl FnMut(K) -> V) -> Self {
        ByLabel {
            values: K::all().iter().copied().map(value).collect(),
            labels: PhantomData,
        }
    }

    /// Each label with its value, in the order of the set.
    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        K::all().iter().copied().zip(self.values.iter())
    }

    /// Each label with its value, in the order of the set.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        K::all().iter().copied().zip(self.values.iter_mut())
    }

    /// The values, in the order of the set.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.values.iter()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.values.iter_mut()
    }

    /// Calls `add` with this table's and the other table's value for each label.
    pub(crate) fn add_with(&mut self, other: &Self, add: impl Fn(&mut V, &V)) {
        for (ours, theirs) in self.values.iter_mut().zip(&other.values) {
            add(ours, theirs);
        }
    }
}

impl<K: Label> ByLabel<K, u64> {
    /// Adds the other table's count for each label.
    pub fn add(&mut self, other: &Self) {
        for (index, count) in nonzero_entries(&other.values) {
            self.values[index] = self.values[index].saturating_add(count);
        }
    }

    /// The labels with non-zero counts, in the order of the set.
    pub fn counted(&self) -> impl Iterator<Item = (K, u64)> {
        nonzero_entries(&self.values).map(|(index, count)| (K::all()[index], count))
    }

    /// The sum of all counts.
    pub fn total(&self) -> u64 {
        self.values.iter().fold(0, |sum, n| sum.saturating_add(*n))
    }
}

/// The index and value of each non-zero entry. Most entries are zero, so the table is scanned in
/// chunks.
pub(crate) fn nonzero_entries<T: Copy + Default + PartialEq>(
    table: &[T],
) -> impl DoubleEndedIterator<Item = (usize, T)> {
    const CHUNK_SIZE: usize = 16;
    let is_nonzero = |count: &T| *count != T::default();
    table
        .chunks(CHUNK_SIZE)
        .enumerate()
        .filter(move |(_, chunk)| {
            chunk
                .iter()
                .fold(false, |any, count| any | is_nonzero(count))
        })
        .flat_map(move |(chunk_index, chunk)| {
            let nonzero = chunk
                .iter()
                .copied()
                .enumerate()
                .filter(move |(_, count)| is_nonzero(count));
            nonzero.map(move |(offset, count)| (chunk_index * CHUNK_SIZE + offset, count))
        })
}

impl<K: Label, V: Default> Default for ByLabel<K, V> {
    fn default() -> Self {
        Self::from_fn(|_| V::default())
    }
}

impl<K: Label, V> Index<K> for ByLabel<K, V> {
    type Output = V;

    fn index(&self, label: K) -> &V {
        &self.values[label.index()]
    }
}

impl<K: Label, V> IndexMut<K> for ByLabel<K, V> {
    fn index_mut(&mut self, label: K) -> &mut V {
        &mut self.values[label.index()]
    }
}

impl<K: Label, V: Default> FromIterator<(K, V)> for ByLabel<K, V> {
    /// The last value for a label wins. Missing labels get the default value.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut table = ByLabel::default();
        for (label, value) in pairs {
            table[label] = value;
        }
        table
    }
}

impl<K: Label, V: fmt::Debug + Default + PartialEq> fmt::Debug for ByLabel<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let default_value = V::default();
        f.debug_map()
            .entries(
                self.iter()
                    .filter(|(_, value)| **value != default_value)
                    .map(|(label, value)| (label.label(), value)),
            )
            .finish()
    }
}

impl<K: Label, V: Serialize + Default + PartialEq> Serialize for ByLabel<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let default_value = V::default();
        let mut map = serializer.serialize_map(None)?;
        for (label, value) in self.iter().filter(|(_, value)| **value != default_value) {
            map.serialize_entry(label.label(), value)?;
        }
        map.end()
    }
}

impl<'de, K: Label, V: Deserialize<'de> + Default> Deserialize<'de> for ByLabel<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TableVisitor<K, V>(PhantomData<(K, V)>);

        impl<'de, K: Label, V: Deserialize<'de> + Default> Visitor<'de> for TableVisitor<K, V> {
            type Value = ByLabel<K, V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a map with a value for each {}", K::NOUN)
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut table = ByLabel::default();
                while let Some(label) = map.next_key::<String>()? {
                    // Ignoring the label would lose its counts, and a merge would no longer be
                    // exact.
                    let Some(label) = K::from_label(&label) else {
                        return Err(de::Error::custom(format_args!(
                            "unknown {} `{label:.80}`: the file is from a newer version",
                            K::NOUN
                        )));
                    };
                    table[label] = map.next_value()?;
                }
                Ok(table)
            }
        }

        deserializer.deserialize_map(TableVisitor(PhantomData))
    }
}

impl<K: Label, V: JsonSchema> JsonSchema for ByLabel<K, V> {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        format!("{}_by_{}", V::schema_name(), K::NOUN.replace(' ', "_")).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let labels: Vec<&str> = K::all().iter().map(|l| l.label()).collect();
        json_schema!({
            "type": "object",
            "propertyNames": { "enum": labels },
            "additionalProperties": generator.subschema_for::<V>(),
        })
    }
}
